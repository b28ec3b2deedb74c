//! `ClientError`, with its diagnostic codes and exit codes.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use muster_proto::diagnostic::{Diagnostic, ExitCode};
use muster_proto::wire::SubmitRefusal;
use muster_proto::{Digest, Peer, TaskId};
use muster_transport::endpoint::{CloseReason, DialError};
use muster_transport::route;

use muster_plan::task_limits::ExceededLimit;

/// The reason why a request to a master failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// A site refuses writes to the storage given with `--output-to`.
    #[error("outputs cannot be written to {storage}: {why}")]
    NotWritable {
        /// The storage, as `SITE:NAME`.
        storage: String,
        why: muster_proto::wire::WriteFailure,
    },
    /// The master could not be reached within the reconnect timeout.
    #[error("the master at {} cannot be reached", route::describe(*address))]
    Unreachable {
        address: SocketAddr,
        /// The error of the last connection attempt.
        source: Arc<DialError>,
    },
    /// One side refuses the connection; retrying would not help.
    #[error("the connection to the master at {} was refused: {reason}", route::describe(*address))]
    Refused { address: SocketAddr, reason: CloseReason },
    /// The master at the address serves a different project.
    #[error(
        "the master of project {found} answers at {address}, not that of {project}; check the \
         address"
    )]
    OtherProject {
        address: SocketAddr,
        /// The requested project.
        project: String,
        /// The project that the master actually serves.
        found: String,
    },
    /// A certificate has expired or is not yet valid, according to this host's clock or the
    /// master's.
    #[error(
        "the clock of this host or of the master at {address} is wrong, or a certificate has expired: compare `date` on both"
    )]
    NotValidToday { address: SocketAddr },
    /// The user's role does not allow the request.
    #[error(
        "you have joined as {0}, and that role does not allow this request: ask the owner of the \
         federation for an invitation with another role"
    )]
    NotAllowed(Peer),
    /// The master speaks another wire version.
    #[error(transparent)]
    OtherRelease(Box<muster_proto::reason::ReleaseMismatch>),
    /// The master refused the tasks.
    #[error("the master refused the tasks: {0}")]
    SubmitRefused(SubmitRefusal),
    /// The master no longer knows a task that it accepted earlier.
    #[error("task {} is lost: the master was restored from an older copy, or its project was created again", task.0)]
    TasksLost {
        /// The last of the lost tasks.
        task: TaskId,
    },
    /// Another command has already collected the task's outcome, so this client will never receive
    /// it.
    #[error("another command, such as `muster wait`, has taken the result of task {}", task.0)]
    ResultTaken { task: TaskId },
    /// A task exceeds a limit of the protocol.
    #[error(transparent)]
    TooLarge(#[from] ExceededLimit),
    /// A local file could not be read or written.
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: Arc<std::io::Error> },
    /// An input changed after it was hashed. The upload fails so that a task never sees a mixture
    /// of two versions (guarantee X4).
    #[error("{} changed during the upload; submit again when nothing writes to the file", path.display())]
    InputChanged { path: PathBuf },
    /// The master cannot store an input.
    #[error(
        "the master has no space for {}: its disk or quota is full, or has failed; free some \
         space there, or start a master with MUSTER_SCRATCH on a larger disk",
        path.display()
    )]
    NoRoom { path: PathBuf },
    /// The master does not have a file.
    #[error("the master does not have the file with digest {digest}")]
    ContentMissing { digest: Digest },
    /// A transfer failed repeatedly.
    #[error("a transfer failed: {0}")]
    Transfer(#[from] muster_transfer::TransferError),
}

impl ClientError {
    /// Returns the local file that has changed or cannot be read, if that is the error.
    pub(crate) fn changed_path(&self) -> Option<&PathBuf> {
        let (ClientError::InputChanged { path } | ClientError::File { path, .. }) = self else {
            return None;
        };
        Some(path)
    }
}

impl Diagnostic for ClientError {
    fn code(&self) -> &'static str {
        match self {
            ClientError::Unreachable { .. } => "MU0301",
            ClientError::Refused { .. } => "MU0302",
            ClientError::NotValidToday { .. } => "MU0315",
            ClientError::OtherProject { .. } => "MU0316",
            ClientError::NotAllowed(_) => "MU0317",
            ClientError::OtherRelease(mismatch) => mismatch.code(),
            ClientError::NotWritable { .. } => "MU0321",
            ClientError::SubmitRefused(_) => "MU0304",
            ClientError::TasksLost { .. } => "MU0319",
            ClientError::ResultTaken { .. } => "MU0320",
            ClientError::TooLarge { .. } => "MU0305",
            ClientError::File { .. } => "MU0102",
            ClientError::InputChanged { .. } => "MU0306",
            ClientError::ContentMissing { .. } => "MU0307",
            ClientError::NoRoom { .. } | ClientError::Transfer(_) => "MU0308",
        }
    }

    fn exit_code(&self) -> ExitCode {
        match self {
            ClientError::Unreachable { .. }
            | ClientError::Refused { .. }
            | ClientError::NotValidToday { .. }
            | ClientError::OtherProject { .. } => ExitCode::Unreachable,
            ClientError::OtherRelease(mismatch) => mismatch.exit_code(),
            ClientError::SubmitRefused(_)
            | ClientError::NotWritable { .. }
            | ClientError::TasksLost { .. }
            | ClientError::ResultTaken { .. }
            | ClientError::NotAllowed(_)
            | ClientError::TooLarge { .. }
            | ClientError::File { .. }
            | ClientError::InputChanged { .. }
            | ClientError::ContentMissing { .. }
            | ClientError::NoRoom { .. }
            | ClientError::Transfer(_) => ExitCode::Failed,
        }
    }
}
