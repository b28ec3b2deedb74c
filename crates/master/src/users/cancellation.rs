//! Cancels users' tasks, a bounded number in each turn. Running ones may be told to exit first, so that they can save.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use muster_proto::limits::PLACEMENTS_PER_CALL_MAX;
use muster_proto::machine::Deadline;
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::wire::Cancelled;
use muster_proto::{LinkId, Lsn, Span, TaskId, Time};
use muster_sched::send_after;

use crate::attempts::leases::{LiveTask, TaskStage};
use crate::users::delivery::merge_ranges;
use crate::views::history::TaskEvent;
use crate::{Effect, Master};

/// The requests to cancel tasks that are not answered yet.
#[derive(Debug, Default)]
pub(crate) struct Cancellations {
    /// Requests that are not carried out completely, oldest first.
    queue: VecDeque<Cancellation>,
    /// Requests that wait for running tasks to exit.
    unanswered: Vec<Cancellation>,
    /// Running tasks that were told to exit, and when their attempts are given up.
    stopping: BTreeMap<TaskId, Time>,
}

/// A user's request to cancel tasks.
#[derive(Debug)]
struct Cancellation {
    link: LinkId,
    /// The ranges that are not done.
    ranges: Vec<(TaskId, TaskId)>,
    running_tasks: RunningTasks,
    /// Tasks cancelled so far.
    count: u64,
    /// Those of them that were told to exit.
    stopping: Vec<TaskId>,
}

/// The treatment of running tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunningTasks {
    /// They are cancelled at once. What they save is dropped.
    Dropped,
    /// They are cancelled when they have ended. What they save is returned.
    Stopped,
    /// They are not cancelled.
    Kept,
}

impl Cancellations {
    /// Queues a user's request.
    pub fn push(
        &mut self,
        link: LinkId,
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

    /// Returns whether a running task was told to exit.
    pub fn is_stopping(&self, task: TaskId) -> bool {
        self.stopping.contains_key(&task)
    }

    /// Answers the requests whose tasks have all ended, once the record `lsn` is durable.
    fn answer_finished(&mut self, lsn: Lsn, out: &mut Vec<Effect>) {
        self.unanswered.retain_mut(|cancellation| {
            let tasks = &mut cancellation.stopping;
            tasks.retain(|task| self.stopping.contains_key(task));
            if tasks.is_empty() {
                let count = cancellation.count;
                out.push(send_after(lsn, cancellation.link, Cancelled { count }));
            }
            !tasks.is_empty()
        });
    }
}

impl Master {
    /// Carries out a bounded part of the oldest cancellation.
    pub(crate) fn cancel_some(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Some(mut cancellation) = self.cancellations.queue.pop_front() else {
            return;
        };
        let mut tasks = Vec::new();
        while let Some((first, last)) = cancellation.ranges.last().copied() {
            let open = self.state.open.range(first..=last).map(|(task, _)| task);
            tasks.extend(open.take(PLACEMENTS_PER_CALL_MAX - tasks.len()));
            if tasks.len() == PLACEMENTS_PER_CALL_MAX {
                // Tasks that exit stay open for a while, so the range goes on behind them.
                let done = tasks.last().map_or(last, |task| *task);
                cancellation.ranges.pop();
                let rest = (TaskId(done.0.saturating_add(1)), last);
                cancellation.ranges.extend((done < last).then_some(rest));
                break;
            }
            cancellation.ranges.pop();
        }
        if cancellation.running_tasks == RunningTasks::Kept {
            let is_waiting = |task: &TaskId| {
                let live = self.live_tasks.get(task);
                live.is_none_or(|live| {
                    matches!(live.stage, TaskStage::Ready | TaskStage::Ahead { .. })
                })
            };
            tasks.retain(is_waiting);
        }
        cancellation.count += tasks.len() as u64;
        if cancellation.running_tasks == RunningTasks::Stopped {
            tasks.retain(|task| {
                let is_stopping = self.stop_attempt(now, *task);
                cancellation.stopping.extend(is_stopping.then_some(*task));
                !is_stopping
            });
        }
        self.cancel_tasks(now, &tasks, out);
        self.needs_tick = true;
        if cancellation.ranges.is_empty() {
            self.cancellations.unanswered.push(cancellation);
        } else {
            self.cancellations.queue.push_front(cancellation);
        }
    }

    /// Cancels open tasks at once.
    pub(crate) fn cancel_tasks(&mut self, now: Time, tasks: &[TaskId], out: &mut Vec<Effect>) {
        let mut outcomes = Vec::new();
        for &task in tasks {
            let live = self.live_tasks.get(&task);
            let attempts = live.map_or(0, LiveTask::begun_attempts);
            let kind = self
                .saved_work(task, attempts)
                .unwrap_or(OutcomeKind::Cancelled);
            self.cancel_attempt(task);
            self.history.add(now, task, TaskEvent::Cancelled);
            outcomes.push(Outcome {
                task,
                kind,
                attempts,
                site: Arc::default(),
                output_dir: None,
                mixed_input: None,
            });
        }
        self.account(now, outcomes, out);
    }

    /// Tells a running task to exit. Returns whether it runs, and was not told before.
    pub(crate) fn stop_attempt(&mut self, now: Time, task: TaskId) -> bool {
        let Some(LiveTask {
            stage: TaskStage::Leased { attempt_no, child },
            ..
        }) = self.live_tasks.get(&task)
        else {
            return false;
        };
        let (attempt_no, link) = (*attempt_no, self.children.link_of(*child));
        let open = self.state.open.get(&task);
        let shared = open.and_then(|open| self.state.templates.get(&open.template));
        let (Some(link), Some(shared)) = (link, shared) else {
            return false;
        };
        let grace = shared.template.grace_time();
        // What a task saves before its predecessors have their outcomes may never count.
        if self.cancellations.is_stopping(task) || self.state.is_dependent(task) {
            return false;
        }
        self.end_speculative_run(task);
        self.cancellations
            .stopping
            .insert(task, now + grace + REPORT_TIME_MAX);
        self.outbox.stop(link, self.attempt(task, attempt_no));
        self.history.add(now, task, TaskEvent::Cancelled);
        true
    }

    /// Cancels tasks that were told to exit and whose attempts are lost or late, and answers cancellations when all their
    /// tasks have outcomes.
    pub(crate) fn finish_stopping(&mut self, now: Time, out: &mut Vec<Effect>) {
        if !self.cancellations.stopping.is_empty() {
            let mut over = Vec::new();
            let (live_tasks, open) = (&self.live_tasks, &self.state.open);
            self.cancellations.stopping.retain(|task, give_up_at| {
                let is_over = match live_tasks.get(task).map(|live| &live.stage) {
                    Some(TaskStage::Leased { .. }) => *give_up_at <= now,
                    Some(TaskStage::Arriving { .. }) => false,
                    Some(TaskStage::Ready | TaskStage::Ahead { .. }) | None => true,
                };
                over.extend((is_over && open.contains_key(task)).then_some(*task));
                !is_over
            });
            self.cancel_tasks(now, &over, out);
        }
        self.cancellations.answer_finished(self.journal.last(), out);
    }

    /// Returns the time at which the next attempt that was told to exit is given up.
    pub(crate) fn stopping_deadline(&self) -> Option<Deadline> {
        // The files of a result may take longer.
        let is_leased = |task: &TaskId| {
            let live = self.live_tasks.get(task);
            live.is_some_and(|live| matches!(live.stage, TaskStage::Leased { .. }))
        };
        let running = self
            .cancellations
            .stopping
            .iter()
            .filter(|(task, _)| is_leased(task));
        Some(Deadline {
            at: running.map(|(_, at)| *at).min()?,
            why: "a task does not exit",
        })
    }
}

/// The time that the report of a task may take after its grace time.
const REPORT_TIME_MAX: Span = Span::secs(10);
