//! The tasks of a queue that have not been sent to the master yet.
//!
//! Tasks normally leave this list quickly. If the master's disk is too small for all inputs, they
//! wait here and are submitted in groups as earlier tasks finish. Work therefore continues as long
//! as each task's own files fit (guarantee X11).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;

use muster_proto::Digest;
use muster_proto::task::FileRef;
use muster_proto::task_set::TaskSet;

use super::PendingTask;
use super::batches::unique_files;
use crate::submit::input_groups::{GroupedTasks, InputGroups};

/// The tasks that the application has submitted, but the master has not received.
#[derive(Debug, Default)]
pub(super) struct UnsentTasks {
    /// Tasks whose dependencies and idempotency keys have not been checked yet, oldest first.
    pub unchecked: VecDeque<PendingTask>,
    /// Checked tasks that wait for disk space at the master, by task number.
    pub waiting: BTreeMap<u64, PendingTask>,
    /// The tasks that must end before the next group of `waiting` is sent.
    pub awaited: TaskSet,
    /// Estimates how large a group's inputs may be to fit on the master's disk.
    pub groups: InputGroups,
    /// Whether the warning about the full disk has been printed.
    pub has_warned: bool,
}

/// What happens to a task when the master has no space for its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WhenFull {
    /// The task waits until earlier tasks have ended.
    Wait,
    /// The task fails. Used, for example, while an application flushes or closes its queue. It
    /// collects no results then, so space might never be freed.
    Fail,
}

impl UnsentTasks {
    /// Removes and returns the tasks with these numbers.
    pub fn remove(&mut self, numbers: &[u64]) -> Vec<PendingTask> {
        let waiting = numbers.iter().filter_map(|number| self.waiting.remove(number));
        let mut removed = Vec::from_iter(waiting);
        if !self.unchecked.is_empty() {
            let numbers = BTreeSet::from_iter(numbers);
            for task in std::mem::take(&mut self.unchecked) {
                if numbers.contains(&task.number) {
                    removed.push(task);
                } else {
                    self.unchecked.push_back(task);
                }
            }
        }
        removed
    }

    /// Removes and returns the first `count` waiting tasks.
    pub fn take_waiting(&mut self, count: usize) -> Vec<PendingTask> {
        let oldest_first = std::iter::from_fn(|| self.waiting.pop_first());
        oldest_first.take(count).map(|(_, task)| task).collect()
    }
}

impl GroupedTasks for BTreeMap<u64, PendingTask> {
    fn inputs(&self) -> impl Iterator<Item = impl Iterator<Item = FileRef>> {
        // Count the shared (`template`) files with every task, because these tasks need not all
        // share the same files.
        self.values()
            .map(|task| task.template.files().chain(task.body.files()).map(|input| input.file))
    }

    fn paths(&self, count: usize) -> Vec<(Digest, PathBuf)> {
        unique_files(self.values().take(count))
    }
}
