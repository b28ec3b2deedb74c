//! Chooses the number and size of the workers that a local `muster run` starts.

use muster_embedded::embedded::FederationPlan;
use muster_embedded::own_workers::{OwnWorkers, check_own_workers};
use muster_plan::ensemble::Ensemble;
use muster_proto::diagnostic::CommandError;
use muster_study::signer::random_key;

use super::RunArgs;
use crate::error::SystemError;
use crate::host_capacity::HostCapacity;
use crate::output::warn_of_excluded_here;

impl RunArgs {
    /// Plans the local workers. If the workers' sizes alone would not enforce a limit such as
    /// `--jobs`, adds that limit to the tasks in `ensemble`.
    ///
    /// # Errors
    /// Fails if a task is too large for this host, or `--exclude` rules out every worker.
    pub(super) fn plan_federation(
        &self,
        ensemble: &mut Ensemble,
    ) -> Result<FederationPlan, CommandError> {
        let capacity = HostCapacity::of_this_host();
        let largest = capacity.largest_request(ensemble)?;
        let plan = capacity.plan(&largest, self.sites, self.workers)?;
        let cores_per_task = largest.cores_milli.div_ceil(1_000).max(1);
        let jobs = self.tasks.jobs.or(self.tasks.array_limit());
        let jobs = jobs.map(|jobs| jobs.min(LOCAL_JOBS_MAX));
        if self.lets_running_tasks_end() {
            // With `--halt soon`, running tasks may finish after the halt, but no task may start.
            // A limit on running tasks keeps workers from prefetching tasks that they would start.
            ensemble.limit_running(self.tasks.jobs.unwrap_or(plan.workers));
        }
        if ensemble.has_row_requests() {
            // Each row of values, and so each task, has its own resource request, as with
            // `--cores {n}`. Enforce `--jobs` explicitly, because otherwise several small tasks
            // would run on the cores meant for one large task.
            jobs.into_iter().for_each(|limit| ensemble.limit_running(limit));
            share_limits(ensemble)?;
        }
        let plan = if ensemble.has_row_requests() && self.workers.is_none() {
            capacity.share_among_sites(plan, &largest)
        } else {
            plan
        };
        // If the command uses the slot number `{%}`, plan as if `--jobs` were the number of tasks
        // that fit on this host.
        let slots = ensemble
            .uses_slot_number()
            .then_some(plan.workers * plan.cores_per_worker / cores_per_task);
        let plan = match jobs.or(slots) {
            // Use one worker per site, and divide the concurrent tasks among them.
            Some(jobs) => FederationPlan {
                workers: plan.sites,
                cores_per_worker: cores_per_task * jobs.div_ceil(plan.sites),
                ..plan
            },
            None => plan,
        };
        let workers = OwnWorkers { sites: plan.sites, workers: plan.workers };
        check_own_workers(ensemble.excluded(), &[workers])?;
        warn_of_excluded_here(workers, ensemble.excluded());
        Ok(plan)
    }
}

/// Makes limits such as `--jobs` apply across tasks that request different resources.
pub(super) fn share_limits(ensemble: &mut Ensemble) -> Result<(), SystemError> {
    if ensemble.has_row_requests() && ensemble.has_shared_limits() {
        // The master groups tasks by their settings, so `--jobs 4` would allow four 1-core tasks
        // and also four 2-core tasks. A common submit ID makes all groups share one limit.
        ensemble.join_submit(random_key().map_err(SystemError)?);
    }
    Ok(())
}

/// Maximum number of tasks running at once on this host.
const LOCAL_JOBS_MAX: u32 = 1_000;
