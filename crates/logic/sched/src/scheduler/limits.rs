//! Enforces the limits that a group of tasks shares: the number of concurrent attempts (`--jobs`),
//! and the interval between starts (`--delay`).
//!
//! Classes that share their limits form a [`LimitGroup`]. Each attempt goes through these steps,
//! including retries and speculative copies:
//!
//! 1. `blocking_limit` checks whether the group may have another attempt now.
//! 2. `count_attempt` is called when the task is leased to a child.
//! 3. `count_start` is called when the child reports that the task has started. The interval is
//!    measured from here, because a leased task may first wait for its files or for a slot.
//! 4. `count_end` is called when the lease ends.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::machine::Deadline;
use muster_proto::{Span, TaskKey, Time};

use super::class::{ClassSpec, LimitGroup};
use super::indices::{ChildIndex, TaskIndex};
use super::{ClassId, Scheduler, WaitReason};

/// The state of each group that has limits.
#[derive(Debug, Default)]
pub(super) struct Limits {
    groups: BTreeMap<LimitGroup, GroupState>,
    /// Tasks whose foreman may run a speculative copy. They count twice until their lease ends.
    speculation_permits: BTreeSet<TaskKey>,
    /// Leased tasks that `muster update` has moved to another group, each with its new group. Such
    /// a task counts against both its old and its new group.
    regrouped_tasks: BTreeMap<TaskKey, LimitGroup>,
}

#[derive(Debug, Default)]
struct GroupState {
    classes: BTreeSet<ClassId>,
    attempt_count: u32,
    /// The leased tasks whose start has not been reported yet, each with its child. There is
    /// usually at most one entry, but a child that reconnects with tasks may add more.
    unreported_starts: BTreeMap<TaskIndex, ChildIndex>,
    interval: Span,
    next_start: Time,
}

impl Limits {
    /// Adds a new class to its group.
    pub fn add_class(&mut self, class_id: ClassId, spec: &ClassSpec) {
        if let Some(group) = spec.group {
            let state = self.groups.entry(group).or_default();
            state.classes.insert(class_id);
            state.interval = spec.start_interval.unwrap_or_default();
        }
    }

    /// Removes a class from its group. An empty group is kept until its interval is over, because
    /// more of its tasks may arrive in a new class.
    pub fn remove_class(&mut self, now: Time, class_id: ClassId, spec: &ClassSpec) {
        if let Some(state) = self.state_mut(spec) {
            state.classes.remove(&class_id);
            self.groups.retain(|_, group| {
                !group.classes.is_empty() || group.attempt_count > 0 || now < group.next_start
            });
        }
    }

    /// Returns how many more attempts of a class may be leased.
    pub fn attempts_left(&self, spec: &ClassSpec) -> u32 {
        let attempts = spec.group.map_or(0, |group| self.groups[&group].attempt_count);
        spec.leased_max.map_or(u32::MAX, |limit| limit.saturating_sub(attempts))
    }

    /// Stops waiting for start reports from a child that cannot send them. Restarts the interval,
    /// because the tasks may be starting right now.
    pub fn forget_starts_at(&mut self, now: Time, child: ChildIndex) {
        for state in self.groups.values_mut() {
            let count_before = state.unreported_starts.len();
            state.unreported_starts.retain(|_, holder| *holder != child);
            if state.unreported_starts.len() < count_before {
                state.next_start = now + state.interval;
            }
        }
    }

    /// Stops counting a task against the group to which `muster update` moved the task.
    fn leave_new_group(&mut self, key: TaskKey) {
        if let Some(state) =
            self.regrouped_tasks.remove(&key).and_then(|group| self.groups.get_mut(&group))
        {
            state.attempt_count -= 1;
        }
    }

    fn state_mut(&mut self, spec: &ClassSpec) -> Option<&mut GroupState> {
        self.groups.get_mut(&spec.group?)
    }
}

impl Scheduler {
    /// Decides whether a foreman may start a speculative copy of a task. If the limits allow the
    /// copy, counts it as an attempt and returns true. The foreman then sends a start report, even
    /// if it ends up not starting the copy.
    pub fn permit_speculation(&mut self, key: TaskKey) -> bool {
        let Some(task) = self.tasks.find(key) else {
            return false;
        };
        let class = self.tasks.get(task).class;
        if self.limits.speculation_permits.contains(&key) || self.blocking_limit(class).is_some() {
            return false;
        }
        // A task without a group has no limit to count against.
        if let Some(child) = self.tasks.get(task).state.child()
            && self.classes.get(class).spec.group.is_some()
        {
            self.count_attempt(task, child);
            self.limits.speculation_permits.insert(key);
        }
        true
    }

    /// Counts a task's current lease against the `--jobs` limit of `class`, after an update has
    /// moved the task there.
    pub fn count_lease_in(&mut self, key: TaskKey, class: ClassId) {
        self.limits.leave_new_group(key);
        if let Some(task) = self.tasks.find(key).map(|task| self.tasks.get(task))
            && task.state.child().is_some()
            && let Some(group) = self.classes.get(class).spec.group
            && self.classes.get(task.class).spec.group != Some(group)
        {
            self.limits.regrouped_tasks.insert(key, group);
            self.limits.groups.entry(group).or_default().attempt_count += 1;
        }
    }

    /// Whether a task is waiting in a queue.
    pub fn is_queued(&self, key: TaskKey) -> bool {
        self.tasks.find(key).is_some() && self.child_of(key).is_none()
    }

    /// Returns the limit that keeps the next task of a class from starting.
    pub(super) fn blocking_limit(&self, class: ClassId) -> Option<WaitReason> {
        let spec = &self.classes.get(class).spec;
        self.blocking_group_limit(spec)
            .or_else(|| self.project_resources.blocking_limit(&spec.project_resources))
    }

    /// Like `blocking_limit`, but checks only the limits of the class's group.
    pub(super) fn blocking_group_limit(&self, spec: &ClassSpec) -> Option<WaitReason> {
        let state = &self.limits.groups[&spec.group?];
        if let Some(limit) = spec.leased_max.filter(|limit| state.attempt_count >= *limit) {
            return Some(WaitReason::AtLimit { most: limit });
        }
        // Also wait while a start report is pending, because the next interval begins only with
        // that report.
        (!state.unreported_starts.is_empty() || self.now < state.next_start)
            .then_some(WaitReason::Paced)
    }

    /// Counts a new lease.
    pub(super) fn count_attempt(&mut self, task: TaskIndex, child: ChildIndex) {
        let spec = &self.classes.get(self.tasks.get(task).class).spec;
        let Some(state) = self.limits.state_mut(spec) else {
            return;
        };
        state.attempt_count += 1;
        if let Some(interval) = spec.start_interval {
            state.next_start = self.now + interval;
            state.unreported_starts.insert(task, child);
        }
    }

    /// Restarts a group's interval when its pending start is reported.
    pub(super) fn count_start(&mut self, now: Time, task: TaskIndex) {
        let spec = &self.classes.get(self.tasks.get(task).class).spec;
        if let Some(state) = self.limits.state_mut(spec)
            && state.unreported_starts.remove(&task).is_some()
        {
            state.next_start = now + state.interval;
        }
    }

    /// Counts the end of a lease. If the task's start was never reported, counts the start now,
    /// because a short task's result may arrive before its start report.
    pub(super) fn count_end(&mut self, task: TaskIndex) {
        let entry = self.tasks.get(task);
        let key = entry.key;
        let spec = &self.classes.get(entry.class).spec;
        self.limits.leave_new_group(key);
        if spec.group.is_none() {
            return;
        }
        let attempts = 1 + u32::from(self.limits.speculation_permits.remove(&key));
        if let Some(state) = self.limits.state_mut(spec) {
            state.attempt_count -= attempts;
        }
        self.count_start(self.now, task);
    }

    /// Begins the interval of every group, as if one of its tasks started now. A restarted master
    /// needs this, because the time of the last start is not journaled.
    pub fn begin_intervals(&mut self, now: Time) {
        for state in self.limits.groups.values_mut() {
            state.next_start = state.next_start.max(now + state.interval);
        }
    }

    /// Returns the earliest time at which a task that waits for its group's interval may start.
    pub(super) fn pacing_deadline(&self) -> Option<Deadline> {
        let has_tasks = |class: &ClassId| self.classes.get(*class).queue.length > 0;
        // Skip groups with a pending start report, because that report wakes the scheduler anyway.
        let paced = self.limits.groups.values().filter(|state| {
            state.unreported_starts.is_empty()
                && self.now < state.next_start
                && state.classes.iter().any(has_tasks)
        });
        Some(Deadline {
            at: paced.map(|state| state.next_start).min()?,
            why: "the next task of a submit may start",
        })
    }
}
