//! The `--run` option, which looks up a task in this computer's record of an earlier `muster run`
//! or `muster submit` instead of at a master.

use std::path::Path;

use clap::Args;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_study::dirs;
use muster_study::records::recorded_run::RecordedRun;
use muster_study::records::run_record::{RunRecord, TaskEntry, run_numbers};

use super::MasterAddressArgs;
use super::task_selector::current_directory;

/// Selects a run recorded on this computer.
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
            _ => text.parse().map(RunName::Number).map_err(|_| "give a number, or last"),
        }
    }

    /// Reads the run's record from the state directory.
    ///
    /// # Errors
    /// Fails if the record is missing or unreadable.
    fn read(self, state_dir: &Path) -> Result<RecordedRun, CommandError> {
        let number = self.number(state_dir);
        Ok(RecordedRun::read(state_dir, number)?.ok_or(NotRecorded::Run(number))?)
    }

    /// Opens the run's record without loading its tasks.
    ///
    /// # Errors
    /// Fails if the record is missing or unreadable.
    pub fn open(self, state_dir: &Path) -> Result<RunRecord, CommandError> {
        let number = self.number(state_dir);
        Ok(RunRecord::open(state_dir, number)?.ok_or(NotRecorded::Run(number))?)
    }

    fn number(self, state_dir: &Path) -> u64 {
        match self {
            RunName::Number(number) => number,
            RunName::Last => run_numbers(state_dir).pop().unwrap_or(1),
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
    /// Looks up the task that `text` names in a recorded run, and returns the run's number and the
    /// task's entry. Returns `None` if the caller should ask a master instead.
    ///
    /// If neither `--run` nor a master is given, the most recent run is used, but only if it was
    /// local.
    ///
    /// # Errors
    /// Fails if the record is unreadable or lacks the task.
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
        let state_dir = dirs::state()?;
        let mut run = match self.run {
            Some(name) => name.open(&state_dir)?,
            None => match RunName::Last.open(&state_dir) {
                Ok(run) if is_local(&run)? => run,
                Ok(_) | Err(_) => return Ok(None),
            },
        };
        let entry = find_task(&mut run, text)?
            .ok_or_else(|| NotRecorded::Task { run: run.number, task: text.to_owned() })?;
        Ok(Some((run.number, entry)))
    }
}

/// Returns whether a run was local.
///
/// In the current record format (`has_fingerprints`), an empty master name proves that the run was
/// local. A record in the older format must be read in full to find out.
fn is_local(run: &RunRecord) -> Result<bool, CommandError> {
    Ok(run.start.master.is_empty()
        && (run.start.has_fingerprints
            || RunName::Number(run.number).read(&dirs::state()?)?.is_embedded()))
}

/// Returns whether the newest run was a local run in this directory that did not succeed.
fn has_local_run_just_failed() -> bool {
    let newest = || {
        let state_dir = dirs::state().ok()?;
        RunRecord::open(&state_dir, run_numbers(&state_dir).pop()?).ok()?
    };
    newest().is_some_and(|record| {
        record.start.master.is_empty()
            && record.start.directory == current_directory()
            && !record.is_running
            && !record.has_succeeded()
    })
}

/// Looks up a task in a run. The text `2` means the task for the run's second argument
/// (`entry.number`). The text `t2` means the task with ID 2 (`entry.task`), as printed in a local
/// run's failure report. These can be different tasks after a resume or with `--shuf`.
fn find_task(run: &mut RunRecord, text: &str) -> Result<Option<TaskEntry>, CommandError> {
    let Ok(number) = text.strip_prefix('t').unwrap_or(text).parse::<u64>() else {
        return Ok(None);
    };
    let entries =
        run.read_ended_tasks(&|entry| entry.number == number || entry.task.0 == number)?;
    let by_position = entries.iter().rfind(|entry| entry.number == number);
    let is_local = is_local(run)?;
    let by_id = entries.iter().rfind(|entry| is_local && entry.task.0 == number);
    if text.starts_with('t') {
        return Ok(by_id.or(by_position).cloned());
    }
    if by_id.is_some_and(|entry| entry.number != number) {
        eprintln!(
            " note: {number} is a position in the run's arguments; write t{number} for the task that the run reported as t{number}"
        );
    }
    Ok(by_position.cloned())
}

/// A run or task is missing from this computer's records.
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
