//! Job events for a pool's event log, from which the use of each job's time is computed.

use serde::{Deserialize, Serialize};

use crate::{JobTime, Pool, WallMs};

/// A change of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEvent {
    /// The time at which the pool noticed it.
    pub at_ms: WallMs,
    /// The number in the job's name.
    pub job: u64,
    /// What has changed.
    #[serde(flatten)]
    pub change: JobChange,
}

/// The change that a job event reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum JobChange {
    /// It is being submitted.
    Submitted,
    /// Its worker has connected.
    Connected,
    /// Its worker is no longer connected.
    Disconnected,
    /// It was refused: there is no such job.
    Refused {
        /// What the batch system said.
        reason: String,
    },
    /// It has ended.
    Ended {
        /// What the batch system said.
        reason: String,
        /// What its time was used for.
        time: JobTime,
    },
    /// It had been taken for ended, and is there.
    Found {
        /// The time that its end had added.
        time: JobTime,
    },
}

impl Pool {
    /// Returns the job events since the last call, oldest first.
    pub fn take_events(&mut self) -> Vec<JobEvent> {
        std::mem::take(&mut self.events)
    }

    pub(crate) fn note(&mut self, at_ms: WallMs, job: u64, change: JobChange) {
        self.ended_time.apply(&change);
        self.events.push(JobEvent { at_ms, job, change });
    }
}

impl JobTime {
    /// Adds what a change says about the time of ended jobs.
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
