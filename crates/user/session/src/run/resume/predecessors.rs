//! Points the dependencies of a retried step to the present rows of its predecessors.
//!
//! A retry decides about all steps before it submits any. Until then, a row of a retried step has a
//! provisional task id, which is derived from its slot.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use muster_plan::ensemble::Ensemble;
use muster_proto::TaskId;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_proto::task::{Dependency, DependencyKind, OutputLocation, WHOLE_DIRECTORY};
use muster_proto::task_set::tasks_of;
use muster_proto::wire::KnownState;
use muster_store::glob::is_pattern;
use muster_study::decision::{Action, Predecessors, StepFacts};
use muster_study::dependency::{FINISHED_ELSEWHERE, StepWait, TaskDependency};
use muster_study::records::planned_outputs::declared_files;
use muster_study::records::recorded_run::EntryReader;
use muster_study::records::run_record::RunStart;
use muster_study::study::{Row, Standing, Study, Try};

use super::{PlannedStep, Resume};
use crate::FileError;
use crate::run::RunPlan;

/// The task that stands for each slot.
#[derive(Debug, Default)]
pub struct SubmittedRows(Vec<Option<TaskId>>);

impl SubmittedRows {
    pub(super) fn add_kept(&mut self, study: &Study, step: &PlannedStep) {
        debug_assert_eq!(self.0.len(), step.first_slot);
        self.0.extend(step.identities.iter().zip(&step.actions).map(|(identity, action)| {
            let row = study.row(*identity).filter(|_| !matches!(action, Action::Run(_)))?;
            Some(row.current().task.unwrap_or(FINISHED_ELSEWHERE))
        }));
    }

    /// Notes that the row `number` of `step` has been submitted as `task`.
    pub fn add(&mut self, step_slot: usize, number: u64, task: TaskId) {
        self.0[step_slot + number as usize - 1] = Some(task);
    }

    /// Replaces the provisional ids in a step's dependencies. Returns false if a row that is going to
    /// be submitted waits for a row that could not be submitted.
    pub fn resolve(&self, ensemble: &mut Ensemble) -> bool {
        let resolve = |task| match slot_of(task) {
            Some(slot) => self.0[slot],
            // The rows that need its success are refused.
            None if task == UNSUCCESSFUL_ELSEWHERE => Some(FINISHED_ELSEWHERE),
            None => Some(task),
        };
        let mut resolved = Vec::new();
        for dependency in ensemble.dependencies() {
            let tasks = dependency.ranges().into_iter().flat_map(tasks_of).map(resolve);
            let Some(tasks) = tasks.collect::<Option<Vec<_>>>() else {
                return false;
            };
            match wait_of(dependency) {
                Ok(wait) => resolved.extend(wait.on(&tasks)),
                Err(kind) => resolved.extend(tasks.into_iter().map(|task| single(task, kind))),
            }
        }
        resolved.retain(|dependency| {
            dependency.ranges() != [(FINISHED_ELSEWHERE, FINISHED_ELSEWHERE)]
                || wait_of(dependency).is_ok()
        });
        ensemble.replace_dependencies(resolved);
        true
    }
}

/// Returns the declared outputs of the step `name`, as far as the records show them.
///
/// # Errors
/// Fails if there is no such step, or it declares no outputs.
pub fn outputs_of_step(study: &Study, name: &str) -> Result<Vec<String>, CommandError> {
    let step = study.step_named(name).ok_or_else(|| BadStep::Unknown(name.to_owned()))?;
    let mut reader = EntryReader::default();
    let mut outputs = Vec::new();
    for row in study.rows_of_step(step) {
        if row.last_planned().is_none() {
            return Err(BadStep::Incomplete(name.to_owned()).into());
        }
        outputs.extend(recorded_outputs(study, row, &mut reader)?);
    }
    check_outputs(name, outputs)
}

/// Returns the tasks of the step `name` in the order of its rows, for tasks that `wait` for them.
///
/// # Errors
/// Fails if there is no such step, or a row has neither a task at the master nor the needed outcome.
pub fn tasks_of_step(
    study: &Study,
    name: &str,
    wait: StepWait,
) -> Result<Vec<TaskId>, CommandError> {
    let step = study.step_named(name).ok_or_else(|| BadStep::Unknown(name.to_owned()))?;
    let task_of = |one: &Try| match (one.task, one.state) {
        (Some(task), _) => Ok(task),
        (None, KnownState::Done) => Ok(FINISHED_ELSEWHERE),
        (None, KnownState::Failed) if wait == StepWait::Ended => Ok(FINISHED_ELSEWHERE),
        (None, _) => Err(BadStep::Incomplete(name.to_owned()).into()),
    };
    study.rows_of_step(step).map(|row| task_of(row.current())).collect()
}

fn check_outputs(name: &str, mut outputs: Vec<String>) -> Result<Vec<String>, CommandError> {
    let mut seen = HashSet::new();
    outputs.retain(|path| seen.insert(path.clone()));
    if outputs.is_empty() { Err(BadStep::NoOutputs(name.to_owned()).into()) } else { Ok(outputs) }
}

pub(super) fn recorded_outputs(
    study: &Study,
    row: &Row,
    reader: &mut EntryReader,
) -> Result<Vec<String>, FileError> {
    let Some((one, offset)) = row.last_planned().and_then(|one| Some((one, one.planned?))) else {
        return Ok(Vec::new());
    };
    let planned = reader.planned(study.run_of(one), offset)?;
    Ok(declared_files(&planned).chain(planned.site_outputs.iter().cloned()).collect())
}

impl PlannedStep {
    /// Returns the slot of the step's first row.
    pub fn slot(&self) -> usize {
        self.first_slot
    }
}

impl Resume {
    /// Like [`outputs_of_step`], but with the rows that the step is going to have.
    pub fn outputs_of_step(&self, name: &str) -> Result<Vec<String>, CommandError> {
        let Some(step) =
            self.study.step_named(name).filter(|step| self.planned_by_step.contains_key(step))
        else {
            return outputs_of_step(&self.study, name);
        };
        let rows = self.with_outputs(self.present_tasks(step))?;
        check_outputs(name, rows.into_iter().flat_map(|(_, outputs)| outputs).collect())
    }

    /// Returns the steps that the run `start` has waited for.
    pub fn awaited_steps(&self, start: &RunStart) -> BTreeSet<usize> {
        let named = start.awaited_steps.iter().filter_map(|(name, _)| self.study.step_named(name));
        let tasks = start.dependencies.iter().flat_map(TaskDependency::ranges).flat_map(tasks_of);
        let rows = tasks.filter_map(|task| self.row_of(task));
        named.chain(rows.flat_map(|row| [row.step, self.study.latest_of(row).step])).collect()
    }

    /// Gives `plan`, which repeats the run `recorded`, the present predecessors of that run.
    ///
    /// # Errors
    /// Fails if a record cannot be read, or the rows cannot be paired.
    pub fn repeat_dependencies(
        &self,
        recorded: usize,
        plan: &mut RunPlan,
    ) -> Result<(), CommandError> {
        let start = &self.study.runs[recorded].start;
        let mut dependencies = Vec::new();
        let mut tasks_by_wait = BTreeMap::<StepWait, Vec<TaskId>>::new();
        for dependency in start.dependencies.iter().filter(|_| !start.follows_files) {
            let tasks = dependency.ranges().into_iter().flat_map(tasks_of);
            match wait_of(dependency) {
                // Further lists only add the predecessors whose files the rows name.
                Ok(StepWait::Each) if tasks_by_wait.contains_key(&StepWait::Each) => {}
                Ok(wait) => tasks_by_wait.entry(wait).or_default().extend(tasks),
                // A retry does not undo a failure.
                Err(DependencyKind::Failed) => dependencies.push(dependency.clone()),
                Err(kind) => dependencies.extend(
                    tasks.map(|task| single(self.present_task(task).unwrap_or(task), kind)),
                ),
            }
        }
        let awaited = Vec::from_iter(
            start.awaited_steps.iter().filter(|(_, wait)| *wait != StepWait::Files).cloned(),
        );
        for (name, wait) in &awaited {
            self.study.step_named(name).ok_or_else(|| BadStep::Unknown(name.clone()))?;
            tasks_by_wait.entry(*wait).or_default();
        }
        for (wait, recorded_tasks) in tasks_by_wait {
            let names = awaited.iter().filter(|(_, other)| *other == wait);
            let named = Vec::from_iter(names.filter_map(|(name, _)| self.study.step_named(name)));
            let mut tasks = Vec::from_iter(named.iter().flat_map(|step| self.present_tasks(*step)));
            if named.is_empty() || wait != StepWait::Each {
                tasks.extend(self.follow_tasks(&recorded_tasks, recorded, &named));
            }
            dependencies.extend(match wait {
                StepWait::Each => plan.ensemble.pair_with(&self.with_outputs(tasks)?),
                StepWait::Succeeded | StepWait::Ended | StepWait::Files => wait.on(&tasks),
            });
        }
        plan.start.awaited_steps = awaited;
        plan.start.follows_files = start.follows_files;
        plan.start.earlier_steps.commands.clone_from(&start.earlier_steps.commands);
        Ok(plan.ensemble_mut().set_dependencies(dependencies)?)
    }

    /// Returns the present tasks for predecessors of the run `recorded`, without those of the `named`
    /// steps. If they were all rows of a step, they are that step's present rows.
    fn follow_tasks(&self, tasks: &[TaskId], recorded: usize, named: &[usize]) -> Vec<TaskId> {
        let study = &self.study;
        let rows = HashSet::<u64>::from_iter(
            tasks.iter().filter_map(|task| Some(self.row_of(*task)?.identity)),
        );
        let mut is_whole_by_step = HashMap::new();
        let mut present = Vec::new();
        for task in tasks {
            let Some(row) = self.row_of(*task) else {
                present.extend(
                    Some(*task).filter(|task| *task != FINISHED_ELSEWHERE || named.is_empty()),
                );
                continue;
            };
            match is_whole_by_step.get(&row.step) {
                _ if named.contains(&row.step) => {}
                Some(true) => {}
                Some(false) => present.extend(self.present_task(*task)),
                None => {
                    let mut older =
                        study.rows_of_step(row.step).filter(|row| row.tries[0].run < recorded);
                    let is_whole = older.all(|row| rows.contains(&row.identity));
                    is_whole_by_step.insert(row.step, is_whole);
                    present.extend(if is_whole {
                        self.present_tasks(row.step)
                    } else {
                        Vec::from_iter(self.present_task(*task))
                    });
                }
            }
        }
        present
    }

    /// Returns a task for each present row of a step. A row that has lost its outputs passes its
    /// place on to their owner.
    fn present_tasks(&self, step: usize) -> Vec<TaskId> {
        let study = &self.study;
        let recorded = study.steps[step].rows.iter().map(|index| &study.rows[*index]);
        let recorded = recorded.filter(|row| !row.last().is_on_done);
        let successors = BTreeSet::from_iter(recorded.clone().map(|row| study.latest_of(row).step));
        let mut tasks: Vec<TaskId> = match (self.planned_by_step.get(&step), successors.first()) {
            (Some(index), _) => {
                let identities = self.planned[*index].identities.iter();
                identities.filter_map(|identity| self.task_of_identity(*identity)).collect()
            }
            // Another command has corrected the whole step.
            (None, Some(&other))
                if other != step && successors.len() == 1 && study.steps[step].rows.len() > 1 =>
            {
                return self.present_tasks(other);
            }
            (None, _) => recorded.filter_map(|row| self.task_of_row(row)).collect(),
        };
        let mut seen = HashSet::new();
        tasks.retain(|task| *task == FINISHED_ELSEWHERE || seen.insert(*task));
        tasks
    }

    /// Returns whether a row that the run `start` has waited for may be gone. A step that follows files
    /// waits for fewer rows once it is known which row writes which file.
    pub(super) fn has_dropped_predecessor(&self, start: &RunStart) -> bool {
        let mut tasks = start.predecessors.iter().copied().flat_map(tasks_of);
        !start.follows_files || tasks.any(|task| self.present_task(task).is_none())
    }

    /// Returns the declared outputs of the predecessors of a step's row `number`.
    pub(super) fn awaited_files(
        &self,
        step: &PlannedStep,
        number: u64,
    ) -> Result<HashSet<String>, FileError> {
        let tasks = step
            .plan
            .ensemble
            .dependencies_of(number)
            .flat_map(|one| tasks_of((one.first, one.last)));
        Ok(self.with_outputs(tasks.collect())?.into_iter().flat_map(|(_, files)| files).collect())
    }

    /// Returns whether `row`, which is the step's row `number`, has failed with a predecessor of its
    /// own, and that predecessor has been corrected or submitted again.
    pub(super) fn has_repaired_predecessor(
        &self,
        step: &PlannedStep,
        number: u64,
        row: &Row,
    ) -> Result<bool, FileError> {
        let one = row.current();
        let dependencies = self.study.run_of(one).start.dependencies.iter();
        let each = dependencies.filter(|all| matches!(all, TaskDependency::Each(_)));
        for task in each.filter_map(|all| Some(all.of_task(one.number?)?.first)) {
            if let Some(old) = self.row_of(task)
                && self.try_of(task).is_some_and(Try::is_unsuccessful)
            {
                let files = recorded_outputs(&self.study, old, &mut EntryReader::default())?;
                let awaited = self.awaited_files(step, number)?;
                let is_resubmitted = old.is_wanted() && old.current().order > one.order;
                if is_resubmitted
                    || old.is_dismissed() && files.iter().any(|file| awaited.contains(file))
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the task that stands for `task` now, or `None` if its row is no longer wanted.
    fn present_task(&self, task: TaskId) -> Option<TaskId> {
        self.row_of(task).map_or(Some(task), |row| self.task_of_row(row))
    }

    pub(super) fn task_of_identity(&self, identity: u64) -> Option<TaskId> {
        match self.slots.get(&identity) {
            Some(slot) => Some(provisional_task(*slot)),
            None => self.task_of_row(self.study.row(identity)?),
        }
    }

    fn task_of_row(&self, row: &Row) -> Option<TaskId> {
        if let Some(slot) = self.slots.get(&row.identity) {
            return Some(provisional_task(*slot));
        }
        let row = self.study.latest_of(row);
        match self.slots.get(&row.identity) {
            Some(slot) => Some(provisional_task(*slot)),
            None if row.standing == Standing::Gone => None,
            None if row.is_dismissed() && row.current().state != KnownState::Done => None,
            None if self.planned_by_step.contains_key(&row.step) && !row.is_dismissed() => None,
            None if row.current().state == KnownState::Done => {
                Some(row.current().task.unwrap_or(FINISHED_ELSEWHERE))
            }
            None => Some(row.current().task.unwrap_or(UNSUCCESSFUL_ELSEWHERE)),
        }
    }

    fn with_outputs(&self, tasks: Vec<TaskId>) -> Result<Vec<(TaskId, Vec<String>)>, FileError> {
        let mut reader = EntryReader::default();
        let with_outputs = |task| {
            let outputs = match (slot_of(task), self.row_of(task)) {
                (Some(slot), _) => {
                    let step = self.step_of_slot(slot);
                    step.plan.declared_files((slot - step.first_slot) as u64)
                }
                (None, Some(row)) => recorded_outputs(&self.study, row, &mut reader)?,
                (None, None) => Vec::new(),
            };
            Ok((task, outputs))
        };
        tasks.into_iter().map(with_outputs).collect()
    }

    pub(super) fn step_of_slot(&self, slot: usize) -> &PlannedStep {
        &self.planned[self.planned.partition_point(|step| step.first_slot <= slot) - 1]
    }

    /// Returns the row of a task at the master.
    pub fn row_of(&self, task: TaskId) -> Option<&Row> {
        let rows = self.rows_by_task.get_or_init(|| {
            let rows = self.study.rows.iter().enumerate();
            rows.flat_map(|(index, row)| {
                row.tries.iter().filter_map(move |one| Some((one.task?, index)))
            })
            .collect()
        });
        rows.get(&task).map(|index| &self.study.rows[*index])
    }

    pub(super) fn try_of(&self, task: TaskId) -> Option<&Try> {
        self.row_of(task)?.tries.iter().find(|one| one.task == Some(task))
    }

    /// Returns whether a row of `step` has been dismissed, or has lost its outputs to another step.
    pub(super) fn is_withdrawn_from(&self, row: &Row, step: usize) -> bool {
        let run = &self.study.runs[self.study.steps[step].run];
        let is_replaced_by_other = self.study.latest_of(row).step != step;
        let is_member = || {
            row.last().run == self.study.steps[step].run || run.inherited.contains(&row.identity)
        };
        row.step == step && (row.is_dismissed() || is_replaced_by_other) && is_member()
    }

    pub(super) fn facts_of_step(&self, step: &PlannedStep) -> StepFacts {
        let dependencies = step.plan.ensemble.dependencies();
        let common = dependencies.iter().filter_map(|dependency| match dependency {
            TaskDependency::Common(common) => Some(common.clone()),
            TaskDependency::Each(_) => None,
        });
        let is_in_place = step.plan.start.is_in_place;
        let needs_download =
            dependencies.iter().filter(|_| step.retry.is_some()).any(|dependency| {
                let mut slots =
                    dependency.ranges().into_iter().filter_map(|(first, _)| slot_of(first));
                slots.any(|slot| {
                    let other = &self.step_of_slot(slot).plan;
                    let outputs = other.ensemble.results_of(0, OutputLocation::Master);
                    // The master cannot match a wildcard against files that only a pattern declares.
                    let has_unknown_names = !step.plan.ensemble.wildcards(0).is_empty()
                        && outputs.iter().any(|name| is_pattern(name) && name != WHOLE_DIRECTORY);
                    let is_passed = is_in_place
                        || wait_of(dependency) != Ok(StepWait::Ended) && !has_unknown_names;
                    let is_mixed = other.start.is_in_place != is_in_place || !is_passed;
                    !other.start.master.is_empty()
                        && (other.ensemble.has_outputs() && is_mixed
                            || step.plan.start.master.is_empty())
                })
            });
        StepFacts {
            rows: step.first_slot..step.first_slot + step.identities.len(),
            predecessors: self.predecessors_in(step, common),
            needs_download,
        }
    }

    pub(super) fn predecessors_of_row(&self, step: &PlannedStep, number: u64) -> Predecessors {
        let dependencies = step.plan.ensemble.dependencies().iter();
        let each = dependencies.filter(|dependency| matches!(dependency, TaskDependency::Each(_)));
        self.predecessors_in(step, each.filter_map(|dependency| dependency.of_task(number)))
    }

    fn predecessors_in(
        &self,
        step: &PlannedStep,
        dependencies: impl Iterator<Item = Dependency>,
    ) -> Predecessors {
        let mut found = Predecessors::default();
        for dependency in dependencies.take_while(|_| step.retry.is_some()) {
            for task in tasks_of((dependency.first, dependency.last)) {
                match (&dependency.kind, slot_of(task)) {
                    (DependencyKind::Failed, _) | (DependencyKind::Ended, None) => {}
                    (DependencyKind::Ended, Some(slot)) => found.ended.push(slot),
                    (_, Some(slot)) => found.required.push(slot),
                    (_, None) => {
                        found.has_unsuccessful |= task == UNSUCCESSFUL_ELSEWHERE
                            || self.try_of(task).is_some_and(Try::is_unsuccessful)
                    }
                }
            }
        }
        found
    }
}

/// Returns how a dependency waits for its tasks, or else its special kind.
fn wait_of(dependency: &TaskDependency) -> Result<StepWait, &DependencyKind> {
    match dependency {
        TaskDependency::Each(_) => Ok(StepWait::Each),
        TaskDependency::Common(common) if common.kind == DependencyKind::Succeeded => {
            Ok(StepWait::Succeeded)
        }
        TaskDependency::Common(common) if common.kind == DependencyKind::Ended => {
            Ok(StepWait::Ended)
        }
        TaskDependency::Common(common) => Err(&common.kind),
    }
}

fn single(task: TaskId, kind: &DependencyKind) -> TaskDependency {
    TaskDependency::Common(Dependency { first: task, last: task, kind: kind.clone() })
}

fn provisional_task(slot: usize) -> TaskId {
    TaskId(FIRST_PROVISIONAL + slot as u64)
}

pub(super) fn slot_of(task: TaskId) -> Option<usize> {
    task.0.checked_sub(FIRST_PROVISIONAL).map(|slot| slot as usize)
}

/// The reason why `{@NAME}` cannot be filled in.
#[derive(Debug, thiserror::Error)]
pub(super) enum BadStep {
    #[error("this directory has no step named {0}; submit one with --step {0}")]
    Unknown(String),
    #[error(
        "{{@{0}}} stands for no files: the step {0} has no row that declares an output by name"
    )]
    NoOutputs(String),
    #[error(
        "the step {0} has rows that have not succeeded, and that the new tasks cannot wait for; finish it first, for example with `muster retry .`, and then repeat this command, which is not recorded"
    )]
    Incomplete(String),
}

impl Diagnostic for BadStep {
    fn code(&self) -> &'static str {
        "MU0311"
    }
}

/// Stands for a row that has not succeeded, and has no task at the master.
pub(super) const UNSUCCESSFUL_ELSEWHERE: TaskId = TaskId(FIRST_PROVISIONAL - 2);

/// The first provisional id, which is above all numbers that a master issues.
const FIRST_PROVISIONAL: u64 = 1 << 63;
