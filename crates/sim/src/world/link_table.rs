//! The links of one process.

use muster_proto::LinkId;
use smallvec::SmallVec;

use crate::actor::ActorId;
use crate::network::{ConnId, ConnectionSide};

/// A link as its process knows it.
#[derive(Debug)]
pub(super) struct Link {
    pub conn: ConnId,
    pub side: ConnectionSide,
    pub peer: ActorId,
    /// Whether this end is a child that has not yet sent its whole inventory.
    pub is_sending_inventory: bool,
}

/// Links by number. Numbers are not reused, and closed links leave an empty place, so that a look-up takes the same
/// time in a small and in a very large world.
#[derive(Debug, Default)]
pub(super) struct LinkTable {
    /// Most processes have one link, and few workers have more than two in their lifetime.
    by_number: SmallVec<[Option<Link>; 2]>,
}

impl LinkTable {
    /// Returns the number of the next link, the first being 1.
    pub fn allocate(&mut self) -> LinkId {
        self.by_number.push(None);
        LinkId(self.by_number.len() as u32)
    }

    /// Adds a link under its number.
    pub fn insert(&mut self, id: LinkId, link: Link) {
        if let Some(free) = self.by_number.get_mut(index_of(id)) {
            *free = Some(link);
        }
    }

    pub fn get(&self, id: LinkId) -> Option<&Link> {
        self.by_number.get(index_of(id))?.as_ref()
    }

    pub fn get_mut(&mut self, id: LinkId) -> Option<&mut Link> {
        self.by_number.get_mut(index_of(id))?.as_mut()
    }

    pub fn remove(&mut self, id: LinkId) {
        if let Some(link) = self.by_number.get_mut(index_of(id)) {
            *link = None;
        }
    }

    /// Returns the open links, in order of their numbers.
    pub fn iter(&self) -> impl Iterator<Item = &Link> {
        self.by_number.iter().flatten()
    }
}

fn index_of(id: LinkId) -> usize {
    (id.0 as usize).wrapping_sub(1)
}
