//! The frames that change the options of unfinished tasks.

use serde::{Deserialize, Serialize};

use crate::task::TaskChanges;
use crate::task_set::TaskRange;
use crate::{AttemptNo, MasterId, Span, TaskId};

/// Changes the options of unfinished tasks. The request is idempotent, and the reply is
/// [`Updated`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateTasks {
    /// The tasks. Finished tasks are skipped.
    pub ranges: Vec<TaskRange>,
    /// The new options.
    pub changes: TaskChanges,
    /// `Some(true)` puts the tasks on hold, and `Some(false)` releases them.
    pub hold: Option<bool>,
    /// Whether the user has repeated the submitting command. `changes` then holds all its options,
    /// and only those that differ from the previous command apply (see [`TaskChanges::resubmit`]).
    pub is_resubmit: bool,
    /// Whether the reply should have [`Updated::followers`].
    pub lists_followers: bool,
    /// Whether the update also applies to the tasks that the selected tasks' commands submit later.
    pub includes_later_tasks: bool,
}

/// The reply to [`UpdateTasks`], sent once the changes are durable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Updated {
    /// The number of unfinished tasks that the request has selected.
    pub selected: u64,
    /// How many of the selected tasks have different options now, or were held or released.
    pub changed: u64,
    /// The disconnected sites that may still start changed tasks with their old options.
    pub unreached: Vec<String>,
    /// The tasks that would start if the selected tasks were cancelled, for example tasks submitted
    /// with `--after-end`. Each pair is the first and last task of a range.
    pub followers: Vec<(TaskId, TaskId)>,
}

/// Tells a worker or foreman that attempts have outdated options. The receiver gives back the
/// attempts that have not started, and lets running attempts continue. If a running attempt is lost
/// later, the site must leave the retry to the master, which has the new options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revise {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The attempts that were leased with the old options.
    pub attempts: Vec<(TaskId, AttemptNo)>,
    /// The new time limit, or `None` for no limit. It applies only if it is longer than the old limit.
    pub time_limit: Option<Span>,
}

impl Updated {
    /// Returns the warning for a site that did not receive an update.
    pub fn describe_unreached(site: &str) -> String {
        format!(
            "the site {site} cannot be reached; until it reconnects, it may run these tasks as before"
        )
    }
}
