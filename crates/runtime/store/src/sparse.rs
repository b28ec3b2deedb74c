//! Writes sparse files, in which long ranges of zeros take no disk space.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

/// Writes a new sparse file sequentially, skipping over zeros.
#[derive(Debug)]
pub struct SparseWriter {
    file: File,
    bytes_written: u64,
    /// Whether the last bytes were skipped, so that `finish` must extend the file.
    ends_in_hole: bool,
}

impl SparseWriter {
    /// Creates a writer for `file`, which must be empty.
    pub fn new(file: File) -> Self {
        Self { file, bytes_written: 0, ends_in_hole: false }
    }

    /// Extends the file to its full length, and returns the file.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn finish(self) -> io::Result<File> {
        if self.ends_in_hole {
            self.file.set_len(self.bytes_written)?;
        }
        Ok(self.file)
    }
}

impl Write for SparseWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !bytes.is_empty() {
            self.ends_in_hole = write_sparse_at(&self.file, bytes, self.bytes_written)?;
            self.bytes_written += bytes.len() as u64;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes `bytes` at `offset`, skipping long ranges of zeros. That range of the file must not have
/// been written before. Returns whether the last bytes were skipped, in which case the caller may
/// have to extend the file.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_sparse_at(file: &File, mut bytes: &[u8], mut offset: u64) -> io::Result<bool> {
    let mut is_hole = false;
    while !bytes.is_empty() {
        // Take the longest prefix of pieces that are either all holes or all data.
        is_hole = bytes.starts_with(&ZEROS);
        let pieces =
            (bytes.chunks(HOLE_BYTES_MIN)).take_while(|piece| (*piece == ZEROS) == is_hole);
        let (range, rest) = bytes.split_at(pieces.map(<[u8]>::len).sum());
        if !is_hole {
            file.write_all_at(range, offset)?;
        }
        (bytes, offset) = (rest, offset + range.len() as u64);
    }
    Ok(is_hole)
}

/// Returns whether all bytes are zero.
pub fn is_zero(bytes: &[u8]) -> bool {
    (bytes.chunks(HOLE_BYTES_MIN)).all(|piece| *piece == ZEROS[..piece.len()])
}

/// The shortest range of zeros that is skipped. Callers should write at least this many bytes at
/// once.
pub const HOLE_BYTES_MIN: usize = 32 << 10;
static ZEROS: [u8; HOLE_BYTES_MIN] = [0; HOLE_BYTES_MIN];

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek};

    use super::*;

    #[test]
    fn zeros_at_the_start_in_the_middle_and_at_the_end_are_read_back() {
        let zeros = vec![0; 3 * HOLE_BYTES_MIN];
        let contents = [&zeros[..], b"one", &zeros, b"two", &zeros].concat();
        for step in [1_000, HOLE_BYTES_MIN, contents.len()] {
            let mut writer = SparseWriter::new(tempfile::tempfile().unwrap());

            for piece in contents.chunks(step).chain([&zeros[..]]) {
                writer.write_all(piece).unwrap();
            }

            let mut file = writer.finish().unwrap();
            let mut read_back = Vec::new();
            file.rewind().unwrap();
            file.read_to_end(&mut read_back).unwrap();
            assert!(read_back == [&contents[..], &zeros].concat(), "steps of {step}");
        }
    }
}
