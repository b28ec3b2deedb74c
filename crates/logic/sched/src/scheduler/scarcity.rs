//! Finds the tasks that need scarce workers: workers with GPUs, or with an unusually large amount
//! of memory.
//!
//! These tasks are scheduled before all others. Otherwise ordinary tasks would take the cores of
//! the scarce workers, and leave the GPUs or memory idle.
//!
//! There is one special case. Suppose that only the GPU workers have enough cores for a 64-core
//! task. GPU tasks would always go first and starve that task. So while GPU tasks are waiting, the
//! 64-core task counts as scarce too. The same holds for large-memory workers.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::{Resources, TaskKey};

use super::Scheduler;

/// Whether few or many workers can run a class. `Scarce` classes are scheduled first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Supply {
    Scarce,
    Ample,
}

/// The number of workers with each shape, including workers below foremen.
#[derive(Debug, Default)]
pub(super) struct WorkerCensus {
    /// Disk space is zeroed in the keys, because it varies between otherwise equal workers.
    workers: BTreeMap<Resources, u64>,
    /// The shapes of the scarce workers that waiting tasks need for their GPUs or memory.
    contested_shapes: BTreeSet<Resources>,
    has_changed: bool,
}

impl WorkerCensus {
    /// Adds workers, given as shapes with their counts.
    pub fn add(&mut self, shapes: &[(Resources, u32)]) {
        self.change(shapes, u64::saturating_add);
    }

    /// Removes workers that `add` has added.
    pub fn subtract(&mut self, shapes: &[(Resources, u32)]) {
        self.change(shapes, u64::saturating_sub);
    }

    /// Returns whether the supply of any class may have changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Recomputes `contested_shapes` from the requests of the waiting `Scarce` classes.
    pub fn set_waiting(&mut self, requests: impl Iterator<Item = Resources>) {
        let needs = requests.map(|request| Resources { cores_milli: 0, disk_bytes: 0, ..request });
        let mut contested = BTreeSet::new();
        for need in needs.take(REQUESTS_MAX).filter(|need| self.is_scarce(need)) {
            contested.extend(self.workers.keys().filter(|shape| need.fits(shape)));
        }
        self.has_changed |= contested != self.contested_shapes;
        self.contested_shapes = contested;
    }

    /// Returns `Scarce` if a request needs scarce GPUs or memory, or if it fits only on workers in
    /// `contested_shapes` (the special case in the module documentation).
    pub fn supply_for(&self, request: &Resources) -> Supply {
        let request = Resources { disk_bytes: 0, ..*request };
        let mut fitting = self.workers.keys().filter(|shape| request.fits(shape));
        let is_contested = |shape| self.contested_shapes.contains(shape);
        if self.is_scarce(&request)
            || !self.contested_shapes.is_empty() && fitting.all(is_contested)
        {
            Supply::Scarce
        } else {
            Supply::Ample
        }
    }

    /// Returns whether a request needs scarce GPUs or memory.
    ///
    /// GPUs are scarce if the GPU workers have at most 80 % of all cores. Memory is scarce if the
    /// workers with enough memory have at most 50 % of all cores. With higher thresholds, too few
    /// cores would be left for other tasks.
    fn is_scarce(&self, request: &Resources) -> bool {
        let cores_with = |gpus: u32, memory_bytes: u64| -> u128 {
            let suitable = self
                .workers
                .iter()
                .filter(|(shape, _)| shape.gpus >= gpus && shape.memory_bytes >= memory_bytes);
            suitable.map(|(shape, count)| u128::from(shape.cores_milli) * u128::from(*count)).sum()
        };
        // `cores_with(0, 0)` counts all cores. The ranges start at 1, so a resource that no worker
        // has is not scarce.
        request.gpus > 0 && (1..=cores_with(0, 0) * 4 / 5).contains(&cores_with(1, 0))
            || request.memory_bytes > 0
                && (1..=cores_with(0, 0) / 2).contains(&cores_with(0, request.memory_bytes))
    }

    fn change(&mut self, shapes: &[(Resources, u32)], apply: fn(u64, u64) -> u64) {
        for (shape, count) in shapes {
            let shape = Resources { disk_bytes: 0, ..*shape };
            let workers = self.workers.entry(shape).or_default();
            *workers = apply(*workers, u64::from(*count));
            if *workers == 0 {
                self.workers.remove(&shape);
            }
            self.has_changed = true;
        }
    }
}

impl Scheduler {
    /// Returns whether a task needs scarce workers.
    pub fn is_scarce(&self, key: TaskKey) -> bool {
        let task = self.tasks.find(key).map(|task| self.tasks.get(task));
        task.is_some_and(|task| self.classes.get(task.class).supply == Supply::Scarce)
    }
}

/// The maximum number of requests that `set_waiting` looks at.
const REQUESTS_MAX: usize = 64;
