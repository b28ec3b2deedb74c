//! What a master or foreman knows of the pools below it.

use muster_proto::LinkId;
use muster_proto::wire::{Offer, PoolSummary, Pools, WaitingTasks};

use crate::{ChildRegistry, DemandShares, PoolTable};

/// The workers that pools can still start, and the jobs and workers that they have.
#[derive(Debug, Default)]
pub struct PoolTracker {
    shares: DemandShares,
    /// `None` where it is not read, as in simulations.
    table: Option<Box<PoolTable>>,
}

impl PoolTracker {
    /// Begins to count jobs and workers by pool.
    pub fn enable_table(&mut self) {
        self.table = Some(Box::default());
    }

    /// Notes how many workers the pools behind a link can still start.
    pub fn set_room(&mut self, link: LinkId, workers: u32) {
        self.shares.set_room(link, workers);
    }

    /// Returns how many workers all pools can still start.
    pub fn total_room(&self) -> u32 {
        self.shares.total()
    }

    /// Returns the part of the waiting tasks for which the pools behind a link start workers.
    pub fn share(&self, link: LinkId, waiting: &[WaitingTasks]) -> Vec<WaitingTasks> {
        self.shares.share(link, waiting)
    }

    /// Counts the workers of a child's offer.
    pub fn set_offer(&mut self, link: LinkId, offer: &Offer, children: &ChildRegistry) {
        if let Some(table) = &mut self.table {
            table.set_offer(link, offer, children);
        }
    }

    /// Notes what a peer reports about its pools.
    pub fn set_reported(&mut self, link: LinkId, frame: Pools, children: &ChildRegistry) {
        if let Some(table) = &mut self.table {
            table.set_reported(link, frame, children);
        }
    }

    /// Forgets a link. Returns whether that may have changed the total room.
    pub fn disconnect(&mut self, link: LinkId) -> bool {
        if let Some(table) = &mut self.table {
            table.disconnect(link);
        }
        self.shares.disconnect(link)
    }

    /// Returns the state of each pool.
    pub fn summaries(&self) -> Vec<PoolSummary> {
        self.table
            .iter()
            .flat_map(|table| table.summaries())
            .collect()
    }

    /// Returns whether jobs and workers are counted by pool.
    pub fn has_table(&self) -> bool {
        self.table.is_some()
    }

    /// Returns whether the summaries have changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        self.table
            .as_mut()
            .is_some_and(|table| table.take_changed())
    }
}
