//! The tasks that an application has submitted through the Work Queue API and not yet collected
//! with `wait`. They are indexed by id, tag, deadline and order of completion.

use std::collections::{BTreeMap, BTreeSet};

use super::{Amounts, TaskReport};

/// Submitted tasks by id. Each change costs O(log n).
#[derive(Debug, Default)]
pub(super) struct TaskTable {
    entries: BTreeMap<u64, Entry>,
    /// The tag and id of each task that has a tag.
    by_tag: BTreeSet<(String, u64)>,
    /// The deadline and id of each unfinished task that has a deadline.
    by_deadline: BTreeSet<(u64, u64)>,
    /// The reports of finished tasks, keyed by their sequence number in the order of completion.
    reports: BTreeMap<u64, TaskReport>,
    /// The tag and the key in `reports` of each finished task that has a tag.
    sequences_by_tag: BTreeSet<(String, u64)>,
    last_sequence: u64,
}

/// A submitted task.
#[derive(Debug)]
pub(super) struct Entry {
    pub command: String,
    pub tag: Option<String>,
    pub category: String,
    pub priority: f64,
    pub allocated: Amounts,
    /// The task's deadline, in milliseconds since 1970.
    pub end_ms: Option<u64>,
    pub stage: Stage,
}

/// The stage of a task's life cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Held in this process until the task's category is below its concurrency limit.
    Held,
    /// At the master, with this number in the underlying queue.
    Sent { number: u64 },
    /// Ended, with a report that the application has not collected. The task's `place` in the
    /// order of completion is its key in `reports`.
    Ended { place: u64 },
}

impl TaskTable {
    pub fn insert(&mut self, id: u64, entry: Entry) {
        self.by_tag.extend(entry.tag.clone().map(|tag| (tag, id)));
        self.by_deadline.extend(entry.end_ms.map(|end_ms| (end_ms, id)));
        self.entries.insert(id, entry);
    }

    pub fn entries(&self) -> &BTreeMap<u64, Entry> {
        &self.entries
    }

    pub fn mark_sent(&mut self, id: u64, number: u64) {
        self.entries.entry(id).and_modify(|entry| entry.stage = Stage::Sent { number });
    }

    /// Marks a task as ended, and stores its report until the application collects it.
    pub fn mark_ended(&mut self, id: u64, report: TaskReport) {
        let Some(entry) = self.entries.get_mut(&id) else {
            return;
        };
        self.last_sequence += 1;
        let sequence = self.last_sequence;
        entry.stage = Stage::Ended { place: sequence };
        self.by_deadline.remove(&(entry.end_ms.unwrap_or(0), id));
        self.sequences_by_tag.extend(entry.tag.clone().map(|tag| (tag, sequence)));
        let allocated = entry.allocated.clone();
        self.reports.insert(sequence, TaskReport { id, allocated, ..report });
    }

    /// Removes a task; returns it with its report, if it has ended.
    pub fn remove(&mut self, id: u64) -> Option<(Entry, Option<TaskReport>)> {
        let entry = self.entries.remove(&id)?;
        let tag = entry.tag.clone().unwrap_or_default();
        self.by_tag.remove(&(tag.clone(), id));
        self.by_deadline.remove(&(entry.end_ms.unwrap_or(0), id));
        let Stage::Ended { place: sequence } = entry.stage else {
            return Some((entry, None));
        };
        self.sequences_by_tag.remove(&(tag, sequence));
        Some((entry, self.reports.remove(&sequence)))
    }

    /// Returns the oldest task. If `tag` is given, only tasks with that tag count.
    pub fn first(&self, tag: Option<&str>) -> Option<u64> {
        match tag {
            Some(tag) => first_with_tag(&self.by_tag, tag),
            None => self.entries.keys().next().copied(),
        }
    }

    /// Returns the task that ended first. If `tag` is given, only tasks with that tag count.
    pub fn first_ended(&self, tag: Option<&str>) -> Option<u64> {
        let report = match tag {
            Some(tag) => self.reports.get(&first_with_tag(&self.sequences_by_tag, tag)?),
            None => self.reports.values().next(),
        };
        report.map(|report| report.id)
    }

    /// Returns a task whose deadline has passed, if any.
    pub fn first_expired(&self, now_ms: u64) -> Option<u64> {
        let (end_ms, id) = self.by_deadline.first()?;
        (*end_ms <= now_ms).then_some(*id)
    }

    pub fn ended_count(&self) -> u64 {
        self.reports.len() as u64
    }

    /// The number of tasks that have not ended.
    pub fn open_count(&self) -> u64 {
        self.entries.len() as u64 - self.ended_count()
    }
}

fn first_with_tag(index: &BTreeSet<(String, u64)>, tag: &str) -> Option<u64> {
    let (first_tag, number) = index.range((tag.to_owned(), 0)..).next()?;
    (first_tag == tag).then_some(*number)
}
