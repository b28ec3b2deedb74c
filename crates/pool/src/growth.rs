//! Decides how fast a pool grows.
//!
//! Until a worker has shown that jobs start and connect, only the backlog is submitted. After that,
//! the pool submits what the tasks need. Short tasks justify only the jobs that they can keep busy
//! for as long as a job takes to start.

use muster_proto::wire::WaitingTasks;

use crate::plan::SETTLE_MS;
use crate::{Definition, Job, Pool, WallMs};

impl Pool {
    /// Returns the number of jobs that may be in the batch queue after this plan.
    pub(crate) fn queued_jobs_max(
        &mut self,
        now: WallMs,
        definition: &Definition,
        waiting: &[WaitingTasks],
    ) -> usize {
        if definition.system.hosts().is_some() {
            return usize::MAX;
        }
        let backlog = definition.backlog.max(1) as usize;
        let since_ms = self.growing_since_ms.take().unwrap_or(now);
        let mut known = self
            .jobs
            .values()
            .rev()
            .chain(self.ended.iter().map(|ended| &ended.job));
        let is_proof = |job: &&Job| job.has_connected && now < job.live.active_ms + PROOF_MS;
        let Some(proof) = known.find(is_proof) else {
            return backlog;
        };
        let start_ms = proof.time.queued.min(definition.idle_ms).max(SETTLE_MS);
        let cores_milli = u64::from(
            proof
                .shape
                .cores_milli
                .max(self.worker_slots.saturating_mul(1_000)),
        );
        // Unmeasured tasks count as long once none has ended in half the time of a start. The square
        // keeps the pool small in the first seconds, in which short tasks have yet to be reported.
        let unmeasured_ms = (2 * now.saturating_sub(since_ms)).saturating_pow(2) / start_ms;
        let justified = waiting.iter().map(|tasks| {
            let run_ms = if tasks.is_estimate {
                tasks.span.0 / 1_000
            } else {
                unmeasured_ms
            };
            let slots = (cores_milli / u64::from(tasks.resources.cores_milli.max(1))).max(1);
            if run_ms < start_ms {
                tasks.count.saturating_mul(run_ms) / start_ms / slots
            } else {
                tasks.count
            }
        });
        let justified = justified.fold(definition.min_workers.into(), u64::saturating_add);
        self.growing_since_ms = waiting
            .iter()
            .any(|tasks| tasks.count > 0)
            .then_some(since_ms);
        let queued = self.jobs.values().filter(|job| job.is_queued()).count();
        backlog.max(justified.min(queued as u64 + SUBMITS_PER_PLAN_MAX) as usize)
    }
}

/// The time for which a worker that was new or busy proves that the pool's jobs work.
const PROOF_MS: u64 = 300_000;
/// The jobs that one plan adds beyond the backlog. The next plan may find that they are enough.
const SUBMITS_PER_PLAN_MAX: u64 = 32;
