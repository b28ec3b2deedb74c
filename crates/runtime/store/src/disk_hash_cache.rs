//! An on-disk cache of file digests, shared by all of a user's `muster` commands.
//!
//! Users often run many commands on the same large input, and hashing takes seconds per 10 GB.
//! After hashing a large file, a command appends a record with the file's identity, length,
//! timestamps and digest.
//!
//! A modified file no longer matches its record, because any write updates the ctime, which no
//! process can set back. The file is then hashed again. As a second check, copying or sending a
//! file always verifies its digest.
//!
//! Writes through a memory map are an exception. After the first write to a page, further writes
//! leave the ctime unchanged until the kernel writes that page back, about half a minute later. A
//! digest cached during that time could go stale unnoticed, so the cache skips recently changed
//! files. It also skips in-memory file systems, which never write pages back.

use std::collections::HashMap;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use muster_proto::Digest;
use rustix::fs::OFlags;

use crate::content::hash_file;

/// Caches the digests of files.
#[derive(Debug, Default)]
pub struct DiskHashCache {
    /// The cache file; `None` for a cache in memory only.
    path: Option<PathBuf>,
    entries: HashMap<Fingerprint, Digest>,
}

/// The attributes that identify an unchanged file: device, inode, length, mtime and ctime. Times
/// are in nanoseconds since 1970.
type Fingerprint = [u64; 5];

impl DiskHashCache {
    /// Loads the cache from `path`. The file is created when the first record is added.
    pub fn open(path: PathBuf) -> DiskHashCache {
        let bytes = read(&path).unwrap_or_default();
        let (records, rest) = bytes.as_chunks::<RECORD_BYTES>();
        if !rest.is_empty() || bytes.len() > RECORDS_MAX * RECORD_BYTES {
            // Start a new cache file if this one ends in a partial record or has grown too large.
            let _ = fs::remove_file(&path);
        }
        DiskHashCache { path: Some(path), entries: records.iter().filter_map(decode).collect() }
    }

    /// Returns the digest and length of the file at `path`, reading it only on a cache miss.
    /// Follows symbolic links.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is not a regular file, or was modified while it was read.
    /// The call does not block on a pipe.
    pub fn hash(&mut self, path: &Path) -> io::Result<(Digest, u64)> {
        let fingerprint_before = read_fingerprint(path)?;
        if let Some(fingerprint) = fingerprint_before
            && let Some(digest) = self.entries.get(&fingerprint)
        {
            // Element 2 of a fingerprint is the file's length.
            return Ok((*digest, fingerprint[2]));
        }
        let digest_and_length = hash_file(path).map_err(io::Error::from)?;
        if let Some(fingerprint) = fingerprint_before
            && read_fingerprint(path)? == fingerprint_before
        {
            self.entries.insert(fingerprint, digest_and_length.0);
            // If this fails, the next command reads the file once more.
            let _ = self.append(&fingerprint, digest_and_length.0);
        }
        Ok(digest_and_length)
    }

    fn append(&self, fingerprint: &Fingerprint, digest: Digest) -> io::Result<()> {
        let Some(path) = &self.path else {
            return Ok(());
        };
        let mut options = OpenOptions::new();
        options.append(true).create(true).mode(0o600);
        let mut file = options.custom_flags(CACHE_OPEN_FLAGS.bits() as i32).open(path)?;
        // Use a single write, so that records of concurrent commands do not interleave.
        file.write_all(&encode(fingerprint, digest))
    }
}

/// Reads the cache file at `path`. The file must belong to this user, and no other user may have
/// write access.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut options = OpenOptions::new();
    let mut file: File =
        options.read(true).custom_flags(CACHE_OPEN_FLAGS.bits() as i32).open(path)?;
    let metadata = file.metadata()?;
    let owner = rustix::process::geteuid().as_raw();
    if !metadata.is_file() || metadata.uid() != owner || metadata.mode() & 0o022 != 0 {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut bytes = Vec::new();
    io::Read::read_to_end(&mut file, &mut bytes)?;
    Ok(bytes)
}

/// Returns the fingerprint of the file at `path`, if it is large and has not changed recently.
fn read_fingerprint(path: &Path) -> io::Result<Option<Fingerprint>> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() < CACHED_FILE_BYTES_MIN {
        return Ok(None);
    }
    // Open the file first, because a network file system refreshes its cached attributes only on
    // open.
    let mut options = OpenOptions::new();
    let flags = OFlags::NONBLOCK.bits() as i32;
    let file = options.read(true).custom_flags(flags).open(path)?;
    let is_in_memory = IN_MEMORY_FILE_SYSTEMS.contains(&rustix::fs::fstatfs(&file)?.f_type);
    let fingerprint = fingerprint(&file.metadata()?);
    Ok(fingerprint.filter(|[.., changed]| !is_in_memory && is_old_enough(*changed)))
}

fn fingerprint(metadata: &Metadata) -> Option<Fingerprint> {
    let nanoseconds = |seconds: i64, rest: i64| {
        let seconds = u64::try_from(seconds).ok()?;
        seconds.checked_mul(1_000_000_000)?.checked_add(rest as u64)
    };
    Some([
        metadata.dev(),
        metadata.ino(),
        metadata.len(),
        nanoseconds(metadata.mtime(), metadata.mtime_nsec())?,
        nanoseconds(metadata.ctime(), metadata.ctime_nsec())?,
    ])
}

fn is_old_enough(changed_ns: u64) -> bool {
    let age = (SystemTime::UNIX_EPOCH + Duration::from_nanos(changed_ns)).elapsed();
    age.is_ok_and(|age| age >= FILE_AGE_MIN)
}

fn encode(fingerprint: &Fingerprint, digest: Digest) -> [u8; RECORD_BYTES] {
    let mut record = [0; RECORD_BYTES];
    let (fields, checksum) = record.split_at_mut(RECORD_BYTES - CHECKSUM_BYTES);
    for (field, number) in fields.as_chunks_mut().0.iter_mut().zip(fingerprint) {
        *field = number.to_le_bytes();
    }
    fields[8 * fingerprint.len()..].copy_from_slice(&digest.0);
    checksum.copy_from_slice(&blake3::hash(fields).as_bytes()[..CHECKSUM_BYTES]);
    record
}

/// Decodes a record; `None` if it is corrupt.
fn decode(record: &[u8; RECORD_BYTES]) -> Option<(Fingerprint, Digest)> {
    let mut fingerprint = Fingerprint::default();
    for (number, bytes) in fingerprint.iter_mut().zip(record.as_chunks().0) {
        *number = u64::from_le_bytes(*bytes);
    }
    let digest = record.get(8 * fingerprint.len()..RECORD_BYTES - CHECKSUM_BYTES)?;
    let digest = Digest(digest.try_into().ok()?);
    (encode(&fingerprint, digest) == *record).then_some((fingerprint, digest))
}

const CACHE_OPEN_FLAGS: OFlags = OFlags::NOFOLLOW.union(OFlags::NONBLOCK);
/// The size of a record: a fingerprint, a digest, and a truncated hash of both as a checksum.
const RECORD_BYTES: usize = 8 * 5 + 32 + CHECKSUM_BYTES;
const CHECKSUM_BYTES: usize = 8;
/// The maximum number of records. Loading this many takes a few milliseconds.
const RECORDS_MAX: usize = 16_384;
/// The minimum size of a cached file. A smaller file is hashed in about a millisecond.
const CACHED_FILE_BYTES_MIN: u64 = 4 << 20;
/// How long a file must be unchanged before it is cached: several times the kernel's writeback
/// delay.
const FILE_AGE_MIN: Duration = Duration::from_secs(120);
/// The `statfs` magic numbers of tmpfs and ramfs.
const IN_MEMORY_FILE_SYSTEMS: [i64; 2] = [0x0102_1994, 0x8584_58f6];

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn a_record_is_read_as_written_and_a_corrupt_one_is_ignored() {
        let fingerprint = [1, 2, 3, 4, u64::MAX];
        let digest = Digest([7; 32]);
        let record = encode(&fingerprint, digest);
        assert_eq!(decode(&record), Some((fingerprint, digest)));
        for index in 0..RECORD_BYTES {
            let mut corrupt_record = record;
            corrupt_record[index] ^= 1;
            assert_eq!(decode(&corrupt_record), None, "byte {index}");
        }
    }

    #[test]
    fn a_digest_is_cached_until_the_file_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let cache_path = dir.path().join("digests");
        fs::write(&path, vec![7; CACHED_FILE_BYTES_MIN as usize]).unwrap();
        let (digest, bytes) = DiskHashCache::open(cache_path.clone()).hash(&path).unwrap();
        assert_eq!(bytes, CACHED_FILE_BYTES_MIN);
        assert!(!cache_path.exists(), "a recently written file is not cached");
        // Add a record by hand, as if the file had been hashed long after its last change.
        let current_fingerprint = || fingerprint(&fs::metadata(&path).unwrap()).unwrap();
        let cache = DiskHashCache::open(cache_path.clone());
        cache.append(&current_fingerprint(), Digest([9; 32])).unwrap();
        let entries = DiskHashCache::open(cache_path.clone()).entries;
        assert_eq!(entries.get(&current_fingerprint()), Some(&Digest([9; 32])));
        let modified = fs::metadata(&path).unwrap().modified().unwrap();
        let file = File::options().write(true).open(&path).unwrap();
        file.write_all_at(b"!", 0).unwrap();
        file.set_modified(modified).unwrap();
        assert_eq!(
            entries.get(&current_fingerprint()),
            None,
            "a write is detected although the mtime was restored"
        );
        assert_ne!(DiskHashCache::open(cache_path).hash(&path).unwrap().0, digest);
    }

    #[test]
    fn torn_cache_is_reset_and_untrusted_cache_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let cache_path = dir.path().join("digests");
        let cache = DiskHashCache::open(cache_path.clone());
        cache.append(&[1; 5], Digest([1; 32])).unwrap();
        let mut bytes = fs::read(&cache_path).unwrap();
        bytes.push(0);
        fs::write(&cache_path, &bytes).unwrap();
        assert_eq!(DiskHashCache::open(cache_path.clone()).entries.len(), 1);
        assert!(!cache_path.exists(), "a cache file with a partial record is removed");
        cache.append(&[1; 5], Digest([1; 32])).unwrap();
        let world_writable = std::os::unix::fs::PermissionsExt::from_mode(0o666);
        fs::set_permissions(&cache_path, world_writable).unwrap();
        assert!(DiskHashCache::open(cache_path.clone()).entries.is_empty());
        fs::remove_file(&cache_path).unwrap();
        std::os::unix::fs::symlink("/dev/zero", &cache_path).unwrap();
        assert!(DiskHashCache::open(cache_path).entries.is_empty());
    }
}
