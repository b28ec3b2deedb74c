//! Prepares the packed environment or container image that a task requests with `--software`.
//!
//! Preparation may have to wait for another slot that is unpacking the same environment, or for the
//! environment's setup script, `conda-unpack`. The slot supervisor keeps handling messages
//! meanwhile, so the task can still be cancelled.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use muster_proto::Span;
use muster_proto::task::{Argv, InputFile};

use super::{LinkState, SlotSupervisor};
use crate::message::{ExecutionSpec, ExitReason};
use crate::place_inputs::staging_failure;
use crate::running_program::{PeriodicWork, RunningProgram};
use crate::software::{Preparation, Software, UnpackedEnvironment};
use crate::sys;

impl SlotSupervisor<'_> {
    /// Prepares the execution's software, if it has any. The inner error is the reason why the
    /// execution cannot start.
    pub(super) fn prepare_software(
        &mut self,
        execution: &ExecutionSpec,
    ) -> io::Result<Result<Option<Software>, ExitReason>> {
        let Some(input) = &execution.software else {
            return Ok(Ok(None));
        };
        loop {
            let step = match self.software.prepare(&self.store, input) {
                Ok(Preparation::Ready(software)) => return Ok(Ok(Some(software))),
                Ok(Preparation::Busy) => self.wait_for_other_slot(execution.execution_id)?,
                Ok(Preparation::Unpacked(environment)) => {
                    self.complete_environment(execution, input, environment)?
                }
                Err(reason) => Err(reason),
            };
            if let Err(reason) = step {
                return Ok(Err(reason));
            }
        }
    }

    fn wait_for_other_slot(&mut self, execution_id: u64) -> io::Result<Result<(), ExitReason>> {
        self.flush()?;
        if !self.wait_ready(LOCK_RETRY_INTERVAL)?.has_message {
            // Drain any SIGCHLD left from an earlier task, which would otherwise turn this wait
            // into a busy loop.
            sys::drain_signals(self.child_signals.as_fd());
            return Ok(Ok(()));
        }
        // No process runs yet. This placeholder only records a cancellation from the worker.
        let mut program = RunningProgram::new(0, self.clock, Span::ZERO);
        require_open(self.read_messages(Some((execution_id, &mut program)))?)?;
        Ok(program.stop.map_or(Ok(()), |_| Err(ExitReason::Cancelled)))
    }

    /// Runs the environment's `conda-unpack`, if it has one, and marks the environment as complete.
    /// `conda-unpack` relocates the environment: it rewrites embedded paths for the new directory.
    fn complete_environment(
        &mut self,
        execution: &ExecutionSpec,
        input: &InputFile,
        environment: UnpackedEnvironment,
    ) -> io::Result<Result<(), ExitReason>> {
        let to_exit_reason = |error| staging_failure(&input.name, &error);
        if !environment.needs_relocation() {
            return Ok(environment.mark_complete().map_err(to_exit_reason));
        }
        let search_path = execution
            .variables()
            .filter(|(name, _)| name == "PATH")
            .last()
            .map_or("/usr/bin:/bin", |(_, path)| path);
        let Some(python) = environment.find_python(search_path) else {
            return Ok(Err(ExitReason::NoInterpreter(
                "python (for conda-unpack of --software)".to_owned(),
            )));
        };
        // Stay alive if the fork server (our parent) dies, to be able to kill `conda-unpack`.
        self.guard.arm()?;
        let rules = execution.shared.file_access.as_deref();
        let pid =
            match environment.start_relocation(&python, search_path, rules, self.slot_dir.as_ref())
            {
                Ok(pid) => pid,
                Err(error) => return Ok(Err(to_exit_reason(error))),
            };
        // Supervise `conda-unpack` with default limits, because the task's time limit does not
        // cover staging.
        let default_spec = ExecutionSpec::new(execution.execution_id, Argv::default());
        let mut program = self.track_program(&default_spec, pid, self.clock.now(), false);
        require_open(self.wait_for_end(&default_spec, &mut program, &mut PeriodicWork::None)?)?;
        // Do not charge the IO of `conda-unpack` to the task.
        self.io_counter.take();
        Ok(match (program.stop.and_then(|stop| stop.reason), program.exit) {
            (Some(ExitReason::Stopped), _) => Err(ExitReason::Cancelled),
            (Some(reason), _) => Err(reason),
            (None, Some((Ok(0), _))) => environment.mark_complete().map_err(to_exit_reason),
            (None, _) => Err(to_exit_reason(environment.read_relocation_error())),
        })
    }
}

fn require_open(link: LinkState) -> io::Result<()> {
    match link {
        LinkState::Open => Ok(()),
        LinkState::Closed => Err(io::ErrorKind::BrokenPipe.into()),
    }
}

/// How often to retry locking an environment. This is short compared with the time to unpack one.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);
