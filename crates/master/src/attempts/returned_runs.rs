//! Decides between two attempts at a task when a child that was given up returns: the one that has
//! run longer goes on.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::outcome::RunResult;
use muster_proto::wire::HeldAttempt;
use muster_proto::{AttemptId, AttemptNo, LinkId, Span, TaskId, Time};
use muster_sched::ChildId;

use crate::attempts::leases::TaskStage;
use crate::views::history::TaskEvent;
use crate::{Effect, Master};

/// The attempts at each open task that were cancelled on a link. A foreman may list one again before
/// it has read that, and never reports it.
pub(crate) type RefusedAttempts = BTreeMap<TaskId, BTreeSet<(LinkId, AttemptNo)>>;

impl Master {
    /// Cancels an attempt, so that no later inventory on this link brings it back.
    pub(crate) fn refuse(&mut self, link: LinkId, attempt: AttemptId) {
        if self.state.open.contains_key(&attempt.key.task) {
            let refused = self.refused.entry(attempt.key.task).or_default();
            refused.insert((link, attempt.attempt_no));
        }
        self.outbox.cancel(link, attempt);
    }

    /// Whether an attempt was [refused](Master::refuse) on this link.
    pub(crate) fn is_refused(&self, link: LinkId, attempt: AttemptId) -> bool {
        let refused = self.refused.get(&attempt.key.task);
        refused.is_some_and(|it| it.contains(&(link, attempt.attempt_no)))
    }

    /// Whether an attempt that has no lease is to take the place of the leased one.
    pub(crate) fn has_come_further(&self, now: Time, held: &HeldAttempt) -> bool {
        let task = held.attempt.key.task;
        let Some(TaskStage::Leased { attempt_no, child }) =
            self.live_tasks.get(&task).map(|live| &live.stage)
        else {
            return false;
        };
        // Its worker has moved from a lost foreman to another.
        let has_moved =
            *attempt_no == held.attempt.attempt_no && self.children.link_of(*child).is_none();
        let has_come_further = has_moved || held.run_time > self.run_time(now, task);
        has_come_further && held.run_time > Span::ZERO && !self.cancellations.is_stopping(task)
    }

    /// Whether the snapshot of an attempt without a lease is ahead of what its task has otherwise.
    pub(crate) fn has_later_checkpoint(&self, now: Time, task: TaskId, ran: &RunResult) -> bool {
        ran.is_interrupted()
            && ran
                .checkpoint()
                .is_some_and(|it| it.run_time > self.run_time(now, task))
    }

    /// Cancels the leased attempt of a task, and leases the held one to `child`.
    pub(crate) fn switch_attempt(
        &mut self,
        now: Time,
        child: ChildId,
        held: &HeldAttempt,
        out: &mut Vec<Effect>,
    ) {
        let key = held.attempt.key;
        self.end_speculative_run(key.task);
        if let Some(holder) = self.sched.forget(key) {
            self.cancel_at(holder, key.task);
        }
        self.history
            .add(now, key.task, TaskEvent::Overtaken(held.attempt.attempt_no));
        self.adopt(now, child, held, out);
    }

    /// Returns the most run time that a task can have: that of its checkpoint, and of its lease.
    fn run_time(&self, now: Time, task: TaskId) -> Span {
        match self.live_tasks.get(&task) {
            Some(live) if matches!(live.stage, TaskStage::Leased { .. }) => live.clock.read(now),
            Some(_) | None => self
                .state
                .open
                .get(&task)
                .map_or(Span::ZERO, |open| open.body.saved_time()),
        }
    }
}
