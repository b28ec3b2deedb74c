//! Failed tasks, kept with their files so that they can run again.
//!
//! They are a part of the durable state: the same events give the same tasks.

use std::collections::BTreeMap;

use muster_proto::TaskId;
use muster_proto::limits::FAILED_TASKS_MAX;

use crate::state::OpenTask;

/// Failed tasks that can run again, and the new numbers of those that did.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FailedTasks {
    tasks: BTreeMap<TaskId, OpenTask>,
    retried: BTreeMap<TaskId, TaskId>,
}

impl FailedTasks {
    /// Returns the number of tasks that can run again.
    pub fn len(&self) -> usize {
        self.tasks.len()
    }

    /// Whether none can run again.
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// The numbers of those that can run again, in order.
    pub fn iter(&self) -> impl Iterator<Item = (TaskId, &OpenTask)> {
        self.tasks.iter().map(|(task, open)| (*task, open))
    }

    /// Whether a task can run again.
    pub fn contains(&self, task: TaskId) -> bool {
        self.tasks.contains_key(&task)
    }

    /// The tasks that were submitted again, with their new numbers.
    pub(crate) fn retried(&self) -> impl Iterator<Item = (TaskId, TaskId)> {
        self.retried.iter().map(|(task, new)| (*task, *new))
    }

    /// Returns a task that can run again.
    pub(crate) fn get(&self, task: TaskId) -> Option<&OpenTask> {
        self.tasks.get(&task)
    }

    /// Those from `first` to `last` that were submitted again.
    pub(crate) fn retried_in(&self, first: TaskId, last: TaskId) -> impl Iterator<Item = TaskId> {
        let retried = self.retried.range(first..).map(|(task, _)| *task);
        retried.take_while(move |task| *task <= last)
    }

    /// The new number of a task that was submitted again.
    pub fn retried_as(&self, task: TaskId) -> Option<TaskId> {
        self.retried.get(&task).copied()
    }

    /// Adds a failed task. Beyond a limit, the oldest one is returned, which cannot run again any more.
    #[must_use]
    pub(crate) fn add(&mut self, task: TaskId, failed: OpenTask) -> Option<OpenTask> {
        self.tasks.insert(task, failed);
        let is_full = self.tasks.len() > FAILED_TASKS_MAX;
        let (_, oldest) = is_full.then(|| self.tasks.pop_first())??;
        Some(oldest)
    }

    /// Removes a task that runs again as `new`, or that is not kept any more.
    pub(crate) fn take(&mut self, task: TaskId, new: Option<TaskId>) -> Option<OpenTask> {
        if let Some(new) = new {
            self.retried.insert(task, new);
            if self.retried.len() > FAILED_TASKS_MAX {
                self.retried.pop_first();
            }
        }
        self.tasks.remove(&task)
    }
}
