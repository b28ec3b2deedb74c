//! Shuts down running jobs without killing their tasks.
//!
//! A job is **retired** if a full pool needs its place for another kind of worker, or if its tasks
//! went elsewhere before it started. The foreman gives the workers of a retired job no more tasks,
//! and the pool cancels the job when they are idle. Each plan decides again, so a job returns to
//! service if the reason disappears.
//!
//! A job is also retired if it has too little memory to use its cores. This happens to the first
//! jobs on exclusive nodes, which are submitted before the pool knows the size of a node.

use std::collections::BTreeSet;

use muster_proto::wire::WaitingTasks;

use crate::plan::SETTLE_MS;
use crate::refusal::ProposedJob;
use crate::{Definition, Desired, Job, Pool, WallMs};

impl Pool {
    /// Returns the numbers of the jobs whose workers should get no more tasks.
    pub fn retired_jobs(&self) -> impl Iterator<Item = u64> {
        // The foreman may not have noticed yet that the worker of an ended job is gone.
        let ended = self.ended.iter().map(|ended| (&ended.number, &ended.job));
        let retired = self
            .jobs
            .iter()
            .chain(ended)
            .filter(|(_, job)| job.live.retired_ms.is_some());
        retired.map(|(number, _)| *number)
    }

    /// Chooses the retired jobs. `waiting` has the tasks that no job will take, in the order of
    /// service.
    pub(crate) fn retire_jobs(
        &mut self,
        now: WallMs,
        definition: &Definition,
        waiting: &[WaitingTasks],
    ) {
        let mut retired = BTreeSet::new();
        if definition.desired == Desired::Running {
            // One worker stays for the usual idle time, so that the next task need not queue.
            let others = self.working_jobs().skip(1);
            let surplus = others.filter(|(_, job)| job.is_surplus(now) && !job.stays_when_idle);
            retired.extend(surplus.map(|(number, _)| *number));
            retired.extend(self.undersized_jobs(now, definition, waiting));
            if self.jobs.len() >= self.jobs_max(now, definition) && !self.hold.is_on(now) {
                self.make_way(now, definition, waiting, &mut retired);
            }
        }
        for (number, job) in self
            .jobs
            .iter_mut()
            .filter(|(_, job)| job.cancelled_ms.is_none())
        {
            job.live.retired_ms = retired
                .contains(number)
                .then(|| job.live.retired_ms.unwrap_or(now));
        }
    }

    /// Returns the jobs whose replacement would run at least twice as many tasks on the same cores
    /// or GPUs.
    fn undersized_jobs(
        &self,
        now: WallMs,
        definition: &Definition,
        waiting: &[WaitingTasks],
    ) -> Vec<u64> {
        if self.hold.is_on(now) || definition.system.has_whole_hosts() {
            return Vec::new();
        }
        let kinds = waiting.iter().filter(|tasks| tasks.count > 0);
        let proposals = Vec::from_iter(
            kinds.filter_map(|tasks| Some((tasks, self.propose(now, definition, tasks).ok()?))),
        );
        let capacity = |job: &Job, tasks: &WaitingTasks| {
            self.take(now, definition, job, 1, &mut [tasks.clone()])
        };
        // Replacing a job with an equal job would repeat without end.
        let replacement = || {
            let sized = self.largest_of_step(now, definition, proposals.first()?.0, waiting);
            Some(self.propose(now, definition, &sized).ok()?.request.shape)
        };
        let is_undersized = |job: &Job| {
            job.live.is_half_idle
                && proposals
                    .iter()
                    .filter(|(tasks, _)| capacity(job, tasks) > 0)
                    .any(|(tasks, proposal)| {
                        let (request, shape) = (proposal.request, proposal.request.shape);
                        proposal.is_larger_than(job)
                            && shape.gpus == job.shape.gpus
                            && (shape.cores_milli == job.shape.cores_milli
                                || tasks.resources.gpus > 0)
                            && self
                                .request_holds
                                .iter()
                                .all(|(refused, _)| *refused != request)
                            && self
                                .tasks_per_job(definition, tasks)
                                .min(capacity(&Job::new(now, request, None), tasks))
                                >= 2 * capacity(job, tasks)
                    })
        };
        let smaller = self.working_jobs().filter(|(_, job)| {
            proposals
                .iter()
                .any(|(_, proposal)| proposal.is_larger_than(job))
        });
        smaller
            .filter(|(_, job)| is_undersized(job) && replacement() != Some(job.shape))
            .map(|(number, _)| *number)
            .collect()
    }

    /// Adds the jobs whose places a full pool needs for the next waiting tasks.
    fn make_way(
        &self,
        now: WallMs,
        definition: &Definition,
        waiting: &[WaitingTasks],
        retired: &mut BTreeSet<u64>,
    ) {
        let next = waiting
            .iter()
            .filter(|tasks| tasks.count > 0)
            .find_map(|tasks| {
                let proposal = self.propose(now, definition, tasks).ok()?;
                // No worker is given up for a job that the batch system has refused before.
                let was_refused = self
                    .request_holds
                    .iter()
                    .any(|(request, _)| *request == proposal.request);
                (!proposal.is_guess && !was_refused).then_some((tasks, proposal))
            });
        let Some((tasks, proposal)) = next else {
            return;
        };
        let taken_by = |job: &Job| {
            self.take(
                now,
                definition,
                job,
                definition.workers_per_job(),
                &mut [tasks.clone()],
            )
        };
        let staying = self
            .jobs
            .iter()
            .filter(|(_, job)| job.cancelled_ms.is_none());
        let (fitting, mut unfit): (Vec<_>, Vec<_>) =
            staying.partition(|(_, job)| taken_by(job) > 0);
        let mut leaving = self.jobs.len() - fitting.len() - unfit.len() + retired.len();
        let each = taken_by(&Job::new(now, proposal.request, None)).max(1);
        let of_step = waiting.iter().filter(|other| {
            other.size().step() == tasks.size().step()
                && tasks.size().fits(&other.size())
                && (other.master, other.priority) == (tasks.master, tasks.priority)
                && other.size() != tasks.size()
                && other.with_size(tasks.size()).is_like(tasks)
        });
        let count = of_step.fold(tasks.count, |sum, other| sum.saturating_add(other.count));
        let needed = usize::try_from(count.div_ceil(each)).unwrap_or(usize::MAX);
        unfit.retain(|(_, job)| {
            job.connected_ms
                .is_some_and(|since| since + SETTLE_MS <= now)
        });
        unfit.sort_unstable_by_key(|(number, job)| {
            (
                job.stays_when_idle,
                job.live.idle_since_ms.is_none(),
                job.live.retired_ms.is_none(),
                **number,
            )
        });
        for (number, job) in unfit {
            let is_idle = job.live.idle_since_ms.is_some();
            // Busy workers are replaced in doubling steps, and only by workers that can run their
            // tasks too. Otherwise two kinds of tasks would keep replacing each other's workers.
            let may_go = if fitting.is_empty() && leaving == 0 {
                true
            } else {
                !job.stays_when_idle
                    && (is_idle || leaving < fitting.len() && proposal.is_larger_than(job))
            };
            if may_go && leaving < needed && retired.insert(*number) {
                leaving += 1;
            }
        }
    }

    /// Returns the jobs whose workers are connected and have not been told to exit, oldest first.
    fn working_jobs(&self) -> impl Iterator<Item = (&u64, &Job)> {
        self.jobs
            .iter()
            .filter(|(_, job)| job.connected_ms.is_some() && job.cancelled_ms.is_none())
    }
}

impl ProposedJob<'_> {
    /// Whether this proposal requests at least the resources of `job`, and more of at least one.
    fn is_larger_than(&self, job: &Job) -> bool {
        self.hosts.is_none()
            && job.shape != self.request.shape
            && job.shape.fits(&self.request.shape)
    }
}

impl Job {
    /// Whether this job is idle, and was retired so long ago that no task assignment can be in
    /// flight.
    pub(crate) fn is_drained(&self, now: WallMs) -> bool {
        self.live.idle_since_ms.is_some()
            && self
                .live
                .retired_ms
                .is_some_and(|since| since + SETTLE_MS <= now)
    }
}
