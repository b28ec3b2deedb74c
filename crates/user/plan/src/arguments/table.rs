//! Reads tables that were written by hand or exported from a spreadsheet.
//!
//! `records` splits the text into cells, `layout` finds the separator and the header, and `cells`
//! checks the values. A table that can be read in two ways is refused, and the error names the
//! option that settles it.

mod cells;
mod layout;
mod records;
#[cfg(test)]
mod tests;

use muster_proto::os_text;
use unicode_normalization::UnicodeNormalization;

use super::column_separator::ColumnSeparator;
use super::error::InvalidArguments;
use super::sources::{Column, Group};
use layout::Layout;

/// The user's options for reading a table.
#[derive(Clone, Debug, Default)]
pub struct TableOptions {
    /// `--colsep`.
    pub separator: Option<ColumnSeparator>,
    /// `--header`.
    pub header: HeaderPlace,
    /// `--verbatim`: all rows are data, and all values are meant as they are written.
    pub is_verbatim: bool,
    /// `--decimal-comma`: numbers such as `1.234,5` are converted to `1234.5`.
    pub has_decimal_commas: bool,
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

/// A table of arguments. Its rows may become tasks once [`Table::check`] has passed.
#[derive(Debug)]
pub struct Table {
    file: String,
    layout: Layout,
    is_verbatim: bool,
}

/// The reason why a table is refused.
#[derive(Clone, Debug)]
struct Refusal {
    line: u64,
    cause: String,
    remedy: String,
}

impl Table {
    /// Reads a table. `used_names` are the column names and positions in the command's
    /// placeholders, which help to identify the header.
    ///
    /// # Errors
    /// Fails if `text` is not a table, its separator is unclear, or its rows differ in width.
    pub fn read(
        file: &str,
        text: &str,
        options: &TableOptions,
        used_names: &[&str],
    ) -> Result<Table, InvalidArguments> {
        let to_error = |refusal: Refusal| refusal.into_error(file);
        let mut layout = Layout::find(text, options, used_names).map_err(to_error)?;
        layout.check_shape().map_err(to_error)?;
        if options.has_decimal_commas {
            cells::convert_decimal_commas(&mut layout);
        }
        Ok(Table { file: file.to_owned(), layout, is_verbatim: options.is_verbatim })
    }

    pub fn to_group(&self) -> Group {
        let Layout { header, rows, width, .. } = &self.layout;
        let encode = |text: &str| os_text::encode(text.as_bytes()).into_owned();
        let column = |index| Column::Listed {
            name: header.as_ref().map(|names| encode(&String::from_iter(names.cell(index).nfc()))),
            values: rows.iter().map(|row| encode(row.cell(index))).collect(),
        };
        Group { columns: (0..*width).map(column).collect(), is_table: true }
    }

    /// Checks the header, the rows, and the values of the columns that the tasks use.
    ///
    /// # Errors
    /// Fails if a row may not be what it is taken for, or a program would misread a value.
    pub fn check(&self, is_used: impl Fn(usize) -> bool) -> Result<(), InvalidArguments> {
        let layout = &self.layout;
        let mut refusal = layout.header_doubt.clone();
        if !self.is_verbatim {
            let mut used = (0..layout.width).filter(|column| is_used(*column));
            refusal = refusal
                .or_else(|| cells::find_row_without_data(layout))
                .or_else(|| used.find_map(|column| cells::find_misleading(layout, column)));
        }
        refusal.map_or(Ok(()), |refusal| Err(refusal.into_error(&self.file)))
    }
}

impl Refusal {
    fn new(line: u64, cause: impl Into<String>, remedy: impl Into<String>) -> Refusal {
        Refusal { line, cause: cause.into(), remedy: remedy.into() }
    }

    fn into_error(self, file: &str) -> InvalidArguments {
        let what = format!("{}; {}", self.cause, self.remedy);
        InvalidArguments::UnclearTable { file: file.to_owned(), line: self.line, what }
    }
}

/// Reads a table of measurements for the simulator, and returns it as standard CSV. Rows may be
/// short, lines that begin with `#` are comments, and numbers may have decimal commas.
///
/// # Errors
/// Fails if `text` is not a table, a row has units or totals, or a number is ambiguous.
pub fn read_measurements(file: &str, text: &str) -> Result<String, InvalidArguments> {
    // The simulator has no options for tables, so the remedy is omitted.
    let to_error = |Refusal { line, cause, .. }| InvalidArguments::UnclearTable {
        file: file.to_owned(),
        line,
        what: cause,
    };
    let is_line_end = |character| matches!(character, '\n' | '\r');
    let text = String::from_iter(text.split_inclusive(is_line_end).map(|line| {
        if line.starts_with('#') { line.trim_start_matches(|c| !is_line_end(c)) } else { line }
    }));
    // As if a command used the second column, so that blanks separate columns too.
    let mut layout = Layout::find(&text, &TableOptions::default(), &["2"]).map_err(to_error)?;
    layout.rows.retain(|row| layout.header.as_ref().is_none_or(|header| header.cells != row.cells));
    if cells::has_decimal_commas(&layout).map_err(to_error)? {
        cells::convert_decimal_commas(&mut layout);
    }
    if let Some(refusal) = cells::find_row_without_data(&layout) {
        return Err(to_error(refusal));
    }
    let mut output = csv::WriterBuilder::new().flexible(true).from_writer(Vec::new());
    for record in layout.header.iter().chain(&layout.rows) {
        // Writing to memory cannot fail.
        drop(output.write_record(&record.cells));
    }
    Ok(String::from_utf8_lossy(&output.into_inner().unwrap_or_default()).into_owned())
}
