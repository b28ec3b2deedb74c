//! Tracks executions. Each execution either occupies a slot or is queued behind another execution.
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

use crate::ExecutionId;

/// An execution is queued only if it is expected to start within this time. Behind a longer
/// execution, queueing would save less than 3%, because a round trip to the task runner takes about
/// 0.3 ms.
const QUEUE_SPAN_MAX: Span = Span::millis(10);
/// The maximum number of executions queued in one slot. Large enough for one wake-up of the task
/// runner to serve several executions, and small enough to recall them quickly.
const QUEUED_MAX: usize = 8;
/// How long an execution may stay queued before it is recalled. Also, nothing is queued behind an
/// execution that has been running for longer than this.
const QUEUE_WAIT_MAX: Span = Span::millis(20);

/// A worker's executions and its free resources.
#[derive(Debug)]
pub(crate) struct SlotQueues {
    /// The worker's total resources.
    total: Resources,
    free: Resources,
    executions: SmallMap<ExecutionId, Box<Execution>>,
    last_id: u64,
    /// The exponentially weighted mean of run times, in which each new sample has a weight of 1/8.
    mean_run_time: Option<Span>,
}

#[derive(Debug)]
struct Execution {
    /// The execution's task, or `None` if the worker has abandoned the attempt.
    task: Option<TaskKey>,
    resources: Resources,
    state: ExecutionState,
}

#[derive(Debug)]
enum ExecutionState {
    /// Occupies a slot. The executions in `queue` start there afterwards, in order.
    Running { since: Time, queue: VecDeque<ExecutionId> },
    /// Waits in a slot's queue. `behind` is the execution that currently occupies that slot.
    Queued { behind: ExecutionId, since: Time },
    /// The task runner was asked to give this queued execution back. The execution still starts if
    /// that request arrives too late.
    Recalled { behind: ExecutionId },
}

/// A slot whose queue is not full. Ordered by queue length, shortest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OpenSlot {
    pub queued: usize,
    /// The execution that occupies the slot.
    pub running: ExecutionId,
    /// The last execution in the queue, or `running` if the queue is empty.
    pub last: ExecutionId,
    pub resources: Resources,
}

/// An execution that occupies a slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotOccupant {
    pub key: TaskKey,
    pub started_at: Time,
    pub resources: Resources,
}

impl SlotQueues {
    pub fn new(total: Resources) -> Self {
        Self { total, free: total, executions: SmallMap::new(), last_id: 0, mean_run_time: None }
    }

    pub fn is_empty(&self) -> bool {
        self.executions.is_empty()
    }

    /// Returns the number of executions that occupy a slot.
    pub fn running_count(&self) -> usize {
        let executions = self.executions.values();
        executions
            .filter(|execution| matches!(execution.state, ExecutionState::Running { .. }))
            .count()
    }

    /// Returns each execution that occupies a slot.
    pub fn running(&self) -> impl Iterator<Item = SlotOccupant> {
        self.executions.values().filter_map(|execution| match execution.state {
            ExecutionState::Running { since, .. } => Some(SlotOccupant {
                key: execution.task?,
                started_at: since,
                resources: execution.resources,
            }),
            ExecutionState::Queued { .. } | ExecutionState::Recalled { .. } => None,
        })
    }

    /// Returns whether `execution` is certain to stay alone in its slot. The slot's queue must be
    /// empty, and the execution must be older than `QUEUE_WAIT_MAX`, after which no more executions
    /// are queued.
    pub fn is_exclusive(&self, now: Time, execution: ExecutionId) -> bool {
        match self.executions.get(execution).map(|execution| &execution.state) {
            Some(ExecutionState::Running { since, queue }) => {
                queue.is_empty() && now.since(*since) > QUEUE_WAIT_MAX
            }
            Some(ExecutionState::Queued { .. } | ExecutionState::Recalled { .. }) | None => false,
        }
    }

    /// Returns whether `execution` is still running or queued.
    pub fn contains(&self, execution: ExecutionId) -> bool {
        self.executions.contains_key(execution)
    }

    /// Returns the resources that no execution occupies.
    pub fn free(&self) -> Resources {
        self.free
    }

    /// Returns how many more executions the task runner can accept.
    pub fn remaining_execution_capacity(&self) -> usize {
        RUNS_MAX.saturating_sub(self.executions.len())
    }

    /// Adds an execution that starts at once, in a slot of its own.
    pub fn start(&mut self, now: Time, task: TaskKey, resources: Resources) -> ExecutionId {
        self.free = self.free.minus(&resources);
        let state = ExecutionState::Running { since: now, queue: VecDeque::new() };
        self.insert(task, resources, state)
    }

    /// Adds an execution that is queued in the slot of a running one.
    pub fn enqueue(&mut self, now: Time, task: TaskKey, running: ExecutionId) -> ExecutionId {
        let ahead = self.executions.get(running);
        let resources = ahead.expect("a run is queued behind one that is known").resources;
        let state = ExecutionState::Queued { behind: running, since: now };
        let execution = self.insert(task, resources, state);
        if let Some(queue) = self.queue_of(running) {
            queue.push_back(execution);
        }
        execution
    }

    fn insert(
        &mut self,
        task: TaskKey,
        resources: Resources,
        state: ExecutionState,
    ) -> ExecutionId {
        self.last_id += 1;
        let id = ExecutionId(self.last_id);
        let execution = Execution { task: Some(task), resources, state };
        self.executions.insert(id, Box::new(execution));
        id
    }

    fn queue_of(&mut self, running: ExecutionId) -> Option<&mut VecDeque<ExecutionId>> {
        match &mut self.executions.get_mut(running)?.state {
            ExecutionState::Running { queue, .. } => Some(queue),
            ExecutionState::Queued { .. } | ExecutionState::Recalled { .. } => None,
        }
    }

    /// Returns how many executions may be queued in one slot: as many as would start within
    /// [`QUEUE_SPAN_MAX`] at the mean run time. Returns 0 until a run time has been measured.
    fn queued_max(&self) -> usize {
        let mean = self.mean_run_time.map_or(u64::MAX, |wall| wall.0.max(1));
        usize::try_from(QUEUE_SPAN_MAX.0 / mean).map_or(QUEUED_MAX, |max| max.min(QUEUED_MAX))
    }

    /// Returns the slots whose queues have space, and the maximum queue length. Returns no slots if
    /// recent executions were too long to be worth queueing.
    pub fn open_slots(&self, now: Time) -> (BTreeSet<OpenSlot>, usize) {
        let queued_max = self.queued_max();
        if queued_max == 0 {
            return (BTreeSet::new(), 0);
        }
        // Never queue behind a recalled execution. The task runner may already have removed that
        // execution, and would then start the new execution in another slot.
        let is_recalled = |execution: &ExecutionId| {
            let execution = self.executions.get(*execution);
            execution
                .is_some_and(|execution| matches!(execution.state, ExecutionState::Recalled { .. }))
        };
        let slots = self.executions.iter().filter_map(|(id, execution)| match &execution.state {
            ExecutionState::Running { since, queue } => {
                let is_open = queue.len() < queued_max
                    && execution.task.is_some()
                    && !queue.iter().any(is_recalled)
                    && now.since(*since) <= QUEUE_WAIT_MAX;
                is_open.then(|| OpenSlot {
                    queued: queue.len(),
                    running: id,
                    last: queue.back().copied().unwrap_or(id),
                    resources: execution.resources,
                })
            }
            ExecutionState::Queued { .. } | ExecutionState::Recalled { .. } => None,
        });
        (slots.collect(), queued_max)
    }

    /// Marks queued attempts as recalled and returns them, latest first.
    ///
    /// There are two reasons for a recall. An attempt may have waited too long; the attempts behind
    /// it are then recalled too, to keep the order. Or an attempt could start at once, because
    /// resources are free and no other attempt is waiting for them.
    pub fn recall(&mut self, now: Time, backlog: ResourceWait) -> Vec<ExecutionId> {
        // Set resources aside for the executions that are already being recalled.
        let being_recalled =
            self.executions.values().filter_map(|execution| match execution.state {
                ExecutionState::Recalled { .. } => Some(execution.resources),
                ExecutionState::Running { .. } | ExecutionState::Queued { .. } => None,
            });
        let mut free = being_recalled.fold(self.free, |free, resources| free.minus(&resources));
        let overdue_slots = BTreeSet::from_iter(self.executions.values().filter_map(|execution| {
            match execution.state {
                ExecutionState::Queued { behind, since } => {
                    (now.since(since) > QUEUE_WAIT_MAX).then_some(behind)
                }
                ExecutionState::Running { .. } | ExecutionState::Recalled { .. } => None,
            }
        }));
        let mut recalled = Vec::new();
        for (id, execution) in self.executions.iter_mut().rev() {
            let ExecutionState::Queued { behind, .. } = execution.state else {
                continue;
            };
            let fits = backlog == ResourceWait::Empty && execution.resources.fits(&free);
            if fits {
                free = free.minus(&execution.resources);
            }
            if fits || overdue_slots.contains(&behind) {
                execution.state = ExecutionState::Recalled { behind };
                recalled.push(id);
            }
        }
        recalled
    }

    /// Marks an execution as abandoned: its result is no longer wanted. It keeps its slot until it
    /// ends. Returns true if the execution is still queued, in which case it may start before it is
    /// killed.
    pub fn abandon(&mut self, execution: ExecutionId) -> bool {
        let Some(execution) = self.executions.get_mut(execution) else {
            return false;
        };
        execution.task = None;
        !matches!(execution.state, ExecutionState::Running { .. })
    }

    /// Removes an execution that has ended or was recalled, and passes its slot, if it had one, to
    /// the next queued execution. Returns the execution's task, unless the execution was abandoned.
    pub fn remove(&mut self, now: Time, execution: ExecutionId) -> Option<TaskKey> {
        let removed = self.executions.remove(execution)?;
        match removed.state {
            ExecutionState::Running { queue, .. } => self.start_next(now, queue, removed.resources),
            ExecutionState::Queued { behind, .. } | ExecutionState::Recalled { behind } => {
                if let Some(queue) = self.queue_of(behind) {
                    queue.retain(|queued| *queued != execution);
                }
            }
        }
        removed.task
    }

    /// Gives a slot to the first execution of its queue, or frees it.
    fn start_next(&mut self, now: Time, mut queue: VecDeque<ExecutionId>, resources: Resources) {
        let Some(first) = queue.pop_front() else {
            self.free = self.free.plus(&resources);
            return;
        };
        for queued in &queue {
            if let Some(execution) = self.executions.get_mut(*queued)
                && let ExecutionState::Queued { behind, .. } | ExecutionState::Recalled { behind } =
                    &mut execution.state
            {
                *behind = first;
            }
        }
        if let Some(execution) = self.executions.get_mut(first) {
            execution.state = ExecutionState::Running { since: now, queue };
        }
    }

    /// Adds a run time to the mean.
    pub fn record_run_time(&mut self, wall: Span) {
        let mean = self.mean_run_time.map_or(wall.0, |mean| mean.0 - mean.0 / 8 + wall.0 / 8);
        self.mean_run_time = Some(Span(mean));
    }

    /// # Panics
    /// Panics if the occupied and free resources do not add up to the worker's total, or if an
    /// execution is neither running nor in a queue.
    pub fn check(&self) {
        let mut sum = self.free;
        let mut queued = 0;
        for execution in self.executions.values() {
            if let ExecutionState::Running { queue, .. } = &execution.state {
                sum = sum.plus(&execution.resources);
                queued += queue.len();
            }
        }
        assert_eq!(
            self.executions.len(),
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
    fn a_later_execution_does_not_overtake_an_overdue_execution() {
        let at = |ms| Time(0) + Span::millis(ms);
        let key = |task| TaskKey { master: MasterId(1), task: TaskId(task) };
        let core = Resources { cores_milli: 1_000, ..Resources::default() };
        let mut slots = SlotQueues::new(core);
        let running = slots.start(at(0), key(1), core);
        let overdue = slots.enqueue(at(0), key(2), running);
        let later = slots.enqueue(at(15), key(3), running);
        // After 20 ms (`QUEUE_WAIT_MAX`), `overdue` is recalled together with the execution behind
        // it.
        assert_eq!(slots.recall(at(20), ResourceWait::Empty), []);
        assert_eq!(slots.recall(at(21), ResourceWait::Empty), [later, overdue]);
    }
}
