//! Decides whether a task or a class may run on a child, and if not, why.
//!
//! All parts of the scheduler use these checks, so that they agree with each other. Eligibility
//! does not depend on load: an eligible child may still have to finish other tasks first.

use std::num::NonZeroU32;

use muster_proto::TaskKey;
use muster_proto::fit::outlasts;

use super::child::Child;
use super::indices::{ChildIndex, TaskIndex};
use super::{ClassId, Scheduler};

/// Why a task may not run on a child. The rules are checked in this order, so a later variant means
/// that the child passed more of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ineligible {
    /// No worker of the child has the resources that the task requests.
    TooSmall,
    /// Every recent task on the child has failed.
    Quarantined,
    /// One of the following applies:
    ///
    /// - The child has refused the class.
    /// - The class's `--exclude` list names the child.
    /// - The class keeps failing on the child.
    Refused,
    /// A user or the site's operator keeps tasks away from the child.
    Drained,
    /// The child's batch job would end before the task.
    NoTime,
    /// The worker's batch job is about to be cancelled and replaced.
    Retiring,
    /// Scheduling on the child is paused, because the child is not connected.
    Paused,
    /// The files of this task did not fit the child's disk.
    DiskTooSmall,
    /// This task was moved after a failure, and another child is more likely to run it.
    BetterHostExists,
}

impl Scheduler {
    /// Checks whether `child` may run tasks of `class`. If `task` is given, also takes that task's
    /// earlier failures into account.
    pub(super) fn eligibility(
        &self,
        class: ClassId,
        task: Option<TaskIndex>,
        child: &Child,
    ) -> Result<(), Ineligible> {
        Err(if child.class_slots(class, &self.classes.get(class).spec.request) == 0 {
            Ineligible::TooSmall
        } else if child.health.is_quarantined() {
            Ineligible::Quarantined
        } else if child.excluded.contains(&class) {
            Ineligible::Refused
        } else if self.is_drained(class, child) {
            Ineligible::Drained
        } else if self.lacks_time(class, child) {
            Ineligible::NoTime
        } else if child.is_retiring {
            Ineligible::Retiring
        } else if child.is_paused {
            Ineligible::Paused
        } else if task.is_some_and(|task| self.is_too_large(task, child.index)) {
            Ineligible::DiskTooSmall
        } else if task.is_some_and(|task| self.prefers_other_host(task, child.index)) {
            Ineligible::BetterHostExists
        } else {
            return Ok(());
        })
    }

    /// Returns whether a child is eligible for a class.
    pub(super) fn could_run(&self, class: ClassId, child: &Child) -> bool {
        self.eligibility(class, None, child).is_ok()
    }

    /// Returns whether a child is eligible for one task.
    pub(super) fn could_run_task(&self, task: TaskIndex, child: ChildIndex) -> bool {
        let class = self.tasks.get(task).class;
        self.eligibility(class, Some(task), self.children.get(child)).is_ok()
    }

    /// Returns whether a task of the class can avoid a child, for example after failing there,
    /// because another child is eligible. `avoid` is the `offer_period_id` of the child to avoid.
    /// Costs O(children) if the answer is no.
    pub(super) fn can_avoid(&self, class: ClassId, avoid: NonZeroU32) -> bool {
        self.children
            .iter()
            .any(|child| child.offer_period_id != avoid && self.could_run(class, child))
    }

    /// Whether any child could run a task of the class. Costs O(children) if none can.
    pub(super) fn has_child_for(&self, class: ClassId) -> bool {
        self.children.iter().any(|child| self.could_run(class, child))
    }

    /// Whether a task is leased, or any child could run it. Costs O(children) if no child can.
    pub fn can_run(&self, key: TaskKey) -> bool {
        let task = self.tasks.find(key).map(|task| self.tasks.get(task));
        task.is_none_or(|task| task.state.child().is_some() || self.has_child_for(task.class))
    }

    fn is_drained(&self, class: ClassId, child: &Child) -> bool {
        !self.drains.is_empty() && {
            let end = self.now + self.run_time_bound(class).unwrap_or_default();
            self.drains.forbid(self.classes.get(class).spec.owner, self.now..=end, child)
        }
    }

    /// Returns whether the child's batch job would end before a task of the class finishes.
    ///
    /// The task's duration is taken to be its time limit, or else the recent run time of similar
    /// tasks. If the recent run time exceeds the job's entire lifetime, the task is tried anyway,
    /// because this task may be shorter than usual.
    fn lacks_time(&self, class: ClassId, child: &Child) -> bool {
        let Some((ends, lifetime)) = child.ends else {
            return false;
        };
        let class = self.classes.get(class);
        let typical_run_time = self.categories.get(class.category).run_times.recent();
        let time_left = ends.since(self.now);
        outlasts(class.spec.policy.wall_max, typical_run_time, time_left, lifetime)
            || (class.spec.time_need).is_some_and(|need| need.exceeds(time_left, lifetime))
    }
}
