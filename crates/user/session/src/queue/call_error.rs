//! The error type of `QueueHandle`'s methods.

use std::io;

use muster_plan::library::InvalidTask;
use muster_plan::task_options::InvalidOption;
use muster_proto::diagnostic::CommandError;
use muster_study::dirs::DirError;
use muster_transport::identity::IdentityError;

use super::QueueFailed;
use crate::{ClientError, FileError};

/// The reason why a queue operation failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// An argument is invalid or exceeds a limit.
    #[error("{0}")]
    Invalid(String),
    /// A file that the caller has named cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// The queue cannot obtain a port, process, thread or file for its own use.
    #[error(transparent)]
    System(#[from] io::Error),
    /// The embedded master cannot start.
    #[error("{0}")]
    Master(CommandError),
    /// The user's TLS keys cannot be used.
    #[error(transparent)]
    Keys(IdentityError),
    /// No master was found for the project.
    #[error("{0}")]
    NotFound(String),
    /// The master cannot be reached, or refuses the connection.
    #[error(transparent)]
    Unreachable(#[from] ClientError),
    /// The queue is closed, or has lost its master.
    #[error(transparent)]
    Failed(#[from] QueueFailed),
    /// The queue was used in a forked process, where its threads do not exist.
    #[error("this queue was created before a fork; create a new queue in the forked process")]
    Forked,
}

impl CallError {
    /// Returns the error for an invalid argument.
    pub fn invalid(text: impl Into<String>) -> CallError {
        CallError::Invalid(text.into())
    }
}

impl From<InvalidTask> for CallError {
    fn from(error: InvalidTask) -> CallError {
        match error {
            InvalidTask::Argument(text) => CallError::Invalid(text),
            InvalidTask::File(error) => error.into(),
            InvalidTask::System(error) => error.into(),
        }
    }
}

impl From<InvalidOption> for CallError {
    fn from(error: InvalidOption) -> CallError {
        CallError::Invalid(error.to_string())
    }
}

impl From<DirError> for CallError {
    fn from(error: DirError) -> CallError {
        io::Error::other(error).into()
    }
}
