//! Compacts segments. Compaction reclaims dead bytes, which belong to removed entries.
//!
//! A segment is emptied from its end: each step copies the last few live entries to the newest
//! segment, syncs them, and truncates the old segment. Small steps need very little free space.

use std::collections::BTreeMap;
use std::io;

use muster_proto::Digest;
use muster_proto::sync::Locked as _;

use super::{Appender, Segment, Segments};
use crate::content::directory::is_deleted;
use crate::content::segment_format::{EntryLocation, SEGMENT_BYTES, segment_path};
use crate::disk;
use crate::publish::Durability;

/// How urgently space is needed, which decides how much copying a compaction may cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionNeed {
    /// Used after each removal. Compacts a segment whose dead bytes exceed both its live bytes and
    /// half of `SEGMENT_BYTES`.
    Routine,
    /// Used every few seconds. Compacts a segment that has at least as many dead bytes as live
    /// bytes.
    Periodic,
    /// Used when the disk is short of space. Compacts any segment with dead bytes.
    Urgent,
}

impl Segments {
    /// Returns the segment whose compaction frees the most space, or `None` if no segment qualifies
    /// under `need`.
    pub(in crate::content) fn choose_for_compaction(&self, need: CompactionNeed) -> Option<u64> {
        let dead_bytes = |segment: &Segment| segment.bytes.saturating_sub(segment.live_bytes);
        let is_worthwhile = |segment: &Segment| match need {
            CompactionNeed::Routine => {
                dead_bytes(segment) > segment.live_bytes.max(SEGMENT_BYTES / 2)
            }
            // The segment's file was deleted or could not be synced, so its entries must move.
            _ if segment.is_broken => true,
            CompactionNeed::Periodic => dead_bytes(segment) >= segment.live_bytes,
            CompactionNeed::Urgent => dead_bytes(segment) > 0,
        };
        let index = self.index.locked();
        let candidates = (index.segments.iter()).filter(|(number, segment)| {
            is_worthwhile(segment) && !index.unread.contains_key(number)
        });
        // A segment without live entries comes first, because deleting it needs no free space.
        candidates
            .max_by_key(|(_, segment)| (segment.live_bytes == 0, dead_bytes(segment)))
            .map(|(number, _)| *number)
    }

    /// Marks open segments as broken if their files were deleted, for example by a scratch disk
    /// purge.
    pub(in crate::content) fn detect_deleted(&self) {
        let open_files = self.open_files.locked().clone();
        for (number, file) in open_files {
            if is_deleted(&file) {
                self.with_segment(number, |segment| segment.is_broken = true);
            }
        }
    }

    pub(in crate::content) fn compact(&self, number: u64, need: CompactionNeed) -> io::Result<()> {
        let step_bytes = if need == CompactionNeed::Urgent { SMALL_STEP_BYTES } else { STEP_BYTES };
        self.move_entries_and_delete(&mut self.appender.locked(), number, step_bytes)
    }

    /// Moves a segment's live entries to the newest segment, and deletes the old segment.
    pub(super) fn move_entries_and_delete(
        &self,
        appender: &mut Appender,
        number: u64,
        step_bytes: u64,
    ) -> io::Result<()> {
        if self.index.locked().unread.contains_key(&number) {
            return Err(io::Error::other("a segment cannot be read completely"));
        }
        if appender.number == number {
            appender.file = None;
        }
        let file = self.open(number)?;
        let mut live = self.live_entries(number);
        loop {
            // Cut off everything after the last live entry that has not been moved yet.
            let end = live.last().map_or(0, |(_, location)| location.end());
            match file.as_ref().map(|file| disk::set_len(file, end)) {
                Some(Err(error)) if error.kind() != io::ErrorKind::StaleNetworkFileHandle => {
                    return Err(error);
                }
                _ => self.with_segment(number, |segment| segment.bytes = end),
            }
            if live.is_empty() {
                break;
            }
            let mut step = Vec::new();
            let mut bytes = 0;
            while bytes < step_bytes
                && let Some((digest, location)) = live.pop()
            {
                bytes += location.entry_bytes();
                step.push((digest, location));
            }
            self.move_entries(appender, &step)?;
        }
        drop(file);
        self.index.locked().segments.remove(&number);
        self.open_files.locked().retain(|(open, _)| *open != number);
        // Ignore errors, because the file is empty and is deleted after the next start.
        disk::remove(&segment_path(&self.root, number)).ok();
        Ok(())
    }

    /// Returns a segment's live entries, ordered by their offsets.
    fn live_entries(&self, number: u64) -> Vec<(Digest, EntryLocation)> {
        let index = self.index.locked();
        let mut by_offset = BTreeMap::new();
        for digest in index.segments.get(&number).iter().flat_map(|segment| &segment.digests) {
            if let Some(location) = index.entries.get(digest)
                && location.segment == number
            {
                by_offset.insert(location.offset, (*digest, *location));
            }
        }
        by_offset.into_values().collect()
    }

    /// Copies entries, and updates the index once the copies are durable. Damaged entries are
    /// dropped.
    fn move_entries(
        &self,
        appender: &mut Appender,
        entries: &[(Digest, EntryLocation)],
    ) -> io::Result<()> {
        let mut intact = Vec::new();
        for &(digest, location) in entries {
            match self.read_at(digest, location)? {
                Some(contents) => intact.push((digest, contents)),
                None => drop(self.remove(digest)),
            }
        }
        let files =
            Vec::from_iter(intact.iter().map(|(digest, contents)| (*digest, &contents[..])));
        let mut rest = &files[..];
        while !rest.is_empty() {
            let locations = self.write_entries(appender, rest)?;
            if self.durability == Durability::Synced {
                self.sync_segment(appender.number)?;
            }
            let mut index = self.index.locked();
            for ((digest, _), location) in rest.iter().zip(&locations) {
                // Do not bring back an object that was removed during the copy.
                if index.entries.contains_key(digest) {
                    index.insert(*digest, *location);
                }
            }
            rest = &rest[locations.len()..];
        }
        Ok(())
    }
}

/// How many bytes are copied before each truncation.
const STEP_BYTES: u64 = 1 << 20;
/// The step size on a full disk. One step plus one entry fits into the space that a store reserves
/// for its journal.
pub(super) const SMALL_STEP_BYTES: u64 = 64 << 10;
