//! Decides which waiting tasks a pool's jobs will really run.
//!
//! A job counts as capacity while its worker is connected, or while it is expected to start. A
//! queued job counts only for tasks that need a job of its size, because the batch system may never
//! start it, for example if it exceeds a limit of its QOS.

use muster_proto::counted::Counted;
use muster_proto::fit::{WHOLE_GPU, WorkerLimits};
use muster_proto::wire::WaitingTasks;
use muster_proto::{Resources, Span};

use crate::plan::{SETTLE_MS, SURPLUS_AFTER_MS};
use crate::{Definition, Job, Pool, WallMs};

impl Pool {
    /// Subtracts from `waiting` the tasks that this pool's expected and idle workers can run.
    ///
    /// Returns the numbers of the unneeded jobs: queued or never used jobs for which no task is
    /// left.
    pub fn subtract_covered_tasks(
        &self,
        now: WallMs,
        definition: &Definition,
        waiting: &mut [WaitingTasks],
    ) -> Vec<u64> {
        let mut unneeded = Vec::new();
        for (number, job) in &self.jobs {
            // Count idle workers too. If the tasks fit an idle worker and still do not run there,
            // starting another worker of the same kind would not help.
            let counts_idle = !job.stays_when_idle && self.drained_hosts.is_empty();
            let workers = if job.is_expected(now) {
                definition.workers_of(job)
            } else {
                job.live.idle_workers * u32::from(counts_idle)
            };
            // A late job is about to be cancelled, so its tasks need another job.
            let is_late = job.queued_for_ms(now) > Some(definition.queue_time_ms);
            if workers == 0 || is_late || job.cancelled_ms.is_some() {
                continue;
            }
            let tasks = waiting.iter_mut();
            let tasks =
                tasks.filter(|tasks| !self.is_queued_for_larger(now, definition, job, tasks));
            let taken = self.subtract_runnable_tasks(now, definition, job, workers, tasks);
            if taken == 0 && (job.is_queued() || job.live.is_unused) {
                unneeded.push(*number);
            }
        }
        unneeded
    }

    /// Returns whether `job` is queued, and was submitted for tasks that need more than `tasks`. A
    /// job for `tasks` might start although this job does not.
    pub(crate) fn is_queued_for_larger(
        &self,
        now: WallMs,
        definition: &Definition,
        job: &Job,
        tasks: &WaitingTasks,
    ) -> bool {
        job.is_queued()
            && job.size_class.is_some_and(|class| !class.fits(&tasks.size().step()))
            && self.propose(now, definition, tasks).is_ok_and(|own| {
                !job.shape.fits(&own.request.shape)
                    || job.owned_nodes > own.request.owned_nodes
                    || job.time_limit_ms > own.request.time_limit_ms
            })
    }

    /// Returns whether the batch system is not starting jobs for `tasks`: such a job has been queued
    /// for a while, and no connected worker could run them.
    pub(crate) fn is_stalled(
        &self,
        now: WallMs,
        definition: &Definition,
        tasks: &WaitingTasks,
    ) -> bool {
        let fitting =
            || self.jobs.values().filter(|job| self.capacity(now, definition, job, tasks) > 0);
        fitting().any(|job| {
            job.has_waited(now) && !self.is_queued_for_larger(now, definition, job, tasks)
        }) && fitting().all(|job| job.connected_ms.is_none())
    }

    /// Returns how many of `tasks` the workers of `job` could run at once.
    pub(crate) fn capacity(
        &self,
        now: WallMs,
        definition: &Definition,
        job: &Job,
        tasks: &WaitingTasks,
    ) -> u64 {
        let workers = definition.workers_of(job);
        self.subtract_runnable_tasks(now, definition, job, workers, [&mut tasks.clone()])
    }

    /// Removes from `waiting` the tasks that `workers` idle workers of `job` can run, and returns
    /// their number.
    pub(crate) fn subtract_runnable_tasks<'a>(
        &self,
        now: WallMs,
        definition: &Definition,
        job: &Job,
        workers: u32,
        waiting: impl IntoIterator<Item = &'a mut WaitingTasks>,
    ) -> u64 {
        let age = Span::millis(job.connected_ms.map_or(0, |since| now.saturating_sub(since)));
        let mut fitting = Vec::new();
        for tasks in waiting
            .into_iter()
            .filter(|tasks| tasks.count > 0 && definition.serves(tasks))
            .filter(|tasks| !self.is_excluded(job, tasks))
        {
            let worker =
                self.predict_worker(definition, &job.request(), job.host.as_deref(), tasks).limits;
            fitting.extend(tasks.misfit(&worker, age).is_none().then_some((tasks, worker)));
        }
        let per_worker = (0..workers).map(|_| fill_worker(&mut fitting));
        per_worker.take_while(|taken| *taken > 0).sum()
    }
}

impl Job {
    /// Returns whether the job's workers are about to take tasks. That is not the case if they have
    /// left and do not return, for example because the job is suspended.
    fn is_expected(&self, now: WallMs) -> bool {
        match self.connected_ms {
            Some(since) => now.saturating_sub(since) < SETTLE_MS,
            None => self.live.deserted_ms.is_none_or(|since| now < since + RECONNECT_MS),
        }
    }

    /// Returns whether the job has been queued for longer than an idle cluster takes to start it.
    pub(crate) fn has_waited(&self, now: WallMs) -> bool {
        self.cancelled_ms.is_none() && self.pending_ms(now) >= Some(SURPLUS_AFTER_MS)
    }
}

/// Subtracts from `groups` as many tasks as one worker can run at once, and returns their number.
/// Each group is paired with the worker limits predicted for it. `counted` stands for custom
/// resources, such as licences.
fn fill_worker(groups: &mut [(&mut WaitingTasks, WorkerLimits)]) -> u64 {
    let mut used = Resources::default();
    let mut used_counted = Counted::NONE;
    let mut taken = 0;
    for (tasks, worker) in groups {
        let request = tasks.request();
        let mut counted = worker.counted.clone();
        counted.subtract(&used_counted, 1);
        let capacity = request.times_in(&worker.shape.minus(&used), &counted);
        let count = capacity.min(u32::try_from(tasks.count).unwrap_or(u32::MAX));
        let mut occupied = scale_resources(&request.resources, count.into());
        // Tasks that each use a fraction of a GPU share whole GPUs.
        occupied.gpus = occupied.gpus.div_ceil(WHOLE_GPU / request.milli_of_each_gpu());
        used = used.plus(&occupied);
        used_counted.add(&request.counted, count);
        tasks.count -= u64::from(count);
        taken += u64::from(count);
    }
    taken
}

/// Returns the total resources of `count` tasks.
fn scale_resources(per_task: &Resources, count: u64) -> Resources {
    let cores = u64::from(per_task.cores_milli).saturating_mul(count);
    let gpus = u64::from(per_task.gpus).saturating_mul(count);
    Resources {
        cores_milli: u32::try_from(cores).unwrap_or(u32::MAX),
        gpus: u32::try_from(gpus).unwrap_or(u32::MAX),
        memory_bytes: per_task.memory_bytes.saturating_mul(count),
        disk_bytes: per_task.disk_bytes.saturating_mul(count),
    }
}

/// The time in which a worker returns to a foreman that has restarted (guarantee F4).
const RECONNECT_MS: u64 = 10_000;
