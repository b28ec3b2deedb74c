//! The state of a pool, and how the batch system's replies update it.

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

/// The state of a pool, which is also its stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pool {
    /// Jobs that may exist, by the number in their names.
    pub jobs: BTreeMap<u64, Job>,
    /// The last jobs that have ended, oldest first.
    pub ended: VecDeque<EndedJob>,
    /// What the time of all ended jobs was used for.
    #[serde(alias = "ended_hours")]
    pub ended_time: JobTime,
    /// The core time and GPU time that all jobs have had so far.
    #[serde(default)]
    pub paid: muster_proto::usage::Usage,
    /// Whether the site's budget is spent. Only the jobs with running tasks stay.
    #[serde(skip)]
    pub is_spent: bool,
    /// Why no jobs are submitted at present, if so.
    pub hold: SubmitBackoff,
    /// Hosts on which no worker is to start. Only pools that choose hosts can heed them.
    pub drained_hosts: BTreeSet<String>,
    /// The name of the host that keeps the pool, which is `localhost` among its hosts.
    #[serde(skip)]
    pub own_host: String,
    /// The reason why the batch system could not be asked the last time, if so.
    #[serde(alias = "silence")]
    pub list_error: String,
    /// Why it starts no worker for some waiting tasks; empty if it starts some for all.
    pub misfit: String,
    /// Why the last job has failed to start; empty once a worker has connected.
    pub last_failure: String,
    /// A prolog failure despite which the latest worker started.
    pub warning: String,
    /// The warning that a job has got nodes without a worker.
    pub unused_nodes: String,
    /// The number of jobs beyond which the batch system has refused one.
    pub(crate) ceiling: Option<Ceiling>,
    /// Host exclusion lists that jobs have failed to satisfy.
    pub(crate) unserved: Vec<UnservedExclusion>,
    /// Why jobs have lately ended.
    #[serde(skip)]
    pub(crate) ends: JobEnds,
    /// The back-off of each rejected request. Jobs with other requests are still submitted.
    pub(crate) request_holds: Vec<(JobRequest, SubmitBackoff)>,
    /// What workers have offered, oldest first.
    pub(crate) samples: Vec<Sample>,
    /// The proof that jobs work. It is dropped when a job fails to start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) working_job: Option<WorkingJob>,
    /// The highest job number used so far.
    pub(crate) last: u64,
    /// The time since which tasks have waited although the pool has had a worker.
    #[serde(skip)]
    pub(crate) growing_since_ms: Option<WallMs>,
    /// One-core tasks that a worker has run side by side.
    pub(crate) worker_slots: u32,
    /// When jobs were last listed; 0 forces a listing.
    pub(crate) asked_ms: WallMs,
    /// Whether the last list had none of its jobs.
    pub(crate) is_empty: bool,
    /// Jobs in a row that ended before their workers connected.
    failed_starts: u32,
    /// Hosts on which a worker failed to start, and until when each is avoided.
    pub(crate) avoided_hosts: BTreeMap<String, WallMs>,
    /// What has happened and is not in the event log yet.
    #[serde(skip)]
    pub(crate) events: Vec<JobEvent>,
}

/// The load of a connected worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerUse {
    /// The number of single-core tasks that the worker can run at once.
    pub slots: u32,
    /// The number of tasks leased to the worker.
    pub tasks: u32,
}

/// A batch system's number of a job.
pub type JobNumber = String;

/// The identity of a job in its batch system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobId {
    pub number: JobNumber,
    /// The cluster that has given the number, if the system has named one.
    pub cluster: Option<String>,
}

impl From<JobNumber> for JobId {
    fn from(number: JobNumber) -> JobId {
        JobId {
            number,
            cluster: None,
        }
    }
}

impl Pool {
    /// Records that the pool's keeper has restarted, so the next job list may contain unknown jobs.
    pub fn restart(&mut self) {
        self.asked_ms = 0;
        self.jobs
            .values_mut()
            .for_each(|job| job.live = LiveJob::default());
    }

    /// Forgets refusals and learned limits if the user has resumed the pool since.
    pub(crate) fn reset_if_resumed(&mut self, resumed: u32) {
        if self.hold.reset_if_resumed(resumed) {
            self.request_holds.clear();
            self.ceiling = None;
            self.unserved.clear();
            self.samples.clear();
            self.avoided_hosts.clear();
            self.last_failure.clear();
            self.failed_starts = 0;
            // Workers that cannot connect keep the address that the user may have corrected.
            for job in self
                .jobs
                .values_mut()
                .filter(|job| !job.connect_error.is_empty())
            {
                job.failure.clone_from(&job.connect_error);
            }
        }
    }

    /// Notes why a job has not started its worker, as its output says.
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

    /// Notes which workers are connected, by their names.
    pub fn observe(
        &mut self,
        now: WallMs,
        definition: &Definition,
        workers: &BTreeMap<String, WorkerUse>,
    ) {
        self.ends.expire(now);
        let (mut changes, mut lost) = (Vec::new(), Vec::new());
        for (number, job) in &mut self.jobs {
            let worker = job.observe_workers(now, &definition.job_name(*number), workers);
            let busy = worker
                .map(|worker| u64::from(worker.tasks) * 1_000 / u64::from(worker.slots.max(1)));
            job.account(now, busy);
            let slots = worker.map(|worker| worker.slots);
            self.paid = self
                .paid
                .plus(job.take_paid(now, definition.workers_per_job(), slots));
            let was_connected = job.connected_ms.is_some();
            let Some(worker) = worker else {
                let since = job.connected_ms.take();
                if now < job.live.active_ms + LEAVING_MS {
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
            job.live.is_unused = worker.tasks == 0 && (job.live.is_unused || !job.has_connected);
            if worker.tasks > 0 {
                job.live.busy_ms = now;
            }
            if !was_connected || worker.tasks > 0 {
                job.live.active_ms = now;
            }
            if !job.has_connected {
                self.working_job = Some(WorkingJob::of(job));
                self.failed_starts = 0;
                self.hold.succeed();
                self.request_holds
                    .retain(|(request, _)| *request != job.request());
                self.last_failure.clear();
                job.failure.clear();
            }
            job.has_connected = true;
            job.connected_ms.get_or_insert(now);
            job.state = JobState::Running;
            job.missing = 0;
            if job.shape.cores_milli == 0 {
                self.worker_slots = worker.slots / job.workers.max(1);
            }
        }
        for (number, job, life_ms) in lost {
            let end = LostJob {
                job: &job,
                at_ms: now,
                life_ms: Some(life_ms),
            };
            self.inquire(definition, number, end);
        }
        for (number, change) in changes {
            if change == JobChange::Connected {
                // Some sites limit the jobs that wait.
                self.retry_ceiling();
            }
            self.note(now, number, change);
        }
    }

    /// Records the result of a submission: the job's id or an error. The job may exist even after
    /// an error.
    pub fn submitted(&mut self, number: u64, answer: Result<JobId, String>) {
        let Some(job) = self.jobs.get_mut(&number) else {
            return;
        };
        match answer {
            Ok(id) => {
                (job.id, job.cluster) = (Some(id.number), id.cluster);
                job.live.has_fresh_number = true;
                if job.state == JobState::Submitting {
                    // A host has no queue.
                    job.state = match job.host {
                        Some(_) => JobState::Running,
                        None => JobState::Waiting,
                    };
                }
            }
            // The next listing shows whether the job exists.
            Err(text) => job.reason = text,
        }
        self.check_ceiling();
    }

    /// Notes that a trial submission was refused: no job is there.
    pub fn refused(&mut self, now: WallMs, definition: &Definition, number: u64, reason: &str) {
        let change = JobChange::Refused {
            reason: reason.to_owned(),
        };
        self.note(now, number, change);
        let Some(job) = self.jobs.remove(&number) else {
            return;
        };
        if let Some(host) = job.host.clone() {
            // Avoid only this host, because other hosts may work.
            self.last_failure = format!("{host}: {reason}");
            self.avoided_hosts.insert(host, now + AVOIDED_MS);
        } else if self.note_ceiling(now, definition, &job, reason) {
            // The pool keeps its other jobs, and replaces them as they end.
        } else if BatchSystem::is_job_limit(reason) {
            // This is temporary, because the user's other jobs will end.
            if !self.hold.is_on(now) {
                self.hold.postpone(now, reason);
            }
        } else if !job.excluded.is_empty() && job.time_limit_ms.is_none() {
            self.note_refused_exclusion(now, &job, reason);
        } else if !self.hold_request(now, definition, job.request(), reason) {
            self.hold.refuse(now, reason);
        }
    }

    /// Backs off from a request that is larger than the smallest, so that it blocks no other tasks.
    /// Returns `false` if the whole pool has to back off.
    fn hold_request(
        &mut self,
        now: WallMs,
        definition: &Definition,
        request: JobRequest,
        reason: &str,
    ) -> bool {
        let is_new = self.request_holds.iter().all(|(held, _)| *held != request);
        if let Some(limit_ms) = request.time_limit_ms.filter(|_| is_new) {
            // This rejection implies the rejections of longer jobs.
            self.request_holds.retain(|(held, _)| {
                held.shape != request.shape || held.time_limit_ms < Some(limit_ms)
            });
        }
        if is_new
            && self.request_holds.len() < REQUEST_HOLDS_MAX
            && request != JobRequest::smallest(definition)
        {
            self.request_holds.push((request, SubmitBackoff::default()));
        }
        let held = self
            .request_holds
            .iter_mut()
            .find(|(held, _)| *held == request);
        held.map(|(_, hold)| {
            // Jobs that were submitted together are refused together.
            if !hold.is_on(now) {
                hold.refuse(now, reason);
            }
        })
        .is_some()
    }

    /// Whether this pool equals `other`, ignoring the accounting of job time, which is derived from
    /// the rest.
    pub fn is_like(&self, other: &Pool) -> bool {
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
        job.account(now, None);
        if !reason.is_empty() {
            job.reason = reason;
        }
        self.retry_ceiling();
        if job.has_connected {
            self.ends.note_last_state(number, &job);
        } else {
            // Its worker may have come and gone between two looks.
            let end = LostJob {
                job: &job,
                at_ms: now,
                life_ms: None,
            };
            self.inquire(definition, number, end);
            if job.failure.is_empty() {
                job.failure.clone_from(&job.connect_error);
            }
        }
        let has_failed =
            !job.failure.is_empty() || !job.was_unobserved && job.cancelled_ms.is_none();
        let is_too_large = job.is_queued() && job.cancelled_ms.is_some();
        if !job.has_connected
            && has_failed
            && !(is_too_large && self.hold_request(now, definition, job.request(), &job.failure))
        {
            self.count_failed_start(now, &job);
        }
        let change = JobChange::Ended {
            reason: job.reason.clone(),
            time: job.time,
        };
        self.note(now, number, change);
        self.ended.push_back(EndedJob {
            number,
            job,
            ended_ms: now,
        });
        if self.ended.len() > ENDED_MAX {
            self.ended.pop_front();
        }
    }

    /// Backs off after several jobs in a row have ended without a worker, and then after each.
    fn count_failed_start(&mut self, now: WallMs, job: &Job) {
        if let Some(host) = &job.host {
            self.avoided_hosts.insert(host.clone(), now + AVOIDED_MS);
        }
        if !job.failure.is_empty() {
            self.last_failure.clone_from(&job.failure);
        }
        self.working_job = None;
        self.failed_starts += 1;
        let is_due = if self.hold.is_probing() {
            job.submitted_ms >= self.hold.until_ms
        } else {
            self.failed_starts >= FAILED_STARTS_MAX
        };
        if is_due {
            let why = if self.last_failure.is_empty() {
                "`muster pool log` shows why"
            } else {
                &self.last_failure
            };
            let reason = format!(
                "{} jobs in a row ended before their workers connected; {why}",
                self.failed_starts
            );
            self.hold.refuse(now, &reason);
        }
    }

    /// Whether the batch system has said that it has no job of this pool.
    pub fn is_gone(&self) -> bool {
        self.jobs.is_empty() && self.is_empty
    }

    /// What the time of all jobs was used for.
    pub fn time(&self) -> JobTime {
        let mut time = self.ended_time;
        self.jobs.values().for_each(|job| time.add(&job.time));
        time
    }
}

impl Job {
    /// Counts the connected workers of the job with this name. Returns their sum, if there is any.
    fn observe_workers(
        &mut self,
        now: WallMs,
        name: &str,
        workers: &BTreeMap<String, WorkerUse>,
    ) -> Option<WorkerUse> {
        // `/` sorts right after `.`, so this range covers all names with the prefix `NAME.`.
        let of_nodes = workers
            .range(format!("{name}.")..format!("{name}/"))
            .map(|(_, worker)| worker);
        let mut sum = WorkerUse { slots: 0, tasks: 0 };
        (self.workers, self.live.idle_workers) = (0, 0);
        for worker in of_nodes.chain(workers.get(name)) {
            self.workers += 1;
            self.live.idle_workers += u32::from(worker.tasks == 0);
            sum.slots = sum.slots.saturating_add(worker.slots);
            sum.tasks = sum.tasks.saturating_add(worker.tasks);
        }
        self.live.is_half_idle = sum.tasks <= sum.slots / 2;
        let is_new = self.workers > 0 && self.connected_ms.is_none();
        let since = self.live.idle_since_ms.filter(|_| !is_new).unwrap_or(now);
        self.live.idle_since_ms = (sum.tasks == 0 && !self.is_queued()).then_some(since);
        (self.workers > 0).then_some(sum)
    }
}

/// Requests with a back-off of their own. A system that refuses more probably refuses all.
const REQUEST_HOLDS_MAX: usize = 8;
/// The time from the last task of a worker that is told to exit to the end of its link.
const LEAVING_MS: u64 = 15_000;
/// Jobs in a row that may end before their workers connect.
const FAILED_STARTS_MAX: u32 = 3;
/// How long a host is avoided after a worker failed to start there.
const AVOIDED_MS: u64 = 600_000;
