//! Gives objects the permissions and modification time of the user's original file.
//!
//! A task reads a large input directly from the store, through an overlay mount that redirects
//! writes. The stored file must therefore have the original file's attributes.
//!
//! Normally the seal is a special modification time, but these objects must keep the user's time.
//! Their seal is therefore an extended attribute (xattr), derived from the digest, mode and
//! modification time. A write changes the time and thereby breaks the seal.
//!
//! The task gets its own copy of the input if the file system has no xattrs. It also gets a copy if
//! the object already has the attributes of another original with the same contents.

use std::fs::{File, Metadata, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;

use muster_proto::Digest;
use muster_proto::task::FileAttributes;
use rustix::fs::{Timespec, Timestamps, UTIME_OMIT, XattrFlags, fgetxattr, fsetxattr, futimens};
use rustix::io::Errno;

use super::seal::BOOT_ID;
use super::{ContentError, ContentStore, FileUse};

/// The state of an object's extended-attribute seal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttributeSeal {
    /// The object has no such seal, because no user's attributes were applied to it.
    None,
    /// The object has not been modified since it was verified.
    Valid,
    /// The object has to be verified again.
    Broken,
}

impl ContentStore {
    /// Gives a stored file the permissions and modification time of the user's original.
    ///
    /// Returns the stored file's path. Returns `None` if the attributes cannot be applied, for
    /// example because the file already has those of another original.
    ///
    /// # Errors
    /// Returns [`ContentError::Absent`] if the object is missing, and [`ContentError::WrongDigest`]
    /// if it is corrupt.
    pub fn apply_user_attributes(
        &self,
        digest: Digest,
        attributes: FileAttributes,
    ) -> Result<Option<PathBuf>, ContentError> {
        let mode = u32::from(attributes.mode) & 0o777;
        if mode & OWNER_MAY_READ == 0 {
            return Ok(None);
        }
        self.ensure_verified(digest, FileUse::Data)?;
        let file = self.open_source(digest)?.file;
        let expected_seal =
            seal_value(digest, &file.metadata()?, mode, i128::from(attributes.modified_ns));
        let Some(expected_seal) = expected_seal else {
            return Ok(None);
        };
        match read_seal(&file) {
            Some(stored_seal) if stored_seal == expected_seal => {}
            // The object already has another file's attributes.
            Some(_) => return Ok(None),
            None => {
                // Add write permission temporarily, because setting an extended attribute requires
                // it.
                file.set_permissions(Permissions::from_mode(mode | OWNER_MAY_WRITE))?;
                if fsetxattr(&file, SEAL_NAME, &expected_seal, XattrFlags::CREATE).is_err() {
                    file.set_permissions(Permissions::from_mode(FileUse::Data.mode()))?;
                    return Ok(None);
                }
            }
        }
        file.set_permissions(Permissions::from_mode(mode))?;
        set_time(&file, attributes.modified_ns)?;
        let has_attributes = attribute_seal(&file, digest)? == AttributeSeal::Valid;
        Ok(has_attributes.then(|| self.path(digest)))
    }
}

/// Checks the seal in an object's extended attribute.
pub(super) fn attribute_seal(file: &File, digest: Digest) -> Result<AttributeSeal, ContentError> {
    let Some(stored_seal) = read_seal(file) else {
        return Ok(AttributeSeal::None);
    };
    let metadata = file.metadata()?;
    let mode = metadata.mode() & 0o777;
    let is_valid = seal_value(digest, &metadata, mode, modified_ns(&metadata))
        .is_some_and(|expected_seal| stored_seal == expected_seal);
    Ok(if is_valid { AttributeSeal::Valid } else { AttributeSeal::Broken })
}

/// Renews the seal of a just-verified object that has a user's attributes.
pub(super) fn seal_attributes(file: &File, digest: Digest) -> Result<(), ContentError> {
    let metadata = file.metadata()?;
    let mode = metadata.mode() & 0o777;
    if let Some(value) = seal_value(digest, &metadata, mode, modified_ns(&metadata)) {
        // If this fails, the object is simply verified again.
        let _ = fsetxattr(file, SEAL_NAME, &value, XattrFlags::REPLACE);
    }
    Ok(())
}

/// Breaks the seal in an object's extended attribute. Returns false if there is no such attribute.
pub(super) fn unseal_attributes(file: &File) -> Result<bool, Errno> {
    match fsetxattr(file, SEAL_NAME, b"?", XattrFlags::REPLACE) {
        Ok(()) => Ok(true),
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(false),
        Err(errno) => Err(errno),
    }
}

fn read_seal(file: &File) -> Option<Vec<u8>> {
    let mut value = [0; SEAL_BYTES];
    let bytes = fgetxattr(file, SEAL_NAME, &mut value).ok()?;
    Some(value[..bytes].to_vec())
}

/// Computes the seal for a file with this digest, mode and modification time. The seal includes the
/// boot ID, so a reboot breaks it. Returns `None` if the boot ID is unknown.
fn seal_value(
    digest: Digest,
    metadata: &Metadata,
    mode: u32,
    modified_ns: i128,
) -> Option<[u8; SEAL_BYTES]> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(BOOT_ID.as_deref()?);
    hasher.update(&digest.0);
    hasher.update(&metadata.len().to_le_bytes());
    hasher.update(&mode.to_le_bytes());
    hasher.update(&modified_ns.to_le_bytes());
    let mut value = [0; SEAL_BYTES];
    hasher.finalize_xof().fill(&mut value);
    Some(value)
}

fn modified_ns(metadata: &Metadata) -> i128 {
    i128::from(metadata.mtime()) * 1_000_000_000 + i128::from(metadata.mtime_nsec())
}

fn set_time(file: &File, modified_ns: i64) -> Result<(), ContentError> {
    Ok(futimens(file, &mtime_only_timestamps(modified_ns))?)
}

/// Returns timestamps that set the modification time, in nanoseconds since 1970, and leave the
/// access time unchanged.
pub fn mtime_only_timestamps(modified_ns: i64) -> Timestamps {
    Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec {
            tv_sec: modified_ns.div_euclid(1_000_000_000),
            tv_nsec: modified_ns.rem_euclid(1_000_000_000),
        },
    }
}

const OWNER_MAY_READ: u32 = 0o400;
const OWNER_MAY_WRITE: u32 = 0o200;
/// The name of the extended attribute.
const SEAL_NAME: &str = "user.muster.seal";
const SEAL_BYTES: usize = 16;

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const ATTRIBUTES: FileAttributes =
        FileAttributes { mode: 0o640, modified_ns: 1_234_567_890_123_456_789 };

    #[test]
    fn object_keeps_first_applied_attributes_and_stays_sealed() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContentStore::open(dir.path()).unwrap();
        let mut writer = store.writer(8).unwrap();
        writer.write_all(b"contents").unwrap();
        let (digest, _) = writer.finish(None).unwrap();
        let Some(path) = store.apply_user_attributes(digest, ATTRIBUTES).unwrap() else {
            return muster_testkit::skip(
                "attributes",
                "the file system has no extended attributes",
            );
        };
        let metadata = std::fs::metadata(&path).unwrap();
        assert_eq!(metadata.mode() & 0o777, 0o640);
        assert_eq!(modified_ns(&metadata), i128::from(ATTRIBUTES.modified_ns));
        assert!(store.is_sealed(digest, FileUse::Data));
        let other = FileAttributes { mode: 0o600, ..ATTRIBUTES };
        assert_eq!(store.apply_user_attributes(digest, other).unwrap(), None);
        assert_eq!(store.apply_user_attributes(digest, ATTRIBUTES).unwrap(), Some(path.clone()));

        // Verification renews a broken seal, and keeps the user's modification time.
        for stored in store.list() {
            store.unseal(&stored.unwrap()).unwrap();
        }
        assert!(!store.is_sealed(digest, FileUse::Data));
        store.ensure_verified(digest, FileUse::Data).unwrap();
        assert!(store.is_sealed(digest, FileUse::Data));
        assert_eq!(modified_ns(&std::fs::metadata(&path).unwrap()), modified_ns(&metadata));

        let mut file = File::options().append(true).open(&path).unwrap();
        file.write_all(b"!").unwrap();
        assert!(!store.is_sealed(digest, FileUse::Data));
        assert!(store.ensure_verified(digest, FileUse::Data).is_err());
    }
}
