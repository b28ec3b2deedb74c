//! Finds the tasks of a recorded run that have not succeeded, for `muster retry --run`.
//!
//! The run's command is planned again, and only these tasks are submitted. Their outcomes are added
//! to the same record, so a second retry does not repeat those that succeed.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use muster_plan::ensemble::MapSpec;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_proto::text::quantity::counted;
use muster_proto::wire::KnownState;
use muster_study::dirs;
use muster_study::records::recorded_run::{Detail, RecordedRun};
use muster_study::records::run_record::RunStart;
use muster_study::records::submitted_tasks::RunPart;
use muster_study::study::{Row, Study};

use super::RunPlan;

/// A recorded run, and the rows of it that are to run again.
#[derive(Debug)]
pub struct UnfinishedRun {
    /// The run number, as shown by `muster runs`.
    pub number: u64,
    /// The command and its directory.
    pub start: RunStart,
    /// The tasks, if the run is a call of `muster.map`.
    pub map: Option<Arc<MapSpec>>,
    /// The identities of the rows to run.
    wanted: HashSet<u64>,
    /// Set if the record does not list all tasks, because the run is very large.
    unlisted: Option<UnlistedTasks>,
}

#[derive(Debug)]
struct UnlistedTasks {
    count: u64,
    /// The identities of the other tasks of the run.
    listed: HashSet<u64>,
    /// The identities that have succeeded in any run.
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
    /// Selects the rows of the run `number` that have not succeeded and satisfy `is_wanted`.
    /// `start` is the first line of the run's record.
    pub fn of(
        study: &Study,
        number: u64,
        start: RunStart,
        is_wanted: impl Fn(&Row) -> bool,
    ) -> Result<UnfinishedRun, CommandError> {
        let runs = BTreeSet::from([number]);
        let rows = || study.rows_of_runs(&runs).filter(|row| !row.last().is_on_done);
        let has_succeeded = |row: &&Row| row.last().state == KnownState::Done;
        let wanted =
            rows().filter(|row| !has_succeeded(row) && !row.is_dismissed() && is_wanted(row));
        let unlisted = Some(study.unlisted_of(number)).filter(|count| *count > 0);
        let map_run = start.is_map().then(dirs::state).transpose()?;
        let map_run = map_run.map(|state| RecordedRun::read(&state, number)).transpose()?;
        Ok(UnfinishedRun {
            number,
            start,
            map: map_run.flatten().and_then(|run| run.files.map).map(|map| MapSpec::read(&map)),
            wanted: wanted.map(|row| row.identity).collect(),
            unlisted: unlisted.map(|count| UnlistedTasks {
                count,
                listed: rows().map(|row| row.identity).collect(),
                succeeded: study
                    .rows
                    .iter()
                    .filter(has_succeeded)
                    .map(|row| row.identity)
                    .collect(),
            }),
        })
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

    /// Returns whether no task is left to run.
    pub fn is_complete(&self) -> bool {
        self.wanted.is_empty() && self.unlisted.is_none()
    }

    /// Restricts `plan`, which was built from the run's command, to the unfinished tasks.
    ///
    /// # Errors
    /// Fails if the command no longer expands to the same tasks.
    pub fn apply_to(&self, plan: &mut RunPlan) -> Result<(), CommandError> {
        let task_count = plan.ensemble.task_count();
        let expected =
            self.wanted.len() as u64 + self.unlisted.as_ref().map_or(0, |tasks| tasks.count);
        // Only their number shows whether the unlisted tasks are still the same.
        let unlisted = (self.unlisted.as_ref())
            .filter(|tasks| tasks.listed.len() as u64 + tasks.count == task_count);
        let mut rows = BTreeSet::new();
        let mut found = 0;
        for row in 0..task_count {
            let identity = plan.identities.of(&plan.ensemble, plan.ensemble.number_of(row));
            if self.wanted.contains(&identity) {
                found += 1;
                rows.insert(row);
            } else if let Some(tasks) = unlisted.filter(|tasks| !tasks.listed.contains(&identity)) {
                found += 1;
                rows.extend((!tasks.succeeded.contains(&identity)).then_some(row));
            }
        }
        if found != expected {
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
pub fn count_older_results(run: u64, directory: &str) -> Result<usize, CommandError> {
    let study = Study::from_records(directory, Detail::States)?;
    let unrepeated = study.rows.iter().filter(|row| {
        row.outcome().is_some()
            && row.unfinished_in_run().is_some_and(|index| study.runs[index].number == run)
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
