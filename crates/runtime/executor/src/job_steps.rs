//! Terminates a task's Slurm job steps when the task is killed, so that none of its processes
//! survives (guarantee W2).
//!
//! A job step is a command that the task starts with `srun`. The processes of a step are children
//! of Slurm's daemon, so killing the task does not reach them. On SIGTERM, `srun` kills its step on
//! all nodes, and exits when the step's processes are dead.

use std::fs;

use muster_host::clock::Clock;
use muster_proto::Span;
use rustix::event::{Timespec, poll};
use rustix::process::{Pid, Signal, kill_process};

/// If a task's `processes` include `srun`, kills the other processes and waits for the steps to end.
pub(super) fn end_steps(processes: &[Pid]) {
    let (mut launchers, others): (Vec<Pid>, Vec<Pid>) =
        processes.iter().partition(|process| is_srun(**process));
    if launchers.is_empty() {
        return;
    }
    // Kill the other processes first, so that the task's script cannot continue when `srun`
    // returns.
    for (targets, signal) in
        [(&others, Signal::KILL), (&launchers, Signal::TERM), (&launchers, Signal::CONT)]
    {
        for process in targets {
            // Ignore errors, because the process may already have exited.
            let _ = kill_process(*process, signal);
        }
    }
    let clock = Clock::start();
    let deadline = clock.now() + STEP_END_TIMEOUT;
    while !launchers.is_empty() && clock.now() < deadline {
        // Poll, because `srun` may not be a child of this process, so no signal reports its exit.
        let _ = poll(&mut [], Some(&CHECK_INTERVAL));
        launchers.retain(|process| is_srun(*process));
    }
}

/// Returns whether a live process runs Slurm's `srun`. Muster's replacement for `srun` does not
/// match, because it is a link to `muster`.
fn is_srun(process: Pid) -> bool {
    fs::read_link(format!("/proc/{}/exe", process.as_raw_pid()))
        .is_ok_and(|program| program.ends_with("srun"))
}

/// How long to wait for steps to end. This exceeds the 32 seconds that `srun` waits by default for
/// an unresponsive node.
const STEP_END_TIMEOUT: Span = Span::secs(40);
const CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };
