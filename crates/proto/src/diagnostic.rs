//! Errors as a command reports them: a message, a code with a page in `docs/errors`, and an exit
//! code.
//!
//! Each error type implements [`Diagnostic`] next to its definition, so the command line can print
//! all errors in the same format.

use std::error::Error;

/// An error that a command can exit with.
///
/// The `Display` text says in one sentence what went wrong and what to do next.
pub trait Diagnostic: Error {
    /// Returns the code that names the error's page in `docs/errors`.
    fn code(&self) -> &'static str;

    /// Returns the exit code of a command that ends with this error.
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

/// A boxed [`Diagnostic`], the error type that commands return.
pub type CommandError = Box<dyn Diagnostic + Send + Sync>;

impl<E: Diagnostic + Send + Sync + 'static> From<E> for CommandError {
    fn from(error: E) -> CommandError {
        Box::new(error)
    }
}

/// The exit codes of commands. Scripts rely on the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitCode {
    /// All tasks succeeded, or the command did its work.
    Success = 0,
    /// A task or the command failed.
    Failed = 1,
    /// The command line, or a file that it names, is invalid.
    Usage = 2,
    /// The peer is unreachable or refused the request. Also used when the outcome of a catalog
    /// write is unknown.
    Unreachable = 3,
    /// A time limit expired. `muster journal` uses this code for a damaged journal.
    TimedOut = 4,
    /// Tasks were cancelled.
    Cancelled = 5,
    /// The two sides run releases without a common protocol version.
    VersionMismatch = 6,
    /// No worker here can ever run the task.
    Unsatisfiable = 7,
    /// More tasks failed than the failure limit allows.
    FailureLimit = 8,
    /// The user interrupted the command.
    Interrupted = 130,
    /// The reader closed standard output. Programs killed by SIGPIPE have the same code.
    OutputClosed = 141,
}
