//! A task's captured standard output or error, held in memory if it is short and otherwise in a
//! file.

mod spool;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use muster_study::stream_store::StoredStream;

use spool::SpooledStream;

/// A task's captured standard output or error. Dropping the value removes any temporary file.
#[derive(Debug)]
pub enum StreamContents {
    /// A short stream, in memory.
    Memory(Vec<u8>),
    /// A long stream, in this file.
    File(PathBuf),
    /// A long stream, in the spool: an anonymous temporary file that many streams share.
    Spooled(SpooledStream),
    /// A stream that is kept with the record of an earlier run.
    Stored(StoredStream),
}

impl Default for StreamContents {
    fn default() -> StreamContents {
        StreamContents::Memory(Vec::new())
    }
}

impl Drop for StreamContents {
    fn drop(&mut self) {
        if let StreamContents::File(path) = self {
            // Ignore errors, because a leftover file is removed with its directory.
            drop(fs::remove_file(path));
        }
    }
}

impl StreamContents {
    /// Copies a `File` stream into the spool, so that it stays readable after its directory is
    /// removed. Blocks during the copy. On failure, returns the stream unchanged.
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
            StreamContents::File(_) | StreamContents::Spooled(_) | StreamContents::Stored(_) => {
                Some(b'\n')
            }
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
            StreamContents::Stored(stream) => io::copy(&mut stream.open()?, sink).map(|_| ()),
        }
    }

    /// Returns up to the last `bytes_max` bytes.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read_end(&self, bytes_max: u64) -> io::Result<Vec<u8>> {
        let tail_of = |contents: &[u8]| {
            contents[contents.len().saturating_sub(bytes_max as usize)..].to_vec()
        };
        match self {
            StreamContents::Memory(bytes) => Ok(tail_of(bytes)),
            StreamContents::Spooled(_) | StreamContents::Stored(_) => Ok(tail_of(&self.read()?)),
            StreamContents::File(path) => {
                let file = File::open(path)?;
                let length = file.metadata()?.len();
                let mut tail = vec![0; length.min(bytes_max) as usize];
                file.read_exact_at(&mut tail, length.saturating_sub(bytes_max))?;
                Ok(tail)
            }
        }
    }

    /// Reads all the contents.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        let bytes = match self {
            StreamContents::Memory(bytes) => return Ok(bytes.clone()),
            StreamContents::File(path) => return fs::read(path),
            StreamContents::Spooled(stream) => stream.bytes,
            StreamContents::Stored(stream) => stream.range.end - stream.range.start,
        };
        let mut contents = Vec::new();
        contents.try_reserve_exact(bytes as usize)?;
        self.write_to(&mut contents)?;
        Ok(contents)
    }
}
