//! Converts the data that earlier releases have stored, so that other crates know only one format.
//!
//! # Format numbers
//!
//! A state directory has a file `format` with a number, which is [`FORMAT`] for this release. A
//! directory without that file was written by one of the releases 0.1 to 0.7. A directory with a
//! higher number is refused before anything in it is changed.
//!
//! A migration runs when a directory is opened, and holds the directory's lock. It writes the
//! number last, and each of its steps is atomic and accepts its own result. A migration that is
//! killed therefore runs again at the next start.
//!
//! | directory | module | what is rewritten |
//! |---|---|---|
//! | a master's, a standby's, a foreman's, a replica's | [`journal`] | the journal, and the store's redo log |
//! | the account's state and keys | [`account`] | the indexes of submitted tasks |
//!
//! # Conversions at the moment of reading
//!
//! Some data lies in users' directories, has a meaning only at a resume, or may still be in use by
//! a running program of its own release. The crate that reads such data calls one of these modules:
//!
//! - [`settings`]: the command lines of services, and the files of pools.
//! - [`run_record`], [`named_files`] and [`killed_run`]: what commands remember about their runs.
//! - [`keyed_submit`]: task keys that a master stores as digests in a submit.
//! - [`logs`]: job logs, and the logs of workflows.
//!
//! # Changing a stored format
//!
//! A new [tagged field](muster_proto::tagged) with a default needs no migration. Otherwise:
//!
//! 1. Raise [`FORMAT`], unless it has been raised since the last release.
//! 2. Give the changed record a new kind or schema number. Copy its old type into this crate, and
//!    convert it in [`journal::StoredRecord::convert`] or in [`account::open`]. Keep accepting the
//!    current form, because a killed migration leaves that form without the new number.
//! 3. Move the record's golden file to `tests/records`, where a test converts it.
//!
//! After each release, add its state to `tests/compat` at the root of the repository.

pub mod account;
mod format;
pub mod journal;
pub mod keyed_submit;
pub mod killed_run;
pub mod logs;
pub mod named_files;
mod redo_log;
pub mod run_record;
pub mod settings;

use std::path::PathBuf;

use muster_proto::diagnostic::{Diagnostic, ExitCode};
use muster_proto::machine::InvalidRecord;
use muster_store::{ContentError, FileError, JournalError};

pub use format::{FORMAT, FORMAT_FILE, Format};

/// The reason why stored data cannot be opened. The data is still whole.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    #[error(
        "{} has format {format}, so a newer release of Muster wrote it; release {} reads formats \
         up to {FORMAT}, and has changed nothing. Install the newer release",
        path.display(),
        env!("CARGO_PKG_VERSION")
    )]
    Newer { path: PathBuf, format: u32 },
    #[error("record {record} of the journal in {}: {source}", path.display())]
    Record { path: PathBuf, record: u64, source: InvalidRecord },
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Content(#[from] ContentError),
    #[error(transparent)]
    File(#[from] FileError),
}

impl Diagnostic for MigrateError {
    fn code(&self) -> &'static str {
        match self {
            MigrateError::Journal(error) => error.code(),
            MigrateError::Record { .. } => "MU0402",
            MigrateError::Newer { .. } | MigrateError::Content(_) | MigrateError::File(_) => {
                "MU0403"
            }
        }
    }

    fn exit_code(&self) -> ExitCode {
        match self {
            // `muster journal` reuses this exit code for a damaged journal.
            MigrateError::Journal(_) | MigrateError::Record { .. } => ExitCode::TimedOut,
            MigrateError::Newer { .. } | MigrateError::Content(_) | MigrateError::File(_) => {
                ExitCode::Failed
            }
        }
    }
}

/// Returns the first `N` bytes of the BLAKE3 hash of `bytes`.
fn hash_prefix<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let hash = blake3::hash(bytes);
    std::array::from_fn(|index| hash.as_bytes()[index])
}
