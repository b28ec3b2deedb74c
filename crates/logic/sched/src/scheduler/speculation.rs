//! Speculative execution: starts a copy of a slow task on another child, and accepts the first
//! result.
//!
//! Internally, a speculative copy is a separate lease whose key is the task's key with the
//! [`COPY_BIT`] bit set. Callers always use the original key.

use muster_proto::{TaskId, TaskKey};

use super::indices::{ChildIndex, TaskIndex};
use super::task_table::SchedulingState;
use super::{ChildId, ChildKind, ClassId, Placement, Scheduler};

impl Scheduler {
    /// Starts a speculative copy of a task at another child with a free slot, if there is one.
    pub(super) fn start_speculative_copy(&mut self, task: TaskIndex) -> Option<Placement> {
        // A copy counts against limits, such as the maximum number of running tasks.
        if self.blocking_limit(self.tasks.get(task).class).is_some() {
            return None;
        }
        // Besides counting the other children with a free slot, this fills `self.candidates`.
        self.count_other_free_children(task, CHILDREN_SEARCHED_MAX);
        let free = self.candidates.iter().map(|child| child.index);
        // Prefer a worker, which is certain to start the copy. A foreman may have filled the slot
        // that it reported as free.
        let child_index =
            free.min_by_key(|child| self.children.get(*child).kind != ChildKind::Worker)?;
        let key = self.tasks.get(task).key;
        let class = self.tasks.get(task).class;
        Some(self.lease_copy(key, class, child_index))
    }

    /// Leases a copy of a task to a child. The original is either running or uploading its result.
    pub(super) fn lease_copy(
        &mut self,
        key: TaskKey,
        class: ClassId,
        child_index: ChildIndex,
    ) -> Placement {
        if let Some(task) = self.tasks.find(key) {
            // Stop watching the original for slowness, because another copy would hardly be faster.
            self.unwatch(task);
        }
        let state = SchedulingState::Leased { child: child_index, since: self.now };
        let copy = self.tasks.insert(copy_key(key), class, state);
        self.begin_lease(copy, child_index);
        self.speculated_tasks.insert(key);
        let child = self.children.get(child_index).id;
        Placement { key, child }
    }

    /// Starts a speculative copy after the master has permitted it, if the task is still running
    /// and has no copy.
    pub fn speculate(&mut self, key: TaskKey) -> Option<Placement> {
        let task = self.tasks.find(key).filter(|_| !self.speculated_tasks.contains(&key))?;
        let is_running = matches!(self.tasks.get(task).state, SchedulingState::Running { .. });
        is_running.then(|| self.start_speculative_copy(task)).flatten()
    }

    /// Notes that the speculative copy of a task has started.
    pub fn mark_copy_started(&mut self, now: muster_proto::Time, key: TaskKey) {
        if let Some(copy) = self.tasks.find(copy_key(key)) {
            self.count_start(now, copy);
        }
    }

    /// Returns the child that holds a task's speculative copy.
    pub fn speculative_child_of(&self, key: TaskKey) -> Option<ChildId> {
        // Fast path: usually no task has a speculative copy.
        let has_copy = !self.speculated_tasks.is_empty() && self.speculated_tasks.contains(&key);
        has_copy.then(|| self.child_of(copy_key(key))).flatten()
    }

    /// Removes the speculative copy of a task. Returns the child that had it.
    pub fn end_speculative_copy(&mut self, key: TaskKey) -> Option<ChildId> {
        let child = self.speculative_child_of(key)?;
        self.speculated_tasks.remove(&key);
        self.remove(copy_key(key));
        Some(child)
    }

    /// Removes a task's original lease, leaving only the speculative copy. Returns the child that
    /// has the copy.
    pub fn end_original_lease(&mut self, key: TaskKey) -> Option<ChildId> {
        let child = self.speculative_child_of(key)?;
        self.speculated_tasks.remove(&key);
        self.remove(key);
        if let Some(copy) = self.tasks.find(copy_key(key)) {
            self.tasks.rename(copy, key);
        }
        Some(child)
    }

    /// Removes the speculative copies that a child holds.
    pub fn end_speculative_copies_at(&mut self, child: ChildId) {
        let speculated_keys: Vec<TaskKey> = self.speculated_tasks.iter().copied().collect();
        for key in speculated_keys {
            if self.speculative_child_of(key) == Some(child) {
                self.end_speculative_copy(key);
            }
        }
    }

    /// Returns whether a lease is a speculative copy.
    pub(super) fn is_speculative_copy(&self, task: TaskIndex) -> bool {
        self.tasks.get(task).key.task.0 >= COPY_BIT
    }
}

fn copy_key(key: TaskKey) -> TaskKey {
    let task = TaskId(key.task.0 | COPY_BIT);
    TaskKey { task, ..key }
}

/// How many children with a free slot are considered when placing a copy.
const CHILDREN_SEARCHED_MAX: usize = 16;
/// The bit that marks the key of a speculative copy. Task ids count up from one and never reach
/// this value.
const COPY_BIT: u64 = 1 << 63;
