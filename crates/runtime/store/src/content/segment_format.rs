//! The on-disk format of segments.
//!
//! An entry consists of `MAGIC`, a four-byte little-endian length, a 32-byte digest and the
//! contents. `crates/runtime/store/README.md` specifies the format.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use muster_proto::Digest;
use muster_proto::limits::SMALL_FILE_BYTES_MAX;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

/// The position of an entry in a store's segments. A compaction may move the entry at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryLocation {
    pub(super) segment: u64,
    pub(super) offset: u32,
    /// The length of the contents, without the header.
    pub(super) length: u32,
}

impl EntryLocation {
    pub(super) fn entry_bytes(self) -> u64 {
        HEADER_BYTES as u64 + u64::from(self.length)
    }

    pub(super) fn end(self) -> u64 {
        u64::from(self.offset) + self.entry_bytes()
    }

    /// Reads the entry's contents. Returns `None` if they are truncated or do not match `digest`.
    pub(super) fn read(self, segment: &File, digest: Digest) -> io::Result<Option<Vec<u8>>> {
        let mut contents = vec![0; self.length as usize];
        match segment.read_exact_at(&mut contents, self.end() - u64::from(self.length)) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::StaleNetworkFileHandle
                ) =>
            {
                Ok(None)
            }
            result => result.map(|()| (digest_of(&contents) == digest).then_some(contents)),
        }
    }
}

pub(super) fn digest_of(contents: &[u8]) -> Digest {
    Digest(*blake3::hash(contents).as_bytes())
}

pub(super) fn encode_entry(digest: Digest, contents: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&(contents.len() as u32).to_le_bytes());
    out.extend_from_slice(&digest.0);
    out.extend_from_slice(contents);
}

/// A segment's intact entries.
pub(super) struct Scanned {
    pub entries: Vec<(Digest, EntryLocation)>,
    /// Set if a part of the segment could not be read, so that it may have further entries.
    pub error: Option<io::Error>,
}

/// Finds a segment's intact entries, skipping over damaged and unreadable data.
pub(super) fn scan(file: &File, segment: u64) -> io::Result<Scanned> {
    let mut bytes = vec![0; file.metadata()?.len().min(4 * SEGMENT_BYTES) as usize];
    let mut error = None;
    if file.read_exact_at(&mut bytes, 0).is_err() {
        for (index, block) in bytes.chunks_mut(BLOCK_BYTES).enumerate() {
            let result = file.read_exact_at(block, (index * BLOCK_BYTES) as u64);
            // The file ends early if its owner is compacting it.
            error = error.or(result.err().filter(|e| e.kind() != io::ErrorKind::UnexpectedEof));
        }
    }
    let mut entries = Vec::new();
    let mut offset = 0;
    while offset < bytes.len() {
        if let Some((digest, length)) = decode_entry(&bytes[offset..]) {
            let location = EntryLocation { segment, offset: offset as u32, length };
            entries.push((digest, location));
            offset = location.end() as usize;
        } else {
            offset += 1;
        }
    }
    Ok(Scanned { entries, error })
}

fn decode_entry(bytes: &[u8]) -> Option<(Digest, u32)> {
    let (length, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
    let (digest, rest) = rest.split_first_chunk()?;
    let digest = Digest(*digest);
    let length = u32::from_le_bytes(*length);
    let is_intact = u64::from(length) <= SMALL_FILE_BYTES_MAX
        && digest_of(rest.get(..length as usize)?) == digest;
    is_intact.then_some((digest, length))
}

/// Returns the numbers of a store's segments, oldest first.
pub(super) fn list_segments(root: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        if let Some(digits) = entry.file_name().to_string_lossy().strip_prefix(PREFIX)
            && let Ok(number) = digits.parse()
            && entry.path() == segment_path(root, number)
            && !entry.file_type().is_ok_and(|kind| kind.is_dir())
        {
            numbers.push(number);
        }
    }
    numbers.sort_unstable();
    Ok(numbers)
}

pub(super) fn segment_path(root: &Path, number: u64) -> PathBuf {
    root.join(format!("{PREFIX}{number}"))
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    ReadWrite,
}

/// Opens a segment. Returns `None` if it has been removed.
pub(super) fn open_segment(root: &Path, number: u64, access: Access) -> io::Result<Option<File>> {
    let mut options = File::options();
    options
        .read(true)
        .write(access == Access::ReadWrite)
        .custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32);
    match options.open(segment_path(root, number)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The size at which a new segment is started. It also bounds how much one compaction copies.
pub(super) const SEGMENT_BYTES: u64 = 8 << 20;
pub(super) const HEADER_BYTES: usize = 40;
/// The unit in which a disk fails to read.
const BLOCK_BYTES: usize = 4 << 10;
const MAGIC: &[u8; 4] = b"MSe1";
const PREFIX: &str = "segment-";
