//! Events in the life of a pool's batch jobs. They are written to the pool's event log, and used to
//! total how the jobs' time was spent.

use serde::{Deserialize, Serialize};

use crate::{JobTime, Pool, WallMs};

/// A change in a job's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEvent {
    /// When the pool noticed the change.
    pub at_ms: WallMs,
    /// The number in the job's name.
    pub job: u64,
    #[serde(flatten)]
    pub change: JobChange,
}

/// The change that a job event reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum JobChange {
    /// The job is being submitted.
    Submitted,
    /// The job's worker has connected.
    Connected,
    /// The job's worker has disconnected.
    Disconnected,
    /// The submission was rejected, so the job does not exist.
    Refused {
        /// The batch system's error message.
        reason: String,
    },
    /// The job has ended.
    Ended {
        /// The reason that the batch system gave, if any.
        reason: String,
        /// How the job's time was spent.
        time: JobTime,
    },
    /// A job that was considered ended has reappeared.
    Found {
        /// The time that the earlier `Ended` event added, which is now subtracted.
        time: JobTime,
    },
}

impl Pool {
    /// Returns the job events since the last call, oldest first.
    pub fn take_events(&mut self) -> Vec<JobEvent> {
        std::mem::take(&mut self.events)
    }

    pub(crate) fn record_event(&mut self, at_ms: WallMs, job: u64, change: JobChange) {
        self.ended_time.apply(&change);
        self.events.push(JobEvent { at_ms, job, change });
    }
}

impl JobTime {
    /// Updates this total for ended jobs: adds an ended job's time, and subtracts it again if the
    /// job reappears.
    pub fn apply(&mut self, change: &JobChange) {
        match change {
            JobChange::Ended { time, .. } => self.add(time),
            JobChange::Found { time } => self.subtract(time),
            JobChange::Submitted
            | JobChange::Connected
            | JobChange::Disconnected
            | JobChange::Refused { .. } => {}
        }
    }
}
