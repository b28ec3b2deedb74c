//! Reads argument tables that were written by hand or exported from a spreadsheet.
//!
//! `records` splits the text into fields, `layout` detects the separator and the header, and
//! `cells` checks the values. Data rows are never dropped, and values change only when decimal
//! commas are converted. If a table is ambiguous, a warning or an error names the option that
//! resolves the ambiguity.

mod cells;
mod layout;
mod records;
#[cfg(test)]
mod tests;

use super::column_separator::ColumnSeparator;
use super::error::InvalidArguments;
use super::sources::{Column, Group};
use super::text_file::decode_table;
use layout::{Layout, Purpose};
use muster_proto::os_text;
use records::Record;

/// The user's options for reading a table.
#[derive(Clone, Debug, Default)]
pub struct TableOptions {
    /// `--colsep`.
    pub separator: Option<ColumnSeparator>,
    /// `--header`.
    pub header: HeaderPlace,
    /// `--verbatim` or `--decimal-comma`.
    pub cells: Cells,
}

/// Where the header row is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HeaderPlace {
    /// Not specified. A table's header is detected. A plain list of arguments, such as `::: a b`,
    /// has no header.
    #[default]
    Unknown,
    /// The first entry of each list, and the first row of a table.
    First,
    /// The first table row at or after this line, counted from 1.
    Line(u64),
    /// There is no header.
    Absent,
}

/// How cell values are interpreted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cells {
    /// The column separator decides whether commas are decimal marks. Doubtful values are reported.
    #[default]
    BySeparator,
    /// No value is changed or reported.
    Verbatim,
    /// Commas in numbers are decimal marks. Points and spaces separate thousands, as in `1.234,5`.
    DecimalComma,
}

/// An ambiguity in a table.
#[derive(Debug)]
struct TableAmbiguity {
    line: u64,
    cause: String,
    /// The options that resolve the ambiguity.
    remedy: String,
}

impl TableAmbiguity {
    fn new(line: u64, cause: impl Into<String>, remedy: impl Into<String>) -> TableAmbiguity {
        let cause = cause.into();
        let remedy = remedy.into();
        TableAmbiguity { line, cause, remedy }
    }

    fn into_error(self, file: &str, purpose: Purpose<'_>) -> InvalidArguments {
        let what = match purpose {
            Purpose::Arguments(_) => format!("{}; {}", self.cause, self.remedy),
            Purpose::Measurements => self.cause,
        };
        let file = file.to_owned();
        let line = self.line;
        InvalidArguments::UnclearTable { file, line, what }
    }
}

/// Reads a table of arguments, and returns its columns and any warnings. `used_names` are the
/// column names and positions in the command's placeholders, which help to identify the header.
///
/// # Errors
/// Fails if `text` is not a table, its rows differ in width, or a number is ambiguous.
pub fn read_table(
    file: &str,
    text: &str,
    options: &TableOptions,
    used_names: &[&str],
) -> Result<(Group, Vec<String>), InvalidArguments> {
    let (layout, warnings) = read(file, text, options, Purpose::Arguments(used_names))?;
    let encode =
        |record: &Record, index: usize| os_text::encode(record.text(index).as_bytes()).into_owned();
    let column = |index| Column::Listed {
        name: layout.header.as_ref().map(|header| encode(header, index)),
        values: layout.rows.iter().map(|row| encode(row, index)).collect(),
    };
    let columns = (0..layout.width).map(column).collect();
    let is_table = true;
    Ok((Group { columns, is_table }, warnings))
}

/// Reads a table of measurements for the simulator, and returns it as standard CSV with any
/// warnings. Rows may be short, and lines that begin with `#` are comments.
///
/// # Errors
/// Fails if `text` is not a table, a row has units or totals, or a number is ambiguous.
pub fn read_measurements(
    file: &str,
    text: &str,
) -> Result<(String, Vec<String>), InvalidArguments> {
    let (layout, warnings) = read(file, text, &TableOptions::default(), Purpose::Measurements)?;
    let mut output = csv::WriterBuilder::new().flexible(true).from_writer(Vec::new());
    for record in layout.header.iter().chain(&layout.rows) {
        // Writing to memory cannot fail.
        drop(output.write_record(record.fields.iter().map(|field| &field.text)));
    }
    let output = output.into_inner().unwrap_or_default();
    Ok((String::from_utf8_lossy(&output).into_owned(), warnings))
}

fn read(
    file: &str,
    text: &str,
    options: &TableOptions,
    purpose: Purpose<'_>,
) -> Result<(Layout, Vec<String>), InvalidArguments> {
    let to_error = |ambiguity: TableAmbiguity| ambiguity.into_error(file, purpose);
    let text = decode_table(text).map_err(|line| {
        let cause = "its encoding is neither UTF-8 nor UTF-16";
        to_error(TableAmbiguity::new(line as u64, cause, "save the table as UTF-8"))
    })?;
    let no_table = || InvalidArguments::NoTable { file: file.to_owned() };
    let (mut layout, mut ambiguities) =
        layout::find(&text, options, purpose).ok_or_else(no_table)?;
    if let (Some(row), Purpose::Arguments(_)) = (layout.ragged_row(), purpose) {
        return Err(InvalidArguments::Ragged {
            file: file.to_owned(),
            row: row.line as usize,
            found: row.fields.len(),
            wanted: layout.width,
        });
    }
    if options.cells != Cells::Verbatim {
        ambiguities
            .extend(cells::convert_decimal_commas(&mut layout, options.cells).map_err(to_error)?);
        match (purpose, cells::find_row_without_data(&layout)) {
            (Purpose::Measurements, Some(ambiguity)) => return Err(to_error(ambiguity)),
            (Purpose::Measurements, None) => {}
            (Purpose::Arguments(_), ambiguity) => {
                ambiguities.extend(ambiguity);
                ambiguities.extend(cells::find_misleading_value(&layout));
            }
        }
    }
    let warnings = ambiguities.into_iter().map(|ambiguity| to_error(ambiguity).to_string());
    Ok((layout, warnings.collect()))
}
