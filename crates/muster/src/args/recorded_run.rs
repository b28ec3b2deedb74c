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

    /// Reads its record below `state`.
    ///
    /// # Errors
    /// There is none, or it cannot be read.
    pub fn read(self, state: &Path) -> Result<RecordedRun, CommandError> {
        let number = match self {
            RunName::Number(number) => number,
            RunName::Last => run_numbers(state).pop().unwrap_or(1),
        };
        Ok(RecordedRun::read(state, number)?.ok_or(NotRecorded::Run(number))?)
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
    /// Returns the number of a run and the end of its task `text`, if a run is named. Where there is
    /// no master, the last run counts as named if it had a federation of its own.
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
        let run = match self.run {
            Some(name) => name.read(&state)?,
            None => match RunName::Last.read(&state) {
                Ok(run) if run.is_embedded() => run,
                Ok(_) | Err(_) => return Ok(None),
            },
        };
        let end = find_task(&run, text).ok_or_else(|| NotRecorded::Task {
            run: run.number,
            task: text.to_owned(),
        })?;
        Ok(Some((run.number, end.clone())))
    }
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
            && !record.has_ended_well()
    })
}

/// Finds task `2` by its position in the run's arguments, and `t2` by the name that a local run's
/// failure report printed. The two differ after a resume or with `--shuf`.
fn find_task<'a>(run: &'a RecordedRun, text: &str) -> Option<&'a TaskEntry> {
    let number = text.strip_prefix('t').unwrap_or(text).parse().ok()?;
    let by_position = run.last_end(number);
    let reported = run
        .ended
        .values()
        .find(|end| run.is_embedded() && end.task.0 == number);
    if text.starts_with('t') {
        return reported.or(by_position);
    }
    if reported.is_some_and(|end| end.number != number) {
        eprintln!(
            " note: {number} is a position in the run's arguments; write t{number} for the task that the run reported as t{number}"
        );
    }
    by_position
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
