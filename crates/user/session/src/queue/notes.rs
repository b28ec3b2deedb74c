//! Prints summaries of failures for library users, on standard error.
//!
//! Only tasks from `QueueHandle::submit_with` are covered. Work Queue applications and workflow
//! engines submit in other ways, and report their own results. The C library never prints anything.

use std::collections::HashMap;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::Mutex;

use muster_plan::library::{CheckedOptions, NewTask};
use muster_proto::outcome::Outcome;
use muster_proto::sync::Locked as _;
use muster_proto::task::Command;
use muster_proto::text::quantity::counted;

use crate::receive::failure_reports::FailureReports;

/// Collects and prints the failures of one queue.
#[derive(Debug, Default)]
pub(super) struct QueueNotes(Mutex<Notes>);

#[derive(Debug, Default)]
struct Notes {
    is_silent: bool,
    /// The NUL-separated arguments of the unfinished tasks, by their number in this queue. Function
    /// calls are left out, because their failures are raised as exceptions.
    open: HashMap<u64, Box<str>>,
    /// The failures since the last summary.
    failures: FailureReports,
    failure_count: u64,
    summary_count: usize,
}

impl QueueNotes {
    /// Sets the calling program's language, which determines whether anything is printed.
    pub fn set_program(&self, language: &str) {
        self.0.locked().is_silent = language == "c";
    }

    /// Returns whether the library must not print.
    pub fn is_silent(&self) -> bool {
        self.0.locked().is_silent
    }

    /// Records a task that is being submitted.
    pub fn add_submitted(&self, number: u64, options: &CheckedOptions, task: &NewTask) {
        if !self.is_silent() && !matches!(options.template().command, Command::Call(_)) {
            let command = task.command.join("\0").chars().take(COMMAND_CHARS_MAX).collect();
            self.0.locked().open.insert(number, command);
        }
    }

    /// Records the outcome of task `number`.
    pub fn add(&self, number: u64, outcome: &Outcome) {
        let notes = &mut *self.0.locked();
        if let Some(command) = notes.open.remove(&number)
            && !outcome.is_done()
            && !outcome.is_cancelled()
        {
            // The summary names the task by the id in `outcome`, not by `number`, because
            // `muster explain` and `muster logs` accept only that id.
            notes.failures.add(outcome, None, || {
                let mut arguments = Vec::from_iter(command.split('\0').map(str::to_owned));
                // Show `bash` if it ran the command in place of the default shell.
                if outcome.is_in_bash(false) {
                    "bash".clone_into(&mut arguments[0]);
                }
                arguments
            });
            notes.failure_count += 1;
        }
    }

    /// Prints the failures since the last summary. After `SUMMARIES_MAX` summaries, further
    /// failures are printed only when the queue closes. Otherwise an application that runs one task
    /// at a time would print a summary for every failure.
    pub fn summarize(&self, is_closing: bool) {
        let notes = &mut *self.0.locked();
        if notes.failure_count > 0 && (is_closing || notes.summary_count < SUMMARIES_MAX) {
            let reports = std::mem::take(&mut notes.failures);
            let count = std::mem::take(&mut notes.failure_count);
            notes.summary_count += 1;
            print_message(&format!(
                "{} failed:\n{}",
                counted(count, "task"),
                reports.describe().trim_end()
            ));
        }
    }
}

/// Prints a message to standard error, ignoring write errors.
pub(super) fn print_message(message: &str) {
    // On a terminal, erase any progress line first.
    let clear_line = if io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
    io::stderr().write_all(format!("{clear_line}muster: {message}\n").as_bytes()).ok();
}

const SUMMARIES_MAX: usize = 20;
/// Maximum number of characters stored per command. A summary shows fewer.
const COMMAND_CHARS_MAX: usize = 200;
