//! The lines of a master's event log, as their readers need them.

use muster_proto::TaskId;
use muster_proto::task_record::TaskRecord;
use muster_proto::wire::PoolSize;
use serde::Deserialize;

/// A line of the log. Times are milliseconds since 1970; lines that were logged again after a crash have none.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
#[allow(missing_docs, reason = "docs/monitoring.md describes each event")]
pub enum Event {
    TasksSubmitted {
        count: u64,
        submitted_ms: Option<u64>,
    },
    TasksStarted {
        site: String,
        name: String,
        ids: Vec<TaskId>,
        at_ms: u64,
    },
    TaskEnded(Box<TaskRecord>),
    AttemptRepeated {
        task: TaskId,
        cause: String,
        at_ms: Option<u64>,
    },
    SlotsChanged {
        site: String,
        name: String,
        role: String,
        slots: u32,
        at_ms: u64,
    },
    PoolChanged {
        site: String,
        pool: String,
        #[serde(flatten)]
        size: PoolSize,
        at_ms: u64,
    },
    /// Of a later release, or not counted.
    #[serde(other)]
    Other,
}

impl Event {
    /// Parses a line; none if it is no event.
    pub fn parse(line: &str) -> Option<Event> {
        serde_json::from_str(line).ok()
    }

    /// Its time, if it has one.
    pub fn at_ms(&self) -> Option<u64> {
        match self {
            Event::TasksSubmitted {
                submitted_ms: at_ms,
                ..
            }
            | Event::AttemptRepeated { at_ms, .. } => *at_ms,
            Event::TasksStarted { at_ms, .. }
            | Event::SlotsChanged { at_ms, .. }
            | Event::PoolChanged { at_ms, .. } => Some(*at_ms),
            Event::TaskEnded(record) => record.ended_ms,
            Event::Other => None,
        }
    }
}
