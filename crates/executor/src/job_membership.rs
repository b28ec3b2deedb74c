//! Keeps tasks within the reach of their batch system, and away from the terminal's signals.
//!
//! PBS measures, limits and suspends the processes in a job's session, so within a job the fork
//! server stays in that session. Grid Engine suspends only the job's process group, and each task
//! has a group of its own, so the fork server relays such a suspension.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::OnceLock;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, getpid, getppid, setpgid, waitid};

use super::message::Confinement;
use super::process_tree;
use super::sys::{self, Fork};

/// The process groups of the worker and of the fork server, if these share a job's session.
static JOB_GROUPS: OnceLock<[Pid; 2]> = OnceLock::new();

/// Detaches the fork server from the terminal. In a batch job, the worker starts the fork server as
/// the leader of a process group, which cannot leave its session.
pub(super) fn leave_terminal() {
    if rustix::process::setsid().is_ok() {
        return;
    }
    // In a container's PID namespace, the worker's group may have no ID.
    // SAFETY: system calls without pointers.
    let worker_group = unsafe { libc::getpgid(libc::getppid()) };
    let worker_group = Pid::from_raw(worker_group.max(0)).unwrap_or_else(getpid);
    JOB_GROUPS.get_or_init(|| [worker_group, getpid()]);
    // Otherwise a task that reads the terminal of an interactive job would be stopped for ever.
    if let Ok(terminal) = File::open("/dev/tty") {
        // SAFETY: the descriptor is open, and the request takes no argument.
        unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCNOTTY) };
    }
}

/// Returns whether a process is a batch system's daemon, which signals all processes of a job.
pub(super) fn is_batch_daemon(process: i32) -> bool {
    matches!(
        process_tree::read_proc_file(format!("/proc/{process}/comm")).trim_end(),
        "pbs_mom" | "slurmstepd"
    )
}

pub(super) fn is_in_job() -> bool {
    JOB_GROUPS.get().is_some()
}

/// Returns whether a process group belongs to the worker or the fork server of a batch job.
pub(super) fn is_job_group(group: Pid) -> bool {
    JOB_GROUPS
        .get()
        .is_some_and(|groups| groups.contains(&group))
}

/// Stops and continues the tasks together with the worker's process group.
pub(super) struct SuspensionRelay {
    /// An idle child in the worker's group. SIGSTOP cannot be caught, but a parent is told of it.
    pub probe: Pid,
    /// Readable when a child has changed its state.
    pub signals: OwnedFd,
}

impl SuspensionRelay {
    /// Starts the relay in the fork server, if that belongs to a batch job.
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
        // This fails if the worker has exited, and then the fork server exits too.
        let _ = setpgid(Some(probe), Some(*worker_group));
        Ok(Some(Self { probe, signals }))
    }

    /// Passes a change of the probe's state on to the supervisors and their tasks.
    pub fn relay(&self, supervisors: &[Pid]) -> io::Result<()> {
        sys::drain_signals(std::os::fd::AsFd::as_fd(&self.signals));
        let changes = WaitIdOptions::STOPPED | WaitIdOptions::CONTINUED | WaitIdOptions::NOHANG;
        while let Ok(Some(status)) = waitid(WaitId::Pid(self.probe), changes) {
            let signal = if status.stopped() {
                Signal::STOP
            } else {
                Signal::CONT
            };
            process_tree::signal_trees(supervisors.to_vec(), signal)?;
        }
        Ok(())
    }
}
