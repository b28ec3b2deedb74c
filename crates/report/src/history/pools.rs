//! The workers of each pool over time, in a bounded number of steps.

use std::collections::BTreeMap;

use muster_proto::wire::PoolSize;

use super::GROUPS_MAX;

/// The sizes of pools over time.
#[derive(Clone, Debug, Default)]
pub struct PoolSizes {
    /// Each pool in the order of its first event: its label, and its size now.
    pub pools: Vec<(String, PoolSize)>,
    /// The worker count of each pool, by time. A step omits pools that appeared later.
    pub steps: BTreeMap<u64, Vec<u32>>,
    /// The peak number of hosts. A host with workers of two pools counts twice.
    pub hosts_max: u64,
    /// Changes within this time make one step.
    step_ms: u64,
}

impl PoolSizes {
    /// Notes the size of a pool.
    pub fn set(&mut self, at_ms: u64, label: String, size: PoolSize) {
        match self.pools.iter().position(|(known, _)| *known == label) {
            Some(number) => self.pools[number].1 = size,
            None if self.pools.len() < GROUPS_MAX => self.pools.push((label, size)),
            None => return,
        }
        let sizes = self.pools.iter().map(|(_, size)| size);
        self.hosts_max = self
            .hosts_max
            .max(sizes.clone().map(|size| u64::from(size.hosts)).sum());
        self.add_step(at_ms, sizes.map(|size| size.workers).collect());
        while self.steps.len() > STEPS_MAX {
            self.step_ms = self.step_ms.saturating_mul(2).max(1);
            for (at_ms, workers) in std::mem::take(&mut self.steps) {
                self.add_step(at_ms, workers);
            }
        }
    }

    fn add_step(&mut self, at_ms: u64, workers: Vec<u32>) {
        let last_ms = self.steps.keys().next_back().copied();
        let near_ms = last_ms.filter(|last_ms| at_ms.saturating_sub(*last_ms) <= self.step_ms);
        self.steps.insert(near_ms.unwrap_or(at_ms), workers);
    }
}

/// Names a pool with its site. Workers without a pool have the name of their site.
pub fn pool_label(site: &str, pool: &str) -> String {
    match pool {
        "" => site.to_owned(),
        pool => format!("{site}/{pool}"),
    }
}

/// Steps that are kept: as many as a figure can show.
const STEPS_MAX: usize = 800;
