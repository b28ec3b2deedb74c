//! Handles finished tasks. Every outcome goes through [`Master::record_outcomes`], which notifies
//! all parts of the master.

use std::collections::BTreeSet;

use muster_proto::batch::cut;
use muster_proto::outcome::{Loss, Outcome};
use muster_proto::{Digest, TaskId, Time};

use crate::attempts::Attempts;
use crate::attempts::checkpoints::finalize_checkpoint;
use crate::chains::recompute::mark_mixed_inputs;
use crate::users::cancellation::cancel_tasks;
use crate::{Effect, Master, MasterEvent};

impl Master {
    /// Records outcomes, and tells the users that watch the tasks.
    pub(super) fn record_outcomes(
        &mut self,
        now: Time,
        mut outcomes: Vec<Outcome>,
        out: &mut Vec<Effect>,
    ) {
        if outcomes.is_empty() {
            return;
        }
        // One frame may report two attempts at a task. Only the first outcome is accepted.
        let mut seen_tasks = BTreeSet::new();
        outcomes.retain(|outcome| seen_tasks.insert(outcome.task));
        // First record which outputs stay at sites. A site may lose such an output, so recording an
        // outcome also saves how to recompute it. That only works for outputs that are already
        // known to be at a site.
        self.record_site_outputs(out);
        let state = self.journal.state();
        mark_mixed_inputs(state, &mut outcomes);
        // Some of these tasks were rerun to recompute lost files. Look those files up now, because
        // recording an outcome removes the task's list of them.
        let recomputed =
            outcomes.iter().flat_map(|outcome| state.lineage.recomputed_by(outcome.task));
        let recomputed: Vec<Digest> = recomputed.copied().collect();
        // Split the outcomes into batches of limited size, with one journal record each.
        for outcomes in cut(outcomes, Outcome::weight) {
            for outcome in &outcomes {
                self.end_task(now, outcome, out);
            }
            // Mark an outcome as delivered at once if no user will collect it. That is the case if
            // the task came from the `sbatch` emulation, or was replaced by a new task with the
            // same idempotency key.
            let state = self.journal.state();
            let keys = &mut self.users.keys;
            let is_unwanted =
                |task: &TaskId| keys.take_replaced(*task) || state.batch_job(*task).is_some();
            let unwanted =
                Vec::from_iter(outcomes.iter().map(|outcome| outcome.task).filter(is_unwanted));
            self.journal.record(MasterEvent::Accounted(outcomes), out);
            self.record_delivery(now, unwanted, out);
        }
        // Requeue the tasks that wait for the recomputed files. If a recomputation failed, the
        // waiting tasks run anyway and find their input missing.
        for digest in recomputed {
            self.requeue_waiting(digest);
        }
    }

    /// Notifies all parts of the master of an outcome that is about to be recorded.
    fn end_task(&mut self, now: Time, outcome: &Outcome, out: &mut Vec<Effect>) {
        let task = outcome.task;
        self.attempts.end_task(now, self.journal.state(), outcome);
        self.chains.dependents.note_end(task);
        self.views.calling_tasks.last_progress = now;
        self.users.streams.add(outcome);
        self.users.watchers.add_outcome(task);
        if !outcome.is_done() {
            // The next tick checks whether this failure exceeds `--max-fails`.
            self.needs_tick |= self
                .state()
                .task_with_template(task)
                .is_some_and(|(template, _)| template.failure_limit.is_some());
            let has_checkpoint = finalize_checkpoint(&mut self.journal, task, out);
            if has_checkpoint || !outcome.is_cancelled() {
                self.users.failed_timers.add(now, task);
            }
        }
    }

    /// Records that the outcomes of `tasks` were delivered, and starts the expiry timers of the
    /// tasks' idempotency keys and cached outputs.
    pub(super) fn record_delivery(&mut self, now: Time, tasks: Vec<TaskId>, out: &mut Vec<Effect>) {
        if tasks.is_empty() {
            return;
        }
        self.journal.record(MasterEvent::Delivered(tasks.clone()), out);
        let state = self.journal.state();
        for task in tasks {
            if state.keys.get(task).is_some() {
                self.users.keys.add(now, task);
            }
            self.files.eviction.add(now, state, task);
        }
    }

    /// Ends a task's current attempt as lost, and fails the task if it has had too many losses.
    pub(super) fn lose_attempt(
        &mut self,
        now: Time,
        task: TaskId,
        loss: Loss,
        out: &mut Vec<Effect>,
    ) {
        let outcome = self.attempts.lose_attempt(now, &self.journal, task, loss, out);
        self.record_outcome_if_any(now, outcome, out);
    }

    pub(super) fn record_outcome_if_any(
        &mut self,
        now: Time,
        outcome: Option<Outcome>,
        out: &mut Vec<Effect>,
    ) {
        self.record_outcomes(now, Vec::from_iter(outcome), out);
    }

    pub(super) fn fail_too_large(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Attempts { leases, queues } = &mut self.attempts;
        let outcomes = queues.fail_too_large(now, self.journal.state(), leases);
        self.record_outcomes(now, outcomes, out);
    }

    /// Processes the next batch of tasks from the oldest cancellation request.
    pub(super) fn cancel_next_batch(&mut self, now: Time, out: &mut Vec<Effect>) {
        let state = self.journal.state();
        let leases = &mut self.attempts.leases;
        self.users.failure_limits.enforce(state, &mut self.users.cancellations);
        if let Some(tasks) = self.users.cancellations.take_next(now, state, leases) {
            self.cancel_tasks(now, &tasks, out);
            self.needs_tick = true;
        }
    }

    /// Stops waiting for a task that was told to exit, and cancels it, if its attempt was lost or
    /// the wait has timed out. Then answers the cancellation requests whose tasks all have
    /// outcomes.
    pub(super) fn finish_stopping(&mut self, now: Time, out: &mut Vec<Effect>) {
        let stopped = self.attempts.leases.take_stopped(now, self.journal.state());
        self.cancel_tasks(now, &stopped, out);
        let stopping = self.attempts.leases.stopping();
        let lsn = self.journal.last();
        self.users.cancellations.answer_finished(stopping, lsn, out);
    }

    /// Cancels tasks immediately, without waiting for them to exit.
    pub(super) fn cancel_tasks(&mut self, now: Time, tasks: &[TaskId], out: &mut Vec<Effect>) {
        let outcomes = cancel_tasks(now, self.journal.state(), &mut self.attempts.leases, tasks);
        self.record_outcomes(now, outcomes, out);
    }
}
