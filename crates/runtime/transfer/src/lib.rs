//! Transfers files between Muster processes. Transfers use a QUIC connection of their own, the bulk
//! connection, separate from the control connection that carries scheduling messages.
//!
//! The side that opens the control connection also opens the bulk connection, but either side can
//! send requests. Each transfer is a stream that begins with one
//! [`BulkRequest`](muster_proto::wire::bulk::BulkRequest). The data of a large file goes over
//! additional TCP streams ([`carrier`]). On a fast network where TCP is unavailable, it goes over
//! [`parallel`] QUIC connections instead.
//!
//! `fetch` sends requests and `serve` answers them. Both use `parts` for large files, and `push`
//! sends small files before they are requested. All changes to the content store go through one
//! [`StoreHandle`], in order. The workers of a site fetch large files from each other
//! ([`SitePeers`]), and foremen download files that have a URL (`url_source`).
//!
//! Lengths sent by a peer are untrusted and never determine an allocation. A transfer is aborted if
//! it is longer than announced or makes no progress for 30 seconds. A file with a wrong digest
//! never becomes visible.
//!
//! # Terms
//!
//! - A *pack* is a batch of small files that are sent, read or written together.
//! - A large file is divided into 16 KiB blocks called *groups*. A *part* is a range of groups, and
//!   a *stripe* is the set of groups that one stream fetches. *Proofs* are the hashes that verify
//!   groups.
//!
//! # Where to change what
//!
//! - Downloads: `fetch.rs`, and for large files `parts.rs` and `parts/stripes.rs`.
//! - The number of connections: `parallel.rs`.
//! - Small files that are sent along with the control message that names them: `push.rs`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_bookkeeping::BroadcastTrees;
use muster_proto::sync::Locked as _;
use muster_proto::wire::CloseCode;
use muster_proto::wire::bulk::SitePeer;
use muster_proto::{Digest, Peer, Role};
use muster_transport::endpoint::{Link, LinkStatistics};
use tokio::sync::Notify;
use tokio::time::timeout;

pub mod carrier;
pub mod curl;
pub mod fetch;
pub mod fetch_queue;
pub mod host_share;
pub mod netbench;
pub mod open_files;
pub mod parallel;
mod parts;
pub mod peer_transfer;
pub mod push;
pub mod ranges;
pub mod serve;
pub mod store_handle;
pub mod store_threads;
pub mod stream;
mod url_source;

pub use peer_transfer::SitePeers;
use push::Pushes;
pub use store_handle::StoreHandle;
pub use stream::{RefusalReason, TransferError};

/// The open bulk connections, by peer.
#[derive(Debug, Default)]
pub struct ConnectionPool {
    state: Mutex<PoolState>,
    inserted: Notify,
}

#[derive(Debug, Default)]
struct PoolState {
    /// Each peer's connection, with the connection's sequence number.
    links: BTreeMap<Peer, (u64, Link)>,
    /// For each connected master or foreman, the record of pushes.
    pushes: BTreeMap<Peer, Arc<Pushes>>,
    /// The sequence number of the newest connection. These numbers distinguish successive
    /// connections to the same peer.
    last_connection_number: u64,
    /// Decides which other workers each worker fetches large files from.
    broadcast_trees: BroadcastTrees,
}

/// Keeps a connection in the pool. Dropping the guard removes the connection, unless a newer
/// connection to the same peer has replaced it.
#[derive(Debug)]
pub struct PoolGuard {
    pool: Arc<ConnectionPool>,
    peer: Peer,
    number: u64,
}

impl Drop for PoolGuard {
    fn drop(&mut self) {
        let mut state = self.pool.state.locked();
        let connection = state.links.get(&self.peer);
        if connection.is_some_and(|(number, _)| *number == self.number) {
            state.links.remove(&self.peer);
            state.pushes.remove(&self.peer);
        }
    }
}

impl ConnectionPool {
    /// Adds a connection, and closes an older one to the same peer.
    #[must_use]
    pub fn insert(self: &Arc<Self>, link: Link) -> PoolGuard {
        let peer = link.peer().clone();
        let mut state = self.state.locked();
        state.last_connection_number += 1;
        let number = state.last_connection_number;
        if matches!(peer.role, Role::Master | Role::Foreman) {
            state.pushes.insert(peer.clone(), Arc::default());
        }
        let older = state.links.insert(peer.clone(), (number, link));
        drop(state);
        if let Some((_, older)) = older {
            older.close(CloseCode::Superseded);
        }
        self.inserted.notify_waiters();
        let pool = Arc::clone(self);
        PoolGuard { pool, peer, number }
    }

    /// Returns the connection to `peer`, waiting up to `limit` for it to be established.
    pub async fn wait_for(&self, peer: &Peer, limit: Duration) -> Option<Link> {
        let wait_for_link = async {
            loop {
                // Register for notifications before checking, so that no new connection is missed.
                let mut inserted = std::pin::pin!(self.inserted.notified());
                inserted.as_mut().enable();
                if let Some(link) = self.get(peer) {
                    return link;
                }
                inserted.await;
            }
        };
        timeout(limit, wait_for_link).await.ok()
    }

    /// Returns the push state of the connection to a master or foreman, if connected.
    pub fn pushes(&self, peer: &Peer) -> Option<Arc<Pushes>> {
        self.state.locked().pushes.get(peer).cloned()
    }

    /// Returns how many bytes may be requested from `peer` at once, or 0 if there is no connection.
    fn window_bytes(&self, peer: &Peer) -> u64 {
        self.get(peer).map_or(0, |link| {
            let parallel = link
                .parallel_links()
                .into_iter()
                .map(|parallel_link| parallel_link.window().bytes());
            link.window().bytes().max(parallel.sum())
        })
    }

    /// Returns traffic statistics for the connection to `peer`, if there is one.
    pub fn statistics(&self, peer: &Peer) -> Option<LinkStatistics> {
        self.get(peer).map(|link| link.statistics())
    }

    /// Returns the workers from which the worker on `link` may fetch a file. `port` is where the
    /// requesting worker serves files to others.
    fn site_peers(&self, link: &Link, digest: Digest, port: u16) -> Vec<SitePeer> {
        let address = SocketAddr::new(link.remote_address().ip(), port);
        let mut guard = self.state.locked();
        let state = &mut *guard;
        let connections = &state.links;
        let is_connected = |peer: &SitePeer| {
            let peer = Peer { name: peer.name.clone(), ..link.peer().clone() };
            connections.get(&peer).is_some_and(|(_, connection)| !connection.is_closed())
        };
        state.broadcast_trees.join(digest, link.peer(), address, is_connected)
    }

    /// Closes all connections.
    pub fn close(&self, code: CloseCode) {
        let connections = std::mem::take(&mut self.state.locked().links);
        for (_, link) in connections.into_values() {
            link.close(code);
        }
    }

    fn get(&self, peer: &Peer) -> Option<Link> {
        let link = self.state.locked().links.get(peer).map(|(_, link)| link.clone());
        link.filter(|link| !link.is_closed())
    }
}

/// The maximum size of a small file. Small files are held in memory, and are sent and written in
/// packs.
pub const SMALL_BYTES: u64 = 1 << 20;
/// The maximum size of a pack.
pub const PACK_BYTES: u64 = 4 << 20;
/// The maximum number of files in a pack.
pub const PACK_FILES: usize = 256;
/// The size of one disk read or write.
pub const CHUNK_BYTES: usize = 256 << 10;
/// The size of one request for part of a large file. It is just under 2 MiB, so that the data and
/// the hashes that verify it fit into a stream's flow-control window.
pub const STRIPE_BYTES: u64 = 2_016 << 10;
/// How long a transfer may go without progress. Its total duration is not limited.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
