//! Decides when an attempt with checkpoints is stopped, and how it is then reported.

use std::sync::Arc;

use muster_proto::limits::LEAVING_GRACE_MAX;
use muster_proto::machine::Output;
use muster_proto::outcome::{AttemptEnd, Failure, Loss, RunResult};
use muster_proto::wire::Vacate;
use muster_proto::{AttemptId, Span, Time};

use crate::attempts::{ActiveAttempt, AttemptStage, StopCause};
use crate::{CheckpointRun, Effect, RunnerCommand, Worker};

impl Worker {
    /// Returns the longest grace time of the runs that save their state when the worker leaves.
    pub fn saving_time(&self) -> Span {
        let running = self
            .attempts
            .values()
            .filter(|attempt| matches!(attempt.stage, AttemptStage::Running { .. }));
        let saving = running.filter(|attempt| attempt.template.checkpoint);
        saving
            .map(|attempt| attempt.template.grace_time())
            .max()
            .unwrap_or_default()
    }

    /// Vacates the attempts that the parent wants to run elsewhere.
    pub(crate) fn vacate_attempts(&mut self, frame: &Vacate, out: &mut Vec<Effect>) {
        for (task, attempt_no) in &frame.attempts {
            self.vacate(AttemptId::new(frame.master, *task, *attempt_no), out);
        }
    }

    /// Returns an attempt to the parent. A running one with checkpoints saves its state first.
    pub(crate) fn vacate(&mut self, id: AttemptId, out: &mut Vec<Effect>) {
        let attempt = self.attempts.get_mut(&id.key);
        let Some(attempt) = attempt.filter(|attempt| attempt.attempt_no == id.attempt_no) else {
            return;
        };
        if let (AttemptStage::Running { run }, true) = (&attempt.stage, attempt.template.checkpoint)
        {
            attempt.stop.get_or_insert(StopCause::Vacated);
            return out.push(Output::Local(RunnerCommand::Stop(*run)));
        }
        self.drop_attempt(id.key, out);
        self.report(id, AttemptEnd::Lost(Loss::Evicted));
    }

    /// Reports the result of a vacated attempt. Without a new checkpoint the attempt is lost,
    /// because its exit status and files may come from an interrupted program.
    pub(crate) fn report_vacated(&mut self, id: AttemptId, mut ran: Arc<RunResult>) {
        if ran.result.is_ok() || ran.result == Err(Failure::TimeLimit) {
            self.report_run(id, ran);
        } else if ran.checkpoint().is_some() {
            Arc::make_mut(&mut ran).result = Err(Failure::Cancelled);
            self.report_run(id, ran);
        } else {
            ran.files().for_each(|file| self.add_unneeded_file(file));
            self.report(id, AttemptEnd::Lost(Loss::Evicted));
        }
    }

    /// Returns how a run that starts now continues and is stopped, if its task has checkpoints.
    pub(crate) fn checkpoint_run(
        &self,
        now: Time,
        attempt: &ActiveAttempt,
    ) -> Option<Box<CheckpointRun>> {
        let template = &attempt.template;
        if !template.checkpoint {
            return None;
        }
        let previous = attempt.body.checkpoint().cloned().unwrap_or_default();
        let interval = template
            .checkpoint_interval
            .map(|configured| previous.next_interval(configured));
        // The whole grace time must fit before the end of the worker's job. A run that would be
        // shorter than its grace time is not stopped early, so the task is not stopped in a loop.
        // A batch job has nothing to save, and may finish in that time.
        let grace = template.grace_time();
        let left = self
            .config
            .ends
            .filter(|_| template.batch_job.is_none())
            .map(|ends| ends.since(now + grace));
        let before_end = left.filter(|left| *left >= grace && grace > LEAVING_GRACE_MAX);
        let stop_after = interval.into_iter().chain(before_end).min();
        Some(Box::new(CheckpointRun {
            previous,
            stop_after,
        }))
    }
}
