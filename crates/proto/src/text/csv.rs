//! Writes comma-separated values (RFC 4180).

use serde::Serialize;

/// Returns `rows` as the text of a file.
pub fn file<S: AsRef<str>>(rows: impl IntoIterator<Item = Vec<S>>) -> String {
    write(&mut csv::WriterBuilder::new(), |writer| {
        let mut rows = rows.into_iter();
        rows.try_for_each(|row| writer.write_record(row.iter().map(AsRef::as_ref)))
    })
}

/// Returns a file with a row for each record, below the names of its fields.
pub fn records(records: &[impl Serialize]) -> String {
    write(&mut csv::WriterBuilder::new(), |writer| {
        records
            .iter()
            .try_for_each(|record| writer.serialize(record))
    })
}

/// Returns a row for each record, without a header. Nested records and lists are flattened.
pub fn rows(mut records: impl Iterator<Item = impl Serialize>) -> String {
    write(csv::WriterBuilder::new().has_headers(false), |writer| {
        records.try_for_each(|record| writer.serialize(record))
    })
}

/// Returns a cell that a spreadsheet takes for text, not for a formula.
pub fn text_cell(text: String) -> String {
    if text.starts_with(['=', '+', '-', '@', '\t', '\r']) {
        format!("'{text}")
    } else {
        text
    }
}

fn write(
    builder: &mut csv::WriterBuilder,
    fill: impl FnOnce(&mut csv::Writer<Vec<u8>>) -> csv::Result<()>,
) -> String {
    let mut writer = builder
        .terminator(csv::Terminator::CRLF)
        .flexible(true)
        .from_writer(Vec::new());
    fill(&mut writer).expect("memory takes plain records");
    let bytes = writer.into_inner().expect("memory can be flushed");
    String::from_utf8(bytes).expect("the fields are text")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_quoted_where_they_must_be() {
        let file = file([
            vec!["a", "b c"],
            vec!["x,y", "say \"no\""],
            vec!["two\nlines", ""],
        ]);
        assert_eq!(
            file,
            "a,b c\r\n\"x,y\",\"say \"\"no\"\"\"\r\n\"two\nlines\",\r\n"
        );
    }
}
