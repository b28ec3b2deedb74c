//! Status reports about pools.

use serde::{Deserialize, Serialize};

use super::bounds::Bounded;
use super::{EndedPoolJob, GrowablePool, WaitingTasks};
use crate::limits::{BATCH_MAX, KIND_BYTES_MAX, POOL_NOTES_MAX, POOLS_MAX};
use crate::peer::is_name;
use crate::reason::{Note, NoteKind, Sentence};

/// The state of the pools that the sender knows. Replaces the sender's previous report.
///
/// Two processes send this frame. The process that submits a pool's batch jobs reports on the jobs,
/// but not on workers. A foreman sends its parents a report on all pools at its site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pools {
    /// One summary for each pool; at most [`POOLS_MAX`].
    pub pools: Vec<PoolSummary>,
    /// Why pools start no workers; at most [`POOL_NOTES_MAX`].
    pub notes: Vec<PoolNote>,
    /// The names of the paused pools, if the sender is the process that submits jobs.
    pub paused: Vec<String>,
    /// The sender's latest jobs that ended for a known reason; at most [`BATCH_MAX`].
    pub ended: Vec<EndedPoolJob>,
    /// The pools that may request more time or memory; at most [`POOLS_MAX`].
    pub growable: Vec<GrowablePool>,
    /// The names of the jobs whose workers should get no more tasks; at most [`BATCH_MAX`].
    pub retiring: Vec<String>,
    /// The size that each running pool may reach; at most [`POOLS_MAX`].
    pub limits: Vec<super::PoolLimit>,
    /// The batch job time paid for so far, used or idle, by pool id; at most [`POOLS_MAX`].
    pub paid: Vec<(String, crate::usage::Usage)>,
    /// The pools whose jobs have been pending for a while; at most [`POOLS_MAX`].
    pub pending: Vec<PendingJobs>,
}

/// A pool's jobs that are waiting in the batch system's queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingJobs {
    /// The pool's name.
    pub pool: String,
    /// The number of jobs.
    pub jobs: u64,
    /// How long the oldest job has waited.
    pub age: crate::Span,
    /// The reasons that the batch system gives, for example `AssocGrpCPUMinutesLimit`.
    pub reason: String,
}

/// The reason why pools start no workers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolNote {
    /// The kind of task that none of the sender's pools can run. `None` if the note applies to all
    /// tasks.
    pub tasks: Option<WaitingTasks>,
    /// The reason, which names site and pool.
    #[serde(rename = "text")]
    pub note: Sentence<Note>,
}

/// The maximum number of pools that one note names.
const IDLE_POOLS_MAX: usize = 12;

impl PoolNote {
    /// Creates a note about tasks like `tasks`, or about all tasks if it is `None`.
    pub fn new(tasks: Option<&WaitingTasks>, mut kind: NoteKind) -> PoolNote {
        // Shorten the note, because an oversized note would lose its type. A quarter of the limit is left
        // for the names.
        if let NoteKind::PoolsIdle { pools, .. } = &mut kind {
            pools.truncate(IDLE_POOLS_MAX);
            let reason_bytes_max = KIND_BYTES_MAX * 3 / 4 / pools.len().max(1);
            for pool in pools {
                pool.reason.truncate(pool.reason.floor_char_boundary(reason_bytes_max));
            }
        }

        PoolNote { tasks: tasks.map(WaitingTasks::kind), note: kind.into() }
    }

    /// Whether this note is about these tasks.
    pub fn concerns(&self, tasks: &WaitingTasks) -> bool {
        self.tasks.as_ref().is_none_or(|kind| kind.is_like(tasks))
    }
}

impl Pools {
    /// Whether a received report is within the protocol's limits.
    pub(super) fn is_within_limits(&self) -> bool {
        let is_within = |note: &PoolNote| {
            note.note.within() && note.tasks.iter().all(WaitingTasks::is_within_limits)
        };
        summaries_are_valid(&self.pools)
            && self.paused.len() <= POOLS_MAX
            && self.paused.iter().all(|pool| is_name(pool))
            && self.ended.len() <= BATCH_MAX
            && self.retiring.len() <= BATCH_MAX
            && self.growable.len() <= POOLS_MAX
            && self.limits.len().max(self.paid.len()).max(self.pending.len()) <= POOLS_MAX
            && self.paid.iter().all(|(pool, _)| is_name(pool))
            && self.notes.len() <= POOL_NOTES_MAX
            && self.notes.iter().all(is_within)
    }
}

/// A pool's current size and accumulated job time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolSummary {
    /// The site that the pool belongs to.
    pub site: String,
    /// The pool; empty for the workers that no pool has started.
    pub name: String,
    /// The pool's currently connected workers.
    pub size: PoolSize,
    /// Jobs that wait in the batch system.
    pub queued_jobs: u32,
    /// The time of all the pool's jobs so far.
    pub time: PoolTime,
}

/// The connected workers of a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolSize {
    /// The number of workers.
    pub workers: u32,
    /// The number of hosts on which the workers run.
    pub hosts: u32,
    /// The number of single-core tasks that the workers can run concurrently.
    pub slots: u32,
}

/// The time of a pool's jobs in seconds, broken down by use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolTime {
    /// Time spent in the batch system's queue.
    pub queued_s: u64,
    /// Time spent running tasks.
    pub used_s: u64,
    /// Time in which a job had a worker but no tasks.
    pub idle_s: u64,
    /// Time lost because a job was running but had no worker.
    pub lost_s: u64,
}

impl PoolSummary {
    /// Adds the counts from another summary for the same pool.
    pub fn merge(&mut self, other: &PoolSummary) {
        let size = &mut self.size;
        let time = &mut self.time;
        size.workers = size.workers.saturating_add(other.size.workers);
        size.hosts = size.hosts.saturating_add(other.size.hosts);
        size.slots = size.slots.saturating_add(other.size.slots);
        self.queued_jobs = self.queued_jobs.saturating_add(other.queued_jobs);
        time.queued_s = time.queued_s.saturating_add(other.time.queued_s);
        time.used_s = time.used_s.saturating_add(other.time.used_s);
        time.idle_s = time.idle_s.saturating_add(other.time.idle_s);
        time.lost_s = time.lost_s.saturating_add(other.time.lost_s);
    }
}

/// Returns the job name for a worker name. In a multi-node job, workers are named `JOB.NODE`.
pub fn job_of_worker(name: &str) -> &str {
    let split = name.rsplit_once('.').filter(|(_, node)| node.parse::<u32>().is_ok());
    split.map_or(name, |(job, _)| job)
}

/// Returns the pool that has started a worker. Pools name their jobs `muster-POOL-ID-NUMBER`.
pub fn pool_of_worker(name: &str) -> Option<&str> {
    let mut parts = job_of_worker(name).strip_prefix("muster-")?.rsplitn(3, '-');
    // From the right, the parts are the decimal NUMBER, the hexadecimal ID and the pool's name.
    parts.next()?.parse::<u64>().ok()?;
    u64::from_str_radix(parts.next()?, 16).ok()?;
    parts.next().filter(|pool| is_name(pool))
}

/// Whether a peer's summaries are within their limits.
pub(super) fn summaries_are_valid(pools: &[PoolSummary]) -> bool {
    let has_valid_names =
        |pool: &PoolSummary| is_name(&pool.site) && (pool.name.is_empty() || is_name(&pool.name));
    pools.len() <= POOLS_MAX && pools.iter().all(has_valid_names)
}
