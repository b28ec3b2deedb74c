//! Caches the archives of a queue's input directories until the directories change.
//!
//! A task must get its inputs as they were at submit time. The directory is therefore listed for
//! every task, but an archive is rewritten only if the metadata of one of its files has changed.

use std::collections::VecDeque;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_host::clock::wall_ms;
use muster_proto::task::FileRef;
use muster_store::content::SETTLED_NS;

use crate::ensemble::directory_files::ArchiveEntry;

/// An LRU cache of directory archives. `QueueInputs` owns the archive files.
#[derive(Debug, Default)]
pub(super) struct PackedDirectories {
    /// The cached directories, least recently used first.
    directories: VecDeque<CachedDirectory>,
}

#[derive(Debug)]
struct CachedDirectory {
    path: PathBuf,
    archives: Vec<CachedArchive>,
}

/// An archive, and the stamp that shows whether it is still up to date.
#[derive(Clone, Copy, Debug)]
pub(super) struct CachedArchive {
    /// A digest of the entries' metadata, taken before the archive was written. `None` if a file
    /// had only just changed, because another write in the same clock tick would go unnoticed.
    pub stamp: Option<blake3::Hash>,
    pub file: FileRef,
}

impl PackedDirectories {
    /// Removes a directory from the cache, and returns its archives.
    pub fn take(&mut self, path: &Path) -> Vec<CachedArchive> {
        let index = self.directories.iter().rposition(|directory| directory.path == path);
        let cached = index.and_then(|index| self.directories.remove(index));
        cached.map(|directory| directory.archives).unwrap_or_default()
    }

    /// Adds a directory. Returns the archives of the earlier directories that are evicted as a
    /// result.
    pub fn insert(&mut self, path: &Path, archives: Vec<CachedArchive>) -> Vec<CachedArchive> {
        let mut evicted = Vec::new();
        while self.directories.len() >= DIRECTORIES_MAX || self.bytes() > CACHED_BYTES_MAX {
            evicted.extend(
                self.directories.pop_front().into_iter().flat_map(|directory| directory.archives),
            );
        }
        let path = path.to_owned();
        self.directories.push_back(CachedDirectory { path, archives });
        evicted
    }

    fn bytes(&self) -> u64 {
        let archives = self.directories.iter().flat_map(|directory| &directory.archives);
        archives.map(|archive| archive.file.bytes).sum()
    }
}

/// Returns a digest of the entries' metadata, or `None` if a file changed too recently for its
/// timestamp to be reliable.
pub(super) fn stamp_of(entries: &[ArchiveEntry]) -> io::Result<Option<blake3::Hash>> {
    let settled_ns = i128::from(wall_ms()) * 1_000_000 - SETTLED_NS;
    let mut hasher = blake3::Hasher::new();
    for entry in entries {
        let ArchiveEntry::File { path, name } = entry else {
            // Directory and link entries already hold everything that the archive stores about
            // them.
            hasher.update(format!("{entry:?}").as_bytes());
            continue;
        };
        let metadata = fs::metadata(path)?;
        let changed_ns =
            i128::from(metadata.ctime()) * 1_000_000_000 + i128::from(metadata.ctime_nsec());
        if changed_ns > settled_ns {
            return Ok(None);
        }
        hasher.update(name).update(&[0]).update(&changed_ns.to_le_bytes());
        for number in [metadata.dev(), metadata.ino(), metadata.len()] {
            hasher.update(&number.to_le_bytes());
        }
    }
    Ok(Some(hasher.finalize()))
}

/// Maximum number of cached directories.
const DIRECTORIES_MAX: usize = 64;
/// The maximum total size of the archives, not counting the most recent directory.
const CACHED_BYTES_MAX: u64 = 1 << 30;
