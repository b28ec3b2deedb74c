//! Limits how fast a pool submits batch jobs.
//!
//! At first, at most `Definition::backlog` jobs are queued, not counting jobs for larger tasks. Once a worker has connected, the setup
//! is known to work, and the pool submits as many jobs as the tasks need. If a job fails to start,
//! the backlog limit applies again.
//!
//! Short tasks get fewer jobs, because a job should be busy for at least as long as its start took.
//! For example, if a one-core job takes 60 s to start, 600 one-second tasks justify 10 jobs.

use muster_proto::wire::WaitingTasks;
use serde::{Deserialize, Serialize};

use crate::plan::SETTLE_MS;
use crate::{Definition, Job, Pool, WallMs};

/// Queue time and size of the most recent job whose worker connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WorkingJob {
    queued_ms: u64,
    cores_milli: u32,
}

impl WorkingJob {
    pub fn of(job: &Job) -> WorkingJob {
        WorkingJob { queued_ms: job.time.queued, cores_milli: job.shape.cores_milli }
    }
}

impl Pool {
    /// Returns how many jobs may be in the batch queue after this planning round.
    pub(crate) fn queued_jobs_max(
        &mut self,
        now: WallMs,
        definition: &Definition,
        waiting: &[WaitingTasks],
    ) -> usize {
        // SSH and local pools have no batch queue.
        if definition.system.hosts().is_some() {
            return usize::MAX;
        }
        let backlog = definition.backlog.max(1) as usize;
        let waiting_since_ms = self.growing_since_ms.take().unwrap_or(now);
        let Some(working_job) = self.working_job else {
            return backlog;
        };
        // The start-up time of a job, estimated from the last working job's time in the queue.
        let startup_ms = working_job.queued_ms.min(definition.idle_ms).max(SETTLE_MS);
        // A job may not have requested cores. Its size is then known only from its worker's slots.
        let cores_milli =
            u64::from(working_job.cores_milli.max(self.worker_slots.saturating_mul(1_000)));
        // Guess a run time for tasks that have no estimate yet. The longer no task finishes, the
        // longer the tasks probably are. With a start-up time of 60 s, the guess is 0.6 s after a
        // wait of 3 s, and 60 s after a wait of 30 s. It rises slowly at first so that the pool
        // stays small until short tasks have had time to report their run time.
        let guessed_run_ms =
            (2 * now.saturating_sub(waiting_since_ms)).saturating_pow(2) / startup_ms;
        let useful_jobs = waiting.iter().map(|tasks| {
            let run_ms = if tasks.is_estimate {
                // `span` is the estimated run time, in microseconds.
                tasks.span.0 / 1_000
            } else {
                guessed_run_ms
            };
            let slots = (cores_milli / u64::from(tasks.resources.cores_milli.max(1))).max(1);
            if run_ms < startup_ms {
                tasks.count.saturating_mul(run_ms) / startup_ms / slots
            } else {
                tasks.count
            }
        });
        let useful_jobs = useful_jobs.fold(definition.min_workers.into(), u64::saturating_add);
        self.growing_since_ms =
            waiting.iter().any(|tasks| tasks.count > 0).then_some(waiting_since_ms);
        let queued = self.jobs.values().filter(|job| job.is_queued()).count();
        backlog.max(useful_jobs.min(queued as u64 + SUBMITS_PER_PLAN_MAX) as usize)
    }
}

/// Maximum number of jobs that one planning round adds, so that the next round can check whether
/// more are needed.
const SUBMITS_PER_PLAN_MAX: u64 = 32;
