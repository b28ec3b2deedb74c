//! Decides how fast a pool grows.
//!
//! Until a worker has shown that jobs start and connect, only the backlog is submitted. After that,
//! the pool submits what the tasks need. Short tasks justify only the jobs that they can keep busy
//! for as long as a job takes to start. A job that fails to start sets the pool back to its backlog.

use muster_proto::wire::WaitingTasks;
use serde::{Deserialize, Serialize};

use crate::plan::SETTLE_MS;
use crate::{Definition, Job, Pool, WallMs};

/// The last job whose worker has connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WorkingJob {
    queued_ms: u64,
    cores_milli: u32,
}

impl WorkingJob {
    pub fn of(job: &Job) -> WorkingJob {
        WorkingJob {
            queued_ms: job.time.queued,
            cores_milli: job.shape.cores_milli,
        }
    }
}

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
        let Some(proof) = self.working_job else {
            return backlog;
        };
        let start_ms = proof.queued_ms.min(definition.idle_ms).max(SETTLE_MS);
        let cores_milli = u64::from(
            proof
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

/// The jobs that one plan adds beyond the backlog. The next plan may find that they are enough.
const SUBMITS_PER_PLAN_MAX: u64 = 32;
