//! Decides which of a pool's batch jobs to submit and which to cancel.
//!
//! [`Pool::plan`] starts from the waiting tasks:
//!
//! 1. `subtract_covered_tasks` subtracts what queued jobs and idle workers will take, so that no
//!    task gets two jobs.
//! 2. `retire_jobs` stops giving tasks to jobs that exceed a limit or must be replaced. Such a job
//!    is *drained* once its tasks have finished.
//! 3. `cancel_jobs` cancels the jobs that are drained, queued for too long, unable to run tasks, or
//!    no longer needed.
//! 4. `submit_jobs` adds jobs for the remaining tasks, and then for the pool's minimum.
//! 5. `is_list_due` decides whether to ask the batch system for a listing of the jobs.
//!
//! This module performs no IO. The caller saves the pool, and then runs the commands.

use muster_proto::wire::WaitingTasks;

use crate::refusal::ProposedJob;
use crate::{BatchSystem, Definition, Desired, Job, JobChange, JobRequest, JobState, Pool, WallMs};

/// The batch system commands that the caller should run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolPlan {
    /// Numbers of the jobs to submit. They are already in the pool, which must be saved before they
    /// are submitted.
    pub submit: Vec<u64>,
    /// Jobs to cancel gracefully.
    pub cancel: Vec<u64>,
    /// Jobs to kill, because they have outlasted the grace period.
    pub kill: Vec<u64>,
    /// Whether to ask for the list of jobs.
    pub list: bool,
}

impl Pool {
    /// Decides what to do now. `waiting` lists the waiting tasks in scheduling order. The caller
    /// has already subtracted the tasks for which other pools are starting workers.
    pub fn plan(
        &mut self,
        now: WallMs,
        definition: &Definition,
        waiting: &[WaitingTasks],
    ) -> PoolPlan {
        self.reset_if_resumed(definition.resumed);
        self.record_idle_workers(now, definition, waiting);
        // Keep the first reason why the pool cannot serve some tasks, to show it to the user.
        let mut misfits = waiting
            .iter()
            .filter(|tasks| tasks.count > 0)
            .filter_map(|tasks| self.propose(now, definition, tasks).err());
        self.misfit = misfits.next().unwrap_or_default();
        let queued_max = self.queued_jobs_max(now, definition, waiting);
        let mut waiting = waiting.to_vec();
        let unneeded = self.subtract_covered_tasks(now, definition, &mut waiting);
        let mut plan = PoolPlan::default();
        for (number, job) in &mut self.jobs {
            job.unneeded_ms = unneeded.contains(number).then(|| job.unneeded_ms.unwrap_or(now));
        }
        // Tasks whose jobs do not start keep the jobs that they have, but get further jobs last.
        waiting.sort_by_cached_key(|tasks| self.is_stalled(now, definition, tasks));
        self.retire_jobs(now, definition, &waiting);
        self.cancel_jobs(now, definition, &mut plan);
        // Submit nothing during the back-off (`hold`) that follows a refused submission, or if the
        // site's budget is spent.
        if definition.desired == Desired::Running && !self.hold.is_blocking(now) && !self.is_spent {
            self.submit_jobs(now, definition, waiting, queued_max, &mut plan);
        }
        plan.list = self.is_list_due(now, definition);
        if plan.list {
            self.asked_ms = now;
        }
        plan
    }

    fn cancel_jobs(&mut self, now: WallMs, definition: &Definition, plan: &mut PoolPlan) {
        let mut jobs_above_minimum = self.jobs.len().saturating_sub(definition.min_jobs());
        // A job is *late* if it has been queued for longer than `queue_time_ms`. A late job makes
        // the pool back off, unless a connected worker shows that the batch system works.
        let has_workers = self.jobs.values().any(|job| job.connected_ms.is_some());
        let mut late_reason = None;
        // Go from newest to oldest, so that the jobs that have queued longest are the ones kept.
        for (number, job) in self.jobs.iter_mut().rev() {
            let is_surplus = job.is_queued() && job.is_surplus(now);
            let is_late = job.queued_for_ms(now) > Some(definition.queue_time_ms);
            let should_cancel = match definition.desired {
                Desired::Removed => true,
                Desired::RemovedWithoutJobs => false,
                // The site's budget is used up, so cancel queued jobs and connected jobs that are
                // idle.
                Desired::Paused | Desired::Running if self.is_spent => {
                    job.is_queued() || job.connected_ms.and(job.live.idle_since_ms).is_some()
                }
                Desired::Paused => job.is_queued() || job.is_drained(now),
                Desired::Running => {
                    is_late
                        || job.is_drained(now)
                        || job.is_useless(now, definition)
                        || is_surplus && jobs_above_minimum > 0 && !job.stays_when_idle
                }
            };
            // Cancel only if a listing has confirmed that the id still belongs to this job. For SSH
            // and local pools, the cancel command checks that itself.
            let is_id_confirmed = job.live.is_listed || job.host.is_some() && job.id.is_some();
            if !should_cancel || !is_id_confirmed {
                continue;
            }
            if job.cancelled_ms.is_none()
                && definition.desired == Desired::Running
                && !job.is_queued()
                && !job.has_connected
                && job.live.retired_ms.is_none()
                && job.failure.is_empty()
            {
                "its worker did not connect in time".clone_into(&mut job.failure);
            }
            match job.cancelled_ms {
                None => plan.cancel.push(*number),
                Some(at) if now.saturating_sub(at) >= CANCEL_GRACE_MS => plan.kill.push(*number),
                Some(_) => continue,
            }
            jobs_above_minimum = jobs_above_minimum.saturating_sub(1);
            if is_late && job.cancelled_ms.is_none() && definition.desired == Desired::Running {
                late_reason = Some(job.reason.clone());
            }
            job.cancelled_ms = Some(now);
        }
        if let Some(reason) = late_reason.filter(|_| !has_workers) {
            self.hold.record_refusal(now, &format!("jobs did not start in time: {reason}"));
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
        // Submit nothing while an earlier submission's result is unknown, because the new job could
        // duplicate it.
        let is_ssh_or_local = definition.system.hosts().is_some();
        if !is_ssh_or_local && self.jobs.values().any(|job| job.id.is_none())
            || self.awaits_time_limit(now, definition)
        {
            return;
        }
        // Add jobs for each group of tasks until the group is covered, a limit is reached, or a new
        // job would take no task.
        for index in 0..waiting.len() {
            while waiting[index].count > 0
                && self.can_submit(now, definition, Some(&waiting[index]), queued_max)
                && let largest_tasks =
                    self.largest_in_size_class(now, definition, &waiting[index], &waiting)
                && let Some(mut job) = self.job_for(now, definition, &largest_tasks)
                && self.has_room(now, definition, &job.request())
                && self.subtract_runnable_tasks(
                    now,
                    definition,
                    &job,
                    definition.workers_of(&job),
                    &mut waiting[index..],
                ) > 0
            {
                job.size_class = Some(waiting[index].size().step());
                plan.submit.push(self.add_job(now, definition, job));
            }
            if self.is_gathering_nodes(now, definition, &waiting[index]) {
                return;
            }
        }
        let smallest = ProposedJob {
            request: JobRequest::smallest(definition),
            hosts: definition.system.hosts(),
            is_guess: false,
        };
        while self.is_below_minimum(definition)
            && self.can_submit(now, definition, None, queued_max)
            && self.has_room(now, definition, &smallest.request)
            && let Some(job) = self.place_job(now, definition, &smallest)
        {
            plan.submit.push(self.add_job(now, definition, job));
        }
    }

    /// Returns whether `tasks` have no job, because too few of the pool's nodes are free. Later tasks
    /// must not take each node that becomes free.
    fn is_gathering_nodes(
        &self,
        now: WallMs,
        definition: &Definition,
        tasks: &WaitingTasks,
    ) -> bool {
        tasks.count > 0
            && self
                .propose(now, definition, tasks)
                .is_ok_and(|proposal| !self.has_room(now, definition, &proposal.request))
            && self.jobs.values().all(|job| self.capacity(now, definition, job, tasks) == 0)
    }

    /// Returns whether one more job may be submitted, for `tasks` or for the pool's minimum.
    fn can_submit(
        &self,
        now: WallMs,
        definition: &Definition,
        tasks: Option<&WaitingTasks>,
        queued_max: usize,
    ) -> bool {
        let is_for_larger =
            |job| tasks.is_some_and(|tasks| self.is_queued_for_larger(now, definition, job, tasks));
        let queued =
            self.jobs.values().filter(|job| job.is_queued() && !is_for_larger(job)).count();
        // After a back-off ends, submit a single job as a probe. Further jobs wait until a worker
        // has connected.
        let is_probe = |job: &Job| {
            self.hold.is_probing() && !job.has_connected && job.submitted_ms >= self.hold.until_ms
        };
        // Stop submitting if no worker can reach the foreman, because new workers would fail too.
        let failed_to_connect = self.jobs.values().filter(|job| !job.connect_error.is_empty());
        let is_foreman_unreachable = failed_to_connect.count() >= CONNECT_FAILURES_MAX
            && self.jobs.values().all(|job| job.connected_ms.is_none());
        self.jobs.len() < self.jobs_max(now, definition)
            && !is_foreman_unreachable
            && queued < queued_max
            && !self.jobs.values().any(is_probe)
    }

    fn is_below_minimum(&self, definition: &Definition) -> bool {
        self.jobs.values().filter(|job| job.stays_when_idle).count() < definition.min_jobs()
    }

    /// Returns a new job whose worker can run `tasks`. If the worker's size is only a guess,
    /// returns `None` while another job with the same request is still starting.
    fn job_for(&self, now: WallMs, definition: &Definition, tasks: &WaitingTasks) -> Option<Job> {
        let proposal = self.propose(now, definition, tasks).ok()?;
        // Whether a job has the same request, and its worker's real size is not known yet.
        let is_unconfirmed = |job: &Job| {
            let is_new = job.connected_ms.map_or(!job.has_connected, |since| {
                job.needs_sample && now.saturating_sub(since) < SETTLE_MS
            });
            is_new && job.request() == proposal.request
        };
        // Wait for the first job to confirm the guess, because a wrong guess would waste every
        // further job.
        if proposal.is_guess && self.jobs.values().any(is_unconfirmed) {
            return None;
        }
        let mut job = self.place_job(now, definition, &proposal)?;
        job.excluded.clone_from(&tasks.excluded);
        Some(job)
    }

    fn add_job(&mut self, now: WallMs, definition: &Definition, mut job: Job) -> u64 {
        job.account_people.clone_from(&definition.account_people);
        job.protection.clone_from(&definition.protection);
        job.stays_when_idle = job.owned_nodes == 0 && self.is_below_minimum(definition);
        job.needs_sample = true;
        // `last` is the highest job number so far.
        self.last += 1;
        self.jobs.insert(self.last, job);
        self.record_event(now, self.last, JobChange::Submitted);
        self.last
    }

    /// Creates a job from `proposal`. An SSH or local pool puts it on the host with the fewest
    /// workers, or returns `None` if no host is free.
    fn place_job(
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
        let workers_per_host_max = match definition.cores_milli {
            // Without a core count, one worker takes the whole host.
            None => 1,
            Some(_) => usize::MAX,
        };
        let hosts = hosts.iter().copied().filter(|host| {
            let avoided = self.avoided_hosts.get(*host);
            // `drained_hosts` lists the hosts on which no worker should start.
            let is_barred = self.any_name_matches_host(&self.drained_hosts, host);
            !is_barred
                && avoided.is_none_or(|until| *until <= now)
                && workers_on(host) < workers_per_host_max
        });
        let chosen = hosts.min_by_key(|host| workers_on(host))?;
        Some(Job::new(now, proposal.request, Some(chosen.to_owned())))
    }

    fn is_list_due(&self, now: WallMs, definition: &Definition) -> bool {
        let default_interval = definition.system.list_interval_ms();
        // List more often while a job's state is uncertain. Do the same if a job is due for
        // cancellation, because a listing must show the job first.
        let is_uncertain = self.jobs.values().any(|job| {
            job.id.is_none()
                || job.missing > 0
                || job.cancelled_ms.is_some()
                || !job.live.is_listed
                    && (self.is_spent || job.is_drained(now) || job.is_surplus(now))
                || job.is_useless(now, definition)
        });
        let is_being_removed = definition.desired == Desired::Removed;
        // Where listings are cheap, one more replaces the reason for which a job has waited.
        let is_outdated =
            |since| since >= self.asked_ms && default_interval <= FAST_LIST_INTERVAL_MS;
        let is_waiting = self.jobs.values().any(|job| job.connected_ms.is_none_or(is_outdated));
        let interval =
            match (is_uncertain || is_being_removed || self.awaits_end_cause(now), is_waiting) {
                (true, _) => default_interval.min(FAST_LIST_INTERVAL_MS),
                (false, true) => default_interval,
                (false, false) => SLOW_LIST_INTERVAL_MS,
            };
        // `asked_ms` is the time of the last listing, or 0 to force one.
        let needs_listing = !self.jobs.is_empty() || is_being_removed || self.asked_ms == 0;
        // Do not list in a round that submits a job, because the job might not show up yet.
        let is_submitting = self.jobs.values().any(|job| {
            job.state == JobState::Submitting && job.submitted_ms == now && job.reason.is_empty()
        });
        needs_listing && !is_submitting && now >= self.asked_ms + interval
    }
}

impl Definition {
    pub(crate) fn max_jobs(&self) -> usize {
        (self.max_workers / self.workers_per_job()) as usize
    }

    pub(crate) fn min_jobs(&self) -> usize {
        self.min_workers.div_ceil(self.workers_per_job()) as usize
    }
}

impl Job {
    /// Returns whether this job has been unneeded for `SURPLUS_AFTER_MS`. Without this delay, the
    /// job would lose its place in the queue in a short gap between two batches of tasks.
    pub(crate) fn is_surplus(&self, now: WallMs) -> bool {
        self.unneeded_ms.is_some_and(|since| now.saturating_sub(since) >= SURPLUS_AFTER_MS)
    }

    /// Returns whether this job will run no more tasks but will not exit by itself.
    fn is_useless(&self, now: WallMs, definition: &Definition) -> bool {
        let idle_ms = self.live.idle_since_ms.map(|since| now.saturating_sub(since));
        if self.connected_ms.is_some() {
            // The workers of a multi-node job do not exit when idle, so the pool cancels the job
            // once all its workers are idle.
            return definition.launches_workers(self)
                && !self.stays_when_idle
                && idle_ms >= Some(definition.idle_ms);
        }
        // A job without a connected worker is useless in two cases: it has failed while queued or
        // connecting, or it is an EC2 instance that should have connected or shut down by now.
        let is_instance = matches!(definition.system, BatchSystem::Ec2(_));
        (self.is_queued() || !self.connect_error.is_empty()) && !self.failure.is_empty()
            || is_instance && idle_ms >= Some(definition.parent_timeout_ms() + INSTANCE_START_MS)
    }
}

/// How long an EC2 instance may take to connect its worker.
pub(crate) const INSTANCE_START_MS: u64 = 30 * 60_000;
/// The time that a new worker needs to receive its tasks. Until then, the tasks count as waiting
/// and the worker as pending.
pub(crate) const SETTLE_MS: u64 = 5_000;
/// Submission stops once this many jobs cannot reach the foreman. A single failure may just be a
/// bad node.
const CONNECT_FAILURES_MAX: usize = 2;
/// How long an unused job is kept after no task needs it any more.
pub(crate) const SURPLUS_AFTER_MS: u64 = 20_000;
/// How long a cancelled job may take to exit before it is killed.
const CANCEL_GRACE_MS: u64 = 60_000;
/// Interval between listings while a job's state is uncertain.
const FAST_LIST_INTERVAL_MS: u64 = 5_000;
/// Interval between listings while every job has a connected worker.
const SLOW_LIST_INTERVAL_MS: u64 = 60_000;
