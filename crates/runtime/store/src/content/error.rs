//! Errors of the content store.

use std::io;
use std::path::PathBuf;

use muster_proto::Digest;

use crate::disk;

/// The reason why a file could not be stored or placed. Unverified data never becomes visible.
#[derive(Debug, thiserror::Error)]
pub enum ContentError {
    /// The data does not match the digest. The caller should fetch the file from another source.
    #[error("the file has digest {found}, expected {wanted}")]
    WrongDigest { wanted: Digest, found: Digest },
    /// There are more bytes than announced or allowed.
    #[error("the file has more than {bytes_max} bytes")]
    TooLong { bytes_max: u64 },
    /// The file was modified or replaced while it was being read. The caller may retry once the
    /// writer has finished.
    #[error("{} changed while it was read", path.display())]
    Changed { path: PathBuf },
    /// The path is a directory, symbolic link, pipe, socket or device.
    #[error("{} is not a regular file", path.display())]
    NotAFile { path: PathBuf },
    /// The file is not in the store.
    #[error("the file {digest} is not in the store")]
    Absent { digest: Digest },
    /// A part of the file is missing or failed verification. The caller should fetch it from
    /// another source.
    #[error("a part of the file {digest} is missing or corrupt")]
    NotProved { digest: Digest },
    /// Another process is already receiving this file.
    #[error("the file {digest} is being received by another process")]
    Busy { digest: Digest },
    /// The disk is full. The caller may free some space and retry.
    #[error("no space for the file: {0}")]
    Full(#[source] io::Error),
    /// Any other IO error.
    #[error("a stored file cannot be read or written: {0}")]
    Disk(#[source] io::Error),
}

/// Unwraps the underlying IO error, if there is one.
impl From<ContentError> for io::Error {
    fn from(error: ContentError) -> Self {
        let (ContentError::Disk(io_error) | ContentError::Full(io_error)) = error else {
            return io::Error::other(error);
        };
        io_error
    }
}

impl From<io::Error> for ContentError {
    fn from(error: io::Error) -> Self {
        if disk::is_full(&error) { Self::Full(error) } else { Self::Disk(error) }
    }
}

impl From<rustix::io::Errno> for ContentError {
    fn from(errno: rustix::io::Errno) -> Self {
        io::Error::from(errno).into()
    }
}
