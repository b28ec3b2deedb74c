//! The option that names a recorded run, for commands that show a task after its delivery.

use std::path::Path;

use clap::Args;
use muster_frontend::records::dirs;
use muster_frontend::records::recorded_tasks::RecordedRun;
use muster_frontend::records::run_record::{RunRecord, TaskEntry, run_numbers};
use muster_proto::diagnostic::{CommandError, Diagnostic};

use super::MasterAddressArgs;
use super::task_selector::current_directory;

/// A run of this computer.
#[derive(Clone, Copy, Debug)]
pub enum RunName {
    Number(u64),
    Last,
}

impl RunName {
    /// Parses a number, or `last`.
    pub fn parse(text: &str) -> Result<RunName, &'static str> {
        match text {
            "last" => Ok(RunName::Last),
            _ => text
                .parse()
                .map(RunName::Number)
                .map_err(|_| "give a number, or last"),
        }
    }

    /// Reads the run's record from the state directory.
    ///
    /// # Errors
    /// Fails if the record is missing or unreadable.
    pub fn read(self, state: &Path) -> Result<RecordedRun, CommandError> {
        let number = self.number(state);
        Ok(RecordedRun::read(state, number)?.ok_or(NotRecorded::Run(number))?)
    }

    /// Opens the run's record without loading its tasks.
    ///
    /// # Errors
    /// There is no record, or it cannot be read.
    pub fn open(self, state: &Path) -> Result<RunRecord, CommandError> {
        let number = self.number(state);
        Ok(RunRecord::open(state, number)?.ok_or(NotRecorded::Run(number))?)
    }

    fn number(self, state: &Path) -> u64 {
        match self {
            RunName::Number(number) => number,
            RunName::Last => run_numbers(state).pop().unwrap_or(1),
        }
    }
}

/// The option that names a recorded run.
#[derive(Args, Debug)]
pub struct RecordedRunArgs {
    /// Look up the task by its number within this recorded run. Give a run number from
    /// `muster runs`, or `last` for the most recent run
    #[arg(long, value_name = "RUN", value_parser = RunName::parse)]
    run: Option<RunName>,
}

impl RecordedRunArgs {
    /// If a run is selected, returns its number and its entry for the task `text`. When there is no
    /// master, the last run is selected by default, provided that it was a local run.
    ///
    /// # Errors
    /// The record cannot be read, or lacks the task.
    pub fn find(
        &self,
        text: &str,
        master: &MasterAddressArgs,
    ) -> Result<Option<(u64, TaskEntry)>, CommandError> {
        if self.run.is_none() && master.name().is_ok() {
            if master.project.is_none() && has_local_run_just_failed() {
                eprintln!(
                    " note: this is the project's task; add --run last for the task of your last local run"
                );
            }
            return Ok(None);
        }
        let state = dirs::state()?;
        let mut run = match self.run {
            Some(name) => name.open(&state)?,
            None => match RunName::Last.open(&state) {
                Ok(run) if is_local(&run)? => run,
                Ok(_) | Err(_) => return Ok(None),
            },
        };
        let end = find_task(&mut run, text)?.ok_or_else(|| NotRecorded::Task {
            run: run.number,
            task: text.to_owned(),
        })?;
        Ok(Some((run.number, end)))
    }
}

/// Whether a run used an embedded federation. Old records show this only in their tasks.
fn is_local(run: &RunRecord) -> Result<bool, CommandError> {
    Ok(run.start.master.is_empty()
        && (run.start.has_fingerprints
            || RunName::Number(run.number)
                .read(&dirs::state()?)?
                .is_embedded()))
}

/// Returns whether the newest run was a local run in this directory that did not succeed.
fn has_local_run_just_failed() -> bool {
    let newest = || {
        let state = dirs::state().ok()?;
        RunRecord::open(&state, run_numbers(&state).pop()?).ok()?
    };
    newest().is_some_and(|record| {
        record.start.master.is_empty()
            && record.start.directory == current_directory()
            && !record.is_running
            && !record.has_succeeded()
    })
}

/// Finds task `2` by its position in the run's arguments, and `t2` by the name that a local run's
/// failure report printed. The two differ after a resume or with `--shuf`.
fn find_task(run: &mut RunRecord, text: &str) -> Result<Option<TaskEntry>, CommandError> {
    let Ok(number) = text.strip_prefix('t').unwrap_or(text).parse::<u64>() else {
        return Ok(None);
    };
    let ends = run.read_ends(&|end| end.number == number || end.task.0 == number)?;
    let by_position = ends.iter().rfind(|end| end.number == number);
    let is_local = is_local(run)?;
    let reported = ends.iter().rfind(|end| is_local && end.task.0 == number);
    if text.starts_with('t') {
        return Ok(reported.or(by_position).cloned());
    }
    if reported.is_some_and(|end| end.number != number) {
        eprintln!(
            " note: {number} is a position in the run's arguments; write t{number} for the task that the run reported as t{number}"
        );
    }
    Ok(by_position.cloned())
}

/// The records of this computer lack a run or a task.
#[derive(Debug, thiserror::Error)]
enum NotRecorded {
    #[error("run {0} has no record on this computer; `muster runs` lists the recorded runs")]
    Run(u64),
    #[error("run {run} has no ended task {task}; `muster runs {run}` lists its tasks")]
    Task { run: u64, task: String },
}

impl Diagnostic for NotRecorded {
    fn code(&self) -> &'static str {
        "MU0311"
    }
}
