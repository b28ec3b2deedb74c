//! Opens FASTA files. Accepts gzip, byte order marks, UTF-16 and any line endings.

use std::io::{self, BufRead, BufReader, Read};

use flate2::bufread::MultiGzDecoder;
use muster_plan::arguments::plain_reader;

/// Returns a reader of the decoded text.
pub fn plain_fasta(mut input: Box<dyn BufRead>) -> io::Result<Box<dyn BufRead>> {
    // The first byte of gzip's magic number.
    let is_compressed = input.fill_buf()?.starts_with(b"\x1f");
    let input: Box<dyn Read> =
        if is_compressed { Box::new(MultiGzDecoder::new(input)) } else { input };
    Ok(Box::new(BufReader::with_capacity(1 << 16, NewlineNormalizer(plain_reader(input)))))
}

/// Converts carriage returns to line feeds. This turns CRLF into an extra empty line, which FASTA
/// ignores.
struct NewlineNormalizer<R>(R);

impl<R: Read> Read for NewlineNormalizer<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        buffer[..count].iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
        Ok(count)
    }
}
