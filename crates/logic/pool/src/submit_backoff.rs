//! Delays a pool's next job after the batch system has refused a submission. After too many
//! refusals, pauses the pool until the user resumes it.

use serde::{Deserialize, Serialize};

use crate::{BatchSystem, WallMs};

/// The back-off state of a pool whose job submissions were refused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmitBackoff {
    /// Number of refusals since a worker last connected.
    refusals: u32,
    /// The time at which the next job may be submitted.
    pub until_ms: WallMs,
    /// Whether the final retry was refused too, so the pool is paused until the user resumes it.
    pub is_final: bool,
    /// The batch system's error message.
    pub reason: String,
    /// The last seen value of `Definition::resumed`, a counter that changes when the user resumes
    /// the pool.
    pub(crate) resumed: u32,
}

impl SubmitBackoff {
    /// Records a refusal, and lengthens the back-off or pauses the pool.
    pub fn record_refusal(&mut self, now: WallMs, reason: &str) {
        reason.clone_into(&mut self.reason);
        match BACKOFF_MINUTES.get(self.refusals as usize) {
            Some(minutes) => self.until_ms = now + minutes * 60_000,
            None => self.is_final = true,
        }
        self.refusals += 1;
    }

    /// Records that `system` has refused a job.
    pub(crate) fn record_refusal_of(&mut self, now: WallMs, system: &BatchSystem, reason: &str) {
        if system.has_only_temporary_refusals() {
            self.record_temporary_refusal(now, reason);
        } else {
            self.record_refusal(now, reason);
        }
    }

    /// Records a temporary refusal, which delays the next job but never pauses the pool.
    pub(crate) fn record_temporary_refusal(&mut self, now: WallMs, reason: &str) {
        self.refusals = self.refusals.min(BACKOFF_MINUTES.len() as u32 - 1);
        self.record_refusal(now, reason);
    }

    /// Resets the back-off, for example because a worker has connected.
    pub fn reset(&mut self) {
        let resumed = self.resumed;
        *self = SubmitBackoff { resumed, ..SubmitBackoff::default() };
    }

    /// Resets the back-off and returns true if the user has resumed the pool since the last call.
    pub fn reset_if_resumed(&mut self, resumed: u32) -> bool {
        let is_resumed = std::mem::replace(&mut self.resumed, resumed) != resumed;
        if is_resumed {
            self.reset();
        }
        is_resumed
    }

    /// Returns whether no worker has connected since the last refusal. In that state the pool
    /// submits one job at a time.
    pub(crate) fn is_probing(&self) -> bool {
        self.refusals > 0
    }

    /// Returns whether submissions are currently blocked.
    pub fn is_blocking(&self, now: WallMs) -> bool {
        self.is_final || now < self.until_ms
    }
}

/// Back-off after each consecutive refusal. A refusal beyond the end of this list pauses the pool.
const BACKOFF_MINUTES: [u64; 4] = [1, 15, 30, 60];
