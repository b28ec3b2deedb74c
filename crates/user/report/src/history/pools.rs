//! Records the size of each pool over time. The sizes form a step function with a bounded number of
//! steps.

use std::collections::BTreeMap;

use muster_proto::wire::PoolSize;

use super::GROUPS_MAX;

/// The sizes of pools over time.
#[derive(Clone, Debug, Default)]
pub struct PoolSizes {
    /// The label and current size of each pool, in order of first appearance.
    pub pools: Vec<(String, PoolSize)>,
    /// Maps a time in milliseconds to the worker counts from then on. For example, `[3, 5]` means 3
    /// workers in `pools[0]` and 5 in `pools[1]`. Pools that appeared later have no entry.
    pub steps: BTreeMap<u64, Vec<u32>>,
    /// The peak number of hosts. A host with workers of two pools counts twice.
    pub hosts_max: u64,
    /// Changes within this many milliseconds are merged into one step.
    merge_window_ms: u64,
}

impl PoolSizes {
    /// Records the size of a pool.
    pub fn set(&mut self, at_ms: u64, label: String, size: PoolSize) {
        match self.pools.iter().position(|(existing, _)| *existing == label) {
            Some(index) => self.pools[index].1 = size,
            None if self.pools.len() < GROUPS_MAX => self.pools.push((label, size)),
            None => return,
        }
        let sizes = self.pools.iter().map(|(_, size)| size);
        self.hosts_max = self.hosts_max.max(sizes.clone().map(|size| u64::from(size.hosts)).sum());
        self.add_step(at_ms, sizes.map(|size| size.workers).collect());
        // Halve the time resolution until the steps fit the limit.
        while self.steps.len() > STEPS_MAX {
            self.merge_window_ms = self.merge_window_ms.saturating_mul(2).max(1);
            for (at_ms, workers) in std::mem::take(&mut self.steps) {
                self.add_step(at_ms, workers);
            }
        }
    }

    fn add_step(&mut self, at_ms: u64, workers: Vec<u32>) {
        let last_ms = self.steps.keys().next_back().copied();
        let merge_into_ms =
            last_ms.filter(|last_ms| at_ms.saturating_sub(*last_ms) <= self.merge_window_ms);
        self.steps.insert(merge_into_ms.unwrap_or(at_ms), workers);
    }
}

/// Returns the label `site/pool`, or just the site name for workers outside any pool.
pub fn pool_label(site: &str, pool: &str) -> String {
    match pool {
        "" => site.to_owned(),
        pool => format!("{site}/{pool}"),
    }
}

/// Maximum number of steps to keep, which is as many as a figure can show.
const STEPS_MAX: usize = 800;
