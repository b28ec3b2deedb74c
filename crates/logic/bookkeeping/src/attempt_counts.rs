//! Counts leased and lost task attempts, for a master's or foreman's status reply.

use std::collections::BTreeMap;

use muster_proto::outcome::{Loss, MOVED};
use muster_proto::wire::JobEndCause;

/// Attempt counters since this process started.
#[derive(Debug, Default)]
pub struct AttemptCounts {
    leased: u64,
    losses: BTreeMap<Loss, u64>,
    /// Losses whose cause has no `Loss` variant, such as the end of a batch job, keyed by display
    /// name.
    other_losses: BTreeMap<&'static str, u64>,
}

impl AttemptCounts {
    /// Counts an attempt that is leased to a child.
    pub fn add_lease(&mut self) {
        self.leased += 1;
    }

    /// Stops counting an attempt that its child returned before starting it.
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

    /// Counts an attempt whose task has moved to another host.
    pub fn add_move(&mut self) {
        *self.other_losses.entry(MOVED).or_default() += 1;
    }

    /// Corrects the cause of one lost attempt. The attempt was counted under `loss`, and the batch
    /// system has since reported the actual `cause`.
    pub fn explain_loss(&mut self, loss: Loss, cause: JobEndCause) {
        if let Some(count @ 1..) = self.losses.get_mut(&loss) {
            *count -= 1;
            self.losses.retain(|_, count| *count > 0);
            *self.other_losses.entry(cause.as_str()).or_default() += 1;
        }
    }

    /// Returns the number of lost attempts for each cause name.
    pub fn losses(&self) -> Vec<(String, u64)> {
        let mut counts = Loss::count_by_name(&self.losses);
        counts.extend((self.other_losses.iter()).map(|(name, count)| ((*name).to_owned(), *count)));
        counts
    }
}
