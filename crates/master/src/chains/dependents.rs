//! Tracks dependents: tasks that wait for other tasks. Each dependency covers a range of task
//! numbers.
//!
//! When all dependencies of a task are met, the outputs that it waited for become its inputs, and
//! the task is queued. If a dependency can no longer be met, the task fails, and so do its
//! dependents.
//!
//! For example, task 101 may wait for tasks 1 to 100. The master *watches* only the first open task
//! in that range, and checks the dependency again when that task ends.
//!
//! A retry gets a new task number. If task 5 fails and is retried as task 102, a dependency on
//! tasks 1 to 100 waits for task 102 instead of task 5.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::TaskId;
use muster_proto::limits::{PREDECESSORS_AHEAD_MAX, TASK_BYTES_MAX};
use muster_proto::numbering::IssuedRange;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind};
use muster_proto::task::{Dependency, DependencyKind, MadeInput, TaskBody};
use muster_proto::task_set::tasks_of;
use muster_proto::wire::KnownState;

use crate::attempts::Attempts;
use crate::attempts::checkpoints::PROGRESS_BYTES;
use crate::attempts::leases::Leases;
use crate::attempts::losses::outcome_without_site;
use crate::attempts::template_classes::TemplateClasses;
use crate::durable::fan_in::FanIn;
use crate::files::intermediate_outputs::IntermediateOutputs;
use crate::journal::MasterJournal;
use crate::{DurableState, Effect, MasterEvent};

/// The waiting tasks, indexed by their unmet dependencies.
#[derive(Debug, Default)]
pub(crate) struct Dependents {
    /// The tasks that wait for each dependency.
    waiting: BTreeMap<Dependency, Vec<TaskId>>,
    /// For each watched open task, the dependencies to check when the task ends.
    watched: BTreeMap<TaskId, Vec<Dependency>>,
    /// The number of unmet dependencies of each task.
    unmet_counts: BTreeMap<TaskId, usize>,
    /// Dependencies to check in the next call to `take_released`.
    to_check: BTreeSet<Dependency>,
}

/// The result of checking dependencies: the dependents that no longer wait for at least one range.
#[derive(Debug, Default)]
pub(crate) struct Released {
    /// Tasks whose dependencies are all met.
    pub ready: Vec<TaskId>,
    /// Tasks with a dependency that can never be met.
    pub failed: BTreeMap<TaskId, Failure>,
    /// For each waiting task, its dependencies that have just been met and that supply an input
    /// file.
    pub met_outputs: BTreeMap<TaskId, Vec<Dependency>>,
}

/// The state of a dependency.
enum DependencyState {
    /// The dependency waits for this open task.
    Waiting(TaskId),
    Met,
    /// The dependency cannot be met because of this task's outcome.
    Impossible(TaskId),
}

impl Dependents {
    /// Rebuilds the waiting lists from the durable state.
    pub fn of(state: &DurableState) -> Dependents {
        let mut dependents = Dependents::default();
        for (task, open) in state.open.iter() {
            dependents.add(task, &open.body.dependencies);
        }
        dependents
    }

    /// Registers a task's dependencies. Returns whether it has any.
    fn add(&mut self, task: TaskId, dependencies: &[Dependency]) -> bool {
        for dependency in dependencies {
            self.waiting.entry(dependency.clone()).or_default().push(task);
            self.to_check.insert(dependency.clone());
        }
        if !dependencies.is_empty() {
            self.unmet_counts.insert(task, dependencies.len());
        }
        !dependencies.is_empty()
    }

    /// Returns the number of tasks that wait.
    pub fn count(&self) -> u64 {
        self.unmet_counts.len() as u64
    }

    /// Returns whether `task` has unmet dependencies.
    pub fn contains(&self, task: TaskId) -> bool {
        self.unmet_counts.contains_key(&task)
    }

    /// Returns whether the master watches `task`.
    pub fn is_watched(&self, task: TaskId) -> bool {
        self.watched.contains_key(&task)
    }

    /// Returns the dependents whose first open predecessor is `task`.
    /// Some of them may have ended already.
    pub fn waiting_for(&self, task: TaskId) -> impl Iterator<Item = TaskId> {
        let watched = self.watched.get(&task).into_iter().flatten();
        let waiting = watched.filter_map(|dependency| self.waiting.get(dependency));
        waiting.flatten().copied()
    }

    /// Schedules a check of the dependencies on the watched `task`, which now has an outcome.
    pub fn note_end(&mut self, task: TaskId) {
        self.to_check.extend(self.watched.remove(&task).unwrap_or_default());
        self.unmet_counts.remove(&task);
    }

    /// Stops tracking a task that has been journaled as ready.
    pub fn note_ready(&mut self, task: TaskId) {
        self.unmet_counts.remove(&task);
    }

    /// Returns whether any dependency must be checked.
    pub fn needs_check(&self) -> bool {
        !self.to_check.is_empty()
    }

    /// Returns a task's unmet dependencies, split into one per open predecessor. For example, a
    /// dependency on tasks 1 to 3, of which task 1 is done, becomes one on task 2 and one on task
    /// 3.
    ///
    /// The master sends this list along with the task to the site that runs the predecessors, so
    /// that the site can start the task as soon as they succeed. Returns `None` if only the master
    /// can evaluate the dependencies.
    pub fn open_dependencies(&self, state: &DurableState, task: TaskId) -> Option<Vec<Dependency>> {
        if *self.unmet_counts.get(&task)? > PREDECESSORS_AHEAD_MAX {
            return None;
        }
        let mut split = BTreeSet::new();
        let mut names = BTreeSet::new();
        for dependency in BTreeSet::from_iter(state.dependencies(task)) {
            // A dependency leaves `waiting` when it is met.
            let is_met = !self.waiting.contains_key(dependency);
            // A site can evaluate two kinds of dependency: on success, and on a single task's
            // output that gets a unique input name.
            let site_can_evaluate = match dependency.input_name() {
                Some(name) => names.insert(name) && dependency.first == dependency.last,
                None => dependency.kind == DependencyKind::Succeeded,
            };
            // Also return `None` if the dependency is waiting to be checked, because it may already
            // be met or impossible.
            if !site_can_evaluate || self.to_check.contains(dependency) {
                return None;
            }
            if is_met {
                continue;
            }
            let open = state.open_in(dependency).take(PREDECESSORS_AHEAD_MAX + 1);
            split.extend(open.map(|task| Dependency {
                first: task,
                last: task,
                kind: dependency.kind.clone(),
            }));
            if split.len() > PREDECESSORS_AHEAD_MAX || state.blocking_task(dependency).is_some() {
                return None;
            }
        }
        Some(split.into_iter().collect())
    }

    /// Checks the dependencies in `to_check`. Also marks the tasks that may now be leased ahead.
    pub fn take_released(&mut self, state: &DurableState, leases: &mut Leases) -> Released {
        let mut released = Released::default();
        let mut watched_tasks = BTreeSet::new();
        for dependency in std::mem::take(&mut self.to_check) {
            let blocker = match state.dependency_state(&dependency) {
                // Watching one open task is enough, because the range cannot be met until it ends.
                DependencyState::Waiting(task) => {
                    self.watched.entry(task).or_default().push(dependency);
                    watched_tasks.insert(task);
                    continue;
                }
                DependencyState::Met => None,
                DependencyState::Impossible(task) => Some(task),
            };
            for task in self.waiting.remove(&dependency).unwrap_or_default() {
                // Skip tasks that have ended meanwhile. They are not removed from the `waiting`
                // lists.
                let Some(unmet) = self.unmet_counts.get_mut(&task) else {
                    continue;
                };
                *unmet -= 1;
                if let Some(blocker) = blocker {
                    released.failed.insert(task, Failure::Dependency(blocker));
                    continue;
                }
                if *unmet == 0 {
                    released.ready.push(task);
                } else if *unmet <= PREDECESSORS_AHEAD_MAX {
                    leases.ahead.add_candidate(task);
                }
                if dependency.output().is_some() {
                    let met = released.met_outputs.entry(task).or_default();
                    met.push(dependency.clone());
                }
            }
        }
        // If a newly watched task is already leased, its dependents may follow it to its site.
        for watched_task in watched_tasks {
            if leases.tasks().holder_of(watched_task).is_some() {
                leases.ahead.check_successors_of(watched_task);
            }
        }
        released
    }
}

impl DurableState {
    /// Returns whether `task` still has dependencies.
    pub(crate) fn is_dependent(&self, task: TaskId) -> bool {
        !self.dependencies(task).is_empty()
    }

    /// Returns what an open task waits for.
    fn dependencies(&self, task: TaskId) -> &[Dependency] {
        self.open.get(&task).map_or(&[], |open| &open.body.dependencies)
    }

    /// Returns an open predecessor that `task` is waiting for, if any.
    pub(crate) fn awaited_task(&self, task: TaskId) -> Option<TaskId> {
        let dependencies = self.dependencies(task).iter();
        let mut awaited =
            dependencies.filter_map(|dependency| match self.dependency_state(dependency) {
                DependencyState::Waiting(task) => Some(task),
                DependencyState::Met | DependencyState::Impossible(_) => None,
            });
        awaited.next()
    }

    /// Returns the number of a task's latest retry, or its own number if it was never retried.
    pub(crate) fn latest_retry(&self, mut task: TaskId) -> TaskId {
        while let Some(new) = self.failed.retried_as(task).filter(|new| *new > task) {
            task = new;
        }
        task
    }

    fn dependency_state(&self, dependency: &Dependency) -> DependencyState {
        if let Some(task) = self.open_in(dependency).next() {
            return DependencyState::Waiting(task);
        }
        self.blocking_task(dependency).map_or(DependencyState::Met, DependencyState::Impossible)
    }

    /// Returns the latest retry of each retried task in a dependency's range.
    fn retries_in(&self, dependency: &Dependency) -> impl Iterator<Item = TaskId> {
        let retried = self.failed.retried_in(dependency.first, dependency.last);
        retried.map(|task| self.latest_retry(task))
    }

    /// Returns the open tasks in a dependency's range, including retries.
    fn open_in(&self, dependency: &Dependency) -> impl Iterator<Item = TaskId> {
        let originals = self.open.range(dependency.first..=dependency.last);
        let retries = self.retries_in(dependency);
        originals.map(|(task, _)| task).chain(retries.filter(|task| self.open.contains_key(task)))
    }

    /// Returns a task whose outcome makes one of the dependencies of `body` impossible.
    pub(crate) fn prevented_by(&self, body: &TaskBody) -> Option<TaskId> {
        body.dependencies.iter().find_map(|dependency| self.blocking_task(dependency))
    }

    /// Returns a task whose outcome keeps a dependency from being met.
    fn blocking_task(&self, dependency: &Dependency) -> Option<TaskId> {
        let &Dependency { first, last, ref kind } = dependency;
        let ended_retries =
            self.retries_in(dependency).filter(|task| !self.open.contains_key(task));
        let existing_ranges = self.numbering.issued_in((first, last)).map(IssuedRange::range);
        match kind {
            DependencyKind::Ended => None,
            DependencyKind::Succeeded
            | DependencyKind::Output(_)
            | DependencyKind::RenamedOutput { .. }
            | DependencyKind::Merge(_) => {
                let parts = existing_ranges.flat_map(|range| self.unsuccessful.parts_of(range));
                let originals = parts.flat_map(|(range, _)| tasks_of(range));
                // Skip tasks that were retried, because only the retry's outcome matters.
                let originals = originals.filter(|task| self.latest_retry(*task) == *task);
                originals
                    .chain(ended_retries)
                    .find(|task| self.end_state(*task) != KnownState::Done)
            }
            DependencyKind::Failed => {
                let mut all =
                    existing_ranges.flat_map(tasks_of).map(|task| self.latest_retry(task));
                all.find(|task| {
                    !matches!(self.end_state(*task), KnownState::Failed | KnownState::Cancelled)
                })
            }
        }
    }
}

/// Makes a new task wait if it has dependencies, and puts it into its queue otherwise.
pub(crate) fn await_or_enqueue(
    state: &DurableState,
    attempts: &mut Attempts,
    dependents: &mut Dependents,
    task: TaskId,
) {
    if dependents.add(task, state.dependencies(task)) {
        attempts.queues.class_for(state, &mut attempts.leases, task);
    } else {
        attempts.queues.enqueue(state, &mut attempts.leases, task, None);
    }
}

/// Adds the outputs of the `met` dependencies to a task's inputs. This happens even if the task
/// still has unmet dependencies, because becoming an input keeps an output from being deleted.
pub(crate) fn give_outputs(
    journal: &mut MasterJournal,
    classes: &mut TemplateClasses,
    intermediate_outputs: &mut IntermediateOutputs,
    task: TaskId,
    met: &[Dependency],
    out: &mut Vec<Effect>,
) -> Result<(), Failure> {
    let state = journal.state();
    let Some((template, open)) = state.task_with_template(task) else {
        return Ok(());
    };
    // A `FanIn` summarizes the task's input names and size. Use the cached summary if there is one.
    let mut new_summary = None;
    let input_summary = match state.fan_ins.get(task) {
        Some(cached) => cached,
        None => new_summary.insert(FanIn::of(&open.body)),
    };
    let mut new_inputs = Vec::new();
    let mut met_weight = 0;
    for dependency in BTreeSet::from_iter(met) {
        let Some(name) = dependency.input_name() else {
            continue;
        };
        // A task that runs in the user's directory cannot receive inputs, and two inputs cannot
        // share a name. Current clients reject both cases at submission.
        if template.in_place.is_some() || input_summary.has_name_conflict(&open.body, dependency) {
            return Err(Failure::InputMissing(name.clone()));
        }
        new_inputs.extend(state.made_input(dependency)?);
        met_weight += dependency.weight();
    }
    let new_weight: usize = new_inputs.iter().map(MadeInput::weight).sum();
    // Enforce the task size limit; a weight is a size in bytes. The new inputs replace the met
    // dependencies, so `met_weight` becomes free. `PROGRESS_BYTES` stay free for progress data.
    if template.weight() + input_summary.weight + new_weight
        > TASK_BYTES_MAX - PROGRESS_BYTES + met_weight
    {
        return Err(Failure::TooMuchOutput);
    }
    let template_id = open.template;
    let digests = new_inputs.iter().flat_map(|input| &input.files).map(|input| input.file.digest);
    for digest in digests.filter(|digest| state.site_outputs.contains_key(digest)) {
        classes.place_near_outputs(template_id);
        intermediate_outputs.add_reader(digest);
    }
    journal.record_before_assignments(MasterEvent::Received(task, new_inputs), out);
    Ok(())
}

/// Ends the attempts of tasks whose dependencies cannot be met. Returns their outcomes.
pub(crate) fn fail_dependents(
    state: &DurableState,
    leases: &mut Leases,
    failed: BTreeMap<TaskId, Failure>,
) -> Vec<Outcome> {
    // These tasks and their own dependents (successors) may already have attempts, because they
    // were sent to a site early.
    for task in failed.keys() {
        leases.withdraw_successors(state, *task);
        leases.cancel_attempt(state, *task);
    }
    let to_outcome = |(task, failure)| outcome_without_site(task, OutcomeKind::GivenUp(failure), 0);
    failed.into_iter().map(to_outcome).collect()
}
