//! Decides which jobs to submit and to cancel.
//!
//! [`Pool::plan`] starts from the waiting tasks:
//!
//! 1. `cover` subtracts what queued jobs and idle workers will take, so that no task gets two jobs.
//! 2. `cancel_jobs` ends the jobs that are late, useless or no longer needed.
//! 3. `submit_jobs` adds jobs for the remaining tasks, and then for the pool's minimum.
//! 4. `is_list_due` decides whether to ask the batch system for its jobs.
//!
//! Nothing is performed here. The pool's keeper stores the pool, and then runs the commands.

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
    /// Jobs to cancel: told to exit.
    pub cancel: Vec<u64>,
    /// Jobs to end at once. They were told to exit and are still there.
    pub kill: Vec<u64>,
    /// Whether to ask for the list of jobs.
    pub list: bool,
}

impl Pool {
    /// Decides what to do now. `waiting` are the tasks for which no other pool has workers on their way.
    pub fn plan(
        &mut self,
        now: WallMs,
        definition: &Definition,
        waiting: &[WaitingTasks],
    ) -> PoolPlan {
        self.follow_user(definition.resumed);
        self.note_idle_workers(now, definition, waiting);
        let mut misfits = waiting
            .iter()
            .filter(|tasks| tasks.count > 0)
            .filter_map(|tasks| self.propose(now, definition, tasks).err());
        self.misfit = misfits.next().unwrap_or_default();
        let mut waiting = waiting.to_vec();
        let unneeded = self.cover(now, definition, &mut waiting);
        let mut plan = PoolPlan::default();
        let displaced = self.displaced_job(now, definition, &waiting);
        self.cancel_jobs(now, definition, &unneeded, displaced, &mut plan);
        if definition.desired == Desired::Running && !self.hold.is_on(now) {
            self.submit_jobs(now, definition, waiting, &mut plan);
        }
        plan.list = self.is_list_due(now, definition, displaced);
        if plan.list {
            self.asked_ms = now;
        }
        plan
    }

    /// Takes out of `waiting` what the workers on their way can run. Returns the queued jobs that are left without tasks.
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
            let counts_idle = !job.is_lasting && self.drained_hosts.is_empty();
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
            if taken == 0 && job.is_queued() {
                unneeded.push(*number);
            }
        }
        unneeded
    }

    /// Returns an idle job that keeps a full pool from starting a worker for `waiting`, which its own
    /// workers cannot run.
    fn displaced_job(
        &self,
        now: WallMs,
        definition: &Definition,
        waiting: &[WaitingTasks],
    ) -> Option<u64> {
        let is_wanted = |tasks: &&WaitingTasks| {
            tasks.count > 0
                && self
                    .propose(now, definition, tasks)
                    .is_ok_and(|it| !it.is_guess)
        };
        // No job has to go if there is room, if none could be submitted in its place, or if one is
        // leaving already.
        if self.jobs.len() < self.jobs_max(now, definition)
            || self.hold.is_on(now)
            || self.jobs.values().any(|job| job.cancelled_ms.is_some())
        {
            return None;
        }
        let mut wanted = Vec::from_iter(waiting.iter().filter(is_wanted).cloned());
        let mut is_in_the_way = |job: &Job| {
            let is_idle = job
                .live
                .idle_since_ms
                .is_some_and(|since| since + SETTLE_MS <= now);
            is_idle
                && job.connected_ms.is_some()
                && !job.is_lasting
                && self.take(now, definition, job, 1, &mut wanted) == 0
                && wanted.iter().any(|tasks| tasks.count > 0)
        };
        let mut jobs = self.jobs.iter();
        jobs.find(|(_, job)| is_in_the_way(job))
            .map(|(number, _)| *number)
    }

    fn cancel_jobs(
        &mut self,
        now: WallMs,
        definition: &Definition,
        unneeded: &[u64],
        displaced: Option<u64>,
        plan: &mut PoolPlan,
    ) {
        let mut spare = self.jobs.len().saturating_sub(definition.min_jobs());
        // If others have started, the fault is that of a job and not of the batch system.
        let has_workers = self.jobs.values().any(|job| job.connected_ms.is_some());
        let mut late = None;
        // Newest first: if only some are spare, those that have queued longest stay.
        for (number, job) in self.jobs.iter_mut().rev() {
            job.unneeded_ms = if unneeded.contains(number) {
                job.unneeded_ms.or(Some(now))
            } else {
                None
            };
            // A short gap between two batches of tasks must not cost a job its place in the queue.
            let is_unneeded = job
                .unneeded_ms
                .is_some_and(|since| now.saturating_sub(since) >= UNNEEDED_MS);
            let is_late = job.waits_ms(now) > Some(definition.queue_time_ms);
            let is_over = match definition.desired {
                Desired::Removed => true,
                Desired::RemovedWithoutJobs => false,
                Desired::Paused => job.is_queued(),
                Desired::Running => {
                    is_late
                        || displaced == Some(*number)
                        || job.is_useless(now, definition)
                        || is_unneeded && spare > 0 && !job.is_lasting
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
        plan: &mut PoolPlan,
    ) {
        // As long as one submission is in doubt, another could double it.
        let has_hosts = definition.system.hosts().is_some();
        if !has_hosts && self.jobs.values().any(|job| job.id.is_none())
            || self.awaits_time_limit(now, definition)
        {
            return;
        }
        for at in 0..waiting.len() {
            while waiting[at].count > 0
                && self.has_room(now, definition)
                && let Some(job) = self.job_for(now, definition, &waiting[at])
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
        while self.lacks_lasting_job(definition)
            && self.has_room(now, definition)
            && let Some(job) = self.place(now, definition, &smallest)
        {
            plan.submit.push(self.add_job(now, definition, job));
        }
    }

    /// Whether one more job may be submitted.
    fn has_room(&self, now: WallMs, definition: &Definition) -> bool {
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
            && queued < self.backlog(definition) as usize
            && !self.jobs.values().any(is_probe)
    }

    fn lacks_lasting_job(&self, definition: &Definition) -> bool {
        self.jobs.values().filter(|job| job.is_lasting).count() < definition.min_jobs()
    }

    /// Returns a job whose worker takes these tasks. While that is a guess, there is one at a time.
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
        (job.is_lasting, job.needs_sample) = (self.lacks_lasting_job(definition), true);
        self.last += 1;
        self.jobs.insert(self.last, job);
        self.note(now, self.last, JobChange::Submitted);
        self.last
    }

    /// Takes the tasks that so many idle workers of a job can run out of `waiting`, and returns their number.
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

    /// The number of jobs that may wait in the queue: in a slow one as many as are needed to replace workers in time.
    fn backlog(&self, definition: &Definition) -> u32 {
        let life = definition.time_limit_ms.unwrap_or(USUAL_LIFE_MS).max(1);
        // A full pool loses `max_jobs / life` jobs per unit of time, and each replacement spends
        // `queue_wait_ms` in the queue.
        let needed = definition.max_jobs() as u64 * self.queue_wait_ms / life;
        let needed = u32::try_from(needed).unwrap_or(u32::MAX);
        let has_queue = definition.system.hosts().is_none();
        let backlog = if has_queue {
            definition.backlog.max(1)
        } else {
            u32::MAX
        };
        backlog.max(needed)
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

    fn is_list_due(&self, now: WallMs, definition: &Definition, displaced: Option<u64>) -> bool {
        let usual = definition.system.list_interval_ms();
        let in_doubt = self.jobs.values().any(|job| {
            // A job is cancelled only after a list has shown it.
            job.id.is_none()
                || job.missing > 0
                || job.cancelled_ms.is_some()
                || job.is_useless(now, definition)
        });
        let is_leaving = definition.desired == Desired::Removed;
        let is_waiting = self.jobs.values().any(|job| job.connected_ms.is_none());
        let interval = match (
            in_doubt || displaced.is_some() || is_leaving || self.awaits_reason(now),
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
    /// Whether it will run no more tasks, and does not end by itself.
    fn is_useless(&self, now: WallMs, definition: &Definition) -> bool {
        let idle_ms = self
            .live
            .idle_since_ms
            .map(|since| now.saturating_sub(since));
        if self.connected_ms.is_some() {
            // The workers of a job with several nodes stay until all are idle.
            return definition.nodes.is_some()
                && !self.is_lasting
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

/// Returns the resources of so many tasks.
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
/// The time after which a new worker has its tasks. Until then they count as waiting, and the worker as coming.
const SETTLE_MS: u64 = 5_000;
/// Jobs whose workers may fail to reach the foreman before no more are submitted. One may be on a
/// bad node.
const CUT_OFF_JOBS_MAX: usize = 2;
/// The time for which a queued job stays although no task needs it.
const UNNEEDED_MS: u64 = 20_000;
/// The time that a cancelled job has to end.
const CANCEL_GRACE_MS: u64 = 60_000;
/// The assumed life of a worker without a time limit.
const USUAL_LIFE_MS: u64 = 4 * 3_600_000;
/// Time between two lists while it is in doubt which jobs there are.
const DOUBT_INTERVAL_MS: u64 = 5_000;
/// Time between two lists while every job has a connected worker.
const CALM_INTERVAL_MS: u64 = 60_000;
