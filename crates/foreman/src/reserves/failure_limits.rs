//! Enforces `--max-fails` for a reserve. The site adds its own failures to the last count that it
//! got from the master.

use muster_proto::outcome::RunResult;
use muster_proto::task::{FailureLimit, Template};
use muster_proto::{MasterId, TaskKey};

use crate::attempts::leases::Lease;
use crate::attempts::releases::return_unstarted;
use crate::{Effect, Foreman, ReserveEvent};

impl Foreman {
    /// Replaces the stored failure counts for `master`, if they have changed. There is one count
    /// per submitting command, and the `FailureLimit` contains that command's ID and its limit.
    pub(super) fn set_failures(
        &mut self,
        master: MasterId,
        counts: Vec<(FailureLimit, u64)>,
        out: &mut Vec<Effect>,
    ) {
        let stored = self.stored_reserves().by_master.get(&master);
        if stored.is_some_and(|reserve| reserve.failures != counts.iter().copied().collect()) {
            self.record_reserve(master, ReserveEvent::Failures(counts), out);
        }
    }

    /// Counts the result of a leased attempt if it is a failure. If that exceeds the limit while
    /// the master is disconnected, gives back the command's tasks that have not started.
    ///
    /// While the master is connected, a failure is counted only if the task has no retries left.
    /// While the master is disconnected, failed tasks are not retried, so they never use up their
    /// retries. Every failure is then counted, or a broken program would run through the whole
    /// reserve without reaching the limit.
    pub(crate) fn count_failure(
        &mut self,
        key: TaskKey,
        run_result: &RunResult,
        out: &mut Vec<Effect>,
    ) {
        if run_result.result.is_ok() || run_result.is_interrupted() {
            return;
        }
        let Some(task) = self.leases.by_task.get(&key).and_then(Lease::assigned) else {
            return;
        };
        let is_connected = self.links.parents.link_to(key.master).is_some();
        let has_retries = task.body.progress.as_ref().map_or(0, |progress| progress.failures)
            < task.template.policy.retries;
        if let Some(limit) = task.template.failure_limit
            && !(is_connected && has_retries)
            && let Some(reserve) = self.stored_reserves().by_master.get(&key.master)
        {
            let mut counts = reserve.failures.clone();
            *counts.entry(limit).or_default() += 1;
            let is_exceeded = counts[&limit] > limit.tolerated;
            self.set_failures(key.master, counts.into_iter().collect(), out);
            if is_exceeded && !is_connected {
                return_unstarted(
                    &mut self.leases,
                    &mut self.cache,
                    &mut self.links,
                    |master, template| {
                        master == key.master && template.failure_limit == Some(limit)
                    },
                );
            }
        }
    }

    /// Returns whether more tasks have failed than `template` allows.
    pub(super) fn exceeds_failure_limit(&self, master: MasterId, template: &Template) -> bool {
        let reserve = self.stored_reserves().by_master.get(&master);
        template
            .failure_limit
            .zip(reserve)
            .is_some_and(|(limit, reserve)| reserve.failures.get(&limit) > Some(&limit.tolerated))
    }
}
