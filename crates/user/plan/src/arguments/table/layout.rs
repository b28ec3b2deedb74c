//! Finds a table's separator, its header, and any title rows above the header.
//!
//! The table is parsed with each candidate separator. The best candidate gives rows of equal width
//! and a header with a *used name*: a column name from the command's placeholders, such as `sample`
//! in `echo {sample}`. Without a used name, the values decide whether the first row is a header.

use std::cmp::Reverse;

use super::cells::{FirstRow, classify_first_row};
use super::records::{Record, read_records};
use super::{HeaderPlace, Refusal, TableOptions};
use crate::arguments::column_separator::ColumnSeparator;

/// One interpretation of a table.
#[derive(Debug)]
pub(super) struct Layout {
    pub separator: ColumnSeparator,
    pub header: Option<Record>,
    pub rows: Vec<Record>,
    pub width: usize,
    /// Set if `header` may be data, or there may be data above it.
    pub header_doubt: Option<Refusal>,
    /// Set if another separator fits as well.
    separator_doubt: Option<Refusal>,
    has_used_name: bool,
}

impl Layout {
    /// Returns the layout that fits the text best.
    pub(super) fn find(
        text: &str,
        options: &TableOptions,
        used_names: &[&str],
    ) -> Result<Layout, Refusal> {
        let read = |separator| Layout::read(text, separator, options.header, used_names);
        if let Some(separator) = &options.separator {
            return read(separator.clone());
        }
        let mut candidates = Vec::new();
        let mut first_refusal = None;
        // A table without any separator is treated as comma-separated with one column.
        for separator in ["\t", ";", ",", "|"] {
            if separator == "," || text.contains(separator) {
                match read(ColumnSeparator::literal(separator)) {
                    Ok(layout) if layout.width == 1 && separator != "," => {}
                    Ok(layout) => candidates.push(layout),
                    Err(refusal) => first_refusal = first_refusal.or(Some(refusal)),
                }
            }
        }
        candidates.sort_by_key(|layout| Reverse(layout.rank()));
        let mut candidates = candidates.into_iter();
        let best = candidates.next();
        let fits = |layout: &Layout| layout.has_used_name || layout.width > 1;
        let mut rival = candidates.find(|layout| {
            layout.width > 1 && Some(layout.rank()) == best.as_ref().map(Layout::rank)
        });
        if best.as_ref().is_none_or(|best| best.rank() < (false, true, true)) && text.contains(' ')
        {
            let blanks = read(ColumnSeparator::literal(" ")).ok();
            let is_beyond_first = |name: &&str| name.parse::<i32>().is_ok_and(|index| index != 1);
            match blanks.filter(|blanks| blanks.rank() >= (false, true, true)) {
                Some(blanks) if blanks.has_used_name || used_names.iter().any(is_beyond_first) => {
                    return Ok(blanks);
                }
                blanks => rival = rival.or(blanks),
            }
        }
        let best = best.filter(|best| fits(best) || first_refusal.is_none());
        let mut best = best.ok_or_else(|| first_refusal.expect("the comma is always tried"))?;
        best.separator_doubt = rival.map(|rival| {
            let [one, other] =
                [&best, &rival].map(|layout| layout.separator.text().replace('\t', r"\t"));
            Refusal::new(
                best.header.iter().chain(&best.rows).next().map_or(1, |record| record.line),
                format!("both '{one}' and '{other}' could be the separator"),
                format!("choose with --colsep '{one}' or --colsep '{other}'"),
            )
        });
        Ok(best)
    }

    /// Checks that all rows have the same width, and that no other separator fits as well.
    pub(super) fn check_shape(&self) -> Result<(), Refusal> {
        let Some(row) = self.ragged_row() else {
            return self.separator_doubt.clone().map_or(Ok(()), Err);
        };
        Err(Refusal::new(
            row.line,
            format!(
                "this row has {} fields, and the first row has {}",
                row.cells.len(),
                self.width
            ),
            "correct the row, or name the separator with --colsep and the line of the header with \
             --header",
        ))
    }

    fn read(
        text: &str,
        separator: ColumnSeparator,
        header_place: HeaderPlace,
        used_names: &[&str],
    ) -> Result<Layout, Refusal> {
        let mut rows = read_records(text, &separator)?;
        let named = find_named_header(&rows, used_names);
        let (title_count, first_row) = match (header_place, named) {
            (HeaderPlace::First, _) => (0, FirstRow::Header),
            (HeaderPlace::Absent, _) => (count_comments(&rows), FirstRow::Data),
            (HeaderPlace::Line(line), _) => {
                (rows.partition_point(|row| row.line < line), FirstRow::Header)
            }
            (HeaderPlace::Unknown, Some(index)) => (index, FirstRow::Header),
            (HeaderPlace::Unknown, None) => find_header_by_values(&rows),
        };
        let titles = Vec::from_iter(rows.drain(..title_count));
        let width = drop_empty_trailing_columns(&mut rows).ok_or_else(|| {
            let line = titles.last().map_or(1, |title| title.line + 1);
            Refusal::new(line, "the table is empty", "its first row should name the columns")
        })?;
        let line = rows[0].line;
        let header_doubt = if first_row == FirstRow::Doubtful {
            let remedy = format!("add --header {line} if it is the header, or else --header none");
            Some(Refusal::new(line, "this row could be the header or data", remedy))
        } else if header_place == HeaderPlace::Unknown && named.is_some() {
            find_data_above(&titles, &rows[0])
        } else {
            None
        };
        let header = (first_row != FirstRow::Data).then(|| rows.remove(0));
        let has_used_name = header.as_ref().is_some_and(|row| count_names(row, used_names) > 0);
        let separator_doubt = None;
        Ok(Layout { separator, header, rows, width, header_doubt, separator_doubt, has_used_name })
    }

    fn ragged_row(&self) -> Option<&Record> {
        self.rows.iter().find(|row| row.cells.len() != self.width)
    }

    /// Returns how well the layout fits: whether it has a used name, has columns, and has rows of
    /// equal width. Ragged columns rank above a single unnamed column, so that they are refused.
    fn rank(&self) -> (bool, bool, bool) {
        let is_rectangular = self.ragged_row().is_none();
        (self.has_used_name, self.width > 1 || self.has_used_name && is_rectangular, is_rectangular)
    }
}

/// Returns the index of the first row with the most used names. A row with a single cell comes
/// last, because it may be a title.
fn find_named_header(rows: &[Record], used_names: &[&str]) -> Option<usize> {
    let counts = rows.iter().take(TITLES_MAX).map(|row| count_names(row, used_names));
    let named = counts.enumerate().filter(|(_, count)| *count > 0);
    let best =
        named.min_by_key(|(index, count)| Reverse((*count, rows[*index].filled_count() > 1)));
    best.map(|(index, _)| index)
}

fn count_names(row: &Record, used_names: &[&str]) -> usize {
    // A small number such as `{2}` is always a position. A number beyond the row's width, such as
    // `{2020}`, can only be a name.
    let is_position =
        |name: &str| name.parse::<i64>().is_ok_and(|position| position <= row.cells.len() as i64);
    let names = used_names.iter().map(|name| name.trim().to_lowercase());
    let cells = Vec::from_iter(row.cells.iter().map(|cell| cell.to_lowercase()));
    names.filter(|name| !name.is_empty() && !is_position(name) && cells.contains(name)).count()
}

/// Finds a row above the header that is as full as the header, unless an empty row sets it apart.
fn find_data_above(titles: &[Record], header: &Record) -> Option<Refusal> {
    let is_full = |row: &&Record| !row.is_comment() && row.filled_count() >= header.filled_count();
    let row = titles.iter().find(is_full)?;
    let line = header.line;
    (titles.last()?.line + 1 == line).then(|| {
        let cause = format!("this row is above the header on line {line}, but could be data");
        Refusal::new(row.line, cause, format!("move it, or add --header {line} to skip it"))
    })
}

/// Returns the number of title rows, and what the next row is. Rows that are at least half empty are
/// titles if a clear header follows them.
fn find_header_by_values(rows: &[Record]) -> (usize, FirstRow) {
    let width = rows.last().map_or(0, |row| row.cells.len());
    let is_sparse = |row: &&Record| row.is_comment() || row.filled_count() <= width / 2;
    let sparse_count = rows.iter().take(TITLES_MAX).take_while(is_sparse).count();
    if sparse_count > 0 && classify_first_row(&rows[sparse_count..]) == FirstRow::Header {
        return (sparse_count, FirstRow::Header);
    }
    let comment_count = count_comments(rows);
    (comment_count, classify_first_row(&rows[comment_count..]))
}

/// Counts the comments at the top of the table. A row of the table's width is not a comment.
fn count_comments(rows: &[Record]) -> usize {
    let width = rows.last().map_or(0, |row| row.cells.len());
    rows.iter().take_while(|row| row.is_comment() && row.cells.len() != width).count()
}

/// Removes trailing columns that are entirely empty. Returns the resulting width of the first row.
fn drop_empty_trailing_columns(rows: &mut [Record]) -> Option<usize> {
    let first_width = rows.first()?.cells.len();
    let last_filled = |row: &Record| row.cells.iter().rposition(|cell| !cell.is_empty());
    let width = rows.iter().filter_map(last_filled).max()? + 1;
    if width < first_width {
        rows.iter_mut().for_each(|row| row.cells.truncate(width));
    }
    Some(width.min(first_width))
}

/// Maximum number of rows searched for a header.
const TITLES_MAX: usize = 100;
