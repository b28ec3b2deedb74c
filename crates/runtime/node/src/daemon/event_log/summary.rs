//! In-memory summaries of the event log: the load over time, and failures grouped by message.

use muster_proto::limits::BODY_BYTES_MAX;
use muster_proto::logs::event::Event;
use muster_proto::logs::failure_groups::FailureGroups;
use muster_proto::logs::load_history::{LoadHistory, LoadSample};
use muster_proto::logs::task_record::TaskRecord;

/// Aggregates over all lines of the log.
#[derive(Debug, Default)]
pub(super) struct Summary {
    pub history: LoadHistory,
    pub failures: FailureGroups,
}

impl Summary {
    /// Adds a line of the log.
    pub fn add_line(&mut self, line: &[u8]) {
        match serde_json::from_slice(line) {
            Ok(Event::TaskEnded(record)) => self.failures.add_ended(&record),
            Ok(Event::LoadSampled(sample)) => self.history.add(sample),
            Ok(_) | Err(_) => {}
        }
    }

    /// Returns the largest groups of failures, the largest first. Each group is given as its number
    /// of tasks and the record of its first task.
    pub fn largest_failures(&self) -> Vec<(u64, TaskRecord)> {
        let mut groups = self.failures.largest();
        groups.truncate(GROUPS_LISTED_MAX);
        groups
    }

    /// Returns the load samples that end after `after_ms`, limited to what fits into one frame.
    pub fn samples_after(&self, after_ms: u64) -> Vec<LoadSample> {
        let samples = self.history.samples().iter();
        let mut bytes = 0;
        let newer_samples = samples.skip_while(|sample| sample.at_ms <= after_ms);
        let samples_in_frame = newer_samples.take_while(|sample| {
            // Estimate the encoded size: the fixed fields, plus a name and a number per site.
            bytes += 112 + sample.run_ms.keys().map(|site| site.len() + 12).sum::<usize>();
            bytes <= BODY_BYTES_MAX
        });
        samples_in_frame.cloned().collect()
    }
}

/// Maximum number of failure groups in a response.
const GROUPS_LISTED_MAX: usize = 20;
