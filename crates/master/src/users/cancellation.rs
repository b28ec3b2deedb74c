//! Cancels tasks, in batches of bounded size per tick. Running tasks may first be told to exit, so
//! that they can save their state.
//!
//! A request comes from a user, or from the master itself when more of a command's tasks have
//! failed than `--max-fails` allows.

use std::collections::VecDeque;

use muster_bookkeeping::send_after;
use muster_proto::limits::PLACEMENTS_PER_CALL_MAX;
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::task::FailureLimit;
use muster_proto::wire::Cancelled;
use muster_proto::{LinkId, Lsn, TaskId, Time};

use super::spared_tasks::SparedTasks;
use crate::attempts::checkpoints::cancelled_outcome;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::{LiveTask, TaskStage};
use crate::attempts::losses::outcome_without_site;
use crate::attempts::stopping::StoppingTasks;
use crate::users::delivery::merge_ranges;
use crate::views::history::TaskEvent;
use crate::{DurableState, Effect};

/// The cancellation requests that have not been answered yet.
#[derive(Debug, Default)]
pub(crate) struct Cancellations {
    /// Requests with tasks left to process, oldest first.
    queue: VecDeque<Cancellation>,
    /// Requests that wait for running tasks to exit.
    awaiting_exit: Vec<Cancellation>,
    /// Tasks that `--max-fails` spares for now, because they may already have succeeded at a site.
    pub spared: SparedTasks,
}

/// A request to cancel tasks.
#[derive(Debug)]
struct Cancellation {
    /// The link that awaits the reply, or `None` if the master itself made the request because
    /// `--max-fails` was exceeded.
    link: Option<LinkId>,
    /// The task ranges that remain to be processed.
    ranges: Vec<(TaskId, TaskId)>,
    running_tasks: RunningTasks,
    /// Tasks cancelled so far.
    count: u64,
    /// The tasks that were told to exit.
    stopping: Vec<TaskId>,
}

/// What a cancellation does with running tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunningTasks {
    /// Running tasks are cancelled immediately, and anything that they save is discarded.
    Dropped,
    /// Running tasks are told to exit, and their saved files are returned.
    Stopped,
    /// Running tasks continue.
    Kept,
}

impl Cancellations {
    /// Queues a request.
    pub fn push(
        &mut self,
        link: Option<LinkId>,
        ranges: Vec<(TaskId, TaskId)>,
        running_tasks: RunningTasks,
    ) {
        self.queue.push_back(Cancellation {
            link,
            ranges: merge_ranges(ranges),
            running_tasks,
            count: 0,
            stopping: Vec::new(),
        });
    }

    /// Queues the cancellation of tasks whose command has exceeded `limit`.
    pub fn push_for_limit(&mut self, limit: FailureLimit, ranges: Vec<(TaskId, TaskId)>) {
        let running_tasks =
            if limit.keeps_running { RunningTasks::Kept } else { RunningTasks::Stopped };
        self.push(None, ranges, running_tasks);
    }

    /// Returns whether a cancellation caused by `--max-fails` is still in progress.
    pub fn is_enforcing_limit(&self) -> bool {
        self.queue.iter().any(|request| request.link.is_none())
    }

    /// Processes the next batch of the oldest request, if there is one. Returns the tasks that the
    /// caller must cancel immediately.
    pub fn take_next(
        &mut self,
        now: Time,
        state: &DurableState,
        leases: &mut Leases,
    ) -> Option<Vec<TaskId>> {
        // First queue the spared tasks that must be cancelled after all.
        let due = self.spared.take_due(state, leases);
        for tasks in due.chunk_by(|(_, limit), (_, next_limit)| limit == next_limit) {
            let (_, limit) = tasks[0];
            self.push_for_limit(limit, tasks.iter().map(|&(task, _)| (task, task)).collect());
        }
        let mut cancellation = self.queue.pop_front()?;
        let mut tasks = Vec::new();
        while let Some((first, last)) = cancellation.ranges.last().copied() {
            let open = state.open.range(first..=last).map(|(task, _)| task);
            tasks.extend(open.take(PLACEMENTS_PER_CALL_MAX - tasks.len()));
            if tasks.len() == PLACEMENTS_PER_CALL_MAX {
                // The batch is full. Shorten the range so that the next batch starts after the last
                // task taken. Tasks that are still exiting stay in `state.open`, and would
                // otherwise be taken again.
                let last_taken = tasks.last().map_or(last, |task| *task);
                cancellation.ranges.pop();
                let rest = (TaskId(last_taken.0.saturating_add(1)), last);
                cancellation.ranges.extend((last_taken < last).then_some(rest));
                break;
            }
            cancellation.ranges.pop();
        }
        if cancellation.running_tasks != RunningTasks::Dropped {
            self.spared.spare(state, leases, &mut tasks);
        }
        if cancellation.running_tasks == RunningTasks::Kept {
            // Cancel only the waiting tasks. They are either queued (`Ready`), or were sent ahead
            // to a site where they wait for their predecessors (`Ahead`).
            let is_waiting = |task: &TaskId| {
                let live = leases.tasks().get(*task);
                live.is_none_or(|live| {
                    matches!(live.stage, TaskStage::Ready | TaskStage::Ahead { .. })
                })
            };
            tasks.retain(is_waiting);
        }
        cancellation.count += tasks.len() as u64;
        if cancellation.running_tasks == RunningTasks::Stopped {
            tasks.retain(|task| {
                // Calling `stop_attempt` for a task that is already exiting cancels it at once.
                // Avoid that for a task with `--max-fails`, because the client and the master may
                // both request a stop for the same failure.
                let is_duplicate_stop = leases.stopping().contains(*task)
                    && state
                        .task_with_template(*task)
                        .is_some_and(|(template, _)| template.failure_limit.is_some());
                let is_stopping = is_duplicate_stop || leases.stop_attempt(now, state, *task);
                cancellation.stopping.extend(is_stopping.then_some(*task));
                !is_stopping
            });
        }

        if cancellation.ranges.is_empty() {
            self.awaiting_exit.push(cancellation);
        } else {
            self.queue.push_front(cancellation);
        }
        Some(tasks)
    }

    /// Answers the requests whose tasks have all ended, once the record `lsn` is durable.
    pub fn answer_finished(&mut self, stopping: &StoppingTasks, lsn: Lsn, out: &mut Vec<Effect>) {
        self.awaiting_exit.retain_mut(|cancellation| {
            let tasks = &mut cancellation.stopping;
            tasks.retain(|task| stopping.contains(*task));
            if tasks.is_empty() {
                let count = cancellation.count;
                out.extend(
                    cancellation.link.map(|link| send_after(lsn, link, Cancelled { count })),
                );
            }
            !tasks.is_empty()
        });
    }
}

/// Cancels the attempts of `tasks` immediately, and returns the tasks' outcomes.
pub(crate) fn cancel_tasks(
    now: Time,
    state: &DurableState,
    leases: &mut Leases,
    tasks: &[TaskId],
) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for &task in tasks {
        let attempt_count = leases.tasks().get(task).map_or(0, LiveTask::begun_attempts);
        let kind = cancelled_outcome(state, task, attempt_count).unwrap_or(OutcomeKind::Cancelled);
        leases.cancel_attempt(state, task);
        leases.history.add(now, task, TaskEvent::Cancelled);
        outcomes.push(outcome_without_site(task, kind, attempt_count));
    }
    outcomes
}
