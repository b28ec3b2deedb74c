//! Makes a worker stop itself with SIGTERM: after an idle timeout, at a deadline, or when a lock
//! file is released.

use std::time::Duration;
use std::{fs, thread};

use muster_host::clock::Clock;
use muster_host::runtime::limits::spawn_thread;
use muster_node::host::ask_job_time_left;
use muster_proto::{Span, Time};
use procfs::process::Process;
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::watch;

/// Sends SIGTERM to this process once `is_needed` has stayed false for the duration that `timeout`
/// returns.
pub fn exit_after(
    timeout: impl Fn() -> Span + Send + 'static,
    is_needed: impl Fn() -> bool + Send + 'static,
) {
    spawn_thread(move || {
        let mut idle = Duration::ZERO;
        while idle < Duration::from_micros(timeout().0) {
            thread::sleep(POLL_INTERVAL);
            idle = if is_needed() {
                // Poll less often while the worker is needed. This delays the exit by at most 5% of
                // the timeout.
                thread::sleep(Duration::from_micros(timeout().0 / 20).min(20 * POLL_INTERVAL));
                Duration::ZERO
            } else {
                idle + POLL_INTERVAL
            };
        }
        send_sigterm_to_self();
    });
}

/// When a worker with a time limit exits.
#[derive(Clone, Copy, Debug)]
pub struct ExitTime {
    pub deadline: Time,
    /// The end of the worker's batch job, if it is known. The deadline moves with it.
    pub job_end: Option<Time>,
    /// The deadline that the user has set, which never moves.
    pub latest: Option<Time>,
}

impl ExitTime {
    /// Asks the batch system for the job's end, and follows it if it has been postponed.
    fn update(&mut self, clock: Clock) {
        let Some(old_end) = self.job_end else {
            return;
        };
        let new_end = ask_job_time_left().map(|left| clock.now() + left);
        if let Some(new_end) = new_end.filter(|new_end| *new_end > old_end + END_PRECISION) {
            let deadline = self.deadline + new_end.since(old_end);
            self.deadline = self.latest.map_or(deadline, |latest| deadline.min(latest));
            self.job_end = Some(new_end);
        }
    }
}

/// Sends SIGTERM to this process at the deadline. Returns the deadline and its changes.
pub fn exit_at(clock: Clock, mut exit: ExitTime) -> watch::Receiver<Time> {
    let (sender, deadlines) = watch::channel(exit.deadline);
    let sleep_until = move |time: Time| {
        while clock.now() < time {
            thread::sleep(clock.until(time));
        }
    };
    spawn_thread(move || {
        loop {
            let deadline = exit.deadline;
            sleep_until(Time(deadline.0.saturating_sub(QUERY_LEAD.0)));
            exit.update(clock);
            if exit.deadline == deadline {
                sleep_until(deadline);
                // A process that wakes up late has been suspended since it asked.
                if clock.now() > deadline + END_PRECISION {
                    exit.update(clock);
                }
            }
            if exit.deadline == deadline {
                return send_sigterm_to_self();
            }
            sender.send_replace(exit.deadline);
        }
    });
    deadlines
}

/// Sends SIGTERM to this process once another process releases its exclusive lock on `path`.
///
/// The worker then holds a shared lock until it exits. The other process can therefore wait for the
/// worker's exit by taking the exclusive lock again.
pub fn exit_when_unlocked(path: std::path::PathBuf) {
    spawn_thread(move || {
        if let Ok(file) = fs::File::open(path) {
            while file
                .lock_shared()
                .is_err_and(|error| error.kind() == std::io::ErrorKind::Interrupted)
            {}
            std::mem::forget(file);
        }
        send_sigterm_to_self();
    });
}

fn send_sigterm_to_self() {
    // Ignore a failure, because there is no fallback.
    kill_process(getpid(), Signal::TERM).ok();
}

/// Whether any slot is running a task. The process tree is: worker, fork server, slot supervisors,
/// tasks.
pub fn has_task() -> bool {
    let fork_servers = children_of(std::process::id());
    let supervisors = fork_servers.into_iter().flat_map(children_of);
    supervisors.into_iter().any(|supervisor| !children_of(supervisor).is_empty())
}

fn children_of(pid: u32) -> Vec<u32> {
    let threads = Process::new(pid.cast_signed()).and_then(|process| process.tasks());
    let threads = threads.into_iter().flatten().flatten();
    threads.flat_map(|thread| thread.children().unwrap_or_default()).collect()
}

/// Polling interval of the timers.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long before the deadline the batch system is asked again, so that a slow answer is in time.
const QUERY_LEAD: Span = Span::secs(4);
/// Two answers of the batch system about the same end may differ by this much.
const END_PRECISION: Span = Span::secs(2);
