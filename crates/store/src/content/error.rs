//! Errors of the content store.

use std::io;
use std::path::PathBuf;

use muster_proto::Digest;

use crate::disk;

/// The reason why a file could not be stored or placed. Unverified data never becomes visible.
#[derive(Debug, thiserror::Error)]
pub enum ContentError {
    /// The bytes do not match the digest: fetch them elsewhere.
    #[error("the file has digest {found}, expected {wanted}")]
    WrongDigest { wanted: Digest, found: Digest },
    /// There are more bytes than announced or allowed.
    #[error("the file has more than {bytes_max} bytes")]
    TooLong { bytes_max: u64 },
    /// The file was written to or replaced while it was read: try again when its writer has finished.
    #[error("{} changed while it was read", path.display())]
    Changed { path: PathBuf },
    /// The path is a directory, symbolic link, pipe, socket or device.
    #[error("{} is not a regular file", path.display())]
    NotAFile { path: PathBuf },
    /// The store does not have these contents.
    #[error("the file {digest} is not in the store")]
    Absent { digest: Digest },
    /// A part does not belong to these contents, or is missing: fetch it elsewhere.
    #[error("a part of the file {digest} is missing or corrupt")]
    NotProved { digest: Digest },
    /// Another process is receiving these contents.
    #[error("the file {digest} is being received by another process")]
    Busy { digest: Digest },
    /// The disk is full: remove something and try again.
    #[error("no space for the file: {0}")]
    Full(#[source] io::Error),
    /// The disk failed, or a path cannot be used.
    #[error("a stored file cannot be read or written: {0}")]
    Disk(#[source] io::Error),
}

/// Unwraps the underlying IO error, if there is one.
impl From<ContentError> for io::Error {
    fn from(error: ContentError) -> Self {
        let (ContentError::Disk(said) | ContentError::Full(said)) = error else {
            return io::Error::other(error);
        };
        said
    }
}

impl From<io::Error> for ContentError {
    fn from(error: io::Error) -> Self {
        if disk::is_full(&error) {
            Self::Full(error)
        } else {
            Self::Disk(error)
        }
    }
}

impl From<rustix::io::Errno> for ContentError {
    fn from(errno: rustix::io::Errno) -> Self {
        io::Error::from(errno).into()
    }
}
