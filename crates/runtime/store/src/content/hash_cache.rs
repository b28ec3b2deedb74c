//! An in-memory cache of file digests, so that an input shared by many tasks is hashed only once.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use muster_proto::Digest;

/// Attributes of a file that change when it is written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Length in bytes.
    pub size: u64,
    /// Modification time in nanoseconds since 1970.
    pub mtime_ns: i128,
    pub inode: u64,
    pub device: u64,
}

impl Stamp {
    pub fn of(metadata: &Metadata) -> Self {
        Self {
            size: metadata.len(),
            mtime_ns: i128::from(metadata.mtime()) * 1_000_000_000
                + i128::from(metadata.mtime_nsec()),
            inode: metadata.ino(),
            device: metadata.dev(),
        }
    }

    /// Returns the time since the last write, or `None` if the modification time is in the future
    /// or before 1970.
    pub fn age(&self) -> Option<Duration> {
        let modified = Duration::from_nanos(u64::try_from(self.mtime_ns).ok()?);
        (SystemTime::UNIX_EPOCH + modified).elapsed().ok()
    }
}

/// Caches the digests of files as long as their stamps stay the same.
///
/// Holds a limited number of files and evicts the least recently used one.
#[derive(Debug)]
pub struct HashCache {
    files: BTreeMap<PathBuf, CacheEntry>,
    /// The cached paths, ordered from least to most recently used.
    paths_by_use: BTreeMap<u64, PathBuf>,
    use_counter: u64,
    files_max: usize,
}

#[derive(Clone, Copy, Debug)]
struct CacheEntry {
    stamp: Stamp,
    digest: Digest,
    /// The entry's key in `paths_by_use`.
    last_use: u64,
}

impl HashCache {
    /// A cache of at most `files_max` files.
    pub fn new(files_max: usize) -> Self {
        Self { files: BTreeMap::new(), paths_by_use: BTreeMap::new(), use_counter: 0, files_max }
    }

    /// Returns the digest of `path` if it was cached with this stamp. An entry with a different
    /// stamp is removed. Takes O(log n) time.
    pub fn get(&mut self, path: &Path, stamp: Stamp) -> Option<Digest> {
        let entry = self.forget(path)?;
        if entry.stamp != stamp {
            return None;
        }
        self.insert(path.to_owned(), stamp, entry.digest);
        Some(entry.digest)
    }

    /// Caches a digest. `wall_ns` is the wall-clock time at which hashing began. Takes O(log n)
    /// time.
    ///
    /// A file written within the last [`SETTLED_NS`] is not cached, because timestamps are coarse:
    /// another write could still follow without changing the stamp.
    pub fn remember(&mut self, wall_ns: i128, path: &Path, stamp: Stamp, digest: Digest) {
        self.forget(path);
        if stamp.mtime_ns.saturating_add(SETTLED_NS) <= wall_ns && self.files_max > 0 {
            if self.files.len() >= self.files_max
                && let Some((_, oldest)) = self.paths_by_use.pop_first()
            {
                self.files.remove(&oldest);
            }
            self.insert(path.to_owned(), stamp, digest);
        }
    }

    fn forget(&mut self, path: &Path) -> Option<CacheEntry> {
        let entry = self.files.remove(path)?;
        self.paths_by_use.remove(&entry.last_use);
        Some(entry)
    }

    fn insert(&mut self, path: PathBuf, stamp: Stamp, digest: Digest) {
        self.use_counter += 1;
        self.paths_by_use.insert(self.use_counter, path.clone());
        self.files.insert(path, CacheEntry { stamp, digest, last_use: self.use_counter });
    }
}

/// How old a modification time must be before it can be trusted. This is the coarsest timestamp
/// resolution in use: 2 s, on FAT.
pub const SETTLED_NS: i128 = 2_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: Stamp = Stamp { size: 1, mtime_ns: 5, inode: 2, device: 3 };
    /// The earliest time at which a file with `STAMP` can be cached.
    const LATER: i128 = 5 + SETTLED_NS;

    #[test]
    fn a_changed_file_is_hashed_again() {
        let mut cache = HashCache::new(8);
        let path = Path::new("input");
        let digest = Digest([7; 32]);
        cache.remember(LATER, path, STAMP, digest);
        assert_eq!(cache.get(path, STAMP), Some(digest));
        for changed_stamp in [
            Stamp { size: 2, ..STAMP },
            Stamp { mtime_ns: 6, ..STAMP },
            Stamp { inode: 4, ..STAMP },
            Stamp { device: 4, ..STAMP },
        ] {
            cache.remember(LATER + 1, path, STAMP, digest);
            assert_eq!(cache.get(path, changed_stamp), None);
            assert_eq!(
                cache.get(path, STAMP),
                None,
                "a lookup with a changed stamp removes the entry"
            );
        }
        assert!(cache.files.is_empty() && cache.paths_by_use.is_empty());
    }

    #[test]
    fn recently_written_file_is_not_cached() {
        let mut cache = HashCache::new(8);
        cache.remember(LATER - 1, Path::new("fresh"), STAMP, Digest([7; 32]));
        assert_eq!(cache.get(Path::new("fresh"), STAMP), None);
    }

    #[test]
    fn least_recently_used_file_is_evicted() {
        let mut cache = HashCache::new(2);
        for name in ["a", "b"] {
            cache.remember(LATER, Path::new(name), STAMP, Digest([1; 32]));
        }
        assert!(cache.get(Path::new("a"), STAMP).is_some());
        cache.remember(LATER, Path::new("c"), STAMP, Digest([1; 32]));
        assert_eq!(cache.get(Path::new("b"), STAMP), None);
        assert!(
            cache.get(Path::new("a"), STAMP).is_some()
                && cache.get(Path::new("c"), STAMP).is_some()
        );
        assert_eq!((cache.files.len(), cache.paths_by_use.len()), (2, 2));
    }
}
