//! Waits for a task to exit, enforces its limits, and kills its remaining processes (survivors).
//!
//! Some tasks are calls to a function server. Such a task ends when the server answers.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use muster_proto::Span;
use muster_proto::limits::KILLED_PROCESSES_MAX;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, getpid};

use super::{LinkState, SlotSupervisor};
use crate::function_server::{CallState, EXIT_CODE_UNANSWERED, FunctionServer};
use crate::message::{ExecutionSpec, ExitReason};
use crate::running_program::{PeriodicWork, RunningProgram};
use crate::sys::{self, Reaped, WaitMode};
use crate::{pipelines, process_tree};

impl SlotSupervisor<'_> {
    /// Waits until the task has ended and all its processes are dead. A reusable function server is
    /// left running. Returns whether the link to the worker is still open.
    pub(super) fn wait_for_end(
        &mut self,
        execution: &ExecutionSpec,
        program: &mut RunningProgram,
        periodic_work: &mut PeriodicWork,
    ) -> io::Result<LinkState> {
        self.space_watch.begin_execution();
        let link_state = self.watch_program(execution, program, periodic_work)?;
        self.streams.copy_output()?;
        if self.space_watch.is_running_out() {
            self.measure_space();
        }
        if let (Some(_), Some((_, exit_time))) = (&program.stop, &mut program.exit) {
            // The task was told to stop, and its other processes may have taken longer to exit than
            // its main program. Count that time as run time too.
            *exit_time = self.clock.now();
        }
        self.disarm_if_childless()?;
        // If the supervisor has SIGTERM too, the program was interrupted, whatever its exit status.
        if execution.checkpoint.is_some()
            && program.stop_reason().is_none()
            && !program.requests_restart()
        {
            program.has_external_sigterm |= sys::take_pending_sigterm();
            if program.has_external_sigterm {
                program.stop(ExitReason::Stopped, Span::ZERO);
            }
        }
        Ok(link_state)
    }

    fn watch_program(
        &mut self,
        execution: &ExecutionSpec,
        program: &mut RunningProgram,
        periodic_work: &mut PeriodicWork,
    ) -> io::Result<LinkState> {
        loop {
            if self.space_watch.next_check <= self.clock.now() {
                self.measure_space();
            }
            let waited_from = self.clock.now();
            let ready = self.wait_ready(self.poll_timeout(program, execution))?;
            program.record_wait(waited_from);
            if self.flush_at.is_some_and(|due| due <= self.clock.now()) {
                self.flush()?;
            }
            if ready.is_server_ready && self.poll_server(program)? {
                return Ok(LinkState::Open);
            }
            if ready.has_exited_children && self.reap_children(execution, program)? {
                if execution.call.is_some() {
                    self.function_server = None;
                    program.fail_if_unanswered();
                }
                return Ok(LinkState::Open);
            }
            if ready.has_message
                && let LinkState::Closed =
                    self.read_messages(Some((execution.execution_id, program)))?
            {
                self.kill_survivors(None)?;
                return Ok(LinkState::Closed);
            }
            if ready.has_message {
                self.starter.publish_time_limit(execution, program.time_limit(execution));
            }
            if let Some(kill_at) = program.survivors_kill_at {
                if program.stop.is_none() && self.clock.now() < kill_at {
                    continue;
                }
                program.killed_processes =
                    process_tree::list_descendant_names(KILLED_PROCESSES_MAX)?;
                self.kill_survivors(Some(program))?;
                return Ok(LinkState::Open);
            }
            if program.stop.is_none() && program.time_left(execution) == Some(Duration::ZERO) {
                program.stop(ExitReason::TimedOut, program.grace);
            }
            if program.stop.is_none()
                && program.time_until_checkpoint(execution) == Some(Duration::ZERO)
            {
                program.stop(ExitReason::Stopped, program.grace);
            }
            if self.streams.has_filled_disk {
                program.stop(ExitReason::NoSpace, Span::ZERO);
            }
            if self.streams.exceed_limit(execution)? {
                program.stop(ExitReason::TooMuchOutput, Span::ZERO);
            }
            if let Some(reason) =
                program.usage_watch.check(&self.clock, &self.cgroup, &mut self.guard)
            {
                // There is no grace period, because other tasks on the host need the memory now.
                program.stop(reason, Span::ZERO);
            }
            if let Some(reason) = periodic_work.perform(&self.clock, &self.sandbox)? {
                let grace = program.grace_for_periodic_stop(&reason);
                program.stop(reason, grace);
            }
            // A batch system's SIGTERM kills pipeline filters such as `tee`, which loses output.
            // Record now whether the task has any, because they cannot be found once they are dead.
            if !program.has_filters && program.stop.is_none() {
                program.has_filters = !find_pipeline_filters(execution)?.is_empty();
            }
            if let Some(stop) = &mut program.stop {
                if stop.kill_at <= self.clock.now() {
                    self.kill_survivors(Some(program))?;
                    return Ok(LinkState::Open);
                }
                if !std::mem::replace(&mut stop.has_received_sigterm, true) {
                    terminate(execution, program)?;
                }
            }
        }
    }

    /// Reaps exited children, and returns whether the task's last process has exited. Survivors
    /// get the rest of the grace period if the task is being stopped, and otherwise
    /// `survivor_grace`.
    fn reap_children(
        &mut self,
        execution: &ExecutionSpec,
        program: &mut RunningProgram,
    ) -> io::Result<bool> {
        sys::drain_signals(self.child_signals.as_fd());
        let remaining_children = program.reap_all()?;
        if program.exit.is_none() {
            return Ok(false);
        }
        if let Reaped::AllAlive = remaining_children {
            program
                .stop_if_terminated(execution.checkpoint.is_some() && program.requests_restart());
            if program.stop.as_ref().is_some_and(|stop| self.clock.now() < stop.kill_at) {
                return Ok(false);
            }
            if program.stop.is_none() && execution.call.is_none() {
                let kill_at = self.clock.now() + survivor_grace(execution);
                program.survivors_kill_at.get_or_insert(kill_at);
                return Ok(false);
            }
            self.kill_survivors(Some(program))?;
        }
        Ok(true)
    }

    /// Checks for the function server's answer, and returns whether the call is over. The server is
    /// killed if it is not reusable or has left processes behind.
    fn poll_server(&mut self, program: &mut RunningProgram) -> io::Result<bool> {
        match self.function_server.as_mut().map_or(CallState::Pending, FunctionServer::poll) {
            CallState::Pending => Ok(false),
            CallState::Refused => {
                program.stop(ExitReason::ServerRefused, Span::ZERO);
                self.kill_survivors(Some(program))?;
                Ok(true)
            }
            CallState::Failed => {
                // A dying server's socket closes just before its exit is visible. Wait briefly, so
                // that its own exit status is reported instead of the kill that follows.
                poll(
                    &mut [PollFd::new(&self.child_signals, PollFlags::IN)],
                    Some(&SERVER_EXIT_TIMEOUT),
                )
                .or_else(|error| match error {
                    Errno::INTR => Ok(0),
                    error => Err(error),
                })?;
                program.reap_all()?;
                let has_exited = program.exit.is_some();
                self.kill_survivors(Some(program))?;
                match &mut program.exit {
                    Some((code, _)) if !has_exited => *code = Ok(EXIT_CODE_UNANSWERED),
                    Some(_) | None => program.fail_if_unanswered(),
                }
                Ok(true)
            }
            CallState::Answered { code, is_reusable, cpu_time } => {
                program.exit = Some((Ok(code), self.clock.now()));
                program.user_us += cpu_time.0;
                if !is_reusable || sys::has_several_children() {
                    self.kill_survivors(None)?;
                }
                Ok(true)
            }
        }
    }

    /// Returns the time to wait until the limits must be checked or results must be sent.
    fn poll_timeout(&self, program: &RunningProgram, execution: &ExecutionSpec) -> Duration {
        let flush_in = self.flush_at.map(|deadline| self.clock.until(deadline));
        program
            .poll_timeout(execution)
            .min(self.clock.until(self.space_watch.next_check))
            .min(flush_in.unwrap_or(Duration::MAX))
    }

    /// Kills all remaining processes of the task and waits until they are dead.
    pub(super) fn kill_survivors(
        &mut self,
        mut program: Option<&mut RunningProgram>,
    ) -> io::Result<()> {
        // Keep the socket open until the server is dead, so that the server cannot react to
        // end-of-file.
        let _server = self.function_server.take();
        // Kill all descendants, wait for one child, and reap the other dead ones. Repeat as needed.
        let mut wait_mode = WaitMode::Block;
        loop {
            if let WaitMode::Block = wait_mode {
                process_tree::kill_descendants(getpid())?;
            }
            match sys::reap(None, wait_mode)? {
                Reaped::Child(process) => {
                    if let Some(program) = &mut program {
                        program.record_exit(&process);
                    }
                    wait_mode = WaitMode::NoHang;
                }
                Reaped::AllAlive => wait_mode = WaitMode::Block,
                // No children means no descendants, because orphans are reparented to this process
                // before their parent can be reaped.
                Reaped::NoChildren => break,
            }
        }
        if program.is_none() {
            // Do not charge the function server's IO to the next task.
            self.io_counter.take();
        }
        self.guard.disarm()
    }

    /// Disarms `guard`, unless a function server is still running. While the guard is armed, this
    /// process survives the death of its parent, so that it can kill its own children first.
    pub(super) fn disarm_if_childless(&mut self) -> io::Result<()> {
        if self.function_server.is_none() {
            self.guard.disarm()?;
        }
        Ok(())
    }
}

/// Sends SIGTERM to the task, unless the batch system has already done so. Some programs abort
/// without a checkpoint when they get a second signal.
fn terminate(execution: &ExecutionSpec, program: &mut RunningProgram) -> io::Result<()> {
    let sender = sys::take_sigterm_sender();
    program.has_external_sigterm |= sender.is_some();
    if sender.is_some_and(crate::job_membership::is_batch_daemon) {
        return Ok(());
    }
    process_tree::terminate_descendants(&find_pipeline_filters(execution)?)
}

/// Returns how long a task's remaining processes may run after its main program has exited.
fn survivor_grace(execution: &ExecutionSpec) -> Span {
    // Allow the full grace period for a process substitution, such as `tee >(gzip > copy.gz)`,
    // because bash does not wait for it.
    if execution.program().as_str().contains(">(") {
        execution.grace.max(SURVIVOR_GRACE)
    } else {
        SURVIVOR_GRACE
    }
}

/// Returns the pipeline filters, such as `tee`, that must not get SIGTERM. The list is empty unless
/// the execution uses checkpoints.
fn find_pipeline_filters(execution: &ExecutionSpec) -> io::Result<Vec<Pid>> {
    if execution.checkpoint.is_none() {
        return Ok(Vec::new());
    }
    Ok(pipelines::find_filters(&process_tree::list_descendants()?))
}

/// How long helper processes get to notice that their parent has exited, and to exit too.
const SURVIVOR_GRACE: Span = Span::millis(200);

/// How long to wait for a function server to exit after it has closed its socket.
const SERVER_EXIT_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };
