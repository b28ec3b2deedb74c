//! Writes comma-separated values (RFC 4180).

use serde::Serialize;

/// Formats `rows` as CSV.
pub fn file<S: AsRef<str>>(rows: impl IntoIterator<Item = Vec<S>>) -> String {
    write(&mut csv::WriterBuilder::new(), |writer| {
        let mut rows = rows.into_iter();
        rows.try_for_each(|row| writer.write_record(row.iter().map(AsRef::as_ref)))
    })
}

/// Formats `records` as CSV, with their field names as the header row.
pub fn records(records: &[impl Serialize]) -> String {
    write(&mut csv::WriterBuilder::new(), |writer| {
        records.iter().try_for_each(|record| writer.serialize(record))
    })
}

/// Returns a row for each record, without a header. Nested records and lists are flattened.
pub fn rows(mut records: impl Iterator<Item = impl Serialize>) -> String {
    write(csv::WriterBuilder::new().has_headers(false), |writer| {
        records.try_for_each(|record| writer.serialize(record))
    })
}

/// Escapes a cell so that a spreadsheet treats it as text instead of a formula.
pub fn text_cell(text: String) -> String {
    if text.starts_with(['=', '+', '-', '@', '\t', '\r']) { format!("'{text}") } else { text }
}

fn write(
    builder: &mut csv::WriterBuilder,
    write_rows: impl FnOnce(&mut csv::Writer<Vec<u8>>) -> csv::Result<()>,
) -> String {
    let mut writer =
        builder.terminator(csv::Terminator::CRLF).flexible(true).from_writer(Vec::new());
    write_rows(&mut writer).expect("writing CSV records to a Vec cannot fail");
    let bytes = writer.into_inner().expect("flushing to a Vec cannot fail");
    String::from_utf8(bytes).expect("all fields are valid UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_quoted_where_they_must_be() {
        let file = file([vec!["a", "b c"], vec!["x,y", "say \"no\""], vec!["two\nlines", ""]]);
        assert_eq!(file, "a,b c\r\n\"x,y\",\"say \"\"no\"\"\"\r\n\"two\nlines\",\r\n");
    }
}
