//! Queries that help a master decide whether to lease a task ahead, that is, to send the task to a
//! site before its dependencies have finished. The scheduler itself does not track these leases,
//! because they occupy no slot.

use muster_proto::TaskKey;
use muster_proto::task::Algorithm;

use super::indices::ChildIndex;
use super::{ChildId, ChildKind, ClassId, Scheduler};

impl Scheduler {
    /// Returns whether `child` is a foreman that can currently be given work.
    pub fn takes_leases_ahead(&self, child: ChildId) -> bool {
        self.children.find(child).is_some_and(|index| {
            let child = self.children.get(index);
            child.kind == ChildKind::Foreman && child.is_placeable()
        })
    }

    /// Returns whether a child may start a task of this class without asking the master. All of the
    /// following must hold:
    ///
    /// - The task has no group limit and needs no project resources. Only the master can enforce
    ///   those limits.
    /// - The task's placement algorithm prefers no other child.
    /// - The child can run the task, and does not have slow CPUs.
    pub fn may_start_without_master(&self, class: ClassId, child: ChildId) -> bool {
        let spec = &self.classes.get(class).spec;
        self.children.find(child).is_some_and(|index| {
            let child = self.children.get(index);
            // Preference 0 is the user's first choice.
            let prefers_other = spec.policy.algorithm == Algorithm::PreferredHosts
                && !spec.policy.preferred.is_empty()
                && child.preference(&spec.policy.preferred) > 0;
            spec.group.is_none()
                && spec.project_resources.is_empty()
                && !prefers_other
                && (self.estimates.site_count < 2 || !self.has_slow_cpus(class, child.site_index))
                && (spec.policy.algorithm != Algorithm::FastestTime
                    || self.is_fastest(class, index))
                && self.could_run(class, child)
        })
    }

    /// Whether every other child that could run a class is known to be no faster than `child`.
    fn is_fastest(&self, class: ClassId, child: ChildIndex) -> bool {
        let child_run_time = self.run_time_at(class, child);
        let mut others = self
            .children
            .iter()
            .filter(|other| other.index != child && self.could_run(class, other));
        others.all(|other| {
            child_run_time.is_some() && self.run_time_at(class, other.index) >= child_run_time
        })
    }

    /// Returns the highest priority among the queued tasks that this child could run.
    pub fn waiting_priority(&self, child: ChildId) -> Option<i32> {
        let child = self.children.get(self.children.find(child)?);
        let ranks = self.order.open().iter().take(CLASSES_MAX);
        let waiting = ranks.filter(|rank| {
            self.blocking_limit(rank.class).is_none() && self.could_run(rank.class, child)
        });
        waiting.map(|rank| rank.priority.0).max()
    }

    /// Whether a child has more leases than it can run at once.
    pub fn is_oversubscribed(&self, child: ChildId) -> bool {
        let index = self.children.find(child);
        index.is_some_and(|index| self.children.get(index).prefetched_leases() > 0)
    }

    /// Whether any child could immediately start a task of the same class as `key`. Costs
    /// O(children).
    pub fn has_free_slot_for(&mut self, key: TaskKey) -> bool {
        let class = self.tasks.find(key).map(|task| self.tasks.get(task).class);
        class.is_some_and(|class| {
            let mut children = self.children.indices().into_iter();
            children
                .any(|child| self.startable_at(class, child) > 0 && !self.is_too_slow(class, child))
        })
    }
}

/// The maximum number of waiting classes that `waiting_priority` inspects.
const CLASSES_MAX: usize = 64;
