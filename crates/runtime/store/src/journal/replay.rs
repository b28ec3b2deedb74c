//! Reads a journal's records in order, across all of its segment files, without modifying it.

use std::io::Read;
use std::path::{Path, PathBuf};

use muster_proto::Lsn;

use super::error::JournalError;
use super::format::{FILE_HEADER_BYTES, FileHeader, FileKind, manifest_path};
use super::scan::{Checksums, ReadStep, SegmentReader, TailState, open_file};

/// A torn tail: bytes after the last complete record, left by a crash during an unacknowledged
/// write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Torn {
    /// The last segment.
    pub file: PathBuf,
    /// The offset just after the last complete record.
    pub at: u64,
    /// The length of the torn tail.
    pub bytes: u64,
}

/// Statistics about a journal's contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Number of segments.
    pub segments: u64,
    /// Number of complete records.
    pub records: u64,
    /// The size of the complete records, including their frames.
    pub bytes: u64,
    /// The number of the last record. In an empty journal, this is one less than the next record's
    /// number.
    pub last: Lsn,
    /// The bytes that opening the journal would remove.
    pub torn: Option<Torn>,
}

/// Reads a whole journal and verifies all headers and records. Takes no lock and modifies nothing.
///
/// If the journal is in use, the batch being written may look torn, and a concurrent compaction may
/// cause [`JournalError::Missing`]. Retry in those cases.
///
/// # Errors
/// Returns the errors of [`Journal::open`](super::Journal::open), except for the lock error.
pub fn verify(dir: &Path) -> Result<Report, JournalError> {
    let mut replay = Replay::open(dir)?;
    while replay.next()?.is_some() {}
    Ok(replay.report())
}

/// Returns an iterator over a journal's records. Like [`verify`], it takes no lock and modifies
/// nothing.
///
/// # Errors
/// Fails if the manifest or the first segment cannot be used.
pub fn read(dir: &Path) -> Result<Records, JournalError> {
    Ok(Records { replay: Some(Replay::open(dir)?) })
}

/// The records of a journal in order. Ends after the first error.
pub struct Records {
    replay: Option<Replay>,
}

impl Iterator for Records {
    type Item = Result<(Lsn, Vec<u8>), JournalError>;

    fn next(&mut self) -> Option<Self::Item> {
        let replay = self.replay.as_mut()?;
        let item =
            replay.next().map(|lsn| lsn.map(|lsn| (lsn, replay.payload().to_vec()))).transpose();
        if !matches!(item, Some(Ok(_))) {
            self.replay = None;
        }
        item
    }
}

/// A cursor that reads a journal from its first record.
pub(super) struct Replay {
    dir: PathBuf,
    /// The contents of the manifest.
    pub(super) manifest: FileHeader,
    /// The segment being read.
    pub(super) segment: SegmentReader,
    /// The following segment. Reading switches to it as soon as `next_lsn` reaches its first
    /// record. Any bytes that remain in the current segment are ignored.
    next_segment: Option<SegmentReader>,
    /// The number that the next record must have.
    pub(super) next_lsn: Lsn,
    /// The offset in the current segment at which the latest batch (the records of one commit)
    /// starts.
    pub(super) batch_offset: u64,
    /// The last record that was durable when the latest batch was written. Every frame of a batch
    /// stores this same number, so a frame with a different number starts a new batch.
    batch_durable_lsn: Option<Lsn>,
    records: u64,
    bytes: u64,
    pub(super) torn: Option<Torn>,
}

impl Replay {
    pub(super) fn open(dir: &Path) -> Result<Self, JournalError> {
        let manifest = read_manifest(dir)?;
        let segment = SegmentReader::open(dir, manifest, 1)?;
        let mut replay = Self {
            dir: dir.into(),
            manifest,
            next_lsn: segment.header.lsn,
            segment,
            next_segment: None,
            batch_offset: FILE_HEADER_BYTES as u64,
            batch_durable_lsn: None,
            records: 0,
            bytes: 0,
            torn: None,
        };
        replay.open_next_segment()?;
        Ok(replay)
    }

    /// Reads the next record into [`payload`](Self::payload). Returns `None` at the end of the
    /// journal or at a torn tail.
    pub(super) fn next(&mut self) -> Result<Option<Lsn>, JournalError> {
        while let Some(next_segment) =
            self.next_segment.take_if(|next_segment| next_segment.header.lsn == self.next_lsn)
        {
            self.segment = next_segment;
            (self.batch_offset, self.batch_durable_lsn) = (FILE_HEADER_BYTES as u64, None);
            self.open_next_segment()?;
        }
        let offset = self.segment.next_offset;
        match self.segment.read_frame()? {
            ReadStep::Record(frame) if frame.lsn == self.next_lsn => {
                if self.batch_durable_lsn != Some(frame.durable) {
                    (self.batch_offset, self.batch_durable_lsn) = (offset, Some(frame.durable));
                }
                self.records += 1;
                self.bytes += frame.bytes();
                self.next_lsn.0 += 1;
                Ok(Some(frame.lsn))
            }
            ReadStep::Record(frame) => Err(self.gap_error(offset, frame.lsn)),
            ReadStep::Stop(checksums) => self.check_end(checksums).map(|()| None),
        }
    }

    pub(super) fn payload(&self) -> &[u8] {
        &self.segment.payload
    }

    /// Summarizes what was read so far.
    pub(super) fn report(&self) -> Report {
        Report {
            segments: self.segment.header.number,
            records: self.records,
            bytes: self.bytes,
            last: Lsn(self.next_lsn.0 - 1),
            torn: self.torn.clone(),
        }
    }

    /// Decides whether the place where reading stopped is a clean end, a torn tail or corruption.
    fn check_end(&mut self, checksums: Checksums) -> Result<(), JournalError> {
        let offset = self.segment.next_offset;
        let tail_state = self.segment.examine_tail(self.next_lsn)?;
        // Find out whether records are missing here. For example, if reading stopped after record 7
        // but the next segment starts with record 10, then records 8 and 9 were committed, and
        // `acknowledged_end` is 10. If there is no next segment, compare with `manifest.lsn`, a
        // record that is known to have been committed.
        let acknowledged_end = match &self.next_segment {
            Some(next_segment) => Some(next_segment.header.lsn),
            None if self.manifest.lsn >= self.next_lsn => Some(Lsn(self.manifest.lsn.0 + 1)),
            None => None,
        };
        match (tail_state, acknowledged_end) {
            (TailState::Clean, Some(next)) => Err(self.gap_error(offset, next)),
            (TailState::Corrupt, _) | (TailState::Torn(_), Some(_)) => {
                let Checksums { found, wanted } = checksums;
                Err(JournalError::Corrupt {
                    file: self.segment.path.clone(),
                    at: offset,
                    lsn: self.next_lsn,
                    found,
                    wanted,
                })
            }
            (TailState::Clean, None) => Ok(()),
            (TailState::Torn(bytes), None) => {
                self.torn = Some(Torn { file: self.segment.path.clone(), at: offset, bytes });
                Ok(())
            }
        }
    }

    fn open_next_segment(&mut self) -> Result<(), JournalError> {
        let number = self.segment.header.number;
        if number >= self.manifest.number {
            return Ok(());
        }
        self.next_segment = Some(SegmentReader::open(&self.dir, self.manifest, number + 1)?);
        Ok(())
    }

    fn gap_error(&self, offset: u64, found: Lsn) -> JournalError {
        JournalError::Gap {
            file: self.segment.path.clone(),
            at: offset,
            found,
            wanted: self.next_lsn,
        }
    }
}

pub(super) fn read_manifest(dir: &Path) -> Result<FileHeader, JournalError> {
    let path = manifest_path(dir);
    let mut bytes = Vec::with_capacity(FILE_HEADER_BYTES);
    open_file(&path)?.take(FILE_HEADER_BYTES as u64).read_to_end(&mut bytes)?;
    FileHeader::decode(FileKind::Manifest, &path, &bytes)
}
