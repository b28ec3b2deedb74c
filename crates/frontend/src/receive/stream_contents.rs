//! A task's captured standard output or error, held in memory if it is short and otherwise in a
//! file.

mod spool;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use spool::SpooledStream;

/// A task's captured standard output or error. Dropping the value removes any backing file.
#[derive(Debug)]
pub enum StreamContents {
    /// Few bytes, in memory.
    Memory(Vec<u8>),
    /// Many bytes, in this file.
    File(PathBuf),
    /// Many bytes, in an unnamed file of this process.
    Spooled(SpooledStream),
}

impl Default for StreamContents {
    fn default() -> StreamContents {
        StreamContents::Memory(Vec::new())
    }
}

impl Drop for StreamContents {
    fn drop(&mut self) {
        if let StreamContents::File(path) = self {
            // A file that stays is removed with its directory.
            drop(fs::remove_file(path));
        }
    }
}

impl StreamContents {
    /// Returns contents that stay readable when the directory of their file is removed. Blocks
    /// while the file is copied. If that fails, the file itself is kept.
    pub(crate) fn into_spooled(self) -> StreamContents {
        let StreamContents::File(path) = &self else {
            return self;
        };
        match SpooledStream::copy_of(path) {
            Ok(stream) => StreamContents::Spooled(stream),
            Err(error) => {
                tracing::warn!(%error, "a task's stream is readable only until its queue is closed");
                self
            }
        }
    }

    /// Returns the last byte, or `None` if the stream is empty. A stream on disk is assumed to end
    /// with a newline.
    pub fn last_byte(&self) -> Option<u8> {
        match self {
            StreamContents::Memory(bytes) => bytes.last().copied(),
            StreamContents::File(_) | StreamContents::Spooled(_) => Some(b'\n'),
        }
    }

    /// Writes the contents to `sink`.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or `sink` cannot be written.
    pub fn write_to(&self, sink: &mut impl Write) -> io::Result<()> {
        match self {
            StreamContents::Memory(bytes) => sink.write_all(bytes),
            StreamContents::File(path) => io::copy(&mut File::open(path)?, sink).map(|_| ()),
            StreamContents::Spooled(stream) => stream.write_to(sink),
        }
    }

    /// Reads at most the last `bytes_max` bytes. Returns them, and the length of the whole.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read_end(&self, bytes_max: u64) -> io::Result<(Vec<u8>, u64)> {
        let end_of = |all: &[u8]| {
            let start = all.len().saturating_sub(bytes_max as usize);
            (all[start..].to_vec(), all.len() as u64)
        };
        match self {
            StreamContents::Memory(bytes) => Ok(end_of(bytes)),
            StreamContents::Spooled(stream) => Ok(end_of(&stream.read()?)),
            StreamContents::File(path) => {
                let file = File::open(path)?;
                let length = file.metadata()?.len();
                let mut end = vec![0; length.min(bytes_max) as usize];
                file.read_exact_at(&mut end, length.saturating_sub(bytes_max))?;
                Ok((end, length))
            }
        }
    }

    /// Reads all the contents.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        match self {
            StreamContents::Memory(bytes) => Ok(bytes.clone()),
            StreamContents::File(path) => fs::read(path),
            StreamContents::Spooled(stream) => stream.read(),
        }
    }
}
