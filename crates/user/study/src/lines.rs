//! The file format of the records that commands keep of their runs: append-only JSON lines.
//!
//! Several commands may append to one file. A reader skips a line that was truncated by a crash, or
//! whose type was introduced by a later release.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use muster_store::FileError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::dirs;

/// Opens a file for appending, readable only by the user. Writes a newline first, in case a crash
/// left an incomplete line.
pub(super) fn open_for_append(path: &Path) -> Result<File, FileError> {
    let open = || {
        dirs::create_private(path.parent().unwrap_or(path))?;
        let file =
            OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(path)?;
        write_at_end(&file, b"\n").map(|()| file)
    };
    open().map_err(|source| FileError::new(path, source))
}

/// Appends lines with one write.
pub(super) fn append(file: &File, path: &Path, lines: &[impl Serialize]) -> Result<(), FileError> {
    let mut bytes = Vec::new();
    let encoded = lines.iter().try_for_each(|line| {
        serde_json::to_writer(&mut bytes, line)?;
        bytes.write_all(b"\n")
    });
    encoded.and_then(|()| write_at_end(file, &bytes)).map_err(|source| FileError::new(path, source))
}

/// Appends bytes. On NFS, holds a lock until the data is synced. An NFS client appends at the last
/// file size that it saw, so without the lock two hosts could overwrite each other's lines.
fn write_at_end(mut file: &File, bytes: &[u8]) -> io::Result<()> {
    let is_on_nfs =
        rustix::fs::fstatfs(file).is_ok_and(|stat| stat.f_type == rustix::fs::NFS_SUPER_MAGIC);
    // Continue without the lock if the server has no locking. The write is then still safe on a
    // single host.
    let lock = is_on_nfs.then(|| {
        let lock = File::create(dirs::state().ok()?.join("append.lock")).ok()?;
        lock.lock().ok().map(|()| lock)
    });
    file.write_all(bytes)?;
    match lock.flatten() {
        Some(_lock) => file.sync_data(),
        None => Ok(()),
    }
}

/// Visits the complete lines from `offset` on, each with its own offset, and returns the offset
/// after them. A file that does not exist has no lines.
pub(super) fn read<T: DeserializeOwned>(
    path: &Path,
    mut offset: u64,
    visit: &mut dyn FnMut(u64, T),
) -> Result<u64, FileError> {
    let mut read = || {
        let mut reader = BufReader::with_capacity(READ_BYTES, File::open(path)?);
        let mut line = Vec::new();
        reader.seek(SeekFrom::Start(offset))?;
        while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
            if let Ok(entry) = serde_json::from_slice(&line) {
                visit(offset, entry);
            }
            offset += line.len() as u64;
            line.clear();
        }
        io::Result::Ok(())
    };
    match read() {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(FileError::new(path, error)),
        Ok(()) | Err(_) => Ok(offset),
    }
}

/// Reads single lines by their offsets. Keeps the last file open, and is fastest for ascending
/// offsets.
#[derive(Debug, Default)]
pub(super) struct LineReader {
    /// The open file, with its path and its read position.
    open: Option<(PathBuf, BufReader<File>, u64)>,
    line: Vec<u8>,
}

impl LineReader {
    pub fn read<T: DeserializeOwned>(&mut self, path: &Path, offset: u64) -> Result<T, FileError> {
        let mut read = || {
            let open = self.open.take().filter(|(open, ..)| open.as_os_str() == path.as_os_str());
            let (path, mut reader, position) = match open {
                Some(open) => open,
                None => (path.to_owned(), BufReader::new(File::open(path)?), 0),
            };
            reader.seek_relative(offset as i64 - position as i64)?;
            self.line.clear();
            let end = offset + reader.read_until(b'\n', &mut self.line)? as u64;
            self.open = Some((path, reader, end));
            io::Result::Ok(serde_json::from_slice(&self.line)?)
        };
        read().map_err(|source| FileError::new(path, source))
    }
}

/// The read buffer size. It is large because each read is a round trip on NFS.
const READ_BYTES: usize = 1 << 20;
