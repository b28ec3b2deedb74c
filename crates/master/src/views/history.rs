//! The recent events of tasks, for `muster explain`.

use std::collections::VecDeque;

use muster_proto::limits::HISTORY_MAX;
use muster_proto::{TaskId, Time, reason};
use muster_sched::ChildId;

/// A ring buffer of the last `limits::HISTORY_MAX` events across all tasks, oldest first.
#[derive(Debug, Default)]
pub(crate) struct TaskHistory {
    entries: VecDeque<HistoryEntry>,
}

#[derive(Clone, Debug)]
pub(crate) struct HistoryEntry {
    pub at: Time,
    pub task: TaskId,
    pub event: TaskEvent,
}

/// A task event in which workers and foremen are identified by `ChildId`.
pub(crate) type TaskEvent = reason::TaskEvent<ChildId>;

impl TaskHistory {
    /// Adds an event, and drops the oldest event if the history is full.
    pub fn add(&mut self, at: Time, task: TaskId, event: TaskEvent) {
        if self.entries.len() == HISTORY_MAX {
            self.entries.pop_front();
        }
        self.entries.push_back(HistoryEntry { at, task, event });
    }

    /// Returns one task's events, oldest first. Scans the whole buffer.
    pub fn of(&self, task: TaskId) -> impl Iterator<Item = &HistoryEntry> {
        self.entries.iter().filter(move |entry| entry.task == task)
    }
}
