//! Writes files in which long runs of zeros take no space.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};

/// Writes a new file from its start, and leaves holes for zeros.
#[derive(Debug)]
pub struct SparseWriter {
    file: File,
    bytes: u64,
    /// Whether the last bytes are a hole, so that the file is still too short.
    ends_in_hole: bool,
}

impl SparseWriter {
    /// Begins to write `file`, which is empty.
    pub fn new(file: File) -> Self {
        Self {
            file,
            bytes: 0,
            ends_in_hole: false,
        }
    }

    /// Gives the file its whole length, and returns it.
    ///
    /// # Errors
    /// The disk.
    pub fn finish(self) -> io::Result<File> {
        if self.ends_in_hole {
            self.file.set_len(self.bytes)?;
        }
        Ok(self.file)
    }
}

impl Write for SparseWriter {
    /// Writes the first run of pieces that are all holes, or all data.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let is_hole = |piece: &[u8]| piece == ZEROS;
        let ends_in_hole = bytes.get(..HOLE_BYTES_MIN).is_some_and(is_hole);
        let pieces = (bytes.chunks(HOLE_BYTES_MIN)).take_while(|it| is_hole(it) == ends_in_hole);
        let mut count = pieces.map(<[u8]>::len).sum();
        if ends_in_hole {
            self.file.seek(SeekFrom::Start(self.bytes + count as u64))?;
        } else {
            count = self.file.write(&bytes[..count])?;
        }
        self.ends_in_hole = ends_in_hole || self.ends_in_hole && count == 0;
        self.bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The shortest hole. A writer should get at least as many bytes at once.
pub const HOLE_BYTES_MIN: usize = 32 << 10;
static ZEROS: [u8; HOLE_BYTES_MIN] = [0; HOLE_BYTES_MIN];

#[cfg(test)]
mod tests {
    use std::io::Read;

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

            let (mut file, mut read) = (writer.finish().unwrap(), Vec::new());
            file.rewind().unwrap();
            file.read_to_end(&mut read).unwrap();
            assert!(read == [&contents[..], &zeros].concat(), "steps of {step}");
        }
    }
}
