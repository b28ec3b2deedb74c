//! Counts attempts and their losses, for the status of a master or foreman.

use std::collections::BTreeMap;

use muster_proto::outcome::Loss;

/// The attempts since the start of this process.
#[derive(Debug, Default)]
pub struct AttemptCounts {
    leased: u64,
    losses: BTreeMap<Loss, u64>,
}

impl AttemptCounts {
    /// Counts an attempt that is leased to a child.
    pub fn add_lease(&mut self) {
        self.leased += 1;
    }

    /// Takes back the count of an attempt that its child has returned before it began.
    pub fn undo_lease(&mut self) {
        self.leased = self.leased.saturating_sub(1);
    }

    /// Counts a lost attempt.
    pub fn add_loss(&mut self, loss: Loss) {
        *self.losses.entry(loss).or_default() += 1;
    }

    /// Returns the number of leased attempts.
    pub fn leased(&self) -> u64 {
        self.leased
    }

    /// Returns the number of lost attempts by cause.
    pub fn losses(&self) -> &BTreeMap<Loss, u64> {
        &self.losses
    }
}
