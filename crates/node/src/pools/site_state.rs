//! What the keepers of a site's pools know together: its tasks and workers, and each other's jobs.

use std::collections::{BTreeMap, BTreeSet};

use muster_pool::{Definition, Desired, Plan, Pool, WallMs, WorkerUse};
use muster_proto::limits::POOLS_MAX;
use muster_proto::wire::{PoolSummary, PoolTime, Pools, WaitingTasks};

/// The tasks and workers of a site, and its pools.
#[derive(Debug, Default)]
pub struct SiteState {
    /// The time at which the foreman last answered.
    seen_ms: WallMs,
    workers: BTreeMap<String, WorkerUse>,
    waiting: Vec<WaitingTasks>,
    drained: BTreeSet<String>,
    pools: BTreeMap<String, (Definition, Pool)>,
    /// The most jobs that the site allows all pools together.
    pub jobs_max: Option<u32>,
}

impl SiteState {
    /// Lets a pool decide, with the tasks that no other pool has workers for. Without a recent answer of the foreman, a pool only
    /// cancels jobs, if it is paused or being removed.
    pub fn plan(&mut self, now: WallMs, definition: &Definition, pool: &mut Pool) -> Plan {
        let is_fresh = now.saturating_sub(self.seen_ms) < FRESH_MS;
        if !is_fresh && definition.desired == Desired::Running {
            return Plan::default();
        }
        if is_fresh {
            pool.observe(now, definition, &self.workers);
            pool.drained_hosts.clone_from(&self.drained);
        }
        let mut waiting = self.waiting.clone();
        let others = self.pools.iter();
        for (_, (other, jobs)) in others.filter(|(name, _)| **name != definition.name) {
            jobs.cover(now, other, &mut waiting);
        }
        let others = self.pools.iter();
        let others = others.filter(|(name, _)| **name != definition.name);
        let jobs: usize = others.map(|(_, (_, other))| other.jobs.len()).sum();
        let allowed = Definition {
            max_workers: self.jobs_max.map_or(definition.max_workers, |jobs_max| {
                let left = jobs_max.saturating_sub(u32::try_from(jobs).unwrap_or(u32::MAX));
                definition.max_workers.min(left)
            }),
            ..definition.clone()
        };
        let plan = pool.plan(now, &allowed, &waiting);
        let known = (definition.clone(), pool.clone());
        self.pools.insert(definition.name.clone(), known);
        plan
    }

    /// Forgets a pool.
    pub fn remove(&mut self, name: &str) {
        self.pools.remove(name);
    }

    /// The number of workers that all pools can still start, those on their way included.
    pub fn room(&self, now: WallMs) -> u32 {
        let room = |(definition, pool): &(Definition, Pool)| {
            let connected = pool.jobs.values().filter(|job| job.connected_ms.is_some());
            let connected = u32::try_from(connected.count()).unwrap_or(u32::MAX);
            match definition.desired == Desired::Running && !pool.hold.is_on(now) {
                true => definition.max_workers.saturating_sub(connected),
                false => 0,
            }
        };
        self.pools.values().map(room).fold(0, u32::saturating_add)
    }

    /// Returns the queued jobs and the time of each pool.
    pub fn summaries(&self, site: &str) -> Pools {
        let pools = self.pools.iter().take(POOLS_MAX).map(|(name, (_, pool))| {
            let time = pool.time();
            let queued = pool.jobs.values().filter(|job| job.is_queued());
            PoolSummary {
                site: site.to_owned(),
                name: name.clone(),
                queued_jobs: queued.count().try_into().unwrap_or(u32::MAX),
                time: PoolTime {
                    queued_s: time.queued / 1_000,
                    used_s: time.used / 1_000,
                    idle_s: time.idle / 1_000,
                    lost_s: time.lost / 1_000,
                },
                ..PoolSummary::default()
            }
        });
        Pools {
            pools: pools.collect(),
        }
    }

    /// Notes what the foreman has answered.
    pub fn update(&mut self, now: WallMs, answer: SiteAnswer) {
        self.seen_ms = now;
        self.workers = answer.workers;
        self.waiting = answer.waiting;
        self.drained = answer.drained;
    }
}

/// What a foreman or master tells its pools.
#[derive(Debug)]
pub struct SiteAnswer {
    /// The connected workers, by name.
    pub workers: BTreeMap<String, WorkerUse>,
    /// The tasks that wait for a worker.
    pub waiting: Vec<WaitingTasks>,
    /// The hosts that are drained.
    pub drained: BTreeSet<String>,
}

/// The time for which an answer of the foreman counts.
const FRESH_MS: u64 = 10_000;
