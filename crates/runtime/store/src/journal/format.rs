//! The on-disk format of a journal: file headers, record frames and file names.
//! `crates/runtime/store/README.md` specifies the format.

use std::io;
use std::path::{Path, PathBuf};

use muster_proto::Lsn;

use super::error::JournalError;

/// The header of a segment or manifest, which identifies the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileHeader {
    /// A random value mixed into every frame checksum, so that a payload cannot be crafted to look
    /// like a valid frame.
    pub(super) salt: u32,
    /// Identifies the current set of segments. Starts at 1 and increases with every compaction.
    pub(super) generation: u64,
    /// In a segment, the segment's number, counted from 1. In the manifest, the last segment's
    /// number.
    pub(super) number: u64,
    /// An LSN. A segment stores the number of its first record. The manifest stores the number of
    /// the last record that was durable when it was written.
    pub(super) lsn: Lsn,
}

/// The kind of file that a header belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileKind {
    /// A file of records.
    Segment,
    /// The file that names the valid segments.
    Manifest,
}

impl FileHeader {
    pub(super) fn encode(self, kind: FileKind) -> [u8; FILE_HEADER_BYTES] {
        let version = match kind {
            FileKind::Segment => VERSION,
            FileKind::Manifest => MANIFEST_VERSION,
        };
        let mut bytes = [0; FILE_HEADER_BYTES];
        bytes[0..8].copy_from_slice(kind.magic());
        bytes[8..10].copy_from_slice(&version.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.salt.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.generation.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.number.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.lsn.0.to_le_bytes());
        let crc = crc32fast::hash(&bytes[..40]);
        bytes[40..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes the header of `file`, which begins with `bytes`.
    pub(super) fn decode(kind: FileKind, file: &Path, bytes: &[u8]) -> Result<Self, JournalError> {
        // The first 10 bytes hold the magic number and the version.
        if bytes.len() < 10 || bytes[..8] != *kind.magic() {
            return Err(JournalError::Foreign { file: file.into() });
        }
        let version = u16::from_le_bytes(read_array(bytes, 8));
        if version > MANIFEST_VERSION {
            return Err(JournalError::Newer { file: file.into(), version });
        }
        let mut padded = [0; FILE_HEADER_BYTES];
        let available = bytes.len().min(FILE_HEADER_BYTES);
        padded[..available].copy_from_slice(&bytes[..available]);
        // The last 4 bytes of the header hold the checksum of the first 40.
        let stored_crc = u32::from_le_bytes(read_array(&padded, 40));
        let computed_crc = crc32fast::hash(&padded[..40]);
        if computed_crc != stored_crc || available < FILE_HEADER_BYTES || version < VERSION {
            return Err(JournalError::Corrupt {
                file: file.into(),
                at: 0,
                lsn: Lsn(0),
                found: computed_crc,
                wanted: stored_crc,
            });
        }
        Ok(Self {
            salt: u32::from_le_bytes(read_array(&padded, 12)),
            generation: u64::from_le_bytes(read_array(&padded, 16)),
            number: u64::from_le_bytes(read_array(&padded, 24)),
            lsn: Lsn(u64::from_le_bytes(read_array(&padded, 32))),
        })
    }
}

impl FileKind {
    fn magic(self) -> &'static [u8; 8] {
        match self {
            Self::Segment => b"MUSTERJ\n",
            Self::Manifest => b"MUSTERM\n",
        }
    }
}

/// The header of a record's frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    /// The payload's length in bytes.
    pub(super) len: u32,
    /// The frame's checksum, computed with this field set to the salt.
    pub(super) crc: u32,
    /// The record's number.
    pub(super) lsn: Lsn,
    /// The last record that was durable when this one was written.
    pub(super) durable: Lsn,
}

impl Frame {
    /// Reads the first [`FRAME_HEADER_BYTES`] of `bytes`.
    pub(super) fn decode(bytes: &[u8]) -> Self {
        Self {
            len: u32::from_le_bytes(read_array(bytes, 0)),
            crc: u32::from_le_bytes(read_array(bytes, 4)),
            lsn: Lsn(u64::from_le_bytes(read_array(bytes, 8))),
            durable: Lsn(u64::from_le_bytes(read_array(bytes, 16))),
        }
    }

    /// Returns the length of the whole frame, including the payload.
    pub(super) fn bytes(self) -> u64 {
        FRAME_HEADER_BYTES as u64 + u64::from(self.len)
    }

    /// Returns a hasher that has consumed the frame header. The caller adds the payload.
    pub(super) fn hasher(self, salt: u32) -> crc32fast::Hasher {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&Self { crc: salt, ..self }.encode());
        hasher
    }

    fn encode(self) -> [u8; FRAME_HEADER_BYTES] {
        let mut bytes = [0; FRAME_HEADER_BYTES];
        bytes[0..4].copy_from_slice(&self.len.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.crc.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.lsn.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.durable.0.to_le_bytes());
        bytes
    }
}

/// Appends the frame of a record to `out`.
///
/// # Panics
/// Panics if the payload is longer than [`RECORD_BYTES_MAX`].
pub(super) fn encode_frame(out: &mut Vec<u8>, salt: u32, lsn: Lsn, durable: Lsn, payload: &[u8]) {
    assert!(
        payload.len() <= RECORD_BYTES_MAX as usize,
        "a record has at most {RECORD_BYTES_MAX} bytes"
    );
    let start = out.len();
    let frame = Frame { len: payload.len() as u32, crc: salt, lsn, durable };
    out.extend_from_slice(&frame.encode());
    out.extend_from_slice(payload);
    let crc = crc32fast::hash(&out[start..]);
    out[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
}

pub(super) fn segment_path(dir: &Path, generation: u64, number: u64) -> PathBuf {
    dir.join(format!("{generation:020}-{number:020}.seg"))
}

pub(super) fn manifest_path(dir: &Path) -> PathBuf {
    dir.join("manifest")
}

/// The path under which a file is written before it is renamed.
pub(super) fn temporary_path(path: &Path) -> PathBuf {
    path.with_added_extension("tmp")
}

/// The kind of a file in the journal's directory, as parsed from its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileName {
    /// A segment, with generation and number.
    Segment(u64, u64),
    /// A segment or manifest that still has its `.tmp` name.
    Unfinished,
    /// Any other file, including the manifest and the lock file.
    Other,
}

impl FileName {
    pub(super) fn parse(name: &str) -> Self {
        let without_tmp_suffix = name.strip_suffix(".tmp");
        let segment = without_tmp_suffix.unwrap_or(name).strip_suffix(".seg").and_then(|stem| {
            let (generation, number) = stem.split_once('-')?;
            Some((parse_twenty_digits(generation)?, parse_twenty_digits(number)?))
        });
        match (segment, without_tmp_suffix) {
            (Some(_), Some(_)) | (None, Some("manifest")) => Self::Unfinished,
            (Some((generation, number)), None) => Self::Segment(generation, number),
            (None, Some(_) | None) => Self::Other,
        }
    }
}

/// Lists the files of a journal's directory, sorted by name.
pub(super) fn list_files(dir: &Path) -> io::Result<Vec<(PathBuf, FileName)>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_str().map_or(FileName::Other, FileName::parse);
        names.push((entry.path(), name));
    }
    names.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    Ok(names)
}

fn parse_twenty_digits(text: &str) -> Option<u64> {
    let is_valid = text.len() == 20 && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_valid { text.parse().ok() } else { None }
}

/// Returns the `N` bytes at `offset`, padded with zeros.
fn read_array<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    std::array::from_fn(|i| bytes.get(offset + i).copied().unwrap_or(0))
}

/// The base format version, used by all journal segments.
const VERSION: u16 = 1;
/// The version of manifests. It says that the daemon's store may have segments. The layout is the
/// same as in `VERSION`.
const MANIFEST_VERSION: u16 = 2;
/// The length of a file header. Its fields and their sizes in bytes are: magic (8), version (2),
/// padding (2), salt (4), generation (8), number (8), LSN (8) and checksum (4).
pub(super) const FILE_HEADER_BYTES: usize = 44;
/// The length of a frame header. Its fields and their sizes in bytes are: payload length (4),
/// checksum (4), LSN (8) and last durable LSN (8).
pub(super) const FRAME_HEADER_BYTES: usize = 24;
/// The maximum payload length. A task's specification is at most a few MiB, so a larger length
/// indicates corruption.
pub const RECORD_BYTES_MAX: u32 = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_matches_the_documented_format() {
        let header = FileHeader { salt: 0x0403_0201, generation: 5, number: 6, lsn: Lsn(7) };
        // Magic, version 1, padding, salt, generation 5, segment 6, first record 7.
        let golden = "MUSTERJ\n\u{1}\0\0\0\u{1}\u{2}\u{3}\u{4}\u{5}\0\0\0\0\0\0\0\u{6}\0\0\0\0\0\0\0\u{7}\0\0\0\0\0\0\0";
        let bytes = header.encode(FileKind::Segment);
        assert_eq!(&bytes[..40], golden.as_bytes(), "a changed header needs a new VERSION");
        assert_eq!(FileHeader::decode(FileKind::Segment, Path::new("s"), &bytes).unwrap(), header);

        let mut frame = Vec::new();
        encode_frame(&mut frame, 0x0403_0201, Lsn(9), Lsn(8), b"hi");
        // Length 2, the salt in place of the checksum, record 9, last durable record 8, payload.
        let salted_frame = b"\x02\0\0\0\x01\x02\x03\x04\x09\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0hi";
        assert_eq!(
            frame[4..8],
            crc32fast::hash(salted_frame).to_le_bytes(),
            "a changed frame needs a new VERSION"
        );
        assert_eq!((&frame[..4], &frame[8..]), (&salted_frame[..4], &salted_frame[8..]));
    }

    #[test]
    fn only_names_in_our_format_are_recognised() {
        let path = segment_path(Path::new("d"), 3, 14);
        let name = path.file_name().unwrap().to_str().unwrap();
        assert_eq!(FileName::parse(name), FileName::Segment(3, 14));
        assert_eq!(FileName::parse(&format!("{name}.tmp")), FileName::Unfinished);
        assert_eq!(FileName::parse("manifest.tmp"), FileName::Unfinished);
        for other_name in ["manifest", "lock", "notes.tmp", "1-2.seg", "thesis.seg", ".tmp", ""] {
            assert_eq!(FileName::parse(other_name), FileName::Other, "{other_name}");
        }
    }
}
