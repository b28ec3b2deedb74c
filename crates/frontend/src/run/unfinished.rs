//! Finds the tasks of a recorded run that have not succeeded, for `muster retry --run`.
//!
//! The run's command is planned again, and only these tasks are submitted. Their outcomes are added
//! to the same record, so a second retry does not repeat those that succeed.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_proto::text::quantity::counted;

use super::RunPlan;
use crate::describe::ensemble::MapSpec;
use crate::records::dirs;
use crate::records::earlier_runs::EarlierRuns;
use crate::records::run_record::{RunEntry, RunRecord, RunStart};
use crate::records::submitted_tasks::RunPart;

/// A recorded run and its progress.
#[derive(Debug)]
pub struct UnfinishedRun {
    /// The run number, as shown by `muster runs`.
    pub number: u64,
    /// The command and its directory.
    pub start: RunStart,
    /// The tasks, if the run is a call of `muster.map`.
    pub map: Option<Arc<MapSpec>>,
    /// The identities (digests of command and file names) of the run's tasks. For a very large run,
    /// tasks that were never submitted may be missing.
    identities: HashSet<u64>,
    /// The identities of the submitted tasks, by their numbers in the run.
    submitted: HashMap<u64, u64>,
    /// The numbers of the tasks whose latest outcome is a success.
    succeeded: HashSet<u64>,
}

/// The tasks that a retry must run to complete a recorded run.
#[derive(Debug)]
pub(super) struct RestOfRun {
    /// Identifies the run and this retry of it.
    pub part: RunPart,
    /// The tasks' positions in the plan.
    pub rows: BTreeSet<u64>,
}

impl UnfinishedRun {
    /// Reads a record.
    ///
    /// # Errors
    /// Fails if the record cannot be read.
    pub fn read(mut record: RunRecord) -> Result<UnfinishedRun, CommandError> {
        let mut run = UnfinishedRun {
            number: record.number,
            start: record.start.clone(),
            map: None,
            identities: HashSet::new(),
            submitted: HashMap::new(),
            succeeded: HashSet::new(),
        };
        record.read_entries(&mut |entry| {
            if let RunEntry::Open(identities) = entry {
                run.identities.extend(identities);
            } else if let RunEntry::Map(map) = entry {
                run.map = Some(map.into());
            } else if let RunEntry::Planned(task) = entry {
                run.identities.insert(task.identity);
                run.submitted.insert(task.number, task.identity);
            } else if let RunEntry::Task(outcome) = entry {
                run.succeeded.remove(&outcome.number);
                run.succeeded.extend(outcome.failure.is_none().then_some(outcome.number));
            }
        })?;
        Ok(run)
    }

    /// Checks that the record has everything that is needed to submit the tasks again.
    ///
    /// # Errors
    /// Fails for a `muster.map` whose tasks need their Python script, and for commands other than
    /// `run` and `submit`.
    pub fn check_repeatable(&self) -> Result<(), CommandError> {
        match (&self.map, self.start.words.first().map(String::as_str)) {
            (Some(map), _) if !map.is_repeatable => {
                Err(CannotFinish::NeedsScript(self.number).into())
            }
            (Some(_), _) | (None, Some("run" | "submit")) => Ok(()),
            (None, _) => Err(CannotFinish::OtherCommand(self.number).into()),
        }
    }

    /// Returns whether every task has a recorded success.
    pub fn is_complete(&self) -> bool {
        self.succeeded.len() as u64 >= self.start.tasks
    }

    /// Returns whether task `number` has a recorded success.
    pub fn has_succeeded(&self, number: u64) -> bool {
        self.succeeded.contains(&number)
    }

    /// Restricts `plan`, which was built from the run's command, to the unfinished tasks.
    ///
    /// # Errors
    /// Fails if the command no longer expands to the same tasks.
    pub fn apply_to(&self, plan: &mut RunPlan) -> Result<(), CommandError> {
        let has_all_rows = !self.start.is_resume && plan.ensemble.task_count() == self.start.tasks;
        // The record of a very large run does not list every task, so accept unlisted rows.
        let has_unlisted_tasks = has_all_rows && (self.identities.len() as u64) < self.start.tasks;
        let mut rows = BTreeSet::new();
        for row in 0..plan.ensemble.task_count() {
            let number = plan.ensemble.number_of(row);
            let identity = plan.identities.of(&plan.ensemble, number);
            let belongs_to_run = match self.submitted.get(&number) {
                Some(submitted) => *submitted == identity,
                None => has_unlisted_tasks || self.identities.contains(&identity),
            };
            rows.extend((belongs_to_run && !self.has_succeeded(number)).then_some(row));
        }
        let expected = self.start.tasks.saturating_sub(self.succeeded.len() as u64);
        if rows.len() as u64 != expected {
            return Err(CannotFinish::OtherTasks { run: self.number, unfinished: expected }.into());
        }
        plan.start.words.clone_from(&self.start.words);
        let part = RunPart { run: self.number, read_at: Some(plan.start.file_time) };
        plan.rest = Some(RestOfRun { part, rows });
        Ok(())
    }
}

/// Counts the tasks that still have a result from an older run, because `run` was interrupted
/// before it could repeat them. A resume would keep those older results.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn count_older_results(run: u64, directory: &str) -> Result<usize, CommandError> {
    let earlier = EarlierRuns::read(&dirs::state()?, directory)?;
    let unrepeated = earlier.tasks.values().filter(|task| {
        task.end.is_some()
            && task.unfinished_in_run.is_some_and(|index| earlier.runs[index].number == run)
    });
    Ok(unrepeated.count())
}

#[derive(Debug, thiserror::Error)]
enum CannotFinish {
    #[error(
        "run {0} was not started by `muster run` or `muster submit`; repeat its command instead"
    )]
    OtherCommand(u64),
    #[error(
        "the tasks of run {0} need inputs, options, predecessors or workers of their Python script; call map() again with resume=True"
    )]
    NeedsScript(u64),
    #[error(
        "the command of run {run} no longer gives its {}: use the same argument files, standard input and \
     --env variables as then, or repeat the command with --resume-failed",
        counted(unfinished, "unfinished task")
    )]
    OtherTasks { run: u64, unfinished: u64 },
}

impl Diagnostic for CannotFinish {
    fn code(&self) -> &'static str {
        "MU0311"
    }
}
