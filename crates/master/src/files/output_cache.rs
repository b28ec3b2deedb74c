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
    pub bytes: u64,
}

/// The order in which cached outputs are dropped.
#[derive(Debug)]
pub(crate) struct CacheEviction {
    pub bytes_max: u64,
    /// The tasks in the order of their delivery, with the time at which they are dropped.
    due: VecDeque<(Time, TaskId)>,
    /// Tasks whose outputs are past their time or the limits, and that a failed task needs.
    pinned: BTreeSet<TaskId>,
    /// The number of their files, and their bytes. They do not count against the limits.
    pinned_size: (usize, u64),
    /// Tasks of which the store lacked an output at the start.
    incomplete: BTreeSet<TaskId>,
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
            incomplete: due
                .iter()
                .filter(|it| it.0 == Time(0))
                .map(|it| it.1)
                .collect(),
            due: due.into(),
            pinned: BTreeSet::new(),
            pinned_size: (0, 0),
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

impl DurableState {
    /// Returns the tasks whose outputs the retries of failed tasks will read.
    fn awaited_by_failed(&self) -> BTreeSet<TaskId> {
        self.failed
            .awaited()
            .map(|task| self.newest(task))
            .collect()
    }
}

impl Master {
    /// Lets the pinned outputs go that no failed task needs any more.
    pub(crate) fn unpin_outputs(&mut self) {
        if self.eviction.pinned.is_empty() {
            return;
        }
        let (awaited, eviction) = (self.state.awaited_by_failed(), &mut self.eviction);
        let pinned = std::mem::take(&mut eviction.pinned).into_iter();
        let (needed, others): (BTreeSet<_>, _) = pinned.partition(|task| awaited.contains(task));
        eviction.pinned = needed;
        for task in others {
            let outputs = self.state.output_cache.get(task).unwrap_or_default();
            eviction.pinned_size.0 = eviction.pinned_size.0.saturating_sub(outputs.len());
            eviction.pinned_size.1 = eviction.pinned_size.1.saturating_sub(disk_bytes(outputs));
            eviction.due.push_front((Time(0), task));
        }
    }

    /// Records that a user has these outcomes, and starts the time of their outputs.
    pub(crate) fn record_delivery(&mut self, now: Time, tasks: Vec<TaskId>, out: &mut Vec<Effect>) {
        self.record(MasterEvent::Delivered(tasks.clone()), out);
        for task in tasks {
            if self.state.keys.get(task).is_some() {
                self.live_keys.add(now, task);
            }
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
    /// Those stay that a failed task has not received: its retry reads them.
    pub(crate) fn evict_outputs(&mut self, now: Time, out: &mut Vec<Effect>) {
        let has_no_room = self.is_disk_full(now);
        let (state, eviction) = (&self.state, &mut self.eviction);
        let cache = &state.output_cache;
        let mut files = cache.files.saturating_sub(eviction.pinned_size.0);
        let mut bytes = cache.bytes.saturating_sub(eviction.pinned_size.1);
        let (mut dropped, mut awaited) = (Vec::new(), None);
        while let Some(&(at, task)) = eviction.due.front() {
            let is_full = files > OUTPUT_CACHE_FILES_MAX
                || bytes > eviction.bytes_max.min(self.disk.cache_bytes_max);
            if now < at && !is_full && !has_no_room {
                break;
            }
            eviction.due.pop_front();
            let Some(outputs) = cache.get(task) else {
                continue;
            };
            files = files.saturating_sub(outputs.len());
            bytes = bytes.saturating_sub(disk_bytes(outputs));
            let awaited = awaited.get_or_insert_with(|| state.awaited_by_failed());
            if !awaited.contains(&task) || eviction.incomplete.remove(&task) {
                dropped.push(task);
            } else if eviction.pinned.insert(task) {
                eviction.pinned_size.0 += outputs.len();
                eviction.pinned_size.1 += disk_bytes(outputs);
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
