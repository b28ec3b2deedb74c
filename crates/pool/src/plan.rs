//! Decides which jobs to submit and to cancel.
//!
//! [`Pool::plan`] starts from the waiting tasks:
//!
//! 1. `cover` subtracts what queued jobs and idle workers will take, so that no task gets two jobs.
//! 2. `retire_jobs` drains the workers that must be replaced, and `cancel_jobs` cancels the jobs
//!    that are drained, late, useless or no longer needed.
//! 3. `submit_jobs` adds jobs for the remaining tasks, and then for the pool's minimum.
//! 4. `is_list_due` decides whether to ask the batch system for its jobs.
//!
//! This module performs no IO. The pool's keeper saves the pool, and then runs the commands.

use muster_proto::counted::Counted;
use muster_proto::fit::{WHOLE_GPU, WorkerLimits};
use muster_proto::wire::WaitingTasks;
use muster_proto::{Resources, Span};

use crate::refusal::ProposedJob;
use crate::{BatchSystem, Definition, Desired, Job, JobChange, JobRequest, JobState, Pool, WallMs};

/// What is to be done about a pool's jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolPlan {
    /// Jobs to submit, by the numbers in their names. The pool knows them already: store it first.
    pub submit: Vec<u64>,
    /// Jobs to cancel gracefully.
    pub cancel: Vec<u64>,
    /// Jobs to kill, because they have outlasted the grace period.
    pub kill: Vec<u64>,
    /// Whether to ask for the list of jobs.
    pub list: bool,
}

impl Pool {
    /// Decides what to do now. `waiting` has the tasks for which no other pool has workers on their
    /// way, in the order of service.
    pub fn plan(
        &mut self,
        now: WallMs,
        definition: &Definition,
        waiting: &[WaitingTasks],
    ) -> PoolPlan {
        self.reset_if_resumed(definition.resumed);
        self.note_idle_workers(now, definition, waiting);
        let mut misfits = waiting
            .iter()
            .filter(|tasks| tasks.count > 0)
            .filter_map(|tasks| self.propose(now, definition, tasks).err());
        self.misfit = misfits.next().unwrap_or_default();
        let queued_max = self.queued_jobs_max(now, definition, waiting);
        let mut waiting = waiting.to_vec();
        let unneeded = self.cover(now, definition, &mut waiting);
        let mut plan = PoolPlan::default();
        for (number, job) in &mut self.jobs {
            job.unneeded_ms = unneeded
                .contains(number)
                .then(|| job.unneeded_ms.unwrap_or(now));
        }
        self.retire_jobs(now, definition, &waiting);
        self.cancel_jobs(now, definition, &mut plan);
        if definition.desired == Desired::Running && !self.hold.is_on(now) && !self.is_spent {
            self.submit_jobs(now, definition, waiting, queued_max, &mut plan);
        }
        plan.list = self.is_list_due(now, definition);
        if plan.list {
            self.asked_ms = now;
        }
        plan
    }

    /// Removes from `waiting` the tasks that pending workers can run. Returns the jobs that have no
    /// tasks and never had any.
    pub fn cover(
        &self,
        now: WallMs,
        definition: &Definition,
        waiting: &mut [WaitingTasks],
    ) -> Vec<u64> {
        let mut unneeded = Vec::new();
        for (number, job) in &self.jobs {
            let is_coming = job
                .connected_ms
                .is_none_or(|since| now.saturating_sub(since) < SETTLE_MS);
            // If an idle worker that fits the tasks gets none, a new one would get none either.
            let counts_idle = !job.stays_when_idle && self.drained_hosts.is_empty();
            let workers = if is_coming {
                definition.workers_per_job()
            } else {
                job.live.idle_workers * u32::from(counts_idle)
            };
            let is_late = job
                .waits_ms(now)
                .is_some_and(|waits| waits > definition.queue_time_ms);
            // A late job is about to be cancelled, so its tasks need another.
            if workers == 0 || is_late || job.cancelled_ms.is_some() {
                continue;
            }
            let taken = self.take(now, definition, job, workers, waiting);
            if taken == 0 && (job.is_queued() || job.live.is_unused) {
                unneeded.push(*number);
            }
        }
        unneeded
    }

    fn cancel_jobs(&mut self, now: WallMs, definition: &Definition, plan: &mut PoolPlan) {
        let mut spare = self.jobs.len().saturating_sub(definition.min_jobs());
        // If other jobs have started, a late job does not indicate a problem with the batch system.
        let has_workers = self.jobs.values().any(|job| job.connected_ms.is_some());
        let mut late = None;
        // Newest first: if only some are spare, the jobs that have queued longest stay.
        for (number, job) in self.jobs.iter_mut().rev() {
            let is_unneeded = job.is_queued() && job.is_surplus(now);
            let is_late = job.waits_ms(now) > Some(definition.queue_time_ms);
            let is_over = match definition.desired {
                Desired::Removed => true,
                Desired::RemovedWithoutJobs => false,
                Desired::Paused | Desired::Running if self.is_spent => {
                    job.is_queued() || job.connected_ms.and(job.live.idle_since_ms).is_some()
                }
                Desired::Paused => job.is_queued(),
                Desired::Running => {
                    is_late
                        || job.is_drained(now)
                        || job.is_useless(now, definition)
                        || is_unneeded && spare > 0 && !job.stays_when_idle
                }
            };
            // Only a list shows that a number belongs to this job. On hosts, the command checks that.
            let is_own = job.live.is_listed || job.host.is_some() && job.id.is_some();
            if !is_over || !is_own {
                continue;
            }
            if job.cancelled_ms.is_none()
                && definition.desired == Desired::Running
                && !job.is_queued()
                && !job.has_connected
                && job.failure.is_empty()
            {
                "its worker did not connect in time".clone_into(&mut job.failure);
            }
            match job.cancelled_ms {
                None => plan.cancel.push(*number),
                Some(at) if now.saturating_sub(at) >= CANCEL_GRACE_MS => plan.kill.push(*number),
                Some(_) => continue,
            }
            spare = spare.saturating_sub(1);
            if is_late && job.cancelled_ms.is_none() && definition.desired == Desired::Running {
                late = Some(job.reason.clone());
            }
            job.cancelled_ms = Some(now);
        }
        if let Some(reason) = late.filter(|_| !has_workers) {
            self.hold
                .refuse(now, &format!("jobs did not start in time: {reason}"));
        }
    }

    fn submit_jobs(
        &mut self,
        now: WallMs,
        definition: &Definition,
        mut waiting: Vec<WaitingTasks>,
        queued_max: usize,
        plan: &mut PoolPlan,
    ) {
        // While the result of a submission is unknown, another submission could duplicate it.
        let has_hosts = definition.system.hosts().is_some();
        if !has_hosts && self.jobs.values().any(|job| job.id.is_none())
            || self.awaits_time_limit(now, definition)
        {
            return;
        }
        for at in 0..waiting.len() {
            while waiting[at].count > 0
                && self.has_room(now, definition, queued_max)
                && let sized = self.largest_of_step(now, definition, &waiting[at], &waiting)
                && let Some(job) = self.job_for(now, definition, &sized)
                && self.take(
                    now,
                    definition,
                    &job,
                    definition.workers_per_job(),
                    &mut waiting[at..],
                ) > 0
            {
                plan.submit.push(self.add_job(now, definition, job));
            }
        }
        let smallest = ProposedJob {
            request: JobRequest::smallest(definition),
            hosts: definition.system.hosts(),
            is_guess: false,
        };
        while self.is_below_minimum(definition)
            && self.has_room(now, definition, queued_max)
            && let Some(job) = self.place(now, definition, &smallest)
        {
            plan.submit.push(self.add_job(now, definition, job));
        }
    }

    /// Whether one more job may be submitted.
    fn has_room(&self, now: WallMs, definition: &Definition, queued_max: usize) -> bool {
        let queued = self.jobs.values().filter(|job| job.is_queued()).count();
        // After a refusal, one job shows whether the batch system works again.
        let is_probe = |job: &Job| {
            self.hold.is_probing() && !job.has_connected && job.submitted_ms >= self.hold.until_ms
        };
        // If no worker reaches the foreman, more would not either.
        let cut_off = self
            .jobs
            .values()
            .filter(|job| !job.connect_error.is_empty());
        let is_cut_off = cut_off.count() >= CUT_OFF_JOBS_MAX
            && self.jobs.values().all(|job| job.connected_ms.is_none());
        self.jobs.len() < self.jobs_max(now, definition)
            && !is_cut_off
            && queued < queued_max
            && !self.jobs.values().any(is_probe)
    }

    fn is_below_minimum(&self, definition: &Definition) -> bool {
        self.jobs.values().filter(|job| job.stays_when_idle).count() < definition.min_jobs()
    }

    /// Returns a job whose worker can run these tasks. While the fit is only a guess, at most one
    /// such job is pending.
    fn job_for(&self, now: WallMs, definition: &Definition, tasks: &WaitingTasks) -> Option<Job> {
        let proposal = self.propose(now, definition, tasks).ok()?;
        let is_awaited = |job: &Job| {
            let is_new = job.connected_ms.map_or(!job.has_connected, |since| {
                job.needs_sample && now.saturating_sub(since) < SETTLE_MS
            });
            is_new && job.request() == proposal.request
        };
        // If the guess is wrong, every further job of this kind would be wasted too.
        if proposal.is_guess && self.jobs.values().any(is_awaited) {
            return None;
        }
        let mut job = self.place(now, definition, &proposal)?;
        job.excluded.clone_from(&tasks.excluded);
        Some(job)
    }

    fn add_job(&mut self, now: WallMs, definition: &Definition, mut job: Job) -> u64 {
        (job.stays_when_idle, job.needs_sample) = (self.is_below_minimum(definition), true);
        self.last += 1;
        self.jobs.insert(self.last, job);
        self.note(now, self.last, JobChange::Submitted);
        self.last
    }

    /// Removes from `waiting` the tasks that `workers` idle workers of `job` can run, and returns
    /// their number.
    pub(crate) fn take(
        &self,
        now: WallMs,
        definition: &Definition,
        job: &Job,
        workers: u32,
        waiting: &mut [WaitingTasks],
    ) -> u64 {
        let age = Span::millis(
            job.connected_ms
                .map_or(0, |since| now.saturating_sub(since)),
        );
        let mut fitting = Vec::new();
        for tasks in waiting
            .iter_mut()
            .filter(|tasks| tasks.count > 0 && definition.serves(tasks))
            .filter(|tasks| !self.is_excluded(job, tasks))
        {
            let worker = self
                .expect(definition, &job.request(), job.host.as_deref(), tasks)
                .limits;
            fitting.extend(
                tasks
                    .misfit(&worker, age)
                    .is_none()
                    .then_some((tasks, worker)),
            );
        }
        let each = (0..workers).map(|_| fill_worker(&mut fitting));
        each.take_while(|taken| *taken > 0).sum()
    }

    /// Returns the job of a proposal. It is on the host with the fewest workers, if the pool starts
    /// them itself; none if no host is free.
    fn place(
        &self,
        now: WallMs,
        definition: &Definition,
        proposal: &ProposedJob<'_>,
    ) -> Option<Job> {
        let Some(hosts) = &proposal.hosts else {
            return Some(Job::new(now, proposal.request, None));
        };
        let workers_on = |host: &str| {
            let jobs = self.jobs.values();
            jobs.filter(|job| job.host.as_deref() == Some(host)).count()
        };
        let most = match definition.cores_milli {
            // A worker has the whole host.
            None => 1,
            Some(_) => usize::MAX,
        };
        let hosts = hosts.iter().copied().filter(|host| {
            let avoided = self.avoided_hosts.get(*host);
            let is_drained = self.has_host(&self.drained_hosts, host);
            !is_drained && avoided.is_none_or(|until| *until <= now) && workers_on(host) < most
        });
        let chosen = hosts.min_by_key(|host| workers_on(host))?;
        Some(Job::new(now, proposal.request, Some(chosen.to_owned())))
    }

    fn is_list_due(&self, now: WallMs, definition: &Definition) -> bool {
        let usual = definition.system.list_interval_ms();
        let in_doubt = self.jobs.values().any(|job| {
            // A job is cancelled only after a list has shown it.
            job.id.is_none()
                || job.missing > 0
                || job.cancelled_ms.is_some()
                || !job.live.is_listed
                    && (self.is_spent || job.is_drained(now) || job.is_surplus(now))
                || job.is_useless(now, definition)
        });
        let is_leaving = definition.desired == Desired::Removed;
        let is_waiting = self.jobs.values().any(|job| job.connected_ms.is_none());
        let interval = match (
            in_doubt || is_leaving || self.awaits_reason(now),
            is_waiting,
        ) {
            (true, _) => usual.min(DOUBT_INTERVAL_MS),
            (false, true) => usual,
            (false, false) => CALM_INTERVAL_MS,
        };
        let has_question = !self.jobs.is_empty() || is_leaving || self.asked_ms == 0;
        // A job that is submitted now is not listed yet.
        let is_submitting = self.jobs.values().any(|job| {
            job.state == JobState::Submitting && job.submitted_ms == now && job.reason.is_empty()
        });
        has_question && !is_submitting && now >= self.asked_ms + interval
    }
}

impl Definition {
    pub(crate) fn max_jobs(&self) -> usize {
        (self.max_workers / self.workers_per_job()) as usize
    }

    fn min_jobs(&self) -> usize {
        self.min_workers.div_ceil(self.workers_per_job()) as usize
    }
}

impl Job {
    /// Whether no task has needed this job for a while. A short gap between two batches of tasks
    /// must not cost a job its place in the queue.
    pub(crate) fn is_surplus(&self, now: WallMs) -> bool {
        self.unneeded_ms
            .is_some_and(|since| now.saturating_sub(since) >= UNNEEDED_MS)
    }

    /// Whether this job will run no more tasks, but will not exit on its own.
    fn is_useless(&self, now: WallMs, definition: &Definition) -> bool {
        let idle_ms = self
            .live
            .idle_since_ms
            .map(|since| now.saturating_sub(since));
        if self.connected_ms.is_some() {
            // The workers of a job with several nodes stay until all are idle.
            return definition.nodes.is_some()
                && !self.stays_when_idle
                && idle_ms >= Some(definition.idle_ms);
        }
        let is_instance = matches!(definition.system, BatchSystem::Ec2(_));
        (self.is_queued() || !self.connect_error.is_empty()) && !self.failure.is_empty()
            || is_instance && idle_ms >= Some(definition.parent_timeout_ms() + INSTANCE_START_MS)
    }
}

/// Takes as many tasks as one worker runs at once, and returns their number. Each kind has the
/// limits that are expected for it.
fn fill_worker(kinds: &mut [(&mut WaitingTasks, WorkerLimits)]) -> u64 {
    let (mut used, mut used_counted, mut taken) = (Resources::default(), Counted::NONE, 0);
    for (tasks, worker) in kinds {
        let (request, mut counted) = (tasks.request(), worker.counted.clone());
        counted.subtract(&used_counted, 1);
        let room = request.times_in(&worker.shape.minus(&used), &counted);
        let count = room.min(u32::try_from(tasks.count).unwrap_or(u32::MAX));
        let mut occupied = times(&request.resources, count.into());
        occupied.gpus = occupied
            .gpus
            .div_ceil(WHOLE_GPU / request.milli_of_each_gpu());
        used = used.plus(&occupied);
        used_counted.add(&request.counted, count);
        tasks.count -= u64::from(count);
        taken += u64::from(count);
    }
    taken
}

/// Returns the total resources of `count` tasks.
fn times(one: &Resources, count: u64) -> Resources {
    let cores = u64::from(one.cores_milli).saturating_mul(count);
    let gpus = u64::from(one.gpus).saturating_mul(count);
    Resources {
        cores_milli: u32::try_from(cores).unwrap_or(u32::MAX),
        gpus: u32::try_from(gpus).unwrap_or(u32::MAX),
        memory_bytes: one.memory_bytes.saturating_mul(count),
        disk_bytes: one.disk_bytes.saturating_mul(count),
    }
}

/// The time that an instance of EC2 has to connect its worker.
pub(crate) const INSTANCE_START_MS: u64 = 30 * 60_000;
/// The time that a new worker needs to receive its tasks. Until then, the tasks count as waiting
/// and the worker as pending.
pub(crate) const SETTLE_MS: u64 = 5_000;
/// Jobs whose workers may fail to reach the foreman before no more are submitted. One may be on a
/// bad node.
const CUT_OFF_JOBS_MAX: usize = 2;
/// The time for which an unused job stays although no task needs it.
const UNNEEDED_MS: u64 = 20_000;
/// The time that a cancelled job has to end.
const CANCEL_GRACE_MS: u64 = 60_000;
/// Time between two lists while it is in doubt which jobs there are.
const DOUBT_INTERVAL_MS: u64 = 5_000;
/// Time between two lists while every job has a connected worker.
const CALM_INTERVAL_MS: u64 = 60_000;
