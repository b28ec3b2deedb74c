//! Stores small objects either as entries in a segment or as separate files.
//!
//! Only the daemon that owns a store writes segments. Other processes, such as `muster` commands
//! and slot supervisors, may add separate files of any size, so readers must accept both forms.
//!
//! This module also starts compaction, which reclaims the space of removed segment entries.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use muster_proto::Digest;
use muster_proto::limits::SMALL_FILE_BYTES_MAX;
use muster_proto::sync::Locked as _;
use rustix::fs::MemfdFlags;

use super::segment_format::{EntryLocation, digest_of};
use super::segments::{CompactionNeed, Lookup, Segments};
use super::writer::TempFile;
use super::{ContentError, ContentStore, FileUse};

/// How the store's owner writes new small objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SmallFiles {
    /// As entries of segments.
    InSegments,
    /// As one file each.
    Separate,
}

/// An in-memory record of separate files, which saves the owner most disk lookups.
#[derive(Debug, Default)]
pub(super) struct SeparateFiles {
    /// The files that this process has listed, written or found.
    known: BTreeSet<Digest>,
    /// Objects that a `muster` command on the same host may be about to add, because the command
    /// was told that they are missing.
    expected: BTreeSet<Digest>,
}

impl ContentStore {
    /// Makes this process the store's owner, and loads its segments. The caller must hold the state
    /// directory's lock, and must already have set the durability.
    #[must_use]
    pub fn into_owned(self, small_files: SmallFiles) -> Self {
        let segments = Segments::new(Arc::clone(&self.directory), self.durability);
        if let Err(error) = segments.load_all() {
            self.directory.note_error(&error);
        }
        Self { segments: Some(segments), small_files, ..self }
    }

    /// Stores files from memory, with one write for all small files. Returns for each file whether
    /// it matches its digest. Files that do not match are skipped.
    ///
    /// # Errors
    /// Fails on an IO error or a full disk. Some files may have been stored.
    pub fn store_all(&self, files: &[(Digest, Vec<u8>)]) -> Result<Vec<bool>, ContentError> {
        let mut segment_entries = Vec::new();
        let mut matches = Vec::new();
        for (digest, contents) in files {
            if self.belongs_in_segment(contents.len() as u64) {
                let is_intact = digest_of(contents) == *digest;
                segment_entries.extend(is_intact.then_some((*digest, &contents[..])));
                matches.push(is_intact);
                continue;
            }
            let mut writer = self.writer(contents.len() as u64)?;
            writer.write_all(contents)?;
            matches.push(match writer.finish(Some(*digest)) {
                Err(ContentError::WrongDigest { .. }) => false,
                result => result.map(|_| true)?,
            });
        }
        self.append(&segment_entries)?;
        Ok(matches)
    }

    /// Reads and verifies a small object. Returns `None` if it is missing or exists only as a
    /// separate file. A damaged entry is removed and counted.
    ///
    /// # Errors
    /// Fails if a segment cannot be read.
    pub fn read_small(&self, digest: Digest) -> io::Result<Option<Vec<u8>>> {
        let Some(segments) = &self.segments else {
            // This process is not the store's owner, so it has not loaded the segments.
            return self.slot_files.locked().read(&self.root, digest);
        };
        Ok(match segments.read(digest)? {
            Lookup::Found(contents) => Some(contents),
            Lookup::Absent => None,
            Lookup::Corrupt => {
                self.corrupt_found.fetch_add(1, Ordering::Relaxed);
                None
            }
        })
    }

    /// Returns an object's location in the segments. This call never waits for the disk.
    pub fn locate(&self, digest: Digest) -> Option<EntryLocation> {
        self.segments.as_ref()?.locate(digest)
    }

    /// Returns a path at which another program can open the object. An object in a segment is first
    /// written to a separate file.
    ///
    /// # Errors
    /// Fails if that file cannot be written.
    pub fn separate_path(&self, digest: Digest) -> io::Result<PathBuf> {
        if let Some(contents) = self.read_small(digest)? {
            let mut temp = TempFile::create(self)?;
            temp.file.write_all(&contents)?;
            temp.publish(self, digest, FileUse::Data)?;
        }
        Ok(self.path(digest))
    }

    /// Returns whether the store may have the object, without accessing the disk. Only the process
    /// that owns the store tracks its files, so in any other process the result is always true.
    ///
    /// This check misses a file that another process added without an `expect_separate` call. The
    /// only cost is that the file is transferred again.
    pub fn may_have(&self, digest: Digest) -> bool {
        let separate = self.separate_files.locked();
        self.segments.is_none()
            || self.locate(digest).is_some()
            || separate.known.contains(&digest)
            || separate.expected.contains(&digest)
    }

    /// Records that a command on this host may copy this missing object into the store.
    pub fn expect_separate(&self, digest: Digest) {
        let expected = &mut self.separate_files.locked().expected;
        if expected.len() >= EXPECTED_MAX {
            expected.clear();
        }
        expected.insert(digest);
    }

    /// Removes an object from the segments. Returns true if a segment had the object and no
    /// separate file of it is known. Otherwise a separate file may remain, which only `remove`
    /// deletes.
    pub fn remove_small(&self, digest: Digest) -> bool {
        self.segments.as_ref().is_some_and(|segments| segments.remove(digest))
            && !self.separate_files.locked().known.contains(&digest)
    }

    /// Compacts one segment, if any segment qualifies under `need`. Returns whether a segment was
    /// compacted.
    ///
    /// # Errors
    /// Fails on an IO error, or if there is no space even for one compaction step. No data is lost.
    pub fn compact(&self, need: CompactionNeed) -> io::Result<bool> {
        let Some(segments) = &self.segments else {
            return Ok(false);
        };
        if need != CompactionNeed::Routine {
            segments.detect_deleted();
        }
        let Some(segment_number) = segments.choose_for_compaction(need) else {
            return Ok(false);
        };
        self.record_if_disk_full();
        match segments.compact(segment_number, need).map_err(ContentError::from) {
            Err(error @ ContentError::Full(_)) => {
                self.note_error(&error);
                // Retry with the disk space of the store's ballast.
                self.without_ballast(|| segments.compact(segment_number, CompactionNeed::Urgent))?;
            }
            result => result?,
        }
        Ok(true)
    }

    /// Returns whether a new object of this length goes into a segment.
    pub(super) fn belongs_in_segment(&self, bytes: u64) -> bool {
        self.small_files == SmallFiles::InSegments && bytes <= SMALL_FILE_BYTES_MAX
    }

    pub(super) fn append(&self, files: &[(Digest, &[u8])]) -> io::Result<()> {
        if let Some(segments) = &self.segments
            && !files.is_empty()
        {
            self.restore_ballast()?;
            segments.append(files)?;
            let expected = &mut self.separate_files.locked().expected;
            for (digest, _) in files {
                expected.remove(digest);
            }
        }
        Ok(())
    }

    /// Returns a small object as an in-memory file, for callers that need a `File`.
    pub(super) fn open_small(&self, digest: Digest) -> io::Result<Option<File>> {
        let Some(contents) = self.read_small(digest)? else {
            return Ok(None);
        };
        let file = File::from(rustix::fs::memfd_create("contents", MemfdFlags::CLOEXEC)?);
        file.write_all_at(&contents, 0)?;
        Ok(Some(file))
    }

    pub(super) fn record_separate_file(&self, digest: Digest) {
        if self.segments.is_some() {
            let mut separate = self.separate_files.locked();
            separate.expected.remove(&digest);
            separate.known.insert(digest);
        }
    }

    /// Returns whether a separate file may exist, as far as this process knows.
    pub(super) fn knows_separate(&self, digest: Digest) -> bool {
        self.segments.is_none() || self.separate_files.locked().known.contains(&digest)
    }

    pub(super) fn forget_all_separate(&self) {
        self.separate_files.locked().known.clear();
    }

    pub(super) fn forget_separate(&self, digest: Digest) {
        let mut separate = self.separate_files.locked();
        separate.expected.remove(&digest);
        separate.known.remove(&digest);
    }
}

/// `SeparateFiles::expected` is cleared at this size, to bound its memory.
const EXPECTED_MAX: usize = 65_536;
