//! Reads measured durations from a CSV file, one per row, for use as an empirical distribution.

use std::sync::Arc;

use muster_proto::Span;

use super::rows::{UnreadableRows, csv_records, numbered, read_rows};

/// A non-empty list of measured durations.
#[derive(Clone, Debug, PartialEq)]
pub struct MeasuredTimes {
    values: Arc<[Span]>,
    mean: Span,
}

/// Why a file of measured times is invalid. The message completes a sentence that begins with the
/// file's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTimes {
    /// There are no rows besides a heading.
    #[error("has no rows of numbers")]
    Empty,
    /// The heading lacks the column.
    #[error("has no column `{column}` in its first row")]
    NoColumn {
        /// The requested column.
        column: String,
    },
    /// There are several columns and none was requested.
    #[error("has several columns, so say which one as {{ trace = {{ file = .., column = .. }} }}")]
    AmbiguousColumn,
    #[error(transparent)]
    Rows(#[from] UnreadableRows),
}

impl MeasuredTimes {
    /// Reads times in seconds from the column named `column`, or from the only column, which needs
    /// no header. Also returns a note if rows were skipped.
    ///
    /// # Errors
    /// Fails if there are no numbers, or most rows are invalid.
    pub fn read(text: &str, column: Option<&str>) -> Result<(Self, Option<String>), InvalidTimes> {
        let mut rows = numbered(csv_records(text)).peekable();
        let first = rows.peek().ok_or(InvalidTimes::Empty)?.cells.clone();
        let column_index = match column {
            Some(column) => first
                .iter()
                .position(|heading| heading.eq_ignore_ascii_case(column))
                .ok_or_else(|| InvalidTimes::NoColumn { column: column.to_owned() })?,
            None if first.len() > 1 => return Err(InvalidTimes::AmbiguousColumn),
            None => 0,
        };
        let is_heading =
            |text: &str| parse_seconds(text).is_none() && text.contains(char::is_alphabetic);
        if column.is_some() || is_heading(&first[0]) {
            rows.next();
        }
        let mut values = Vec::new();
        let skipped = read_rows(&first, rows, |row| {
            let expected = "a number of seconds from 0 to a century";
            values.push(row.required(Some(column_index), expected, parse_seconds)?);
            Ok(())
        })?;
        let sum: u128 = values.iter().map(|value| u128::from(value.0)).sum();
        let mean = sum.checked_div(values.len() as u128).ok_or(InvalidTimes::Empty)?;
        // The cast cannot truncate, because the mean is at most the largest value.
        Ok((Self { values: values.into(), mean: Span(mean as u64) }, skipped))
    }

    /// Returns the times in the order of the rows.
    pub fn values(&self) -> &[Span] {
        &self.values
    }

    pub fn mean(&self) -> Span {
        self.mean
    }
}

fn parse_seconds(text: &str) -> Option<Span> {
    let seconds: f64 = text.parse().ok()?;
    (0.0..=SECONDS_MAX).contains(&seconds).then(|| Span((seconds * 1e6).round() as u64))
}

/// The longest accepted duration: a century.
const SECONDS_MAX: f64 = 36_500.0 * 86_400.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_column_needs_no_heading_and_may_have_one() {
        for text in ["1\n2.5\n", "# measured in May\nseconds\n1\n\n2.5", "1\r\n2.5\r\n"] {
            let (trace, _) = MeasuredTimes::read(text, None).unwrap();
            assert_eq!(trace.values(), [Span::secs(1), Span::millis(2_500)], "{text:?}");
            assert_eq!(trace.mean(), Span::millis(1_750));
        }
    }

    #[test]
    fn one_of_several_columns_is_chosen_by_its_heading() {
        let text = "job,\"runtime\",state\n\"dock, fast\",60,done\n2, 120, done\n";
        let (trace, _) = MeasuredTimes::read(text, Some("runtime")).unwrap();
        assert_eq!(trace.values(), [Span::secs(60), Span::secs(120)]);
    }

    #[test]
    fn errors_name_the_row() {
        let error_for = |text, column| MeasuredTimes::read(text, column).unwrap_err().to_string();
        assert_eq!(error_for("", None), "has no rows of numbers");
        assert_eq!(error_for("seconds\n", None), "has no rows of numbers");
        assert_eq!(
            error_for("a,b\n3\n", Some("b")),
            "has 1 instead of 2 cells in row 2, and 1 of its 1 rows cannot be read"
        );
        assert_eq!(
            error_for("a,b\n1,2\n", None),
            "has several columns, so say which one as { trace = { file = .., column = .. } }"
        );
        assert_eq!(error_for("a,b\n1,2\n", Some("c")), "has no column `c` in its first row");
    }

    #[test]
    fn a_row_without_a_time_is_skipped_and_named() {
        for nonsense in ["nan", "inf", "1e99", "?", "-2"] {
            let (trace, skipped) = MeasuredTimes::read(&format!("1\n{nonsense}\n"), None).unwrap();
            assert_eq!(trace.values(), [Span::secs(1)]);
            assert!(skipped.unwrap().contains(&format!("1 (the file has {nonsense:?} in row 2")));
        }
    }
}
