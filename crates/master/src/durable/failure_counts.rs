//! Counts the failed tasks of each user command, such as `muster run`, that has `--max-fails`.
//!
//! A `FailureLimit` contains the id of its command, so it serves as the command's key. A command
//! may submit several templates, which all carry the same limit.

use std::collections::BTreeMap;

use muster_proto::task::{FailureLimit, Template};

/// The number of failed tasks per command.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct FailureCounts {
    /// How many of each command's templates are still in use. At zero, the command is forgotten.
    template_counts: BTreeMap<FailureLimit, u64>,
    /// How many of each command's tasks have failed since it started, or since the user last
    /// retried its tasks. Counts of zero are omitted.
    pub failed: BTreeMap<FailureLimit, u64>,
}

impl FailureCounts {
    pub fn add_template(&mut self, template: &Template) {
        if let Some(limit) = template.failure_limit {
            *self.template_counts.entry(limit).or_default() += 1;
        }
    }

    pub fn remove_template(&mut self, template: &Template) {
        if let Some(limit) = template.failure_limit
            && let Some(count) = self.template_counts.get_mut(&limit)
        {
            *count -= 1;
            if *count == 0 {
                self.template_counts.remove(&limit);
                self.failed.remove(&limit);
            }
        }
    }

    pub fn add_failure(&mut self, template: &Template) {
        if let Some(limit) = template.failure_limit {
            *self.failed.entry(limit).or_default() += 1;
        }
    }

    /// Resets the count to zero, so that retried tasks are not cancelled immediately.
    pub fn reset(&mut self, template: &Template) {
        if let Some(limit) = template.failure_limit {
            self.failed.remove(&limit);
        }
    }

    pub fn restore(&mut self, limit: FailureLimit, failed: u64) {
        self.failed.insert(limit, failed);
    }

    pub fn is_exceeded(&self, limit: &FailureLimit) -> bool {
        self.failed.get(limit).is_some_and(|failed| *failed > limit.tolerated)
    }
}
