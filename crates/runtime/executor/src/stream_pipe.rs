//! The pipe behind a standard stream of a slot's tasks.
//!
//! Tasks do not write to the stream's file directly, because opening `/dev/stdout` for writing
//! would truncate that file. All tasks of a slot use the same pipe, so it never reaches its end,
//! and a process that keeps it open delays nothing.

use std::io::{self, PipeReader, PipeWriter, Read as _};
use std::os::fd::{AsFd, BorrowedFd};

use rustix::fs::{OFlags, fcntl_setfl};

use super::sys::{self, StandardStream};

pub(super) struct StreamPipe {
    reader: PipeReader,
    writer: PipeWriter,
}

impl StreamPipe {
    /// Creates a pipe, and makes it this process's `stream`, which tasks inherit.
    pub fn create(stream: StandardStream) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        fcntl_setfl(&reader, OFlags::NONBLOCK)?;
        sys::redirect(stream, writer.as_fd())?;
        Ok(Self { reader, writer })
    }

    /// Returns the descriptor that is readable while the pipe has data.
    pub fn reader(&self) -> BorrowedFd<'_> {
        self.reader.as_fd()
    }

    /// Reads what is in the pipe, as far as it fits into `buffer`. Does not block.
    pub fn read<'a>(&mut self, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        match self.reader.read(buffer) {
            Ok(length) => Ok(&buffer[..length]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(&[]),
            Err(error) => Err(error),
        }
    }

    /// Makes writes block again. A task shares the open pipe, and may have changed its flags.
    pub fn reset(&self) -> io::Result<()> {
        Ok(fcntl_setfl(&self.writer, OFlags::empty())?)
    }
}
