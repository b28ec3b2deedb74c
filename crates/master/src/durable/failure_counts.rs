//! Counts the failed tasks of each command that has `--max-fails`.

use std::collections::BTreeMap;

use muster_proto::task::{FailureLimit, Template};

/// The failure count of each limit that is still used by a template.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct FailureCounts {
    /// The number of templates that use each limit.
    templates: BTreeMap<FailureLimit, u64>,
    /// The failures since the command's start or its last retry. Counts of zero are omitted.
    pub failed: BTreeMap<FailureLimit, u64>,
}

impl FailureCounts {
    pub fn add_template(&mut self, template: &Template) {
        if let Some(limit) = template.failure_limit {
            *self.templates.entry(limit).or_default() += 1;
        }
    }

    pub fn remove_template(&mut self, template: &Template) {
        if let Some(limit) = template.failure_limit
            && let Some(count) = self.templates.get_mut(&limit)
        {
            *count -= 1;
            if *count == 0 {
                self.templates.remove(&limit);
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
        self.failed
            .get(limit)
            .is_some_and(|failed| *failed > limit.tolerated)
    }
}
