//! Infers how many jobs the batch system allows a pool.
//!
//! Sites often limit the number of jobs per user. If a pool has 20 working jobs and a 21st job of
//! the same size is rejected, the pool assumes a limit of 20, called its ceiling. It keeps
//! replacing jobs that end, but stops growing. To find out whether the limit still applies, it
//! tries one additional job periodically, and whenever a job starts or ends.

use serde::{Deserialize, Serialize};

use crate::{BatchSystem, Definition, Job, JobRequest, Pool, SubmitBackoff, WallMs};

/// The inferred job limit: the number of jobs that the pool had when another job was rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ceiling {
    jobs: usize,
    /// The back-off that holds the pool at `jobs` until it may try an additional job.
    hold: SubmitBackoff,
}

impl Pool {
    /// Returns a status message if the pool is not growing because the batch system rejects further
    /// jobs.
    pub fn ceiling_note(&self, now: WallMs) -> Option<String> {
        let is_reached =
            |ceiling: &&Ceiling| ceiling.hold.is_blocking(now) && self.jobs.len() >= ceiling.jobs;
        let Ceiling { jobs, hold } = self.ceiling.as_ref().filter(is_reached)?;
        Some(format!(
            "it has {jobs} job(s), and tries another when one ends; the last was refused: {}",
            hold.reason
        ))
    }

    /// Returns the number of jobs that the pool may have now: the least of the user's maximum of workers, the
    /// pool's share of the site's limit, and the ceiling.
    pub(crate) fn jobs_max(&self, now: WallMs, definition: &Definition) -> usize {
        let ceiling = self.ceiling.as_ref();
        // Once the back-off has ended, allow one job beyond the ceiling to test the limit.
        let allowed =
            ceiling.map(|ceiling| ceiling.jobs + usize::from(!ceiling.hold.is_blocking(now)));
        allowed
            .into_iter()
            .chain(self.site_share.map(|share| share.free))
            .fold(definition.max_workers as usize, usize::min)
    }

    /// Returns how many workers the pool can still start, including workers that are already
    /// starting.
    ///
    /// A full pool reports 1, because it can replace a worker that does not fit the waiting tasks.
    pub fn startable_workers(&self, now: WallMs, definition: &Definition) -> u32 {
        let jobs = u32::try_from(self.jobs_max(now, definition)).unwrap_or(u32::MAX);
        let max_workers = if self.ceiling.is_some() {
            jobs.saturating_mul(definition.workers_per_job()).min(definition.max_workers)
        } else {
            definition.max_workers
        };
        let available =
            max_workers.saturating_sub(self.jobs.values().map(Job::connected_workers).sum());
        available.max((!self.jobs.is_empty()).into())
    }

    /// Returns the size that the pool may reach if the site allows it `jobs_left` jobs.
    pub fn limit(&self, definition: &Definition, jobs_left: u32) -> muster_proto::wire::PoolLimit {
        let ceiling_jobs = self.ceiling.as_ref().map_or(usize::MAX, |ceiling| ceiling.jobs);
        let jobs = u32::try_from(definition.max_jobs().min(ceiling_jobs))
            .map_or(jobs_left, |jobs| jobs.min(jobs_left));
        muster_proto::wire::PoolLimit {
            workers: jobs * definition.workers_per_job(),
            cores_milli: definition.cores_milli,
            memory_bytes: definition.memory_bytes,
            gpus: definition.gpus,
        }
    }

    /// Records a rejection as a job limit and returns `true`. Returns `false` if something about
    /// the job itself may have caused the rejection.
    pub(crate) fn try_record_ceiling(
        &mut self,
        now: WallMs,
        definition: &Definition,
        refused_job: &Job,
        reason: &str,
    ) -> bool {
        // A job has an ID once the batch system has accepted it.
        let accepted = || self.jobs.values().filter(|job| job.id.is_some());
        // The request is ordinary if it avoids no hosts, and asks for the pool's smallest size or
        // for the same size as a job that was accepted.
        let is_ordinary_request = refused_job.excluded.is_empty()
            && (refused_job.request() == JobRequest::smallest(definition)
                || accepted().any(|job| job.request() == refused_job.request()));
        let have_jobs_worked = self.ceiling.is_some() || accepted().any(|job| job.has_connected);
        let jobs = accepted().count();
        // Assume a job limit if `reason` mentions one. Also assume it if the pool's jobs work and
        // there is nothing unusual about the rejected request.
        if jobs == 0
            || !(BatchSystem::is_job_limit(reason) || is_ordinary_request && have_jobs_worked)
        {
            return false;
        }
        let ceiling = self.ceiling.get_or_insert_default();
        ceiling.jobs = jobs;
        // Extend the back-off only once, because jobs that were submitted together are all rejected
        // together.
        if !ceiling.hold.is_blocking(now) {
            ceiling.hold.record_temporary_refusal(now, reason);
        }
        true
    }

    /// Lets the pool try an additional job. Called when a job starts or ends.
    pub(crate) fn retry_ceiling(&mut self) {
        if let Some(ceiling) = &mut self.ceiling {
            ceiling.hold.reset();
        }
    }

    /// Clears the ceiling once the number of accepted jobs exceeds it.
    pub(crate) fn clear_exceeded_ceiling(&mut self) {
        let accepted = self.jobs.values().filter(|job| job.id.is_some()).count();
        self.ceiling.take_if(|ceiling| accepted > ceiling.jobs);
    }
}
