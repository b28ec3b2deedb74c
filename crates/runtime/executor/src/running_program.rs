//! The state that a slot supervisor keeps about a running task: its exit status, its deadlines, its
//! resource usage, and the progress of stopping it.

use std::io;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_proto::{Span, Time};

use super::disk_quota::DiskQuota;
use super::function_server::EXIT_CODE_UNANSWERED;
use super::in_place::claim::AttemptClaim;
use super::message::{ExecutionSpec, ExitReason};
use super::sandbox::Sandbox;
use super::sys::{self, ExitedProcess, Reaped, WaitMode};
use super::usage_watch::UsageWatch;

/// The running program of a task.
pub(super) struct RunningProgram {
    pub pid: i32,
    pub clock: Clock,
    pub started: Time,
    /// How long the batch system has suspended the task. The time limit excludes this time.
    suspended_time: Span,
    /// The longest time limit requested by a `ToSupervisor::Extend` message: zero if there was no
    /// request, and `None` if the limit was removed.
    pub extended_limit: Option<Span>,
    /// The program's exit code (`Ok`) or signal (`Err`), and the time of its exit.
    pub exit: Option<(Result<i32, i32>, Time)>,
    /// The grace period between SIGTERM and SIGKILL.
    pub grace: Span,
    /// Set once the program is being stopped.
    pub stop: Option<Stop>,
    /// When to kill the processes that have outlived the program.
    pub survivors_kill_at: Option<Time>,
    /// The names of some processes that outlived the program and were killed.
    pub killed_processes: Vec<String>,
    /// Whether the supervisor received an external SIGTERM, that is, one that Muster did not send.
    /// A batch system sends it to all processes of a job that it ends.
    pub has_external_sigterm: bool,
    /// Whether the task ran a shell pipeline with filters such as `tee`. An external SIGTERM kills
    /// the filters before they have written all output.
    pub has_filters: bool,
    /// Whether any of the task's processes was killed or has crashed.
    has_crashed: bool,
    /// The user CPU time of the reaped processes, in microseconds.
    pub user_us: u64,
    pub system_us: u64,
    pub rss_bytes_max: u64,
    pub usage_watch: UsageWatch,
}

/// The state of stopping a program: first SIGTERM, then SIGKILL at `kill_at`.
pub(super) struct Stop {
    /// Why the supervisor stops the program. `None` if the program has already exited and only its
    /// remaining processes are stopped; its own exit status is then reported.
    pub reason: Option<ExitReason>,
    pub kill_at: Time,
    /// Whether the program has been sent SIGTERM.
    pub has_received_sigterm: bool,
}

/// Work that is done at intervals while a program runs.
pub(super) enum PeriodicWork {
    /// Measure the sandbox's disk usage.
    Quota(DiskQuota),
    /// Renew the claim that keeps other attempts of the task out of the user's directory.
    Claim(AttemptClaim),
    /// No periodic work, for a program that only prepares a task.
    None,
}

impl PeriodicWork {
    /// Does the work if it is due. Returns an exit reason if the execution must be stopped.
    pub fn perform(&mut self, clock: &Clock, sandbox: &Sandbox) -> io::Result<Option<ExitReason>> {
        match self {
            PeriodicWork::None => Ok(None),
            PeriodicWork::Quota(quota) => quota.check(clock, sandbox),
            PeriodicWork::Claim(claim) => {
                Ok((!claim.renew(clock.now())).then_some(ExitReason::Overlapped))
            }
        }
    }
}

impl RunningProgram {
    pub fn new(pid: i32, clock: Clock, grace: Span) -> Self {
        Self {
            usage_watch: UsageWatch::new(None, false, clock.now()),
            pid,
            clock,
            started: clock.now(),
            suspended_time: Span::ZERO,
            extended_limit: Some(Span::ZERO),
            exit: None,
            grace,
            stop: None,
            survivors_kill_at: None,
            killed_processes: Vec::new(),
            has_external_sigterm: false,
            has_filters: false,
            has_crashed: false,
            user_us: 0,
            system_us: 0,
            rss_bytes_max: 0,
        }
    }

    /// Schedules SIGTERM now and SIGKILL after `grace`. Repeated calls keep the first reason and
    /// the earliest deadline.
    pub fn stop(&mut self, reason: ExitReason, grace: Span) {
        let kill_at = self.clock.now() + grace;
        match &mut self.stop {
            Some(stop) => {
                stop.reason.get_or_insert(reason);
                stop.kill_at = stop.kill_at.min(kill_at);
            }
            None => {
                self.stop =
                    Some(Stop { reason: Some(reason), kill_at, has_received_sigterm: false });
            }
        }
    }

    /// Stops the task's remaining processes with a grace period, if they need one. Call this after
    /// the main program has exited.
    ///
    /// They need a grace period after an external SIGTERM. A batch system signals all processes of
    /// a job, so the task's shell may die before the worker's stop request arrives.
    ///
    /// They also need one if the task `will_resume` from a checkpoint, because they may still be
    /// saving state for the next attempt.
    pub fn stop_if_terminated(&mut self, will_resume: bool) {
        // If the supervisor got SIGTERM too, the whole job was signalled, so the remaining
        // processes need no second signal.
        let has_received_sigterm = sys::take_pending_sigterm();
        let is_terminated =
            has_received_sigterm || matches!(self.exit, Some((Err(libc::SIGTERM), _)));
        self.has_external_sigterm |= has_received_sigterm;
        if (is_terminated || will_resume) && self.stop.is_none() {
            self.stop = Some(Stop {
                reason: None,
                kill_at: self.clock.now() + self.grace,
                has_received_sigterm,
            });
        }
    }

    /// Returns the grace period for a stop that `PeriodicWork` requests. There is no grace period
    /// if disk usage keeps growing after SIGTERM, or if another attempt of the task is using the
    /// same directory.
    pub fn grace_for_periodic_stop(&self, new_reason: &ExitReason) -> Span {
        if *new_reason == ExitReason::Overlapped {
            return Span::ZERO;
        }
        let measured = |reason: &ExitReason| {
            let ExitReason::Exhausted { measured, .. } = reason else {
                return None;
            };
            Some(*measured)
        };
        let previous_usage = self.stop.as_ref().and_then(|stop| measured(stop.reason.as_ref()?));
        match previous_usage {
            Some(previous_usage) if measured(new_reason) > Some(previous_usage) => Span::ZERO,
            Some(_) | None => self.grace,
        }
    }

    /// Reaps all children that have exited, and returns whether any are still alive.
    pub fn reap_all(&mut self) -> io::Result<Reaped> {
        loop {
            match sys::reap(None, WaitMode::NoHang)? {
                Reaped::Child(process) => self.record_exit(&process),
                status @ (Reaped::AllAlive | Reaped::NoChildren) => return Ok(status),
            }
        }
    }

    /// Records the exit status and resource usage of one of the task's processes.
    pub fn record_exit(&mut self, process: &ExitedProcess) {
        self.has_crashed |= process.code.is_err_and(|signal| CRASH_SIGNALS.contains(&signal));
        self.user_us += process.user_us;
        self.system_us += process.system_us;
        self.rss_bytes_max = self.rss_bytes_max.max(process.rss_bytes_max);
        // Keep the first exit, because another process may reuse the program's PID during the grace
        // period.
        if process.pid == self.pid && self.exit.is_none() {
            self.exit = Some((process.code, self.clock.now()));
        }
    }

    /// Returns why the supervisor stopped the program, if it did.
    pub fn stop_reason(&self) -> Option<&ExitReason> {
        self.stop.as_ref()?.reason.as_ref()
    }

    /// Returns the program's exit code, unless it is running or was killed by a signal.
    pub fn exit_code(&self) -> Option<i32> {
        self.exit?.0.ok()
    }

    /// Returns whether the program exited with the code that requests another attempt.
    pub fn requests_restart(&self) -> bool {
        self.exit_code() == Some(muster_proto::task::EXIT_CODE_RESTART)
    }

    /// Returns whether a process crashed or was killed, and so may not have finished writing. A
    /// shell reports this as exit code 128 plus the signal.
    pub fn was_killed_or_crashed(&self) -> bool {
        self.has_crashed
            || self.exit_code().is_some_and(|code| CRASH_SIGNALS.contains(&(code - 128)))
    }

    /// Replaces exit code 0 with a failure. Call this when a process that executes function calls
    /// has exited without answering the current call.
    pub fn fail_if_unanswered(&mut self) {
        if let Some((Ok(code @ 0), _)) = &mut self.exit {
            *code = EXIT_CODE_UNANSWERED;
        }
    }

    /// Records a wait for events. A wait that lasts far longer than [`CHECK_INTERVAL`] means that
    /// the supervisor was suspended together with the worker's batch job.
    pub fn record_wait(&mut self, waited_from: Time) {
        let waited = self.clock.now().since(waited_from);
        if waited > Span::secs(2) && crate::job_membership::is_in_job() {
            self.suspended_time += waited;
        }
    }

    /// Returns the longer of the original and the extended time limit, or `None` if either is
    /// unlimited.
    pub fn time_limit(&self, execution: &ExecutionSpec) -> Option<Span> {
        Some(execution.wall_max?.max(self.extended_limit?))
    }

    /// Returns the time until the wall time limit.
    pub fn time_left(&self, execution: &ExecutionSpec) -> Option<Duration> {
        Some(self.clock.until(self.started + self.suspended_time + self.time_limit(execution)?))
    }

    /// Returns the time until the program is stopped for a checkpoint, if one is scheduled.
    pub fn time_until_checkpoint(&self, execution: &ExecutionSpec) -> Option<Duration> {
        Some(self.clock.until(self.started + execution.checkpoint.as_ref()?.stop_after?))
    }

    /// Returns the time to wait until the limits must be checked.
    pub fn poll_timeout(&self, execution: &ExecutionSpec) -> Duration {
        if let Some(kill_at) = self.survivors_kill_at {
            return self.clock.until(kill_at).min(CHECK_INTERVAL);
        }
        let time_left = match &self.stop {
            Some(stop) => Some(self.clock.until(stop.kill_at)),
            None => self
                .time_left(execution)
                .into_iter()
                .chain(self.time_until_checkpoint(execution))
                .min(),
        };
        let timeout = self.clock.until(self.usage_watch.next_check);
        let timeout = time_left.map_or(timeout, |time_left| time_left.min(timeout));
        timeout.min(CHECK_INTERVAL)
    }
}

/// The maximum interval between size checks of the output streams. A task that writes at memory
/// speed, about 2 GB/s, can overshoot its limit by 1 GB.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Signals that kill a process at an arbitrary point, so that it cannot finish writing.
const CRASH_SIGNALS: [i32; 8] = [
    libc::SIGKILL,
    libc::SIGSEGV,
    libc::SIGBUS,
    libc::SIGABRT,
    libc::SIGILL,
    libc::SIGFPE,
    libc::SIGPIPE,
    libc::SIGXFSZ,
];
