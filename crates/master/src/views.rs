//! Answers queries: status, task lists, explanations and the demand for workers.
//!
//! This module owns the pending queries, and the latest reports from children and from pools. It
//! only reads the rest of the master's state, so it journals nothing and never changes a task.
//!
//! - `history` holds the recent events of tasks, and `explain` shows them to the user.
//! - `event_log` writes task starts, worker slots and pools to the event log.
//! - `task_list` combines the finished tasks in that log with the unfinished tasks.
//! - `task_states` tells clients whether tasks have succeeded. It uses only the journaled state,
//!   because a client's exit code depends on the answer.
//! - `status` builds the status reply, and finds the child that has a task's live output.

pub(crate) mod calling_tasks;
pub(crate) mod demand;
pub(crate) mod event_log;
pub(crate) mod explain;
pub(crate) mod file_names;
pub(crate) mod history;
pub(crate) mod inspect;
pub(crate) mod load_samples;
pub(crate) mod phases;
pub(crate) mod status;
pub(crate) mod task_list;
pub(crate) mod task_states;

use muster_bookkeeping::{ActivityTable, PoolTracker, UserQueries};
use muster_proto::Time;
use muster_proto::machine::Deadline;

use crate::views::event_log::LoggedSlots;
use crate::views::load_samples::ProjectActivity;

/// The in-memory state that only queries and logs need.
#[derive(Debug, Default)]
pub(crate) struct Views {
    pub queries: UserQueries,
    pub pools: PoolTracker,
    /// Whether to announce new tasks to idle pools. Real pools need this because they rarely poll
    /// when idle; simulated pools poll at a fixed rate.
    pub announces_demand: bool,
    /// Detects the deadlock in which all running tasks wait for subtasks that they have submitted.
    pub calling_tasks: calling_tasks::CallingTasks,
    pub logged_slots: LoggedSlots,
    pub file_names: file_names::FileNames,
    /// The children's activity reports. `None` if no view reads them, as in simulations.
    pub activity: Option<Box<ProjectActivity>>,
}

impl Views {
    /// Applies `change` to the activity table, if activity is tracked.
    pub fn note_activity(&mut self, now: Time, change: impl FnOnce(&mut ActivityTable)) {
        if let Some(activity) = &mut self.activity {
            activity.change_table(now, change);
        }
    }

    pub fn activity_table(&self) -> Option<&ActivityTable> {
        self.activity.as_ref().map(|activity| activity.table())
    }

    pub fn deadline(&self) -> Option<Deadline> {
        let sample = self.activity.as_ref().and_then(|activity| activity.deadline());
        self.queries.deadline().into_iter().chain(sample).min()
    }
}
