//! Places objects in a task's sandbox, by copying or hard-linking them.
//!
//! An object must match its digest before a task gets it. Hashing is slow, so it is skipped if
//! either of these shows that the file is unchanged since it was last hashed:
//!
//! - The file's seal.
//! - The file's stamp.

use crate::publish::close;
use crate::sparse::SparseWriter;
use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use muster_proto::Digest;
use muster_proto::sync::Locked as _;
use rustix::fs::{FlockOperation, OFlags, flock};

use super::{ContentError, ContentStore, SourceFile, Stamp, parallel_hash};

/// Files up to this size are copied into sandboxes even if they could be linked. A small copy costs
/// little more than a link, and keeps tasks away from the store's file.
pub const COPIED_BYTES_MAX: u64 = muster_proto::limits::SMALL_FILE_BYTES_MAX;

/// How a stored file is placed at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckoutMode {
    /// A hard link to the store's read-only file, which takes no space. Falls back to a read-only
    /// copy if linking is impossible.
    ///
    /// A task that runs as the same user as the store could give itself write permission and damage
    /// the store. Untrusted tasks should get copies, or run as another user.
    HardLink,
    /// An independent, writable copy.
    Copy,
}

/// How a task uses a file. The same contents can be data under one name and a program under
/// another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileUse {
    /// The file is only read.
    Data,
    /// The file is executed.
    ///
    /// The first execution may fail with `ETXTBSY`, and should then be retried. This happens if
    /// another thread forks during the copy: the child process keeps the file open for writing
    /// until `exec`.
    Program,
}

/// Exclusive use of a stored file through a hard link. Released on drop.
#[derive(Debug)]
pub struct ExclusiveLink {
    file: File,
    initial_metadata: Metadata,
    /// Whether the file was written so recently that another write might not change its timestamps.
    is_recently_written: bool,
}

impl ExclusiveLink {
    /// Returns whether the file's metadata proves that its contents were not modified. The metadata
    /// proves nothing if any of it has changed, even the link count, or if the file was written
    /// just before it was linked.
    pub fn is_untouched(&self) -> bool {
        let stamp = |metadata: &Metadata| {
            (
                (metadata.nlink(), metadata.mode(), metadata.len()),
                (metadata.mtime(), metadata.mtime_nsec()),
                (metadata.ctime(), metadata.ctime_nsec()),
            )
        };
        let current = self.file.metadata();
        !self.is_recently_written
            && current.is_ok_and(|current| stamp(&current) == stamp(&self.initial_metadata))
    }
}

impl AsFd for ExclusiveLink {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl ContentStore {
    /// Hard-links a stored file to `target` for exclusive use. Returns `None` if another process is
    /// using the file, or if locking or linking is impossible.
    ///
    /// This is for tasks that can write regardless of permissions, and so could damage a file that
    /// other tasks are reading. Before dropping the link, the caller must remove `target`, and call
    /// [`verify`](Self::verify) if the file was touched.
    ///
    /// # Errors
    /// See [`checkout`](Self::checkout).
    pub fn checkout_exclusive(
        &self,
        digest: Digest,
        target: &Path,
        usage: FileUse,
    ) -> Result<Option<ExclusiveLink>, ContentError> {
        if usage == FileUse::Program && fs::symlink_metadata(self.path_for(digest, usage)).is_err()
        {
            self.create_program(digest)?;
        }
        let file = self.open_source_for(digest, usage)?.file;
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Ok(None);
        }
        match self.link_to(digest, target, usage) {
            Err(ContentError::Disk(error)) if cannot_link(&error) => Ok(None),
            Err(error) => Err(error),
            Ok(()) => {
                let before = file.metadata()?;
                // Check that the link refers to the locked file, because the object may have been
                // replaced after it was opened.
                let is_same_file = before.ino() == fs::symlink_metadata(target)?.ino();
                if !is_same_file {
                    fs::remove_file(target)?;
                }
                let age = Stamp::of(&before).age();
                let is_recently_written = age.is_none_or(|age| age < CLOCK_TICK);
                let link = || ExclusiveLink { file, initial_metadata: before, is_recently_written };
                Ok(is_same_file.then(link))
            }
        }
    }

    /// Places a stored file at `target`, which must not exist.
    ///
    /// Hard links share their permissions, so a program is linked to a separate, executable copy of
    /// the object. That copy is created and verified once per store.
    ///
    /// # Errors
    /// - [`ContentError::Absent`] if the object is missing.
    /// - [`ContentError::WrongDigest`] if the object is corrupt. Nothing is left at `target`, and
    ///   [`verify`](Self::verify) removes the object.
    /// - [`ContentError::Disk`] if `target` exists.
    pub fn checkout(
        &self,
        digest: Digest,
        target: &Path,
        placement: CheckoutMode,
        usage: FileUse,
    ) -> Result<(), ContentError> {
        if let Some(contents) = self.read_small(digest)? {
            let writable = if placement == CheckoutMode::Copy { OWNER_MAY_WRITE } else { 0 };
            return self.create_copy(target, usage.mode() | writable, |mut file| {
                Ok(io::Write::write_all(&mut file, &contents)?)
            });
        }
        match placement {
            CheckoutMode::Copy => self.copy_to(digest, target, usage.mode() | OWNER_MAY_WRITE),
            CheckoutMode::HardLink => match self.link_to(digest, target, usage) {
                Err(ContentError::Disk(error)) if cannot_link(&error) => {
                    self.copy_to(digest, target, usage.mode())
                }
                result => result,
            },
        }
    }

    fn link_to(&self, digest: Digest, target: &Path, usage: FileUse) -> Result<(), ContentError> {
        let object = self.path_for(digest, usage);
        if usage == FileUse::Program && fs::symlink_metadata(&object).is_err() {
            self.create_program(digest)?;
        }
        self.ensure_verified(digest, usage)?;
        fs::hard_link(&object, target)?;
        if fs::symlink_metadata(target)?.is_file() {
            return Ok(());
        }
        // The object is not a regular file. Remove the new link, because a reader of `target` would
        // follow a symbolic link.
        fs::remove_file(target)?;
        Err(ContentError::Absent { digest })
    }

    /// Verifies a file before it is linked. Skips hashing if the file is sealed, or if this process
    /// has verified it and its stamp is unchanged.
    ///
    /// # Errors
    /// Returns [`ContentError::Absent`] if the object is missing, and [`ContentError::WrongDigest`]
    /// if it is corrupt.
    pub fn ensure_verified(&self, digest: Digest, usage: FileUse) -> Result<(), ContentError> {
        if self.read_small(digest)?.is_some() {
            return Ok(());
        }
        let mut source = self.open_source_for(digest, usage)?;
        let cached_stamp = self.verified.locked().get(&(digest, usage)).copied();
        if source.is_sealed(digest) || cached_stamp == Some(source.stamp) {
            return Ok(());
        }
        let stamp = self.verify_and_seal(&mut source, digest)?;
        let mut verified = self.verified.locked();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        // Do not cache a very recent stamp, because another write within the same clock tick would
        // not change it.
        if stamp.age().is_some_and(|age| age >= CLOCK_TICK) {
            verified.insert((digest, usage), stamp);
        }
        Ok(())
    }

    /// Creates the executable copy of an object.
    fn create_program(&self, digest: Digest) -> Result<(), ContentError> {
        self.copy_source(&mut self.open_source(digest)?, digest, FileUse::Program, &|| ())
    }

    /// Copies an object and verifies it during the copy.
    fn copy_to(&self, digest: Digest, target: &Path, mode: u32) -> Result<(), ContentError> {
        let mut source = self.open_source(digest)?;
        self.create_copy(target, mode, |file| {
            if !source.is_sealed(digest) {
                return copy_verified(&mut source, file, digest);
            }
            // The file is sealed, so the kernel copies it without hashing. Then check that nothing
            // wrote to it during the copy. Comparing stamps would give false alarms, because the
            // stamp also changes when another process renews the seal.
            parallel_hash::copy(&source.file, file, source.stamp.size)?;
            source.stamp = Stamp::of(&source.file.metadata()?);
            if source.is_sealed(digest) { Ok(()) } else { Err(source.changed_error()) }
        })
    }

    /// Creates `target` and calls `fill` to write its contents. Removes the file on error.
    fn create_copy(
        &self,
        target: &Path,
        mode: u32,
        fill: impl FnOnce(&File) -> Result<(), ContentError>,
    ) -> Result<(), ContentError> {
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(target)?;
        let result =
            fill(&file).and_then(|()| Ok(file.set_permissions(Permissions::from_mode(mode))?));
        let result = result.and_then(|()| Ok(close(file)?));
        result.inspect_err(|_| {
            self.record_if_disk_full();
            // Remove unverified data at once. Errors are harmless, because the sandbox is emptied
            // later.
            let _ = fs::remove_file(target);
        })
    }

    /// Opens an object. Anything but a regular file counts as absent.
    pub(super) fn open_source(&self, digest: Digest) -> Result<SourceFile, ContentError> {
        self.open_source_for(digest, FileUse::Data)
    }

    pub(super) fn open_source_for(
        &self,
        digest: Digest,
        usage: FileUse,
    ) -> Result<SourceFile, ContentError> {
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
        match SourceFile::open(&self.path_for(digest, usage), flags) {
            Err(ContentError::Disk(error)) if error.kind() == io::ErrorKind::NotFound => {
                Err(ContentError::Absent { digest })
            }
            Err(ContentError::NotAFile { .. }) => Err(ContentError::Absent { digest }),
            result => result,
        }
    }
}

impl FileUse {
    /// The store's subdirectory for objects with this use.
    pub(super) fn directory(self) -> &'static str {
        match self {
            Self::Data => "objects",
            Self::Program => "objects-x",
        }
    }

    /// The permissions of an object: readable by all users, writable by none.
    pub(super) fn mode(self) -> u32 {
        match self {
            Self::Data => 0o444,
            Self::Program => 0o555,
        }
    }
}

fn copy_verified(
    source: &mut SourceFile,
    target: &File,
    wanted: Digest,
) -> Result<(), ContentError> {
    let mut hasher = blake3::Hasher::new();
    let mut writer = SparseWriter::new(target.try_clone()?);
    source.read(|piece| {
        hasher.update(piece);
        Ok(io::Write::write_all(&mut writer, piece)?)
    })?;
    writer.finish()?;
    let found = Digest(*hasher.finalize().as_bytes());
    if found == wanted { Ok(()) } else { Err(ContentError::WrongDigest { wanted, found }) }
}

/// Returns whether hard links are impossible: another file system, too many links, or a kernel or
/// file system that forbids them.
pub fn cannot_link(error: &io::Error) -> bool {
    let errno = rustix::io::Errno::from_io_error(error);
    use rustix::io::Errno;
    matches!(
        errno,
        Some(Errno::XDEV | Errno::MLINK | Errno::PERM | Errno::OPNOTSUPP | Errno::NOSYS)
    )
}

/// Added to the permissions of a private copy.
const OWNER_MAY_WRITE: u32 = 0o200;

/// The capacity of the cache of verified files. A full cache is cleared.
const VERIFIED_MAX: usize = 65_536;
/// How far file timestamps can lag behind the clock: several kernel ticks.
const CLOCK_TICK: Duration = Duration::from_millis(50);
