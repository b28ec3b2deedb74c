//! Prints the output, failures and warnings of tasks as they end, for the commands `run`, `submit`,
//! `wait`, `retry` and `exec`.
//!
//! Tasks that this command created form its ensemble. `muster wait` instead receives tasks that
//! earlier commands submitted, so its tasks may belong to several different submits.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _, Write as _};

use muster_host::clock::Clock;
use muster_host::output::print_warnings;
use muster_plan::ensemble::{Ensemble, EnsembleTask};
use muster_proto::TaskId;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::outcome::OutcomeKind;
use muster_proto::task_set::{TaskSet, describe_tasks};
use muster_proto::wire::KnownState;
use muster_report::escape::escape_control;
use muster_session::FileError;
use muster_session::places::RenamedResult;
use muster_session::receive::download::TaskStreams;
use muster_session::receive::notes::{RunNotes, UnmatchedPatterns};
use muster_session::run::{DeliveredTask, RunEvent, RunObserver, RunPlan, RunReport};
use muster_session::{StreamContents, to_ranges};
use muster_store::Durability;
use serde_json::json;

use super::outcome_json::outcome_json;
use super::print::sync_redirected_output;
use super::result_notes::{describe_notes, describe_renamed_results, describe_unsaved};
use super::streams::TaggedStreams;
use super::{ProgressPrinter, Streams, Tally, shell_quote};

/// Selects which command's output conventions to follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrintStyle {
    /// Tasks are numbered by their position in the arguments. A closed standard output stops the
    /// run gracefully.
    Run,
    /// Tasks are numbered by their IDs at the master. Cancelled tasks are reported too.
    Wait,
    /// The task's streams are printed unchanged, and failure is reported through the exit status.
    Exec,
}

/// How task output is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamFormat {
    /// Unchanged.
    Plain,
    /// Each line begins with the task's arguments.
    Tagged,
    /// One line of JSON per task.
    Json,
    /// The streams are not printed, for example because they go to files.
    Hidden,
}

/// Prints task output, and collects the final summary.
pub struct RunPrinter {
    pub streams: Streams,
    pub progress: ProgressPrinter,
    pub tally: Tally,
    pub notes: RunNotes,
    /// The tasks whose results the command is waiting to download.
    pub to_download: TaskSet,
    /// The tasks whose failures are not reported, because later tasks stand for them.
    pub superseded: TaskSet,
    /// The tasks that have been received without a success, by state.
    pub unsuccessful: BTreeMap<KnownState, TaskSet>,
    /// Whether an error other than a task failure has occurred.
    pub has_error: bool,
    renamed: Vec<RenamedResult>,
    style: PrintStyle,
    format: StreamFormat,
    durability: Durability,
    /// The `--output` patterns that have matched nothing so far, per submit. The key is the
    /// submit's first task, or `None` for the tasks that this command submitted itself.
    unmatched_patterns: BTreeMap<Option<TaskId>, UnmatchedPatterns>,
    /// The unsuccessful tasks that were not counted, because they are `superseded`.
    uncounted: TaskSet,
    /// The last byte that was printed since the last flush.
    last_byte: Option<u8>,
}

impl RunPrinter {
    /// Creates a printer without a progress display. `durability` decides whether output is synced
    /// to disk.
    pub fn new(style: PrintStyle, format: StreamFormat, durability: Durability) -> RunPrinter {
        let mut tally = Tally::new(0);
        if style == PrintStyle::Wait {
            tally.reports.show_sites();
        }
        RunPrinter {
            streams: Streams::in_completion_order(),
            progress: ProgressPrinter::silent(Clock::start()),
            notes: RunNotes::default(),
            to_download: TaskSet::default(),
            unmatched_patterns: BTreeMap::new(),
            superseded: TaskSet::default(),
            unsuccessful: BTreeMap::new(),
            uncounted: TaskSet::default(),
            has_error: false,
            renamed: Vec::new(),
            last_byte: None,
            tally,
            style,
            format,
            durability,
        }
    }

    /// Tells the printer how many tasks and which output patterns to expect.
    pub fn expect(&mut self, plan: &RunPlan) {
        self.tally.total = plan.ensemble.task_count();
        self.unmatched_patterns.extend(
            plan.start
                .description
                .iter()
                .map(|description| (None, UnmatchedPatterns::new(&description.patterns))),
        );
    }

    /// Returns the exit code of a command that receives all the tasks that it has submitted.
    pub fn exit_code(&self) -> ExitCode {
        match (self.tally.failed > 0 || self.has_error, self.tally.cancelled > 0) {
            (true, _) => ExitCode::Failed,
            (false, true) => ExitCode::Cancelled,
            (false, false) => ExitCode::Success,
        }
    }

    /// Prints the failures and warnings and, unless `is_quiet` is set, the notes about files.
    pub fn summarize(&self, report: &RunReport, is_quiet: bool) {
        let failures = match (self.style, self.format) {
            (PrintStyle::Exec, _) | (PrintStyle::Wait, StreamFormat::Json) => String::new(),
            // For a single task, omit the excerpt of its standard error, which is still on the
            // screen.
            (PrintStyle::Wait, _) if self.tally.done() == 1 && self.uncounted.is_empty() => {
                self.tally.reports.headlines()
            }
            (PrintStyle::Wait | PrintStyle::Run, _) => self.tally.reports.describe(),
        };
        // Ignore write errors, because standard error may have been closed along with standard
        // output.
        io::stderr().write_all(failures.as_bytes()).ok();
        if !self.uncounted.is_empty() {
            let tasks = self.uncounted.describe();
            eprintln!(" {tasks}: unsuccessful, but repeated or replaced since, so not counted");
        }
        print_warnings(self.unmatched_patterns.values().flat_map(UnmatchedPatterns::warnings));
        print_warnings(self.notes.warnings());
        eprint!("{}", describe_renamed_results(&self.renamed));
        if !is_quiet {
            self.notes
                .summary()
                .iter()
                .filter(|_| self.style != PrintStyle::Exec)
                .for_each(|note| eprintln!(" {note}"));
            eprint!("{}", describe_notes(&report.notes));
        }
        eprint!("{}", describe_unsaved(&report.unplaced, self.style != PrintStyle::Exec));
    }

    /// Reports tasks whose input files cannot be read. `rows` holds (row, error message) pairs.
    fn add_unreadable(&mut self, ensemble: &Ensemble, rows: &[(u64, String)]) -> io::Result<()> {
        let mut by_error = BTreeMap::<&str, Vec<TaskId>>::new();
        for (row, error) in rows {
            match self.style {
                PrintStyle::Run => self.tally.count_unreadable(*row, error),
                PrintStyle::Wait => {
                    by_error.entry(error).or_default().push(TaskId(ensemble.number_of(*row)))
                }
                PrintStyle::Exec => eprintln!("muster: {}", escape_control(error)),
            }
            self.streams.add(*row, TaggedStreams::default())?;
        }
        for (error, tasks) in by_error {
            eprintln!(
                " {}: not submitted: {}",
                describe_tasks(&to_ranges(tasks)),
                escape_control(error)
            );
        }
        self.has_error = true;
        Ok(())
    }

    /// Counts a finished task, and prints its output.
    fn add_ended(&mut self, task: &DeliveredTask<'_>, mut output: TaskStreams) -> io::Result<()> {
        let outcome = task.outcome;
        // It is an error if the task's output files could not be saved.
        self.has_error |= !task.is_placed || task.conflict().is_some();
        self.renamed.extend_from_slice(task.renamed);
        if self.style == PrintStyle::Wait && !outcome.is_done() {
            let state =
                if outcome.is_cancelled() { KnownState::Cancelled } else { KnownState::Failed };
            self.unsuccessful.entry(state).or_default().insert(outcome.task);
        }
        if !outcome.is_done() && self.superseded.contains(outcome.task) {
            self.uncounted.insert(outcome.task);
        } else if self.add_notes(task, &output) && self.style != PrintStyle::Exec {
            // The task failed because its program is missing. One warning reports this for all
            // tasks, so omit the task from the list of failures, and drop its error output.
            self.count(task, false);
            if self.format != StreamFormat::Json {
                output.stderr = StreamContents::default();
            }
        } else {
            self.count(task, true);
        }
        let formatted = self.format_streams(task, output)?;
        if let Some(last) = [&formatted.written.stderr, &formatted.written.stdout]
            .into_iter()
            .find_map(StreamContents::last_byte)
        {
            self.progress.clear();
            self.last_byte = Some(last);
        }
        self.streams.add(task.row.as_ref().map_or(0, |row| row.position), formatted)?;
        // Warn if an input was recomputed, and other tasks have read a different version of it.
        if let Some(warning) =
            outcome.mixed_input.as_ref().filter(|_| self.format != StreamFormat::Json)
        {
            self.progress.clear();
            eprintln!(" warning for {}: {warning}", outcome.task);
        }
        if self.style != PrintStyle::Run && !self.streams.is_stdout_open() {
            return Err(rustix::io::Errno::PIPE.into());
        }
        Ok(())
    }

    /// Counts an outcome. `is_reported` says whether a failure is listed in the final summary.
    fn count(&mut self, task: &DeliveredTask<'_>, is_reported: bool) {
        let outcome = task.outcome;
        let failed_before = self.tally.failed;
        self.tally.count(outcome, task.label.as_deref(), is_reported.then_some(|| task.command()));
        if self.style != PrintStyle::Wait {
            return;
        }
        if outcome.is_cancelled() {
            self.tally.reports.add(outcome, task.label.as_deref(), || task.command());
        }
        let awaits_others =
            self.to_download.ranges().any(|range| range != (outcome.task, outcome.task));
        // Announce the first failure at once, because the summary comes only after all tasks end.
        if (failed_before, self.tally.failed) == (0, 1)
            && awaits_others
            && self.format != StreamFormat::Json
            && io::stderr().is_terminal()
        {
            eprintln!(" {} has failed; all failures are reported when the wait ends", outcome.task);
        }
    }

    /// Collects the notes and warnings about a finished task. Returns whether the task failed only
    /// because its program is missing.
    fn add_notes(&mut self, task: &DeliveredTask<'_>, output: &TaskStreams) -> bool {
        let outcome = task.outcome;
        let OutcomeKind::Ran { ran, .. } = &outcome.kind else {
            return false;
        };
        if let Some(EnsembleTask { ensemble, position: row }) =
            task.row.as_ref().filter(|_| !task.was_printed)
        {
            self.unmatched_patterns.entry(None).or_default().add_filled(
                ran,
                &output.packed_entries,
                |name| ensemble.fill_output(name, *row),
            );
        } else if let Some((first_task, submit)) = task.submit {
            self.unmatched_patterns
                .entry(Some(first_task))
                .or_insert_with(|| UnmatchedPatterns::new(&submit.patterns))
                .add(ran, &output.packed_entries);
        }
        if self.style == PrintStyle::Exec {
            return false;
        }
        let missing = self.notes.add(ran, &output.stderr, task.facts());
        missing
            .inspect(|missing| self.notes.add_affected_task(missing, outcome.task))
            .is_some_and(|missing| missing.is_whole_failure)
    }

    fn format_streams(
        &self,
        task: &DeliveredTask<'_>,
        output: TaskStreams,
    ) -> io::Result<TaggedStreams> {
        let arguments = || {
            task.row.as_ref().map(|row| row.ensemble.arguments_of(row.position)).unwrap_or_default()
        };
        let mut formatted = TaggedStreams::default();
        match self.format {
            StreamFormat::Hidden => {}
            StreamFormat::Plain => formatted.written = output,
            StreamFormat::Tagged => {
                (formatted.written, formatted.tag) = (output, arguments().join(" ") + "\t")
            }
            StreamFormat::Json => {
                let command = Some(shell_quote(&task.command())).filter(|line| !line.is_empty());
                let mut line = outcome_json(task.outcome, &output, command.as_deref())?;
                if let Some(row) = task.row.as_ref().filter(|_| self.style == PrintStyle::Run) {
                    line["task"] = json!(row.ensemble.number_of(row.position));
                    line["arguments"] = json!(arguments());
                }
                formatted.written.stdout = StreamContents::Memory(format!("{line}\n").into_bytes());
            }
        }
        Ok(formatted)
    }
}

impl RunObserver for RunPrinter {
    fn observe(&mut self, event: RunEvent<'_>) -> Result<(), CommandError> {
        match event {
            RunEvent::Note(note) => {
                self.progress.clear();
                eprintln!(" {note}");
            }
            RunEvent::Warning(warning) | RunEvent::Diverged(warning) => {
                self.progress.clear();
                print_warnings([warning]);
            }
            RunEvent::Unreadable(ensemble, rows) => {
                self.add_unreadable(ensemble, rows).map_err(FileError::of_stdout)?
            }
            // This row has nothing to print. Add empty output, so that `--keep-order` moves past
            // it.
            RunEvent::CollectedElsewhere(row) => {
                self.streams.add(row, TaggedStreams::default()).map_err(FileError::of_stdout)?
            }
            RunEvent::Ended(task, output) => {
                self.add_ended(task, output).map_err(FileError::of_stdout)?
            }
            RunEvent::Flush => {
                if let Some(last) = self.last_byte.take() {
                    self.progress.restore(last == b'\n');
                    sync_redirected_output(self.durability)?;
                }
            }
        }
        Ok(())
    }
}
