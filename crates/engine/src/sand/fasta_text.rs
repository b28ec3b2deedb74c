//! Opens FASTA files. Accepts gzip, byte order marks, UTF-16 and any line endings.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use flate2::bufread::MultiGzDecoder;
use muster_describe::arguments::plain_text;
use muster_proto::os_text;

/// Returns a reader of the decoded text. All input is streamed, except UTF-16.
pub fn plain_fasta(input: Box<dyn BufRead>) -> io::Result<Box<dyn BufRead>> {
    let (mut prefix, mut input) = peek(input)?;
    // The gzip magic number.
    if prefix.starts_with(b"\x1f\x8b") {
        (prefix, input) = peek(Box::new(BufReader::new(MultiGzDecoder::new(input))))?;
    }
    // A UTF-16 byte order mark.
    if prefix.starts_with(b"\xff\xfe") || prefix.starts_with(b"\xfe\xff") {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        return Ok(Box::new(Cursor::new(os_text::decode(&plain_text(&bytes)).into_owned())));
    }
    // Skip a UTF-8 byte order mark.
    if prefix == b"\xef\xbb\xbf" {
        input.read_exact(&mut prefix)?;
    }
    Ok(Box::new(BufReader::with_capacity(1 << 16, NewlineNormalizer(input))))
}

/// Returns the first three bytes, and a reader that still yields the whole input.
fn peek(mut input: Box<dyn BufRead>) -> io::Result<(Vec<u8>, Box<dyn BufRead>)> {
    let mut prefix = Vec::new();
    input.by_ref().take(3).read_to_end(&mut prefix)?;
    Ok((prefix.clone(), Box::new(Cursor::new(prefix).chain(input))))
}

/// Converts carriage returns to line feeds. This turns CRLF into an extra empty line, which FASTA
/// ignores.
struct NewlineNormalizer(Box<dyn BufRead>);

impl Read for NewlineNormalizer {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        buffer[..count].iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
        Ok(count)
    }
}
