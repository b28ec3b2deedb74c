//! Keeps tasks under the control of the batch system that runs the worker, while shielding them
//! from terminal signals. This code runs in the fork server.
//!
//! PBS measures, limits and suspends the processes in a job's session, so in a batch job the fork
//! server stays in that session. Grid Engine suspends only the job's process group. That misses the
//! tasks, which each have their own process group, so the fork server relays the suspension.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::OnceLock;

use procfs::process::Process;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, getpid, getppid, setpgid, waitid};

use super::message::Confinement;
use super::process_tree;
use super::sys::{self, Fork};

/// The worker's and the fork server's process groups. Set only in a batch job.
static JOB_GROUPS: OnceLock<[Pid; 2]> = OnceLock::new();

/// Detaches the fork server from the terminal, normally by starting a new session.
///
/// In a batch job, the fork server must stay in the job's session. The worker arranges this by
/// making the fork server a process group leader, for which `setsid` fails.
pub(super) fn leave_terminal() {
    if rustix::process::setsid().is_ok() {
        return;
    }
    // Fall back to our own group if the worker's group has no ID, as can happen in a container's
    // PID namespace.
    // SAFETY: these system calls take no pointers.
    let worker_group = unsafe { libc::getpgid(libc::getppid()) };
    let worker_group = Pid::from_raw(worker_group.max(0)).unwrap_or_else(getpid);
    JOB_GROUPS.get_or_init(|| [worker_group, getpid()]);
    // Give up the controlling terminal. Otherwise a task that reads from it in an interactive job
    // would be stopped forever.
    if let Ok(terminal) = File::open("/dev/tty") {
        // SAFETY: the descriptor is open, and the request takes no argument.
        unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCNOTTY) };
    }
}

/// Returns whether a process is a batch system's daemon, which signals all processes of a job.
pub(super) fn is_batch_daemon(process: i32) -> bool {
    let stat = Process::new(process).and_then(|process| process.stat());
    stat.is_ok_and(|stat| matches!(stat.comm.as_str(), "pbs_mom" | "slurmstepd"))
}

pub(super) fn is_in_job() -> bool {
    JOB_GROUPS.get().is_some()
}

/// Returns whether a process group belongs to the worker or the fork server of a batch job.
pub(super) fn is_job_group(group: Pid) -> bool {
    JOB_GROUPS.get().is_some_and(|groups| groups.contains(&group))
}

/// Stops and continues the tasks together with the worker's process group.
pub(super) struct SuspensionRelay {
    /// An idle child in the worker's process group. SIGSTOP cannot be caught, so the fork server
    /// detects a suspension by watching this child stop.
    pub probe: Pid,
    /// Readable when a child has changed its state.
    pub signals: OwnedFd,
}

impl SuspensionRelay {
    /// Starts the relay. Returns `None` outside a batch job.
    pub fn start() -> io::Result<Option<Self>> {
        let Some([worker_group, server]) = JOB_GROUPS.get() else {
            return Ok(None);
        };
        let signals = sys::child_signals()?;
        // SAFETY: the fork server has no other thread, and the child never returns.
        let Fork::Parent(probe) = (unsafe { sys::fork_process(Confinement::Subreaper)? }) else {
            let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
            // SAFETY: the owners of the descriptors are never used again in this process.
            let _ = unsafe { sys::close_all_except(&[]) };
            while getppid() == Some(*server) {
                rustix::event::pause();
            }
            sys::exit_immediately(0)
        };
        // Ignore errors: this fails if the worker has exited, and then the fork server exits too.
        let _ = setpgid(Some(probe), Some(*worker_group));
        Ok(Some(Self { probe, signals }))
    }

    /// Stops or continues the supervisors and their tasks if the probe has been stopped or
    /// continued.
    pub fn relay(&self, supervisors: &[Pid]) -> io::Result<()> {
        sys::drain_signals(std::os::fd::AsFd::as_fd(&self.signals));
        let changes = WaitIdOptions::STOPPED | WaitIdOptions::CONTINUED | WaitIdOptions::NOHANG;
        while let Ok(Some(status)) = waitid(WaitId::Pid(self.probe), changes) {
            let signal = if status.stopped() { Signal::STOP } else { Signal::CONT };
            process_tree::signal_trees(supervisors.to_vec(), signal)?;
        }
        Ok(())
    }
}
