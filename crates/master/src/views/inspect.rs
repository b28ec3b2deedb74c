//! Answers a client's `Inspect` queries from the master's own state: an overview of the project,
//! and lists of the tasks in one phase (such as running) or in one queue. A queue is a group of
//! similar waiting tasks in the scheduler.
//!
//! Queries about the past go to the event log as a `LogQuestion`.

use muster_bookkeeping::SiteReplies;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::phase::Phase;
use muster_proto::task_set::TaskRange;
use muster_proto::wire::{KnownState, LogPosition, Overview, WaitingQueue};
use muster_proto::{Role, TaskId, Time};

use crate::LISTED_MAX;
use crate::users::submit_table::submit_progress;
use crate::views::explain::Explainer;
use crate::views::phases::PhaseView;
use crate::views::status::StatusView;
use crate::views::task_list::open_record;

/// A question that the event log answers.
#[derive(Debug)]
pub enum LogQuestion {
    /// Complete these sorted records with the log's details about finished tasks.
    Tasks(Vec<TaskRecord>),
    /// See [`Question::Failures`](muster_proto::wire::Question::Failures).
    Failures,
    /// See [`Question::History`](muster_proto::wire::Question::History).
    History(u64),
    /// See [`Question::Events`](muster_proto::wire::Question::Events).
    Events(LogPosition),
}

/// Returns the status, the progress of submits, and the reason why each queue is waiting.
pub(crate) fn overview(now: Time, status: &StatusView<'_>, explainer: &Explainer<'_>) -> Overview {
    Overview {
        at_ms: status.wall.ms_at(now),
        status: status.status(now, SiteReplies::default(), |role| role != Role::Worker),
        submits: submit_progress(explainer.state, status.owner),
        queues: waiting_queues(now, explainer),
    }
}

/// Returns the first few queues, and any later queues that are blocked, for example because their
/// tasks fit no worker. Such queues are often near the end of the scheduler's list.
///
/// Costs O(children + queues) per queue, regardless of the queue's length.
fn waiting_queues(now: Time, explainer: &Explainer<'_>) -> Vec<WaitingQueue> {
    let sched = &explainer.leases.sched;
    let queues = sched.queues().take(QUEUES_EXAMINED_MAX).enumerate();
    let listed = queues.filter_map(|(index, queue)| {
        let is_blocked = sched.explain_wait(queue.first).is_some_and(|reason| reason.is_blocking());
        (is_blocked || index < FIRST_QUEUES_MAX).then(|| WaitingQueue {
            tasks: queue.count.into(),
            last: queue.last.task,
            reason: explainer.explain_state(now, queue.first.task).into(),
            is_blocked,
        })
    });
    held_queue(now, explainer).into_iter().chain(listed).take(QUEUES_MAX).collect()
}

/// Presents the withheld tasks as one queue.
fn held_queue(now: Time, explainer: &Explainer<'_>) -> Option<WaitingQueue> {
    let held = &explainer.queues.withheld;
    Some(WaitingQueue {
        tasks: held.ranges().map(|(first, last)| last.0 - first.0 + 1).sum(),
        last: held.ranges().next_back()?.1,
        reason: explainer.explain_state(now, held.ranges().next()?.0).into(),
        is_blocked: true,
    })
}

/// Returns up to `LISTED_MAX` tasks in `range` that are in the same queue as `other`.
pub(crate) fn records_queued_with(
    view: PhaseView<'_>,
    range: TaskRange,
    other: TaskId,
) -> Vec<TaskRecord> {
    let state = view.state;
    let sched = &view.leases.sched;
    let (first, last) = range;
    let open = state.open.range(first..=last).map(|(task, _)| task);
    let is_in_same_queue = |task: &TaskId| {
        sched.is_queued_with(state.key(*task), state.key(other))
            || state.held.contains(other) && state.held.contains(*task)
    };
    open_records(view, open.filter(is_in_same_queue))
}

/// Returns up to `LISTED_MAX` tasks in `range` that may be in `phase`. For a phase that only
/// workers know, every leased task is a candidate. Returns none for `Done`, because only the event
/// log has successful tasks.
pub(crate) fn records_in(view: PhaseView<'_>, range: TaskRange, phase: Phase) -> Vec<TaskRecord> {
    let (known_state, state) = match phase {
        Phase::Done => return Vec::new(),
        Phase::Failed => (KnownState::Failed, TaskState::Failed),
        Phase::Cancelled => (KnownState::Cancelled, TaskState::Cancelled),
        Phase::Waiting | Phase::Queued | Phase::Staging | Phase::Running | Phase::Unreachable => {
            return open_records(view, view.open_candidates(range, phase));
        }
    };
    let tasks = view.state.unsuccessful_in(range, known_state).take(LISTED_MAX);
    let records = tasks.map(|task| TaskRecord { state, ..view.state.ended_record(task) });
    records.collect()
}

fn open_records(view: PhaseView<'_>, tasks: impl Iterator<Item = TaskId>) -> Vec<TaskRecord> {
    let record = |task| Some(open_record(view, task, view.state.open.get(&task)?));
    tasks.take(LISTED_MAX).filter_map(record).collect()
}

/// The maximum number of queues in an overview.
const QUEUES_MAX: usize = 32;
/// How many of the first queues an overview lists even if they are not blocked.
const FIRST_QUEUES_MAX: usize = 8;
/// The maximum number of queues that are checked for being blocked. This bounds the cost, because
/// clients poll every second and every task may have its own queue.
const QUEUES_EXAMINED_MAX: usize = 512;
