//! What views get from the event log without a read: the load over time, and the failures by message.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use muster_proto::limits::BODY_BYTES_MAX;
use muster_proto::logs::event::Event;
use muster_proto::logs::load_history::{LoadHistory, LoadSample};
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::sort::IndexSort as _;

/// A fold of the log, of bounded size.
#[derive(Debug, Default)]
pub(super) struct Summary {
    pub history: LoadHistory,
    /// The size and the first task of each group, by its pattern.
    failures: BTreeMap<String, (u64, TaskRecord)>,
}

impl Summary {
    /// Adds a line of the log.
    pub fn add_line(&mut self, line: &[u8]) {
        match serde_json::from_slice(line) {
            Ok(Event::TaskEnded(record)) => self.add_ended(&record),
            Ok(Event::LoadSampled(sample)) => self.history.add(sample),
            Ok(_) | Err(_) => {}
        }
    }

    /// Adds a task that has ended. When there are too many groups, a new one replaces the smallest.
    pub fn add_ended(&mut self, record: &TaskRecord) {
        if record.state != TaskState::Failed {
            return;
        }
        let pattern = record.failure_pattern();
        if self.failures.len() == GROUPS_MAX && !self.failures.contains_key(&pattern) {
            let smallest = self
                .failures
                .iter()
                .min_by_key(|(_, (count, first))| (*count, first.task));
            if let Some(pattern) = smallest.map(|(pattern, _)| pattern.clone()) {
                self.failures.remove(&pattern);
            }
        }
        self.failures
            .entry(pattern)
            .or_insert_with(|| (0, record.clone()))
            .0 += 1;
    }

    /// Returns the largest groups of failures, the largest first.
    pub fn largest_failures(&self) -> Vec<&(u64, TaskRecord)> {
        let mut groups = Vec::from_iter(self.failures.values());
        groups.index_sort_by_key(|(count, first)| (Reverse(*count), first.task));
        groups.truncate(GROUPS_LISTED_MAX);
        groups
    }

    /// Returns the samples that end after a time, as many as a frame has room for.
    pub fn samples_after(&self, after_ms: u64) -> Vec<LoadSample> {
        let (samples, mut bytes) = (self.history.samples().iter(), 0);
        let later = samples.skip_while(|sample| sample.at_ms <= after_ms);
        let fitting = later.take_while(|sample| {
            bytes += 112
                + sample
                    .run_ms
                    .keys()
                    .map(|site| site.len() + 12)
                    .sum::<usize>();
            bytes <= BODY_BYTES_MAX
        });
        fitting.cloned().collect()
    }
}

/// Groups of failures that are counted.
const GROUPS_MAX: usize = 200;
/// Groups in an answer.
const GROUPS_LISTED_MAX: usize = 20;
