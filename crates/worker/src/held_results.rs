//! Holds a result back until it is clear that the batch system was not ending the job.
//!
//! A batch system signals the processes of a job one by one. A program that gets SIGTERM before its
//! worker may exit with any status, including 0, and leave a truncated result. So an attempt that
//! is told to stop during its hold counts as interrupted. Its slot is free during the hold.
//!
//! If a task with checkpoints exits by itself, the task runner takes a *provisional* snapshot. The
//! snapshot is used if the attempt turns out to be interrupted, and is dropped otherwise.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_proto::limits::RESULT_HOLD_MAX;
use muster_proto::machine::Deadline;
use muster_proto::outcome::{Failure, RunResult};
use muster_proto::{Span, TaskKey, Time};

use crate::Worker;
use crate::attempts::{AttemptStage, StopCause};

/// The attempts whose results are held back.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    /// Whether the worker runs inside a batch job.
    pub is_in_job: bool,
    /// The numbers of the signals on which the worker shuts down.
    pub shutdown_signals: Vec<i32>,
    ends: BTreeSet<(Time, TaskKey)>,
}

impl Holds {
    pub fn deadline(&self) -> Option<Deadline> {
        self.ends.first().map(|(at, _)| Deadline { at: *at, why: "a held result is reported" })
    }

    /// Returns how long to hold a result back, or `None` to report it at once.
    ///
    /// Outside a job, only a result with a sign of an interruption is held. The signal may then come
    /// from systemd, or from a host that shuts down.
    pub fn duration(&self, run_result: &RunResult) -> Option<Span> {
        let signal = match &run_result.result {
            // The worker itself has stopped the task, or the task has asked to be continued.
            Err(Failure::Cancelled | Failure::TimeLimit | Failure::Overlapped) => return None,
            Err(_) if run_result.is_interrupted() && run_result.interruption.is_some() => {
                return None;
            }
            Err(Failure::Signal(signal)) => Some(*signal),
            // A shell exits with 128 + N if its child was killed by signal N.
            Err(Failure::Exit(code)) => Some(code.saturating_sub(128)),
            Ok(()) | Err(_) => None,
        };
        if signal.is_some_and(|signal| self.shutdown_signals.contains(&signal)) {
            return Some(RESULT_HOLD_MAX);
        }
        let has_saved_state = run_result.interruption.is_some();
        (self.is_in_job || has_saved_state).then(|| run_result.measured.wall.min(RESULT_HOLD_MAX))
    }
}

impl Worker {
    /// Holds back the result of an attempt whose execution has ended.
    pub(crate) fn hold_result(&mut self, until: Time, key: TaskKey, run_result: Arc<RunResult>) {
        let Some(attempt) = self.attempts.get_mut(&key) else {
            return;
        };
        run_result.files().for_each(|file| self.cache.insert_pinned(file));
        attempt.stage = AttemptStage::Held { until, run_result };
        self.holds.ends.insert((until, key));
        if let Some(cause) = attempt.stop {
            self.interrupt_held(key, cause);
        }
    }

    /// Reports the results whose holds have ended.
    pub(crate) fn release_results(&mut self, now: Time) {
        while let Some(&(_, key)) = self.holds.ends.first().filter(|(until, _)| *until <= now)
            && let Some(mut run_result) = self.take_held(key)
        {
            if run_result.interruption.is_some() {
                Arc::make_mut(&mut run_result).interruption = None;
            }
            self.finish_attempt(key, run_result);
        }
    }

    /// Ends an attempt as interrupted if its result is being held. Returns whether it was.
    pub(crate) fn interrupt_held(&mut self, key: TaskKey, cause: StopCause) -> bool {
        let Some(mut run_result) = self.take_held(key) else {
            return false;
        };
        let result = Arc::make_mut(&mut run_result);
        if std::mem::replace(&mut result.result, Err(Failure::Cancelled)).is_ok() {
            // The outputs of a success differ from those that a stopped task returns.
            let saved = result.checkpoint().map(|checkpoint| checkpoint.returned_files());
            result.outputs = saved.unwrap_or_default();
            result.dropped_files.clear();
        }
        if let Some(attempt) = self.attempts.get_mut(&key) {
            attempt.stop = Some(cause);
        }
        self.finish_attempt(key, run_result);
        true
    }

    /// Ends the hold of an attempt, and returns its result. The files may be evicted at the next
    /// tick, unless the result is reported.
    pub(crate) fn take_held(&mut self, key: TaskKey) -> Option<Arc<RunResult>> {
        let attempt = self.attempts.get_mut(&key).filter(|attempt| attempt.is_held())?;
        let AttemptStage::Held { until, run_result } =
            std::mem::replace(&mut attempt.stage, AttemptStage::Waiting)
        else {
            return None;
        };
        self.holds.ends.remove(&(until, key));
        run_result.files().for_each(|file| self.cache.unpin(file.digest));
        Some(run_result)
    }
}
