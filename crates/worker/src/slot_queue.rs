//! Tracks runs. Each run either occupies a slot or is queued behind another run.
//!
//! Starting the next attempt in a slot takes a round trip to the task runner, so very short
//! attempts would leave the slot idle much of the time. Short attempts are therefore *queued*: they
//! are handed over early, and start one after another in the same slot without a further command. A
//! queued attempt that does not start soon is recalled, so that a long attempt cannot block it.
//! `docs/decisions/0004-queued-runs.md` has the measurements.

use std::collections::{BTreeSet, VecDeque};

use muster_proto::limits::RUNS_MAX;
use muster_proto::{Resources, Span, TaskKey, Time};
use muster_sched::SmallMap;

use crate::RunId;

/// A run is queued only if it is expected to start within this time. Behind a longer run, queueing
/// would save less than 3%, because a round trip to the task runner takes about 0.3 ms.
const QUEUE_SPAN_MAX: Span = Span::millis(10);
/// The maximum number of runs queued in one slot. Large enough for one wake-up of the task runner
/// to serve several runs, and small enough to recall them quickly.
const QUEUED_MAX: usize = 8;
/// How long a run may stay queued before it is recalled. Also, nothing is queued behind a run that
/// has been running for longer than this.
const QUEUE_WAIT_MAX: Span = Span::millis(20);

/// A worker's runs and its free resources.
#[derive(Debug)]
pub(crate) struct SlotQueues {
    /// The worker's total resources.
    total: Resources,
    free: Resources,
    runs: SmallMap<RunId, Box<Run>>,
    last_id: u64,
    /// The exponentially weighted mean of run times, in which each new sample has a weight of 1/8.
    mean_run_time: Option<Span>,
}

#[derive(Debug)]
struct Run {
    /// The run's task, or `None` if the worker has abandoned the attempt.
    task: Option<TaskKey>,
    resources: Resources,
    state: RunState,
}

#[derive(Debug)]
enum RunState {
    /// Occupies a slot. The runs in `queue` start there afterwards, in order.
    Running { since: Time, queue: VecDeque<RunId> },
    /// Waits in a slot's queue. `behind` is the run that currently occupies that slot.
    Queued { behind: RunId, since: Time },
    /// The task runner was asked to give this queued run back. The run still starts if that request
    /// arrives too late.
    Recalled { behind: RunId },
}

/// A slot whose queue is not full. Ordered by queue length, shortest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OpenSlot {
    pub queued: usize,
    /// The run that occupies the slot.
    pub running: RunId,
    /// The last run in the queue, or `running` if the queue is empty.
    pub last: RunId,
    pub resources: Resources,
}

/// A run that occupies a slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotOccupant {
    pub key: TaskKey,
    pub started_at: Time,
    pub resources: Resources,
}

impl SlotQueues {
    pub fn new(total: Resources) -> Self {
        Self { total, free: total, runs: SmallMap::new(), last_id: 0, mean_run_time: None }
    }

    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Returns the number of runs that occupy a slot.
    pub fn running_count(&self) -> usize {
        let runs = self.runs.values();
        runs.filter(|run| matches!(run.state, RunState::Running { .. })).count()
    }

    /// Returns each run that occupies a slot.
    pub fn running(&self) -> impl Iterator<Item = SlotOccupant> {
        self.runs.values().filter_map(|run| match run.state {
            RunState::Running { since, .. } => {
                Some(SlotOccupant { key: run.task?, started_at: since, resources: run.resources })
            }
            RunState::Queued { .. } | RunState::Recalled { .. } => None,
        })
    }

    /// Returns whether `run` is certain to stay alone in its slot. The slot's queue must be empty,
    /// and the run must be older than `QUEUE_WAIT_MAX`, after which no more runs are queued.
    pub fn is_exclusive(&self, now: Time, run: RunId) -> bool {
        match self.runs.get(run).map(|run| &run.state) {
            Some(RunState::Running { since, queue }) => {
                queue.is_empty() && now.since(*since) > QUEUE_WAIT_MAX
            }
            Some(RunState::Queued { .. } | RunState::Recalled { .. }) | None => false,
        }
    }

    /// Returns whether `run` is still running or queued.
    pub fn contains(&self, run: RunId) -> bool {
        self.runs.contains_key(run)
    }

    /// Returns the resources that no run occupies.
    pub fn free(&self) -> Resources {
        self.free
    }

    /// Returns how many more runs the task runner can accept.
    pub fn remaining_run_capacity(&self) -> usize {
        RUNS_MAX.saturating_sub(self.runs.len())
    }

    /// Adds a run that starts at once, in a slot of its own.
    pub fn start(&mut self, now: Time, task: TaskKey, resources: Resources) -> RunId {
        self.free = self.free.minus(&resources);
        let state = RunState::Running { since: now, queue: VecDeque::new() };
        self.insert(task, resources, state)
    }

    /// Adds a run that is queued in the slot of a running one.
    pub fn enqueue(&mut self, now: Time, task: TaskKey, running: RunId) -> RunId {
        let ahead = self.runs.get(running);
        let resources = ahead.expect("a run is queued behind one that is known").resources;
        let state = RunState::Queued { behind: running, since: now };
        let run = self.insert(task, resources, state);
        if let Some(queue) = self.queue_of(running) {
            queue.push_back(run);
        }
        run
    }

    fn insert(&mut self, task: TaskKey, resources: Resources, state: RunState) -> RunId {
        self.last_id += 1;
        let id = RunId(self.last_id);
        let run = Run { task: Some(task), resources, state };
        self.runs.insert(id, Box::new(run));
        id
    }

    fn queue_of(&mut self, running: RunId) -> Option<&mut VecDeque<RunId>> {
        match &mut self.runs.get_mut(running)?.state {
            RunState::Running { queue, .. } => Some(queue),
            RunState::Queued { .. } | RunState::Recalled { .. } => None,
        }
    }

    /// Returns how many runs may be queued in one slot: as many as would start within
    /// [`QUEUE_SPAN_MAX`] at the mean run time. Returns 0 until a run time has been measured.
    fn queued_max(&self) -> usize {
        let mean = self.mean_run_time.map_or(u64::MAX, |wall| wall.0.max(1));
        usize::try_from(QUEUE_SPAN_MAX.0 / mean).map_or(QUEUED_MAX, |max| max.min(QUEUED_MAX))
    }

    /// Returns the slots whose queues have space, and the maximum queue length. Returns no slots if
    /// recent runs were too long to be worth queueing.
    pub fn open_slots(&self, now: Time) -> (BTreeSet<OpenSlot>, usize) {
        let queued_max = self.queued_max();
        if queued_max == 0 {
            return (BTreeSet::new(), 0);
        }
        // Never queue behind a recalled run. The task runner may already have removed that run, and
        // would then start the new run in another slot.
        let is_recalled = |run: &RunId| {
            let run = self.runs.get(*run);
            run.is_some_and(|run| matches!(run.state, RunState::Recalled { .. }))
        };
        let slots = self.runs.iter().filter_map(|(id, run)| match &run.state {
            RunState::Running { since, queue } => {
                let is_open = queue.len() < queued_max
                    && run.task.is_some()
                    && !queue.iter().any(is_recalled)
                    && now.since(*since) <= QUEUE_WAIT_MAX;
                is_open.then(|| OpenSlot {
                    queued: queue.len(),
                    running: id,
                    last: queue.back().copied().unwrap_or(id),
                    resources: run.resources,
                })
            }
            RunState::Queued { .. } | RunState::Recalled { .. } => None,
        });
        (slots.collect(), queued_max)
    }

    /// Marks queued attempts as recalled and returns them, latest first.
    ///
    /// There are two reasons for a recall. An attempt may have waited too long; the attempts behind
    /// it are then recalled too, to keep the order. Or an attempt could start at once, because
    /// resources are free and no other attempt is waiting for them.
    pub fn recall(&mut self, now: Time, backlog: ResourceWait) -> Vec<RunId> {
        // Set resources aside for the runs that are already being recalled.
        let being_recalled = self.runs.values().filter_map(|run| match run.state {
            RunState::Recalled { .. } => Some(run.resources),
            RunState::Running { .. } | RunState::Queued { .. } => None,
        });
        let mut free = being_recalled.fold(self.free, |free, resources| free.minus(&resources));
        let overdue_slots =
            BTreeSet::from_iter(self.runs.values().filter_map(|run| match run.state {
                RunState::Queued { behind, since } => {
                    (now.since(since) > QUEUE_WAIT_MAX).then_some(behind)
                }
                RunState::Running { .. } | RunState::Recalled { .. } => None,
            }));
        let mut recalled = Vec::new();
        for (id, run) in self.runs.iter_mut().rev() {
            let RunState::Queued { behind, .. } = run.state else {
                continue;
            };
            let fits = backlog == ResourceWait::Empty && run.resources.fits(&free);
            if fits {
                free = free.minus(&run.resources);
            }
            if fits || overdue_slots.contains(&behind) {
                run.state = RunState::Recalled { behind };
                recalled.push(id);
            }
        }
        recalled
    }

    /// Marks a run as abandoned: its result is no longer wanted. It keeps its slot until it ends.
    /// Returns true if the run is still queued, in which case it may start before it is killed.
    pub fn abandon(&mut self, run: RunId) -> bool {
        let Some(run) = self.runs.get_mut(run) else {
            return false;
        };
        run.task = None;
        !matches!(run.state, RunState::Running { .. })
    }

    /// Removes a run that has ended or was recalled, and passes its slot, if it had one, to the
    /// next queued run. Returns the run's task, unless the run was abandoned.
    pub fn remove(&mut self, now: Time, run: RunId) -> Option<TaskKey> {
        let removed = self.runs.remove(run)?;
        match removed.state {
            RunState::Running { queue, .. } => self.start_next(now, queue, removed.resources),
            RunState::Queued { behind, .. } | RunState::Recalled { behind } => {
                if let Some(queue) = self.queue_of(behind) {
                    queue.retain(|queued| *queued != run);
                }
            }
        }
        removed.task
    }

    /// Gives a slot to the first run of its queue, or frees it.
    fn start_next(&mut self, now: Time, mut queue: VecDeque<RunId>, resources: Resources) {
        let Some(first) = queue.pop_front() else {
            self.free = self.free.plus(&resources);
            return;
        };
        for queued in &queue {
            if let Some(run) = self.runs.get_mut(*queued)
                && let RunState::Queued { behind, .. } | RunState::Recalled { behind } =
                    &mut run.state
            {
                *behind = first;
            }
        }
        if let Some(run) = self.runs.get_mut(first) {
            run.state = RunState::Running { since: now, queue };
        }
    }

    /// Adds a run time to the mean.
    pub fn record_run_time(&mut self, wall: Span) {
        let mean = self.mean_run_time.map_or(wall.0, |mean| mean.0 - mean.0 / 8 + wall.0 / 8);
        self.mean_run_time = Some(Span(mean));
    }

    /// # Panics
    /// Panics if the occupied and free resources do not add up to the worker's total, or if a run
    /// is neither running nor in a queue.
    pub fn check(&self) {
        let mut sum = self.free;
        let mut queued = 0;
        for run in self.runs.values() {
            if let RunState::Running { queue, .. } = &run.state {
                sum = sum.plus(&run.resources);
                queued += queue.len();
            }
        }
        assert_eq!(
            self.runs.len(),
            self.running_count() + queued,
            "every run is running or in one queue"
        );
        assert_eq!(sum, self.total, "occupied and free resources make the worker's shape");
    }
}

/// The state of the worker's backlog: the attempts that wait for free resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResourceWait {
    Empty,
    Waiting,
}

#[cfg(test)]
mod tests {
    use muster_proto::{MasterId, TaskId};

    use super::*;

    #[test]
    fn a_later_run_does_not_overtake_an_overdue_run() {
        let at = |ms| Time(0) + Span::millis(ms);
        let key = |task| TaskKey { master: MasterId(1), task: TaskId(task) };
        let core = Resources { cores_milli: 1_000, ..Resources::default() };
        let mut slots = SlotQueues::new(core);
        let running = slots.start(at(0), key(1), core);
        let overdue = slots.enqueue(at(0), key(2), running);
        let later = slots.enqueue(at(15), key(3), running);
        // After 20 ms (`QUEUE_WAIT_MAX`), `overdue` is recalled together with the run behind it.
        assert_eq!(slots.recall(at(20), ResourceWait::Empty), []);
        assert_eq!(slots.recall(at(21), ResourceWait::Empty), [later, overdue]);
    }
}
