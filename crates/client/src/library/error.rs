//! The library's error type.

use std::path::PathBuf;
use std::{fmt, io};

use super::TaskFailure;
use muster_session::queue::CallError;

/// A failed task or queue operation.
///
/// `Debug` prints the message, so an error that `main` returns reads as a sentence.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A task failed. The queue and its other tasks keep running.
    #[error(transparent)]
    Task(Box<TaskFailure>),
    /// An option or argument is invalid or beyond a limit.
    #[error("{0}")]
    Invalid(String),
    /// An input cannot be read.
    #[error("cannot use {}: {cause}", path.display())]
    File {
        /// The local path of the unreadable input.
        path: PathBuf,
        /// The error that the operating system reported.
        cause: io::Error,
    },
    /// The `muster` executable is missing, or a port, process, thread or file is unavailable.
    #[error(transparent)]
    System(#[from] io::Error),
    /// The master is not found, or refuses the connection.
    #[error("{0}")]
    Unreachable(String),
    /// The queue has lost its master. No further outcomes arrive.
    #[error("{0}")]
    Disconnected(String),
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[doc(hidden)]
impl From<CallError> for Error {
    fn from(error: CallError) -> Error {
        match error {
            CallError::Invalid(message) => Error::Invalid(message),
            CallError::File(error) => Error::File { path: error.path, cause: error.source },
            CallError::System(error) => Error::System(error),
            CallError::Master(error) => {
                Error::System(io::Error::other(error as Box<dyn std::error::Error + Send + Sync>))
            }
            CallError::Keys(_) | CallError::NotFound(_) | CallError::Unreachable(_) => {
                Error::Unreachable(error.to_string())
            }
            CallError::Failed(_) | CallError::Forked => Error::Disconnected(error.to_string()),
        }
    }
}
