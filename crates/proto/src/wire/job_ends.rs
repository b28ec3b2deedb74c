//! Messages that report why a worker's batch job ended while tasks were running.
//!
//! For example, a three-hour task never finishes in two-hour jobs. These messages let the master
//! detect that and fail the task, instead of retrying it for ever (guarantee S2).

use serde::{Deserialize, Serialize};

use crate::ids::{AttemptNo, MasterId, TaskId};
use crate::time::Span;

/// Why a batch job ended. Append new variants, because their order is part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobEndCause {
    /// The job reached its time limit.
    TimeLimit,
    /// The job exceeded its memory limit.
    Memory,
    /// The batch system preempted the job in favour of another.
    Preempted,
    /// The job's node failed.
    NodeFailure,
    /// The job exceeded its disk space.
    Disk,
}

impl JobEndCause {
    /// Every cause, with its name in status output and reports.
    pub const ALL: [(JobEndCause, &'static str); 5] = [
        (JobEndCause::TimeLimit, "job_time_limit"),
        (JobEndCause::Memory, "job_memory"),
        (JobEndCause::Preempted, "preempted"),
        (JobEndCause::NodeFailure, "node_failure"),
        (JobEndCause::Disk, "job_disk"),
    ];

    /// Returns the name under which attempts lost to this cause are counted.
    pub fn as_str(self) -> &'static str {
        JobEndCause::ALL[self as usize].1
    }
}

/// Why a worker's batch job ended, and what its limits were.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JobEnd {
    /// Why the job ended.
    pub cause: JobEndCause,
    /// The time that the worker had for tasks.
    pub time: Span,
    /// The memory that the worker offered.
    pub memory_bytes: u64,
}

/// Lists one master's attempts that were running when a job ended. The worker's foreman sends this
/// frame as soon as the cause is known. That may be before or after the attempts are reported as
/// lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEnded {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// Why the job ended, and its limits.
    pub end: JobEnd,
    /// How the worker left: `true` if it announced its shutdown, `false` if its link was lost.
    pub was_announced: bool,
    /// Whether the worker could foresee the end, because it knew its job's time limit. The master
    /// can then compare that limit with other workers' limits to find a longer job.
    pub was_foreseen: bool,
    /// Whether the job's pool may request a larger job: one with more time or memory, whichever ran
    /// out.
    pub may_grow: bool,
    /// The number of attempts of all masters that were running in the job.
    pub running: u32,
    /// The attempts of this master.
    pub attempts: Vec<CutAttempt>,
}

/// An attempt that was cut short because its job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutAttempt {
    /// The task's number at its master.
    pub task: TaskId,
    /// The number of the attempt.
    pub attempt_no: AttemptNo,
    /// The run time of earlier attempts, as saved in the checkpoint from which this attempt
    /// started.
    pub saved: Span,
    /// The attempt's own run time, excluding `saved`.
    pub run_time: Span,
}

/// A pool's report of why one of its jobs ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedPoolJob {
    /// The name of the job.
    pub job: String,
    /// Why the job ended.
    pub cause: JobEndCause,
}

/// Says which job limits a pool may raise for a task that needs more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrowablePool {
    /// The name of the pool.
    pub name: String,
    /// Whether the pool may request a longer job.
    pub time: bool,
    /// Whether the pool may request more memory.
    pub memory: bool,
}
