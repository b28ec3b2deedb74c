//! A write-ahead journal. Records are appended in order, are durable when [`Journal::commit`]
//! returns, and are replayed after a crash.
//!
//! A journal is a directory of segment files with framed records, each identified by an `Lsn`.
//! Masters, foremen and the catalog use this format; `crates/runtime/store/README.md` specifies it byte by
//! byte.
//!
//! Appended records collect in memory, and a commit writes them as one batch. If the write or the
//! fsync fails, that file descriptor is never used again, and the next commit writes the batch to a
//! new segment.
//!
//! Opening a journal truncates and reports an incomplete last write (a torn tail). If earlier
//! records are damaged, opening fails and the journal is left unchanged.
//!
//! The caller defines the payloads and their versions, and decides when to commit and compact.

use std::io;
use std::path::{Path, PathBuf};

use muster_proto::Lsn;

use crate::disk;
use crate::lock::{DirLock, LockWatch};

mod compact;
mod error;
mod format;
mod replay;
mod scan;
mod segment;

pub use compact::{CompactedRecords, Compaction};
pub use error::JournalError;
pub use format::RECORD_BYTES_MAX;
pub use replay::{Records, Report, Torn, read, verify};

use format::{FILE_HEADER_BYTES, FileHeader, FileName, encode_frame, list_files, manifest_path};
use replay::Replay;
use segment::{SegmentWriter, activate_manifest, remove_leftovers, write_new_manifest};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum segment length. A batch that does not fit starts a new segment. A batch is never
    /// split, so a very large batch can exceed this limit.
    pub segment_bytes: u64,
}

/// The result of opening a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// Number of records that were replayed.
    pub records: u64,
    /// The last record of the journal; `Lsn(0)` if there has never been one.
    pub last: Lsn,
    /// The torn tail that was removed, if any. No commit had confirmed it.
    pub torn: Option<Torn>,
}

/// An open journal, with exclusive write access.
///
/// Everything that [`commit`](Self::commit) has confirmed survives any crash. After [`append`](Self::append), commit
/// before anything depends on the record. Dropping the journal loses what was not committed.
#[derive(Debug)]
pub struct Journal {
    dir: PathBuf,
    limits: Limits,
    lock: DirLock,
    /// The header of the last segment, even if creating its file has failed.
    header: FileHeader,
    /// `None` after a failed write or sync, so that the next commit starts a new segment.
    writer: Option<SegmentWriter>,
    /// Encoded records that have not been committed yet.
    batch: Vec<u8>,
    /// The number that the next appended record gets.
    next_lsn: Lsn,
    /// The number of the last committed record.
    durable: Lsn,
    /// The total size of the frames in the current generation.
    bytes: u64,
    /// The records appended during a running compaction, which the compaction does not read.
    appended_during_compaction: Option<Vec<Vec<u8>>>,
}

impl Journal {
    /// Opens the journal in `dir`, or creates one, and calls `on_record` with every record in order.
    ///
    /// Removes unfinished files and truncates a torn tail. The call reads all segments, with memory
    /// use bounded by the longest record. All replayed records are durable when it returns.
    ///
    /// # Errors
    /// Returns [`JournalError::Locked`] if the journal is already open. If the journal is damaged,
    /// `on_record` may have been called with the records before the damage, and nothing on disk has
    /// changed.
    pub fn open(
        dir: &Path,
        limits: Limits,
        mut on_record: impl FnMut(Lsn, &[u8]),
    ) -> Result<(Self, Recovery), JournalError> {
        disk::make_dir(dir)?;
        let lock =
            DirLock::acquire(dir).map_err(|error| JournalError::locked(dir.into(), error))?;
        create_if_missing(dir, limits)?;
        let mut replay = Replay::open(dir)?;
        while let Some(lsn) = replay.next()? {
            on_record(lsn, replay.payload());
        }
        let Report { records, bytes, last, torn, .. } = replay.report();
        let writer = SegmentWriter::resume(&replay, limits.segment_bytes)?;
        remove_leftovers(dir, replay.manifest)?;
        disk::sync_dir(dir)?;
        let journal = Self {
            dir: dir.into(),
            limits,
            lock,
            header: replay.segment.header,
            writer: Some(writer),
            batch: Vec::new(),
            next_lsn: replay.next_lsn,
            durable: last,
            bytes,
            appended_during_compaction: None,
        };
        Ok((journal, Recovery { records, last, torn }))
    }

    /// Adds a record to the in-memory batch and returns its sequence number. Makes no system call.
    ///
    /// # Panics
    /// If the payload is longer than [`RECORD_BYTES_MAX`].
    pub fn append(&mut self, payload: &[u8]) -> Lsn {
        let lsn = self.next_lsn;
        if let Some(appended) = &mut self.appended_during_compaction {
            appended.push(payload.to_vec());
        }
        encode_frame(&mut self.batch, self.header.salt, lsn, self.durable, payload);
        self.next_lsn.0 += 1;
        lsn
    }

    /// Makes the batch durable with one write and one `fdatasync`, and returns the last durable record.
    ///
    /// # Errors
    /// After [`JournalError::Full`] or [`JournalError::Disk`], no record in the batch counts as
    /// durable. The batch is kept, and the next commit writes it to a new segment. Readers see each
    /// record exactly once.
    ///
    /// Returns [`JournalError::Locked`] if a process on another host has taken over the directory.
    pub fn commit(&mut self) -> Result<Lsn, JournalError> {
        if self.batch.is_empty() {
            return Ok(self.durable);
        }
        self.check_lock()?;
        let bytes = self.batch.len() as u64;
        // The writer is put back only on success, so that an error drops its descriptor.
        let mut writer = match self.writer.take().filter(|writer| writer.has_capacity(0, bytes)) {
            Some(writer) => writer,
            None => self.start_segment()?,
        };
        writer.write(&self.batch)?;
        writer.sync()?;
        // Check again, because the process may have been paused long enough to lose the lock.
        self.check_lock()?;
        self.writer = Some(writer);
        self.batch.clear();
        self.batch.shrink_to(BATCH_BYTES_KEPT);
        self.bytes += bytes;
        self.durable = Lsn(self.next_lsn.0 - 1);
        Ok(self.durable)
    }

    /// The last durable record.
    pub fn durable(&self) -> Lsn {
        self.durable
    }

    /// The size of the durable records including their frames, used to decide when to compact.
    pub fn live_bytes(&self) -> u64 {
        self.bytes
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns a watch that detects whether another process has taken over the directory.
    pub fn lock_watch(&self) -> LockWatch {
        self.lock.watch().clone()
    }

    fn check_lock(&self) -> Result<(), JournalError> {
        let result = self.lock.watch().check();
        result.map_err(|error| JournalError::locked(self.dir.clone(), error))
    }

    /// Creates a segment for the batch. If the last segment contains a committed record, the new
    /// segment follows it. Otherwise the new segment replaces it and takes its number.
    fn start_segment(&mut self) -> io::Result<SegmentWriter> {
        // `header.lsn` is the number of the last segment's first record.
        if self.header.lsn <= self.durable {
            self.header.number += 1;
            self.header.lsn = Lsn(self.durable.0 + 1);
        }
        let writer = SegmentWriter::create(&self.dir, self.header, self.limits.segment_bytes)?;
        write_new_manifest(&self.dir, FileHeader { lsn: self.durable, ..self.header })?;
        activate_manifest(&self.dir)?;
        Ok(writer)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self { segment_bytes: SEGMENT_BYTES }
    }
}

/// Creates the first segment and the manifest if there is no journal.
fn create_if_missing(dir: &Path, limits: Limits) -> Result<(), JournalError> {
    let manifest = manifest_path(dir);
    match manifest.symlink_metadata() {
        Ok(_) => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error.into()),
    }
    for (path, name) in list_files(dir)? {
        // Segments without a manifest mean that the manifest was lost. The exception is an empty
        // segment 1 of generation 1, which is left behind if this function is interrupted.
        let is_manifest_lost = match name {
            FileName::Segment(1, 1) => path.metadata()?.len() > FILE_HEADER_BYTES as u64,
            FileName::Segment(..) => true,
            FileName::Unfinished | FileName::Other => false,
        };
        if is_manifest_lost {
            return Err(JournalError::Missing { file: manifest });
        }
    }
    let salt = getrandom::u32().map_err(std::io::Error::from)?;
    let header = FileHeader { salt, generation: 1, number: 1, lsn: Lsn(1) };
    SegmentWriter::create(dir, header, limits.segment_bytes)?;
    write_new_manifest(dir, FileHeader { lsn: Lsn(0), ..header })?;
    activate_manifest(dir)?;
    Ok(())
}

/// The default segment size: large enough to need few files, and small enough to be read in 0.1 s.
const SEGMENT_BYTES: u64 = 64 << 20;
/// The buffer capacity kept between batches: ten thousand records of 100 bytes.
const BATCH_BYTES_KEPT: usize = 1 << 20;

/// The subdirectory of a daemon's state directory that holds its journal.
pub const JOURNAL_DIR: &str = "journal";

#[cfg(test)]
mod tests;
