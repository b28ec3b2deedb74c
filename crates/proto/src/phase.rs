//! The task phases that status output, task listings and metrics use to group tasks.

use serde::{Deserialize, Serialize};

/// The current phase of a task, which is more detailed than a
/// [`TaskState`](crate::logs::task_record::TaskState).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// The task waits for other tasks.
    Waiting,
    /// The task waits for a slot: at the master, at a site or at a worker.
    Queued,
    /// The task's inputs or outputs are being transferred.
    Staging,
    Running,
    /// The link to the site or worker that holds the task is down.
    Unreachable,
    /// The task succeeded.
    Done,
    Failed,
    Cancelled,
}

impl Phase {
    /// Every phase, in the order of a task's life.
    pub const ALL: [Phase; 8] = [
        Phase::Waiting,
        Phase::Queued,
        Phase::Staging,
        Phase::Running,
        Phase::Unreachable,
        Phase::Done,
        Phase::Failed,
        Phase::Cancelled,
    ];

    /// Returns the phase with this name.
    pub fn named(name: &str) -> Option<Phase> {
        Phase::ALL.into_iter().find(|phase| phase.as_str() == name)
    }

    /// Returns the phase's name in JSON, selectors and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Phase::Waiting => "waiting",
            Phase::Queued => "queued",
            Phase::Staging => "staging",
            Phase::Running => "running",
            Phase::Unreachable => "unreachable",
            Phase::Done => "done",
            Phase::Failed => "failed",
            Phase::Cancelled => "cancelled",
        }
    }

    /// Returns the phase's human-readable name.
    pub fn label(self) -> &'static str {
        if self == Phase::Waiting { "waiting for tasks" } else { self.as_str() }
    }
}

/// The number of tasks in each [`Phase`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PhaseCounts {
    pub waiting: u64,
    pub queued: u64,
    pub staging: u64,
    pub running: u64,
    pub unreachable: u64,
    pub done: u64,
    pub failed: u64,
    pub cancelled: u64,
    /// Finished tasks whose kind of outcome the master no longer remembers.
    pub forgotten: u64,
}

impl PhaseCounts {
    /// Returns the number of tasks in a phase.
    pub fn get(&self, phase: Phase) -> u64 {
        match phase {
            Phase::Waiting => self.waiting,
            Phase::Queued => self.queued,
            Phase::Staging => self.staging,
            Phase::Running => self.running,
            Phase::Unreachable => self.unreachable,
            Phase::Done => self.done,
            Phase::Failed => self.failed,
            Phase::Cancelled => self.cancelled,
        }
    }

    /// Returns the number of tasks without an outcome.
    pub fn open(&self) -> u64 {
        let open = [self.waiting, self.queued, self.staging, self.running];
        open.into_iter().fold(self.unreachable, u64::saturating_add)
    }

    /// Returns the number of tasks with an outcome.
    pub fn ended(&self) -> u64 {
        let ended = [self.done, self.failed, self.cancelled];
        ended.into_iter().fold(self.forgotten, u64::saturating_add)
    }

    /// Returns the counts to display. Omits the unreachable and cancelled phases if they are empty.
    pub fn shown(&self) -> impl Iterator<Item = (Phase, u64)> {
        let is_rare = |phase| [Phase::Unreachable, Phase::Cancelled].contains(&phase);
        let counts = Phase::ALL.into_iter().map(|phase| (phase, self.get(phase)));
        counts.filter(move |(phase, count)| *count > 0 || !is_rare(*phase))
    }
}
