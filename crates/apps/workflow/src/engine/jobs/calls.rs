//! Runs the user's program as a child process and captures its standard output.

use std::ffi::OsStr;
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use muster_proto::sync::Locked as _;
use rustix::process::{Pid, Signal, kill_process_group};

use super::local::describe_exit;

/// Tracks running child processes so that they can be stopped on an interrupt.
#[derive(Debug, Default)]
pub struct ChildProcesses {
    running: Mutex<Vec<Pid>>,
    is_stopped: AtomicBool,
}

impl ChildProcesses {
    /// Runs a program, and returns what it writes to standard output.
    ///
    /// # Errors
    /// Fails if the program cannot be started or does not succeed.
    pub fn call<W: AsRef<OsStr>>(
        &self,
        program: &Path,
        arguments: impl IntoIterator<Item = W>,
        directory: Option<&Path>,
    ) -> Result<Vec<u8>, String> {
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped());
        // A separate process group keeps terminal signals from killing the program midway.
        command.process_group(0);
        if let Some(directory) = directory {
            command.current_dir(directory);
        }
        let format_error = |error| format!("{}: {error}", program.display());
        let mut child = command.spawn().map_err(format_error)?;
        let pid = Pid::from_child(&child);
        self.running.locked().push(pid);
        if self.is_stopped() {
            kill_process_group(pid, Signal::TERM).ok();
        }
        let mut output = Vec::new();
        let read_result = child.stdout.take().map(|mut pipe| pipe.read_to_end(&mut output));
        let status = child.wait();
        self.running.locked().retain(|running| *running != pid);
        read_result.transpose().map_err(format_error)?;
        let status = status.map_err(format_error)?;
        if status.success() { Ok(output) } else { Err(describe_exit(status)) }
    }

    /// Sends `signal` to all running programs. Programs started later get SIGTERM at once.
    pub fn stop_all(&self, signal: Signal) {
        self.is_stopped.store(true, Ordering::SeqCst);
        for pid in self.running.locked().iter() {
            // Ignore a failure, because the process may have exited already.
            kill_process_group(*pid, signal).ok();
        }
    }

    /// Returns whether `stop_all` has been called.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::SeqCst)
    }
}
