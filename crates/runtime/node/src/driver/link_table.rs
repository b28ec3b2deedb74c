//! The event loop's table of open links, through which it queues frames for each peer.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::machine::Relation;
use muster_proto::wire::{CloseCode, Frame};
use muster_proto::{LinkId, Peer, Role};

use muster_transport::endpoint::Link;
use muster_transport::outbox::{LinkOutbox, Overflow};

/// A control connection that the state machine has yet to be told about.
#[derive(Debug)]
pub(super) struct NewLink {
    pub(super) id: LinkId,
    pub(super) link: Link,
    pub(super) relation: Relation,
    pub(super) outbox: Arc<LinkOutbox>,
}

/// All links for which the state machine has received `LinkUp` but not yet `LinkDown`.
#[derive(Debug, Default)]
pub(super) struct LinkTable {
    links: BTreeMap<LinkId, LinkEntry>,
    by_peer: BTreeMap<Peer, LinkId>,
    /// Links with frames queued since the last flush.
    unflushed: Vec<LinkId>,
    /// Links that are closing and still have frames to send.
    closing: Vec<Arc<LinkOutbox>>,
}

#[derive(Debug)]
struct LinkEntry {
    link: Link,
    outbox: Arc<LinkOutbox>,
    is_unflushed: bool,
}

impl LinkTable {
    /// Returns the existing link of the same peer, which `new_link` supersedes.
    ///
    /// User links never supersede each other, because one user may run several commands at once.
    pub(super) fn existing_link(&self, new_link: &NewLink) -> Option<LinkId> {
        match new_link.relation {
            Relation::Parent | Relation::Child => self.by_peer.get(new_link.link.peer()).copied(),
            Relation::User => None,
        }
    }

    /// Adds a link. The caller has removed the [existing link](LinkTable::existing_link) of the same peer.
    pub(super) fn insert(&mut self, new_link: NewLink) {
        match new_link.relation {
            Relation::Parent | Relation::Child => {
                self.by_peer.insert(new_link.link.peer().clone(), new_link.id);
            }
            Relation::User => {}
        }
        let entry = LinkEntry { link: new_link.link, outbox: new_link.outbox, is_unflushed: false };
        self.links.insert(new_link.id, entry);
    }

    /// Removes a link. Returns false if it was gone already.
    pub(super) fn remove(&mut self, id: LinkId) -> bool {
        let Some(entry) = self.links.remove(&id) else {
            return false;
        };
        if self.by_peer.get(entry.link.peer()) == Some(&id) {
            self.by_peer.remove(entry.link.peer());
        }
        true
    }

    /// Closes a link immediately, discarding its queued frames. The caller must also call `remove`.
    pub(super) fn close_now(&self, id: LinkId, code: CloseCode) {
        if let Some(entry) = self.links.get(&id) {
            entry.link.close(code);
        }
    }

    /// Closes a link once its queued frames are sent. The caller must also call `remove`.
    pub(super) fn close_after_flush(&mut self, id: LinkId, code: CloseCode) {
        if let Some(entry) = self.links.get(&id) {
            entry.outbox.close(code);
            self.closing.retain(|outbox| !outbox.is_empty());
            self.closing.push(Arc::clone(&entry.outbox));
        }
    }

    /// Queues `frame` on a link. Ignored if the link is gone.
    pub(super) fn send(&mut self, id: LinkId, frame: &Frame) -> Result<(), Overflow> {
        self.queue(id, |outbox| outbox.push(frame))
    }

    /// Queues an encoded frame on a link. Ignored if the link is gone.
    pub(super) fn send_encoded(&mut self, id: LinkId, bytes: &[u8]) -> Result<(), Overflow> {
        self.queue(id, |outbox| outbox.push_encoded(bytes))
    }

    fn queue(
        &mut self,
        id: LinkId,
        push: impl FnOnce(&LinkOutbox) -> Result<(), Overflow>,
    ) -> Result<(), Overflow> {
        let Some(entry) = self.links.get_mut(&id) else {
            return Ok(());
        };
        if !entry.is_unflushed {
            entry.is_unflushed = true;
            self.unflushed.push(id);
        }
        push(&entry.outbox)
    }

    /// Wakes the writer of every link that got frames since the last flush.
    pub(super) fn flush(&mut self) {
        for id in self.unflushed.drain(..) {
            if let Some(entry) = self.links.get_mut(&id) {
                entry.is_unflushed = false;
                entry.outbox.flush();
            }
        }
    }

    pub(super) fn contains(&self, id: LinkId) -> bool {
        self.links.contains_key(&id)
    }

    pub(super) fn len(&self) -> usize {
        self.links.len()
    }

    /// Returns the ids of all open links in ascending order.
    pub(super) fn ids(&self) -> Vec<LinkId> {
        self.links.keys().copied().collect()
    }

    /// Returns the ids of all user links.
    pub(super) fn user_ids(&self) -> Vec<LinkId> {
        let users = self.links.iter().filter(|(_, entry)| entry.link.peer().role.is_person());
        users.map(|(id, _)| *id).collect()
    }

    pub(super) fn peer(&self, id: LinkId) -> Option<&Peer> {
        self.links.get(&id).map(|entry| entry.link.peer())
    }

    /// Returns the link's peer if files should be pushed to it before it requests them. That is the
    /// case for a master or foreman on a high-latency link.
    pub(super) fn push_target(&self, id: LinkId) -> Option<&Peer> {
        let LinkEntry { link, .. } = self.links.get(&id)?;
        let is_scheduler = matches!(link.peer().role, Role::Master | Role::Foreman);
        (is_scheduler && link.is_distant()).then(|| link.peer())
    }

    pub(super) fn id_of(&self, peer: &Peer) -> Option<LinkId> {
        self.by_peer.get(peer).copied()
    }

    pub(super) fn link_to(&self, peer: &Peer) -> Option<&Link> {
        let id = self.by_peer.get(peer)?;
        self.links.get(id).map(|entry| &entry.link)
    }

    /// Returns whether all links have sent their frames.
    pub(super) fn is_flushed(&self) -> bool {
        let open = self.links.values().map(|entry| &entry.outbox);
        open.chain(&self.closing).all(|outbox| outbox.is_empty())
    }
}
