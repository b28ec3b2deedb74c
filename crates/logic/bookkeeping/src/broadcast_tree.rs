//! Arranges a site's workers in a broadcast tree for each large file, so that the source sends only
//! a few copies.
//!
//! Workers are numbered in the order of their requests. The first [`ROOTS`] workers download the
//! file from the source. Every later worker downloads it from a worker with a lower number. A
//! worker serves at most [`BRANCHES`] others, and can do so while it is still downloading:
//!
//! ```text
//! source ─┬─> 0 ─┬─> 2 ─┬─> 6 ...
//!         │      └─> 3  └─> 7
//!         └─> 1 ─┬─> 4
//!                └─> 5
//! ```
//!
//! The tree has no cycles, and the last of a thousand workers is nine hops from the source. If a
//! worker has left or is unreachable, the workers below it use their next ancestor instead.
//!
//! If one of a new worker's ancestors has left, the new worker takes that ancestor's place.
//! Without this rule, the top of the tree would empty out, and all workers would download from the
//! source.
//!
//! This module only chooses the peers. The IO driver or the simulator performs the transfers.

use core::net::SocketAddr;
use std::collections::BTreeMap;

use muster_proto::limits::{CHILDREN_MAX, SITE_PEERS_MAX};
use muster_proto::wire::bulk::SitePeer;
use muster_proto::{Digest, Peer};

/// One source's broadcast trees, keyed by file and site. Workers at different sites do not serve
/// each other.
#[derive(Debug, Default)]
pub struct BroadcastTrees {
    trees: BTreeMap<(Digest, String), Tree>,
    /// A logical clock that counts requests, used to find the least recently used tree.
    clock: u64,
}

#[derive(Debug, Default)]
struct Tree {
    workers: Vec<SitePeer>,
    /// Each worker's index in `workers`, keyed by worker name.
    numbers: BTreeMap<String, usize>,
    last_used: u64,
}

impl BroadcastTrees {
    /// Adds `worker` to the tree of a file. The worker will serve the file at `address`, unless the
    /// port is 0. Returns up to `SITE_PEERS_MAX` workers to download from, best first. If the list
    /// is empty, the worker downloads from the source.
    ///
    /// Takes O(log n) steps and calls to `is_connected` for a tree of n workers.
    pub fn join(
        &mut self,
        digest: Digest,
        worker: &Peer,
        address: SocketAddr,
        is_connected: impl Fn(&SitePeer) -> bool,
    ) -> Vec<SitePeer> {
        self.clock += 1;
        let tree = self.trees.entry((digest, worker.site.clone())).or_default();
        tree.last_used = self.clock;
        if tree.workers.len() >= CHILDREN_MAX {
            // Bound the tree's size by starting anew. The tree also lists departed workers, and at
            // this size most have probably left. This costs the source only a few extra copies.
            (tree.workers, tree.numbers) = Default::default();
        }
        let number = tree.add(&worker.name, address, &is_connected);
        let ancestors = std::iter::successors(parent_of(number), |number| parent_of(*number));
        let ancestors = ancestors.map(|number| &tree.workers[number]);
        let may_serve = |other: &&SitePeer| {
            let is_serving = other.address.port() != 0;
            // Never pair a loopback address with a non-loopback address, because they may be on
            // different hosts.
            let is_reachable = other.address.ip().is_loopback() == address.ip().is_loopback();
            is_serving && is_reachable && is_connected(other)
        };
        let peers = ancestors.filter(may_serve).take(SITE_PEERS_MAX).cloned();
        let peers = peers.collect();
        self.drop_oldest();
        peers
    }

    /// Drops the least recently used tree if there are more than [`TREES_MAX`].
    fn drop_oldest(&mut self) {
        if self.trees.len() > TREES_MAX {
            let oldest = self.trees.iter().min_by_key(|(_, tree)| tree.last_used);
            let oldest = oldest.map(|(name, _)| name.clone());
            oldest.and_then(|name| self.trees.remove(&name));
        }
    }
}

impl Tree {
    /// Assigns a number to a new worker, or updates the address of a known worker.
    fn add(
        &mut self,
        name: &str,
        address: SocketAddr,
        is_connected: impl Fn(&SitePeer) -> bool,
    ) -> usize {
        if let Some(&number) = self.numbers.get(name) {
            self.workers[number].address = address;
            return number;
        }
        let next_number = self.workers.len();
        let ancestors = std::iter::successors(parent_of(next_number), |number| parent_of(*number));
        // Replace the departed ancestor that is closest to the source, or else append the worker.
        let has_departed = |number: &usize| !is_connected(&self.workers[*number]);
        let number = ancestors.filter(has_departed).last().unwrap_or(next_number);
        let name = name.to_owned();
        self.numbers.insert(name.clone(), number);
        let worker = SitePeer { name, address };
        match self.workers.get_mut(number) {
            Some(slot) => {
                let departed = std::mem::replace(slot, worker);
                self.numbers.remove(&departed.name);
            }
            None => self.workers.push(worker),
        }
        number
    }
}

/// Returns the number of the worker that serves worker `number`, or `None` if the source serves it.
fn parent_of(number: usize) -> Option<usize> {
    Some(number.checked_sub(ROOTS)? / BRANCHES)
}

/// The number of workers that download from the source. One would suffice, but then one slow worker
/// could delay all others.
const ROOTS: usize = 2;
/// The maximum number of workers that each worker serves.
const BRANCHES: usize = 2;
/// The maximum number of trees in memory.
const TREES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use muster_proto::Role;

    use super::*;

    const FILE_DIGEST: Digest = Digest([7; 32]);

    fn worker(number: usize) -> Peer {
        Peer { role: Role::Worker, site: "campus".to_owned(), name: format!("w{number}") }
    }

    fn address(number: usize) -> SocketAddr {
        let port = u16::try_from(number + 1).expect("the worker number fits in a port");
        SocketAddr::from(([192, 0, 2, 1], port))
    }

    fn names(peers: &[SitePeer]) -> Vec<&str> {
        peers.iter().map(|peer| &*peer.name).collect()
    }

    #[test]
    fn source_and_workers_each_serve_at_most_two_copies() {
        let mut trees = BroadcastTrees::default();
        let mut served = vec![0; 1_000];
        let mut hops = vec![0; 1_000];
        let mut from_source = 0;
        for number in 0..1_000 {
            let peers = trees.join(FILE_DIGEST, &worker(number), address(number), |_| true);
            let Some(first) = peers.first() else {
                from_source += 1;
                continue;
            };
            // "w12" is worker 12.
            let other: usize = first.name[1..].parse().expect("a number");
            assert!(other < number, "a worker downloads only from an earlier worker");
            assert_eq!(first.address, address(other));
            served[other] += 1;
            hops[number] = hops[other] + 1;
        }
        assert_eq!(from_source, ROOTS);
        assert_eq!(served.iter().max(), Some(&BRANCHES));
        // `hops` does not count the first hop, from the source.
        assert_eq!(hops.iter().max(), Some(&8));
    }

    #[test]
    fn worker_churn_does_not_overload_the_source() {
        const CONNECTED_COUNT: usize = 100;
        let mut trees = BroadcastTrees::default();
        let mut from_source = 0;
        for number in 0..5_000 {
            // Only the last hundred workers are connected.
            let is_connected = |other: &SitePeer| {
                let other: usize = other.name[1..].parse().expect("a number");
                other + CONNECTED_COUNT > number
            };
            let peers = trees.join(FILE_DIGEST, &worker(number), address(number), is_connected);
            from_source += usize::from(peers.is_empty());
        }
        // Allow two copies for each complete turnover of the workers.
        assert!(from_source <= 2 * 5_000 / CONNECTED_COUNT, "{from_source} copies");
    }

    #[test]
    fn departed_non_serving_and_unreachable_workers_are_skipped() {
        let mut trees = BroadcastTrees::default();
        let non_serving = SocketAddr::new(address(0).ip(), 0);
        for number in 0..14 {
            let address = if number == 2 { non_serving } else { address(number) };
            trees.join(FILE_DIGEST, &worker(number), address, |_| true);
        }
        let mut peers_for = |number: usize, address, departed_number: usize| {
            let is_connected = |other: &SitePeer| other.name != worker(departed_number).name;
            let peers = trees.join(FILE_DIGEST, &worker(number), address, is_connected);
            names(&peers).join(" ")
        };
        // The arguments are the requesting worker, its address, and the worker that has departed
        // (99 for none). The chains are w1 -> w5 -> w13 and w0 -> w2 -> w6.
        assert_eq!(peers_for(13, address(13), 99), "w5 w1");
        assert_eq!(peers_for(13, address(13), 5), "w1");
        assert_eq!(peers_for(6, address(6), 99), "w0", "w2 has port 0");
        assert_eq!(peers_for(6, address(6), 0), "", "no peer can serve w6");
        // A worker with a loopback address is not paired with workers that have other addresses.
        assert_eq!(peers_for(13, SocketAddr::from(([127, 0, 0, 1], 9)), 99), "");
    }

    #[test]
    fn a_worker_keeps_its_number_and_sites_have_their_own_trees() {
        let mut trees = BroadcastTrees::default();
        for number in [0, 1, 2, 0, 1, 2] {
            let peers = trees.join(FILE_DIGEST, &worker(number), address(number), |_| true);
            assert_eq!(peers.is_empty(), number < 2, "w{number}");
        }
        let elsewhere = Peer { site: "cloud".to_owned(), ..worker(3) };
        assert_eq!(trees.join(FILE_DIGEST, &elsewhere, address(3), |_| true), []);
        // Requests for many different files do not let the number of trees grow without limit.
        for number in 0..2 * TREES_MAX {
            let mut digest = FILE_DIGEST;
            digest.0[..8].copy_from_slice(&number.to_le_bytes());
            trees.join(digest, &worker(0), address(0), |_| true);
        }
        assert_eq!(trees.trees.len(), TREES_MAX);
    }
}
