//! Splits the text of a table into records and fields.
//!
//! The `csv` crate is not used because it does not report which fields were quoted, and accepts
//! only single-byte separators.

use unicode_normalization::UnicodeNormalization;

use crate::arguments::column_separator::ColumnSeparator;

/// A row of a table.
#[derive(Clone, Debug)]
pub(super) struct Record {
    /// The line on which the record begins, counted from 1.
    pub line: u64,
    pub fields: Vec<Field>,
}

#[derive(Clone, Debug)]
pub(super) struct Field {
    /// The text between the quotes, or the trimmed text of an unquoted field.
    pub text: String,
    pub is_quoted: bool,
}

/// The field separator of a table.
#[derive(Clone, Debug)]
pub(super) enum Separator {
    Pattern(ColumnSeparator),
    /// Any number of spaces and tabs. Leading and trailing blanks are ignored.
    Blanks,
}

impl Record {
    /// Returns the text of a field, or an empty string if the record is too short.
    pub(super) fn text(&self, index: usize) -> &str {
        self.fields.get(index).map_or("", |field| &field.text)
    }

    /// Returns the number of non-empty fields.
    pub(super) fn filled_count(&self) -> usize {
        self.fields.iter().filter(|field| !field.text.is_empty()).count()
    }

    pub(super) fn is_comment(&self) -> bool {
        self.fields.first().is_some_and(|field| !field.is_quoted && field.text.starts_with('#'))
    }
}

impl Separator {
    pub(super) fn of(character: char) -> Separator {
        Separator::Pattern(ColumnSeparator::literal(&character.to_string()))
    }

    /// Returns the separator as it is written for `--colsep`.
    pub(super) fn text(&self) -> &str {
        match self {
            Separator::Pattern(separator) => separator.text(),
            Separator::Blanks => " ",
        }
    }

    /// Returns the start and the end of the first separator in a part of a line.
    fn find(&self, line: &str) -> Option<(usize, usize)> {
        match self {
            Separator::Pattern(separator) => separator.find(line),
            Separator::Blanks => {
                let start = line.find(BLANKS)?;
                let rest = line[start..].trim_start_matches(BLANKS);
                (!rest.is_empty()).then_some((start, line.len() - rest.len()))
            }
        }
    }
}

/// Returns the records that are not empty; `None` if a quote is never closed.
pub(super) fn read_records(text: &str, separator: &Separator) -> Option<Vec<Record>> {
    let mut reader = Reader { rest: text, line_bytes_left: 0, line: 1, separator };
    let mut records = Vec::new();
    while !reader.rest.is_empty() {
        let record = reader.read_record()?;
        if (record.fields.iter()).any(|field| field.is_quoted || !field.text.is_empty()) {
            records.push(record);
        }
    }
    Some(records)
}

struct Reader<'a> {
    rest: &'a str,
    /// The number of bytes in `rest` before the next line break.
    line_bytes_left: usize,
    line: u64,
    separator: &'a Separator,
}

impl<'a> Reader<'a> {
    fn read_record(&mut self) -> Option<Record> {
        if let Separator::Blanks = self.separator {
            self.rest = self.rest.trim_start_matches(BLANKS);
        }
        self.find_line_end();
        let line = self.line;
        let mut fields = Vec::new();
        loop {
            let quoted = self.read_quoted()?;
            let next = self.separator.find(&self.rest[..self.line_bytes_left]);
            let (start, end) = next.unwrap_or((self.line_bytes_left, self.line_bytes_left));
            let unquoted = &self.take(end)[..start];
            // `nfc` normalises Unicode, so that an accented letter always has the same bytes.
            let text = match &quoted {
                None => unquoted.trim().nfc().collect(),
                Some(quoted) if unquoted.trim().is_empty() => quoted.nfc().collect(),
                // Text follows the closing quote, as in `"a" or "b"`, so keep the quotes in the
                // value.
                Some(quoted) => format!("\"{quoted}\"{}", unquoted.trim_end()).nfc().collect(),
            };
            let is_quoted = quoted.is_some();
            fields.push(Field { text, is_quoted });
            if next.is_none() {
                break;
            }
        }
        // Skip the line break: CRLF or a single character.
        let after = self.rest.strip_prefix("\r\n");
        self.rest = after.or(self.rest.get(1..)).unwrap_or_default();
        self.line += 1;
        Some(Record { line, fields })
    }

    /// Reads a quoted string at the start of the next field. Returns `Some(None)` if the field is
    /// not quoted, and `None` if the quote is never closed.
    fn read_quoted(&mut self) -> Option<Option<String>> {
        let indent = self.rest.len() - self.rest.trim_start_matches(' ').len();
        let after_quote = self.rest[indent..].strip_prefix('"');
        // If the leading spaces contain a separator, the quote belongs to a later field.
        let Some(mut unread) =
            after_quote.filter(|_| self.separator.find(&self.rest[..indent]).is_none())
        else {
            return Some(None);
        };
        let mut text = String::new();
        loop {
            let (part, after) = unread.split_once('"')?;
            text.push_str(part);
            // A doubled quote is a literal quote. Any other quote ends the string.
            unread = after.strip_prefix('"').unwrap_or(after);
            if unread.len() == after.len() {
                break;
            }
            text.push('"');
        }
        let length = self.rest.len() - unread.len();
        if length <= self.line_bytes_left {
            self.take(length);
        } else {
            // The quoted string spans several lines.
            self.line += text.replace("\r\n", "\n").matches(LINE_BREAKS).count() as u64;
            self.rest = unread;
            self.find_line_end();
        }
        Some(Some(text))
    }

    /// Consumes and returns the next `bytes` bytes of the current line.
    fn take(&mut self, bytes: usize) -> &'a str {
        let taken;
        (taken, self.rest) = self.rest.split_at(bytes);
        self.line_bytes_left -= bytes;
        taken
    }

    fn find_line_end(&mut self) {
        self.line_bytes_left = self.rest.find(LINE_BREAKS).unwrap_or(self.rest.len());
    }
}

const BLANKS: [char; 2] = [' ', '\t'];
const LINE_BREAKS: [char; 2] = ['\n', '\r'];
