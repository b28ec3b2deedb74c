//! Decodes text files from editors and spreadsheets, handling byte-order marks, UTF-16,
//! Windows-1252 and all line endings.
//!
//! A `text` parameter holds a file's raw bytes in the `os_text` encoding, which fits arbitrary
//! bytes into a string by escaping invalid UTF-8.

use encoding_rs::{UTF_16BE, UTF_16LE, WINDOWS_1252};
use muster_proto::os_text;

/// Decodes an argument list from UTF-16 or UTF-8, and drops its byte-order mark. Invalid UTF-8 is
/// preserved, because it may be part of a file name.
fn decode_list(text: &str) -> String {
    let without_bom = || text.strip_prefix('\u{feff}').unwrap_or(text).to_owned();
    decode_utf_16(&os_text::decode(text)).unwrap_or_else(without_bom)
}

fn is_blank(character: char) -> bool {
    matches!(character, ' ' | '\t' | '\r' | '\n')
}

/// Decodes a text file and normalises its line endings. Invalid UTF-8 is preserved with the
/// `os_text` encoding.
pub fn plain_text(bytes: &[u8]) -> String {
    let text = decode_list(&os_text::encode(bytes));
    let text = text.trim_end_matches(is_blank);
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Splits a list at any kind of line ending, and drops trailing blank lines.
pub(super) fn lines(text: &str) -> Vec<String> {
    let text = decode_list(text).replace("\r\n", "\n");
    let mut lines: Vec<String> = text.split(['\n', '\r']).map(str::to_owned).collect();
    while lines.pop_if(|line| line.chars().all(is_blank)).is_some() {}
    lines
}

/// Decodes a table from UTF-16 or UTF-8. Falls back to Windows-1252 if no two non-ASCII bytes are
/// adjacent, as in `Müller`. Adjacent ones suggest another encoding.
///
/// # Errors
/// Returns the number of the first line that cannot be decoded, counted from 1.
pub(super) fn decode_table(text: &str) -> Result<String, usize> {
    let bytes = os_text::decode(text);
    if let Some(decoded) = decode_utf_16(&bytes) {
        return Ok(decoded);
    }
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&bytes);
    let valid_up_to = match std::str::from_utf8(bytes) {
        Ok(text) => return Ok(text.to_owned()),
        Err(error) => error.valid_up_to(),
    };
    let is_non_ascii = |index: usize| bytes.get(index).is_some_and(|byte| !byte.is_ascii());
    let has_ascii_neighbours =
        |index: usize| !is_non_ascii(index + 1) && (index == 0 || !is_non_ascii(index - 1));
    let is_windows_1252 =
        (0..bytes.len()).all(|index| !is_non_ascii(index) || has_ascii_neighbours(index));
    if is_windows_1252 {
        Ok(WINDOWS_1252.decode(bytes).0.into_owned())
    } else {
        Err(bytes[..valid_up_to].iter().filter(|byte| **byte == b'\n').count() + 1)
    }
}

fn decode_utf_16(bytes: &[u8]) -> Option<String> {
    let encoding = match bytes {
        [0xff, 0xfe, ..] => UTF_16LE,
        [0xfe, 0xff, ..] => UTF_16BE,
        _ => return None,
    };
    Some(encoding.decode(bytes).0.into_owned())
}
