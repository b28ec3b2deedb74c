//! Frames by which a user asks a master which tasks exist, and what their states are.

use serde::{Deserialize, Serialize};

use crate::ids::TaskId;
use crate::limits::{OPEN_BYTES_MAX, OPEN_TASK_OVERHEAD_BYTES, OPEN_TASKS_MAX, TASK_NUMBER_MAX};
use crate::numbering::Numbering;
use crate::task_set::TaskRange;
use crate::wire::frames::SubmitRefusal;

/// Asks for [`QueueInfo`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeQueue {}

/// The task numbers of a master, and how many more tasks it accepts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueInfo {
    /// The task numbers that the master has issued. The latest may not be durable yet.
    pub numbering: Numbering,
    /// The tasks without an outcome.
    pub open: QueueSize,
    /// The limit on `open`.
    pub open_max: QueueSize,
    /// The name of the project's owner. If the requester is a named user with an owner's rights,
    /// this is the requester's name instead.
    pub owner: Option<String>,
}

/// The number and memory use of open tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueSize {
    /// The number of tasks.
    pub tasks: u64,
    /// An estimate of the memory that the tasks take at the master.
    pub bytes: u64,
}

impl QueueSize {
    /// A master's default limit.
    pub const DEFAULT_MAX: QueueSize = QueueSize { tasks: OPEN_TASKS_MAX, bytes: OPEN_BYTES_MAX };

    /// Returns the size of `tasks` tasks whose descriptions total `weight` bytes.
    pub fn of(tasks: u64, weight: u64) -> QueueSize {
        let overhead = tasks.saturating_mul(OPEN_TASK_OVERHEAD_BYTES);
        let bytes = overhead.saturating_add(weight);
        QueueSize { tasks, bytes }
    }

    /// Checks that a queue of this size has enough capacity and unused task numbers for `added`.
    ///
    /// # Errors
    /// Returns the limit that would be exceeded.
    pub fn check_room(
        self,
        added: QueueSize,
        max: QueueSize,
        numbering: &Numbering,
    ) -> Result<(), SubmitRefusal> {
        if self.tasks.saturating_add(added.tasks) > max.tasks {
            Err(SubmitRefusal::TooManyTasks(max.tasks))
        } else if self.bytes.saturating_add(added.bytes) > max.bytes {
            Err(SubmitRefusal::TooManyBytes(max.bytes))
        } else if numbering.last_used.0.saturating_add(added.tasks) > TASK_NUMBER_MAX {
            Err(SubmitRefusal::NoNumbers)
        } else {
            Ok(())
        }
    }
}

/// Asks for the [`TaskStates`] of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryStates {
    /// The inclusive range of task ids.
    pub range: TaskRange,
}

/// The journaled states of the queried tasks. The reply may cover only the start of the range, but
/// is empty only if the range has no task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskStates {
    /// The tasks, in order.
    pub ranges: Vec<StateRange>,
}

/// Consecutive tasks in the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateRange {
    /// The first and the last task.
    pub range: TaskRange,
    /// The state that all tasks of the range share.
    pub state: KnownState,
    /// Whether the tasks have outcomes that have not been delivered to a user yet.
    pub is_undelivered: bool,
    /// Whether the requester submitted the tasks.
    pub is_own: bool,
    /// Whether the outputs have changed since the outcomes were recorded.
    pub changed: ChangedOutputs,
}

/// Whether a finished task's outputs have changed. If a site loses outputs that it was keeping, the
/// task runs again, and may produce different contents. The user must be told (guarantee M10).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangedOutputs {
    /// The outputs are unchanged.
    None,
    /// The outputs changed before any task had read them.
    Unread,
    /// The outputs changed after a task had read the earlier contents.
    Read,
}

impl StateRange {
    /// Appends this range to `ranges`, or merges it into the last range. For example, `(1, 3)` and
    /// `(4, 6)` become `(1, 6)` if all their other fields are equal.
    pub fn append_to(self, ranges: &mut Vec<StateRange>) {
        let range = self.range;
        match ranges.last_mut() {
            Some(previous)
                if TaskId(previous.range.1.0.saturating_add(1)) == range.0
                    && (StateRange { range, ..*previous }) == self =>
            {
                previous.range.1 = range.1;
            }
            Some(_) | None => ranges.push(self),
        }
    }
}

/// The state of a task according to its master's journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KnownState {
    /// The task has no outcome yet.
    Open,
    /// The task succeeded.
    Done,
    /// The task failed.
    Failed,
    /// The task was cancelled.
    Cancelled,
    /// The task has finished, and the master no longer knows with which outcome.
    Forgotten,
}
