//! Writes files into the store, and removes the temporary files that dead processes left behind.
//!
//! Data first goes to a temporary file. Publishing renames that file to its digest, which makes it
//! visible to readers as an object. A small file may instead be buffered in memory and appended to
//! a segment.

use std::ffi::OsStr;
use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_proto::Digest;
use rustix::fs::{CWD, FlockOperation, Mode, OFlags, flock, openat, renameat};
use rustix::io::Errno;

use super::error::ContentError;
use super::tree_hasher::{TreeHash, TreeHasher};
use super::{ContentStore, FileUse, OnProgress, parallel_hash};
use crate::dirfd::DirFd;
use crate::lock::is_locking_unsupported;
use crate::publish::flush;
use crate::sparse::write_sparse_at;

/// Writes a file into the store, hashing it on the way. The file is published only when it is
/// complete and verified.
///
/// Dropping an unfinished writer removes what it has written.
#[derive(Debug)]
pub struct Writer<S> {
    /// A reference to the store, or an `Arc` if the writer moves between threads.
    store: S,
    destination: Destination,
    tree_hasher: TreeHasher,
    /// The file's hash, if `copy_in_parallel` has computed it.
    precomputed_hash: Option<TreeHash>,
    bytes: u64,
    bytes_max: u64,
    /// Whether ranges of zeros were skipped, so that the file's length must be set at the end.
    has_holes: bool,
}

#[derive(Debug)]
enum Destination {
    /// A small file, buffered in memory until it is verified and appended to a shared segment file.
    Segment(Vec<u8>),
    File(TempFile),
}

impl<S: std::ops::Deref<Target = ContentStore>> Writer<S> {
    /// Starts a file of at most `bytes_max` bytes.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub fn new(store: S, bytes_max: u64) -> Result<Self, ContentError> {
        // The store reserves some disk space for the daemon's journal. Restore that ballast first,
        // so that the new file cannot use up the space.
        store.restore_ballast()?;
        let destination = if store.belongs_in_segment(bytes_max) {
            Destination::Segment(Vec::new())
        } else {
            Destination::File(TempFile::create(&store)?)
        };
        Ok(Self {
            store,
            destination,
            tree_hasher: TreeHasher::new(bytes_max),
            precomputed_hash: None,
            bytes: 0,
            bytes_max,
            has_holes: false,
        })
    }

    /// Appends bytes to the file.
    ///
    /// # Errors
    /// Returns [`ContentError::TooLong`], without writing anything, if the data would exceed
    /// `bytes_max`. The writer should then be dropped.
    pub fn write_all(&mut self, bytes: &[u8]) -> Result<(), ContentError> {
        if bytes.len() as u64 > self.bytes_max - self.bytes {
            return Err(ContentError::TooLong { bytes_max: self.bytes_max });
        }
        match &mut self.destination {
            Destination::Segment(contents) => contents.extend_from_slice(bytes),
            Destination::File(temp) => {
                self.has_holes |= write_sparse_at(&temp.file, bytes, self.bytes)?
            }
        }
        self.tree_hasher.update(bytes);
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Fills this empty writer with the first `bytes` of a large file, using several threads. Calls
    /// `on_progress` periodically.
    ///
    /// # Errors
    /// Returns the errors of [`write_all`](Self::write_all), or an IO error such as
    /// `UnexpectedEof`.
    pub(super) fn copy_in_parallel(
        &mut self,
        file: &File,
        bytes: u64,
        on_progress: OnProgress<'_>,
    ) -> Result<(), ContentError> {
        let target = match &self.destination {
            Destination::File(temp) if bytes <= self.bytes_max => &temp.file,
            Destination::File(_) | Destination::Segment(_) => {
                return Err(ContentError::TooLong { bytes_max: self.bytes_max });
            }
        };
        let tree_hash = parallel_hash::hash(file, bytes, &|piece, offset| {
            on_progress();
            Ok(write_sparse_at(target, piece, offset).map(drop)?)
        })?;
        self.has_holes = true;
        (self.precomputed_hash, self.bytes) = (Some(tree_hash), bytes);
        Ok(())
    }

    /// Publishes the file under its digest, and returns the digest and length.
    ///
    /// # Errors
    /// Returns [`ContentError::WrongDigest`] if the digest differs from `expected`.
    pub fn finish(self, expected: Option<Digest>) -> Result<(Digest, u64), ContentError> {
        self.finish_for(expected, FileUse::Data)
    }

    pub(super) fn finish_for(
        self,
        expected: Option<Digest>,
        usage: FileUse,
    ) -> Result<(Digest, u64), ContentError> {
        let tree_hash = self.precomputed_hash.unwrap_or_else(|| self.tree_hasher.finish());
        let found = tree_hash.digest;
        if let Some(wanted) = expected
            && wanted != found
        {
            return Err(ContentError::WrongDigest { wanted, found });
        }
        let temp = match self.destination {
            Destination::File(temp) => temp,
            Destination::Segment(contents) => {
                self.store.append(&[(found, &contents)])?;
                return Ok((found, self.bytes));
            }
        };
        if self.has_holes {
            temp.file.set_len(self.bytes)?;
        }
        temp.publish(&self.store, found, usage)?;
        if usage == FileUse::Data {
            self.store.store_hash_tree(&tree_hash);
        }
        Ok((found, self.bytes))
    }
}

/// A temporary file, removed when dropped unless it was published.
///
/// The file stays locked while it is open. The lock keeps [`remove_leftovers`], in any process,
/// from deleting a file that is in use.
#[derive(Debug)]
pub(super) struct TempFile {
    pub(super) file: File,
    pub(super) path: PathBuf,
    is_published: bool,
}

impl TempFile {
    pub(super) fn create(store: &ContentStore) -> io::Result<Self> {
        let temp_dir = store.temp_dir();
        let dir = store.directory.open_or_create(&temp_dir)?;
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        loop {
            let name = format!("{:016x}", getrandom::u64()?);
            match openat(&dir, &name, flags, Mode::RUSR | Mode::WUSR).map(File::from) {
                Ok(file) if try_lock(&file)? => {
                    return Ok(Self { file, path: temp_dir.join(name), is_published: false });
                }
                // Try again, because another process removed the file as a leftover before we
                // locked it.
                Ok(_) => {}
                // The random name is already taken.
                Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Wraps a locked file that has been moved to a [`random_path`].
    pub(super) fn from_moved(file: File, path: PathBuf) -> Self {
        Self { file, path, is_published: false }
    }

    /// Publishes the file as an object. An existing object is replaced, because it is either
    /// identical or corrupt.
    pub(super) fn publish(
        self,
        store: &ContentStore,
        digest: Digest,
        usage: FileUse,
    ) -> io::Result<()> {
        // Flush before sealing. `seal` marks the file as verified by setting its modification time.
        // On NFS, bytes that reach the server later would overwrite that time.
        flush(&self.file, store.durability_for_new_file(digest, &self.file)?)?;
        store.seal(&self.file, digest);
        store.record_separate_file(digest);
        self.rename_to(&store.path_for(digest, usage), usage.mode())
    }

    /// Renames the file to `target` without syncing it. Use this for data that can be recomputed.
    pub(super) fn publish_as(self, target: &Path, mode: u32) -> io::Result<()> {
        flush(&self.file, crate::Durability::Unsynced)?;
        self.rename_to(target, mode)
    }

    fn rename_to(mut self, target: &Path, mode: u32) -> io::Result<()> {
        self.file.set_permissions(Permissions::from_mode(mode))?;
        move_into(&self.path, target)?;
        self.is_published = true;
        Ok(())
    }
}

/// Moves a file to `target` in the store. The parent directory is created if necessary, and must
/// not be a symbolic link.
pub(super) fn move_into(path: &Path, target: &Path) -> io::Result<()> {
    let (dir, name) = open_target_dir(target)?;
    Ok(renameat(CWD, path, &dir, name)?)
}

/// Opens the parent directory of `target`, creating it if necessary. Also returns the file name.
pub(super) fn open_target_dir(target: &Path) -> io::Result<(DirFd, &OsStr)> {
    let [grandparent, dir, name] = split_path(target)?;
    let grandparent = match DirFd::open(grandparent.as_ref()) {
        // Only `StoreDirectory` may create the store's own directory, so create no parents.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            DirBuilder::new().mode(0o700).create(grandparent).ok();
            DirFd::open(grandparent.as_ref())?
        }
        result => result?,
    };
    let dir = match grandparent.open_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => grandparent.create_dir(dir)?,
        result => result?,
    };
    Ok((dir, name))
}

/// Splits a path such as `STORE/objects/a/DIGEST` into `STORE/objects`, `a` and `DIGEST`.
pub(super) fn split_path(path: &Path) -> io::Result<[&OsStr; 3]> {
    let dir = path.parent();
    let parts = [
        dir.and_then(Path::parent).map(Path::as_os_str),
        dir.and_then(Path::file_name),
        path.file_name(),
    ];
    match parts {
        [Some(grandparent), Some(dir), Some(name)] => Ok([grandparent, dir, name]),
        _ => Err(io::ErrorKind::InvalidInput.into()),
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if !self.is_published {
            // If this fails, the file is removed as a leftover later.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Removes the temporary files of dead processes, and returns how many.
pub(super) fn remove_leftovers(temp_dir: &Path) -> io::Result<u64> {
    let mut removed = 0;
    let dir = DirFd::open(temp_dir)?;
    for entry in std::fs::read_dir(dir.path())? {
        let entry = entry?;
        if !entry.file_type()?.is_file() {
            continue;
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        match openat(&dir, entry.file_name(), flags, Mode::empty()).map(File::from) {
            Ok(file) if is_abandoned(&file)? => {
                std::fs::remove_file(entry.path())?;
                removed += 1;
            }
            Ok(_) => {}
            // The file was published or removed after it was listed.
            Err(Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(removed)
}

/// Returns an unused temporary path. The name is random, because processes that share the store may
/// have the same PID in different namespaces.
pub(super) fn random_path(temp_dir: &Path) -> io::Result<PathBuf> {
    Ok(temp_dir.join(format!("{:016x}", getrandom::u64()?)))
}

/// Returns whether a temporary file can be locked, which means that its creator no longer uses it.
/// On a file system without locks, a file counts as abandoned after a day.
fn is_abandoned(file: &File) -> io::Result<bool> {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Err(errno) if is_locking_unsupported(errno) => {
            let age = file.metadata()?.modified()?.elapsed();
            Ok(age.is_ok_and(|age| age > UNLOCKED_AGE_MAX))
        }
        _ => try_lock(file),
    }
}

/// Tries to lock a file. Returns false if another process has locked it, or if it has been
/// unlinked. On a file system without locks, locking counts as successful.
pub(super) fn try_lock(file: &File) -> io::Result<bool> {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file.metadata()?.nlink() > 0),
        Err(Errno::WOULDBLOCK) => Ok(false),
        Err(errno) if is_locking_unsupported(errno) => Ok(file.metadata()?.nlink() > 0),
        Err(errno) => Err(errno.into()),
    }
}

/// The age at which a temporary file counts as a leftover on a file system without locks.
const UNLOCKED_AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);
