//! Shuts down a pool's batch jobs without killing their tasks.
//!
//! To shut a job down, the pool **retires** it: the foreman gives the job's workers no more tasks,
//! and the pool cancels the job once they are idle. These are the reasons to retire a job:
//!
//! - The pool has more jobs than its own limits or the site's limit allow, because a limit has been
//!   lowered.
//! - The pool now trusts other people, or allows other paths, than the job's workers do.
//! - The pool has reached its job limit and needs a different kind of worker. For example, all jobs
//!   run 4-core workers, and a 16-core task is waiting. Or 16-core jobs fill the pool and do not
//!   start, and one-core tasks are waiting.
//! - The job is **surplus**: the tasks for which it was submitted ran elsewhere before it started.
//! - The job is **undersized**: it has too little memory to use its cores. For example, it
//!   requested memory for one task, but got a whole 64-core node. This happens to the first jobs,
//!   which are submitted before the pool knows the size of a node.
//!
//! Every planning round decides anew, so a job returns to service if the reason disappears. A round
//! compares the existing jobs with **proposals**, the jobs that the pool would submit for the
//! waiting tasks.

use std::collections::BTreeSet;

use muster_proto::wire::WaitingTasks;

use crate::plan::SETTLE_MS;
use crate::refusal::ProposedJob;
use crate::{Definition, Desired, Job, Pool, WallMs};

impl Pool {
    /// Returns the numbers of the jobs whose workers should get no more tasks.
    pub fn retired_jobs(&self) -> impl Iterator<Item = u64> {
        // Include ended jobs, because the foreman may not have noticed yet that their workers are
        // gone.
        let ended = self.ended.iter().map(|ended| (&ended.number, &ended.job));
        let retired =
            self.jobs.iter().chain(ended).filter(|(_, job)| job.live.retired_ms.is_some());
        retired.map(|(number, _)| *number)
    }

    /// Decides which jobs are retired. `waiting` lists, in scheduling order, the tasks that no
    /// existing job will take.
    pub(crate) fn retire_jobs(
        &mut self,
        now: WallMs,
        definition: &Definition,
        waiting: &[WaitingTasks],
    ) {
        let outdated = self.jobs.iter().filter(|(_, job)| job.is_outdated(definition));
        let mut retired = BTreeSet::from_iter(outdated.map(|(number, _)| *number));
        if definition.desired == Desired::Running {
            // Keep the oldest job until its idle timeout even if it is surplus, so that the next
            // task need not wait in the batch queue.
            let younger_jobs = self.connected_jobs().skip(1);
            let surplus =
                younger_jobs.filter(|(_, job)| job.is_surplus(now) && !job.stays_when_idle);
            retired.extend(surplus.map(|(number, _)| *number));
            retired.extend(self.undersized_jobs(now, definition, waiting));
            // After the batch system refuses a job, submissions are on hold for a while. Retiring a
            // job would not help then, because no replacement could be submitted.
            if !self.hold.is_blocking(now) {
                self.retire_for_waiting_tasks(now, definition, waiting, &mut retired);
            }
        }
        self.retire_above_limits(now, definition, &mut retired);
        for (number, job) in self.jobs.iter_mut().filter(|(_, job)| job.cancelled_ms.is_none()) {
            job.live.retired_ms =
                retired.contains(number).then(|| job.live.retired_ms.unwrap_or(now));
        }
    }

    /// Returns the number of jobs that are neither retired nor cancelled.
    pub fn kept_jobs(&self) -> usize {
        let jobs = self.jobs.values();
        jobs.filter(|job| job.cancelled_ms.is_none() && job.live.retired_ms.is_none()).count()
    }

    /// Adds to `retired` the jobs above the maximum, and the idle jobs that a higher minimum has
    /// left behind.
    fn retire_above_limits(
        &self,
        now: WallMs,
        definition: &Definition,
        retired: &mut BTreeSet<u64>,
    ) {
        let mut kept = Vec::from_iter(
            self.jobs
                .iter()
                .filter(|(number, job)| job.cancelled_ms.is_none() && !retired.contains(number)),
        );
        // The jobs that are cheapest to give up come last. A job that is already retired stays so,
        // because otherwise each job in turn would lose its tasks.
        kept.sort_by_key(|(number, job)| {
            let is_idle = job.connected_ms.is_none() || job.live.idle_since_ms.is_some();
            (
                job.live.retired_ms.is_some(),
                job.is_queued(),
                is_idle,
                !job.stays_when_idle,
                **number,
            )
        });
        let kept_max = self.site_share.map_or(usize::MAX, |share| share.kept);
        let mut nodes = 0;
        let within_nodes = kept.iter().take_while(|(_, job)| {
            nodes += definition.nodes_of(&job.request());
            nodes <= definition.max_workers
        });
        let kept_count = within_nodes.count().min(kept_max);
        let excess = kept.split_off(kept_count);
        let lasting = kept.into_iter().filter(|(_, job)| job.stays_when_idle);
        let idle_above_minimum = lasting.skip(definition.min_jobs()).filter(|(_, job)| {
            job.live.idle_since_ms.is_some_and(|since| since + definition.idle_ms <= now)
        });
        retired.extend(excess.into_iter().chain(idle_above_minimum).map(|(number, _)| *number));
    }

    /// Returns the jobs whose replacement would run at least twice as many tasks on the same cores
    /// or GPUs.
    fn undersized_jobs(
        &self,
        now: WallMs,
        definition: &Definition,
        waiting: &[WaitingTasks],
    ) -> Vec<u64> {
        if self.hold.is_blocking(now) || definition.system.has_whole_hosts() {
            return Vec::new();
        }
        let groups = waiting.iter().filter(|tasks| tasks.count > 0);
        let proposals = Vec::from_iter(
            groups.filter_map(|tasks| Some((tasks, self.propose(now, definition, tasks).ok()?))),
        );
        // How many of `tasks` one worker of `job` would take.
        let capacity = |job: &Job, tasks: &WaitingTasks| {
            self.subtract_runnable_tasks(now, definition, job, 1, [&mut tasks.clone()])
        };
        // The resources of the job that the pool would submit next. A job that already has exactly
        // these resources is kept, because it would only be replaced by an identical job,
        // endlessly.
        let replacement = || {
            let largest_tasks =
                self.largest_in_size_class(now, definition, proposals.first()?.0, waiting);
            Some(self.propose(now, definition, &largest_tasks).ok()?.request.shape)
        };
        // A job is undersized if it is at least half idle, and there is a larger proposal that:
        // - has the same GPUs and, if the tasks use no GPU, the same cores;
        // - has not been refused (`request_holds` lists the refused requests); and
        // - would run at least twice as many tasks.
        let is_undersized = |job: &Job| {
            job.live.is_half_idle
                && proposals.iter().filter(|(tasks, _)| capacity(job, tasks) > 0).any(
                    |(tasks, proposal)| {
                        let request = proposal.request;
                        let shape = proposal.request.shape;
                        proposal.is_larger_than(job)
                            && shape.gpus == job.shape.gpus
                            && (shape.cores_milli == job.shape.cores_milli
                                || tasks.resources.gpus > 0)
                            && self.request_holds.iter().all(|(refused, _)| *refused != request)
                            && self
                                .tasks_per_job(definition, tasks)
                                .min(capacity(&Job::new(now, request, None), tasks))
                                >= 2 * capacity(job, tasks)
                    },
                )
        };
        let smaller = self
            .connected_jobs()
            .filter(|(_, job)| proposals.iter().any(|(_, proposal)| proposal.is_larger_than(job)));
        smaller
            .filter(|(_, job)| is_undersized(job) && replacement() != Some(job.shape))
            .map(|(number, _)| *number)
            .collect()
    }

    /// Adds to `retired` the jobs that a full pool must give up to serve the next waiting tasks.
    fn retire_for_waiting_tasks(
        &self,
        now: WallMs,
        definition: &Definition,
        waiting: &[WaitingTasks],
        retired: &mut BTreeSet<u64>,
    ) {
        let next = waiting.iter().filter(|tasks| tasks.count > 0).find_map(|tasks| {
            let proposal = self.propose(now, definition, tasks).ok()?;
            // Never give up a worker for a request that the batch system has refused before.
            let was_refused =
                self.request_holds.iter().any(|(request, _)| *request == proposal.request);
            let is_promising = !was_refused && !self.is_stalled(now, definition, tasks);
            (is_promising && !proposal.is_guess).then_some((tasks, proposal))
        });
        let is_full = |(_, proposal): &(_, ProposedJob<'_>)| {
            !self.has_room(now, definition, &proposal.request)
        };
        let Some((tasks, proposal)) = next.filter(is_full) else {
            return;
        };
        let capacity_of = |job: &Job| self.capacity(now, definition, job, tasks);
        let is_for_larger = |job: &Job| self.is_queued_for_larger(now, definition, job, tasks);
        let active_jobs = self.jobs.iter().filter(|(_, job)| job.cancelled_ms.is_none());
        let (fitting_jobs, mut unfit_jobs): (Vec<_>, Vec<_>) =
            active_jobs.partition(|(_, job)| capacity_of(job) > 0 && !is_for_larger(job));
        // The places for such jobs that the cancelled and the retired jobs will soon free.
        let places = |retired: &BTreeSet<u64>| {
            self.places_for(now, definition, &proposal.request, |number, job| {
                job.cancelled_ms.is_some() || retired.contains(&number)
            })
        };
        let mut leaving_count = places(retired);
        let tasks_per_job = capacity_of(&Job::new(now, proposal.request, None)).max(1);
        // Also count the waiting tasks that are like `tasks` but slightly larger, meaning that
        // `step()` rounds both sizes to the same value.
        let same_size_class = waiting.iter().filter(|other| {
            other.size().step() == tasks.size().step()
                && tasks.size().fits(&other.size())
                && (other.master, other.priority) == (tasks.master, tasks.priority)
                && other.size() != tasks.size()
                && other.with_size(tasks.size()).is_like(tasks)
        });
        let task_count =
            same_size_class.fold(tasks.count, |sum, other| sum.saturating_add(other.count));
        let jobs_needed = usize::try_from(task_count.div_ceil(tasks_per_job)).unwrap_or(usize::MAX);
        // First give up larger jobs that do not start, newest first. The oldest keeps its place in
        // the queue, in case the cluster is merely busy.
        let is_not_starting = |job: &Job| {
            let mut connected = self.connected_jobs().map(|(_, job)| job);
            job.has_waited(now)
                && is_for_larger(job)
                && !connected.any(|other| {
                    job.shape.fits(&other.shape)
                        && job.owned_nodes <= other.owned_nodes
                        && job.time_limit_ms <= other.time_limit_ms
                })
        };
        let queued = Vec::from_iter(unfit_jobs.iter().filter(|(_, job)| is_not_starting(job)));
        let working_count = fitting_jobs.iter().filter(|(_, job)| !job.is_queued()).count();
        let leaving_max = jobs_needed.min(if fitting_jobs.is_empty() { 1 } else { working_count });
        for (number, _) in queued.into_iter().skip(1).rev() {
            if leaving_count < leaving_max && retired.insert(**number) {
                leaving_count = places(retired);
            }
        }
        // Consider only jobs that have been connected long enough to have received their tasks.
        unfit_jobs
            .retain(|(_, job)| job.connected_ms.is_some_and(|since| since + SETTLE_MS <= now));
        // Jobs that stay when idle go last. Otherwise prefer idle jobs, then jobs that are already
        // retired, then older jobs.
        unfit_jobs.sort_unstable_by_key(|(number, job)| {
            (
                job.stays_when_idle,
                job.live.idle_since_ms.is_none(),
                job.live.retired_ms.is_none(),
                **number,
            )
        });
        for (number, job) in unfit_jobs {
            let is_idle = job.live.idle_since_ms.is_some();
            // If no job fits the tasks and none is leaving, any one job may be retired. Beyond
            // that, a busy job is retired only if both of these hold, so that two kinds of tasks do
            // not keep displacing each other's workers:
            // - The replacement is larger, so it can run the old job's tasks too.
            // - Fitting jobs outnumber leaving jobs. The number of fitting jobs therefore
            //   at most doubles with each wave of replacements.
            let may_retire = if fitting_jobs.is_empty() && leaving_count == 0 {
                true
            } else {
                !job.stays_when_idle
                    && (is_idle
                        || leaving_count < fitting_jobs.len() && proposal.is_larger_than(job))
            };
            if may_retire && leaving_count < jobs_needed && retired.insert(*number) {
                leaving_count = places(retired);
            }
        }
    }

    /// Returns the jobs whose workers are connected and have not been told to exit, oldest first.
    fn connected_jobs(&self) -> impl Iterator<Item = (&u64, &Job)> {
        self.jobs.iter().filter(|(_, job)| job.connected_ms.is_some() && job.cancelled_ms.is_none())
    }
}

impl ProposedJob<'_> {
    /// Returns whether this proposal requests at least the resources of `job`, and more of at least
    /// one resource.
    fn is_larger_than(&self, job: &Job) -> bool {
        self.hosts.is_none()
            && (job.owned_nodes, self.request.owned_nodes) == (0, 0)
            && job.shape != self.request.shape
            && job.shape.fits(&self.request.shape)
    }
}

impl Job {
    /// Returns whether this job's workers trust other people, or allow other paths, than the pool.
    pub fn is_outdated(&self, definition: &Definition) -> bool {
        self.protection != definition.protection || self.account_people != definition.account_people
    }

    /// Returns whether this job has no task, and was retired long enough ago that no task assignment
    /// can still be in flight. A worker that has lost its link may still have tasks.
    pub(crate) fn is_drained(&self, now: WallMs) -> bool {
        let is_idle = self.live.idle_since_ms.is_some() && self.live.deserted_ms.is_none();
        (is_idle || self.is_queued())
            && self.live.retired_ms.is_some_and(|since| since + SETTLE_MS <= now)
    }
}
