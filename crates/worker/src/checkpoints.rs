//! Decides when a checkpointing attempt is stopped, and how it is then reported. An attempt's
//! *grace time* is how long it gets to save its state.

use std::sync::Arc;

use muster_proto::limits::LEAVING_GRACE_MAX;
use muster_proto::machine::Output;
use muster_proto::outcome::{AttemptEnd, Failure, Loss, RunResult};
use muster_proto::wire::Vacate;
use muster_proto::{AttemptId, Span, Time};

use crate::attempts::{ActiveAttempt, AttemptStage, StopCause};
use crate::{CheckpointSettings, Effect, RunnerCommand, Worker};

impl Worker {
    /// Returns the longest grace time among the running attempts that save a checkpoint.
    pub fn longest_grace_time(&self) -> Span {
        let running = self
            .attempts
            .values()
            .filter(|attempt| matches!(attempt.stage, AttemptStage::Running { .. }));
        let checkpointing = running.filter(|attempt| attempt.template.checkpoint);
        checkpointing.map(|attempt| attempt.template.grace_time()).max().unwrap_or_default()
    }

    /// Vacates the attempts that the parent wants to run elsewhere.
    pub(crate) fn vacate_attempts(&mut self, frame: &Vacate, out: &mut Vec<Effect>) {
        for (task, attempt_no) in &frame.attempts {
            self.vacate(AttemptId::new(frame.master, *task, *attempt_no), out);
        }
    }

    /// Gives an attempt back to the parent. If it is running and uses checkpoints, it saves its
    /// state first.
    pub(crate) fn vacate(&mut self, id: AttemptId, out: &mut Vec<Effect>) {
        let attempt = self.attempts.get_mut(&id.key);
        let Some(attempt) = attempt.filter(|attempt| attempt.attempt_no == id.attempt_no) else {
            return;
        };
        if let (AttemptStage::Running { execution }, true) =
            (&attempt.stage, attempt.template.checkpoint)
        {
            attempt.stop.get_or_insert(StopCause::Vacated);
            return out.push(Output::Local(RunnerCommand::Stop(*execution)));
        }
        if !self.interrupt_held(id.key, StopCause::Vacated) {
            self.drop_attempt(id.key, out);
            self.report(id, AttemptEnd::Lost(Loss::Evicted));
        }
    }

    /// Reports the result of a vacated attempt. A success or an exceeded time limit is reported as
    /// usual. Any other failure may be due to the stop itself, so it is reported as `Cancelled` if
    /// there is a new checkpoint to continue from, and otherwise as a lost attempt.
    pub(crate) fn report_vacated(&mut self, id: AttemptId, mut run_result: Arc<RunResult>) {
        if run_result.result.is_ok() || run_result.result == Err(Failure::TimeLimit) {
            self.report_result(id, run_result);
        } else if run_result.checkpoint().is_some() {
            Arc::make_mut(&mut run_result).result = Err(Failure::Cancelled);
            self.report_result(id, run_result);
        } else {
            run_result.files().for_each(|file| self.add_unneeded_file(file));
            self.report(id, AttemptEnd::Lost(Loss::Evicted));
        }
    }

    /// Returns the checkpoint settings for an attempt that starts now: the checkpoint to resume
    /// from, and when to stop and save again. Returns `None` if the task does not use checkpoints.
    pub(crate) fn checkpoint_settings(
        &self,
        now: Time,
        attempt: &ActiveAttempt,
    ) -> Option<Box<CheckpointSettings>> {
        let template = &attempt.template;
        if !template.checkpoint {
            return None;
        }
        let previous = attempt.body.checkpoint().cloned().unwrap_or_default();
        let interval =
            template.checkpoint_interval.map(|configured| previous.next_interval(configured));
        // Stop the attempt one grace time before the worker exits, so that it can save its state.
        //
        // There is no early stop in three cases:
        // - The attempt would run for less than its grace time, so it would be stopped over and
        //   over.
        // - The task was submitted with `sbatch`. It has nothing to save and may still finish.
        // - The grace time is at most `LEAVING_GRACE_MAX`, which an exiting worker allows anyway.
        let grace = template.grace_time();
        let time_left = self
            .config
            .ends
            .filter(|_| template.batch_job.is_none())
            .map(|ends| ends.since(now + grace));
        let stop_before_exit =
            time_left.filter(|time_left| *time_left >= grace && grace > LEAVING_GRACE_MAX);
        let stop_after = interval.into_iter().chain(stop_before_exit).min();
        Some(Box::new(CheckpointSettings { previous, stop_after }))
    }
}
