//! Counts the workers below a master or foreman by site and pool.

use std::collections::BTreeMap;

use muster_proto::limits::POOLS_MAX;
use muster_proto::wire::{Offer, PoolSize, PoolSummary, Pools, pool_of_worker};
use muster_proto::{LinkId, Role};

use crate::ChildRegistry;

/// Combines the directly connected workers with the counts that foremen report. Adding or removing
/// a worker costs O(log n).
#[derive(Debug, Default)]
pub struct PoolTable {
    workers: BTreeMap<LinkId, Worker>,
    pools: BTreeMap<PoolKey, PoolWorkers>,
    /// The latest pool report from each link.
    reported: BTreeMap<LinkId, Vec<PoolSummary>>,
    has_changed: bool,
}

/// A site name and a pool name.
type PoolKey = (String, String);

#[derive(Debug)]
struct Worker {
    pool: PoolKey,
    host: String,
    slots: u32,
}

#[derive(Debug, Default)]
struct PoolWorkers {
    count: u32,
    slots: u64,
    /// The number of workers on each host.
    by_host: BTreeMap<String, u32>,
}

impl PoolTable {
    /// Adds or updates the worker at `link` with the resources that it offers. Ignores foremen.
    pub fn set_offer(&mut self, link: LinkId, offer: &Offer, children: &ChildRegistry) {
        let peer = children.child_at(link).and_then(|child| children.peer_of(child));
        let Some(peer) = peer.filter(|peer| peer.role == Role::Worker) else {
            return;
        };
        self.disconnect(link);
        let slots = offer
            .shapes
            .iter()
            .map(|(shape, count)| (shape.cores_milli / 1_000).saturating_mul(*count));
        let name = pool_of_worker(&peer.name).unwrap_or_default();
        let worker = Worker {
            pool: (peer.site.clone(), name.to_owned()),
            host: offer.host.clone(),
            slots: slots.fold(0, u32::saturating_add),
        };
        let pool = self.pools.entry(worker.pool.clone()).or_default();
        pool.count += 1;
        pool.slots += u64::from(worker.slots);
        *pool.by_host.entry(worker.host.clone()).or_default() += 1;
        self.workers.insert(link, worker);
        self.has_changed = true;
    }

    /// Replaces the pool report from `link`.
    ///
    /// A foreman may only report on its own site and the sites below it. Any other site name is
    /// replaced with the foreman's site. The process that submits a pool's batch jobs also sends
    /// reports. It has no workers below it, so its worker counts are set to zero.
    pub fn set_reported(&mut self, link: LinkId, mut frame: Pools, children: &ChildRegistry) {
        let foreman = children.child_at(link).and_then(|child| children.peer_of(child));
        for pool in &mut frame.pools {
            match foreman {
                Some(_) if children.link_to_site(&pool.site) == Some(link) => {}
                Some(foreman) => pool.site.clone_from(&foreman.site),
                None => pool.size = PoolSize::default(),
            }
        }
        self.has_changed |= self.reported.get(&link) != Some(&frame.pools);
        self.reported.insert(link, frame.pools);
    }

    /// Forgets the peer of a lost link.
    pub fn disconnect(&mut self, link: LinkId) {
        self.has_changed |= self.reported.remove(&link).is_some();
        let Some(worker) = self.workers.remove(&link) else {
            return;
        };
        self.has_changed = true;
        let pool =
            self.pools.get_mut(&worker.pool).expect("every known worker's pool is in the table");
        pool.count -= 1;
        pool.slots -= u64::from(worker.slots);
        // Keep the host's entry only if another worker remains on the host.
        if let Some(count @ 2..) = pool.by_host.remove(&worker.host) {
            pool.by_host.insert(worker.host, count - 1);
        }
        if pool.count == 0 {
            self.pools.remove(&worker.pool);
        }
    }

    /// Returns whether anything has changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Returns at most [`POOLS_MAX`] summaries, sorted by site and name.
    pub fn summaries(&self) -> Vec<PoolSummary> {
        let local = self.pools.iter().map(|((site, name), pool)| PoolSummary {
            site: site.clone(),
            name: name.clone(),
            size: PoolSize {
                workers: pool.count,
                hosts: pool.by_host.len().try_into().unwrap_or(u32::MAX),
                slots: pool.slots.try_into().unwrap_or(u32::MAX),
            },
            ..PoolSummary::default()
        });
        let mut merged: BTreeMap<PoolKey, PoolSummary> = BTreeMap::new();
        for pool in local.chain(self.reported.values().flatten().cloned()) {
            let entry = merged.entry((pool.site.clone(), pool.name.clone()));
            entry.and_modify(|existing| existing.merge(&pool)).or_insert(pool);
        }
        merged.into_values().take(POOLS_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::{Peer, Resources};

    use super::*;
    use muster_sched::Scheduler;

    #[test]
    fn workers_are_counted_by_pool_and_a_foreman_reports_its_own_site_only() {
        let mut children = ChildRegistry::default();
        let mut sched = Scheduler::new(0);
        let mut table = PoolTable::default();
        let offer = Offer {
            host: "node".to_owned(),
            shapes: vec![(Resources::cores(4), 1)],
            processor_level: 0,
            featured: Vec::new(),
            counted: Vec::new(),
            sites: Vec::new(),
            protection: Vec::new(),
            is_disk_full: false,
            is_stalled: false,
            search_paths: 0,
            reserve: None,
            holds_results: false,
        };
        // A worker's name contains its pool, here `big-gpu`. The worker `desk` is in no pool.
        let peers = [
            (Role::Worker, "muster-big-gpu-0a12ff-1"),
            (Role::Worker, "muster-big-gpu-0a12ff-2"),
            (Role::Worker, "desk"),
            (Role::Foreman, "head"),
        ];
        for (link, (role, name)) in (1..).map(LinkId).zip(peers) {
            let site = "a".to_owned();
            let name = name.to_owned();
            children.connect(link, Peer { role, site, name }, &mut sched);
            table.set_offer(link, &offer, &children);
        }
        let sizes = |table: &PoolTable| -> Vec<String> {
            let pools = table.summaries().into_iter();
            pools
                .map(|PoolSummary { site, name, size, .. }| {
                    format!("{site}/{name} {} {} {}", size.workers, size.hosts, size.slots)
                })
                .collect()
        };
        // The columns are site/pool, workers, hosts and slots.
        assert_eq!(sizes(&table), ["a/ 1 1 4", "a/big-gpu 2 1 8"]);

        // The foreman of site `a` reports two `big-gpu` workers under another site's name.
        let mut pools = table.summaries().split_off(1);
        pools[0].site = "another".to_owned();
        table.set_reported(LinkId(4), Pools { pools, ..Pools::default() }, &children);
        table.disconnect(LinkId(1));
        table.disconnect(LinkId(3));
        // The foreman's two workers count for site `a`, as does the one that is still connected.
        assert_eq!(sizes(&table), ["a/big-gpu 3 2 12"]);
    }
}
