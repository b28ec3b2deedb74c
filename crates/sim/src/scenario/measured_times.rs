//! Reads measured durations from a CSV file, one per row, for use as an empirical distribution.

use std::sync::Arc;

use super::csv_reader;
use muster_proto::Span;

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
    /// A row is shorter than the heading.
    #[error("ends in row {row} before the column")]
    ShortRow {
        /// The row number, counted from 1 and including the header.
        row: usize,
    },
    /// A row has no valid time.
    #[error("has {found:?} in row {row} where a number of seconds from 0 to a century should be")]
    InvalidRow {
        /// The row number, counted from 1 and including the header.
        row: usize,
        /// The invalid text.
        found: String,
    },
}

impl MeasuredTimes {
    /// Reads times in seconds from the column named `column`, or from the only column, which needs
    /// no header. Skips empty rows and rows that begin with `#`.
    ///
    /// # Errors
    /// Fails if there are no numbers, or invalid ones.
    pub fn read(text: &str, column: Option<&str>) -> Result<Self, InvalidTimes> {
        let mut reader = csv_reader(text);
        // `flatten` drops no rows: reading from memory cannot fail, and rows may have any number of
        // fields.
        let mut rows = (1..).zip(reader.records().flatten()).peekable();
        let (_, first) = rows.peek().ok_or(InvalidTimes::Empty)?;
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
        let values = rows
            .map(|(row, cells)| {
                let found = cells.get(column_index).ok_or(InvalidTimes::ShortRow { row })?;
                parse_seconds(found)
                    .ok_or_else(|| InvalidTimes::InvalidRow { row, found: found.to_owned() })
            })
            .collect::<Result<Arc<[Span]>, InvalidTimes>>()?;
        let sum: u128 = values.iter().map(|value| u128::from(value.0)).sum();
        let mean = sum.checked_div(values.len() as u128).ok_or(InvalidTimes::Empty)?;
        Ok(Self {
            values,
            // The cast cannot truncate, because the mean is at most the largest value.
            mean: Span(mean as u64),
        })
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
            let trace = MeasuredTimes::read(text, None).unwrap();
            assert_eq!(trace.values(), [Span::secs(1), Span::millis(2_500)], "{text:?}");
            assert_eq!(trace.mean(), Span::millis(1_750));
        }
    }

    #[test]
    fn one_of_several_columns_is_chosen_by_its_heading() {
        let text = "job,\"runtime\",state\n\"dock, fast\",60,done\n2, 120, done\n";
        let trace = MeasuredTimes::read(text, Some("runtime")).unwrap();
        assert_eq!(trace.values(), [Span::secs(60), Span::secs(120)]);
    }

    #[test]
    fn errors_name_the_row() {
        let error_for = |text, column| MeasuredTimes::read(text, column).unwrap_err().to_string();
        assert_eq!(error_for("", None), "has no rows of numbers");
        assert_eq!(error_for("seconds\n", None), "has no rows of numbers");
        assert_eq!(
            error_for("1\n-2\n", None),
            "has \"-2\" in row 2 where a number of seconds from 0 to a century should be"
        );
        assert_eq!(error_for("a,b\n1,2\n3\n", Some("b")), "ends in row 3 before the column");
        assert_eq!(
            error_for("a,b\n1,2\n", None),
            "has several columns, so say which one as { trace = { file = .., column = .. } }"
        );
        assert_eq!(error_for("a,b\n1,2\n", Some("c")), "has no column `c` in its first row");
        for nonsense in ["nan", "inf", "1e99", "?"] {
            assert!(MeasuredTimes::read(&format!("1\n{nonsense}\n"), None).is_err(), "{nonsense}");
        }
    }
}
