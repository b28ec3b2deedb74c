//! The `--run` option, which looks up a task in this computer's record of an earlier `muster run`
//! or `muster submit` instead of at a master.

use std::collections::BTreeMap;
use std::path::Path;

use clap::Args;
use muster_proto::TaskId;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_proto::logs::task_record::TaskState;
use muster_proto::task_set::TaskSet;
use muster_study::dirs;
use muster_study::records::recorded_run::RecordedRun;
use muster_study::records::run_record::{RunEntry, RunRecord, TaskEntry, run_numbers};

use super::MasterAddressArgs;
use super::task_selector::{TaskSelector, current_directory};
use crate::task_list::{Condition, Selectors};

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

    /// Opens the run's record without loading its tasks.
    ///
    /// # Errors
    /// Fails if the record is missing or unreadable.
    pub fn open(self, state_dir: &Path) -> Result<RunRecord, CommandError> {
        let number = match self {
            RunName::Number(number) => number,
            RunName::Last => run_numbers(state_dir).pop().unwrap_or(1),
        };
        Ok(RunRecord::open(state_dir, number)?.ok_or(NotRecorded::Run(number))?)
    }
}

/// The option that names a recorded run.
#[derive(Args, Debug)]
pub struct RecordedRunArgs {
    /// Look up the tasks within this recorded run, by their numbers in the run. Give a run number
    /// from `muster runs`, or `last` for the most recent run
    #[arg(long, value_name = "RUN", value_parser = RunName::parse)]
    run: Option<RunName>,
}

impl RecordedRunArgs {
    pub fn is_given(&self) -> bool {
        self.run.is_some()
    }

    /// Looks up the tasks that `text` selects in a recorded run, and returns the run's number and
    /// their entries. Returns `None` if the caller should ask a master instead.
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
    ) -> Result<Option<(u64, Vec<TaskEntry>)>, CommandError> {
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
        let selectors = Selectors::parse(text)?;
        let selector = TaskSelector::parse(&selectors.tasks)?;
        if self.run.is_none()
            && matches!(selector, TaskSelector::Study | TaskSelector::Here)
            && run.start.directory != current_directory()
        {
            return Ok(None);
        }
        let entries = find_tasks(&mut run, &selectors)?;
        Ok(Some((run.number, entries)))
    }
}

/// Returns whether a run was local.
///
/// In the current record format (`has_fingerprints`), an empty master name proves that the run was
/// local. A record in the older format must be read in full to find out.
fn is_local(run: &RunRecord) -> Result<bool, CommandError> {
    Ok(run.start.master.is_empty()
        && (run.start.has_fingerprints
            || RecordedRun::read(&dirs::state()?, run.number)?
                .is_some_and(|run| run.is_embedded())))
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

/// Returns the last outcome of each selected task of a run, in the order of the run's arguments.
/// `.`, `here`, `last` and `all` stand for the whole run.
///
/// The text `2` means the task for the run's second argument (`entry.number`). The text `t2` means
/// the task with ID 2 (`entry.task`), as printed in a local run's failure report. These can be
/// different tasks after a resume or with `--shuf`.
fn find_tasks(run: &mut RunRecord, selectors: &Selectors) -> Result<Vec<TaskEntry>, CommandError> {
    let is_local = is_local(run)?;
    let mut entries = BTreeMap::new();
    let mut numbers_by_id = BTreeMap::new();
    run.read_entries(&mut |_, entry| {
        if let RunEntry::Task(entry) = entry {
            if is_local {
                numbers_by_id.insert(entry.task, entry.number);
            }
            entries.insert(entry.number, entry);
        }
    })?;
    let mut numbers = TaskSet::default();
    for item in selectors.tasks.split(',') {
        let TaskSelector::Ranges(ranges) = TaskSelector::parse(item)? else {
            numbers.insert_range((TaskId(1), TaskId(u64::MAX)));
            if run.start.is_resume {
                eprintln!(
                    " note: run {} is a resume; the tasks that it has kept belong to earlier runs",
                    run.number
                );
            }
            continue;
        };
        let mut selected = TaskSet::from_iter(ranges);
        let ids = selected.ranges().flat_map(|(first, last)| numbers_by_id.range(first..=last));
        let by_id = TaskSet::of(ids.map(|(_, number)| TaskId(*number)));
        if item.starts_with('t') && !by_id.is_empty() {
            selected = by_id;
        } else if !by_id.difference(&selected).is_empty() {
            eprintln!(
                " note: {item} is a position in the run's arguments; write t{item} for the task that the run reported as t{item}"
            );
        }
        if selected.ranges().all(|(first, last)| entries.range(first.0..=last.0).next().is_none()) {
            return Err(NotRecorded::Task { run: run.number, task: item.to_owned() }.into());
        }
        numbers.extend(selected.ranges());
    }
    let Selectors { conditions, categories, .. } = selectors;
    let category = run.start.description.as_ref().map(|description| &description.category);
    let is_selected = |entry: &TaskEntry| {
        let state = match entry.failure {
            None => TaskState::Done,
            Some(_) if entry.is_cancelled => TaskState::Cancelled,
            Some(_) => TaskState::Failed,
        };
        numbers.contains(TaskId(entry.number))
            && (conditions.is_empty() || conditions.contains(&Condition::State(state)))
            && (categories.is_empty() || category.is_some_and(|name| categories.contains(name)))
    };
    Ok(entries.into_values().filter(is_selected).collect())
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
