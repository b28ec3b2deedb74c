//! Copies or hard-links files from another store on the same host.

use std::fs::Permissions;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use muster_proto::Digest;
use rustix::fs::{AtFlags, CWD, OFlags, linkat};
use rustix::io::Errno;

use super::checkout::cannot_link;
use super::user_attributes::{AttributeSeal, attribute_seal};
use super::writer::{move_into, open_target_dir, random_path};
use super::{
    COPIED_BYTES_MAX, ContentError, ContentStore, FileUse, HashTree, OnProgress, SourceFile,
    object_path,
};

/// Which files may be hard-linked from another store instead of copied. A task that writes to a
/// hard-linked file would corrupt both stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkPolicy {
    /// All files are copied.
    Never,
    /// Only small files. Sandboxes always get copies of them, so no task can reach the shared file.
    SmallFiles,
    /// All files, relying on permissions to keep tasks from writing to them. A process that runs as
    /// root links only small files, because root ignores permissions.
    AllFiles,
    /// All files, even as root. This is safe under two conditions: the store never links to the
    /// user's original files, and tasks get their own copy of every file that they can write.
    Always,
}

impl LinkPolicy {
    fn allows(self, bytes: u64) -> bool {
        match self {
            Self::Never => false,
            Self::SmallFiles => bytes <= COPIED_BYTES_MAX,
            Self::Always => true,
            Self::AllFiles => bytes <= COPIED_BYTES_MAX || !rustix::process::geteuid().is_root(),
        }
    }
}

impl ContentStore {
    /// Imports a file from the store in the directory `other_root`. During a copy, `on_progress` is
    /// called periodically.
    ///
    /// The file is verified by hashing. A hard-linked file is not hashed if it is sealed.
    ///
    /// # Errors
    /// Returns [`ContentError::Absent`] if the other store has no readable file of this length, and
    /// [`ContentError::WrongDigest`] or [`ContentError::Changed`] if its file is corrupt. Also
    /// fails if this store cannot be written.
    pub fn copy_from(
        &self,
        other_root: &Path,
        expected: HashTree,
        policy: LinkPolicy,
        on_progress: OnProgress<'_>,
    ) -> Result<(), ContentError> {
        let HashTree { digest, bytes } = expected;
        let path = object_path(other_root, FileUse::Data, digest);
        let opened = SourceFile::open(&path, OFlags::NOFOLLOW | OFlags::NONBLOCK);
        // Check the length first, to avoid reading an arbitrarily large file.
        let opened = opened.ok().filter(|source| source.stamp.size == bytes);
        let mut source = opened.ok_or(ContentError::Absent { digest })?;
        if policy.allows(bytes) && is_store_file(&source, digest)? {
            match self.link_verified(&mut source, digest) {
                Err(ContentError::Disk(error)) if cannot_link(&error) => {}
                link_result => return link_result,
            }
            io::Seek::rewind(&mut source.file)?;
        }
        self.copy_source(&mut source, digest, FileUse::Data, on_progress)
    }

    /// Imports a file by hard-linking it, and makes it read-only. The caller guarantees that
    /// nothing writes to the file.
    ///
    /// # Errors
    /// Returns [`ContentError::WrongDigest`] if the file has different contents. Also fails if the
    /// file cannot be linked.
    pub fn link_in(&self, path: &Path, digest: Digest) -> Result<(), ContentError> {
        let mut source = SourceFile::open(path, OFlags::NOFOLLOW | OFlags::NONBLOCK)?;
        source.file.set_permissions(Permissions::from_mode(FileUse::Data.mode()))?;
        self.link_verified(&mut source, digest)
    }

    /// Verifies `source` and hard-links it into this store.
    fn link_verified(&self, source: &mut SourceFile, digest: Digest) -> Result<(), ContentError> {
        if !source.is_sealed(digest) {
            self.verify_and_seal(source, digest)?;
        }
        // Link by descriptor, because the path may no longer refer to the file that was hashed.
        let file = format!("/proc/self/fd/{}", source.file.as_raw_fd());
        self.directory.check()?;
        self.record_separate_file(digest);
        let target = self.path(digest);
        let (dir, name) = open_target_dir(&target)?;
        match linkat(CWD, &file, &dir, name, AtFlags::SYMLINK_FOLLOW) {
            Err(Errno::EXIST) => {}
            link_result => return Ok(link_result.map_err(io::Error::from)?),
        }
        // Replace the existing file atomically, because it may be corrupt.
        let temp = random_path(&self.temp_dir())?;
        let link_result = linkat(CWD, file, CWD, &temp, AtFlags::SYMLINK_FOLLOW);
        link_result.map_err(io::Error::from)?;
        let move_result = move_into(&temp, &target);
        // Remove the temporary link, which remains if the rename failed or if both names refer to
        // the same inode.
        let _ = std::fs::remove_file(&temp);
        Ok(move_result?)
    }
}

/// Returns whether a file has the owner and permissions of a stored file. Any other file must not
/// be linked, even if its contents match.
fn is_store_file(source: &SourceFile, digest: Digest) -> Result<bool, ContentError> {
    let metadata = source.file.metadata()?;
    let owner = rustix::process::geteuid().as_raw();
    // A stored file normally has the store's read-only mode. If it was given the mode of the user's
    // original instead, the store has marked it with an extended attribute.
    let has_store_attributes = metadata.mode() & 0o7777 == FileUse::Data.mode()
        || attribute_seal(&source.file, digest)? != AttributeSeal::None;
    Ok(metadata.uid() == owner && has_store_attributes)
}
