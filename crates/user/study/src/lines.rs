//! The file format of the records that commands keep of their runs: append-only JSON lines.
//!
//! Several commands may append to one file. A reader skips a line that was truncated by a crash, or
//! whose type was introduced by a later release. Each write begins with a newline, so that a
//! truncated line does not damage the next one.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use muster_store::FileError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::dirs;

/// Opens a file for appending. A new file is readable only by the user, and gets a newline so that
/// it is never empty.
pub(super) fn open_for_append(path: &Path) -> Result<File, FileError> {
    let open =
        |creates| OpenOptions::new().create(creates).read(true).append(true).mode(0o600).open(path);
    let create = || {
        dirs::create_private(path.parent().unwrap_or(path))?;
        let file = open(true)?;
        write_at_end(&file, b"\n").map(|()| file)
    };
    open(false).or_else(|_| create()).map_err(|source| FileError::new(path, source))
}

/// Appends lines with one write.
pub(super) fn append(file: &File, path: &Path, lines: &[impl Serialize]) -> Result<(), FileError> {
    if lines.is_empty() {
        return Ok(());
    }
    let mut bytes = vec![b'\n'];
    let encoded = lines.iter().try_for_each(|line| {
        serde_json::to_writer(&mut bytes, line)?;
        bytes.write_all(b"\n")
    });
    encoded.and_then(|()| write_at_end(file, &bytes)).map_err(|source| FileError::new(path, source))
}

/// Appends bytes. On NFS, holds a lock until the data is synced. An NFS client appends at the last
/// file size that it saw, so without the lock two hosts could overwrite each other's lines.
pub(super) fn write_at_end(mut file: &File, bytes: &[u8]) -> io::Result<()> {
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

/// What a reader does with a line that is neither JSON nor the beginning of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnDamage {
    Skip,
    Fail,
}

/// Visits the complete lines from `offset` on, each with its own offset, and returns the offset
/// after them. A file that does not exist has no lines.
pub(super) fn read<T: DeserializeOwned>(
    path: &Path,
    mut offset: u64,
    on_damage: OnDamage,
    visit: &mut dyn FnMut(u64, T),
) -> Result<u64, FileError> {
    let mut read = || {
        let mut reader = BufReader::with_capacity(READ_BYTES, File::open(path)?);
        let mut line = Vec::new();
        reader.seek(SeekFrom::Start(offset))?;
        while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
            if line.len() > 1 {
                match serde_json::from_slice(&line) {
                    Ok(entry) => visit(offset, entry),
                    Err(_) if on_damage == OnDamage::Fail && is_damaged(&line) => {
                        reader.rewind()?;
                        let number = reader.take(offset).split(b'\n').count() + 1;
                        let reason = format!("line {number} is damaged");
                        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
                    }
                    Err(_) => {}
                }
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

/// Returns whether a line is neither JSON nor an interrupted write of JSON. After a power cut, such
/// a write may end with zeros.
fn is_damaged(line: &[u8]) -> bool {
    let length = line.iter().rposition(|byte| !b"\0\n".contains(byte)).map_or(0, |last| last + 1);
    serde_json::from_slice::<serde_json::Value>(&line[..length]).is_err_and(|error| !error.is_eof())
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
