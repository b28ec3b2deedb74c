//! Reads the rows of the tables that a scenario names: job lists, hosts and measured times.
//!
//! A row cannot be read if its cells do not match the header, or if a cell has an invalid value.
//! Such rows are skipped and counted. A table in which most rows cannot be read is refused.

use csv::StringRecord;

/// The position of a column, if the table has that column.
pub(super) type Column = Option<usize>;

/// A row of a table.
pub(super) struct Row {
    /// The row number, counting a header as row 1.
    pub number: usize,
    pub cells: StringRecord,
}

/// Why a row cannot be read. The message completes a sentence that begins with the file's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRow {
    /// The row has more or fewer cells than the header, so their columns are unknown.
    #[error("has {found} instead of {wanted} cells in row {row}")]
    Width { row: usize, wanted: usize, found: usize },
    /// A cell has an invalid value.
    #[error("has {found:?} in row {row} where {wanted} should be")]
    Value {
        row: usize,
        /// A description of a valid value.
        wanted: &'static str,
        found: String,
    },
}

/// The rows of a table that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{first}, and {count} of its {rows} rows cannot be read")]
pub struct UnreadableRows {
    count: u64,
    /// The number of all rows, without the header.
    rows: u64,
    first: InvalidRow,
}

/// Calls `read_row` for each row that has the cells of `header`. Returns a line for the user if
/// rows were skipped.
///
/// # Errors
/// Fails if most rows cannot be read.
pub(super) fn read_rows(
    header: &StringRecord,
    rows: impl Iterator<Item = Row>,
    mut read_row: impl FnMut(&Row) -> Result<(), InvalidRow>,
) -> Result<Option<String>, UnreadableRows> {
    // A row may lack the unnamed columns that spreadsheets append.
    let unnamed = header.iter().rev().take_while(|name| name.is_empty()).count();
    let widths = header.len() - unnamed..=header.len();
    let mut row_count = 0;
    let mut count = 0;
    let mut first = None;
    for row in rows {
        row_count += 1;
        let result = match row.cells.len() {
            found if widths.contains(&found) => read_row(&row),
            found => Err(InvalidRow::Width { row: row.number, wanted: header.len(), found }),
        };
        if let Err(error) = result {
            count += 1;
            first.get_or_insert(error);
        }
    }
    match first {
        Some(first) if 2 * count > row_count => {
            Err(UnreadableRows { count, rows: row_count, first })
        }
        first => Ok(first.map(|first| {
            format!("rows skipped because they cannot be read: {count} (the file {first})")
        })),
    }
}

/// Numbers the records of a table, and omits those without any text.
pub(super) fn numbered(records: impl Iterator<Item = StringRecord>) -> impl Iterator<Item = Row> {
    let rows = (1..).zip(records).map(|(number, cells)| Row { number, cells });
    rows.filter(|row| row.cells.iter().any(|cell| !cell.is_empty()))
}

/// Splits CSV into records, including any header. Lines that begin with `#` are comments.
pub(super) fn csv_records(text: &str) -> impl Iterator<Item = StringRecord> {
    let reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .comment(Some(b'#'))
        .trim(csv::Trim::All)
        .from_reader(text.as_bytes());
    // `flatten` drops no records, because reading UTF-8 from memory cannot fail.
    reader.into_records().flatten()
}

impl Row {
    /// Returns a cell, which is empty if there is no such column.
    pub fn text(&self, column: Column) -> &str {
        column.and_then(|column| self.cells.get(column)).unwrap_or_default()
    }

    /// Parses a cell, unless it is empty. `expected` describes a valid value for the error message.
    pub fn value<T>(
        &self,
        column: Column,
        expected: &'static str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, InvalidRow> {
        match self.text(column) {
            "" => Ok(None),
            _ => self.required(column, expected, parse).map(Some),
        }
    }

    /// Like [`Row::value`], but also passes an empty cell to `parse`.
    pub fn required<T>(
        &self,
        column: Column,
        expected: &'static str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<T, InvalidRow> {
        let cell = self.text(column);
        parse(cell).ok_or_else(|| self.invalid(expected, cell))
    }

    pub fn invalid(&self, expected: &'static str, found: &str) -> InvalidRow {
        InvalidRow::Value { row: self.number, wanted: expected, found: found.to_owned() }
    }
}
