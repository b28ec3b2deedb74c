//! Inventories. After each reconnect, a child sends its parent an inventory that lists the task
//! attempts it holds.
//!
//! Frames may be lost with a link, and individual leases are not journaled. On each new link, a
//! child therefore sends its unacknowledged results ([`send_results`]), and then its inventory
//! ([`send_inventory`]). The results must come first, because the inventory omits finished attempts
//! and the parent treats any unlisted lease as lost.
//!
//! A restarted parent knows from its journal only which children had leases. It waits for their
//! inventories with [`AwaitedInventories`], so that it does not restart tasks that are still
//! running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::batch::cut;
use muster_proto::machine::{Deadline, Gate, Output};
use muster_proto::outcome::{AttemptEnd, AttemptReport, RunResult};
use muster_proto::reason::Restart;
use muster_proto::wire::{Frame, HeldAttempt, Inventory, Reports};
use muster_proto::{AttemptId, LinkId, MasterId, Peer, Time};

use crate::ChildRegistry;

/// Resends the results that a parent has not acknowledged, grouped by master and split into frames.
/// `gate` says what must be on disk before the frames are sent.
pub fn send_results<'a, E, C>(
    link: LinkId,
    results: impl IntoIterator<Item = (&'a AttemptId, &'a Arc<RunResult>)>,
    gate: Gate,
    out: &mut Vec<Output<E, C>>,
) {
    let mut by_master: BTreeMap<MasterId, Vec<AttemptReport>> = BTreeMap::new();
    for (AttemptId { key, attempt_no }, ran) in results {
        by_master.entry(key.master).or_default().push(AttemptReport {
            task: key.task,
            attempt_no: *attempt_no,
            end: AttemptEnd::Ran(Arc::clone(ran)),
        });
    }
    for (master, reports) in by_master {
        for reports in cut(reports, AttemptReport::weight) {
            let frame = Frame::from(Reports { master, reports });
            out.push(Output::Send { link, frame, gate });
        }
    }
}

/// Sends the inventory `held` to a parent, split into frames. The last frame is marked as final.
///
/// `is_complete` is false if the sender is still waiting for the inventories of its own children.
pub fn send_inventory<E, C>(
    link: LinkId,
    held: impl IntoIterator<Item = HeldAttempt>,
    is_complete: bool,
    gate: Gate,
    out: &mut Vec<Output<E, C>>,
) {
    // The entries are small, so pass 0 as their size and split them only by count.
    let mut batches = cut(held, |_| 0);
    // Send a frame even if the inventory is empty, because the parent assigns no tasks until it has
    // received an inventory.
    let last_batch = batches.pop().unwrap_or_default();
    let batches = batches.into_iter().map(|held| (held, false));
    for (held, is_last) in batches.chain([(last_batch, true)]) {
        let frame = Frame::from(Inventory {
            held,
            last: is_last,
            settled: is_complete,
            ..Default::default()
        });
        out.push(Output::Send { link, frame, gate });
    }
}

/// The children that a restarted parent is waiting for, because they may still be running tasks.
#[derive(Debug)]
pub struct AwaitedInventories {
    peers: BTreeSet<Peer>,
    until: Time,
}

impl AwaitedInventories {
    /// Waits for `peers` until the timeout.
    pub fn new(peers: impl IntoIterator<Item = Peer>, until: Time) -> Self {
        Self { peers: peers.into_iter().collect(), until }
    }

    /// Extends the timeout.
    pub fn extend(&mut self, extension: muster_proto::Span) {
        self.until = self.until + extension;
    }

    /// Notes that a child's inventory is complete.
    pub fn remove(&mut self, peer: &Peer) {
        self.peers.remove(peer);
    }

    /// Whether the inventory of this peer is missing.
    pub fn contains(&self, peer: &Peer) -> bool {
        self.peers.contains(peer)
    }

    /// Describes which inventories are missing, and how much longer the parent waits for them.
    pub fn to_restart_status(&self, now: Time) -> Restart {
        Restart {
            first: self.peers.first().cloned(),
            others: self.peers.len().saturating_sub(1) as u64,
            wait: self.until.since(now),
        }
    }

    /// Whether all inventories have come, or the timeout has passed.
    pub fn is_over(&self, now: Time) -> bool {
        self.peers.is_empty() || now >= self.until
    }

    /// Returns when the wait ends. `why` labels the deadline in logs.
    pub fn deadline(&self, why: &'static str) -> Deadline {
        // If no child is left, return a deadline in the past to get an immediate tick.
        let at = if self.peers.is_empty() { Time(0) } else { self.until };
        Deadline { at, why }
    }

    /// Returns the awaited children that have not connected since the restart. A child that has
    /// connected may still hold tasks, even if its inventory is late.
    pub fn absent(&self, children: &ChildRegistry) -> Vec<Peer> {
        let absent = self.peers.iter().filter(|peer| !children.contains(peer));
        absent.cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::{Role, Span};

    use super::*;

    #[test]
    fn restart_note_shows_missing_children_and_remaining_time() {
        let peers = ["a", "b"].map(|site| Peer {
            role: Role::Foreman,
            site: site.to_owned(),
            name: "head".to_owned(),
        });
        let awaited = AwaitedInventories::new(peers, Time(0) + Span::secs(46));

        let note = awaited.to_restart_status(Time(0) + Span::secs(6)).to_string();

        assert!(note.contains("at most 40 s for a/head and 1 more"), "{note}");
    }
}
