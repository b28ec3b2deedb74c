//! Prints the command line's warnings for library users too: discarded files, a missing
//! environment, and a summary of failures. Each warning goes to standard error once.
//!
//! Work Queue applications and workflows report their own results, so the warnings cover only tasks
//! that were submitted with options. The C library promises to print nothing, so it gets no notes.

use std::collections::HashMap;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::task::{Command, WHOLE_DIRECTORY};
use muster_proto::text::quantity::counted;

use super::{CheckedOptions, NewTask};
use crate::receive::failure_reports::FailureReports;
use crate::receive::notes::{ExpectedEnvironment, Syntax, warn_of_discarded};

/// The notes of one queue.
#[derive(Debug, Default)]
pub(super) struct QueueNotes(Mutex<Notes>);

#[derive(Debug, Default)]
struct Notes {
    syntax: Syntax,
    is_silent: bool,
    /// The tasks without an outcome, by the queue's numbers.
    open: HashMap<u64, OpenTask>,
    /// The environment of the last task, which the next task usually shares.
    environment: Arc<ExpectedEnvironment>,
    has_named_discarded: bool,
    has_named_environment: bool,
    /// The failures since the last summary, and their number.
    failures: (FailureReports, u64),
    summaries: usize,
}

#[derive(Debug)]
struct OpenTask {
    /// The command's words, separated by NUL. `None` for a function call, which raises its own
    /// exception.
    command: Option<Box<str>>,
    returns_whole_directory: bool,
    environment: Arc<ExpectedEnvironment>,
}

impl QueueNotes {
    /// Chooses the syntax of advice by the kind of library client.
    pub fn set_program(&self, program: &str) {
        let mut notes = self.lock();
        notes.is_silent = program == "c";
        notes.syntax = if program == "python" {
            Syntax::Python
        } else {
            Syntax::CommandLine
        };
    }

    /// Returns whether the library must not print.
    pub fn is_silent(&self) -> bool {
        self.lock().is_silent
    }

    /// Records a task that is being submitted. The queue's own workers inherit the submitter's
    /// environment, so their environment is not checked.
    pub fn expect(
        &self,
        number: u64,
        options: &CheckedOptions,
        task: &NewTask,
        has_own_workers: bool,
    ) {
        if self.is_silent() {
            return;
        }
        let is_call = matches!(options.template().command, Command::Call(_));
        let environment = if is_call || has_own_workers {
            ExpectedEnvironment::default()
        } else {
            ExpectedEnvironment::of(
                options.template(),
                options.options().software.is_some(),
                &task.command,
            )
        };
        let notes = &mut *self.lock();
        if *notes.environment != environment {
            notes.environment = Arc::new(environment);
        }
        let open = OpenTask {
            command: (!is_call).then(|| {
                task.command
                    .join("\0")
                    .chars()
                    .take(COMMAND_CHARS_MAX)
                    .collect()
            }),
            returns_whole_directory: task
                .outputs
                .iter()
                .any(|output| output.name == WHOLE_DIRECTORY),
            environment: Arc::clone(&notes.environment),
        };
        notes.open.insert(number, open);
    }

    /// Adds the outcome of the task with this number.
    pub fn add(&self, number: u64, outcome: &Outcome) {
        let notes = &mut *self.lock();
        let Some(task) = notes.open.remove(&number) else {
            return;
        };
        if let Some(command) = task
            .command
            .as_ref()
            .filter(|_| !outcome.is_done() && !outcome.is_cancelled())
        {
            // The report has the master's numbers, which `muster explain` and `muster logs` accept.
            notes.failures.0.add(outcome, || {
                let mut words = Vec::from_iter(command.split('\0').map(str::to_owned));
                if outcome.is_in_bash(false) {
                    "bash".clone_into(&mut words[0]);
                }
                words
            });
            notes.failures.1 += 1;
        }
        let OutcomeKind::Ran { ran, .. } = &outcome.kind else {
            return;
        };
        if !notes.has_named_discarded
            && let Some(warning) =
                warn_of_discarded(ran, notes.syntax, task.returns_whole_directory, &[])
        {
            notes.has_named_discarded = true;
            let place = if task.command.is_none() {
                " in with_files()"
            } else {
                ""
            };
            tell(&format!("warning: {warning}{place}"));
        }
        if !notes.has_named_environment
            && let Some(warning) = task.environment.compare(ran, notes.syntax)
        {
            notes.has_named_environment = true;
            tell(&format!("warning: {warning}"));
        }
    }

    /// Prints the failures since the last summary. An application that waits for one task at a time
    /// gets only the first summaries, and one for the rest when it closes the queue.
    pub fn summarize(&self, is_closing: bool) {
        let notes = &mut *self.lock();
        if notes.failures.1 > 0 && (is_closing || notes.summaries < SUMMARIES_MAX) {
            let (reports, count) = std::mem::take(&mut notes.failures);
            notes.summaries += 1;
            tell(&format!(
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
pub(super) fn tell(message: &str) {
    // On a terminal, it replaces a progress line.
    let start = if io::stderr().is_terminal() {
        "\r\x1b[K"
    } else {
        ""
    };
    io::stderr()
        .write_all(format!("{start}muster: {message}\n").as_bytes())
        .ok();
}

const SUMMARIES_MAX: usize = 20;
/// The most characters kept of a command, which is more than a summary shows.
const COMMAND_CHARS_MAX: usize = 200;
