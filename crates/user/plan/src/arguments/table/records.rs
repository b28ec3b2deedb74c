//! Splits the text of a table into records and cells, with the `csv` crate.

use regex_lite::{Captures, Regex};

use super::Refusal;
use crate::arguments::column_separator::ColumnSeparator;

/// A row of a table.
#[derive(Debug)]
pub(super) struct Record {
    /// The line on which the record begins, counted from 1.
    pub line: u64,
    /// The text between the quotes of each cell, or its trimmed text if it has no quotes.
    pub cells: Vec<String>,
}

impl Record {
    /// Returns a cell, or an empty string if the record is too short.
    pub(super) fn cell(&self, index: usize) -> &str {
        self.cells.get(index).map_or("", String::as_str)
    }

    pub(super) fn filled_count(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.is_empty()).count()
    }

    pub(super) fn is_comment(&self) -> bool {
        self.cell(0).starts_with('#')
    }
}

/// Returns the records, except empty rows, Markdown's fences and Excel's first line `sep=;`.
pub(super) fn read_records(
    text: &str,
    separator: &ColumnSeparator,
) -> Result<Vec<Record>, Refusal> {
    let has_blank_before_quote = text
        .match_indices(" \"")
        .any(|(offset, _)| text[..offset].trim_end_matches(' ').ends_with(separator.text()));
    let marked;
    let (text, delimiter) = match separator.text().as_bytes() {
        [byte] if *byte != b' ' && !has_blank_before_quote => (text, *byte),
        _ => {
            marked = mark_separators(text, separator);
            (marked.as_str(), MARK as u8)
        }
    };
    let mut builder = csv::ReaderBuilder::new();
    builder.delimiter(delimiter).has_headers(false).flexible(true);
    let mut records = Vec::new();
    let mut line = 1;
    let mut previous_start = 0;
    // Valid text in memory causes no error.
    for fields in builder.from_reader(text.as_bytes()).records().flatten() {
        // The reader's position is before the empty lines that it has skipped.
        let offset = fields.position().map_or(0, |position| position.byte() as usize);
        let source = text[offset..].trim_start_matches(['\r', '\n']);
        let start = text.len() - source.len();
        line += text[previous_start..start].replace("\r\n", "\n").matches(['\r', '\n']).count();
        previous_start = start;
        let cells = to_cells(&fields, source, separator.is_blanks()).ok_or_else(|| {
            let cause = "a quote is never closed, or text follows the closing quote";
            Refusal::new(line as u64, cause, "quote the whole value, and double the quotes in it")
        })?;
        let record = Record { line: line as u64, cells };
        let is_sep_line = line == 1 && record.cell(0).starts_with("sep=") && fields.len() <= 2;
        if record.filled_count() > 0 && !source.starts_with("```") && !is_sep_line {
            records.push(record);
        }
    }
    Ok(records)
}

/// Trims the fields that have no quotes in `source`, the text from the start of their record.
/// Returns `None` for misplaced quotes, which the `csv` crate would drop from the value.
fn to_cells(
    fields: &csv::StringRecord,
    mut source: &str,
    skips_empty: bool,
) -> Option<Vec<String>> {
    let mut cells = Vec::with_capacity(fields.len());
    for field in fields {
        let mut length = field.len();
        if source.starts_with('"') {
            let is_quoted =
                |value: &&str| source[1..].starts_with(&(value.replace('"', "\"\"") + "\""));
            cells.push([field, field.trim_end()].into_iter().find(is_quoted)?.to_owned());
            length += field.matches('"').count() + 2;
        } else if !(skips_empty && field.is_empty()) {
            cells.push(field.trim_ascii().to_owned());
        }
        source = source.get(length + 1..).unwrap_or_default();
    }
    Some(cells)
}

/// Replaces each separator outside quotes, and the spaces after it, with [`MARK`]. The `csv` crate
/// needs a separator of one byte, and recognises a quote only directly after that byte.
fn mark_separators(text: &str, separator: &ColumnSeparator) -> String {
    let pattern = separator.to_pattern();
    let cell_start = format!(r#"(?mR)(?:(?<separator>{pattern})|^) *(?<quoted>"(?:[^"]|"")*")?"#);
    let replace = |found: &Captures<'_>| {
        let [separator, quoted] =
            ["separator", "quoted"].map(|name| found.name(name).map_or("", |part| part.as_str()));
        if separator.is_empty() { quoted.to_owned() } else { format!("{MARK}{quoted}") }
    };
    let cell_start = Regex::new(&cell_start);
    cell_start.map_or_else(|_| text.to_owned(), |start| start.replace_all(text, replace).into())
}

/// ASCII's unit separator.
const MARK: char = '\x1f';
