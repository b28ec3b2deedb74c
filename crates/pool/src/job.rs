//! A job of a pool, in which one worker runs on each node.

use muster_proto::Resources;
use muster_proto::Span;
use muster_proto::usage::Usage;
use muster_proto::wire::JobEndCause;
use serde::{Deserialize, Serialize};

use crate::{JobRequest, WallMs};

/// A job that exists, or may exist, in the batch system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The batch system's job id, once known.
    pub id: Option<String>,
    /// The Slurm cluster that issued `id`, unless it is the local cluster.
    #[serde(default)]
    pub cluster: Option<String>,
    /// The job's name in the last listing. The batch system may rename jobs.
    #[serde(default)]
    pub listed_name: Option<String>,
    /// The job's host, if the pool chooses hosts.
    pub host: Option<String>,
    /// The requested resources. 0 means not requested.
    pub shape: Resources,
    /// The requested time limit, if the pool defines none.
    #[serde(default)]
    pub time_limit_ms: Option<u64>,
    pub state: JobState,
    /// The batch system's explanation of the job's state.
    pub reason: String,
    pub submitted_ms: WallMs,
    /// When the worker connected; `None` while it is disconnected.
    pub connected_ms: Option<WallMs>,
    /// Whether its worker was connected at any time.
    pub has_connected: bool,
    /// Whether its worker may have come and gone while the foreman did not answer.
    #[serde(default)]
    pub was_unobserved: bool,
    /// The number of consecutive listings that omitted the job.
    pub missing: u32,
    /// Since when no waiting task has needed the job.
    pub unneeded_ms: Option<WallMs>,
    /// When the job was last cancelled.
    pub cancelled_ms: Option<WallMs>,
    /// How the job's time was spent.
    #[serde(alias = "hours")]
    pub time: JobTime,
    /// Whether the worker stays even when idle. The pool keeps enough of these jobs to provide
    /// `min_workers`.
    #[serde(default, rename = "is_lasting")]
    pub stays_when_idle: bool,
    /// The number of its connected workers.
    #[serde(default)]
    pub workers: u32,
    /// Why the job cannot start its worker; empty if no failure is known.
    #[serde(default)]
    pub failure: String,
    /// Why its worker does not reach the foreman, as the job's output says; empty otherwise.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub connect_error: String,
    /// The hosts that its tasks exclude.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub excluded: Vec<String>,
    /// Why the batch system last ended the job, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_cause: Option<JobEndCause>,
    /// Whether the pool has yet to learn the limits of its worker.
    #[serde(default)]
    pub(crate) needs_sample: bool,
    /// The time up to which the job is included in its pool's `paid`.
    #[serde(default)]
    pub(crate) paid_until_ms: WallMs,
    /// The part of its pool's `paid` that the job's current run has cost.
    #[serde(default)]
    pub(crate) paid: Usage,
    /// The cores that the batch system lists for the job, which may exceed the request.
    #[serde(default)]
    pub(crate) granted_cores: u32,
    #[serde(skip)]
    pub(crate) live: LiveJob,
}

/// Job state that is not persisted, and is learned again after a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LiveJob {
    /// Whether this process obtained the job id itself. A stored id may have been reused for
    /// another job.
    pub has_fresh_number: bool,
    /// Whether the last list had the job.
    pub is_listed: bool,
    /// The number of connected workers without a task.
    pub idle_workers: u32,
    /// Whether the job's workers have at most one task for every two cores.
    pub is_half_idle: bool,
    /// Since when the job has been running without a task.
    pub idle_since_ms: Option<WallMs>,
    /// Since when the job has been idle while fitting tasks with host exclusions wait.
    pub passed_over_ms: Option<WallMs>,
    /// The last time at which its workers had tasks, or were new.
    pub active_ms: WallMs,
    /// When the job's workers last had tasks.
    pub busy_ms: WallMs,
    /// Whether its workers have had no task since they first connected.
    pub is_unused: bool,
    /// The time since which its workers should get no more tasks.
    pub retired_ms: Option<WallMs>,
}

/// The stage of a job's life cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// The submission is in progress, or its result is unknown.
    Submitting,
    /// Queued in the batch system.
    Waiting,
    /// Started by the batch system or on a host.
    Running,
}

/// A job that has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedJob {
    /// The number in the job's name.
    pub number: u64,
    /// The job as it was last known.
    pub job: Job,
    /// When the pool noticed the end.
    pub ended_ms: WallMs,
}

/// A breakdown of job time in milliseconds. The other fields add up to `total`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTime {
    /// From the submission to the end.
    pub total: u64,
    /// In the queue.
    pub queued: u64,
    /// Running tasks, prorated for a partly used worker.
    pub used: u64,
    /// With a connected worker without tasks.
    pub idle: u64,
    /// Started, without a connected worker.
    pub lost: u64,
}

impl JobTime {
    pub fn add(&mut self, other: &JobTime) {
        self.total += other.total;
        self.queued += other.queued;
        self.used += other.used;
        self.idle += other.idle;
        self.lost += other.lost;
    }

    pub(crate) fn subtract(&mut self, other: &JobTime) {
        self.total -= other.total;
        self.queued -= other.queued;
        self.used -= other.used;
        self.idle -= other.idle;
        self.lost -= other.lost;
    }
}

impl Job {
    /// A job that is about to be submitted.
    pub fn new(now: WallMs, request: JobRequest, host: Option<String>) -> Job {
        Job {
            id: None,
            host,
            cluster: None,
            listed_name: None,
            shape: request.shape,
            time_limit_ms: request.time_limit_ms,
            state: JobState::Submitting,
            reason: String::new(),
            submitted_ms: now,
            connected_ms: None,
            has_connected: false,
            was_unobserved: false,
            missing: 0,
            unneeded_ms: None,
            cancelled_ms: None,
            time: JobTime::default(),
            stays_when_idle: false,
            workers: 0,
            failure: String::new(),
            connect_error: String::new(),
            excluded: Vec::new(),
            end_cause: None,
            needs_sample: false,
            paid_until_ms: now,
            paid: Usage::default(),
            granted_cores: 0,
            live: LiveJob::default(),
        }
    }

    /// Returns the resources and time that the job requested.
    pub fn request(&self) -> JobRequest {
        JobRequest {
            shape: self.shape,
            time_limit_ms: self.time_limit_ms,
        }
    }

    /// Returns the number of the job's connected workers. Earlier releases have not stored it.
    pub fn connected_workers(&self) -> u32 {
        self.connected_ms.map_or(0, |_| self.workers.max(1))
    }

    /// Whether the job is not known to be running.
    pub fn is_queued(&self) -> bool {
        self.state != JobState::Running
    }

    /// Accounts for the time up to `now`. `busy` is the worker's utilisation in thousandths, or
    /// `None` if it is disconnected.
    pub(crate) fn account(&mut self, now: WallMs, busy: Option<u64>) {
        let known = self.submitted_ms + self.time.total;
        let span = now.saturating_sub(known);
        self.time.total += span;
        match busy {
            Some(busy) => {
                let used = span * busy.min(1_000) / 1_000;
                self.time.used += used;
                self.time.idle += span - used;
            }
            None if self.is_queued() => self.time.queued += span,
            None => self.time.lost += span,
        }
    }

    /// Returns what the job has cost since the last call. `slots` is the sum of its connected workers' slots.
    ///
    /// The batch system lists a job for a while after its workers have left. That time is charged only if
    /// the workers return.
    pub(crate) fn take_paid(
        &mut self,
        now: WallMs,
        workers_per_job: u32,
        slots: Option<u32>,
    ) -> Usage {
        if slots.is_none()
            && !self.is_queued()
            && (self.has_connected || self.missing > 0 || self.granted_cores > 0)
        {
            return Usage::default();
        }
        let since = std::mem::replace(&mut self.paid_until_ms, now)
            .max(self.submitted_ms + self.time.queued);
        if slots.is_none() && self.is_queued() {
            return Usage::default();
        }
        let cores_milli = self.shape.cores_milli.saturating_mul(workers_per_job).max(
            slots
                .unwrap_or(1)
                .max(self.granted_cores)
                .saturating_mul(1_000),
        );
        let gpus = self.shape.gpus.saturating_mul(workers_per_job);
        let cost = Usage::of(
            Span::millis(now.saturating_sub(since)),
            cores_milli,
            gpus.saturating_mul(1_000),
        );
        self.paid = self.paid.plus(cost);
        cost
    }

    /// Returns what the batch system has counted beyond [`Job::take_paid`], for example during a prolog.
    pub(crate) fn take_unpaid(
        &mut self,
        now: WallMs,
        workers_per_job: u32,
        cores: u32,
        run_time: Span,
    ) -> Usage {
        let gpus = self.shape.gpus.saturating_mul(workers_per_job);
        if run_time == Span::ZERO && self.connected_ms.is_none() {
            // The run time of a requeued job starts again.
            self.paid = Usage::default();
        }
        let total = Usage::of(
            run_time,
            cores.saturating_mul(1_000),
            gpus.saturating_mul(1_000),
        );
        let unpaid = Usage {
            core_time: total.core_time - self.paid.core_time,
            gpu_time: total.gpu_time - self.paid.gpu_time,
            ..Usage::default()
        };
        self.paid_until_ms =
            now.min(self.paid_until_ms + unpaid.core_time.0 / 1_000 / u64::from(cores.max(1)));
        (self.paid, self.granted_cores) = (self.paid.plus(unpaid), cores);
        unpaid
    }

    /// Returns how long the job has been queued since its submission or its last run.
    pub fn pending_ms(&self, now: WallMs) -> Option<u64> {
        Some(
            self.waits_ms(now)?
                .min(now.saturating_sub(self.live.active_ms)),
        )
    }

    /// Returns how long the job has waited, if it is still queued.
    pub fn waits_ms(&self, now: WallMs) -> Option<u64> {
        self.is_queued()
            .then(|| now.saturating_sub(self.submitted_ms))
    }
}
