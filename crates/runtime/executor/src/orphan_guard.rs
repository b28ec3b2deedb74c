//! Keeps a task's processes from becoming orphans (guarantee W2).
//!
//! The code in this file runs in the supervisor.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, Signal, set_parent_process_death_signal, test_kill_process_group};

use super::{process_tree, sys};

/// Ensures that a task is killed if its supervisor or the fork server dies.
///
/// An idle supervisor is killed as soon as the fork server dies. While a task runs, the guard is
/// *armed*: the supervisor then survives the fork server, so that it can kill the task. If the
/// supervisor is killed too, the kernel kills the process groups that are registered here.
pub(super) struct OrphanGuard<'a> {
    /// Readable when the fork server has died.
    pub fork_server_exit: BorrowedFd<'a>,
    is_armed: bool,
    /// Kills the program's own process group. Reused from task to task.
    program_group: KillOnClose,
    /// Kills the other process groups found while the task runs, keyed by group ID.
    other_groups: BTreeMap<i32, KillOnClose>,
}

impl<'a> OrphanGuard<'a> {
    /// Makes this process a subreaper that dies with the fork server.
    pub fn new(fork_server_exit: BorrowedFd<'a>) -> io::Result<Self> {
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        // Use a separate process group, so that one signal cannot kill the fork server and the
        // supervisor together.
        rustix::process::setpgid(None, None)?;
        let mut guard = Self {
            fork_server_exit,
            // Start armed, so that `disarm` below sets the parent-death signal.
            is_armed: true,
            program_group: KillOnClose::new()?,
            other_groups: BTreeMap::new(),
        };
        guard.disarm()?;
        Ok(guard)
    }

    /// Lets this process survive the fork server. Call it before starting a program.
    pub fn arm(&mut self) -> io::Result<()> {
        if !std::mem::replace(&mut self.is_armed, true) {
            // Replace SIGKILL with SIGCONT, so that even a stopped supervisor wakes up and notices
            // that the fork server has died.
            set_parent_process_death_signal(Some(Signal::CONT))?;
        }
        Ok(())
    }

    /// Makes this process die with the fork server, or exits if the fork server is already dead.
    /// Call this only when there are no children.
    pub fn disarm(&mut self) -> io::Result<()> {
        if !std::mem::take(&mut self.is_armed) {
            return Ok(());
        }
        self.other_groups.clear();
        set_parent_process_death_signal(Some(Signal::KILL))?;
        let mut exit = [PollFd::new(&self.fork_server_exit, PollFlags::IN)];
        if retry_on_intr(|| poll(&mut exit, Some(&Timespec::default())))? != 0 {
            sys::exit_immediately(1);
        }
        Ok(())
    }

    /// Registers the process group of a program that has just started.
    pub fn register_program(&self, program: Pid) {
        self.program_group.set_group(program);
    }

    /// Registers the groups of these processes, and forgets the groups that have ended.
    pub fn register_groups(&mut self, processes: &[Pid]) {
        // Probe each group instead of relying on `processes`, which may miss a live group. Dropping
        // a live group's `KillOnClose` would kill the group.
        self.other_groups.retain(|group, _| {
            Pid::from_raw(*group).is_some_and(|group| test_kill_process_group(group).is_ok())
        });
        for group in processes.iter().copied().filter_map(process_tree::find_task_group) {
            if self.other_groups.len() < GROUPS_MAX
                && !self.other_groups.contains_key(&group.as_raw_pid())
                && let Ok(pipe) = KillOnClose::new()
            {
                pipe.set_group(group);
                self.other_groups.insert(group.as_raw_pid(), pipe);
            }
        }
    }
}

/// A pipe whose closing makes the kernel send SIGKILL to a process group.
///
/// Both ends use signal-driven IO, with SIGKILL in place of SIGIO. Closing either end makes the
/// other end ready, which triggers the signal. The kernel holds a reference to the group itself, so
/// a reused group ID does no harm.
struct KillOnClose([OwnedFd; 2]);

impl KillOnClose {
    fn new() -> io::Result<Self> {
        let pipe = Self(pipe_with(PipeFlags::CLOEXEC)?.into());
        pipe.set_option(F_SETSIG, libc::SIGKILL);
        pipe.set_option(libc::F_SETFL, libc::O_ASYNC);
        Ok(pipe)
    }

    fn set_group(&self, group: Pid) {
        // A negative ID names a process group.
        self.set_option(libc::F_SETOWN, -group.as_raw_pid());
    }

    /// Calls `fcntl` on both ends. Errors are ignored, because the group may have exited, and the
    /// pipe is only a last resort.
    fn set_option(&self, command: i32, value: i32) {
        for end in &self.0 {
            // SAFETY: the descriptor is open, and these commands take an integer.
            unsafe { libc::fcntl(end.as_raw_fd(), command, value) };
        }
    }
}

/// From `asm-generic/fcntl.h`.
const F_SETSIG: i32 = 10;
/// The maximum number of registered process groups. At two file descriptors each, they use half of
/// the usual limit of 1 024.
const GROUPS_MAX: usize = 256;
