//! Handles tasks whose files do not fit on the disk of a child. Such a task tries other children
//! without using up retries (guarantee W4). If no child is left, the task waits for
//! `LARGER_DISK_GRACE` in case a child with a larger disk joins, and then fails.

use std::collections::BTreeMap;

use muster_proto::limits::LARGER_DISK_GRACE;
use muster_proto::machine::Deadline;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind};
use muster_proto::{Span, TaskId, Time};
use muster_sched::Scheduler;

use crate::DurableState;
use crate::attempts::live_tasks::LiveTasks;
use crate::attempts::losses::outcome_without_site;

/// The unfinished tasks that were too large for at least one child.
#[derive(Debug, Default)]
pub(crate) struct TooLargeTasks {
    tasks: BTreeMap<TaskId, TooLarge>,
    next_check: Time,
}

#[derive(Debug)]
struct TooLarge {
    /// A lower bound on the size of the task's files.
    bytes: u64,
    /// When the task fails, unless a child that could run it appears first.
    fails_at: Time,
}

impl TooLargeTasks {
    /// Notes that a task was too large for a child.
    pub(super) fn add(&mut self, now: Time, task: TaskId, bytes: u64) {
        let bytes = self.tasks.get(&task).map_or(bytes, |entry| entry.bytes.max(bytes));
        let fails_at = now + LARGER_DISK_GRACE;
        self.tasks.insert(task, TooLarge { bytes, fails_at });
    }

    /// Fails the tasks whose wait for a larger disk has expired, and returns their outcomes.
    pub(super) fn take_failed(
        &mut self,
        now: Time,
        state: &DurableState,
        sched: &mut Scheduler,
        live_tasks: &mut LiveTasks,
    ) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        if self.tasks.is_empty() || now < self.next_check {
            return outcomes;
        }
        self.next_check = now + CHECK_INTERVAL;
        for (task, mut entry) in std::mem::take(&mut self.tasks) {
            let key = state.key(task);
            if sched.child_of(key).is_some() || sched.may_fit_another_disk(key) {
                entry.fails_at = now + LARGER_DISK_GRACE;
            }
            let is_open = state.open.contains_key(&task);
            if is_open && now < entry.fails_at {
                self.tasks.insert(task, entry);
                continue;
            }
            sched.forget_too_large(key);
            if is_open {
                sched.forget(key);
                let attempts = live_tasks.or_default(task).begun_attempts();
                let kind = OutcomeKind::GivenUp(Failure::NoRoom(entry.bytes));
                outcomes.push(outcome_without_site(task, kind, attempts));
            }
        }
        outcomes
    }

    /// Returns the disk space that a task needs, if a child has had too little for it.
    pub fn needed_bytes(&self, task: TaskId) -> Option<u64> {
        self.tasks.get(&task).map(|entry| entry.bytes)
    }

    pub fn deadline(&self) -> Option<Deadline> {
        (!self.tasks.is_empty())
            .then_some(Deadline { at: self.next_check, why: "a task may have no disk left to try" })
    }
}

/// The interval between checks for children that the oversized tasks have not tried.
const CHECK_INTERVAL: Span = Span::secs(1);
