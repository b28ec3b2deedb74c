//! Handles attempts that end without a result, by requeuing the task or, after too many losses,
//! failing it.
//!
//! An attempt is lost if, for example, the child that holds it disconnects. If a child returns a
//! task without starting it, the master takes the task back and counts no loss.

use std::sync::Arc;

use muster_proto::limits::LOSSES_PER_TASK_MAX;
use muster_proto::outcome::{AttemptEnd, AttemptReport, Failure, Loss, Outcome, OutcomeKind};
use muster_proto::task::FileRef;
use muster_proto::{AttemptId, TaskId, Time};
use muster_sched::ChildId;

use crate::attempts::Attempts;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;
use crate::attempts::results::ReportedResult;
use crate::journal::MasterJournal;
use crate::views::history::TaskEvent;
use crate::{DurableState, Effect, LogEvent};

impl Attempts {
    /// Records the tasks that a foreman lost together with a worker, in order to detect tasks that
    /// crash their workers.
    pub fn note_lost_workers(
        &mut self,
        state: &DurableState,
        child: ChildId,
        reports: &[AttemptReport],
    ) {
        let tasks = &mut self.leases.tasks;
        let is_worker_loss = |report: &&AttemptReport| {
            matches!(report.end, AttemptEnd::Lost(Loss::LinkLost | Loss::Forgotten))
                && tasks.is_leased(state.attempt(report.task, report.attempt_no), child)
        };
        let lost = Vec::from_iter(reports.iter().filter(is_worker_loss).map(|report| report.task));
        self.queues.suspects.note_worker_death(tasks, lost);
    }

    /// Notes that a worker has ended abruptly while it had these tasks.
    pub fn note_worker_end(&mut self, held: impl IntoIterator<Item = TaskId>) {
        self.queues.suspects.note_worker_death(&mut self.leases.tasks, held);
    }

    /// Keeps a leased task away from a child whose disk is too small. The caller ends the attempt.
    pub fn note_too_large(&mut self, now: Time, child: ChildId, attempt: AttemptId, bytes: u64) {
        if self.leases.tasks.is_leased(attempt, child) {
            self.leases.sched.note_too_large(attempt.key);
            self.queues.too_large.add(now, attempt.key.task, bytes);
        }
    }

    /// Handles the report of a lost attempt. Returns the outcome if its task is given up.
    #[must_use]
    pub fn accept_loss(
        &mut self,
        now: Time,
        journal: &MasterJournal,
        child: ChildId,
        attempt: AttemptId,
        loss: Loss,
        out: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        let state = journal.state();
        let task = attempt.key.task;
        if self.leases.tasks.is_leased_ahead(attempt, child) {
            // The task was still waiting at the child for its predecessors.
            self.take_back_successor(now, state, task);
        } else if self.leases.tasks.is_leased(attempt, child)
            && !self.take_back(now, state, child, task, loss)
        {
            return self.lose_attempt(now, journal, task, loss, out);
        } else if self.leases.sched.speculative_child_of(attempt.key) == Some(child) {
            // Only the duplicate of a slow attempt was lost.
            self.leases.end_speculative_execution(attempt.key);
        }
        None
    }

    /// Ends a task's current attempt as lost, and requeues the task at its old position. After too
    /// many losses, returns a failed outcome instead.
    #[must_use]
    pub fn lose_attempt(
        &mut self,
        now: Time,
        journal: &MasterJournal,
        task: TaskId,
        loss: Loss,
        out: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        let state = journal.state();
        let leases = &mut self.leases;
        let key = state.key(task);
        if leases.continue_with_speculative_execution(now, key, loss) {
            return None;
        }
        // The child reports an aborted straggler as evicted, so restore the real cause.
        let is_aborted = loss == Loss::Evicted && leases.sched.is_aborted(key);
        let loss = if is_aborted { Loss::FastAbort } else { loss };
        let live = leases.tasks.get_mut(task)?;
        match live.stage {
            TaskStage::Ready => return None,
            TaskStage::Ahead { .. } => {
                self.take_back_successor(now, state, task);
                return None;
            }
            TaskStage::Leased { .. } | TaskStage::Arriving { .. } => {}
        }
        let stage = std::mem::take(&mut live.stage);
        live.losses += u32::from(loss.is_charged());
        let attempts = live.begun_attempts();
        // Give up on a task that was lost too often, or that evidently crashes its workers.
        let should_give_up = live.losses >= LOSSES_PER_TASK_MAX || live.worker_deaths.is_to_blame();
        let (attempt_no, child) = leases.end_stage(state, task, stage)?;
        if loss == Loss::NotServed {
            leases.sched.exclude(child, key);
            // The program never started, so count the attempt as returned.
            leases.tasks.or_default(task).returned += u32::from(attempt_no.epoch == state.epoch);
        }
        leases.sched.note_loss(now, key, loss);
        // Use `remove` instead of `forget`, so that the scheduler keeps the task's abort count.
        leases.sched.remove(key);
        // Do not count or log a retry for a task that is being cancelled.
        if !leases.stopping.contains(task) {
            leases.counts.add_loss(loss);
            let cause = loss.as_str();
            journal.log(LogEvent::Repeated { task, cause }, out);
        }
        leases.history.add(now, task, TaskEvent::Lost(attempt_no, loss));
        // Do not fail a task whose predecessors have no outcomes yet. The task ran on outputs that
        // the master has not accepted, and these may have caused the losses.
        if should_give_up && !state.is_dependent(task) {
            let kind = OutcomeKind::GivenUp(Failure::LostTooOften);
            return Some(outcome_without_site(task, kind, attempts));
        }
        self.queues.requeue(state, leases, task, Some(child));
        None
    }

    /// Aborts the attempt of a straggler. Returns the outcome if its task is given up.
    #[must_use]
    pub fn abort(
        &mut self,
        now: Time,
        journal: &MasterJournal,
        task: TaskId,
        out: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        let state = journal.state();
        let leases = &mut self.leases;
        let (attempt_no, child) = leases.tasks.lease_of(task)?;
        let link = leases.children.link_of(child)?;
        let attempt = state.attempt(task, attempt_no);
        let can_checkpoint =
            state.task_with_template(task).is_some_and(|(template, _)| template.checkpoint);
        if can_checkpoint {
            // Let the task save a checkpoint. The lease ends when the child reports back.
            leases.outbox.vacate(link, attempt);
            return None;
        }
        leases.outbox.cancel(link, attempt);
        let outcome = self.lose_attempt(now, journal, task, Loss::FastAbort, out);
        if let Some(live) = self.leases.tasks.get_mut(task) {
            live.closed_attempt = Some(attempt_no);
        }
        outcome
    }

    /// Requeues a task that a child gave back unstarted, for example because the master asked for
    /// it. Returns `false` if `loss` is a real loss instead.
    fn take_back(
        &mut self,
        now: Time,
        state: &DurableState,
        child: ChildId,
        task: TaskId,
        loss: Loss,
    ) -> bool {
        let key = state.key(task);
        let leases = &mut self.leases;
        let timer = &mut leases.recall_timer;
        if !timer.is_returned(child, key, loss, &leases.sched) {
            // The task was not recalled, or the child is shutting down. If the task has not
            // started, take it back like a successor that was waiting for its predecessors.
            if loss == Loss::Returned && leases.sched.speculative_child_of(key).is_none() {
                self.take_back_successor(now, state, task);
                return true;
            }
            return false;
        }
        if let Some(live) = leases.tasks.get_mut(task)
            && let TaskStage::Leased { attempt_no, .. } = std::mem::take(&mut live.stage)
        {
            // The counters were reset when the master last restarted, which began a new epoch.
            // There is nothing to undo for an attempt from an earlier epoch.
            let is_counted = attempt_no.epoch == state.epoch;
            live.returned += u32::from(is_counted);
            if is_counted {
                leases.counts.undo_lease();
            }
            leases.history.add(now, task, TaskEvent::Returned(attempt_no));
        }
        let avoid = leases.sched.take_back(key, child);
        self.queues.requeue(state, leases, task, avoid);
        true
    }
}

/// Ends an attempt that could not fetch the input `file`, which is an earlier task's output stored
/// at a site. The task stays out of the queues until the file is available.
pub(crate) fn suspend_for_output(
    now: Time,
    leases: &mut Leases,
    reported: &ReportedResult,
    file: FileRef,
) {
    let AttemptId { key, attempt_no } = reported.attempt;
    leases.sched.remove_file(reported.child, file);
    leases.sched.remove(key);
    leases.tasks.or_default(key.task).stage = TaskStage::Ready;
    leases.counts.add_loss(Loss::NotStaged);
    let event = TaskEvent::Lost(attempt_no, Loss::NotStaged);
    leases.history.add(now, key.task, event);
}

/// Builds an outcome that the master decided itself, without a result from a site.
pub(crate) fn outcome_without_site(task: TaskId, kind: OutcomeKind, attempts: u32) -> Outcome {
    Outcome { task, kind, attempts, site: Arc::default(), output_dir: None, mixed_input: None }
}
