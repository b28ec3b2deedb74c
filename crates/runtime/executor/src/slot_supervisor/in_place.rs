//! Runs an in-place attempt, which uses the user's own directory instead of a sandbox. The attempt
//! first takes a claim. If two attempts overlap despite the claim, this is detected when the claim
//! ends.

use std::io;
use std::os::fd::AsFd;

use muster_proto::Span;
use rustix::fs::Mode;

use super::{LinkState, SlotSupervisor, full_disk};
use crate::in_place::claim::{AttemptClaim, ClaimEnd, OtherAttempt};
use crate::in_place::{self as user_directory, OutputStamps, UserDirectory};
use crate::message::{ExecutionSpec, ExitReason, FinishedExecution, InPlaceSpec, MissingReason};
use crate::running_program::{CHECK_INTERVAL, PeriodicWork, RunningProgram};
use crate::start_program::ProgramContext;

impl SlotSupervisor<'_> {
    /// Executes `execution` in the user's directory. Returns `None` if the worker has closed the
    /// link meanwhile.
    pub(super) fn execute_in_place(
        &mut self,
        execution: &ExecutionSpec,
        in_place: &InPlaceSpec,
        kernel_limits_memory: bool,
    ) -> io::Result<Option<FinishedExecution>> {
        let not_started =
            |reason| Ok(Some(FinishedExecution::not_started(execution.execution_id, reason)));
        let directory = UserDirectory::open(&in_place.place);
        let Some(directory) = directory.filter(|_| !in_place.lacks_variables) else {
            return not_started(ExitReason::NoDirectory);
        };
        let claim = match self.wait_for_claim(execution, in_place, &directory)? {
            Some(Ok(claim)) => claim,
            Some(Err(reason)) => return not_started(reason),
            None => return Ok(None),
        };
        let output_stamps = OutputStamps::record(directory.dir.as_fd(), execution);
        let context = ProgramContext {
            dir: directory.dir.as_fd(),
            umask: Mode::from_raw_mode(in_place.place.umask.into()),
            sandbox: None,
            software: None,
            has_own_mounts: false,
        };
        // Stay alive if the fork server (our parent) dies, to be able to kill the task.
        self.guard.arm()?;
        let checkpoint_before = self.begin_checkpointed_attempt(execution, context.dir);
        let start_time = self.clock.now();
        let (pid, checkpoint_before) = match checkpoint_before
            .and_then(|state| Ok((self.starter.start(execution, &context)?, state)))
        {
            Ok(started) => started,
            Err(reason) => return self.report_failed_start(execution, reason).map(Some),
        };
        let mut program = self.track_program(execution, pid, start_time, kernel_limits_memory);
        let mut periodic_work = PeriodicWork::Claim(claim);
        if let LinkState::Closed = self.wait_for_end(execution, &mut program, &mut periodic_work)? {
            return Ok(None);
        }
        if let PeriodicWork::Claim(claim) = &mut periodic_work {
            match claim.end() {
                ClaimEnd::Exclusive(heartbeat) => self.heartbeat = heartbeat,
                // Two attempts overlapped, and the other attempt reports no result either. Report a
                // cancellation, so that the task runs again.
                ClaimEnd::BothStopped if execution.checkpoint.is_none() => {
                    return self.streams.clear().and(not_started(ExitReason::Cancelled));
                }
                // Fail the task if the other attempt may already have reported its result. Also
                // fail a task with checkpoints, because it would resume from files that both
                // attempts wrote.
                ClaimEnd::BothStopped | ClaimEnd::OtherEnded => {
                    return self.streams.clear().and(not_started(ExitReason::Overlapped));
                }
            }
        }
        let checkpoint_action = self.choose_checkpoint_action(
            execution,
            &program,
            checkpoint_before.as_ref(),
            directory.dir.as_fd(),
        )?;
        let is_full = directory.is_full();
        let mut finished = self.build_result(execution, program, checkpoint_action)?;
        full_disk::fail_in_place_if_full(&mut finished, is_full);
        finished.lower_limits = user_directory::lower_limits(&in_place.place);
        finished.missing =
            output_stamps.find_missing(directory.dir.as_fd(), execution, &finished.reason);
        if execution
            .checkpoint
            .as_ref()
            .is_some_and(|checkpoint| checkpoint.previous.run_time > Span::ZERO)
        {
            // Accept unchanged outputs from a resumed task, because an earlier attempt may have
            // written them.
            finished.missing.retain(|output| output.reason != MissingReason::Unchanged);
        }
        Ok(Some(finished))
    }

    /// Takes the claim, waiting until no other attempt of the task is running. Returns `None` if
    /// the worker has closed the link, and `Some(Err(reason))` if the attempt must not start.
    fn wait_for_claim(
        &mut self,
        execution: &ExecutionSpec,
        in_place: &InPlaceSpec,
        directory: &UserDirectory,
    ) -> io::Result<Option<Result<AttemptClaim, ExitReason>>> {
        // No process runs yet. This placeholder only records a cancellation from the worker.
        let mut program = RunningProgram::new(0, self.clock, Span::ZERO);
        let mut other_attempt = OtherAttempt::default();
        let reason = loop {
            match AttemptClaim::take(
                directory,
                &in_place.task,
                self.clock.now(),
                &mut self.heartbeat,
                &mut other_attempt,
            ) {
                // A later attempt of the task has already started.
                Ok(Some(claim)) if claim.is_superseded(in_place.attempt_no) => {
                    break ExitReason::Cancelled;
                }
                Ok(Some(claim)) => return Ok(Some(Ok(claim))),
                Ok(None) => {}
                Err(error) => {
                    break ExitReason::CannotStart(error.raw_os_error().unwrap_or(libc::EIO));
                }
            }
            // Send earlier results now, because this wait can take a minute.
            self.flush()?;
            if self.wait_ready(CHECK_INTERVAL)?.has_message
                && let LinkState::Closed =
                    self.read_messages(Some((execution.execution_id, &mut program)))?
            {
                return Ok(None);
            }
            if let Some(reason) = program.stop.take().and_then(|stop| stop.reason) {
                break reason;
            }
        };
        Ok(Some(Err(reason)))
    }
}
