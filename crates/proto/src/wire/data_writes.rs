//! Requests to write outputs to site storage, and the rule for replacing a file there.

use serde::{Deserialize, Serialize};

use crate::limits::FILE_BYTES_MAX;
use crate::peer::is_name;
use crate::task::{DataPlace, FileRef};
use crate::{Digest, Epoch, MasterId, TaskId};

/// Asks a site to write a file, or whether the write would be permitted. The request is forwarded
/// to a foreman of that site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteData {
    /// An id that the asking side chooses and the reply echoes.
    pub ask: u64,
    /// The requesting master. A master fills this in for its users' requests.
    pub master: MasterId,
    /// The task's submitter, or `None` for the project's owner. Set by the master.
    pub person: Option<String>,
    /// The site and the path to write to.
    pub place: DataPlace,
    /// The file to write. `None` only checks whether the person may write there.
    pub write: Option<Box<FileWrite>>,
    /// An additional check of the storage, for a request without a file.
    pub check: Option<StorageCheck>,
}

/// A storage check that a user requests. To identify a file, the site uses the `FileVersion` that
/// it stored with the file. It reads the contents only if that record is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageCheck {
    /// Whether the storage answers, and accepts the site's credentials.
    Access,
    /// Whether this output is still in the storage. If the file is gone, or Muster has replaced it,
    /// the answer is [`WriteFailure::NoContents`]. If another program has changed the file, the
    /// answer is [`WriteFailure::ForeignFile`].
    HasOutput(FileRef),
}

/// A file to write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileWrite {
    /// The contents and their origin.
    pub version: FileVersion,
    /// The file's permissions.
    pub mode: u16,
    /// The permissions of the directories that are created for the file.
    pub directory_mode: u16,
    /// Whether the receiver can fetch the file from the sender.
    pub sender_has_file: bool,
    /// The bucket's id (see `StorageKind::Bucket`), if the receiver writes on behalf of another
    /// site. The receiver refuses the write unless its own storage is the same bucket.
    pub bucket: Option<Digest>,
}

/// Identifies one version of a file in site storage. The site stores it with the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileVersion {
    /// The file's digest and size.
    pub file: FileRef,
    /// The master that owns `task`.
    pub master: MasterId,
    /// The task that produced the file.
    pub task: TaskId,
    /// The last task that had been submitted when the file was written.
    pub last_task: TaskId,
    /// The order in which the master accepted results: its epoch, and a number that grows within
    /// the epoch.
    pub order: (Epoch, u64),
}

impl FileVersion {
    /// Returns whether this version should overwrite an `earlier` version from the same person.
    /// `Ok(false)` means that the file already has the right contents.
    ///
    /// Suppose that task 5 wrote the file when tasks 1 to 10 had been submitted. Task 11 may
    /// overwrite it, just as rerunning a shell command would, because task 11 was submitted
    /// afterwards. Task 7 may not: tasks 5 and 7 were unfinished at the same time, and one result
    /// would be lost silently.
    ///
    /// # Errors
    /// Fails if the existing version must be kept and has different contents.
    pub fn replaces(&self, earlier: &FileVersion) -> Result<bool, WriteFailure> {
        let is_later = if self.master != earlier.master {
            true
        } else if self.task == earlier.task {
            self.order > earlier.order && self.file != earlier.file
        } else {
            // This task was submitted after the earlier file was written.
            self.task > earlier.last_task
        };
        // Identical contents are no conflict, even if this version is not later.
        (is_later || self.file == earlier.file)
            .then_some(is_later)
            .ok_or(WriteFailure::WrittenBy(earlier.task))
    }
}

/// The answer to a [`WriteData`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataWritten {
    /// The `ask` of the request.
    pub ask: u64,
    /// `Ok` means that the file is now stored or the check has passed, and tells the storage kind.
    pub result: Result<StorageKind, WriteFailure>,
}

/// The kind of a site's storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageKind {
    /// A directory, which only its own site can access.
    Directory,
    /// An object store, which other sites may offer too. Identified by the digest of its bucket and
    /// path.
    Bucket(Digest),
}

/// The reason why a site has not written a file.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error,
)]
#[expect(missing_docs, reason = "each has its message")]
pub enum WriteFailure {
    #[error("no foreman of that site is connected to the master")]
    NoSite,
    #[error("that site has no writable data of this name; start its foreman with --writable-data")]
    NotWritable,
    #[error("the rules of that site do not let this person or project write; ask its operator")]
    NotAllowed,
    #[error("the file has not reached that site")]
    NoContents,
    #[error(
        "a file is there that Muster did not write, or that was changed since; move it, or choose another path"
    )]
    ForeignFile,
    #[error("another person or project has written a file there; choose another path")]
    OtherOwner,
    #[error("task {} has written another file there; give each task a path of its own", .0.0)]
    WrittenBy(TaskId),
    #[error("the path is too long for that storage, or leads through a link or a file")]
    BadPath,
    #[error("the disk or quota of that storage is full")]
    NoRoom,
    #[error("the storage fails or refuses access; the log of the site's foreman has the cause")]
    Storage,
    #[error("the cache of a foreman on the route has no space for the file")]
    CacheFull,
}

impl WriteData {
    /// Whether a received request is within the protocol's limits.
    pub(super) fn is_within_limits(&self) -> bool {
        self.place.is_valid()
            && self.person.as_deref().is_none_or(is_name)
            && self.write.as_ref().is_none_or(|write| write.version.file.bytes <= FILE_BYTES_MAX)
    }
}
