//! The log beside a workflow, and what it says of an earlier run.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use muster_client::FileError;
use muster_proto::os_text;
use muster_transport::clock::wall_ms;
use muster_workflow::makeflow::log::{self, Logged, LoggedTask, RuleState};
use muster_workflow::makeflow::{Graph, Makeflow};
use rustix::process::{Pid, Signal, kill_process_group};

use super::nesting::Nesting;
use super::up_to_date::complete_rules;

/// The log of a run.
#[derive(Debug)]
pub struct FileLog {
    path: PathBuf,
    file: File,
    complete: Vec<bool>,
    tasks: BTreeMap<u64, LoggedTask>,
}

impl FileLog {
    /// Opens the log, and decides which rules need not run again: their files are there, and neither these nor their inputs have
    /// changed since.
    ///
    /// # Errors
    /// The log cannot be read or written.
    pub fn open(
        path: &Path,
        makeflow: &Makeflow,
        graph: &Graph,
        nesting: &Nesting,
    ) -> Result<FileLog, FileError> {
        let failed = |source| FileError::new(path, source);
        let text = match fs::read(path) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(failed(error)),
        };
        let logged = log::read(&text);
        // In the log of a workflow above, the running jobs include this process.
        if !nesting.is_repeated() {
            end_left_jobs(makeflow, &logged);
        }
        let file = File::options().create(true).append(true).open(path);
        let mut log = FileLog {
            path: path.to_owned(),
            file: file.map_err(failed)?,
            complete: complete_rules(makeflow, graph, &logged, path),
            tasks: logged.tasks,
        };
        // The last line may be cut.
        let start = if text.is_empty() || text.ends_with('\n') {
            ""
        } else {
            "\n"
        };
        log.write(&format!("{start}# STARTED {}\n", now_us()))?;
        Ok(log)
    }

    /// Whether each rule is complete.
    pub fn complete(&self) -> &[bool] {
        &self.complete
    }

    /// Removes and returns the task that each rule was, by fingerprint.
    pub fn take_tasks(&mut self) -> BTreeMap<u64, LoggedTask> {
        std::mem::take(&mut self.tasks)
    }

    /// Notes that a rule has another state. `more` are further lines, before it.
    ///
    /// # Errors
    /// The log cannot be written.
    pub fn add(
        &mut self,
        rule: u32,
        (state, job): (RuleState, u64),
        counts: [usize; 5],
        more: &str,
    ) -> Result<(), FileError> {
        self.write(&(log::line(now_us(), rule, state, job, counts) + more))
    }

    /// Notes the size of a file, or that it was removed.
    pub fn file_line(name: &str, bytes: Option<u64>) -> String {
        let (state, bytes) = bytes.map_or((4, 0), |bytes| (2, bytes));
        format!("# FILE {} {name} {state} {bytes}\n", now_us())
    }

    /// Notes how the run has ended: `COMPLETED`, `FAILED` or `ABORTED`.
    ///
    /// # Errors
    /// The log cannot be written.
    pub fn end(&mut self, how: &str) -> Result<(), FileError> {
        self.write(&format!("# {how} {}\n", now_us()))
    }

    /// Writes text at the end.
    ///
    /// # Errors
    /// The log cannot be written.
    pub fn write(&mut self, text: &str) -> Result<(), FileError> {
        let written = self.file.write_all(text.as_bytes());
        written.map_err(|source| FileError::new(&self.path, source))
    }
}

/// Returns microseconds since 1970.
pub fn now_us() -> u64 {
    wall_ms() * 1_000
}

/// Ends processes of rules that a killed run has left.
fn end_left_jobs(makeflow: &Makeflow, logged: &Logged) {
    for (rule, job) in &logged.running {
        let Some(rule) = makeflow.rules.get(*rule as usize) else {
            continue;
        };
        let is_its = || {
            let words = fs::read(format!("/proc/{job}/cmdline")).unwrap_or_default();
            let command = rule.command();
            let wanted = [b"/bin/sh\0-c\0", &*os_text::decode(&command), b"\0"].concat();
            words == wanted
        };
        let process = i32::try_from(*job).ok().and_then(Pid::from_raw);
        if let Some(process) = process.filter(|_| is_its()) {
            // It may end by itself.
            kill_process_group(process, Signal::KILL).ok();
            while is_its() {
                thread::park_timeout(Duration::from_millis(5));
            }
        }
    }
}
