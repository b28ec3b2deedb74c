//! The state of one of a pool's batch jobs, which runs one worker on each of its nodes.
//!
//! Also tracks how the job's time was spent, and its *cost*: the core and GPU time that the user
//! pays for. The pool estimates the cost from its own clock. It also polls the batch system for a
//! listing of its jobs. If the listed run time implies a higher cost, the pool adds the difference.

use muster_proto::Resources;
use muster_proto::Span;
use muster_proto::sizes::Size;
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
    /// The job's host, for SSH and local pools.
    pub host: Option<String>,
    /// The requested resources. 0 means not requested.
    pub shape: Resources,
    /// The number of nodes if one worker owns them all, and otherwise 0.
    #[serde(default)]
    pub owned_nodes: u32,
    /// The requested time limit, if the pool defines none.
    #[serde(default)]
    pub time_limit_ms: Option<u64>,
    pub state: JobState,
    /// The batch system's explanation of the job's state.
    pub reason: String,
    pub submitted_ms: WallMs,
    /// When the worker connected; `None` while it is disconnected.
    pub connected_ms: Option<WallMs>,
    /// Whether the job's worker has ever connected.
    pub has_connected: bool,
    /// Whether the foreman was unreachable for part of the job's life, so that its worker may have
    /// connected and left unnoticed.
    #[serde(default)]
    pub was_unobserved: bool,
    /// The number of consecutive listings that omitted the job.
    pub missing: u32,
    /// When the job stopped being needed by any waiting task.
    pub unneeded_ms: Option<WallMs>,
    /// When the job was last cancelled.
    pub cancelled_ms: Option<WallMs>,
    /// How the job's time was spent.
    pub time: JobTime,
    /// Whether the worker stays even when idle. The pool keeps enough of these jobs to provide
    /// `min_workers`.
    #[serde(default, rename = "is_lasting")]
    pub stays_when_idle: bool,
    /// The [`Definition::protection`](crate::Definition::protection) with which the job was submitted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub protection: Vec<String>,
    /// The [`Definition::account_people`](crate::Definition::account_people) at that time.
    #[serde(default = "crate::definition::only_owner")]
    pub(crate) account_people: Vec<String>,
    /// Number of connected workers.
    #[serde(default)]
    pub workers: u32,
    /// Why the job cannot start its worker; empty if no failure is known.
    #[serde(default)]
    pub failure: String,
    /// The connection error found in the job's output, or an empty string.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub connect_error: String,
    /// The hosts excluded by the tasks that the job was submitted for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub excluded: Vec<String>,
    /// The size class of the tasks that the job was submitted for, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) size_class: Option<Size>,
    /// Why the batch system last ended the job, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_cause: Option<JobEndCause>,
    /// Whether the pool has yet to record which resources this job's worker offers.
    #[serde(default)]
    pub(crate) needs_sample: bool,
    /// The time up to which the job's cost has been added to `Pool::paid`.
    #[serde(default)]
    pub(crate) paid_until_ms: WallMs,
    /// The cost since the job last started. It is reset if the job is requeued.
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
    /// Whether `Job::id` was obtained or confirmed since the last restart. An id loaded from disk
    /// may have been reused for another job.
    pub has_confirmed_id: bool,
    /// Whether the job appeared in the last listing.
    pub is_listed: bool,
    /// The number of connected workers without a task.
    pub idle_workers: u32,
    /// Whether the job's workers have at most one task for every two cores.
    pub is_half_idle: bool,
    /// When the running job became idle.
    pub idle_since_ms: Option<WallMs>,
    /// Since when waiting tasks have passed over this idle job although they fit it. Only tasks
    /// that exclude some hosts count, so a long time suggests that the job runs on such a host.
    pub passed_over_ms: Option<WallMs>,
    /// When the job's workers last had tasks or newly connected.
    pub active_ms: WallMs,
    /// When the job's workers last had tasks.
    pub busy_ms: WallMs,
    /// Whether the job's workers have never had a task.
    pub is_unused: bool,
    /// Since when the job has been running without the worker that it once had.
    pub deserted_ms: Option<WallMs>,
    /// When the job was retired, meaning that its workers get no new tasks.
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
    /// Waiting in the batch queue.
    pub queued: u64,
    /// Running tasks, prorated for a partly used worker.
    pub used: u64,
    /// Connected, but without tasks.
    pub idle: u64,
    /// Running, but without a connected worker.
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
    /// Creates a job that is about to be submitted.
    pub fn new(now: WallMs, request: JobRequest, host: Option<String>) -> Job {
        Job {
            id: None,
            host,
            cluster: None,
            listed_name: None,
            shape: request.shape,
            owned_nodes: request.owned_nodes,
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
            protection: Vec::new(),
            account_people: crate::definition::only_owner(),
            workers: 0,
            failure: String::new(),
            connect_error: String::new(),
            excluded: Vec::new(),
            size_class: None,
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
            owned_nodes: self.owned_nodes,
            time_limit_ms: self.time_limit_ms,
        }
    }

    /// Returns the number of connected workers. Assumes one for a connected job saved by an older
    /// release, which did not store the count.
    pub fn connected_workers(&self) -> u32 {
        self.connected_ms.map_or(0, |_| self.workers.max(1))
    }

    /// Returns `true` unless the job is known to be running.
    pub fn is_queued(&self) -> bool {
        self.state != JobState::Running
    }

    /// Accounts for the time up to `now`. `busy_permille` is the worker's utilisation in
    /// thousandths, or `None` if it is disconnected.
    pub(crate) fn record_elapsed(&mut self, now: WallMs, busy_permille: Option<u64>) {
        let accounted_until = self.submitted_ms + self.time.total;
        let elapsed_ms = now.saturating_sub(accounted_until);
        self.time.total += elapsed_ms;
        match busy_permille {
            Some(busy_permille) => {
                let used = elapsed_ms * busy_permille.min(1_000) / 1_000;
                self.time.used += used;
                self.time.idle += elapsed_ms - used;
            }
            None if self.is_queued() => self.time.queued += elapsed_ms,
            None => self.time.lost += elapsed_ms,
        }
    }

    /// Estimates what the job has cost since it was last charged. `slots` is the sum of its
    /// connected workers' slots, or `None` if no worker is connected.
    ///
    /// A running job without a connected worker is charged too, except in two cases:
    ///
    /// - Its workers have left, or a listing has omitted it. The job has probably ended, even if
    ///   its state does not show that yet. If the workers return, the gap is charged then.
    /// - The listings say how many cores it was granted. `take_uncounted_cost` then charges it from
    ///   the listed run time.
    pub(crate) fn take_new_cost(&mut self, now: WallMs, nodes: u32, slots: Option<u32>) -> Usage {
        if slots.is_none()
            && !self.is_queued()
            && (self.has_connected || self.missing > 0 || self.granted_cores > 0)
        {
            return Usage::default();
        }
        let since = std::mem::replace(&mut self.paid_until_ms, now)
            .max(self.submitted_ms + self.time.queued);
        // Time in the queue is free.
        if slots.is_none() && self.is_queued() {
            return Usage::default();
        }
        // Charge the largest of the requested cores, the workers' slots and the granted cores.
        let cores_milli = self
            .shape
            .cores_milli
            .saturating_mul(nodes)
            .max(slots.unwrap_or(1).max(self.granted_cores).saturating_mul(1_000));
        let gpus = self.shape.gpus.saturating_mul(nodes);
        let cost = Usage::of(
            Span::millis(now.saturating_sub(since)),
            cores_milli,
            gpus.saturating_mul(1_000),
        );
        self.paid = self.paid.plus(cost);
        cost
    }

    /// Returns the cost that the batch system has charged but [`Job::take_new_cost`] has not
    /// counted, for example for a prolog.
    pub(crate) fn take_uncounted_cost(
        &mut self,
        now: WallMs,
        nodes: u32,
        cores: u32,
        run_time: Span,
    ) -> Usage {
        let gpus = self.shape.gpus.saturating_mul(nodes);
        if run_time == Span::ZERO && self.connected_ms.is_none() {
            // Reset the cost, because a requeued job's run time restarts from zero.
            self.paid = Usage::default();
        }
        let total = Usage::of(run_time, cores.saturating_mul(1_000), gpus.saturating_mul(1_000));
        let uncounted = Usage {
            core_time: total.core_time - self.paid.core_time,
            gpu_time: total.gpu_time - self.paid.gpu_time,
            ..Usage::default()
        };
        // Keep `take_new_cost` from charging the same period again. For example, 40 core-seconds on
        // 4 cores advance `paid_until_ms` by 10 s. `core_time` is in microseconds.
        self.paid_until_ms =
            now.min(self.paid_until_ms + uncounted.core_time.0 / 1_000 / u64::from(cores.max(1)));
        (self.paid, self.granted_cores) = (self.paid.plus(uncounted), cores);
        uncounted
    }

    /// Returns how long the job has been queued since its submission or its last run.
    pub fn pending_ms(&self, now: WallMs) -> Option<u64> {
        Some(self.queued_for_ms(now)?.min(now.saturating_sub(self.live.active_ms)))
    }

    /// Returns the time since the job's submission, if the job is queued.
    pub fn queued_for_ms(&self, now: WallMs) -> Option<u64> {
        self.is_queued().then(|| now.saturating_sub(self.submitted_ms))
    }
}
