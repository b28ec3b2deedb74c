//! Affinities: where an interrupted task should or should not run next. The next attempt prefers
//! the child that has the task's checkpoint, or avoids the child if the task was aborted there for
//! being too slow.

use std::collections::BTreeMap;

use muster_proto::{Span, TaskKey};

use super::child::Child;
use super::child_table::ChildRef;
use super::indices::{ChildIndex, TaskIndex};
use super::placement::SlotKind;
use super::task_table::SchedulingState;
use super::{ChildId, ClassId, Scheduler};

/// A task's preference for or against a child. It lasts until the task's next lease.
#[derive(Clone, Copy, Debug)]
pub(super) enum Affinity {
    /// The child has the task's checkpoint or inputs.
    Prefers(ChildId),
    /// The task was aborted on the child for being too slow.
    Avoids(ChildId),
}

impl Scheduler {
    /// Holds the slot of an interrupted attempt until [`Scheduler::interrupt`] is called. The
    /// attempt has stopped running, so it is no longer checked for being too slow.
    pub fn hold_slot(&mut self, key: TaskKey) {
        if let Some(task) = self.tasks.find(key)
            && let SchedulingState::Running { child, since } = self.tasks.get(task).state
        {
            self.unwatch(task);
            self.tasks.get_mut(task).state = SchedulingState::Leased { child, since };
        }
    }

    /// Ends the lease of a task that was interrupted after `run_time`, and sets the affinity for
    /// its next attempt.
    pub fn interrupt(&mut self, key: TaskKey, run_time: Span) {
        let Some(child) = self.child_of(key) else {
            return;
        };
        let affinity = if self.is_aborted(key) {
            self.remove(key);
            Affinity::Avoids(child)
        } else {
            self.complete(key, run_time);
            Affinity::Prefers(child)
        };
        self.set_affinity(key, affinity);
    }

    /// Makes the next lease of a task go to `child`, if the child has a free slot at that time.
    pub fn prefer(&mut self, key: TaskKey, child: ChildId) {
        self.set_affinity(key, Affinity::Prefers(child));
    }

    fn set_affinity(&mut self, key: TaskKey, affinity: Affinity) {
        self.affinities.insert(key, affinity);
        if self.affinities.len() > AFFINITIES_MAX {
            self.affinities.pop_first();
        }
    }

    /// Returns whether a task's attempt is being aborted for being too slow.
    pub fn is_aborted(&self, key: TaskKey) -> bool {
        let state = self.tasks.find(key).map(|task| self.tasks.get(task).state);
        matches!(state, Some(SchedulingState::Straggling { .. }))
    }

    /// Returns the tasks that a child is assumed to be running. The scheduler only counts how many
    /// tasks of each class are running, so it assumes that the oldest leases are the running ones.
    pub fn running_at(&self, child: ChildId) -> Vec<TaskKey> {
        let child = self.children.find(child).map(|index| self.children.get(index));
        let running = child.into_iter().flat_map(|child| self.running_leases(child));
        running.map(|task| self.tasks.get(task).key).collect()
    }

    /// Like [`Scheduler::running_at`], but returns indices into the task table.
    pub(super) fn running_leases(&self, child: &Child) -> Vec<TaskIndex> {
        let mut remaining_by_class: BTreeMap<ClassId, u32> = BTreeMap::new();
        let mut running = Vec::new();
        for task in self.tasks.iter(&child.leases) {
            let class = self.tasks.get(task).class;
            let remaining =
                remaining_by_class.entry(class).or_insert_with(|| child.running_count(class));
            running.extend((*remaining > 0).then_some(task));
            *remaining = remaining.saturating_sub(1);
        }
        running
    }

    /// Returns the child that an interrupted task should avoid.
    pub(super) fn avoided_child(&self, key: TaskKey) -> Option<ChildId> {
        match self.affinities.get(&key)? {
            Affinity::Avoids(child) => Some(*child),
            Affinity::Prefers(_) => None,
        }
    }

    /// Returns the child that a waiting task prefers, if the child has a free slot.
    pub(super) fn preferred_child(
        &mut self,
        class: ClassId,
        task: TaskIndex,
    ) -> Option<ChildIndex> {
        let Affinity::Prefers(child) = self.affinities.get(&self.tasks.get(task).key)? else {
            return None;
        };
        let index = self.children.find(*child)?;
        let joined = self.children.get(index).join_order;
        (self.could_run_task(task, index)
            && self.has_slot(class, ChildRef { joined, index }, SlotKind::Running))
        .then_some(index)
    }
}

/// The maximum number of affinities. If a task continues at another site, its old foreman is not
/// told and never leases it again, so without a bound the affinity would stay forever.
const AFFINITIES_MAX: usize = 65_536;
