//! The state of a pool of batch jobs, and how worker connections and submission results update it.
//!
//! A pool submits jobs that run workers, and follows the jobs through the batch system's job
//! listing. If jobs are refused or fail to start, the pool backs off: it puts submissions on hold,
//! for longer each time.
//!
//! A job's number is unrelated to the id that the batch system assigns.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::ceiling::Ceiling;
use crate::exclusions::UnservedExclusion;
use crate::expected_worker::Sample;
use crate::growth::WorkingJob;
use crate::job::LiveJob;
use crate::job_ends::{JobEnds, LostJob};
use crate::{
    BatchSystem, Definition, ENDED_MAX, EndedJob, Job, JobChange, JobEvent, JobRequest, JobState,
    JobTime, SubmitBackoff, WallMs,
};

/// The state of a pool. This struct is also the on-disk format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pool {
    /// The jobs that exist or may exist, keyed by the number in their names.
    pub jobs: BTreeMap<u64, Job>,
    /// The most recently ended jobs, oldest first.
    pub ended: VecDeque<EndedJob>,
    /// How the time of all ended jobs was spent.
    pub ended_time: JobTime,
    /// Total core time and GPU time allocated to all jobs so far.
    #[serde(default)]
    pub paid: muster_proto::usage::Usage,
    /// Whether the site's budget is used up, in which case only jobs with running tasks are kept.
    #[serde(skip)]
    pub is_spent: bool,
    /// What the other pools leave of the site's limit on jobs, if there is such a limit.
    #[serde(skip)]
    pub site_share: Option<SiteShare>,
    /// The back-off that puts all submissions on hold.
    pub hold: SubmitBackoff,
    /// Hosts on which no worker should start. SSH and local pools skip them when choosing a host.
    pub drained_hosts: BTreeSet<String>,
    /// The real name of `localhost`: the host that manages the pool.
    #[serde(skip)]
    pub own_host: String,
    /// The error from the last job listing, or empty if it succeeded.
    pub list_error: String,
    /// Why the pool cannot serve some of the waiting tasks, or empty if it can serve all.
    pub misfit: String,
    /// Why the last job failed to start. Cleared when a worker connects.
    pub last_failure: String,
    /// An error from the user's prolog script that did not prevent a worker from starting.
    pub warning: String,
    /// A warning that a job was allocated nodes on which no worker runs.
    pub unused_nodes: String,
    /// The *ceiling*: how many jobs the batch system accepts at once, as inferred from refusals.
    pub(crate) ceiling: Option<Ceiling>,
    /// Evidence that the pool cannot serve tasks that exclude certain hosts, for example because
    /// its jobs keep landing on those hosts.
    pub(crate) unserved: Vec<UnservedExclusion>,
    /// The inquiries into why recent jobs ended, and the causes that they found.
    #[serde(skip)]
    pub(crate) ends: JobEnds,
    /// A separate back-off for each refused *request* (a job's resources and time limit). Jobs with
    /// other requests are still submitted.
    pub(crate) request_holds: Vec<(JobRequest, SubmitBackoff)>,
    /// The resources that earlier workers offered, oldest first.
    pub(crate) samples: Vec<Sample>,
    /// The last job whose worker connected, which shows that jobs work. Cleared when a job fails to
    /// start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) working_job: Option<WorkingJob>,
    /// The highest job number used so far.
    pub(crate) last: u64,
    /// Since when tasks have been waiting while jobs are known to work. The longer they wait, the
    /// more jobs the pool may queue. Reset whenever no tasks wait.
    #[serde(skip)]
    pub(crate) growing_since_ms: Option<WallMs>,
    /// How many slots a worker has if its job requests no particular number of cores, as last
    /// observed.
    pub(crate) worker_slots: u32,
    /// When the batch system was last asked for a job listing. 0 forces a new listing.
    pub(crate) asked_ms: WallMs,
    /// Whether the last listing contained none of the pool's jobs.
    pub(crate) is_empty: bool,
    /// Number of consecutive jobs that ended before their workers connected.
    failed_starts: u32,
    /// Hosts on which a worker failed to start, and until when each is avoided.
    pub(crate) avoided_hosts: BTreeMap<String, WallMs>,
    /// Events not yet written to the event log.
    #[serde(skip)]
    pub(crate) events: Vec<JobEvent>,
}

/// The part of a site's limit on jobs that one pool may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SiteShare {
    /// The limit minus all jobs of the other pools. The pool submits no job beyond it.
    pub free: usize,
    /// The limit minus those jobs of the other pools that are not being ended. The pool retires its
    /// jobs beyond it.
    pub kept: usize,
}

/// The load of a connected worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerUse {
    /// The number of single-core tasks that the worker can run at once.
    pub slots: u32,
    /// The number of tasks leased to the worker.
    pub tasks: u32,
}

/// The id that a batch system assigns to a job.
pub type BatchJobId = String;

/// A job id, qualified by its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobId {
    /// The batch system's id, not the number in the job's name.
    pub number: BatchJobId,
    /// The cluster that assigned the id, if the batch system reported one.
    pub cluster: Option<String>,
}

impl From<BatchJobId> for JobId {
    fn from(number: BatchJobId) -> JobId {
        JobId { number, cluster: None }
    }
}

impl Pool {
    /// Resets the non-persistent state after a restart, and forces a listing because unknown jobs
    /// may exist.
    pub fn restart(&mut self) {
        self.asked_ms = 0;
        self.jobs.values_mut().for_each(|job| job.live = LiveJob::default());
    }

    /// Returns whether the pool has planned with `definition` since the user last resumed it.
    pub fn has_noticed_resume(&self, definition: &Definition) -> bool {
        self.hold.resumed == definition.resumed
    }

    /// Forgets refusals and learned limits if the user has resumed the pool since the last call.
    /// `resumed` counts how often the user has done so.
    pub(crate) fn reset_if_resumed(&mut self, resumed: u32) {
        if self.hold.reset_if_resumed(resumed) {
            self.request_holds.clear();
            self.ceiling = None;
            self.unserved.clear();
            self.samples.clear();
            self.avoided_hosts.clear();
            self.last_failure.clear();
            self.failed_starts = 0;
            // Mark jobs that cannot connect as failed so that they are replaced. They would keep
            // using an address that the user may have just corrected.
            for job in self.jobs.values_mut().filter(|job| !job.connect_error.is_empty()) {
                job.failure.clone_from(&job.connect_error);
            }
        }
    }

    /// Records why a job failed to start its worker, as found in its output.
    pub fn explain_failure(&mut self, number: u64, failure: &str) {
        let ended = self
            .ended
            .iter_mut()
            .filter(|ended| ended.number == number)
            .map(|ended| &mut ended.job);
        for job in ended.chain(self.jobs.get_mut(&number)) {
            failure.clone_into(&mut job.failure);
            failure.clone_into(&mut self.last_failure);
        }
    }

    /// Updates the jobs from the currently connected `workers`, which are keyed by name.
    pub fn observe(
        &mut self,
        now: WallMs,
        definition: &Definition,
        workers: &BTreeMap<String, WorkerUse>,
    ) {
        self.ends.expire(now);
        // `lost` collects the jobs that have just lost their workers, so that the pool can find out
        // why. Each entry is `(number, job, connected time in ms)`.
        let mut changes = Vec::new();
        let mut lost = Vec::new();
        for (number, job) in &mut self.jobs {
            let load = job.observe_workers(now, &definition.job_name(*number), workers);
            let utilisation =
                load.map(|load| u64::from(load.tasks) * 1_000 / u64::from(load.slots.max(1)));
            job.record_elapsed(now, utilisation);
            let slots = load.map(|load| load.slots);
            let nodes = definition.nodes_of(&job.request());
            self.paid = self.paid.plus(job.take_new_cost(now, nodes, slots));
            let was_connected = job.connected_ms.is_some();
            let is_deserted = load.is_none() && job.has_connected && !job.is_queued();
            job.live.deserted_ms = is_deserted.then(|| job.live.deserted_ms.unwrap_or(now));
            let Some(load) = load else {
                let since = job.connected_ms.take();
                if now < job.live.active_ms + DISCONNECT_WINDOW_MS {
                    lost.extend(
                        since.map(|since| (*number, job.clone(), now.saturating_sub(since))),
                    );
                }
                changes.extend(was_connected.then_some((*number, JobChange::Disconnected)));
                continue;
            };
            changes.extend((!was_connected).then_some((*number, JobChange::Connected)));
            if !was_connected {
                self.ends.remove(*number);
                job.connect_error.clear();
            }
            job.live.is_unused = load.tasks == 0 && (job.live.is_unused || !job.has_connected);
            if load.tasks > 0 {
                job.live.busy_ms = now;
            }
            if !was_connected || load.tasks > 0 {
                job.live.active_ms = now;
            }
            // The job's first connection shows that jobs work, so forget earlier failures.
            if !job.has_connected {
                self.working_job = Some(WorkingJob::of(job));
                self.failed_starts = 0;
                self.hold.reset();
                self.request_holds.retain(|(request, _)| *request != job.request());
                self.last_failure.clear();
                job.failure.clear();
            }
            job.has_connected = true;
            job.connected_ms.get_or_insert(now);
            job.state = JobState::Running;
            job.missing = 0;
            if job.shape.cores_milli == 0 {
                self.worker_slots = load.slots / job.workers.max(1);
            }
        }
        for (number, job, life_ms) in lost {
            let end = LostJob { job: &job, at_ms: now, life_ms: Some(life_ms) };
            self.open_inquiry(definition, number, end);
        }
        for (number, change) in changes {
            if change == JobChange::Connected {
                // Try another job now that this job has left the queue, because some sites limit
                // only queued jobs.
                self.retry_ceiling();
            }
            self.record_event(now, number, change);
        }
    }

    /// Records the result of a submission: the job's id or an error. The job may exist even after
    /// an error.
    pub fn record_submission(&mut self, number: u64, answer: Result<JobId, String>) {
        let Some(job) = self.jobs.get_mut(&number) else {
            return;
        };
        match answer {
            Ok(id) => {
                (job.id, job.cluster) = (Some(id.number), id.cluster);
                job.live.has_confirmed_id = true;
                if job.state == JobState::Submitting {
                    // A worker on an SSH or local host starts at once, without a queue.
                    job.state = match job.host {
                        Some(_) => JobState::Running,
                        None => JobState::Waiting,
                    };
                }
            }
            // Keep the job, because only the next listing can show whether it exists.
            Err(text) => job.reason = text,
        }
        self.clear_exceeded_ceiling();
    }

    /// Records that a submission was definitely refused. Removes the job and backs off.
    pub fn record_refusal(
        &mut self,
        now: WallMs,
        definition: &Definition,
        number: u64,
        reason: &str,
    ) {
        let change = JobChange::Refused { reason: reason.to_owned() };
        self.record_event(now, number, change);
        let Some(job) = self.jobs.remove(&number) else {
            return;
        };
        if let Some(host) = job.host.clone() {
            // Avoid only this host, because other hosts may work.
            self.last_failure = format!("{host}: {reason}");
            self.avoided_hosts.insert(host, now + HOST_AVOIDANCE_MS);
        } else if self.try_record_ceiling(now, definition, &job, reason) {
            // The pool has reached the batch system's job limit. It keeps its other jobs, and
            // replaces them as they end.
        } else if BatchSystem::is_job_limit(reason) {
            // Only postpone, because the limit frees up as the user's other jobs end.
            if !self.hold.is_blocking(now) {
                self.hold.record_temporary_refusal(now, reason);
            }
        } else if !job.excluded.is_empty() && job.time_limit_ms.is_none() {
            self.record_refused_exclusion(now, &job, reason);
        } else if !self.back_off_request(now, definition, job.request(), reason) {
            self.hold.record_refusal_of(now, &definition.system, reason);
        }
    }

    /// Delays further jobs with this particular `request`, while jobs of other sizes can still be
    /// submitted.
    ///
    /// Returns `false` if the whole pool must back off instead. That happens if even the smallest
    /// request was refused, or if too many different requests were.
    fn back_off_request(
        &mut self,
        now: WallMs,
        definition: &Definition,
        request: JobRequest,
        reason: &str,
    ) -> bool {
        let is_new = self.request_holds.iter().all(|(refused, _)| *refused != request);
        if let Some(limit_ms) = request.time_limit_ms.filter(|_| is_new) {
            // Drop the entries for longer time limits. If this limit is refused, longer limits
            // would be refused too.
            self.request_holds.retain(|(refused, _)| {
                !refused.has_size_of(&request) || refused.time_limit_ms < Some(limit_ms)
            });
        }
        if is_new
            && self.request_holds.len() < REQUEST_HOLDS_MAX
            && request != JobRequest::smallest(definition)
        {
            self.request_holds.push((request, SubmitBackoff::default()));
        }
        let entry = self.request_holds.iter_mut().find(|(refused, _)| *refused == request);
        entry
            .map(|(_, backoff)| {
                // Count only one refusal, because jobs that were submitted together are all refused
                // together.
                if !backoff.is_blocking(now) {
                    backoff.record_refusal_of(now, &definition.system, reason);
                }
            })
            .is_some()
    }

    /// Returns whether this pool equals `other`, ignoring time accounting and other derived state.
    pub fn equals_ignoring_time(&self, other: &Pool) -> bool {
        let without_time = |pool: &Pool| {
            let mut pool = pool.clone();
            (pool.ends, pool.growing_since_ms, pool.paid) = Default::default();
            let jobs = pool.jobs.values_mut();
            jobs.for_each(|job| {
                (job.time, job.live, job.paid_until_ms, job.paid) = Default::default()
            });
            pool
        };
        without_time(self) == without_time(other)
    }

    /// Moves a job to `ended`, and counts a failed start if its worker never connected.
    pub(crate) fn end(
        &mut self,
        now: WallMs,
        definition: &Definition,
        number: u64,
        reason: String,
    ) {
        let Some(mut job) = self.jobs.remove(&number) else {
            return;
        };
        job.record_elapsed(now, None);
        if !reason.is_empty() {
            job.reason = reason;
        }
        self.retry_ceiling();
        if job.has_connected {
            self.ends.note_last_state(number, &job);
        } else {
            // Investigate anyway, because the worker may have connected and left between two polls.
            let end = LostJob { job: &job, at_ms: now, life_ms: None };
            self.open_inquiry(definition, number, end);
            if job.failure.is_empty() {
                job.failure.clone_from(&job.connect_error);
            }
        }
        // If no worker connected, the job has failed even without an error message. There are two
        // exceptions: the pool cancelled the job, or the pool could not observe it because the
        // foreman was unreachable.
        let has_failed =
            !job.failure.is_empty() || !job.was_unobserved && job.cancelled_ms.is_none();
        // A job that the pool had to cancel while it was still queued may have asked for too much.
        // Back off only that request.
        let may_be_too_large = job.is_queued() && job.cancelled_ms.is_some();
        if !job.has_connected
            && has_failed
            && !(may_be_too_large
                && self.back_off_request(now, definition, job.request(), &job.failure))
        {
            self.count_failed_start(now, &job);
        }
        let change = JobChange::Ended { reason: job.reason.clone(), time: job.time };
        self.record_event(now, number, change);
        self.ended.push_back(EndedJob { number, job, ended_ms: now });
        if self.ended.len() > ENDED_MAX {
            self.ended.pop_front();
        }
    }

    /// Counts a job that ended without a worker. Backs off after `FAILED_STARTS_MAX` consecutive
    /// failures, and again after each further failure.
    fn count_failed_start(&mut self, now: WallMs, job: &Job) {
        if let Some(host) = &job.host {
            self.avoided_hosts.insert(host.clone(), now + HOST_AVOIDANCE_MS);
        }
        if !job.failure.is_empty() {
            self.last_failure.clone_from(&job.failure);
        }
        self.working_job = None;
        self.failed_starts += 1;
        // After a back-off, the pool submits one job as a probe, and backs off again if that job
        // fails. Failures of older jobs do not trigger another back-off.
        let should_back_off = if self.hold.is_probing() {
            job.submitted_ms >= self.hold.until_ms
        } else {
            self.failed_starts >= FAILED_STARTS_MAX
        };
        if should_back_off {
            let details = if self.last_failure.is_empty() {
                "`muster pool log` shows why"
            } else {
                &self.last_failure
            };
            let reason = format!(
                "{} jobs in a row ended before their workers connected; {details}",
                self.failed_starts
            );
            self.hold.record_refusal(now, &reason);
        }
    }

    /// Returns whether a listing has confirmed that none of the pool's jobs remain.
    pub fn is_gone(&self) -> bool {
        self.jobs.is_empty() && self.is_empty
    }

    /// Returns how the time of all current and ended jobs was spent.
    pub fn time(&self) -> JobTime {
        let mut time = self.ended_time;
        self.jobs.values().for_each(|job| time.add(&job.time));
        time
    }
}

impl Job {
    /// Counts the connected workers of the job `name`. Returns their combined load, or `None` if
    /// there are none.
    fn observe_workers(
        &mut self,
        now: WallMs,
        name: &str,
        workers: &BTreeMap<String, WorkerUse>,
    ) -> Option<WorkerUse> {
        // The workers of a multi-node job have names that start with `NAME.`. This range covers
        // exactly those names, because `/` sorts right after `.`.
        let node_workers =
            workers.range(format!("{name}.")..format!("{name}/")).map(|(_, worker)| worker);
        let mut sum = WorkerUse { slots: 0, tasks: 0 };
        (self.workers, self.live.idle_workers) = (0, 0);
        for worker in node_workers.chain(workers.get(name)) {
            self.workers += 1;
            self.live.idle_workers += u32::from(worker.tasks == 0);
            sum.slots = sum.slots.saturating_add(worker.slots);
            sum.tasks = sum.tasks.saturating_add(worker.tasks);
        }
        if self.owned_nodes > 0 {
            // One task uses all cores.
            sum.tasks = sum.tasks.min(1) * sum.slots.max(1);
        }
        self.live.is_half_idle = sum.tasks <= sum.slots / 2;
        let is_new = self.workers > 0 && self.connected_ms.is_none();
        let since = self.live.idle_since_ms.filter(|_| !is_new).unwrap_or(now);
        self.live.idle_since_ms = (sum.tasks == 0 && !self.is_queued()).then_some(since);
        (self.workers > 0).then_some(sum)
    }
}

/// Maximum number of requests with their own back-off. A batch system that refuses more is probably
/// refusing everything.
const REQUEST_HOLDS_MAX: usize = 8;
/// The pool investigates a disconnect only if the worker had a task, or had just connected, within
/// this time. It allows for the delay between terminating a worker and its disconnect.
const DISCONNECT_WINDOW_MS: u64 = 15_000;
/// Number of consecutive failed starts after which the pool backs off.
const FAILED_STARTS_MAX: u32 = 3;
/// How long a host is avoided after a worker failed to start there.
const HOST_AVOIDANCE_MS: u64 = 600_000;
