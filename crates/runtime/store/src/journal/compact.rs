//! Journal compaction: writes a new generation that replaces all earlier segments.
//!
//! The manifest switches to the new segments only when they are durable, and the old segments are
//! removed only when that switch is durable. A crash at any moment therefore leaves a complete
//! journal.
//!
//! [`Journal::rewrite`] compacts synchronously. A [`Compaction`] reads and writes in another thread
//! while the journal stays in use.

use std::io;
use std::path::{Path, PathBuf};

use muster_proto::Lsn;

use super::format::{FRAME_HEADER_BYTES, FileHeader, encode_frame};
use super::replay::Replay;
use super::segment::{
    SegmentWriter, activate_manifest, remove_generation, remove_leftovers, write_new_manifest,
};
use super::{Journal, JournalError};

impl Journal {
    /// Replaces all records with `records`, which continue the numbering. Returns the last record
    /// number.
    ///
    /// Commits pending records first. Memory use is bounded by the longest record, and the call
    /// takes as long as writing all records.
    ///
    /// # Errors
    /// After any error, the journal holds either all old or all new records. It remains usable and
    /// may be rewritten again.
    ///
    /// # Panics
    /// If a record is longer than [`RECORD_BYTES_MAX`](super::RECORD_BYTES_MAX).
    pub fn rewrite(&mut self, records: impl Iterator<Item = Vec<u8>>) -> Result<Lsn, JournalError> {
        self.commit()?;
        let header = self.next_generation(self.next_lsn)?;
        let write_result = write_generation(&self.dir, header, self.limits.segment_bytes, records);
        self.switch_generation(header.generation, write_result)?;
        Ok(self.durable)
    }

    /// Replaces all records with another journal's records, the last of which is numbered `last`.
    /// No compaction may be running.
    ///
    /// # Errors
    /// Returns the errors of [`Journal::rewrite`]. Also fails if there are more than `last`
    /// records.
    pub fn replace(&mut self, records: Vec<Vec<u8>>, last: Lsn) -> Result<(), JournalError> {
        let preceding_lsn = last.0.checked_sub(records.len() as u64);
        let preceding_lsn =
            preceding_lsn.ok_or_else(|| io::Error::other("there are more records than numbers"))?;
        self.commit()?;
        let header = self.next_generation(Lsn(preceding_lsn + 1))?;
        let write_result =
            write_generation(&self.dir, header, self.limits.segment_bytes, records.into_iter());
        self.switch_generation(header.generation, write_result)
    }

    /// Commits pending records, and begins a compaction of all records so far.
    ///
    /// # Errors
    /// Fails if the commit fails, or if no random salt can be generated.
    pub fn begin_compaction(&mut self) -> Result<Compaction, JournalError> {
        self.commit()?;
        self.appended_during_compaction = Some(Vec::new());
        Ok(Compaction {
            dir: self.dir.clone(),
            segment_bytes: self.limits.segment_bytes,
            header: self.next_generation(self.next_lsn)?,
            last_replaced: self.durable,
        })
    }

    /// Finishes a compaction by replacing the records that it read with the compacted records.
    /// Records appended in the meantime keep their numbers.
    ///
    /// # Errors
    /// Returns the errors of [`Journal::rewrite`], or the error of the compaction.
    pub fn finish_compaction(
        &mut self,
        compacted: Result<CompactedRecords, JournalError>,
    ) -> Result<(), JournalError> {
        let commit_result = self.commit();
        let appended = self.appended_during_compaction.take().unwrap_or_default();
        let generation = self.header.generation + 1;
        let CompactedRecords(mut replacement) = compacted.inspect_err(|_| {
            let _ = remove_generation(&self.dir, generation);
        })?;
        let salt = replacement.header.salt;
        let write_result = commit_result.map_err(into_io).and_then(|_| {
            let mut buffer = Vec::new();
            for record in appended {
                replacement.encode(&mut buffer, salt, &record);
            }
            assert_eq!(replacement.next_lsn, self.next_lsn, "every record keeps its number");
            replacement.writer.write(&buffer)?;
            replacement.writer.sync()?;
            Ok(replacement)
        });
        self.switch_generation(generation, write_result)
    }

    /// Returns the header for the next generation's first segment, whose first record is numbered
    /// `lsn`. Each generation has a new random salt for its checksums.
    fn next_generation(&self, lsn: Lsn) -> io::Result<FileHeader> {
        Ok(FileHeader {
            salt: getrandom::u32()?,
            generation: self.header.generation + 1,
            number: 1,
            lsn,
        })
    }

    /// Switches to the new generation of segments, or removes it if `write_result` is an error.
    fn switch_generation(
        &mut self,
        generation: u64,
        write_result: io::Result<NewGeneration>,
    ) -> Result<(), JournalError> {
        self.check_lock()?;
        let staged = write_result.and_then(|replacement| {
            write_new_manifest(&self.dir, replacement.manifest()).map(|()| replacement)
        });
        let replacement = staged.inspect_err(|_| {
            // Ignore errors, because the manifest does not refer to these files and the next `open`
            // removes them.
            let _ = remove_generation(&self.dir, generation);
        })?;
        self.header = replacement.header;
        self.next_lsn = replacement.next_lsn;
        self.durable = Lsn(replacement.next_lsn.0 - 1);
        self.bytes = replacement.bytes;
        // Drop the writer first, in case activating the manifest fails. A commit that finds no
        // writer writes the manifest again before it acknowledges anything.
        self.writer = None;
        activate_manifest(&self.dir)?;
        let manifest = replacement.manifest();
        self.writer = Some(replacement.writer);
        // A failure only wastes space until the next `open`.
        let _ = remove_leftovers(&self.dir, manifest);
        Ok(())
    }
}

fn into_io(error: JournalError) -> io::Error {
    io::Error::other(error.to_string())
}

/// A background compaction, which rewrites a journal's records as a smaller, equivalent set while
/// the journal stays in use.
#[derive(Debug)]
pub struct Compaction {
    dir: PathBuf,
    segment_bytes: u64,
    header: FileHeader,
    /// The last record that the compaction replaces.
    last_replaced: Lsn,
}

/// The records written by a [`Compaction`], durable but not yet referenced by the manifest.
#[derive(Debug)]
pub struct CompactedRecords(NewGeneration);

impl Compaction {
    /// Calls `on_record` with every record that the compaction replaces, in order.
    ///
    /// # Errors
    /// Fails if the journal cannot be read.
    pub fn read(&self, mut on_record: impl FnMut(&[u8])) -> Result<(), JournalError> {
        let mut replay = Replay::open(&self.dir)?;
        while replay.next_lsn <= self.last_replaced && replay.next()?.is_some() {
            on_record(replay.payload());
        }
        Ok(())
    }

    /// Writes the replacement records. They are numbered so that later records keep their numbers.
    /// For example, three records that replace records 1 to 10 get the numbers 8 to 10.
    ///
    /// # Errors
    /// Fails if there are more records than the journal has ever had. Also fails on an IO error.
    pub fn write(self, records: Vec<Vec<u8>>) -> Result<CompactedRecords, JournalError> {
        let count = records.len() as u64;
        if count > self.last_replaced.0 {
            return Err(io::Error::other("a compaction would make more records").into());
        }
        let header = FileHeader { lsn: Lsn(self.last_replaced.0 + 1 - count), ..self.header };
        let write_result =
            write_generation(&self.dir, header, self.segment_bytes, records.into_iter());
        Ok(CompactedRecords(write_result?))
    }
}

/// A new generation of segments, before a manifest names it.
#[derive(Debug)]
struct NewGeneration {
    /// The header of the generation's last segment.
    header: FileHeader,
    writer: SegmentWriter,
    /// The number that the next record gets.
    next_lsn: Lsn,
    bytes: u64,
}

impl NewGeneration {
    fn manifest(&self) -> FileHeader {
        FileHeader { lsn: Lsn(self.next_lsn.0 - 1), ..self.header }
    }

    /// Appends the frame of the next record to `buffer`.
    fn encode(&mut self, buffer: &mut Vec<u8>, salt: u32, record: &[u8]) {
        // Each frame also stores the number of the last durable record. Here that is always the
        // previous record, because the whole generation is synced before any reader can see it.
        encode_frame(buffer, salt, self.next_lsn, Lsn(self.next_lsn.0 - 1), record);
        self.next_lsn.0 += 1;
        self.bytes += (FRAME_HEADER_BYTES + record.len()) as u64;
    }
}

fn write_generation(
    dir: &Path,
    first: FileHeader,
    segment_bytes: u64,
    records: impl Iterator<Item = Vec<u8>>,
) -> io::Result<NewGeneration> {
    let mut replacement = NewGeneration {
        header: first,
        writer: SegmentWriter::create(dir, first, segment_bytes)?,
        next_lsn: first.lsn,
        bytes: 0,
    };
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    for record in records {
        let frame_bytes = (FRAME_HEADER_BYTES + record.len()) as u64;
        let is_full = !replacement.writer.has_capacity(buffer.len() as u64, frame_bytes);
        if is_full || buffer.len() >= BUFFER_BYTES {
            replacement.writer.write(&buffer)?;
            buffer.clear();
        }
        if is_full {
            replacement.writer.sync()?;
            replacement.header = FileHeader {
                number: replacement.header.number + 1,
                lsn: replacement.next_lsn,
                ..first
            };
            replacement.writer = SegmentWriter::create(dir, replacement.header, segment_bytes)?;
        }
        replacement.encode(&mut buffer, first.salt, &record);
    }
    replacement.writer.write(&buffer)?;
    replacement.writer.sync()?;
    Ok(replacement)
}

/// The size of the write buffer.
const BUFFER_BYTES: usize = 256 << 10;
