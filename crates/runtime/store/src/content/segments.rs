//! Segments: append-only files that each hold many of a store's small objects, with an in-memory
//! index.
//!
//! On a cluster file system, each create, rename and sync takes milliseconds, so one file per
//! object would be slow. With segments, a batch of small objects costs one write, plus one sync if
//! a journal record refers to it.
//!
//! Removing an object only changes the index. A compaction later copies a segment's live entries to
//! the newest segment, and deletes the old segment. Until then, removed objects reappear after a
//! restart, and the daemon treats them like any other file that no journal record refers to.

mod compact;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use muster_proto::Digest;
use muster_proto::sync::Locked as _;

use super::availability::ReadFault;
use super::directory::{StoreDirectory, is_deleted};
use super::segment_format::{
    Access, EntryLocation, HEADER_BYTES, SEGMENT_BYTES, encode_entry, list_segments, open_segment,
    scan, segment_path,
};
use crate::disk;
use crate::publish::{Durability, flush, sync};

pub use compact::CompactionNeed;

/// A store's segments. Only the process that owns the store loads them.
#[derive(Debug)]
pub(super) struct Segments {
    root: PathBuf,
    directory: Arc<StoreDirectory>,
    durability: Durability,
    /// Never held during file IO, so an event loop may take this lock.
    index: Mutex<Index>,
    /// Held while segments are written or synced. The kernel reports a write error only once.
    /// Without the lock, a thread that syncs could receive the error, and the writing thread would
    /// miss it.
    appender: Mutex<Appender>,
    /// The numbers and files of recently opened segments, newest first.
    open_files: Mutex<VecDeque<(u64, Arc<File>)>>,
}

#[derive(Debug, Default)]
struct Index {
    entries: BTreeMap<Digest, EntryLocation>,
    segments: BTreeMap<u64, Segment>,
    /// The segments that could not be read completely. They are never compacted, because they may
    /// have entries that the index lacks.
    unread: BTreeMap<u64, ReadFault>,
}

#[derive(Debug, Default)]
struct Segment {
    bytes: u64,
    /// The total size of the entries that are still in the index.
    live_bytes: u64,
    synced_bytes: u64,
    /// The digests of all appended entries, including removed ones.
    digests: Vec<Digest>,
    /// Whether a sync has failed or the file was deleted. The entries must then be copied to
    /// another segment, because repeating a failed sync would report success without writing the
    /// data.
    is_broken: bool,
}

#[derive(Debug)]
struct Appender {
    /// The number of the newest segment. Numbers are not reused while the process runs.
    number: u64,
    /// The newest segment's file, while it accepts entries.
    file: Option<Arc<File>>,
}

/// The result of reading an object.
pub(super) enum Lookup {
    Found(Vec<u8>),
    Absent,
    /// The entry was damaged, and has been removed.
    Corrupt,
}

impl Segments {
    pub(super) fn new(directory: Arc<StoreDirectory>, durability: Durability) -> Segments {
        Segments {
            root: directory.path().to_owned(),
            directory,
            durability,
            index: Mutex::default(),
            appender: Mutex::new(Appender { number: 0, file: None }),
            open_files: Mutex::default(),
        }
    }

    /// Reads and verifies the segments that are not loaded yet. This needs no free space.
    pub(super) fn load_all(&self) -> io::Result<()> {
        let mut appender = self.appender.locked();
        let numbers = list_segments(&self.root)?;
        appender.number = appender.number.max(numbers.last().copied().unwrap_or(0));
        appender.file = None;
        for (number, segment) in &mut self.index.locked().segments {
            segment.is_broken |= numbers.binary_search(number).is_err();
        }
        for number in numbers {
            if !self.index.locked().segments.contains_key(&number) {
                self.load(number);
            }
        }
        Ok(())
    }

    /// Loads the segments that could not be read before.
    pub(super) fn retry_unread(&self) {
        let numbers = Vec::from_iter(self.index.locked().unread.keys().copied());
        if !numbers.is_empty() && self.directory.check().is_ok() {
            numbers.into_iter().for_each(|number| self.load(number));
        }
    }

    pub(super) fn faults(&self) -> Vec<ReadFault> {
        self.index.locked().unread.values().cloned().collect()
    }

    fn load(&self, number: u64) {
        let result = self.add_entries(number);
        let unread = &mut self.index.locked().unread;
        match result {
            Ok(()) => unread.remove(&number),
            Err(error) => {
                unread.insert(number, ReadFault::new(segment_path(&self.root, number), &error))
            }
        };
    }

    /// Adds a segment's readable entries to the index. Fails if there may be others.
    fn add_entries(&self, number: u64) -> io::Result<()> {
        let Some(file) = open_segment(&self.root, number, Access::ReadWrite)? else {
            return Ok(());
        };
        let bytes = file.metadata()?.len();
        // Sync the segment, because a killed process may have left entries only in the page cache.
        // They must be durable before a compaction deletes their older copies.
        let is_broken = self.durability == Durability::Synced && disk::sync_data(&file).is_err();
        let scanned = scan(&file, number)?;
        let mut index = self.index.locked();
        let segment = index.segments.entry(number).or_default();
        segment.is_broken |= is_broken;
        segment.bytes = bytes;
        segment.synced_bytes = if segment.is_broken { 0 } else { bytes };
        for (digest, location) in scanned.entries {
            // A newer copy replaces an older copy, unless the newer segment could not be synced.
            let is_newer = |other: &EntryLocation| {
                !is_broken && (other.segment, other.offset) < (number, location.offset)
            };
            if index.entries.get(&digest).is_none_or(is_newer) {
                index.insert(digest, location);
            }
        }
        if let Some(error) = &scanned.error {
            // Mark the segment before the index is unlocked, so that no compaction chooses it.
            index.unread.insert(number, ReadFault::new(segment_path(&self.root, number), error));
        }
        scanned.error.map_or(Ok(()), Err)
    }

    pub(super) fn locate(&self, digest: Digest) -> Option<EntryLocation> {
        self.index.locked().entries.get(&digest).copied()
    }

    /// Returns the digest and length of every object.
    pub(super) fn list(&self) -> BTreeMap<Digest, u64> {
        self.index
            .locked()
            .entries
            .iter()
            .map(|(digest, location)| (*digest, location.length.into()))
            .collect()
    }

    /// Removes an object from the index, and returns whether it was present.
    pub(super) fn remove(&self, digest: Digest) -> bool {
        self.index.locked().remove(digest)
    }

    /// Reads and verifies an object.
    pub(super) fn read(&self, digest: Digest) -> io::Result<Lookup> {
        while let Some(location) = self.locate(digest) {
            let result = self.read_at(digest, location);
            let mut index = self.index.locked();
            match result {
                Ok(Some(contents)) => return Ok(Lookup::Found(contents)),
                // Retry, because a compaction moved the entry during the read.
                _ if index.entries.get(&digest) != Some(&location) => {}
                Ok(None) => {
                    index.remove(digest);
                    return Ok(Lookup::Corrupt);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Lookup::Absent)
    }

    /// Appends objects that the caller has verified. After an error, some of them may have been
    /// stored.
    pub(super) fn append(&self, files: &[(Digest, &[u8])]) -> io::Result<()> {
        let mut appender = self.appender.locked();
        let mut new_files = Vec::new();
        let mut seen = BTreeSet::new();
        for file in files {
            // Skip an object that is already stored intact. A journal record may rely on the
            // existing entry being synced, and a new entry would not be synced yet.
            if seen.insert(file.0) && !matches!(self.read(file.0), Ok(Lookup::Found(_))) {
                new_files.push(*file);
            }
        }
        let mut rest = &new_files[..];
        while !rest.is_empty() {
            let locations = self.write_entries(&mut appender, rest)?;
            let mut index = self.index.locked();
            for ((digest, _), location) in rest.iter().zip(&locations) {
                index.insert(*digest, *location);
            }
            rest = &rest[locations.len()..];
        }
        Ok(())
    }

    /// Syncs the segments that hold any of these objects. After an error, the call may be repeated.
    pub(super) fn make_durable(&self, digests: &BTreeSet<Digest>) -> io::Result<()> {
        if self.index.locked().find_unsynced(digests).is_empty() {
            return Ok(());
        }
        let mut appender = self.appender.locked();
        let unsynced = self.index.locked().find_unsynced(digests);
        for number in unsynced {
            if self.with_segment(number, |segment| segment.is_broken) {
                self.move_entries_and_delete(&mut appender, number, compact::SMALL_STEP_BYTES)?;
            } else {
                self.sync_segment(number)?;
            }
        }
        Ok(())
    }

    /// Writes as many of `files` as fit into one segment, and returns their locations.
    fn write_entries(
        &self,
        appender: &mut Appender,
        files: &[(Digest, &[u8])],
    ) -> io::Result<Vec<EntryLocation>> {
        let is_full_or_broken =
            |segment: &mut Segment| segment.is_broken || segment.bytes >= SEGMENT_BYTES;
        let file = match &appender.file {
            Some(file) if !self.with_segment(appender.number, is_full_or_broken) => {
                Arc::clone(file)
            }
            Some(_) | None => self.create_segment(appender)?,
        };
        let segment = appender.number;
        let start = self.with_segment(segment, |segment| segment.bytes);
        let mut buffer = Vec::new();
        let mut locations = Vec::new();
        let mut end = start;
        let mut write = || {
            for (digest, contents) in files {
                if end >= SEGMENT_BYTES {
                    break;
                }
                if buffer.len() + HEADER_BYTES + contents.len() > WRITE_BYTES {
                    disk::write_at(&file, &buffer, end - buffer.len() as u64)?;
                    buffer.clear();
                }
                let location =
                    EntryLocation { segment, offset: end as u32, length: contents.len() as u32 };
                encode_entry(*digest, contents, &mut buffer);
                locations.push(location);
                end = location.end();
            }
            disk::write_at(&file, &buffer, end - buffer.len() as u64)?;
            // NFS reports an exceeded quota only on a flush. Flush now, while the peers that sent
            // these files still have their own copies.
            flush(&file, Durability::Unsynced)
        };
        if let Err(error) = write() {
            // Undo the write. Reuse the segment only if that works and the disk was merely full.
            if disk::set_len(&file, start).is_err() || !disk::is_full(&error) {
                appender.file = None;
            }
            return Err(error);
        }
        self.with_segment(segment, |segment| segment.bytes = end);
        Ok(locations)
    }

    /// Starts a new segment. A synced store also syncs the segment's directory entry.
    fn create_segment(&self, appender: &mut Appender) -> io::Result<Arc<File>> {
        appender.file = None;
        self.directory.check()?;
        let file = Arc::new(disk::create(&segment_path(&self.root, appender.number + 1))?);
        if self.durability == Durability::Synced {
            sync(&File::open(&self.root)?)?;
            sync(&File::open(self.root.join(".."))?)?;
        }
        appender.number += 1;
        self.index.locked().segments.insert(appender.number, Segment::default());
        self.keep_open(appender.number, &file);
        Ok(Arc::clone(appender.file.insert(file)))
    }

    /// Syncs a segment. The caller holds the appender's lock.
    fn sync_segment(&self, number: u64) -> io::Result<()> {
        let sync_result = self.open(number)?.map_or(Ok(()), |file| disk::sync_data(&file));
        self.with_segment(number, |segment| match sync_result {
            Ok(()) => segment.synced_bytes = segment.bytes,
            Err(_) => segment.is_broken = true,
        });
        sync_result
    }

    fn read_at(&self, digest: Digest, location: EntryLocation) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = self.open(location.segment)? else {
            return Ok(None);
        };
        let result = location.read(&file, digest);
        if matches!(result, Ok(Some(_))) || !is_deleted(&file) {
            return result;
        }
        // The file may have been replaced by a copy, or its file server may have been replaced.
        match open_segment(&self.root, location.segment, Access::Read)? {
            Some(file) => location.read(&file, digest),
            None => self.directory.check().map(|()| None),
        }
    }

    /// Returns a segment's descriptor, or `None` if the file is gone.
    fn open(&self, number: u64) -> io::Result<Option<Arc<File>>> {
        if let Some((_, file)) = self.open_files.locked().iter().find(|(open, _)| *open == number) {
            return Ok(Some(Arc::clone(file)));
        }
        let file = open_segment(&self.root, number, Access::ReadWrite)?.map(Arc::new);
        match &file {
            Some(file) => self.keep_open(number, file),
            None => {
                self.directory.check()?;
                self.with_segment(number, |segment| segment.is_broken = true);
            }
        }
        Ok(file)
    }

    fn keep_open(&self, number: u64, file: &Arc<File>) {
        let mut open_files = self.open_files.locked();
        open_files.push_front((number, Arc::clone(file)));
        open_files.truncate(OPEN_FILES_MAX);
    }

    /// Reads or changes a segment's state. Returns the default if the segment has been deleted.
    fn with_segment<T: Default>(&self, number: u64, access: impl FnOnce(&mut Segment) -> T) -> T {
        self.index.locked().segments.get_mut(&number).map(access).unwrap_or_default()
    }
}

impl Index {
    fn insert(&mut self, digest: Digest, location: EntryLocation) {
        self.remove(digest);
        self.entries.insert(digest, location);
        let segment = self.segments.entry(location.segment).or_default();
        segment.live_bytes += location.entry_bytes();
        segment.digests.push(digest);
    }

    fn remove(&mut self, digest: Digest) -> bool {
        let Some(location) = self.entries.remove(&digest) else {
            return false;
        };
        self.segments
            .entry(location.segment)
            .and_modify(|segment| segment.live_bytes -= location.entry_bytes());
        true
    }

    fn find_unsynced(&self, digests: &BTreeSet<Digest>) -> BTreeSet<u64> {
        digests
            .iter()
            .filter_map(|digest| self.entries.get(digest))
            .filter(|location| self.segments[&location.segment].synced_bytes < location.end())
            .map(|location| location.segment)
            .collect()
    }
}

const OPEN_FILES_MAX: usize = 8;
/// The maximum size of one write. The allocator would `mmap` a larger buffer for each batch.
const WRITE_BYTES: usize = 128 << 10;

#[cfg(test)]
mod tests;
