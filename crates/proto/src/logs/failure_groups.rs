//! Groups the failed tasks in an event log by error message. Also counts the repaired tasks: failed
//! tasks whose retry succeeded.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::task_record::{TaskRecord, TaskState};
use crate::TaskId;
use crate::task_set::TaskSet;

/// A project's failed tasks, grouped by error message.
#[derive(Clone, Debug, Default)]
pub struct FailureGroups {
    groups: BTreeMap<String, Group>,
    /// Maps a failed task to the task that retries it.
    retries: BTreeMap<TaskId, TaskId>,
    succeeded: TaskSet,
}

#[derive(Clone, Debug)]
struct Group {
    count: u64,
    tasks: TaskSet,
    first: TaskRecord,
}

impl FailureGroups {
    /// Adds a task that has ended. If there are already `GROUPS_MAX` groups, a new group replaces
    /// the smallest group.
    pub fn add_ended(&mut self, record: &TaskRecord) {
        if record.state == TaskState::Done {
            self.add_success(record.task);
        }
        if record.state != TaskState::Failed {
            return;
        }
        self.succeeded.remove(record.task);
        let pattern = record.failure_pattern();
        if self.groups.len() == GROUPS_MAX && !self.groups.contains_key(&pattern) {
            let smallest = self.groups.values().map(|group| (group.count, group.first.task)).min();
            self.groups.retain(|_, group| Some((group.count, group.first.task)) != smallest);
        }
        let group = self.groups.entry(pattern).or_insert_with(|| Group {
            count: 0,
            tasks: TaskSet::default(),
            first: record.clone(),
        });
        group.count += 1;
        group.tasks.insert(record.task);
    }

    /// Adds a task that has succeeded.
    pub fn add_success(&mut self, task: TaskId) {
        // Successes matter only as retries, so skip them until the first failure has been seen.
        if !self.groups.is_empty() {
            self.succeeded.insert(task);
        }
    }

    /// Records retries, given as pairs of the failed task and the task that retries it.
    pub fn add_retries(&mut self, tasks: &[(TaskId, TaskId)]) {
        self.retries.extend(tasks.iter().copied());
    }

    /// Returns each group's number of tasks, and the record of its first task. The record's
    /// `repaired` field is set to the group's number of repaired tasks. The groups with the most
    /// unrepaired tasks come first.
    pub fn largest(&self) -> Vec<(u64, TaskRecord)> {
        let mut repaired = TaskSet::default();
        // Go from newest to oldest, because a retry can itself be retried. If task 1 was retried as
        // 5, and 5 as 9, the success of 9 first repairs 5, which then repairs 1.
        for (failed, retry) in self.retries.iter().rev() {
            if self.succeeded.contains(*retry) || repaired.contains(*retry) {
                repaired.insert(*failed);
            }
        }
        let mut groups = Vec::from_iter(self.groups.values().map(|group| {
            let repaired_ranges = group.tasks.ranges().flat_map(|range| repaired.present_in(range));
            let repaired = repaired_ranges.map(|(first, last)| last.0 - first.0 + 1).sum();
            (group.count, TaskRecord { repaired, ..group.first.clone() })
        }));
        groups.sort_by_key(|(count, first)| (Reverse(count - first.repaired), first.task));
        groups
    }
}

const GROUPS_MAX: usize = 200;
