//! The redo log: makes many small files durable with one write and one sync (X10).
//!
//! A batch of small files is appended to a segment `redo-NAME` in the store, and only the segment
//! is synced. Most of these files are deleted within seconds, and never reach the disk. The others
//! are synced later, and then their segment is removed. After a crash,
//! [`ContentStore::replay_redo_log`] writes the files again that a power cut has damaged.
//!
//! An entry consists of a digest, a four-byte little-endian length and the file's bytes. The digest
//! also serves as the entry's checksum.

use std::collections::{BTreeSet, VecDeque};
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use muster_proto::Digest;

use super::{ContentError, ContentStore};
use crate::disk;
use crate::publish::{Durability, sync};

/// The segments that the owner of a store has written and not yet removed.
#[derive(Debug)]
pub struct RedoLog<'a> {
    store: &'a ContentStore,
    /// The segment that gets new entries, with its descriptor.
    open: Option<(Segment, File)>,
    /// The segments whose files are being synced, oldest first.
    closed: VecDeque<Segment>,
}

#[derive(Debug)]
struct Segment {
    path: PathBuf,
    bytes: u64,
    /// The files in it that may not be synced.
    files: Vec<Digest>,
}

impl<'a> RedoLog<'a> {
    /// Creates an empty log. A store has one owner, and so one log.
    pub fn new(store: &'a ContentStore) -> Self {
        Self {
            store,
            open: None,
            closed: VecDeque::new(),
        }
    }

    /// Makes files durable like [`ContentStore::make_durable`], but is faster for many small files.
    ///
    /// # Errors
    /// Fails if the files cannot be written or synced. The call may be repeated.
    pub fn make_durable(&mut self, digests: &BTreeSet<Digest>) -> Result<(), ContentError> {
        let store = self.store;
        if store.durability == Durability::Unsynced || digests.is_empty() {
            return Ok(());
        }
        let unsynced = store.find_unsynced(digests)?;
        let is_small = |(_, stamp): &&(Digest, super::Stamp)| stamp.size <= FILE_BYTES_MAX;
        let small = Vec::from_iter(unsynced.iter().filter(is_small).copied());
        if small.len() < 2 || !self.has_room() {
            return store.sync_files(unsynced);
        }
        if self
            .append(small.iter().map(|(digest, _)| *digest))
            .is_err()
        {
            // After a failed write or sync, the segment is not trusted with further entries.
            self.close_segment();
            return store.sync_files(unsynced);
        }
        store.note_durable(small);
        store.sync_files(Vec::from_iter(
            unsynced.iter().filter(|it| !is_small(it)).copied(),
        ))
    }

    /// Returns whether the log has no segments.
    pub fn is_empty(&self) -> bool {
        self.open.is_none() && self.closed.is_empty()
    }

    /// Begins a new segment with the next entry, so that the present one can be removed.
    pub fn close_segment(&mut self) {
        self.closed
            .extend(self.open.take().map(|(segment, _)| segment));
    }

    /// Syncs some files of the oldest closed segment, and removes the segment once all its files
    /// are synced. Returns whether closed segments remain.
    pub fn trim(&mut self) -> bool {
        let Some(segment) = self.closed.front_mut() else {
            return false;
        };
        let step = segment.files.len().saturating_sub(TRIM_FILES_MAX);
        let stamped = self.store.with_stamps(segment.files.drain(step..));
        if self.store.sync_files(stamped).is_err() {
            // The segment stays on the disk, and the next start replays it.
            self.closed.pop_front();
        } else if segment.files.is_empty() {
            // A segment that stays costs the next start some time, and nothing else.
            disk::remove(&segment.path).ok();
            self.closed.pop_front();
        }
        !self.closed.is_empty()
    }

    /// Syncs all files, and removes all segments.
    pub fn clear(&mut self) {
        self.close_segment();
        while self.trim() {}
    }

    /// Whether a second copy of small files is worth its space. A file server has their contents
    /// when they are closed, and would get them twice.
    fn has_room(&self) -> bool {
        let has_space = || (self.store.space()).is_ok_and(|it| it.free_bytes > FREE_BYTES_MIN);
        self.open.is_some()
            || self.closed.len() < CLOSED_SEGMENTS_MAX
                && !self.store.file_system.is_remote()
                && has_space()
    }

    fn append(&mut self, digests: impl Iterator<Item = Digest>) -> io::Result<()> {
        let store = self.store;
        let (segment, file) = match &mut self.open {
            Some(open) => open,
            none => none.insert(create_segment(&store.root)?),
        };
        let mut buffer = Vec::new();
        for digest in digests {
            match File::open(store.path(digest)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => append_entry(&mut buffer, digest, opened?)?,
            }
            segment.files.push(digest);
            if buffer.len() >= WRITE_BYTES {
                segment.write(file, &mut buffer)?;
            }
        }
        segment.write(file, &mut buffer)?;
        disk::sync_data(file)?;
        if segment.bytes >= SEGMENT_BYTES {
            self.close_segment();
        }
        Ok(())
    }
}

impl Segment {
    /// Moves the contents of `buffer` to the end of the segment.
    fn write(&mut self, file: &File, buffer: &mut Vec<u8>) -> io::Result<()> {
        disk::write_at(file, buffer, self.bytes)?;
        self.bytes += buffer.len() as u64;
        buffer.clear();
        Ok(())
    }
}

impl ContentStore {
    /// Restores and syncs the files in an earlier process's redo log, and removes the log.
    ///
    /// Files that the process had deleted reappear, and are deleted again because no record refers
    /// to them.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written. The rest of the log is kept.
    pub fn replay_redo_log(&self) -> Result<(), ContentError> {
        for entry in fs::read_dir(&self.root)? {
            let entry = entry?;
            let name = entry.file_name();
            if name.to_string_lossy().starts_with(PREFIX) && entry.file_type()?.is_file() {
                self.replay_segment(&entry.path())?;
                disk::remove(&entry.path())?;
            }
        }
        Ok(())
    }

    fn replay_segment(&self, path: &Path) -> Result<(), ContentError> {
        let mut segment = BufReader::new(File::open(path)?);
        let mut logged = BTreeSet::new();
        while let Some((digest, contents)) = read_entry(&mut segment)? {
            // An entry of the last batch may be torn. No record names its file.
            if blake3::hash(&contents).as_bytes() != &digest.0 {
                continue;
            }
            if !self.verify(digest).unwrap_or(false) {
                let mut writer = self.writer(contents.len() as u64)?;
                writer.write_all(&contents)?;
                writer.finish(Some(digest))?;
            }
            logged.insert(digest);
        }
        self.sync_files(self.with_stamps(logged))
    }
}

/// Creates an empty segment whose name is durable.
fn create_segment(root: &Path) -> io::Result<(Segment, File)> {
    let path = root.join(format!("{PREFIX}{:08x}", disk::random_u32()?));
    let file = disk::create(&path)?;
    let synced = [root, &root.join("..")].map(|dir| sync(&File::open(dir)?));
    (synced.into_iter().collect::<io::Result<()>>()).inspect_err(|_| drop(disk::remove(&path)))?;
    let segment = Segment {
        path,
        bytes: 0,
        files: Vec::new(),
    };
    Ok((segment, file))
}

fn append_entry(buffer: &mut Vec<u8>, digest: Digest, contents: File) -> io::Result<()> {
    buffer.extend(digest.0);
    let length_at = buffer.len();
    buffer.extend([0; 4]);
    // Reserve the maximum size, so that one read returns the whole file.
    buffer.reserve(FILE_BYTES_MAX as usize);
    let length = contents.take(FILE_BYTES_MAX).read_to_end(buffer)? as u32;
    buffer[length_at..length_at + 4].copy_from_slice(&length.to_le_bytes());
    Ok(())
}

/// Reads the next entry; none at the end of the segment, or where it is cut.
fn read_entry(segment: &mut impl Read) -> io::Result<Option<(Digest, Vec<u8>)>> {
    let mut read = || {
        let (mut digest, mut length) = ([0; 32], [0; 4]);
        segment.read_exact(&mut digest)?;
        segment.read_exact(&mut length)?;
        let length = u64::from(u32::from_le_bytes(length));
        if length > FILE_BYTES_MAX {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut contents = vec![0; length as usize];
        segment.read_exact(&mut contents)?;
        Ok::<_, io::Error>((Digest(digest), contents))
    };
    match read() {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        entry => entry.map(Some),
    }
}

/// The start of the names of segments.
const PREFIX: &str = "redo-";
/// The largest file in the log. Copying a larger one costs more than its own sync.
const FILE_BYTES_MAX: u64 = 64 << 10;
/// The length at which a segment is closed.
const SEGMENT_BYTES: u64 = 128 << 20;
/// Closed segments beyond which files are synced one by one, because `trim` does not keep up.
const CLOSED_SEGMENTS_MAX: usize = 2;
/// The free space that a disk needs for a new segment.
const FREE_BYTES_MIN: u64 = 2 << 30;
/// Bytes of one write.
const WRITE_BYTES: usize = 256 << 10;
/// Files that one call of `trim` syncs. The next batch of records waits for them.
const TRIM_FILES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;
    use crate::disk::fault::{self, Plan};

    #[test]
    fn x10_files_that_a_power_cut_has_emptied_or_removed_are_restored() {
        let (dir, store, digests) = store_with_files(3);
        RedoLog::new(&store).make_durable(&digests).unwrap();
        let [emptied, removed] =
            [digests.first(), digests.last()].map(|it| store.path(*it.unwrap()));
        fs::remove_file(&emptied).unwrap();
        fs::write(emptied, "").unwrap();
        fs::remove_file(removed).unwrap();

        let restarted = ContentStore::open(dir.path()).unwrap();
        restarted.replay_redo_log().unwrap();

        assert!(digests.iter().all(|it| restarted.verify(*it).unwrap()));
        assert_eq!(segments(&store), [] as [PathBuf; 0]);
    }

    #[test]
    fn x10_a_segment_that_is_cut_anywhere_restores_its_whole_entries() {
        let (_dir, store, digests) = store_with_files(2);
        RedoLog::new(&store).make_durable(&digests).unwrap();
        let path = segments(&store).remove(0);
        let whole = fs::read(&path).unwrap();

        for length in 0..=whole.len() {
            digests.iter().for_each(|it| drop(store.remove(*it)));
            fs::write(&path, [&whole[..length], &[0; 7]].concat()).unwrap();

            store.replay_redo_log().unwrap();

            assert_eq!(store.list().count(), 2 * length / whole.len());
        }
    }

    #[test]
    fn a_batch_costs_one_write_and_one_sync_and_is_logged_once() {
        let (_dir, store, digests) = store_with_files(100);
        let (first, rest) = (digests.iter().take(2), digests.iter().skip(2));
        let mut log = RedoLog::new(&store);
        log.make_durable(&first.copied().collect()).unwrap();

        let steps = [rest.copied().collect(), digests.clone()].map(|batch| {
            fault::with(Plan::Once(u32::MAX), Errno::IO, || log.make_durable(&batch)).1
        });

        assert_eq!(steps, [2, 0]);
    }

    #[test]
    fn x10_a_segment_stays_if_a_sync_of_its_files_fails() {
        for (plan, left) in [(Plan::Once(0), 1), (Plan::Once(u32::MAX), 0)] {
            let (_dir, store, digests) = store_with_files(2);
            let mut log = RedoLog::new(&store);
            log.make_durable(&digests).unwrap();

            fault::with(plan, Errno::IO, || log.clear());

            assert!(log.is_empty());
            assert_eq!(segments(&store).len(), left);
        }
    }

    #[test]
    fn x10_a_batch_is_not_durable_if_neither_the_log_nor_its_files_can_be_synced() {
        for step in 0..5 {
            let (_dir, store, digests) = store_with_files(2);
            let mut log = RedoLog::new(&store);
            let mut make_durable =
                |plan| fault::with(plan, Errno::IO, || log.make_durable(&digests)).0;

            assert!(make_durable(Plan::From(step)).is_err(), "step {step}");
            assert!(make_durable(Plan::Once(u32::MAX)).is_ok());
        }
    }

    fn store_with_files(count: u8) -> (tempfile::TempDir, ContentStore, BTreeSet<Digest>) {
        let dir = tempfile::tempdir().unwrap();
        let store = ContentStore::open(dir.path()).unwrap();
        let store = store.with_durability(Durability::Synced);
        let write = |number| {
            let mut writer = store.writer(10).unwrap();
            writer.write_all(&[number + 1; 10]).unwrap();
            writer.finish(None).unwrap().0
        };
        let digests = (0..count).map(write).collect();
        (dir, store, digests)
    }

    fn segments(store: &ContentStore) -> Vec<PathBuf> {
        let entries = fs::read_dir(store.root()).unwrap().map(Result::unwrap);
        let named = entries.filter(|it| it.file_name().to_string_lossy().starts_with(PREFIX));
        named.map(|it| it.path()).collect()
    }
}
