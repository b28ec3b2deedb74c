//! Speculative execution: runs an unusually slow attempt a second time, on another child. The two
//! executions are the *original* and the *speculative execution*.
//!
//! Both executions have the same attempt number, and the first result is accepted. A task may
//! instead ask that slow attempts be aborted, which the `losses` module handles.
//!
//! An attempt whose result is being uploaded slowly gets a speculative execution too. The upload
//! continues until the speculative execution has succeeded.

use muster_bookkeeping::RunClock;
use muster_proto::outcome::Loss;
use muster_proto::wire::Speculate;
use muster_proto::{AttemptId, LinkId, TaskKey, Time};
use muster_sched::{ChildId, Placement};

use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;
use crate::attempts::results::ReportedResult;
use crate::attempts::variants::Variants;
use crate::journal::MasterJournal;
use crate::views::history::TaskEvent;
use crate::{DurableState, Effect};

impl Leases {
    /// Allows a foreman to start the speculative executions that it asks for, up to each submit's
    /// limit on speculation.
    pub fn permit_speculation(&mut self, state: &DurableState, link: LinkId, frame: &Speculate) {
        let child = self.children.child_at(link).filter(|_| frame.master == state.master);
        for (task, attempt_no) in &frame.attempts {
            let attempt = state.attempt(*task, *attempt_no);
            if child.is_some_and(|child| self.tasks.is_leased(attempt, child))
                && self.sched.permit_speculation(attempt.key)
            {
                self.outbox.speculate(link, attempt);
            }
        }
    }

    /// Assigns a speculative execution of a task's current attempt to a second child.
    pub fn assign_speculative_execution(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        variants: &Variants,
        placement: Placement,
        out: &mut Vec<Effect>,
    ) {
        let state = journal.state();
        let task = placement.key.task;
        let child = placement.child;
        let open_task = state.open.get(&task);
        // Do not speculate on a task whose predecessors are unfinished, because only their site has
        // its inputs.
        if state.is_dependent(task) || self.must_keep_result(state, placement.key) {
            self.sched.end_speculative_copy(placement.key);
            return;
        }
        if let (Some(task_state), Some(open_task)) = (self.tasks.get_mut(task), open_task)
            && let Some((attempt_no, _)) = task_state.stage.attempt()
        {
            task_state.speculative_clock = RunClock::start(now, open_task.body.saved_time());
            let assigned =
                self.build_assigned(variants, state.attempt(task, attempt_no), open_task);
            self.counts.add_lease();
            self.history.add(now, task, TaskEvent::SpeculativeRun(attempt_no, child));
            self.assign(journal, variants, child, vec![assigned], out);
        }
    }

    /// Returns whether the original execution is uploading a result that a speculative execution
    /// must not replace. This applies to a failure, and to a result that dependent tasks at the
    /// same site may already be using.
    fn must_keep_result(&self, state: &DurableState, key: TaskKey) -> bool {
        matches!(self.tasks.stage_of(key.task), Some(TaskStage::Arriving { result, .. })
            if result.ran.result.is_err() || state.successors_of(key.task).next().is_some())
    }

    /// Ends the losing execution when either the original or the speculative execution reports a
    /// result. The reporting child normally holds the lease afterwards.
    pub(super) fn end_other_execution(&mut self, state: &DurableState, reported: &ReportedResult) {
        let attempt = reported.attempt;
        let key = reported.attempt.key;
        let Some(speculative_child) = self.sched.speculative_child_of(key) else {
            return;
        };
        if self.tasks.is_leased(attempt, reported.child) {
            self.end_speculative_execution(key);
        } else if let Some((attempt_no, original_child)) =
            self.tasks.stage_of(key.task).and_then(TaskStage::attempt)
            && (attempt_no, speculative_child) == (attempt.attempt_no, reported.child)
        {
            // The speculative execution has reported. If the scheduler no longer has a child for
            // the original execution, that execution has already succeeded and is uploading its
            // result. Keep that result if the speculative execution failed, or if other tasks may
            // be using it.
            let original_succeeded = self.sched.child_of(key).is_none();
            if original_succeeded
                && (reported.ran.result.is_err() || self.must_keep_result(state, key))
            {
                return self.end_speculative_execution(key);
            }
            self.cancel_at(original_child, key);
            self.promote_speculative_execution(key);
        }
    }

    /// Moves the lease of a lost execution to the task's speculative execution. Returns `false` if
    /// the task has no speculative execution.
    pub(super) fn continue_with_speculative_execution(
        &mut self,
        now: Time,
        key: TaskKey,
        loss: Loss,
    ) -> bool {
        if self.sched.speculative_child_of(key).is_none() {
            return false;
        }
        self.sched.note_loss(now, key, loss);
        self.counts.add_loss(loss);
        if let Some((attempt_no, _)) = self.tasks.lease_of(key.task) {
            let event = TaskEvent::Lost(attempt_no, loss);
            self.history.add(now, key.task, event);
        }
        self.promote_speculative_execution(key);
        true
    }

    /// Ends the speculative execution of a task, if there is one.
    pub(super) fn end_speculative_execution(&mut self, key: TaskKey) {
        if let Some(child) = self.sched.end_speculative_copy(key) {
            self.cancel_at(child, key);
        }
    }

    /// Cancels the execution of a task's leased attempt at one child.
    pub(super) fn cancel_at(&mut self, child: ChildId, key: TaskKey) {
        if let Some(link) = self.children.link_of(child)
            && let Some((attempt_no, _)) =
                self.tasks.stage_of(key.task).and_then(TaskStage::attempt)
        {
            self.outbox.cancel(link, AttemptId { key, attempt_no });
        }
    }

    fn promote_speculative_execution(&mut self, key: TaskKey) {
        let speculative_child = self.sched.end_original_lease(key);
        if let Some(task_state) = self.tasks.get_mut(key.task)
            && let (Some(child), Some((attempt_no, _))) =
                (speculative_child, task_state.stage.attempt())
        {
            task_state.clock = task_state.speculative_clock;
            let old_stage =
                std::mem::replace(&mut task_state.stage, TaskStage::Leased { attempt_no, child });
            if let TaskStage::Arriving { result, .. } = old_stage {
                self.end_arrival(AttemptId { key, attempt_no }, &result);
            }
        }
    }
}
