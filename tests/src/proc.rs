//! Finds and kills a test's processes through `/proc`. They are recognised by a *mark*: the path of
//! the test's temporary directory.

use std::fs;
use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};

/// A running process that `with_mark` has found.
#[derive(Debug)]
pub struct LiveProcess {
    pid: i32,
    /// The command line, with spaces between the arguments.
    pub command_line: String,
}

/// Returns all processes with `mark` in their command line, environment or working directory. The
/// test's own process is left out.
pub fn with_mark(mark: &str) -> Vec<LiveProcess> {
    let entries = fs::read_dir("/proc").expect("there is a /proc").flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let own_pid = i32::try_from(std::process::id()).expect("a pid is positive");
    pids.filter(|pid| *pid != own_pid).filter_map(|pid| read_if_marked(pid, mark)).collect()
}

/// Kills the processes by their ids.
pub fn kill(processes: &[LiveProcess]) {
    for process in processes {
        if let Some(pid) = Pid::from_raw(process.pid) {
            // Ignore the error for a process that has already exited.
            let _killed = kill_process(pid, Signal::KILL);
        }
    }
}

/// Returns whether a process has a handler for `signal`.
pub fn catches(pid: Pid, signal: Signal) -> bool {
    let status =
        fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero())).unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    mask >> (signal.as_raw() - 1) & 1 == 1
}

/// Returns the process if it has the mark. Zombies never match, because they have no command line,
/// environment or directory.
fn read_if_marked(pid: i32, mark: &str) -> Option<LiveProcess> {
    let proc_dir = Path::new("/proc").join(pid.to_string());
    let line = fs::read(proc_dir.join("cmdline")).unwrap_or_default();
    let environment = fs::read(proc_dir.join("environ")).unwrap_or_default();
    let directory = fs::read_link(proc_dir.join("cwd")).unwrap_or_default();
    let has_mark = contains(&line, mark)
        || contains(&environment, mark)
        || directory.to_string_lossy().contains(mark);
    let line = String::from_utf8_lossy(&line).replace('\0', " ");
    has_mark.then_some(LiveProcess { pid, command_line: line })
}

fn contains(bytes: &[u8], mark: &str) -> bool {
    bytes.windows(mark.len()).any(|window| window == mark.as_bytes())
}
