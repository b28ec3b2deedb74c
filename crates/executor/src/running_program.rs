//! The running program of a task: its exit, its limits, and its forced end.

use std::io;
use std::time::Duration;

use muster_proto::{Span, Time};
use muster_transport::clock::Clock;

use super::disk_quota::DiskQuota;
use super::function_server::EXIT_CODE_UNANSWERED;
use super::in_place::RunClaim;
use super::message::{ExitReason, RunSpec};
use super::sandbox::Sandbox;
use super::sys::{self, ExitedProcess, Reaped, WaitMode};
use super::usage_watch::UsageWatch;

/// The running program of a task.
pub(super) struct RunningProgram {
    pub pid: i32,
    pub clock: Clock,
    pub started: Time,
    /// Exit code or signal, and when it exited.
    pub exit: Option<(Result<i32, i32>, Time)>,
    /// Time that it has to exit after SIGTERM.
    pub grace: Span,
    /// The reason why and when it is ended, if it does not end by itself.
    pub stop: Option<Stop>,
    pub user_us: u64,
    pub system_us: u64,
    pub rss_bytes_max: u64,
    pub watch: UsageWatch,
}

/// The forced end of a program: first SIGTERM, then SIGKILL.
pub(super) struct Stop {
    /// `None` if the signal came from outside. The program's own exit counts then.
    pub reason: Option<ExitReason>,
    pub kill_at: Time,
    /// Whether it was sent SIGTERM.
    pub is_told: bool,
}

/// Work that is done at intervals while a program runs.
pub(super) enum Upkeep {
    /// In a sandbox: its disk usage is measured.
    Quota(DiskQuota),
    /// In the user's directory: other workers are told that it runs.
    Claim(RunClaim),
    /// For a program that prepares a task: nothing.
    None,
}

impl Upkeep {
    /// Does what is due. Returns the exit reason of a run that exceeds a limit.
    pub fn perform(&mut self, clock: &Clock, sandbox: &Sandbox) -> io::Result<Option<ExitReason>> {
        match self {
            Upkeep::None => Ok(None),
            Upkeep::Quota(quota) => quota.check(clock, sandbox),
            Upkeep::Claim(claim) => {
                if let Err(error) = claim.renew(clock.now()) {
                    tracing::debug!(%error, "other workers may take a run in place for ended");
                }
                Ok(None)
            }
        }
    }
}

impl RunningProgram {
    pub fn new(pid: i32, clock: Clock, grace: Span) -> Self {
        Self {
            watch: UsageWatch::new(None, false, clock.now()),
            pid,
            clock,
            started: clock.now(),
            exit: None,
            grace,
            stop: None,
            user_us: 0,
            system_us: 0,
            rss_bytes_max: 0,
        }
    }

    /// Ends the program: it is told to exit, and killed when `grace` has passed. The first reason counts, and the shortest
    /// time.
    pub fn stop(&mut self, reason: ExitReason, grace: Span) {
        let kill_at = self.clock.now() + grace;
        match &mut self.stop {
            Some(stop) => {
                stop.reason.get_or_insert(reason);
                stop.kill_at = stop.kill_at.min(kill_at);
            }
            None => {
                self.stop = Some(Stop {
                    reason: Some(reason),
                    kill_at,
                    is_told: false,
                });
            }
        }
    }

    /// Starts the grace time of the remaining processes if a SIGTERM from outside has ended the
    /// program. A batch system signals all processes of a job, so a task's shell may be dead before
    /// the worker's request arrives.
    pub fn stop_if_terminated(&mut self) {
        // A signal that has reached the supervisor and the program has reached the others too.
        let is_told = sys::take_pending_sigterm();
        let is_terminated = is_told || matches!(self.exit, Some((Err(libc::SIGTERM), _)));
        if is_terminated && self.stop.is_none() {
            self.stop = Some(Stop {
                reason: None,
                kill_at: self.clock.now() + self.grace,
                is_told,
            });
        }
    }

    /// The time to exit of a program that exceeds a limit of its disk: none if it goes on writing after it was told to exit.
    pub fn grace_over_limit(&self, now: &ExitReason) -> Span {
        let measured = |reason: &ExitReason| {
            let ExitReason::Exhausted { measured, .. } = reason else {
                return None;
            };
            Some(*measured)
        };
        let before = self
            .stop
            .as_ref()
            .and_then(|stop| measured(stop.reason.as_ref()?));
        match before {
            Some(before) if measured(now) > Some(before) => Span::ZERO,
            Some(_) | None => self.grace,
        }
    }

    /// Records all children that have exited, and returns whether any are alive.
    pub fn reap_all(&mut self) -> io::Result<Reaped> {
        loop {
            match sys::reap(None, WaitMode::NoHang)? {
                Reaped::Child(dead) => self.record_exit(&dead),
                rest @ (Reaped::AllAlive | Reaped::NoChildren) => return Ok(rest),
            }
        }
    }

    /// Records a process of the task that has exited.
    pub fn record_exit(&mut self, dead: &ExitedProcess) {
        self.user_us += dead.user_us;
        self.system_us += dead.system_us;
        self.rss_bytes_max = self.rss_bytes_max.max(dead.rss_bytes_max);
        // During a grace time another process may get the PID of the program.
        if dead.pid == self.pid && self.exit.is_none() {
            self.exit = Some((dead.code, self.clock.now()));
        }
    }

    /// Turns exit code 0 of a function server that did not answer into a failure.
    pub fn fail_if_unanswered(&mut self) {
        if let Some((Ok(code @ 0), _)) = &mut self.exit {
            *code = EXIT_CODE_UNANSWERED;
        }
    }

    /// Remaining time, if it is limited.
    pub fn time_left(&self, run: &RunSpec) -> Option<Duration> {
        run.wall_max.map(|max| self.clock.until(self.started + max))
    }

    /// Returns the time to wait until the limits must be checked.
    pub fn poll_timeout(&self, run: &RunSpec) -> Duration {
        let left = match &self.stop {
            Some(stop) => Some(self.clock.until(stop.kill_at)),
            None => self.time_left(run),
        };
        let next = self.clock.until(self.watch.next_check);
        let next = left.map_or(next, |left| left.min(next));
        next.min(CHECK_INTERVAL)
    }
}

/// Interval between checks of the streams' lengths. A task that writes 2 GB a second, as fast as memory takes it,
/// exceeds its limit by 1 GB.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
