//! Chooses between two attempts at a task. When a child is lost, the master leases its task
//! elsewhere, but the child may reconnect with the old attempt still running. The attempt that has
//! run longer continues. The other is *refused*: cancelled, and never leased again.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::task::Checkpoint;
use muster_proto::wire::HeldAttempt;
use muster_proto::{AttemptId, AttemptNo, LinkId, Span, TaskId, Time};

use crate::DurableState;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::{LiveTasks, TaskStage};
use crate::attempts::results::ReportedResult;

/// The refused attempts of each unfinished task, each with the link on which its cancellation was
/// sent.
///
/// A foreman may list an attempt as running while the cancellation is still on its way. If the
/// master restored the lease, it would wait forever: the foreman then cancels the attempt and never
/// reports its end.
#[derive(Debug, Default)]
pub(crate) struct RefusedAttempts(BTreeMap<TaskId, BTreeSet<(LinkId, AttemptNo)>>);

impl RefusedAttempts {
    pub fn add(&mut self, link: LinkId, attempt: AttemptId) {
        let refused = self.0.entry(attempt.key.task).or_default();
        refused.insert((link, attempt.attempt_no));
    }

    pub fn contains(&self, link: LinkId, attempt: AttemptId) -> bool {
        let refused = self.0.get(&attempt.key.task);
        refused.is_some_and(|attempts| attempts.contains(&(link, attempt.attempt_no)))
    }

    /// Stops tracking a finished task.
    pub fn remove(&mut self, task: TaskId) {
        self.0.remove(&task);
    }
}

/// Returns whether `reported`, an attempt that a reconnected child still runs, should replace the
/// leased attempt.
pub(crate) fn should_replace_lease(
    now: Time,
    state: &DurableState,
    leases: &Leases,
    reported: &HeldAttempt,
) -> bool {
    let task = reported.attempt.key.task;
    let Some((attempt_no, child)) = leases.tasks.lease_of(task) else {
        return false;
    };
    // Another child reports the leased attempt, and the lease holder is disconnected. This means
    // that the attempt's worker has moved to another foreman.
    let has_moved =
        attempt_no == reported.attempt.attempt_no && leases.children.link_of(child).is_none();
    let is_preferred = has_moved || reported.run_time > run_time(now, state, &leases.tasks, task);
    is_preferred && reported.run_time > Span::ZERO && !leases.stopping.contains(task)
}

/// Returns whether `reported` has a later checkpoint: one that covers more run time than the task's
/// current attempt or stored checkpoint. `reported` is the result of an attempt that has lost its
/// lease.
pub(crate) fn has_later_checkpoint(
    now: Time,
    state: &DurableState,
    tasks: &LiveTasks,
    reported: &ReportedResult,
) -> bool {
    let is_later =
        |saved: &Checkpoint| saved.run_time > run_time(now, state, tasks, reported.task());
    reported.ran.is_interrupted() && reported.ran.checkpoint().is_some_and(is_later)
}

/// Returns an upper bound on a task's run time, from its lease or else its checkpoint.
fn run_time(now: Time, state: &DurableState, tasks: &LiveTasks, task: TaskId) -> Span {
    match tasks.get(task) {
        Some(live) if matches!(live.stage, TaskStage::Leased { .. }) => live.clock.read(now),
        Some(_) | None => state.saved_time(task),
    }
}
