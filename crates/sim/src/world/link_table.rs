//! The table of open links of one simulated process.

use muster_proto::LinkId;
use smallvec::SmallVec;

use crate::actor::ActorId;
use crate::network::{ConnId, ConnectionSide};

/// One process's end of a connection.
#[derive(Debug)]
pub(super) struct Link {
    pub conn: ConnId,
    pub side: ConnectionSide,
    pub peer: ActorId,
    /// Whether this end is a child that has not finished sending its inventory. The inventory lists
    /// the child's attempts, and is sent after each connect.
    pub is_sending_inventory: bool,
}

/// Links, indexed by ID for constant-time lookup. IDs are not reused, so a closed link leaves
/// `None`.
#[derive(Debug, Default)]
pub(super) struct LinkTable {
    /// Stores two links inline, because few workers open more than two in their lifetime.
    slots: SmallVec<Option<Link>, 2>,
}

impl LinkTable {
    /// Reserves the next link ID. IDs start at 1.
    pub fn allocate(&mut self) -> LinkId {
        self.slots.push(None);
        LinkId(self.slots.len() as u32)
    }

    /// Stores a link under an ID from `allocate`.
    pub fn insert(&mut self, id: LinkId, link: Link) {
        if let Some(slot) = self.slots.get_mut(index_of(id)) {
            *slot = Some(link);
        }
    }

    pub fn get(&self, id: LinkId) -> Option<&Link> {
        self.slots.get(index_of(id))?.as_ref()
    }

    pub fn get_mut(&mut self, id: LinkId) -> Option<&mut Link> {
        self.slots.get_mut(index_of(id))?.as_mut()
    }

    pub fn remove(&mut self, id: LinkId) {
        if let Some(link) = self.slots.get_mut(index_of(id)) {
            *link = None;
        }
    }

    /// Returns the open links in ID order.
    pub fn iter(&self) -> impl Iterator<Item = &Link> {
        self.slots.iter().flatten()
    }
}

fn index_of(id: LinkId) -> usize {
    (id.0 as usize).wrapping_sub(1)
}
