//! Reads one journal segment file, and distinguishes a torn write (an unacknowledged write
//! interrupted by a crash) from corruption.
//!
//! Each record is stored as a frame: a header with a checksum, followed by the payload. Records are
//! written in batches, and a batch is written only after the previous batch is durable. A bad frame
//! is judged by the intact frames that follow it. If there are none, the write is torn.
//!
//! If an intact frame belongs to a later batch, the bad frame was already acknowledged, so the file
//! is corrupt.
//!
//! If the intact frames belong to the same batch, a crash may be the cause, because a disk can
//! store the later sectors of a write and lose the earlier sectors. Lost sectors read as zeros. The
//! write therefore counts as torn if there is a zeroed sector between the bad frame and the next
//! intact frame, and as corrupt otherwise.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use muster_proto::Lsn;

use super::error::JournalError;
use super::format::{
    FILE_HEADER_BYTES, FRAME_HEADER_BYTES, FileHeader, FileKind, Frame, RECORD_BYTES_MAX,
    segment_path,
};

/// Reads the frames of a segment in order.
pub(super) struct SegmentReader {
    pub(super) path: PathBuf,
    pub(super) header: FileHeader,
    /// The position of the next frame.
    pub(super) next_offset: u64,
    /// The payload of the last frame read.
    pub(super) payload: Vec<u8>,
    input: BufReader<File>,
    file_bytes: u64,
}

/// The result of reading one frame.
pub(super) enum ReadStep {
    /// An intact frame. Its payload is in `payload`.
    Record(Frame),
    /// There is no intact frame here.
    Stop(Checksums),
}

/// The computed and the stored checksum of an invalid frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Checksums {
    pub(super) found: u32,
    pub(super) wanted: u32,
}

/// Classifies the bytes after the last intact frame of the last segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TailState {
    /// There are no bytes, or only zeros.
    Clean,
    /// The last write is incomplete, and left this many bytes.
    Torn(u64),
    /// Acknowledged records are damaged.
    Corrupt,
}

impl SegmentReader {
    /// Opens segment `number` and checks that it matches `manifest`, the header of the file that
    /// says which segments are valid.
    pub(super) fn open(
        dir: &Path,
        manifest: FileHeader,
        number: u64,
    ) -> Result<Self, JournalError> {
        let path = segment_path(dir, manifest.generation, number);
        let mut file = open_file(&path)?;
        let size = file.metadata()?.len();
        let mut bytes = Vec::with_capacity(FILE_HEADER_BYTES);
        file.by_ref().take(FILE_HEADER_BYTES as u64).read_to_end(&mut bytes)?;
        let header = FileHeader::decode(FileKind::Segment, &path, &bytes)?;
        // The header must have this segment's number, and a first record number (`lsn`) of at least
        // 1. Its other fields must equal those of the manifest.
        if header != (FileHeader { number, lsn: header.lsn.max(Lsn(1)), ..manifest }) {
            return Err(JournalError::Foreign { file: path });
        }
        let input = BufReader::with_capacity(READ_BYTES, file);
        Ok(Self {
            path,
            header,
            next_offset: FILE_HEADER_BYTES as u64,
            payload: Vec::new(),
            input,
            file_bytes: size,
        })
    }

    /// Reads one frame. After a [`ReadStep::Stop`] there is nothing more to read.
    pub(super) fn read_frame(&mut self) -> io::Result<ReadStep> {
        let bytes_left = self.file_bytes.saturating_sub(self.next_offset);
        let mut header = [0; FRAME_HEADER_BYTES];
        let available = bytes_left.min(FRAME_HEADER_BYTES as u64) as usize;
        self.input.read_exact(&mut header[..available])?;
        let frame = Frame::decode(&header);
        let mut hasher = frame.hasher(self.header.salt);
        if frame.len > RECORD_BYTES_MAX || frame.bytes() > bytes_left {
            return Ok(ReadStep::Stop(Checksums { found: hasher.finalize(), wanted: frame.crc }));
        }
        self.payload.resize(frame.len as usize, 0);
        self.input.read_exact(&mut self.payload)?;
        hasher.update(&self.payload);
        let found = hasher.finalize();
        if found != frame.crc {
            return Ok(ReadStep::Stop(Checksums { found, wanted: frame.crc }));
        }
        self.next_offset += frame.bytes();
        Ok(ReadStep::Record(frame))
    }

    /// Classifies the bytes at `next_offset`, where record number `expected_lsn` should begin.
    ///
    /// Reads the rest of the file up to twice, in pieces.
    pub(super) fn examine_tail(&self, expected_lsn: Lsn) -> io::Result<TailState> {
        let Some(last_nonzero) = self.find_last_nonzero_byte(self.next_offset)? else {
            return Ok(TailState::Clean);
        };
        let torn = TailState::Torn(last_nonzero + 1 - self.next_offset);
        let Some((mut offset, mut frame)) =
            self.find_intact_frame(self.next_offset + 1, last_nonzero, expected_lsn)?
        else {
            return Ok(torn);
        };
        if !self.has_zeroed_sector(self.next_offset, offset)? {
            return Ok(TailState::Corrupt);
        }
        loop {
            // `frame.durable` is the last record that was durable when this frame was written. If
            // that includes the bad record, the record was once complete and was damaged later.
            if frame.durable >= expected_lsn {
                return Ok(TailState::Corrupt);
            }
            match self.find_intact_frame(offset + frame.bytes(), last_nonzero, expected_lsn)? {
                Some(next) => (offset, frame) = next,
                None => return Ok(torn),
            }
        }
    }

    /// Returns the offset of the last non-zero byte at or after `from`.
    fn find_last_nonzero_byte(&self, from: u64) -> io::Result<Option<u64>> {
        let mut piece = vec![0; READ_BYTES];
        let mut offset = from;
        let mut last = None;
        while offset < self.file_bytes {
            let count = self.read_available(&mut piece, offset)?;
            if count == 0 {
                break;
            }
            if let Some(i) = piece[..count].iter().rposition(|byte| *byte != 0) {
                last = Some(offset + i as u64);
            }
            offset += count as u64;
        }
        Ok(last)
    }

    /// Finds the first intact frame that begins at an offset in `from..=end` and whose record
    /// number is above `expected_lsn`. Returns the frame's offset and header.
    fn find_intact_frame(
        &self,
        from: u64,
        end: u64,
        expected_lsn: Lsn,
    ) -> io::Result<Option<(u64, Frame)>> {
        // Each record needs at least a frame header, which limits how many fit before `end`.
        let lsn_max = expected_lsn
            .0
            .saturating_add(end.saturating_sub(self.next_offset) / FRAME_HEADER_BYTES as u64 + 1);
        let mut piece = vec![0; READ_BYTES];
        let mut offset = from;
        while offset <= end {
            let count = self.read_available(&mut piece, offset)?;
            for (i, header) in piece[..count].windows(FRAME_HEADER_BYTES).enumerate() {
                let offset = offset + i as u64;
                let frame = Frame::decode(header);
                let is_plausible = frame.len <= RECORD_BYTES_MAX
                    && frame.lsn > expected_lsn
                    && frame.lsn.0 <= lsn_max
                    && frame.durable < frame.lsn
                    && offset <= end;
                if is_plausible && self.is_intact(offset, frame)? {
                    return Ok(Some((offset, frame)));
                }
            }
            if count < READ_BYTES {
                break;
            }
            // Overlap the reads, so that a header that spans two pieces is found.
            offset += (count + 1 - FRAME_HEADER_BYTES) as u64;
        }
        Ok(None)
    }

    fn is_intact(&self, offset: u64, frame: Frame) -> io::Result<bool> {
        let end = offset + frame.bytes();
        let mut offset = offset + FRAME_HEADER_BYTES as u64;
        if end > self.file_bytes {
            return Ok(false);
        }
        let mut hasher = frame.hasher(self.header.salt);
        let mut piece = vec![0; READ_BYTES.min(frame.len as usize)];
        while offset < end {
            let read_length = piece.len().min((end - offset) as usize);
            let count = self.read_available(&mut piece[..read_length], offset)?;
            if count == 0 {
                return Ok(false);
            }
            hasher.update(&piece[..count]);
            offset += count as u64;
        }
        Ok(hasher.finalize() == frame.crc)
    }

    /// Returns whether `from..until` contains a zeroed sector, which indicates a write that never
    /// reached the disk. The first sector is checked only from `from` onwards.
    fn has_zeroed_sector(&self, from: u64, until: u64) -> io::Result<bool> {
        let mut offset = from;
        loop {
            let sector_end = (offset / SECTOR_BYTES + 1) * SECTOR_BYTES;
            if sector_end > until {
                return Ok(false);
            }
            let mut sector = [1; SECTOR_BYTES as usize];
            let piece = &mut sector[..(sector_end - offset) as usize];
            self.input.get_ref().read_exact_at(piece, offset)?;
            if piece.len() >= ZERO_RANGE_BYTES_MIN && piece.iter().all(|byte| *byte == 0) {
                return Ok(true);
            }
            offset = sector_end;
        }
    }

    /// Reads into `piece` from offset `offset`, up to the length that the file had when it was opened.
    fn read_available(&self, piece: &mut [u8], offset: u64) -> io::Result<usize> {
        let available = piece.len().min(self.file_bytes.saturating_sub(offset) as usize);
        let mut count = 0;
        while count < available {
            match self
                .input
                .get_ref()
                .read_at(&mut piece[count..available], offset + count as u64)?
            {
                0 => break,
                read_count => count += read_count,
            }
        }
        Ok(count)
    }
}

/// Opens a file that the journal requires.
pub(super) fn open_file(path: &Path) -> Result<File, JournalError> {
    File::open(path).map_err(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            JournalError::Missing { file: path.into() }
        } else {
            error.into()
        }
    })
}

/// The read buffer size. Larger reads are no faster.
const READ_BYTES: usize = 256 << 10;
/// The unit that a disk writes completely or not at all.
const SECTOR_BYTES: u64 = 512;
/// The shortest range of zeros that counts as unwritten. A valid frame can start with fewer zeros,
/// but its length and checksum (8 bytes) are never both zero.
const ZERO_RANGE_BYTES_MIN: usize = 8;
