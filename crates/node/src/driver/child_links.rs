//! Tracks children's control connections by name, to distinguish a reconnecting child from a second
//! process with the same name.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use muster_proto::Peer;
use muster_transport::endpoint::Link;

/// The latest control connection of each child.
#[derive(Clone, Debug, Default)]
pub(super) struct ChildLinks {
    links: Arc<Mutex<BTreeMap<Peer, (u64, Link)>>>,
}

/// Keeps a connection registered in `ChildLinks` until the guard is dropped.
#[derive(Debug)]
pub(super) struct ChildLinkGuard {
    children: ChildLinks,
    peer: Peer,
    number: u64,
}

impl ChildLinks {
    /// Registers a child's connection, unless a live connection has the same name. Two processes
    /// with one name would otherwise keep displacing each other. The liveness check takes as long
    /// as a keep-alive.
    pub async fn admit(&self, link: &Link) -> Option<ChildLinkGuard> {
        let peer = link.peer().clone();
        let older = self.with(|links| links.get(&peer).cloned());
        let before = older.as_ref().map(|(number, _)| *number);
        if let Some((_, older)) = &older
            && !older.is_closed()
            && older.is_alive().await
        {
            return None;
        }
        self.with(|links| {
            let present = links.get(&peer).map(|(number, _)| *number);
            // Another child of this name may have connected meanwhile. The next attempt checks it.
            if present.is_some() && present != before {
                return None;
            }
            let number = before.unwrap_or_default() + 1;
            links.insert(peer.clone(), (number, link.clone()));
            Some(ChildLinkGuard {
                children: self.clone(),
                peer,
                number,
            })
        })
    }

    fn with<T>(&self, act: impl FnOnce(&mut BTreeMap<Peer, (u64, Link)>) -> T) -> T {
        act(&mut self.links.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for ChildLinkGuard {
    fn drop(&mut self) {
        self.children.with(|links| {
            let present = links.get(&self.peer);
            if present.is_some_and(|(number, _)| *number == self.number) {
                links.remove(&self.peer);
            }
        });
    }
}
