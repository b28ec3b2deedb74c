//! Keeps a task's outputs for a while after they were delivered to the user, because the user may
//! then submit another task that reads them.
//!
//! Outputs are evicted when they expire, or oldest first when space is short. The exception is an
//! output that the retry of a failed task would read. It is *pinned*, and stays until no failed
//! task needs it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::limits::{
    BATCH_MAX, DISK_BLOCK_BYTES, OUTPUT_CACHE_AGE_MAX, OUTPUT_CACHE_BYTES, OUTPUT_CACHE_FILES_MAX,
};
use muster_proto::machine::Deadline;
use muster_proto::outcome::ReturnedFile;
use muster_proto::task::FileRef;
use muster_proto::{Digest, TaskId, Time};

use crate::attempts::arrivals::Arrivals;
use crate::files::full_disk::OwnDisk;
use crate::journal::MasterJournal;
use crate::{DurableState, Effect, MasterEvent};

/// The outputs of delivered tasks. This is part of the durable state.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct OutputCache {
    outputs: BTreeMap<TaskId, Vec<ReturnedFile>>,
    file_count: usize,
    pub bytes: u64,
}

/// The order in which cached outputs are evicted.
#[derive(Debug)]
pub(crate) struct CacheEviction {
    pub bytes_max: u64,
    /// The tasks in the order of their delivery, each with the time at which its outputs are
    /// evicted. `Time(0)` means immediately.
    due: VecDeque<(Time, TaskId)>,
    /// Tasks whose outputs are due for eviction, but are kept because a failed task needs them.
    pinned: BTreeSet<TaskId>,
    /// The number of files in the pinned outputs, which do not count against the limits.
    pinned_files: usize,
    /// The disk space of the pinned outputs.
    pinned_bytes: u64,
    /// Tasks with an output that was missing from the store at startup.
    incomplete: BTreeSet<TaskId>,
}

impl OutputCache {
    /// Returns the task with the lowest number.
    pub fn first_task(&self) -> Option<TaskId> {
        self.outputs.keys().next().copied()
    }

    pub fn get(&self, task: TaskId) -> Option<&[ReturnedFile]> {
        self.outputs.get(&task).map(Vec::as_slice)
    }

    pub fn iter(&self) -> impl Iterator<Item = (TaskId, &[ReturnedFile])> {
        self.outputs.iter().map(|(task, outputs)| (*task, &outputs[..]))
    }
}

impl CacheEviction {
    /// Restarts the expiry timers at startup. Outputs that are missing from the store expire
    /// immediately.
    pub fn of(
        now: Time,
        state: &DurableState,
        is_stored: impl Fn(Digest) -> bool,
    ) -> CacheEviction {
        let due = state.output_cache.iter().map(|(task, outputs)| {
            let is_complete = stored_files(outputs).all(|file| is_stored(file.digest));
            (if is_complete { now + OUTPUT_CACHE_AGE_MAX } else { Time(0) }, task)
        });
        let mut due: Vec<(Time, TaskId)> = due.collect();
        due.sort_unstable();
        CacheEviction {
            bytes_max: OUTPUT_CACHE_BYTES,
            incomplete: due
                .iter()
                .filter(|(at, _)| *at == Time(0))
                .map(|(_, task)| *task)
                .collect(),
            due: due.into(),
            pinned: BTreeSet::new(),
            pinned_files: 0,
            pinned_bytes: 0,
        }
    }

    /// Starts the expiry timer of a delivered task's outputs.
    pub fn add(&mut self, now: Time, state: &DurableState, task: TaskId) {
        match state.output_cache.get(task).map(disk_bytes) {
            // Evict oversized outputs first. Otherwise they would push out all others and then be
            // evicted too.
            Some(bytes) if bytes > self.bytes_max => self.due.push_front((Time(0), task)),
            Some(_) => self.due.push_back((now + OUTPUT_CACHE_AGE_MAX, task)),
            None => {}
        }
    }

    /// Unpins the outputs that no failed task needs any more.
    pub fn unpin(&mut self, state: &DurableState) {
        if self.pinned.is_empty() {
            return;
        }
        let needed_by_retries = state.needed_by_retries();
        let pinned = std::mem::take(&mut self.pinned).into_iter();
        let (needed, unneeded): (BTreeSet<_>, _) =
            pinned.partition(|task| needed_by_retries.contains(task));
        self.pinned = needed;
        for task in unneeded {
            let outputs = state.output_cache.get(task).unwrap_or_default();
            self.pinned_files = self.pinned_files.saturating_sub(outputs.len());
            self.pinned_bytes = self.pinned_bytes.saturating_sub(disk_bytes(outputs));
            self.due.push_front((Time(0), task));
        }
    }

    /// Evicts expired outputs, and then the oldest outputs until the cache is within its limits.
    /// Evicts all outputs if the disk has no space for results. Outputs that a retry would read are
    /// pinned instead of evicted.
    pub(super) fn evict(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        disk: &OwnDisk,
        arrivals: &Arrivals,
        out: &mut Vec<Effect>,
    ) {
        let is_disk_full = disk.is_full(now, arrivals);
        let state = journal.state();
        let cache = &state.output_cache;
        let mut files = cache.file_count.saturating_sub(self.pinned_files);
        let mut bytes = cache.bytes.saturating_sub(self.pinned_bytes);
        let mut evicted = Vec::new();
        let mut needed_by_retries = None;
        while let Some(&(at, task)) = self.due.front() {
            let is_over_limit = files > OUTPUT_CACHE_FILES_MAX
                || bytes > self.bytes_max.min(disk.cache_bytes_max());
            if now < at && !is_over_limit && !is_disk_full {
                break;
            }
            self.due.pop_front();
            let Some(outputs) = cache.get(task) else {
                continue;
            };
            files = files.saturating_sub(outputs.len());
            bytes = bytes.saturating_sub(disk_bytes(outputs));
            let needed_by_retries =
                needed_by_retries.get_or_insert_with(|| state.needed_by_retries());
            // Pin the outputs that a retry needs, unless some of their files are already missing.
            if !needed_by_retries.contains(&task) || self.incomplete.remove(&task) {
                evicted.push(task);
            } else if self.pinned.insert(task) {
                self.pinned_files += outputs.len();
                self.pinned_bytes += disk_bytes(outputs);
            }
        }
        for tasks in evicted.chunks(BATCH_MAX) {
            journal.record(MasterEvent::OutputsDropped(tasks.to_vec()), out);
        }
    }

    /// Returns the time at which the oldest outputs are evicted.
    pub fn deadline(&self) -> Option<Deadline> {
        self.due
            .front()
            .map(|(at, _)| Deadline { at: *at, why: "delivered outputs are not kept any longer" })
    }
}

impl DurableState {
    /// Caches the outputs of a delivered task, and references their files so that they are not
    /// deleted. Outputs that stayed at a site get no reference, because they have their own
    /// retention time.
    pub(crate) fn cache_outputs(&mut self, task: TaskId, outputs: &[ReturnedFile]) {
        let outputs = outputs.to_vec();
        if !outputs.is_empty() {
            stored_files(&outputs).for_each(|file| self.add_reference(file.digest));
            self.output_cache.file_count += outputs.len();
            self.output_cache.bytes += disk_bytes(&outputs);
            self.output_cache.outputs.insert(task, outputs);
        }
    }

    /// Drops the cached outputs of a task.
    pub(crate) fn drop_outputs(&mut self, task: TaskId) {
        if let Some(outputs) = self.output_cache.outputs.remove(&task) {
            stored_files(&outputs).for_each(|file| self.remove_reference(file.digest));
            self.output_cache.file_count -= outputs.len();
            self.output_cache.bytes -= disk_bytes(&outputs);
        }
    }

    /// Returns the tasks whose outputs the retries of failed tasks will read.
    fn needed_by_retries(&self) -> BTreeSet<TaskId> {
        self.failed.awaited().map(|task| self.latest_retry(task)).collect()
    }
}

/// Returns the outputs that are in the master's own store. The others stayed at a site, or were
/// written directly into a directory that the worker shares with the user (`direct_number`).
fn stored_files(outputs: &[ReturnedFile]) -> impl Iterator<Item = FileRef> {
    outputs
        .iter()
        .filter(|output| !output.location.is_at_site() && output.direct_number.is_none())
        .map(|output| output.file)
}

fn disk_bytes(outputs: &[ReturnedFile]) -> u64 {
    stored_files(outputs).map(|file| file.bytes.next_multiple_of(DISK_BLOCK_BYTES)).sum()
}
