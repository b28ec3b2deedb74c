//! Tracks running tasks that are being stopped gracefully. Such a task is told to exit, and gets a
//! grace period in which to save its state before it is cancelled.

use std::collections::BTreeMap;

use muster_proto::machine::Deadline;
use muster_proto::{Span, TaskId, Time};

use crate::DurableState;
use crate::attempts::live_tasks::{LiveTasks, TaskStage};

/// The tasks that were told to exit, each with the deadline for its final report.
#[derive(Debug, Default)]
pub(crate) struct StoppingTasks(BTreeMap<TaskId, Time>);

impl StoppingTasks {
    pub fn contains(&self, task: TaskId) -> bool {
        self.0.contains_key(&task)
    }

    /// Returns the earliest deadline among the tasks that are still running.
    pub fn deadline(&self, tasks: &LiveTasks) -> Option<Deadline> {
        // A task that has reported its result has no lease any more. Its deadline no longer
        // applies, because downloading its files may take longer.
        let running = self.0.iter().filter(|(task, _)| tasks.lease_of(**task).is_some());
        Some(Deadline { at: running.map(|(_, at)| *at).min()?, why: "a task does not exit" })
    }

    pub(super) fn add(&mut self, now: Time, task: TaskId, grace: Span) {
        self.0.insert(task, now + grace + REPORT_TIME_MAX);
    }

    /// Stops tracking the tasks that have ended, lost their attempt or missed their deadline.
    /// Returns only the dropped tasks that have no outcome yet.
    pub(super) fn take_finished(
        &mut self,
        now: Time,
        state: &DurableState,
        tasks: &LiveTasks,
    ) -> Vec<TaskId> {
        let mut finished = Vec::new();
        self.0.retain(|task, give_up_at| {
            let is_finished = match tasks.stage_of(*task) {
                Some(TaskStage::Leased { .. }) => *give_up_at <= now,
                // The result was reported in time, and is still being received.
                Some(TaskStage::Arriving { .. }) => false,
                // The task has lost its running attempt, or has ended.
                Some(TaskStage::Ready | TaskStage::Ahead { .. }) | None => true,
            };
            finished.extend((is_finished && state.open.contains_key(task)).then_some(*task));
            !is_finished
        });
        finished
    }
}

/// How long to wait for a task's report after its grace time.
const REPORT_TIME_MAX: Span = Span::secs(10);
