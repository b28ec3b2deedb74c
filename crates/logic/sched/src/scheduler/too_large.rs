//! Retries a task elsewhere if its files do not fit on the disk of a child (guarantee W4).
//!
//! The size of a task's files is not known until the task runs. If they do not fit, the task tries
//! other children, each once and at most `DISKS_TRIED_MAX` in total. A child whose disk was too
//! small is not at fault, and continues to get other tasks.

use muster_proto::TaskKey;
use muster_proto::limits::DISKS_TRIED_MAX;

use super::Scheduler;
use super::eligibility::Ineligible;
use super::indices::{ChildIndex, TaskIndex};

impl Scheduler {
    /// Records that a task's files did not fit at its current child. The task avoids that child
    /// until [`Scheduler::forget_too_large`].
    pub fn note_too_large(&mut self, key: TaskKey) {
        let holder = self.child_of(key);
        self.too_small_disks.entry(key).or_default().extend(holder);
    }

    /// Lets a task go to any child again.
    pub fn forget_too_large(&mut self, key: TaskKey) {
        self.too_small_disks.remove(&key);
    }

    /// Returns whether an untried child could run the task, counting children that are temporarily
    /// quarantined. Returns `true` for an unknown task.
    pub fn may_fit_another_disk(&self, key: TaskKey) -> bool {
        let Some(task) = self.tasks.find(key) else {
            return true;
        };
        let class = self.tasks.get(task).class;
        self.children.iter().any(|child| {
            let could_run = matches!(
                self.eligibility(class, None, child),
                Ok(()) | Err(Ineligible::Quarantined)
            );
            could_run && !self.is_too_large(task, child.index)
        })
    }

    /// Whether a task is considered too large for a child, because it did not fit that child's disk
    /// or has already tried `DISKS_TRIED_MAX` disks.
    pub(super) fn is_too_large(&self, task: TaskIndex, child: ChildIndex) -> bool {
        let tried = self.too_small_disks.get(&self.tasks.get(task).key);
        tried.is_some_and(|children| {
            children.len() >= DISKS_TRIED_MAX || children.contains(&self.children.get(child).id)
        })
    }
}
