//! The line format of a master's event log.

use serde::{Deserialize, Serialize};

use crate::TaskId;
use crate::logs::load_history::LoadSample;
use crate::logs::task_record::TaskRecord;
use crate::wire::PoolSize;

/// One line of the log. Times are milliseconds since 1970. Lines that were logged again after a
/// crash have no time.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    TasksSubmitted {
        #[serde(default)]
        first: Option<TaskId>,
        count: u64,
        submitted_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        submitter: Option<String>,
    },
    /// The worker or foreman `name` has received the tasks `ids`.
    TasksStarted {
        site: String,
        name: String,
        ids: Vec<TaskId>,
        at_ms: Option<u64>,
    },
    TaskEnded(Box<TaskRecord>),
    /// A task gets another attempt under the same ID.
    AttemptRepeated {
        task: TaskId,
        cause: String,
        at_ms: Option<u64>,
    },
    /// The capacity of the worker or foreman `name` has changed.
    SlotsChanged {
        site: String,
        name: String,
        role: String,
        slots: u32,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        workers: Vec<LoggedWorkers>,
        at_ms: Option<u64>,
    },
    PoolChanged {
        site: String,
        pool: String,
        #[serde(flatten)]
        size: PoolSize,
        at_ms: Option<u64>,
    },
    /// Failed tasks were submitted again under new IDs.
    TasksRetried {
        /// Pairs of a failed task and the new task that retries it.
        tasks: Vec<(TaskId, TaskId)>,
        retried_ms: Option<u64>,
    },
    LoadSampled(LoadSample),
    /// A person's total core time according to the master's usage accounting. Logged only if that
    /// total is higher than the sum over the person's finished tasks.
    CoreTimeUsed {
        person: String,
        core_time: crate::Span,
        at_ms: Option<u64>,
    },
    /// A successful task's files may be corrupt, because two attempts ran in its directory at once.
    AttemptsOverlapped {
        task: TaskId,
        at_ms: Option<u64>,
    },
    /// A successful task counts as failed, because an output was lost before its delivery.
    OutputLost {
        task: TaskId,
        output: crate::RelPath,
        at_ms: Option<u64>,
    },
    /// A problem has lasted ten minutes.
    ProblemLasted {
        #[serde(flatten)]
        problem: LoggedProblem,
        at_ms: Option<u64>,
    },
    /// A problem that was logged as lasting is over.
    ProblemEnded {
        #[serde(flatten)]
        problem: LoggedProblem,
        at_ms: Option<u64>,
    },
    /// An event that only a later release knows.
    #[serde(other)]
    Other,
}

/// A problem of a project's status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedProblem {
    /// The name of its kind, such as `tunnel_down`.
    pub kind: String,
    pub site: Option<String>,
    /// Its latest description, with the remedy.
    pub text: String,
    /// When the master first saw it.
    pub since_ms: u64,
}

/// A group of workers with equal resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedWorkers {
    pub count: u32,
    /// The cores of each worker, in thousandths.
    pub cores_milli: u32,
    /// The memory of each worker.
    pub memory_bytes: u64,
    /// The GPUs of each worker.
    pub gpus: u32,
}

impl Event {
    /// Returns the event's time, if it has one.
    pub fn at_ms(&self) -> Option<u64> {
        match self {
            Event::TasksSubmitted { submitted_ms: at_ms, .. }
            | Event::TasksRetried { retried_ms: at_ms, .. }
            | Event::AttemptRepeated { at_ms, .. }
            | Event::AttemptsOverlapped { at_ms, .. }
            | Event::OutputLost { at_ms, .. }
            | Event::ProblemLasted { at_ms, .. }
            | Event::ProblemEnded { at_ms, .. }
            | Event::CoreTimeUsed { at_ms, .. }
            | Event::TasksStarted { at_ms, .. }
            | Event::SlotsChanged { at_ms, .. }
            | Event::PoolChanged { at_ms, .. } => *at_ms,
            Event::TaskEnded(record) => record.ended_ms,
            Event::LoadSampled(sample) => Some(sample.at_ms),
            Event::Other => None,
        }
    }
}
