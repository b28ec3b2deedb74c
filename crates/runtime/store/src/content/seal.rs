//! Seals: special timestamps that show that a file has not been modified since it was hashed.
//!
//! After hashing a file, the store sets its modification time to one second ago, with nanoseconds
//! derived from the file's contents. This time is the seal. A later write updates the time, which
//! breaks the seal except in one case in a billion. Because the seal is part of the file, processes
//! that share the file hash it only once.
//!
//! Disk corruption does not change the time, so a daemon breaks all seals when it starts. Seals
//! also become invalid on reboot, because unsynced data may have been lost. Seals are not used on
//! file systems without nanosecond timestamps.
//!
//! A file that must keep the user's modification time has its seal in an extended attribute instead
//! (an *attribute seal*); see `user_attributes`.

use std::fs::File;
use std::io;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use muster_proto::Digest;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT, futimens, utimensat};
use rustix::io::Errno;

use super::user_attributes::{AttributeSeal, attribute_seal, seal_attributes, unseal_attributes};
use super::{ContentError, ContentStore, FileUse, SourceFile, Stamp, StoredFile};

impl ContentStore {
    /// Seals a file that has just been hashed.
    ///
    /// A write between hashing and sealing would go unnoticed, so no task may have the file open
    /// for writing.
    pub(super) fn seal(&self, file: &File, digest: Digest) {
        if self.can_seal.load(Relaxed) && !matches!(seal(file, digest), Ok(true)) {
            // Stop sealing after a failure. Further attempts would only change modification times,
            // which makes other processes hash the files again.
            self.can_seal.store(false, Relaxed);
        }
    }

    /// Breaks a file's seal, so that it is verified before its next use. A missing file is not an
    /// error.
    ///
    /// # Errors
    /// Fails if the file's attributes cannot be changed.
    pub fn unseal(&self, stored: &StoredFile) -> io::Result<()> {
        // Small files are packed into shared files, and have no seal.
        if self.locate(stored.digest).is_some() {
            return Ok(());
        }
        let second = stored.mtime_ns.div_euclid(SECOND_NS) as i64;
        for usage in [FileUse::Data, FileUse::Program] {
            let path = self.path_for(stored.digest, usage);
            if File::open(&path).is_ok_and(|file| matches!(unseal_attributes(&file), Ok(true))) {
                // Leave the modification time alone, because it comes from the user's original file
                // and tasks can see it.
                continue;
            }
            // Break the seal by zeroing the nanoseconds.
            match utimensat(CWD, path, &file_times(second, 0), AtFlags::SYMLINK_NOFOLLOW) {
                // `EPERM` means that another user owns the file. Its seal may stay, because this
                // process then uses a verified copy of the file instead of a hard link.
                Ok(()) | Err(Errno::NOENT | Errno::PERM) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(())
    }

    /// Hashes a stored file and seals it if it matches `digest`. Returns its metadata.
    ///
    /// # Errors
    /// Returns [`ContentError::WrongDigest`] if the file is corrupt. Also fails on an IO error.
    pub(super) fn verify_and_seal(
        &self,
        source: &mut SourceFile,
        digest: Digest,
    ) -> Result<Stamp, ContentError> {
        let has_attribute_seal = attribute_seal(&source.file, digest)? != AttributeSeal::None;
        if self.can_seal.load(Relaxed) && !has_attribute_seal {
            // Backdate the file first, so that a write during hashing changes the time even within
            // the same clock tick.
            set_modified_time(&source.file, one_second_ago(), 0)?;
            source.stamp = Stamp::of(&source.file.metadata()?);
        }
        let found = source.hash_without_check()?.digest;
        if found != digest {
            let wanted = digest;
            return Err(ContentError::WrongDigest { wanted, found });
        }
        // Do not seal a file whose metadata changed while the file was being hashed.
        if Stamp::of(&source.file.metadata()?) != source.stamp {
            return Ok(source.stamp);
        }
        if has_attribute_seal {
            seal_attributes(&source.file, digest)?;
        } else {
            self.seal(&source.file, digest);
            source.stamp = Stamp::of(&source.file.metadata()?);
        }
        Ok(source.stamp)
    }
}

impl SourceFile {
    /// Returns whether the file has a valid seal for `digest`.
    pub(super) fn is_sealed(&self, digest: Digest) -> bool {
        is_sealed(&self.stamp, digest)
            || matches!(attribute_seal(&self.file, digest), Ok(AttributeSeal::Valid))
    }
}

/// Seals a file that the caller has just hashed, and returns whether the seal is valid.
///
/// # Errors
/// Fails if the file's modification time cannot be set.
pub fn seal(file: &File, digest: Digest) -> io::Result<bool> {
    let second = one_second_ago();
    let Some(nanoseconds) = seal_nanoseconds(digest, file.metadata()?.len(), second) else {
        return Ok(false);
    };
    set_modified_time(file, second, nanoseconds)?;
    Ok(is_sealed(&Stamp::of(&file.metadata()?), digest))
}

/// Sets the modification time of a file, in seconds since 1970 and nanoseconds.
fn set_modified_time(file: &File, second: i64, nanoseconds: u32) -> io::Result<()> {
    Ok(futimens(file, &file_times(second, nanoseconds))?)
}

fn file_times(second: i64, nanoseconds: u32) -> Timestamps {
    Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec { tv_sec: second, tv_nsec: nanoseconds.into() },
    }
}

/// Returns the Unix time one second ago. Any later write gives a file a newer time than this.
fn one_second_ago() -> i64 {
    let now = UNIX_EPOCH.elapsed();
    now.map_or(0, |now| now.as_secs().saturating_sub(1)) as i64
}

/// Returns whether the modification time in `stamp` is a valid seal for `digest`.
pub(super) fn is_sealed(stamp: &Stamp, digest: Digest) -> bool {
    let second = stamp.mtime_ns.div_euclid(SECOND_NS) as i64;
    let expected = seal_nanoseconds(digest, stamp.size, second);
    expected.map(i128::from) == Some(stamp.mtime_ns.rem_euclid(SECOND_NS))
}

/// Computes the nanosecond part of a seal. Returns `None` if the boot ID is unavailable.
fn seal_nanoseconds(digest: Digest, size: u64, second: i64) -> Option<u32> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(BOOT_ID.as_deref()?);
    hasher.update(&digest.0);
    hasher.update(&size.to_le_bytes());
    hasher.update(&second.to_le_bytes());
    let mut bytes = [0; 8];
    hasher.finalize_xof().fill(&mut bytes);
    Some((u64::from_le_bytes(bytes) % SECOND_NS as u64) as u32)
}

/// The identifier of the machine's current boot.
pub(crate) static BOOT_ID: LazyLock<Option<Vec<u8>>> =
    LazyLock::new(|| std::fs::read("/proc/sys/kernel/random/boot_id").ok());

const SECOND_NS: i128 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const DIGEST: Digest = Digest([7; 32]);

    fn is_sealed_now(file: &File, digest: Digest) -> bool {
        is_sealed(&Stamp::of(&file.metadata().unwrap()), digest)
    }

    #[test]
    fn a_seal_holds_until_the_next_write() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"contents").unwrap();
        assert!(!is_sealed_now(&file, DIGEST));
        assert!(seal(&file, DIGEST).unwrap());
        assert!(is_sealed_now(&file, DIGEST));
        assert!(!is_sealed_now(&file, Digest([8; 32])), "the seal is invalid for another digest");
        file.write_all(b"").unwrap();
        assert!(is_sealed_now(&file, DIGEST), "an empty write keeps the seal");
        file.write_all(b"!").unwrap();
        assert!(!is_sealed_now(&file, DIGEST), "a write breaks the seal immediately");
    }

    #[test]
    fn a_broken_seal_is_restored_when_the_file_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContentStore::open(dir.path()).unwrap();
        let mut writer = store.writer(8).unwrap();
        writer.write_all(b"contents").unwrap();
        let (digest, _) = writer.finish(None).unwrap();
        assert!(store.is_sealed(digest, FileUse::Data));
        for stored in store.list() {
            store.unseal(&stored.unwrap()).unwrap();
        }
        assert!(!store.is_sealed(digest, FileUse::Data));
        store.ensure_verified(digest, FileUse::Data).unwrap();
        assert!(store.is_sealed(digest, FileUse::Data));
    }

    #[test]
    fn truncation_breaks_the_seal_even_if_mtime_is_restored() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(8).unwrap();
        assert!(seal(&file, DIGEST).unwrap());
        let before = file.metadata().unwrap().modified().unwrap();
        file.set_len(7).unwrap();
        file.set_modified(before).unwrap();
        assert!(!is_sealed_now(&file, DIGEST));
    }
}
