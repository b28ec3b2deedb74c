//! Chooses between two attempts at a task when a lost child reconnects. The attempt that has run
//! longer continues.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::task::Checkpoint;
use muster_proto::wire::HeldAttempt;
use muster_proto::{AttemptId, AttemptNo, LinkId, Span, TaskId, Time};

use crate::DurableState;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::{LiveTasks, TaskStage};
use crate::attempts::results::ReportedRun;

/// The attempts at each open task that were cancelled on a link. A foreman may list one again before
/// it has read that, and never reports it.
#[derive(Debug, Default)]
pub(crate) struct RefusedAttempts(BTreeMap<TaskId, BTreeSet<(LinkId, AttemptNo)>>);

impl RefusedAttempts {
    pub fn add(&mut self, link: LinkId, attempt: AttemptId) {
        let refused = self.0.entry(attempt.key.task).or_default();
        refused.insert((link, attempt.attempt_no));
    }

    pub fn contains(&self, link: LinkId, attempt: AttemptId) -> bool {
        let refused = self.0.get(&attempt.key.task);
        refused.is_some_and(|it| it.contains(&(link, attempt.attempt_no)))
    }

    /// Forgets a task that has its outcome.
    pub fn remove(&mut self, task: TaskId) {
        self.0.remove(&task);
    }
}

/// Whether an attempt that has no lease is to take the place of the leased one.
pub(crate) fn has_come_further(
    now: Time,
    state: &DurableState,
    leases: &Leases,
    held: &HeldAttempt,
) -> bool {
    let task = held.attempt.key.task;
    let Some((attempt_no, child)) = leases.tasks.lease_of(task) else {
        return false;
    };
    // Its worker has moved from a lost foreman to another.
    let has_moved =
        attempt_no == held.attempt.attempt_no && leases.children.link_of(child).is_none();
    let is_ahead = has_moved || held.run_time > run_time(now, state, &leases.tasks, task);
    is_ahead && held.run_time > Span::ZERO && !leases.stopping.contains(task)
}

/// Whether the snapshot of an attempt without a lease is ahead of what its task has otherwise.
pub(crate) fn has_later_checkpoint(
    now: Time,
    state: &DurableState,
    tasks: &LiveTasks,
    run: &ReportedRun,
) -> bool {
    let is_later = |saved: &Checkpoint| saved.run_time > run_time(now, state, tasks, run.task());
    run.ran.is_interrupted() && run.ran.checkpoint().is_some_and(is_later)
}

/// Returns the most run time that a task can have: that of its checkpoint, and of its lease.
fn run_time(now: Time, state: &DurableState, tasks: &LiveTasks, task: TaskId) -> Span {
    match tasks.get(task) {
        Some(live) if matches!(live.stage, TaskStage::Leased { .. }) => live.clock.read(now),
        Some(_) | None => state.saved_time(task),
    }
}
