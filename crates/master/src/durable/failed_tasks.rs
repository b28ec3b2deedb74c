//! Keeps failed tasks, and cancelled tasks that have a checkpoint, with their files so that they
//! can be retried.
//!
//! These tasks are part of the durable state, so replaying the journal restores them.

use std::collections::BTreeMap;

use muster_proto::TaskId;
use muster_proto::limits::{FAILED_BYTES_MAX, FAILED_TASKS_MIN, UNSUCCESSFUL_RANGES_MAX};
use muster_proto::wire::QueueSize;

use crate::durable::state::OpenTask;

/// Failed tasks that can be retried, and the new numbers of retried tasks.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FailedTasks {
    tasks: BTreeMap<TaskId, OpenTask>,
    /// The estimated total size of the task bodies, in bytes.
    body_bytes: u64,
    /// For each task whose outputs a retry will need as inputs, how many failed tasks await those
    /// outputs.
    awaited: BTreeMap<TaskId, u32>,
    /// Maps old task numbers to the numbers of their retries. Consecutive numbers share one entry.
    /// For example, if tasks 5 to 7 were retried as 20 to 22, the key 5 maps to
    /// `RetriedRange { new: 20, count: 3 }`.
    retried: BTreeMap<u64, RetriedRange>,
}

/// `count` consecutive tasks whose retries also have consecutive numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RetriedRange {
    new: u64,
    count: u64,
}

impl FailedTasks {
    pub fn len(&self) -> usize {
        self.tasks.len()
    }

    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Iterates over the tasks that can be retried, in order.
    pub fn iter(&self) -> impl Iterator<Item = (TaskId, &OpenTask)> {
        self.tasks.iter().map(|(task, failed_task)| (*task, failed_task))
    }

    pub fn contains(&self, task: TaskId) -> bool {
        self.tasks.contains_key(&task)
    }

    pub(crate) fn get(&self, task: TaskId) -> Option<&OpenTask> {
        self.tasks.get(&task)
    }

    /// Returns the tasks in `first..=last` that can be retried.
    pub(crate) fn kept_in(&self, first: TaskId, last: TaskId) -> impl Iterator<Item = TaskId> {
        self.tasks.range(first..=last).map(|(task, _)| *task)
    }

    /// Returns the tasks whose outputs a retry will need.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = TaskId> {
        self.awaited.keys().copied()
    }

    /// Returns the old and new number of each retried task.
    pub(crate) fn retried(&self) -> impl Iterator<Item = (TaskId, TaskId)> {
        self.retried.iter().flat_map(|(first, range)| {
            (0..range.count).map(move |n| (TaskId(first + n), TaskId(range.new + n)))
        })
    }

    /// Returns the tasks in `first..=last` that were retried.
    pub(crate) fn retried_in(&self, first: TaskId, last: TaskId) -> impl Iterator<Item = TaskId> {
        let from = self.range_of(first.0).map_or(first.0, |(from, _)| from);
        let ranges = self.retried.range(from..);
        let tasks = ranges.flat_map(move |(from, range)| first.0.max(*from)..from + range.count);
        tasks.map(TaskId).take_while(move |task| *task <= last)
    }

    /// Returns the number under which `task` was retried, if it was.
    pub fn retried_as(&self, task: TaskId) -> Option<TaskId> {
        let (first, range) = self.range_of(task.0)?;
        Some(TaskId(range.new + (task.0 - first)))
    }

    /// Adds a failed task. If the size limit is exceeded, evicts and returns the oldest task.
    #[must_use]
    pub(crate) fn add(&mut self, task: TaskId, failed: OpenTask) -> Option<OpenTask> {
        self.body_bytes += failed.body.weight() as u64;
        for producer in producers(&failed) {
            *self.awaited.entry(producer).or_default() += 1;
        }
        self.tasks.insert(task, failed);
        let size = QueueSize::of(self.tasks.len() as u64, self.body_bytes);
        let is_full = self.tasks.len() > FAILED_TASKS_MIN && size.bytes > FAILED_BYTES_MAX;
        let oldest = self.tasks.keys().next().filter(|_| is_full)?;
        self.take(*oldest, None)
    }

    /// Removes a task. If `new` is given, records that the task is retried under that number.
    pub(crate) fn take(&mut self, task: TaskId, new: Option<TaskId>) -> Option<OpenTask> {
        if let Some(new) = new {
            self.record_retry(task.0, new.0);
        }
        let failed = self.tasks.remove(&task)?;
        self.body_bytes -= failed.body.weight() as u64;
        for producer in producers(&failed) {
            self.awaited.entry(producer).and_modify(|count| *count -= 1);
            if self.awaited.get(&producer) == Some(&0) {
                self.awaited.remove(&producer);
            }
        }
        Some(failed)
    }

    /// Returns the retried range that contains `task`, with the range's first old number.
    fn range_of(&self, task: u64) -> Option<(u64, RetriedRange)> {
        let (first, range) = self.retried.range(..=task).next_back()?;
        (task - first < range.count).then_some((*first, *range))
    }

    /// Records that `task` is retried as `new`, splitting and merging ranges as needed.
    fn record_retry(&mut self, task: u64, new: u64) {
        // If `task` was retried before, cut it out of its old range.
        if let Some((first, range)) = self.range_of(task) {
            let offset = task - first;
            let tail =
                RetriedRange { new: range.new + offset + 1, count: range.count - offset - 1 };
            self.retried.insert(first, RetriedRange { count: offset, ..range });
            self.retried.extend((tail.count > 0).then_some((task + 1, tail)));
        }
        self.retried.insert(task, RetriedRange { new, count: 1 });
        self.merge_at(task.saturating_add(1));
        self.merge_at(task);
        if self.retried.len() > UNSUCCESSFUL_RANGES_MAX {
            self.retried.pop_first();
        }
    }

    /// Merges the range that begins at `task` into the previous range, if the two are contiguous.
    fn merge_at(&mut self, task: u64) {
        let next = self.retried.get(&task).copied();
        if let Some((next, (first, range))) = next.zip(self.retried.range_mut(..task).next_back())
            && (first + range.count, range.new + range.count) == (task, next.new)
        {
            range.count += next.count;
            self.retried.remove(&task);
        }
    }
}

/// Returns the tasks whose outputs `task` still waits for.
fn producers(task: &OpenTask) -> impl Iterator<Item = TaskId> {
    let dependencies = task.body.dependencies.iter();
    dependencies.filter_map(|dependency| dependency.output().map(|_| dependency.last))
}

#[cfg(test)]
mod tests {
    use muster_proto::rng::Rng;

    use super::*;

    #[test]
    fn retried_ranges_match_a_per_task_map() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut failed = FailedTasks::default();
            let mut model = BTreeMap::new();
            for _ in 0..60 {
                let task = 1 + rng.below(30);
                // The retry's number is 100 or 101 higher, so only some neighbouring tasks share a
                // range.
                let new = TaskId(task + 100 + rng.below(2));
                let task = TaskId(task);
                failed.take(task, Some(new));
                model.insert(task, new);
            }
            assert_eq!(BTreeMap::from_iter(failed.retried()), model);
            let first = TaskId(rng.below(15));
            let last = TaskId(15 + rng.below(20));
            assert!(
                failed.retried_in(first, last).eq(model.range(first..=last).map(|entry| *entry.0))
            );
            assert_eq!(failed.retried_as(last), model.get(&last).copied());
            let mut in_order = FailedTasks::default();
            model.iter().for_each(|(task, new)| drop(in_order.take(*task, Some(*new))));
            assert_eq!(in_order, failed, "the ranges do not depend on insertion order");
        }
    }
}
