//! Writes a journal's segment files and the manifest.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::format::{
    FILE_HEADER_BYTES, FileHeader, FileKind, FileName, list_files, manifest_path, segment_path,
    temporary_path,
};
use super::replay::Replay;
use super::scan::SegmentReader;
use crate::disk;

/// Appends records to the last segment. A writer is discarded after its first IO error.
#[derive(Debug)]
pub(super) struct SegmentWriter {
    file: File,
    /// The position of the next record.
    offset: u64,
    /// The offset up to which preallocation has been attempted.
    preallocated_end: u64,
    /// Length at which the segment is full.
    segment_bytes: u64,
}

impl SegmentWriter {
    /// Creates and syncs an empty segment, replacing any existing segment with the same number.
    pub(super) fn create(dir: &Path, header: FileHeader, segment_bytes: u64) -> io::Result<Self> {
        let path = segment_path(dir, header.generation, header.number);
        let file = write_temporary(&path, &header.encode(FileKind::Segment))?;
        disk::rename(&temporary_path(&path), &path)?;
        disk::sync_dir(dir)?;
        Ok(Self {
            file,
            offset: FILE_HEADER_BYTES as u64,
            preallocated_end: FILE_HEADER_BYTES as u64,
            segment_bytes,
        })
    }

    /// Reopens the last segment of `replay`, truncates it after the last complete record, and syncs
    /// it.
    ///
    /// The records of the last commit are written again, because their fsync may have failed before
    /// the restart. Syncing alone would not help: after a failed fsync, the kernel marks the pages
    /// as clean although they never reached the disk.
    pub(super) fn resume(replay: &Replay, segment_bytes: u64) -> io::Result<Self> {
        let SegmentReader { path, next_offset: end_offset, .. } = &replay.segment;
        let mut from = replay.batch_offset;
        let end_offset = *end_offset;
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        if replay.torn.is_some() {
            disk::set_len(&file, end_offset)?;
        }
        let mut piece = vec![0; PIECE_BYTES];
        while from < end_offset {
            let count = PIECE_BYTES.min((end_offset - from) as usize);
            file.read_exact_at(&mut piece[..count], from)?;
            disk::write_at(&file, &piece[..count], from)?;
            from += count as u64;
        }
        disk::sync_all(&file)?;
        Ok(Self { file, offset: end_offset, preallocated_end: end_offset, segment_bytes })
    }

    /// Returns whether `additional_bytes` fit after `pending` buffered bytes. An empty segment
    /// accepts any length.
    pub(super) fn has_capacity(&self, pending: u64, additional_bytes: u64) -> bool {
        let end = self.offset + pending;
        end == FILE_HEADER_BYTES as u64 || end + additional_bytes <= self.segment_bytes
    }

    /// Appends bytes. After an error this writer must be dropped.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.offset + bytes.len() as u64;
        if end > self.preallocated_end {
            let capacity_left = self.segment_bytes.saturating_sub(self.preallocated_end);
            let additional_bytes =
                PREALLOCATION_BYTES.min(capacity_left).max(end - self.preallocated_end);
            disk::preallocate(&self.file, self.preallocated_end, additional_bytes);
            self.preallocated_end += additional_bytes;
        }
        disk::write_at(&self.file, bytes, self.offset)?;
        self.offset = end;
        Ok(())
    }

    /// Makes written bytes durable. After an error this writer must be dropped.
    pub(super) fn sync(&self) -> io::Result<()> {
        disk::sync_data(&self.file)
    }
}

/// Writes the next manifest to a temporary file. `activate_manifest` puts it in place.
pub(super) fn write_new_manifest(dir: &Path, header: FileHeader) -> io::Result<()> {
    write_temporary(&manifest_path(dir), &header.encode(FileKind::Manifest)).map(drop)
}

/// Activates the new manifest. After an error, a crash may leave either the old or the new
/// manifest.
pub(super) fn activate_manifest(dir: &Path) -> io::Result<()> {
    let path = manifest_path(dir);
    disk::rename(&temporary_path(&path), &path)?;
    disk::sync_dir(dir)
}

/// Removes the files that `manifest` does not refer to: unfinished files, and segments of other
/// generations or with later numbers.
pub(super) fn remove_leftovers(dir: &Path, manifest: FileHeader) -> io::Result<()> {
    remove_matching_files(dir, |name| match name {
        FileName::Segment(generation, number) => {
            generation != manifest.generation || number > manifest.number
        }
        FileName::Unfinished => true,
        FileName::Other => false,
    })
}

/// Removes the segments of a generation, and unfinished files.
pub(super) fn remove_generation(dir: &Path, removed_generation: u64) -> io::Result<()> {
    remove_matching_files(dir, |name| match name {
        FileName::Segment(generation, _) => generation == removed_generation,
        FileName::Unfinished => true,
        FileName::Other => false,
    })
}

fn remove_matching_files(dir: &Path, should_remove: impl Fn(FileName) -> bool) -> io::Result<()> {
    for (path, name) in list_files(dir)? {
        if should_remove(name) {
            disk::remove(&path)?;
        }
    }
    Ok(())
}

/// Writes `bytes` durably to the temporary file of `path`.
fn write_temporary(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let file = disk::create(&temporary_path(path))?;
    disk::write_at(&file, bytes, 0)?;
    disk::sync_all(&file)?;
    Ok(file)
}

/// How much space is preallocated at a time: enough for a thousand small commits, but not too much
/// for a small tmpfs.
const PREALLOCATION_BYTES: u64 = 4 << 20;
/// The buffer size for rewriting the records of the last commit.
const PIECE_BYTES: usize = 1 << 20;
