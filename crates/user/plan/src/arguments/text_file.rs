//! Decodes text files. A file is UTF-8, or UTF-16 with a byte order mark.
//!
//! Files that hold file names or commands are read with [`plain_text`], because on Linux those are
//! bytes and need not be valid UTF-8.

use std::fs;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::UTF_8;
use encoding_rs_io::DecodeReaderBytesBuilder;
use muster_proto::os_text;

/// Decodes the contents of a text file.
///
/// # Errors
/// Fails if the file has another encoding. UTF-16 without a mark shows in its NUL characters.
pub fn decode_text(bytes: &[u8]) -> io::Result<String> {
    let (text, _, has_errors) = UTF_8.decode(bytes);
    if !has_errors && !text.contains('\0') {
        return Ok(text.into_owned());
    }
    let line = text.lines().take_while(|line| !line.contains(['\u{fffd}', '\0'])).count() + 1;
    let message = format!(
        "line {line} has a NUL character, or an encoding other than UTF-8; save the file as UTF-8 \
         (\"CSV UTF-8\" in a spreadsheet), or convert it with iconv"
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, message))
}

/// Reads a text file.
///
/// # Errors
/// Fails if the file cannot be read or decoded.
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    decode_text(&fs::read(path)?)
}

/// Returns a reader that drops a byte order mark, converts UTF-16 with a mark to UTF-8, and passes
/// all other bytes unchanged.
pub fn plain_reader(input: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input)
}

/// Converts a file with [`plain_reader`], normalises its line endings, and drops trailing blanks.
/// The result has the `os_text` encoding.
pub fn plain_text(bytes: &[u8]) -> String {
    let mut text = with_line_feeds(bytes);
    text.truncate(text.trim_end_matches(BLANKS).len());
    text
}

/// Splits a list, which has the `os_text` encoding, into lines. Drops trailing blank lines.
pub(super) fn lines(text: &str) -> Vec<String> {
    let text = with_line_feeds(&os_text::decode(text));
    let mut lines: Vec<String> = text.split('\n').map(str::to_owned).collect();
    while lines.pop_if(|line| line.trim_matches(BLANKS).is_empty()).is_some() {}
    lines
}

fn with_line_feeds(bytes: &[u8]) -> String {
    let mut plain = Vec::new();
    plain_reader(bytes).read_to_end(&mut plain).expect("reading from memory cannot fail");
    os_text::encode(&plain).replace("\r\n", "\n").replace('\r', "\n")
}

const BLANKS: [char; 3] = [' ', '\t', '\n'];
