//! Reads and appends to a workflow's progress log (`*.makeflowlog`). The log is locked, so that
//! only one run uses it at a time.
//!
//! The log identifies a rule by its fingerprint.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use crate::makeflow::Makeflow;
use crate::makeflow::jx::Decimals;
use crate::makeflow::log::{self, Logged, RuleAtSite, RuleState, RuleTask};
use muster_host::clock::wall_ms;
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text;
use muster_session::FileError;
use rustix::process::{Pid, Signal, getpgid, kill_process_group};

use super::MakeflowError;
use super::nesting::Nesting;

/// An open, locked log.
#[derive(Debug)]
pub struct FileLog {
    path: PathBuf,
    file: File,
    /// The tasks that earlier runs submitted, by rule fingerprint.
    tasks: BTreeMap<u64, RuleTask>,
    site_tasks: BTreeMap<u64, RuleAtSite>,
}

/// Returns how earlier runs formatted decimal numbers in JX (Makeflow's JSON-based workflow
/// language), as recorded in `log`.
pub fn decimals_of(log: &Path) -> Decimals {
    log::decimals(&String::from_utf8_lossy(&fs::read(log).unwrap_or_default()))
}

/// Locks a log until it is closed.
///
/// # Errors
/// Fails if another run has locked the log.
pub fn lock(file: &File, path: &Path) -> Result<(), MakeflowError> {
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(MakeflowError::Running(path.display().to_string())),
        // Continue without a lock on network file systems that do not support locking.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}

impl FileLog {
    /// Opens and parses the log, and kills any processes left by a killed run.
    ///
    /// # Errors
    /// Fails if the log cannot be read or written, or another run has locked it.
    pub fn open(
        path: &Path,
        makeflow: &Makeflow,
        nesting: &Nesting,
    ) -> Result<(FileLog, Logged), CommandError> {
        let to_error = |source: io::Error| FileError::new(path, source);
        let mut file =
            File::options().create(true).read(true).append(true).open(path).map_err(to_error)?;
        let is_file = file.metadata().map_err(to_error)?.is_file();
        let mut bytes = Vec::new();
        if is_file && !nesting.shares_log() {
            lock(&file, path)?;
        }
        if is_file {
            file.read_to_end(&mut bytes).map_err(to_error)?;
        }
        let text = String::from_utf8_lossy(&bytes);
        if !log::is_log(&text) {
            let reason =
                "this is not a workflow log in UTF-8; if you remove it, all rules run again";
            return Err(super::invalid(path, &reason).into());
        }
        let mut logged = log::read(&text);
        // If a rule of an outer workflow started this run and both use the same log, the jobs that
        // are logged as running include this process. Do not kill them.
        if !nesting.shares_log() {
            kill_orphaned_jobs(makeflow, &logged, nesting);
        }
        let mut log = FileLog {
            path: path.to_owned(),
            file,
            tasks: std::mem::take(&mut logged.tasks),
            site_tasks: std::mem::take(&mut logged.site_tasks),
        };
        // Mark an incomplete last line as truncated before appending to the log.
        if bytes.last().is_some_and(|last| *last != b'\n') {
            log.write(log::TRUNCATION_MARKER)?;
        }
        Ok((log, logged))
    }

    /// Removes and returns the logged task of each rule, by fingerprint.
    pub fn take_tasks(&mut self) -> BTreeMap<u64, RuleTask> {
        std::mem::take(&mut self.tasks)
    }

    /// Removes and returns the logged tasks whose outputs stayed at a worker's site. The map's keys
    /// are rule fingerprints.
    pub fn take_site_tasks(&mut self) -> BTreeMap<u64, RuleAtSite> {
        std::mem::take(&mut self.site_tasks)
    }

    /// Logs a rule's state change, followed by `extra_lines`. For a running local rule, `pid` is
    /// its PID. `counts` holds the numbers of waiting, running, complete, failed and aborted rules.
    ///
    /// # Errors
    /// Fails if the log cannot be written.
    pub fn add(
        &mut self,
        rule: u32,
        state: RuleState,
        pid: u64,
        counts: log::RuleCounts,
        extra_lines: &str,
    ) -> Result<(), FileError> {
        self.write(&(log::line(now_us(), rule, state, pid, counts) + extra_lines))
    }

    /// Returns the log line that records a file's removal, which is file state 4 in Makeflow's
    /// format.
    pub fn removal_line(name: &str) -> String {
        format!("# FILE {} {name} 4 0\n", now_us())
    }

    /// Logs the run's final status: `COMPLETED`, `FAILED` or `ABORTED`.
    ///
    /// # Errors
    /// Fails if the log cannot be written.
    pub fn end(&mut self, status: &str) -> Result<(), FileError> {
        self.write(&format!("# {status} {}\n", now_us()))
    }

    /// Appends text to the log.
    ///
    /// # Errors
    /// Fails if the log cannot be written.
    pub fn write(&mut self, text: &str) -> Result<(), FileError> {
        let result = self.file.write_all(text.as_bytes());
        result.map_err(|source| FileError::new(&self.path, source))
    }
}

/// Returns microseconds since 1970.
pub fn now_us() -> u64 {
    wall_ms() * 1_000
}

/// Kills the rule processes left by a killed run.
fn kill_orphaned_jobs(makeflow: &Makeflow, logged: &Logged, nesting: &Nesting) {
    for (rule, logged_pid) in &logged.running {
        let read_proc_file =
            |name: &str| fs::read(format!("/proc/{logged_pid}/{name}")).unwrap_or_default();
        // The PID may have been reused, so check that the process has the environment variable that
        // this workflow sets for its rules. A process may lack the variable, so also accept a
        // matching command line.
        let expected_cmdline = makeflow
            .rules
            .get(*rule as usize)
            .map(|rule| [b"/bin/sh\0-c\0", &*os_text::decode(&rule.command()), b"\0"].concat());
        let is_rule_process = || {
            nesting.is_own_rule_process(*logged_pid)
                || Some(read_proc_file("cmdline")) == expected_cmdline
        };
        let process = i32::try_from(*logged_pid).ok().and_then(Pid::from_raw);
        if let Some(process) =
            process.filter(|pid| is_rule_process() && getpgid(Some(*pid)) == Ok(*pid))
        {
            // Ignore a failure, because the process may have exited already.
            kill_process_group(process, Signal::KILL).ok();
            while is_rule_process() {
                thread::sleep(Duration::from_millis(5));
            }
        }
    }
}
