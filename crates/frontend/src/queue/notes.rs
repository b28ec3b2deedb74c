//! Gives library users the same notes (warnings) that the CLI prints: files that a task wrote but
//! did not return, and summaries of failures. Notes go to standard error, and the first kind appears
//! only once per queue.
//!
//! Only tasks from `QueueHandle::submit_with` are covered. Work Queue applications and workflow
//! engines submit in other ways, and report their own results. The C library never prints anything.

use std::collections::HashMap;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::{Mutex, MutexGuard, PoisonError};

use muster_describe::library::{CheckedOptions, NewTask};
use muster_describe::syntax::Syntax;
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::task::{Command, WHOLE_DIRECTORY};
use muster_proto::text::quantity::counted;

use crate::receive::failure_reports::FailureReports;
use crate::receive::notes::warn_of_discarded;

/// Collects and prints the warnings for one queue.
#[derive(Debug, Default)]
pub(super) struct QueueNotes(Mutex<Notes>);

#[derive(Debug, Default)]
struct Notes {
    syntax: Syntax,
    is_silent: bool,
    /// The unfinished tasks, by their number in this queue.
    open: HashMap<u64, OpenTask>,
    /// Whether the warning about discarded files (written but not returned) has been printed.
    has_warned_of_discarded: bool,
    /// The failures since the last summary.
    failures: FailureReports,
    failure_count: u64,
    summary_count: usize,
}

#[derive(Debug)]
struct OpenTask {
    /// The command's arguments, separated by NUL. `None` for a function call, whose failure is
    /// raised as an exception instead.
    command: Option<Box<str>>,
    returns_whole_directory: bool,
}

impl QueueNotes {
    /// Sets the calling program's language, which determines whether warnings are printed and how
    /// they spell options.
    pub fn set_program(&self, language: &str) {
        let mut notes = self.lock();
        notes.is_silent = language == "c";
        notes.syntax = if language == "python" { Syntax::Python } else { Syntax::CommandLine };
    }

    /// Returns whether the library must not print.
    pub fn is_silent(&self) -> bool {
        self.lock().is_silent
    }

    /// Records a task that is being submitted.
    pub fn add_submitted(&self, number: u64, options: &CheckedOptions, task: &NewTask) {
        if self.is_silent() {
            return;
        }
        let is_call = matches!(options.template().command, Command::Call(_));
        let notes = &mut *self.lock();
        let open_task = OpenTask {
            command: (!is_call)
                .then(|| task.command.join("\0").chars().take(COMMAND_CHARS_MAX).collect()),
            returns_whole_directory: task
                .outputs
                .iter()
                .any(|output| output.name == WHOLE_DIRECTORY),
        };
        notes.open.insert(number, open_task);
    }

    /// Records the outcome of task `number`, and prints any new warnings.
    pub fn add(&self, number: u64, outcome: &Outcome) {
        let notes = &mut *self.lock();
        let Some(task) = notes.open.remove(&number) else {
            return;
        };
        if let Some(command) =
            task.command.as_ref().filter(|_| !outcome.is_done() && !outcome.is_cancelled())
        {
            // The summary names the task by the id in `outcome`, not by `number`, because
            // `muster explain` and `muster logs` accept only that id.
            notes.failures.add(outcome, || {
                let mut arguments = Vec::from_iter(command.split('\0').map(str::to_owned));
                // Show `bash` if it ran the command in place of the default shell.
                if outcome.is_in_bash(false) {
                    "bash".clone_into(&mut arguments[0]);
                }
                arguments
            });
            notes.failure_count += 1;
        }
        let OutcomeKind::Ran { ran, .. } = &outcome.kind else {
            return;
        };
        if !notes.has_warned_of_discarded
            && let Some(warning) =
                warn_of_discarded(ran, notes.syntax, task.returns_whole_directory, &[])
        {
            notes.has_warned_of_discarded = true;
            let hint = if task.command.is_none() { " in with_files()" } else { "" };
            print_message(&format!("warning: {warning}{hint}"));
        }
    }

    /// Prints the failures since the last summary. After `SUMMARIES_MAX` summaries, further
    /// failures are printed only when the queue closes. Otherwise an application that runs one task
    /// at a time would print a summary for every failure.
    pub fn summarize(&self, is_closing: bool) {
        let notes = &mut *self.lock();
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

    fn lock(&self) -> MutexGuard<'_, Notes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
