//! Tasks that wait for others.
//!
//! When all dependencies of a task are met, the outputs that it waited for become inputs, and it goes into its queue. If
//! it cannot happen any more, the task fails, and what waits for it fails as well.
//!
//! Tasks that were submitted again count in the place of those that failed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::limits::{BATCH_MAX, BODY_BYTES_MAX, PREDECESSORS_AHEAD_MAX};
use muster_proto::numbering::IssuedRange;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind};
use muster_proto::task::{Dependency, DependencyKind, MadeInput, TaskBody};
use muster_proto::task_set::tasks_of;
use muster_proto::wire::KnownState;
use muster_proto::{TaskId, Time};
use muster_sched::QueueEnd;

use crate::attempts::checkpoints::PROGRESS_BYTES;
use crate::{DurableState, Effect, Master, MasterEvent};

/// Tasks that wait for others.
#[derive(Debug, Default)]
pub(crate) struct Dependents {
    /// The tasks that wait for each dependency.
    waiting: BTreeMap<Dependency, Vec<TaskId>>,
    /// For each of some open tasks, the dependencies that are looked at when it ends.
    watched: BTreeMap<TaskId, Vec<Dependency>>,
    /// The number of things that each task still waits for.
    unmet: BTreeMap<TaskId, usize>,
    /// Dependencies to look at in this turn.
    due: BTreeSet<Dependency>,
}

/// Whether something has happened for which tasks wait.
enum Progress {
    /// It depends on this open task.
    Waiting(TaskId),
    Met,
    /// This task prevents it.
    Impossible(TaskId),
}

impl Dependents {
    /// The tasks of a journal that wait.
    pub fn of(state: &DurableState) -> Dependents {
        let mut dependents = Dependents::default();
        for (task, open) in state.open.iter() {
            dependents.add(task, &open.body.dependencies);
        }
        dependents
    }

    /// Adds what a task waits for. Returns whether it waits.
    fn add(&mut self, task: TaskId, dependencies: &[Dependency]) -> bool {
        for dependency in dependencies {
            self.waiting
                .entry(dependency.clone())
                .or_default()
                .push(task);
            self.due.insert(dependency.clone());
        }
        if !dependencies.is_empty() {
            self.unmet.insert(task, dependencies.len());
        }
        !dependencies.is_empty()
    }

    /// Returns the number of tasks that wait.
    pub fn count(&self) -> u64 {
        self.unmet.len() as u64
    }

    /// Whether a task waits.
    pub fn contains(&self, task: TaskId) -> bool {
        self.unmet.contains_key(&task)
    }

    /// Whether a task is the first that another still waits for.
    pub fn is_awaited(&self, task: TaskId) -> bool {
        self.watched.contains_key(&task)
    }

    /// Returns the tasks for which this is the first that they still wait for, and some that have ended.
    pub fn waiting_for(&self, task: TaskId) -> impl Iterator<Item = TaskId> {
        let watched = self.watched.get(&task).into_iter().flatten();
        let waiting = watched.filter_map(|dependency| self.waiting.get(dependency));
        waiting.flatten().copied()
    }

    /// Notes that a task has its outcome.
    pub fn note_end(&mut self, task: TaskId) {
        self.due
            .extend(self.watched.remove(&task).unwrap_or_default());
        self.unmet.remove(&task);
    }
}

impl DurableState {
    /// Whether a task waits for others.
    pub(crate) fn is_dependent(&self, task: TaskId) -> bool {
        !self.dependencies(task).is_empty()
    }

    /// Returns what an open task waits for.
    fn dependencies(&self, task: TaskId) -> &[Dependency] {
        self.open
            .get(&task)
            .map_or(&[], |open| &open.body.dependencies)
    }

    /// The last number under which a task was submitted.
    pub(crate) fn newest(&self, mut task: TaskId) -> TaskId {
        while let Some(new) = self.failed.retried_as(task).filter(|new| *new > task) {
            task = new;
        }
        task
    }

    fn progress(&self, dependency: &Dependency) -> Progress {
        if let Some(task) = self.open_in(dependency).next() {
            return Progress::Waiting(task);
        }
        self.preventing(dependency)
            .map_or(Progress::Met, Progress::Impossible)
    }

    /// Returns the retries of the tasks of a dependency.
    fn retries_in(&self, dependency: &Dependency) -> impl Iterator<Item = TaskId> {
        let retried = self.failed.retried_in(dependency.first, dependency.last);
        retried.map(|task| self.newest(task))
    }

    /// Returns the open tasks on which a dependency depends.
    fn open_in(&self, dependency: &Dependency) -> impl Iterator<Item = TaskId> {
        let own = self.open.range(dependency.first..=dependency.last);
        let retries = self.retries_in(dependency);
        own.map(|(task, _)| task)
            .chain(retries.filter(|task| self.open.contains_key(task)))
    }

    /// Returns a task because of which one with this body has not run.
    pub(crate) fn prevented_by(&self, body: &TaskBody) -> Option<TaskId> {
        body.dependencies.iter().find_map(|it| self.preventing(it))
    }

    /// Returns a task whose outcome keeps a dependency from being met.
    fn preventing(&self, dependency: &Dependency) -> Option<TaskId> {
        let &Dependency {
            first,
            last,
            ref kind,
        } = dependency;
        let retried = self.retries_in(dependency);
        let retried = retried.filter(|task| !self.open.contains_key(task));
        let issued = self
            .numbering
            .issued_in((first, last))
            .map(IssuedRange::range);
        match kind {
            DependencyKind::Ended => None,
            DependencyKind::Succeeded
            | DependencyKind::Output(_)
            | DependencyKind::RenamedOutput { .. } => {
                let parts = issued.flat_map(|range| self.unsuccessful.parts_of(range));
                let own = parts.flat_map(|(range, _)| tasks_of(range));
                let own = own.filter(|task| self.newest(*task) == *task);
                own.chain(retried)
                    .find(|task| self.end_state(*task) != KnownState::Done)
            }
            DependencyKind::Failed => {
                let mut all = issued.flat_map(tasks_of).map(|task| self.newest(task));
                all.find(|task| {
                    !matches!(
                        self.end_state(*task),
                        KnownState::Failed | KnownState::Cancelled
                    )
                })
            }
        }
    }
}

impl Master {
    /// Makes a task wait if it has dependencies. Returns whether it has.
    pub(crate) fn await_dependencies(&mut self, task: TaskId) -> bool {
        let open = self.state.open.get(&task);
        let waits = open.is_some_and(|open| self.dependents.add(task, &open.body.dependencies));
        self.needs_tick |= waits;
        waits
    }

    /// The task for which another waits, if it does.
    pub(crate) fn awaited_task(&self, task: TaskId) -> Option<TaskId> {
        let dependencies = self.state.dependencies(task).iter();
        let mut awaited = dependencies.filter_map(|it| match self.state.progress(it) {
            Progress::Waiting(task) => Some(task),
            Progress::Met | Progress::Impossible(_) => None,
        });
        awaited.next()
    }

    /// Returns what a task still waits for, as dependencies on single open tasks. There are none
    /// unless a site can meet them by itself.
    pub(crate) fn open_dependencies(&self, task: TaskId) -> Option<Vec<Dependency>> {
        if *self.dependents.unmet.get(&task)? > PREDECESSORS_AHEAD_MAX {
            return None;
        }
        let (mut single, mut names) = (BTreeSet::new(), BTreeSet::new());
        for dependency in BTreeSet::from_iter(self.state.dependencies(task)) {
            let is_met = !self.dependents.waiting.contains_key(dependency);
            let is_possible = match dependency.input_name() {
                Some(name) => names.insert(name) && dependency.first == dependency.last,
                None => dependency.kind == DependencyKind::Succeeded,
            };
            if !is_possible || self.dependents.due.contains(dependency) {
                return None;
            }
            if is_met {
                continue;
            }
            let open = self
                .state
                .open_in(dependency)
                .take(PREDECESSORS_AHEAD_MAX + 1);
            single.extend(open.map(|task| Dependency {
                first: task,
                last: task,
                kind: dependency.kind.clone(),
            }));
            if single.len() > PREDECESSORS_AHEAD_MAX || self.state.preventing(dependency).is_some()
            {
                return None;
            }
        }
        Some(single.into_iter().collect())
    }

    /// Looks at what has happened: puts tasks that need not wait any more into their queues, and fails those that would wait for ever.
    pub(crate) fn release_dependents(&mut self, now: Time, out: &mut Vec<Effect>) {
        let (mut ready, mut failed) = (Vec::new(), BTreeMap::new());
        let mut leaders = BTreeSet::new();
        let mut made: BTreeMap<TaskId, Vec<Dependency>> = BTreeMap::new();
        for dependency in std::mem::take(&mut self.dependents.due) {
            let preventing = match self.state.progress(&dependency) {
                Progress::Waiting(task) => {
                    let watched = self.dependents.watched.entry(task).or_default();
                    watched.push(dependency);
                    leaders.insert(task);
                    continue;
                }
                Progress::Met => None,
                Progress::Impossible(task) => Some(task),
            };
            let waiting = self.dependents.waiting.remove(&dependency);
            for task in waiting.unwrap_or_default() {
                let Some(unmet) = self.dependents.unmet.get_mut(&task) else {
                    continue;
                };
                *unmet -= 1;
                if let Some(preventing) = preventing {
                    failed.insert(task, Failure::Dependency(preventing));
                    continue;
                }
                if *unmet == 0 {
                    ready.push(task);
                } else if *unmet <= PREDECESSORS_AHEAD_MAX {
                    self.ahead.add_candidate(task);
                }
                if dependency.output().is_some() {
                    made.entry(task).or_default().push(dependency.clone());
                }
            }
        }
        for leader in leaders {
            if self.holder_of(leader).is_some() {
                self.ahead.add_leader(leader);
            }
        }
        for (task, dependencies) in made {
            if !failed.contains_key(&task)
                && let Err(failure) = self.give_outputs(task, &dependencies, out)
            {
                failed.insert(task, failure);
            }
        }
        ready.retain(|task| !failed.contains_key(task));
        self.enqueue_ready(now, &ready, out);
        self.fail_dependents(now, failed, out);
        // What waits for the ended ones is looked at in the next turn.
        self.needs_tick |= !self.dependents.due.is_empty();
    }

    fn fail_dependents(
        &mut self,
        now: Time,
        failed: BTreeMap<TaskId, Failure>,
        out: &mut Vec<Effect>,
    ) {
        for task in failed.keys() {
            self.withdraw_successors(*task);
            self.cancel_attempt(*task);
        }
        let given_up = |(task, failure)| Outcome {
            task,
            kind: OutcomeKind::GivenUp(failure),
            attempts: 0,
            site: Arc::default(),
            output_dir: None,
            mixed_input: None,
        };
        if !failed.is_empty() {
            self.account(now, failed.into_iter().map(given_up).collect(), out);
        }
    }

    /// Gives a task the outputs that meet these dependencies, also if it waits for more.
    fn give_outputs(
        &mut self,
        task: TaskId,
        met: &[Dependency],
        out: &mut Vec<Effect>,
    ) -> Result<(), Failure> {
        let Some((template, open)) = self.state.described(task) else {
            return Ok(());
        };
        let mut made = Vec::new();
        for dependency in BTreeSet::from_iter(met) {
            let Some((output, name)) = dependency.output().zip(dependency.input_name()) else {
                continue;
            };
            // Clients of this release refuse both at the submit.
            let is_rival =
                |other: &Dependency| other.input_name() == Some(name) && other != dependency;
            if template.in_place.is_some() || open.body.dependencies.iter().any(is_rival) {
                return Err(Failure::InputMissing(name.clone()));
            }
            made.extend(self.state.made_input(dependency.last, output, name)?);
        }
        let weight: usize = made.iter().map(MadeInput::weight).sum();
        if template.weight() + open.body.weight() + weight > BODY_BYTES_MAX - PROGRESS_BYTES {
            return Err(Failure::TooMuchOutput);
        }
        let template = open.template;
        let digests = made
            .iter()
            .flat_map(|it| &it.files)
            .map(|input| input.file.digest);
        for digest in digests.filter(|digest| self.state.site_outputs.contains_key(digest)) {
            self.classes.place_near_outputs(template);
            self.intermediate_outputs.add_reader(digest);
        }
        self.record_before_assignments(MasterEvent::Received(task, made), out);
        Ok(())
    }

    fn enqueue_ready(&mut self, now: Time, ready: &[TaskId], out: &mut Vec<Effect>) {
        let mut outcomes = Vec::new();
        for tasks in ready.chunks(BATCH_MAX) {
            let event = MasterEvent::Ready(tasks.iter().map(|task| (*task, Vec::new())).collect());
            self.record_before_assignments(event, out);
            for &task in tasks {
                self.dependents.unmet.remove(&task);
                if self.holder_of(task).is_some() {
                    self.give_slot(now, task, out);
                    outcomes.extend(self.accept_arrived(now, task, out));
                } else if !self.is_recovering(task) {
                    // One of an earlier epoch is released by the recovery.
                    self.enqueue(task, QueueEnd::Back, None);
                }
            }
        }
        if !outcomes.is_empty() {
            self.account(now, outcomes, out);
        }
    }

    /// The failed tasks that waited for these, and those that waited for them.
    pub(crate) fn failed_followers(&self, of: impl Iterator<Item = TaskId>) -> Vec<TaskId> {
        let mut known: BTreeSet<TaskId> = of.collect();
        let mut followers = Vec::new();
        // Their numbers are greater than those for which they waited.
        for (task, failed) in self.state.failed.iter() {
            let mut dependencies = failed.body.dependencies.iter();
            let follows = dependencies.any(|it| known.range(it.first..=it.last).next().is_some());
            if follows && known.insert(task) {
                followers.push(task);
            }
        }
        followers
    }
}
