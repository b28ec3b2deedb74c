//! Waits after refusals, longer and longer, and then for the user.

use serde::{Deserialize, Serialize};

use crate::WallMs;

/// The reason why a pool submits no jobs at present.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// Refusals since a worker last connected.
    refusals: u32,
    /// The time at which the next job may be submitted.
    pub until_ms: WallMs,
    /// Whether only the user ends it.
    pub is_final: bool,
    /// What the batch system said.
    pub reason: String,
    /// The number of times that the user had resumed the pool.
    resumed: u32,
}

impl Hold {
    /// Notes a refusal.
    pub fn refuse(&mut self, now: WallMs, reason: &str) {
        reason.clone_into(&mut self.reason);
        match WAITS_MINUTES.get(self.refusals as usize) {
            Some(minutes) => self.until_ms = now + minutes * 60_000,
            None => self.is_final = true,
        }
        self.refusals += 1;
    }

    /// Notes a refusal that ends by itself, so that the pool never waits for its user.
    pub(crate) fn postpone(&mut self, now: WallMs, reason: &str) {
        self.refusals = self.refusals.min(WAITS_MINUTES.len() as u32 - 1);
        self.refuse(now, reason);
    }

    /// Notes that a worker has connected.
    pub fn succeed(&mut self) {
        let resumed = self.resumed;
        *self = Hold {
            resumed,
            ..Hold::default()
        };
    }

    /// Ends it if the user has resumed the pool since. Returns whether that is so.
    pub fn follow_user(&mut self, resumed: u32) -> bool {
        let is_resumed = std::mem::replace(&mut self.resumed, resumed) != resumed;
        if is_resumed {
            self.succeed();
        }
        is_resumed
    }

    /// Whether no worker has connected since the last refusal. One job at a time is tried then.
    pub(crate) fn is_probing(&self) -> bool {
        self.refusals > 0
    }

    /// Whether no job may be submitted now.
    pub fn is_on(&self, now: WallMs) -> bool {
        self.is_final || now < self.until_ms
    }
}

/// Minutes to wait after each refusal. After one more the pool waits for its user.
const WAITS_MINUTES: [u64; 4] = [1, 15, 30, 60];
