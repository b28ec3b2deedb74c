//! Converts errors to Python's exceptions.

use std::io;
use std::path::Path;

use muster_proto::diagnostic::Diagnostic;
use muster_session::queue::CallError;
use pyo3::create_exception;
use pyo3::exceptions::{PyConnectionError, PyOSError, PyRuntimeError, PyValueError};
use pyo3::prelude::*;

create_exception!(
    muster._core,
    MusterError,
    PyRuntimeError,
    "An error of Muster, described in one sentence."
);

/// Converts a queue error to the matching Python exception.
pub fn to_python(error: impl Into<CallError>) -> PyErr {
    match error.into() {
        CallError::Invalid(text) => value_error(text),
        CallError::File(error) => file_error(&error.path, error.source),
        CallError::System(error) => error.into(),
        CallError::Master(error) => {
            io::Error::other(error as Box<dyn std::error::Error + Send + Sync>).into()
        }
        error @ CallError::NotFound(_) => PyConnectionError::new_err(error.to_string()),
        CallError::Unreachable(error) => PyConnectionError::new_err(with_code(&error)),
        error @ CallError::Keys(_) => MusterError::new_err(error.to_string()),
        CallError::Failed(error) => MusterError::new_err(with_code(&error)),
        error @ CallError::Forked => PyRuntimeError::new_err(error.to_string()),
    }
}

/// Returns an error's message with its error code.
fn with_code(error: &impl Diagnostic) -> String {
    format!("{error} ({})", error.code())
}

/// Returns Python's `ValueError`.
pub fn value_error(text: impl Into<String>) -> PyErr {
    PyValueError::new_err(text.into())
}

/// Returns Python's `OSError` for a file, with its error number and path.
fn file_error(path: &Path, error: io::Error) -> PyErr {
    match error.raw_os_error() {
        Some(code) => {
            let text = error.to_string();
            let text = text.split(" (os error").next().unwrap_or_default();
            PyOSError::new_err((code, text.to_owned(), path.to_string_lossy().into_owned()))
        }
        None => io::Error::new(error.kind(), format!("{}: {error}", path.display())).into(),
    }
}
