//! The recent events of tasks, for `muster explain`.

use std::collections::VecDeque;

use muster_proto::limits::HISTORY_MAX;
use muster_proto::{TaskId, Time, reason};
use muster_sched::ChildId;

/// The last events of all tasks, at most `limits::HISTORY_MAX`, oldest first.
#[derive(Debug, Default)]
pub(crate) struct TaskHistory {
    entries: VecDeque<HistoryEntry>,
}

/// An event of a task, with its time.
#[derive(Clone, Debug)]
pub(crate) struct HistoryEntry {
    pub at: Time,
    pub task: TaskId,
    pub event: TaskEvent,
}

/// An event of a task, with the master's number for its child.
pub(crate) type TaskEvent = reason::TaskEvent<ChildId>;

impl TaskHistory {
    /// Adds an event, and drops the oldest event if the history is full.
    pub fn add(&mut self, at: Time, task: TaskId, event: TaskEvent) {
        if self.entries.len() == HISTORY_MAX {
            self.entries.pop_front();
        }
        self.entries.push_back(HistoryEntry { at, task, event });
    }

    /// The events of one task, oldest first. Costs O(events kept).
    pub fn of(&self, task: TaskId) -> impl Iterator<Item = &HistoryEntry> {
        self.entries.iter().filter(move |entry| entry.task == task)
    }
}
