//! Finds the tries of a run, by joining its record with the tasks at the master.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::TaskId;
use muster_proto::numbering::Numbering;
use muster_proto::submit::RowRange;
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::wire::{KnownState, StateRange};

use crate::digest::short_digest;
use crate::file_time::FileTime;
use crate::records::recorded_run::{RecordedRun, TaskLine};
use crate::records::run_record::Settlement;
use crate::records::submitted_tasks::{RunPart, RunPlace, SubmittedTasks};

/// One task that a command has submitted for a row, or was going to submit.
#[derive(Clone, Copy, Debug)]
pub struct Try {
    /// The index of the run in [`Study::runs`](super::Study::runs).
    pub run: usize,
    /// The task's number in the run. `None` if the run only listed the task.
    pub number: Option<u64>,
    /// The part of the run; see [`RecordedRun`].
    pub read_at: Option<FileTime>,
    /// The task's id, if the master that the study has joined has the task.
    pub task: Option<TaskId>,
    /// [`KnownState::Forgotten`] if neither the record nor the master has the outcome.
    pub state: KnownState,
    /// Whether the task is unfinished at the master, or its result is still there.
    pub is_pending: bool,
    /// The offset of the line that plans the task.
    pub planned: Option<u64>,
    /// The offset of the line with the task's outcome.
    pub end: Option<u64>,
    /// Whether the result was delivered to another place than planned.
    pub is_elsewhere: bool,
    /// Whether the record says that the task ended without starting.
    pub is_withdrawn: bool,
    /// Whether the task has no recorded outcome, but must be assumed to have started.
    pub may_have_started: bool,
    pub is_on_done: bool,
    pub settlement: Option<Settlement>,
    pub order: Order,
}

/// When a try was submitted. Run numbers and task ids decide where they can, because the clocks of
/// different file systems may disagree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Order {
    /// The number of the newest run at that time.
    pub newest_run: u64,
    /// `None` for the first submit of a run.
    retried_at: Option<FileTime>,
    task: TaskId,
}

impl Order {
    /// Returns the time just before the run `number` submitted its tasks.
    pub(super) fn of_run(number: u64) -> Order {
        Order { newest_run: number, ..Order::default() }
    }

    /// Returns the task's id at whichever master has run it.
    pub(super) fn recorded_task(self) -> Option<TaskId> {
        Some(self.task).filter(|task| task.0 > 0)
    }
}

impl Try {
    /// Returns whether the task has ended without a known success.
    pub fn is_unsuccessful(&self) -> bool {
        !matches!(self.state, KnownState::Open | KnownState::Done)
    }

    /// Returns the task's run and its number there. `runs` are the runs of its study.
    pub fn place(&self, runs: &[RecordedRun]) -> Option<RunPlace> {
        Some((RunPart { run: runs[self.run].number, read_at: self.read_at }, self.number?))
    }

    /// Returns whether the task was meant for the master, although the master does not have it.
    pub(super) fn is_lost(&self, run: &RecordedRun, master: &MasterTasks) -> bool {
        self.number.is_some() && !self.is_withdrawn && master.named_runs.contains(&run.number)
    }
}

/// The tasks that a master has for the runs of a study.
#[derive(Debug, Default)]
pub struct MasterTasks {
    /// The tasks of each run in the order of their ids, with the time of their submit.
    by_run: BTreeMap<u64, Vec<(RunPart, RowRange, Option<FileTime>)>>,
    /// The master's states of [`MasterTasks::tasks`], in order.
    pub states: Vec<StateRange>,
    /// Successful in-place tasks of which two attempts ran at the same time. Their files may be
    /// corrupt, so they count as failed.
    pub overlapped: Vec<TaskId>,
    /// The runs that addressed their master by a name of this master.
    named_runs: BTreeSet<u64>,
}

impl MasterTasks {
    /// Finds the tasks of `runs` in the index. The caller adds their states.
    pub fn new(numbering: &Numbering, index: &SubmittedTasks, runs: &[RecordedRun]) -> MasterTasks {
        let rows = index.tasks_of_runs(numbering, &runs.iter().map(|run| run.number).collect());
        let named_runs = runs.iter().filter(|run| index.has_name(&run.start.master));
        let named_runs = named_runs.map(|run| run.number).collect();
        let mut master = MasterTasks { named_runs, ..MasterTasks::default() };
        for (part, rows) in rows {
            let submitted_at = index.submit_time(numbering, rows.first).or(part.read_at);
            master.by_run.entry(part.run).or_default().push((part, rows, submitted_at));
        }
        master
    }

    pub fn tasks(&self) -> TaskSet {
        self.by_run.values().flatten().map(|(_, rows, _)| rows.range()).collect()
    }

    fn state_of(&self, task: TaskId) -> Option<&StateRange> {
        let index = self.states.partition_point(|entry| entry.range.1 < task);
        self.states.get(index).filter(|entry| entry.range.0 <= task)
    }
}

/// A task at the master.
#[derive(Clone, Copy)]
struct MasterTask {
    number: u64,
    task: TaskId,
    /// An index into the run's list in `MasterTasks::by_run`.
    source: usize,
}

pub(super) struct TryFinder<'a> {
    runs: &'a [RecordedRun],
    master: &'a MasterTasks,
    /// The first task of each run at the master, in order, with the highest run number so far.
    newest_run_by_task: Vec<(TaskId, u64)>,
}

impl<'a> TryFinder<'a> {
    pub fn new(runs: &'a [RecordedRun], master: &'a MasterTasks) -> TryFinder<'a> {
        let first_tasks =
            master.by_run.iter().filter_map(|(run, rows)| Some((rows.first()?.1.first, *run)));
        let mut newest_run_by_task = Vec::from_iter(first_tasks);
        let mut newest = 0;
        newest_run_by_task.sort_unstable();
        for (_, run) in &mut newest_run_by_task {
            newest = newest.max(*run);
            *run = newest;
        }
        TryFinder { runs, master, newest_run_by_task }
    }

    /// Visits the tries of a run with their identities. The tasks that the run only listed come
    /// last, and may repeat earlier identities.
    pub fn visit_tries(&self, index: usize, visit: &mut dyn FnMut(u64, Try)) {
        let run = &self.runs[index];
        let mut tasks = Vec::new();
        let sources = self.master.by_run.get(&run.number).into_iter().flatten().enumerate();
        for (source, (_, rows, _)) in sources {
            let numbered = tasks_of(rows.range()).zip(rows.row + 1..);
            tasks.extend(numbered.map(|(task, number)| MasterTask { number, task, source }));
        }
        tasks.sort_unstable_by_key(|task| (task.number, task.task));
        let mut numbers = run.numbers();
        numbers.extend(tasks.iter().map(|task| task.number));
        numbers.sort_unstable();
        numbers.dedup();
        let mut rest = &tasks[..];
        let last_started = last_started_line(run);
        for number in numbers {
            let own;
            (own, rest) =
                rest.split_at(rest.iter().take_while(|task| task.number == number).count());
            let identity = identity_of(run, number);
            for mut one in self.tries_of(index, number, own) {
                let offset = one.planned.unwrap_or(0);
                one.is_withdrawn = one.end.is_none() && run.is_withdrawn(identity, offset);
                one.settlement = run.settlement(identity, one.task, offset);
                if one.end.is_none() {
                    self.infer_state(&mut one, last_started);
                }
                visit(identity, one);
            }
        }
        for &identity in &run.listed {
            let listed = Try {
                state: state_of_unplanned(run),
                settlement: run.settlement(identity, None, 0),
                // A record without fingerprints does not say whether a task had started again.
                may_have_started: !run.start.has_fingerprints,
                ..self.new_try(index, None, None)
            };
            visit(identity, listed);
        }
    }

    /// Returns the tries of the task `number`. `tasks` are its ids at the master, in order.
    fn tries_of(&self, index: usize, number: u64, tasks: &[MasterTask]) -> Vec<Try> {
        let run = &self.runs[index];
        let mut tries = Vec::<Try>::new();
        for &MasterTask { task, source, .. } in tasks {
            let (part, _, submitted_at) = self.master.by_run[&run.number][source];
            let mut one = self.new_try(index, Some(number), part.read_at);
            let retried_at = match tries.last() {
                Some(previous) => submitted_at.max(previous.order.retried_at),
                None => part.read_at.and(submitted_at),
            };
            one.order = self.order_at_master(run, task, retried_at);
            one.task = Some(task);
            if let Some(line) = run.end_lines(number).rfind(|line| line.task == task) {
                one.set_end(run, line);
            }
            if let Some(entry) = self.master.state_of(task) {
                one.is_pending = entry.state == KnownState::Open || entry.is_undelivered;
                // A master that was restored from a backup may run a delivered task again.
                if one.end.is_none() || entry.state == KnownState::Open {
                    one.state = entry.state;
                }
            }
            tries.push(one);
        }
        let is_at_master = |line: &TaskLine| tasks.iter().any(|task| task.task == line.task);
        for line in run.end_lines(number).rev().filter(|line| !is_at_master(line)) {
            // The ids of a local run start over with each retry, so only its parts tell tries apart.
            let task = if run.is_embedded() { TaskId(0) } else { line.task };
            let read_at = run.read_at(line);
            if !tries.iter().any(|one| (one.read_at, one.order.task) == (read_at, task)) {
                let mut one = self.new_try(index, Some(number), read_at);
                one.order.task = task;
                one.set_end(run, line);
                tries.push(one);
            }
        }
        // If the master has other tries, a planned task without an id is a retry that did not happen.
        for line in run.planned_lines(number).filter(|_| tasks.is_empty()) {
            if tries.iter().all(|one| one.read_at != run.read_at(line)) {
                tries.push(self.new_try(index, Some(number), run.read_at(line)));
            }
        }
        tries
    }

    fn new_try(&self, index: usize, number: Option<u64>, read_at: Option<FileTime>) -> Try {
        let run = &self.runs[index];
        let planned = number.and_then(|number| {
            run.planned_in(number, read_at).or_else(|| run.planned_lines(number).next())
        });
        let is_earlier = |other: &&RecordedRun| Some(other.start.file_time) < read_at;
        let newest = read_at.and_then(|_| self.runs[index..].iter().rfind(is_earlier));
        Try {
            run: index,
            number,
            read_at,
            task: None,
            state: KnownState::Forgotten,
            is_pending: false,
            planned: planned.map(|line| line.offset),
            end: None,
            is_elsewhere: false,
            is_withdrawn: false,
            may_have_started: false,
            is_on_done: planned.is_some_and(|line| line.is_on_done),
            settlement: None,
            order: Order {
                newest_run: newest.unwrap_or(run).number,
                retried_at: read_at,
                task: TaskId(0),
            },
        }
    }

    fn order_at_master(
        &self,
        run: &RecordedRun,
        task: TaskId,
        retried_at: Option<FileTime>,
    ) -> Order {
        let earlier = self.newest_run_by_task.partition_point(|(first, _)| *first <= task);
        let at_master = self.newest_run_by_task[..earlier].last().map_or(0, |(_, run)| *run);
        let newest_run = at_master.max(run.number);
        let is_earlier_elsewhere = |other: &&RecordedRun| {
            Some(other.start.file_time) < retried_at
                && !self.master.by_run.contains_key(&other.number)
        };
        let later_runs = self.runs.iter().rev().take_while(|other| other.number > newest_run);
        let elsewhere = later_runs.take_while(|_| retried_at.is_some()).find(is_earlier_elsewhere);
        Order { newest_run: elsewhere.map_or(newest_run, |other| other.number), retried_at, task }
    }

    /// Completes a try that has no recorded outcome.
    fn infer_state(&self, one: &mut Try, last_started: Option<u64>) {
        let run = &self.runs[one.run];
        if one.task.is_some() {
            one.is_withdrawn &= !one.is_pending;
        } else if one.is_withdrawn {
            one.state = KnownState::Cancelled;
        } else if run.is_running {
            one.state = KnownState::Open;
        }
        one.may_have_started = one.state == KnownState::Failed
            || !run.start.has_fingerprints
            || !one.is_withdrawn && last_started.is_some() && one.planned <= last_started;
    }
}

impl Try {
    fn set_end(&mut self, run: &RecordedRun, line: &TaskLine) {
        (self.end, self.state) = (Some(line.offset), line.state);
        self.is_elsewhere = self.planned.is_some()
            && self.number.is_some_and(|number| identity_of(run, number) != line.identity);
    }
}

/// Returns the state of the tasks that a run has not planned.
pub(super) fn state_of_unplanned(run: &RecordedRun) -> KnownState {
    if run.is_running && run.exit.is_none() { KnownState::Open } else { KnownState::Cancelled }
}

fn identity_of(run: &RecordedRun, number: u64) -> u64 {
    let line = run.planned_lines(number).chain(run.end_lines(number)).next();
    // A record of version 0 lists only the first tasks of a large submit.
    let recorded = line.map(|line| line.identity).filter(|identity| *identity != 0);
    recorded.unwrap_or_else(|| short_digest(&(run.number, number)))
}

/// Returns the offset of the last planned task that a killed local run may have started.
///
/// The command could not record which tasks its workers had started, so assume that each slot had
/// started one. For example, with 4 slots, these are the first 4 tasks without an outcome.
fn last_started_line(run: &RecordedRun) -> Option<u64> {
    if run.start.own_slots == 0 {
        return None;
    }
    let is_open = |number: u64, line: &TaskLine| {
        !run.is_withdrawn(line.identity, line.offset)
            && run.end_lines(number).all(|end| run.read_at(end) < run.read_at(line))
    };
    let open = run.numbers().into_iter().filter_map(|number| {
        run.planned_lines(number).next_back().filter(|line| is_open(number, line))
    });
    let mut offsets = Vec::from_iter(open.map(|line| line.offset));
    offsets.sort_unstable();
    offsets.into_iter().take(run.start.own_slots as usize).next_back()
}
