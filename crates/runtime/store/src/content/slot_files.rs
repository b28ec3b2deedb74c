//! Lets a slot supervisor, the process that runs a worker's tasks, read small inputs and return
//! small outputs without creating a store file for each.
//!
//! The worker owns the store, and packs small files into segments. The worker tells the supervisor
//! where the inputs are in those segments. The supervisor returns the outputs in a message.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;

use muster_proto::Digest;
use muster_proto::limits::SMALL_FILE_BYTES_MAX;
use muster_proto::sync::Locked as _;

use super::segment_format::{Access, EntryLocation, digest_of, list_segments, open_segment, scan};
use super::{ContentError, ContentStore, SourceFile};

#[derive(Debug, Default)]
pub(super) struct SlotFiles {
    inputs: BTreeMap<Digest, EntryLocation>,
    outputs: BTreeMap<Digest, Vec<u8>>,
    /// The remaining memory budget for outputs.
    free_bytes: u64,
}

impl ContentStore {
    /// Makes an attempt's small inputs readable, and lets [`adopt`](Self::adopt) keep up to
    /// `output_bytes_max` of small outputs in memory.
    pub fn begin_attempt(&self, inputs: &[(Digest, EntryLocation)], output_bytes_max: u64) {
        *self.slot_files.locked() = SlotFiles {
            inputs: inputs.iter().copied().collect(),
            outputs: BTreeMap::new(),
            free_bytes: output_bytes_max,
        };
    }

    /// Takes the outputs that were kept in memory. The caller must send them to the store's owner.
    pub fn end_attempt(&self) -> Vec<(Digest, Vec<u8>)> {
        std::mem::take(&mut *self.slot_files.locked()).outputs.into_iter().collect()
    }

    /// Reads an output into memory, and returns its digest. Returns `None` if the output is not
    /// small or exceeds the memory budget. The caller then stores it as a file.
    pub(super) fn keep_output_in_memory(
        &self,
        source: &SourceFile,
    ) -> Result<Option<Digest>, ContentError> {
        let mut slot = self.slot_files.locked();
        let bytes = source.stamp.size;
        if bytes > SMALL_FILE_BYTES_MAX || bytes >= slot.free_bytes {
            return Ok(None);
        }
        let mut contents = vec![0; bytes as usize];
        (&source.file)
            .read_exact(&mut contents)
            .map_err(|error| source.read_error(error.into()))?;
        let digest = digest_of(&contents);
        slot.free_bytes -= bytes;
        slot.outputs.insert(digest, contents);
        Ok(Some(digest))
    }
}

impl SlotFiles {
    pub(super) fn read(&mut self, root: &Path, digest: Digest) -> io::Result<Option<Vec<u8>>> {
        if let Some(contents) = self.outputs.get(&digest) {
            return Ok(Some(contents.clone()));
        }
        let Some(mut last_searched) = self.inputs.get(&digest).map(|location| location.segment)
        else {
            return Ok(None);
        };
        loop {
            let location = self.inputs[&digest];
            if let Some(file) = open_segment(root, location.segment, Access::Read)?
                && let Some(contents) = location.read(&file, digest)?
            {
                return Ok(Some(contents));
            }
            // A compaction has probably moved the entry, so search the newest segments. Entries
            // only move to newer segments, so searching from old to new cannot miss an entry that
            // moves again.
            let numbers = list_segments(root)?;
            let newest = numbers.iter().rev().take(SEARCHED_SEGMENTS_MAX);
            let Some(&next) = newest.filter(|number| **number > last_searched).min() else {
                return Ok(None);
            };
            last_searched = next;
            if let Some(file) = open_segment(root, next, Access::Read)? {
                for (digest, new_location) in scan(&file, next)?.entries {
                    self.inputs.entry(digest).and_modify(|location| *location = new_location);
                }
            }
        }
    }
}

/// The maximum number of segments to search for a moved entry. If an input is not found, the worker
/// fetches it again.
const SEARCHED_SEGMENTS_MAX: usize = 8;
