//! Keeps delivered outputs for a while, for tasks that are submitted after the user has waited.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::limits::{
    BATCH_MAX, DISK_BLOCK_BYTES, OUTPUT_CACHE_AGE_MAX, OUTPUT_CACHE_BYTES, OUTPUT_CACHE_FILES_MAX,
};
use muster_proto::machine::Deadline;
use muster_proto::outcome::ReturnedFile;
use muster_proto::task::FileRef;
use muster_proto::{Digest, TaskId, Time};

use crate::{DurableState, Effect, Master, MasterEvent};

/// The outputs of delivered tasks. A part of the durable state.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct OutputCache {
    outputs: BTreeMap<TaskId, Vec<ReturnedFile>>,
    files: usize,
    bytes: u64,
}

/// The order in which cached outputs are dropped.
#[derive(Debug)]
pub(crate) struct CacheEviction {
    pub bytes_max: u64,
    /// The tasks in the order of their delivery, with the time at which they are dropped.
    due: VecDeque<(Time, TaskId)>,
}

impl OutputCache {
    /// Returns the outputs of a task.
    pub fn get(&self, task: TaskId) -> Option<&[ReturnedFile]> {
        self.outputs.get(&task).map(Vec::as_slice)
    }

    /// Returns all tasks with their outputs.
    pub fn iter(&self) -> impl Iterator<Item = (TaskId, &[ReturnedFile])> {
        self.outputs
            .iter()
            .map(|(task, outputs)| (*task, &outputs[..]))
    }
}

impl CacheEviction {
    /// Starts the times of the outputs in a journal anew. Those that the store lacks are due at
    /// once: a release without this cache has deleted them.
    pub fn of(now: Time, state: &DurableState, stored: &[FileRef]) -> CacheEviction {
        let stored: BTreeSet<Digest> = stored.iter().map(|file| file.digest).collect();
        let due = state.output_cache.iter().map(|(task, outputs)| {
            let is_whole = stored_files(outputs).all(|file| stored.contains(&file.digest));
            (
                if is_whole {
                    now + OUTPUT_CACHE_AGE_MAX
                } else {
                    Time(0)
                },
                task,
            )
        });
        let mut due: Vec<(Time, TaskId)> = due.collect();
        due.sort_unstable();
        CacheEviction {
            bytes_max: OUTPUT_CACHE_BYTES,
            due: due.into(),
        }
    }

    /// Returns the time at which the oldest outputs are dropped.
    pub fn deadline(&self) -> Option<Deadline> {
        self.due.front().map(|(at, _)| Deadline {
            at: *at,
            why: "delivered outputs are not kept any longer",
        })
    }
}

impl DurableState {
    /// Keeps the outputs of a delivered task. Those at a site have a time of their own there.
    pub(crate) fn cache_outputs(&mut self, task: TaskId, outputs: &[ReturnedFile]) {
        let outputs: Vec<ReturnedFile> = outputs
            .iter()
            .filter(|it| it.location.is_kept())
            .cloned()
            .collect();
        if !outputs.is_empty() {
            stored_files(&outputs).for_each(|file| self.add_reference(file.digest));
            self.output_cache.files += outputs.len();
            self.output_cache.bytes += disk_bytes(&outputs);
            self.output_cache.outputs.insert(task, outputs);
        }
    }

    /// Drops the cached outputs of a task.
    pub(crate) fn drop_outputs(&mut self, task: TaskId) {
        if let Some(outputs) = self.output_cache.outputs.remove(&task) {
            stored_files(&outputs).for_each(|file| self.remove_reference(file.digest));
            self.output_cache.files -= outputs.len();
            self.output_cache.bytes -= disk_bytes(&outputs);
        }
    }
}

impl Master {
    /// Records that a user has these outcomes, and starts the time of their outputs.
    pub(crate) fn record_delivery(&mut self, now: Time, tasks: Vec<TaskId>, out: &mut Vec<Effect>) {
        self.record(MasterEvent::Delivered(tasks.clone()), out);
        for task in tasks {
            match self.state.output_cache.get(task).map(disk_bytes) {
                // It would push out all others, and then go too.
                Some(bytes) if bytes > self.eviction.bytes_max => {
                    self.eviction.due.push_front((Time(0), task))
                }
                Some(_) => self
                    .eviction
                    .due
                    .push_back((now + OUTPUT_CACHE_AGE_MAX, task)),
                None => {}
            }
        }
    }

    /// Drops the oldest outputs beyond the limits; all of them, if results have no room on the disk.
    pub(crate) fn evict_outputs(&mut self, now: Time, out: &mut Vec<Effect>) {
        let cache = &self.state.output_cache;
        let (mut files, mut bytes, mut dropped) = (cache.files, cache.bytes, Vec::new());
        while let Some(&(at, task)) = self.eviction.due.front() {
            let is_full = files > OUTPUT_CACHE_FILES_MAX
                || bytes > self.eviction.bytes_max
                || self.fetches.out_of_space_count() > 0;
            if now < at && !is_full {
                break;
            }
            self.eviction.due.pop_front();
            if let Some(outputs) = cache.get(task) {
                files = files.saturating_sub(outputs.len());
                bytes = bytes.saturating_sub(disk_bytes(outputs));
                dropped.push(task);
            }
        }
        for tasks in dropped.chunks(BATCH_MAX) {
            self.record(MasterEvent::OutputsDropped(tasks.to_vec()), out);
        }
    }
}

fn stored_files(outputs: &[ReturnedFile]) -> impl Iterator<Item = FileRef> {
    outputs
        .iter()
        .filter(|it| !it.location.is_at_site())
        .map(|output| output.file)
}

fn disk_bytes(outputs: &[ReturnedFile]) -> u64 {
    stored_files(outputs)
        .map(|file| file.bytes.next_multiple_of(DISK_BLOCK_BYTES))
        .sum()
}
