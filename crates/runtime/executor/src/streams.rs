//! Captures the standard output and standard error of a slot's tasks, by copying them from two
//! pipes to two files.
//!
//! Usually a task prints little, so the files are just read, emptied and reused for the next task.
//! A file is replaced with a new one if the output was long, or if the task tampered with the file.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;

use muster_proto::limits::STREAM_BYTES_MAX;
use muster_proto::outcome::CapturedStream;
use muster_proto::task::{Checkpoint, InputFile};
use muster_proto::{Digest, RelPath};
use muster_store::content::ContentStore;
use muster_store::remove_tree;
use rustix::fs::{AtFlags, Mode, OFlags, Stat};

use super::collect_outputs;
use super::message::{ExecutionSpec, ExitReason};
use super::sandbox::free_bytes;
use super::stream_pipe::StreamPipe;
use super::sys::StandardStream;

/// The pipes and files behind this process's standard streams, which tasks inherit.
pub(super) struct Streams {
    /// The directory of the slot.
    slot: OwnedFd,
    /// The pipes of standard output and standard error.
    pipes: [StreamPipe; 2],
    out: StreamFile,
    err: StreamFile,
    buffer: Vec<u8>,
    /// Whether the current execution has lost output because the disk was full.
    pub has_filled_disk: bool,
}

impl Streams {
    /// Creates the files in the slot's directory, and replaces this process's standard output and
    /// standard error with pipes.
    pub fn create(slot: OwnedFd) -> io::Result<Self> {
        let out = StreamFile::create(slot.as_fd(), STDOUT_FILE)?;
        let err = StreamFile::create(slot.as_fd(), STDERR_FILE)?;
        let pipes =
            [StreamPipe::create(StandardStream::Out)?, StreamPipe::create(StandardStream::Err)?];
        Ok(Self { slot, pipes, out, err, buffer: vec![0; BUFFER_BYTES], has_filled_disk: false })
    }

    /// Returns the descriptors that are readable while there is output to copy.
    pub fn readers(&self) -> [BorrowedFd<'_>; 2] {
        self.pipes.each_ref().map(StreamPipe::reader)
    }

    /// Moves the contents of the pipes to the files, and returns the number of bytes.
    pub fn copy_output(&mut self) -> io::Result<usize> {
        let mut copied_bytes = 0;
        for (pipe, stream) in self.pipes.iter_mut().zip([&mut self.out, &mut self.err]) {
            let bytes = pipe.read(&mut self.buffer)?;
            copied_bytes += bytes.len();
            match stream.file.write_all(bytes) {
                Err(error) if muster_store::is_full(&error) => self.has_filled_disk = true,
                result => result?,
            }
        }
        Ok(copied_bytes)
    }

    /// Writes the output of earlier attempts to the streams. On failure, also returns the name of
    /// the affected stream.
    pub fn restore<'a>(
        &self,
        store: &ContentStore,
        checkpoint: &'a Checkpoint,
    ) -> Result<(), (&'a RelPath, io::Error)> {
        for (stream, saved) in [(&self.out, &checkpoint.stdout), (&self.err, &checkpoint.stderr)] {
            let Some(InputFile { name, file, .. }) = saved else {
                continue;
            };
            let copy = || {
                if !store.verify(file.digest)? {
                    return Err(io::Error::other("its contents are corrupt"));
                }
                io::copy(&mut store.open_object(file.digest)?, &mut &stream.file)
            };
            copy().map_err(|error| (name, error))?;
        }
        Ok(())
    }

    /// Empties both files after an execution that did not start.
    pub fn clear(&mut self) -> io::Result<()> {
        self.has_filled_disk = false;
        self.pipes.iter().try_for_each(StreamPipe::reset)?;
        self.out.file.set_len(0)?;
        self.err.file.set_len(0).map(|()| self.err.preallocate())
    }

    /// Returns the combined size of both files.
    pub fn bytes(&self) -> io::Result<u64> {
        Ok(self.out.bytes()? + self.err.bytes()?)
    }

    /// Returns whether the end of standard error contains the system's "disk full" message.
    pub fn mentions_full_disk(&self) -> io::Result<bool> {
        Ok(self.end_of_stderr()?.contains("No space left on device"))
    }

    /// Returns the last lines of standard error.
    pub fn end_of_stderr(&self) -> io::Result<String> {
        let mut end = [0; ERROR_BYTES as usize];
        let length =
            self.err.file.read_at(&mut end, self.err.bytes()?.saturating_sub(ERROR_BYTES))?;
        Ok(String::from_utf8_lossy(&end[..length]).into_owned())
    }

    /// Appends a message of Muster's to standard error, unless the disk is full.
    pub fn add_message(&mut self, message: &str) {
        writeln!(self.err.file, "muster: {message}").ok();
    }

    /// Syncs both files. A network file system may report a failed write only at this point.
    pub fn sync(&self) -> io::Result<()> {
        self.out.file.sync_data().and(self.err.file.sync_data())
    }

    /// Returns whether either stream exceeds the limit of `execution`.
    pub fn exceed_limit(&self, execution: &ExecutionSpec) -> io::Result<bool> {
        let bytes = self.out.bytes()?.max(self.err.bytes()?);
        is_too_long(bytes, execution, self.out.file.as_fd())
    }

    /// Collects what the task has written, and empties both files. The end (tail) of each stream is
    /// returned inline. A stream that is longer than its tail is also saved in the store.
    pub fn collect(
        &mut self,
        store: &ContentStore,
        execution: &ExecutionSpec,
    ) -> io::Result<Result<(CapturedStream, CapturedStream), ExitReason>> {
        self.has_filled_disk = false;
        self.pipes.iter().try_for_each(StreamPipe::reset)?;
        let out = self.out.collect(store, self.slot.as_fd(), execution)?;
        let err = self.err.collect(store, self.slot.as_fd(), execution)?;
        Ok(match (out, err) {
            (Ok(out), Ok(err)) => Ok((out, err)),
            (Err(reason), _) | (_, Err(reason)) => Err(reason),
        })
    }
}

/// Name of the standard output file within the slot.
pub(super) const STDOUT_FILE: &CStr = c".stdout";
/// Name of the standard error file within the slot.
pub(super) const STDERR_FILE: &CStr = c".stderr";

/// How much of standard error is preallocated and searched for error messages: one disk block.
const ERROR_BYTES: u64 = 4_096;
/// The largest size to which an ordinary user can grow a pipe, so that one read empties it. Only
/// the pages that are used take memory.
const BUFFER_BYTES: usize = 1 << 20;

struct StreamFile {
    file: File,
    /// The file's name within the slot.
    name: &'static CStr,
}

/// Returns whether a collected stream exceeded its limit, so that only its tail was kept.
pub(super) fn is_truncated(stream: &CapturedStream, execution: &ExecutionSpec) -> bool {
    stream.bytes > execution.stream_bytes_max
        || stream.file.is_none() && stream.bytes > stream.tail.len() as u64
}

/// Returns whether a stream exceeds the execution's own limit, or threatens to fill the disk that
/// holds `fd`.
///
/// A stream threatens the disk if it is larger than both the fixed threshold `STREAM_BYTES_MAX` and
/// the remaining free space. This stops a task that prints endlessly, even if its execution has a
/// high limit.
fn is_too_long(bytes: u64, execution: &ExecutionSpec, fd: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(bytes > execution.stream_bytes_max || bytes > STREAM_BYTES_MAX && bytes > free_bytes(fd)?)
}

impl StreamFile {
    fn create(slot: BorrowedFd<'_>, name: &'static CStr) -> io::Result<Self> {
        remove_tree::remove_at(slot, name)?;
        let flags = OFlags::RDWR | OFlags::APPEND | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = rustix::fs::openat(slot, name, flags, Mode::RUSR | Mode::WUSR)?.into();
        let stream = Self { file, name };
        stream.preallocate();
        Ok(stream)
    }

    /// Preallocates space for standard error, so that a program can still report a full disk.
    fn preallocate(&self) {
        if self.name == STDERR_FILE {
            // Ignore errors, because not every file system supports `fallocate`.
            rustix::fs::fallocate(
                &self.file,
                rustix::fs::FallocateFlags::KEEP_SIZE,
                0,
                ERROR_BYTES,
            )
            .ok();
        }
    }

    fn bytes(&self) -> io::Result<u64> {
        Ok(rustix::fs::fstat(&self.file)?.st_size as u64)
    }

    fn collect(
        &mut self,
        store: &ContentStore,
        slot: BorrowedFd<'_>,
        execution: &ExecutionSpec,
    ) -> io::Result<Result<CapturedStream, ExitReason>> {
        let file_stat = rustix::fs::fstat(&self.file)?;
        let bytes = file_stat.st_size as u64;
        let mut tail = vec![0; bytes.min(execution.tail_bytes_max as u64) as usize];
        let bytes_before_tail = bytes - tail.len() as u64;
        self.file.read_exact_at(&mut tail, bytes_before_tail)?;
        let is_over_limit = is_too_long(bytes, execution, slot)?;
        let file = if bytes_before_tail == 0 || is_over_limit {
            // Do not store a stream that is over the limit. It may be a huge sparse file that takes
            // very long to read.
            Ok(None)
        } else {
            self.store_file(store, slot, &file_stat).map(Some)
        };
        // Reuse the file only if its whole contents fit in `tail`, the task has not tampered with
        // it, and it can be emptied.
        let is_replaced = bytes_before_tail > 0
            || !self.is_unchanged(slot, &file_stat)
            || (bytes > 0 && rustix::fs::ftruncate(&self.file, 0).is_err());
        if is_replaced {
            *self = Self::create(slot, self.name)?;
        } else if bytes > 0 {
            self.preallocate();
        }
        let stream = file.map(|file| CapturedStream { bytes, tail, file });
        let name = self.name.to_string_lossy();
        Ok(stream.map_err(|error| collect_outputs::store_failure(&name, &error)))
    }

    /// Saves the stream in the store, even if the task has renamed or deleted the file.
    fn store_file(
        &self,
        store: &ContentStore,
        slot: BorrowedFd<'_>,
        file_stat: &Stat,
    ) -> io::Result<Digest> {
        if self.is_unchanged(slot, file_stat) {
            // A task that runs as root may have made the file immutable.
            remove_tree::clear_immutable(self.file.as_fd());
            return collect_outputs::move_into_store(store, slot, self.name.to_bytes(), file_stat);
        }
        let path = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        let imported = store.import(path.as_ref());
        // Only the digest is needed.
        Ok(imported?.0)
    }

    /// Returns whether the file, whose attributes are `file_stat`, has its original name and
    /// permissions, and no other hard link.
    fn is_unchanged(&self, slot: BorrowedFd<'_>, file_stat: &Stat) -> bool {
        let path_stat = rustix::fs::statat(slot, self.name, AtFlags::SYMLINK_NOFOLLOW);
        let mode = Mode::from_raw_mode(file_stat.st_mode);
        file_stat.st_nlink == 1
            && mode == Mode::RUSR | Mode::WUSR
            && path_stat.is_ok_and(|path_stat| {
                (path_stat.st_dev, path_stat.st_ino) == (file_stat.st_dev, file_stat.st_ino)
            })
    }
}
