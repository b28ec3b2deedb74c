//! The error type for a file or directory that cannot be used.

use std::io;
use std::path::{Path, PathBuf};

use muster_proto::diagnostic::Diagnostic;

/// A local file or directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {}: {source}", path.display())]
pub struct FileError {
    pub path: PathBuf,
    pub source: io::Error,
}

impl FileError {
    /// Wraps an error from writing to standard output.
    pub fn of_stdout(source: io::Error) -> FileError {
        FileError::new("standard output", source)
    }

    /// Attaches a path to an IO error.
    pub fn new(path: impl AsRef<Path>, source: io::Error) -> FileError {
        FileError { path: path.as_ref().to_owned(), source }
    }
}

impl Diagnostic for FileError {
    fn code(&self) -> &'static str {
        "MU0102"
    }
}
