//! Reports of batch jobs that ended while tasks were running, with the batch system's reason (S2).

use serde::{Deserialize, Serialize};

use crate::ids::{AttemptNo, MasterId, TaskId};
use crate::time::Span;

/// Why a batch job has ended. New variants go to the end.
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
}

impl JobEndCause {
    /// Every cause with the name of its losses in status and reports.
    pub const ALL: [(JobEndCause, &'static str); 4] = [
        (JobEndCause::TimeLimit, "job_time_limit"),
        (JobEndCause::Memory, "job_memory"),
        (JobEndCause::Preempted, "preempted"),
        (JobEndCause::NodeFailure, "node_failure"),
    ];

    /// Returns the name under which attempts lost to this cause are counted.
    pub fn as_str(self) -> &'static str {
        JobEndCause::ALL[self as usize].1
    }
}

/// The end of a worker's job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JobEnd {
    /// Why the job ended.
    pub cause: JobEndCause,
    /// The time that the worker had for tasks.
    pub time: Span,
    /// The memory that the worker offered.
    pub memory_bytes: u64,
}

/// The attempts of one master that ran in a job at its end. The parent of the worker sends it when
/// it knows the cause, before or after the reports of their losses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEnded {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// Why the job ended, and its limits.
    pub end: JobEnd,
    /// Whether the worker announced its shutdown. Otherwise its link was lost.
    pub was_announced: bool,
    /// Whether the worker knew its time limit. If so, other workers report their limits too.
    pub was_foreseen: bool,
    /// Whether the pool may request more of the resource that the job has used up.
    pub may_grow: bool,
    /// The number of attempts of all masters that were running in the job.
    pub running: u32,
    /// The attempts of this master.
    pub attempts: Vec<CutAttempt>,
}

/// An attempt that ran at the end of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutAttempt {
    /// The task's number at its master.
    pub task: TaskId,
    /// The number of the attempt.
    pub attempt_no: AttemptNo,
    /// The run time of the checkpoint from which the attempt started.
    pub saved: Span,
    /// The attempt's own run time, excluding `saved`.
    pub run_time: Span,
}

/// The reason that a pool has learned for the end of one of its jobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedPoolJob {
    /// The name of the job.
    pub job: String,
    /// Why the job ended.
    pub cause: JobEndCause,
}

/// The limits of a pool's jobs that the pool may raise for a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrowablePool {
    /// The name of the pool.
    pub name: String,
    /// Whether the pool may request a longer job.
    pub time: bool,
    /// Whether the pool may request more memory.
    pub memory: bool,
}
