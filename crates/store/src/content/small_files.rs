//! Decides whether contents are in a segment or in a separate file.
//!
//! Only the daemon that owns a store writes segments. Commands and slot supervisors may add
//! separate files of any size, so both forms are always valid.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use muster_proto::Digest;
use muster_proto::limits::SMALL_FILE_BYTES_MAX;
use rustix::fs::MemfdFlags;

use super::segment_format::{EntryLocation, digest_of};
use super::segments::{CompactionNeed, Lookup, Segments};
use super::writer::TempFile;
use super::{ContentError, ContentStore, FileUse, lock};

/// The form in which the owner of a store writes new small contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SmallFiles {
    /// As entries of segments.
    InSegments,
    /// As one file each, which is the format of standbys and backups.
    Separate,
}

/// What the owner knows about separate files, so that it rarely has to ask the disk.
#[derive(Debug, Default)]
pub(super) struct SeparateFiles {
    /// The files that this process has listed, written or found.
    known: BTreeSet<Digest>,
    /// Contents that were reported missing to a command, which may now copy them into the store.
    expected: BTreeSet<Digest>,
}

impl ContentStore {
    /// Makes this process the store's owner, and reads its segments. The caller holds the lock of the
    /// state directory, and has set the durability.
    ///
    /// # Errors
    /// Fails if a segment cannot be read.
    pub fn into_owned(self, small_files: SmallFiles) -> io::Result<Self> {
        Ok(Self {
            segments: Some(Segments::load(&self.root, self.durability)?),
            small_files,
            ..self
        })
    }

    /// Stores files from memory, with one write for all small files. Returns for each file whether
    /// it matches its digest. Files that do not match are skipped.
    ///
    /// # Errors
    /// Fails if the disk is full or fails. Some contents may have been stored.
    pub fn store_all(&self, files: &[(Digest, Vec<u8>)]) -> Result<Vec<bool>, ContentError> {
        let (mut small, mut matches) = (Vec::new(), Vec::new());
        for (digest, contents) in files {
            if self.appends(contents.len() as u64) {
                let is_intact = digest_of(contents) == *digest;
                small.extend(is_intact.then_some((*digest, &contents[..])));
                matches.push(is_intact);
                continue;
            }
            let mut writer = self.writer(contents.len() as u64)?;
            writer.write_all(contents)?;
            matches.push(match writer.finish(Some(*digest)) {
                Err(ContentError::WrongDigest { .. }) => false,
                finished => finished.map(|_| true)?,
            });
        }
        self.append(&small)?;
        Ok(matches)
    }

    /// Reads and verifies contents that have no separate file. A damaged entry is removed and counted.
    ///
    /// # Errors
    /// Fails if a segment cannot be read.
    pub fn read_small(&self, digest: Digest) -> io::Result<Option<Vec<u8>>> {
        let Some(segments) = &self.segments else {
            return lock(&self.slot_files).read(&self.root, digest);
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

    /// Returns where contents are in the owner's segments. This call never waits for the disk.
    pub fn locate(&self, digest: Digest) -> Option<EntryLocation> {
        self.segments.as_ref()?.locate(digest)
    }

    /// Returns the path of a file with these contents, for another program. Small contents get a
    /// separate file first.
    ///
    /// # Errors
    /// Fails if that file cannot be written.
    pub fn separate_path(&self, digest: Digest) -> io::Result<PathBuf> {
        if let Some(contents) = self.read_small(digest)? {
            let mut temp = TempFile::create(&self.temp_dir())?;
            temp.file.write_all(&contents)?;
            temp.publish(self, digest, FileUse::Data)?;
        }
        Ok(self.path(digest))
    }

    /// Returns whether the store may have these contents, without asking the disk. A file that
    /// another process has added unexpectedly is missed, which costs a second transfer.
    pub fn may_have(&self, digest: Digest) -> bool {
        let separate = lock(&self.separate_files);
        self.segments.is_none()
            || self.locate(digest).is_some()
            || separate.known.contains(&digest)
            || separate.expected.contains(&digest)
    }

    /// Notes that a command on this host may copy these missing contents into the store.
    pub fn expect_separate(&self, digest: Digest) {
        let expected = &mut lock(&self.separate_files).expected;
        if expected.len() >= EXPECTED_MAX {
            expected.clear();
        }
        expected.insert(digest);
    }

    /// Removes contents from the segments. Returns true if that leaves no other file to remove.
    pub fn remove_small(&self, digest: Digest) -> bool {
        self.segments
            .as_ref()
            .is_some_and(|segments| segments.remove(digest))
            && !lock(&self.separate_files).known.contains(&digest)
    }

    /// Compacts one segment if `need` justifies it, and returns whether it did.
    ///
    /// # Errors
    /// Fails if the disk fails, or has no space even for a single step. Nothing is lost.
    pub fn compact(&self, need: CompactionNeed) -> io::Result<bool> {
        let Some(segments) = &self.segments else {
            return Ok(false);
        };
        if need != CompactionNeed::Routine {
            segments.detect_deleted();
        }
        let Some(number) = segments.choose_for_compaction(need) else {
            return Ok(false);
        };
        self.note_full_disk();
        match segments.compact(number, need).map_err(ContentError::from) {
            Err(error @ ContentError::Full(_)) => {
                self.note_error(&error);
                self.without_reserve(|| segments.compact(number, CompactionNeed::Urgent))?;
            }
            compacted => compacted?,
        }
        Ok(true)
    }

    /// Returns whether new contents of this length go into a segment.
    pub(super) fn appends(&self, bytes: u64) -> bool {
        self.small_files == SmallFiles::InSegments && bytes <= SMALL_FILE_BYTES_MAX
    }

    pub(super) fn append(&self, files: &[(Digest, &[u8])]) -> io::Result<()> {
        if let Some(segments) = &self.segments
            && !files.is_empty()
        {
            self.restore_reserve()?;
            segments.append(files)?;
            let expected = &mut lock(&self.separate_files).expected;
            for (digest, _) in files {
                expected.remove(digest);
            }
        }
        Ok(())
    }

    /// Returns small contents as a file in memory, for callers that read files of any size.
    pub(super) fn open_small(&self, digest: Digest) -> io::Result<Option<File>> {
        let Some(contents) = self.read_small(digest)? else {
            return Ok(None);
        };
        let file = File::from(rustix::fs::memfd_create("contents", MemfdFlags::CLOEXEC)?);
        file.write_all_at(&contents, 0)?;
        Ok(Some(file))
    }

    pub(super) fn note_separate(&self, digest: Digest) {
        if self.segments.is_some() {
            let mut separate = lock(&self.separate_files);
            separate.expected.remove(&digest);
            separate.known.insert(digest);
        }
    }

    pub(super) fn forget_separate(&self, digest: Digest) {
        let mut separate = lock(&self.separate_files);
        separate.expected.remove(&digest);
        separate.known.remove(&digest);
    }
}

const EXPECTED_MAX: usize = 65_536;
