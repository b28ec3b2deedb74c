//! Answers queries: status, task lists, explanations and the demand for workers.
//!
//! This module owns the pending queries, the reports of children and pools, and the samples of the
//! load. It gets the other parts by shared reference, so it records no event and changes no task's
//! stage.
//!
//! Each step of a task adds to its `history`, which `attempts` keeps and `explain` shows. The
//! task's submission and outcome are written to the `event_log`. `task_list` joins that log with
//! the open tasks. `task_states` answers from the durable state alone, because exit codes depend on
//! it. `status` also finds the child that has a task's live output.

pub(crate) mod calling_tasks;
pub(crate) mod demand;
pub(crate) mod event_log;
pub(crate) mod explain;
pub(crate) mod history;
pub(crate) mod inspect;
pub(crate) mod load_samples;
pub(crate) mod phases;
pub(crate) mod status;
pub(crate) mod task_list;
pub(crate) mod task_states;

use muster_proto::Time;
use muster_proto::machine::Deadline;
use muster_sched::{ActivityTable, PoolTracker, UserQueries};

use crate::views::event_log::LoggedSlots;
use crate::views::load_samples::ProjectActivity;

/// The in-memory state that only queries and logs need.
#[derive(Debug, Default)]
pub(crate) struct Views {
    pub queries: UserQueries,
    pub pools: PoolTracker,
    /// Whether idle pools poll seldom, and so must be told of new tasks. Simulated pools poll steadily.
    pub announces_demand: bool,
    pub calling_tasks: calling_tasks::CallingTasks,
    pub logged_slots: LoggedSlots,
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
        let sample = self
            .activity
            .as_ref()
            .and_then(|activity| activity.deadline());
        self.queries.deadline().into_iter().chain(sample).min()
    }
}
