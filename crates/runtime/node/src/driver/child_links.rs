//! Tracks the control connections of children by name, to distinguish a reconnecting child from a
//! second process with the same name.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use muster_proto::Peer;
use muster_proto::sync::Locked as _;
use muster_transport::endpoint::Link;

/// The latest control connection of each child, with a generation number that distinguishes it from
/// the child's earlier connections.
#[derive(Clone, Debug, Default)]
pub(super) struct ChildLinks {
    links: Arc<Mutex<BTreeMap<Peer, (u64, Link)>>>,
}

/// Keeps a connection registered in `ChildLinks` until the guard is dropped.
#[derive(Debug)]
pub(super) struct ChildLinkGuard {
    children: ChildLinks,
    peer: Peer,
    generation: u64,
}

impl ChildLinks {
    /// Registers a child's connection. Returns `None` if a live connection has the same name,
    /// because two processes with one name would keep displacing each other. The liveness check can
    /// take one keep-alive interval.
    pub async fn admit(&self, link: &Link) -> Option<ChildLinkGuard> {
        let peer = link.peer().clone();
        let existing = self.links.locked().get(&peer).cloned();
        let previous_generation = existing.as_ref().map(|(generation, _)| *generation);
        if let Some((_, existing)) = &existing
            && !existing.is_closed()
            && existing.is_alive().await
        {
            return None;
        }
        let mut links = self.links.locked();
        let current = links.get(&peer).map(|(generation, _)| *generation);
        // Refuse `link` if yet another connection with this name was registered during the
        // liveness check. The refused child retries, and the newer connection is then checked
        // for liveness.
        if current.is_some() && current != previous_generation {
            return None;
        }
        let generation = previous_generation.unwrap_or_default() + 1;
        links.insert(peer.clone(), (generation, link.clone()));
        Some(ChildLinkGuard { children: self.clone(), peer, generation })
    }
}

impl Drop for ChildLinkGuard {
    fn drop(&mut self) {
        let mut links = self.children.links.locked();
        let current = links.get(&self.peer);
        if current.is_some_and(|(generation, _)| *generation == self.generation) {
            links.remove(&self.peer);
        }
    }
}
