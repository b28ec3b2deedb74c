//! Journal errors, grouped by what the caller can do about them.

use std::io;
use std::path::PathBuf;

use muster_proto::Lsn;
use muster_proto::diagnostic::{Diagnostic, ExitCode};

use crate::disk;
use crate::lock::{LockError, LockHolder};

/// The reason why a journal could not be opened, read or written.
///
/// An incomplete last write after a crash is not an error. Opening the journal truncates it and
/// reports it in [`Recovery`](super::Recovery).
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// Another process has the journal open. Stop that process or wait for it.
    #[error("the journal {} is in use by {}", dir.display(), LockHolder::describe(by.as_ref()))]
    Locked {
        dir: PathBuf,
        /// The lock holder, if the lock file could be read.
        by: Option<LockHolder>,
    },
    /// Committed data is damaged, and the file must be restored from a backup. The journal was left
    /// unchanged.
    #[error("{} is damaged at byte {at}, record {lsn}: checksum {found:08x}, wanted {wanted:08x}", file.display())]
    Corrupt {
        file: PathBuf,
        /// Offset of the damaged frame or header.
        at: u64,
        /// The number of the expected record, or `Lsn(0)` if a file header is damaged.
        lsn: Lsn,
        /// The computed checksum.
        found: u32,
        /// The checksum stored in the file.
        wanted: u32,
    },
    /// Records are missing between two intact records, and the file must be restored from a backup.
    /// The journal was left unchanged.
    #[error("{} at byte {at}: record {wanted} is missing, {found} follows", file.display())]
    Gap {
        /// The file in which the sequence breaks.
        file: PathBuf,
        /// Offset of the gap.
        at: u64,
        /// The record found after the gap.
        found: Lsn,
        /// The expected record.
        wanted: Lsn,
    },
    /// A journal file is missing and must be restored from a backup. The journal was left
    /// unchanged.
    #[error("{} is missing", file.display())]
    Missing { file: PathBuf },
    /// A file has a journal file's name, but has another format or belongs to another journal. The
    /// journal was left unchanged.
    #[error("{} does not belong to this journal", file.display())]
    Foreign { file: PathBuf },
    /// The file was written by a newer release of Muster, which is needed to read it.
    #[error("{} has format version {version}, which this release does not know", file.display())]
    Newer { file: PathBuf, version: u16 },
    /// The disk is full, and nothing was acknowledged. Free some space and commit again.
    #[error("no space for the journal: {0}")]
    Full(#[source] io::Error),
    /// Another IO error occurred, and nothing was acknowledged. The next commit retries with a new
    /// file.
    #[error("the journal's disk failed: {0}")]
    Disk(#[source] io::Error),
}

impl From<io::Error> for JournalError {
    fn from(error: io::Error) -> Self {
        if disk::is_full(&error) { Self::Full(error) } else { Self::Disk(error) }
    }
}

impl JournalError {
    pub(super) fn locked(dir: PathBuf, error: LockError) -> Self {
        match error {
            LockError::Held { by } => Self::Locked { dir, by },
            LockError::NotAFile { .. } => io::Error::other(error).into(),
            LockError::Disk(error) => error.into(),
        }
    }
}

impl Diagnostic for JournalError {
    fn code(&self) -> &'static str {
        "MU0401"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::TimedOut
    }
}
