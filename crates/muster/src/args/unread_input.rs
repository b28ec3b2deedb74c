//! Refuses data that is piped to `muster run` or `muster submit` and that no task would read.
//!
//! A command also inherits the pipe of an enclosing script, `while read` loop or CI job. That pipe is
//! not meant for Muster, so it is left alone. The processes above this one tell the two cases apart.

use std::fs;
use std::io;

use muster_plan::arguments::InvalidArguments;
use muster_plan::ensemble::EnsembleError;
use procfs::process::{FDTarget, Process};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::FileType;

/// Checks standard input, after any arguments have been read from it.
///
/// # Errors
/// Fails if it is a pipe with data that only this command could read.
pub fn refuse_unread_input() -> Result<(), EnsembleError> {
    let stdin = io::stdin();
    let kind = rustix::fs::fstat(&stdin).map(|stat| FileType::from_raw_mode(stat.st_mode));
    let (Ok(FileType::Fifo), Ok(pipe)) =
        (kind, Process::myself().and_then(|own| own.fd_from_fd(0)))
    else {
        return Ok(());
    };
    let mut ancestor = Process::new(std::os::unix::process::parent_id().cast_signed());
    while let Ok(process) = &ancestor
        && process.fd_from_fd(0).is_ok_and(|input| input.target == pipe.target)
    {
        if may_read_input(process) {
            return Ok(());
        }
        ancestor = process.stat().and_then(|stat| Process::new(stat.ppid));
    }
    if ancestor.is_ok_and(|creator| is_shell_pipeline(&creator, &pipe.target)) {
        // An error only ends the wait early.
        let _ = poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&WRITER_WAIT));
    }
    if rustix::io::ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0) {
        return Err(InvalidArguments::UnusedInput.into());
    }
    Ok(())
}

/// Returns whether a process that shares the pipe may read it itself. A wrapper such as `timeout`
/// does not, and neither does a subshell that has read nothing so far, such as a shell function.
fn may_read_input(process: &Process) -> bool {
    let [own, other] = ["self".to_owned(), process.pid.to_string()]
        .map(|pid| fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default());
    let own_arguments = own.splitn(2, |byte| *byte == 0).nth(1).unwrap_or(&own);
    // The counters of the process, unlike those of its thread, include its finished children.
    let counters = process.task_main_thread().and_then(|thread| thread.io());
    !other.ends_with(own_arguments) && !counters.is_ok_and(|counters| counters.rchar == 0)
}

/// Returns whether the process that set up the pipe has left its writing end to another program. A
/// CI runner or sshd keeps that end, and usually never writes.
fn is_shell_pipeline(creator: &Process, pipe: &FDTarget) -> bool {
    creator.fd().is_ok_and(|descriptors| descriptors.flatten().all(|open| open.target != *pipe))
}

/// How long the first program of a pipeline may take to write its first byte.
const WRITER_WAIT: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };
