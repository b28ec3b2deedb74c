//! A cache of file digests on disk, shared by all commands of a user.
//!
//! Users run many commands on the same database, and reading it takes seconds for each 10 GB. After
//! hashing a large file, a command appends a record to the cache: the file's identity, length and
//! times, and the digest. Any write changes the file's change time, which no process can set. A
//! file that cannot be looked up here is hashed again, and copying or sending a file verifies it in
//! any case.
//!
//! A write through a memory map updates the change time at the first write to a page, and again
//! only after the kernel has written that page back, which takes half a minute. The cache therefore
//! skips recently changed files, and files whose pages are never written back.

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
    known: HashMap<Fingerprint, Digest>,
}

/// Attributes that identify an unchanged file: device, inode, length, and the times of its last write and last change,
/// in nanoseconds since 1970.
type Fingerprint = [u64; 5];

impl DiskHashCache {
    /// Opens the cache in the file at `path`, which is created with the first record.
    pub fn open(path: PathBuf) -> DiskHashCache {
        let bytes = read(&path).unwrap_or_default();
        let records = bytes.chunks_exact(RECORD_BYTES);
        if !records.remainder().is_empty() || bytes.len() > RECORDS_MAX * RECORD_BYTES {
            // Torn, or full of files that no longer exist: start over.
            let _ = fs::remove_file(&path);
        }
        DiskHashCache {
            path: Some(path),
            known: records.filter_map(decode).collect(),
        }
    }

    /// Returns the digest and length of the file at `path`, and reads it only if it is not cached. A link is followed.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is not a regular file, or was modified while it was read.
    /// The call does not block on a pipe.
    pub fn hash(&mut self, path: &Path) -> io::Result<(Digest, u64)> {
        let seen = read_fingerprint(path)?;
        if let Some(fingerprint) = seen
            && let Some(digest) = self.known.get(&fingerprint)
        {
            return Ok((*digest, fingerprint[2]));
        }
        let hashed = hash_file(path).map_err(io::Error::from)?;
        if let Some(fingerprint) = seen
            && read_fingerprint(path)? == seen
        {
            self.known.insert(fingerprint, hashed.0);
            // If this fails, the next command reads the file once more.
            let _ = self.append(&fingerprint, hashed.0);
        }
        Ok(hashed)
    }

    fn append(&self, fingerprint: &Fingerprint, digest: Digest) -> io::Result<()> {
        let Some(path) = &self.path else {
            return Ok(());
        };
        let mut options = OpenOptions::new();
        options.append(true).create(true).mode(0o600);
        let mut file = options.custom_flags(FLAGS.bits() as i32).open(path)?;
        // Use a single write, so that records of concurrent commands do not interleave.
        file.write_all(&encode(fingerprint, digest))
    }
}

/// Reads the cache file at `path`, which must belong to this user.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut options = OpenOptions::new();
    let mut file: File = options
        .read(true)
        .custom_flags(FLAGS.bits() as i32)
        .open(path)?;
    let found = file.metadata()?;
    let owner = rustix::process::geteuid().as_raw();
    if !found.is_file() || found.uid() != owner || found.mode() & 0o022 != 0 {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut bytes = Vec::new();
    io::Read::read_to_end(&mut file, &mut bytes)?;
    Ok(bytes)
}

/// Returns the fingerprint of the file at `path`, if it is large and has not changed recently.
fn read_fingerprint(path: &Path) -> io::Result<Option<Fingerprint>> {
    let found = fs::metadata(path)?;
    if !found.is_file() || found.len() < CACHED_FILE_BYTES_MIN {
        return Ok(None);
    }
    // A network file system answers from its cache until the file is opened.
    let mut options = OpenOptions::new();
    let flags = OFlags::NONBLOCK.bits() as i32;
    let file = options.read(true).custom_flags(flags).open(path)?;
    let is_in_memory = IN_MEMORY.contains(&rustix::fs::fstatfs(&file)?.f_type);
    let fingerprint = fingerprint(&file.metadata()?);
    Ok(fingerprint.filter(|[.., changed]| !is_in_memory && is_settled(*changed)))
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

fn is_settled(changed_ns: u64) -> bool {
    let age = (SystemTime::UNIX_EPOCH + Duration::from_nanos(changed_ns)).elapsed();
    age.is_ok_and(|age| age >= SETTLED)
}

fn encode(fingerprint: &Fingerprint, digest: Digest) -> [u8; RECORD_BYTES] {
    let mut record = [0; RECORD_BYTES];
    let (fields, check) = record.split_at_mut(RECORD_BYTES - CHECK_BYTES);
    for (place, number) in fields.chunks_exact_mut(8).zip(fingerprint) {
        place.copy_from_slice(&number.to_le_bytes());
    }
    fields[8 * fingerprint.len()..].copy_from_slice(&digest.0);
    check.copy_from_slice(&blake3::hash(fields).as_bytes()[..CHECK_BYTES]);
    record
}

/// Decodes a record; `None` if it is corrupt.
fn decode(record: &[u8]) -> Option<(Fingerprint, Digest)> {
    let mut fingerprint = Fingerprint::default();
    for (number, bytes) in fingerprint.iter_mut().zip(record.chunks_exact(8)) {
        *number = u64::from_le_bytes(bytes.try_into().ok()?);
    }
    let digest = record.get(8 * fingerprint.len()..RECORD_BYTES - CHECK_BYTES)?;
    let digest = Digest(digest.try_into().ok()?);
    (encode(&fingerprint, digest) == record).then_some((fingerprint, digest))
}

const FLAGS: OFlags = OFlags::NOFOLLOW.union(OFlags::NONBLOCK);
/// The size of a record: a fingerprint, a digest, and a truncated hash of both as a checksum.
const RECORD_BYTES: usize = 8 * 5 + 32 + CHECK_BYTES;
const CHECK_BYTES: usize = 8;
/// The maximum number of records. Loading this many takes a few milliseconds.
const RECORDS_MAX: usize = 16_384;
/// Smallest cached file; a smaller one is read in a millisecond.
const CACHED_FILE_BYTES_MIN: u64 = 4 << 20;
/// The time that a file must be unchanged: several times as long as the kernel takes to write out its pages.
const SETTLED: Duration = Duration::from_secs(120);
/// File systems that never write pages out, by their magic numbers: tmpfs and ramfs.
const IN_MEMORY: [i64; 2] = [0x0102_1994, 0x8584_58f6];

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn a_record_is_read_as_written_and_a_corrupt_one_is_ignored() {
        let (fingerprint, digest) = ([1, 2, 3, 4, u64::MAX], Digest([7; 32]));
        let record = encode(&fingerprint, digest);
        assert_eq!(decode(&record), Some((fingerprint, digest)));
        for at in 0..RECORD_BYTES {
            let mut rotten = record;
            rotten[at] ^= 1;
            assert_eq!(decode(&rotten), None, "byte {at}");
        }
    }

    #[test]
    fn a_digest_is_cached_until_the_file_changes() {
        let dir = tempfile::tempdir().unwrap();
        let (path, memory) = (dir.path().join("file"), dir.path().join("digests"));
        fs::write(&path, vec![7; CACHED_FILE_BYTES_MIN as usize]).unwrap();
        let (digest, bytes) = DiskHashCache::open(memory.clone()).hash(&path).unwrap();
        assert_eq!(bytes, CACHED_FILE_BYTES_MIN);
        assert!(!memory.exists(), "it was written just now");
        // As if the file had been hashed long after its last change.
        let now = || fingerprint(&fs::metadata(&path).unwrap()).unwrap();
        let digests = DiskHashCache::open(memory.clone());
        digests.append(&now(), Digest([9; 32])).unwrap();
        let known = DiskHashCache::open(memory.clone()).known;
        assert_eq!(known.get(&now()), Some(&Digest([9; 32])));
        let modified = fs::metadata(&path).unwrap().modified().unwrap();
        let file = File::options().write(true).open(&path).unwrap();
        file.write_all_at(b"!", 0).unwrap();
        file.set_modified(modified).unwrap();
        assert_eq!(known.get(&now()), None, "its time was put back");
        assert_ne!(DiskHashCache::open(memory).hash(&path).unwrap().0, digest);
    }

    #[test]
    fn a_torn_cache_or_one_of_another_user_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let memory = dir.path().join("digests");
        let digests = DiskHashCache::open(memory.clone());
        digests.append(&[1; 5], Digest([1; 32])).unwrap();
        let mut bytes = fs::read(&memory).unwrap();
        bytes.push(0);
        fs::write(&memory, &bytes).unwrap();
        assert_eq!(DiskHashCache::open(memory.clone()).known.len(), 1);
        assert!(!memory.exists(), "the next record would be out of step");
        digests.append(&[1; 5], Digest([1; 32])).unwrap();
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o666);
        fs::set_permissions(&memory, open).unwrap();
        assert!(DiskHashCache::open(memory.clone()).known.is_empty());
        fs::remove_file(&memory).unwrap();
        std::os::unix::fs::symlink("/dev/zero", &memory).unwrap();
        assert!(DiskHashCache::open(memory).known.is_empty());
    }
}
