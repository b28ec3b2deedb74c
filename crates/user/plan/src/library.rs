//! Turns the tasks of library clients into templates, bodies and uploads.
//!
//! A client gives a [`NewTask`] and its [`CheckedOptions`]. [`TaskInputs`] hashes the inputs, and
//! holds data from memory until it is uploaded.

use crate::task_options::InvalidOption;
use muster_store::FileError;

mod checked_options;
mod inputs;
mod named_files;
mod new_task;
mod packed_directories;
mod task_inputs;

pub use checked_options::{CheckedOptions, MapDirectory, input_name};
pub use inputs::{QueueInput, QueueInputs, buffer_name, is_buffer};
pub use new_task::{
    InputSource, NewInput, NewOutput, NewTask, check_template, cores_milli, default_template,
    parse_command, parse_name, parse_outputs, plain_words, shell_words,
};
pub use task_inputs::{TaskInputs, buffers};

/// The reason why a library's task cannot be prepared.
#[derive(Debug, thiserror::Error)]
pub enum InvalidTask {
    /// An argument is invalid or exceeds a limit.
    #[error("{0}")]
    Argument(String),
    /// A file that the caller has named cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    System(#[from] std::io::Error),
}

impl From<InvalidOption> for InvalidTask {
    fn from(error: InvalidOption) -> InvalidTask {
        InvalidTask::invalid(error.to_string())
    }
}

impl InvalidTask {
    fn invalid(text: impl Into<String>) -> InvalidTask {
        InvalidTask::Argument(text.into())
    }
}
