//! Simulates transfers of large files between the workers of a site.
//!
//! The workers' parent arranges all workers that want a file in a broadcast tree. A worker first
//! tries its upstream peers in that tree, and fetches from the parent as a last resort.

use core::net::{IpAddr, Ipv6Addr, SocketAddr};

use muster_proto::Digest;
use muster_proto::peer::Role;
use muster_proto::wire::bulk::SitePeer;

use crate::actor::{ActorId, Observer, RoleStateMachine};
use crate::world::{LinkChannels, World};

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    /// Returns the sources to try for a file, last to first: `[parent, b, a]` means peer `a`, then
    /// peer `b`, then the parent. An empty list means that `parent` is the only source.
    pub(super) fn choose_sources(
        &mut self,
        actor: ActorId,
        parent: ActorId,
        digest: Digest,
        bytes: u64,
    ) -> Vec<ActorId> {
        let host = &self.actors[actor.0];
        let is_large = bytes >= self.config.peer_transfer_bytes_min;
        if !is_large || host.role != Role::Worker || host.details.contents.contains_key(&digest) {
            return Vec::new();
        }
        let worker = host.details.spec.peer.clone();
        let Some(parent_process) = &mut self.actors[parent.0].process else {
            return Vec::new();
        };
        let mut trees = std::mem::take(&mut parent_process.broadcast_trees);
        let is_connected = |peer: &SitePeer| {
            let peer = self.actors[actor_at(peer.address).0].process.iter();
            let mut links = peer.flat_map(|process| process.links.iter());
            links.any(|link| link.peer == parent)
        };
        let upstream_peers = trees.join(digest, &worker, address_of(actor), is_connected);
        if let Some(parent_process) = &mut self.actors[parent.0].process {
            parent_process.broadcast_trees = trees;
        }
        let peer_actors = upstream_peers.iter().rev().map(|peer| actor_at(peer.address));
        std::iter::once(parent).chain(peer_actors).collect()
    }

    /// Returns the channels for transfers between a worker and its peers, creating them on first
    /// use. Returns `None` if the simulation does not model shared bandwidth.
    pub(super) fn peer_channel(&mut self, worker: ActorId) -> Option<LinkChannels> {
        let details = &self.actors[worker.0].details;
        if let Some(channels) = details.peer_channel {
            return Some(channels);
        }
        // A worker has parent links only if bandwidth is modelled.
        details.spec.parent_links.first()?;
        let channels = self.add_channels(details.spec.peer_bytes_per_s);
        self.actors[worker.0].details.peer_channel = Some(channels);
        Some(channels)
    }
}

/// Encodes an actor's ID as a fake socket address.
fn address_of(actor: ActorId) -> SocketAddr {
    SocketAddr::new(Ipv6Addr::from_bits(ADDRESS_PREFIX | actor.0 as u128).into(), 1)
}

/// Decodes an address created by `address_of`.
fn actor_at(address: SocketAddr) -> ActorId {
    match address.ip() {
        IpAddr::V6(ip) => ActorId((ip.to_bits() & !ADDRESS_PREFIX) as usize),
        IpAddr::V4(_) => unreachable!("the simulated network has no such addresses"),
    }
}

/// The prefix of simulated addresses, from the range for private networks.
const ADDRESS_PREFIX: u128 = 0xfd << 120;
