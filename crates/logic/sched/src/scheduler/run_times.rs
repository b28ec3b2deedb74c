//! Run time statistics for each category.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::Span;

use super::estimates::CategoryEstimate;
use super::indices::{CategoryIndex, Slab};
use super::quarantine::EndCounts;

/// Tracks the arithmetic mean and an exponential moving average of run times.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunTimes {
    samples: u64,
    total_us: u64,
    /// The moving average in units of 1/256 us, so that bit shifts do not lose the precision of
    /// short runs.
    recent: u64,
    /// Whether the next sample replaces `recent` instead of being averaged into it.
    is_outdated: bool,
}

impl RunTimes {
    /// Makes the next sample replace the moving average. Used when earlier samples no longer
    /// predict run times.
    pub fn restart(&mut self) {
        self.is_outdated = self.samples > 0;
    }

    /// Adds the run time of a finished attempt.
    pub fn add(&mut self, run_time: Span) {
        let run_time = run_time.0.min(WALL_US_MAX);
        let scaled = run_time << SCALE_BITS;
        self.recent = match self.samples {
            0 => scaled,
            _more if std::mem::take(&mut self.is_outdated) => scaled,
            _more => self.recent - (self.recent >> WEIGHT_BITS) + (scaled >> WEIGHT_BITS),
        };
        self.samples += 1;
        self.total_us = self.total_us.saturating_add(run_time);
    }

    /// Adds the run time of an attempt that was stopped early. It raises the total time but not the
    /// sample count, so it increases the arithmetic mean.
    pub fn add_unfinished(&mut self, run_time: Span) {
        self.total_us = self.total_us.saturating_add(run_time.0.min(WALL_US_MAX));
    }

    /// Returns the moving average (at least 1 us), or `None` before the first sample.
    pub fn recent(&self) -> Option<Span> {
        (self.samples > 0).then_some(Span((self.recent >> SCALE_BITS).max(1)))
    }

    /// Returns the arithmetic mean (at least 1 us), or `None` with fewer than `min_samples` samples.
    pub fn mean(&self, min_samples: u64) -> Option<Span> {
        (self.samples >= min_samples).then(|| Span((self.total_us / self.samples.max(1)).max(1)))
    }
}

/// The statistics for one category.
#[derive(Debug)]
pub(super) struct Category {
    name: Arc<str>,
    class_count: u32,
    /// The value of `Categories::clock` when the category lost its last class.
    idle_since: u64,
    pub run_times: RunTimes,
    pub estimate: CategoryEstimate,
    /// How many attempts have succeeded and failed.
    pub ends: EndCounts,
}

/// Every category, by index and by name.
///
/// A category is kept after its last class is removed, so that later tasks can use its run times.
/// Up to [`CATEGORIES_KEPT_MAX`] such idle categories are kept.
#[derive(Debug, Default)]
pub(super) struct Categories {
    categories: Slab<CategoryIndex, Category>,
    by_name: BTreeMap<Arc<str>, CategoryIndex>,
    /// Categories without a class, keyed by `idle_since`.
    idle: BTreeMap<u64, CategoryIndex>,
    /// A logical clock that advances with each `release`. It orders the idle categories by age.
    clock: u64,
}

impl Categories {
    /// Adds a class to a category, creating the category if necessary.
    pub fn acquire(&mut self, name: &str) -> CategoryIndex {
        if let Some(index) = self.by_name.get(name).copied() {
            let idle_since = self.get(index).idle_since;
            self.get_mut(index).class_count += 1;
            self.idle.remove(&idle_since);
            return index;
        }
        let name: Arc<str> = name.into();
        let category = Category {
            name: name.clone(),
            class_count: 1,
            idle_since: 0,
            run_times: RunTimes::default(),
            estimate: CategoryEstimate::default(),
            ends: EndCounts::default(),
        };
        let index = self.categories.insert(category);
        self.by_name.insert(name, index);
        index
    }

    /// Removes a class from a category. Returns the idle category that was evicted to stay within
    /// the limit, if any.
    pub fn release(&mut self, index: CategoryIndex) -> Option<CategoryIndex> {
        self.clock += 1;
        let now = self.clock;
        let category = self.get_mut(index);
        category.class_count -= 1;
        if category.class_count > 0 {
            return None;
        }
        category.idle_since = now;
        self.idle.insert(now, index);
        if self.idle.len() <= CATEGORIES_KEPT_MAX {
            return None;
        }
        let (_, oldest) = self.idle.pop_first()?;
        if let Some(category) = self.categories.remove(oldest) {
            self.by_name.remove(&category.name);
        }
        Some(oldest)
    }

    pub fn get(&self, index: CategoryIndex) -> &Category {
        &self.categories[index]
    }

    pub fn get_mut(&mut self, index: CategoryIndex) -> &mut Category {
        &mut self.categories[index]
    }
}

/// Each new sample has a weight of 1/8, so the moving average adapts within about twenty runs.
const WEIGHT_BITS: u32 = 3;
/// The number of fractional bits in `RunTimes::recent`.
const SCALE_BITS: u32 = 8;
/// The cap on one run time: a hundred years, which still fits after scaling.
const WALL_US_MAX: u64 = 100 * 366 * 86_400 * 1_000_000;
const _: () = assert!(WALL_US_MAX < u64::MAX >> SCALE_BITS, "scaled run times fit");
/// The maximum number of categories without a class whose run times are kept. Each takes about 100
/// bytes.
const CATEGORIES_KEPT_MAX: usize = 4_096;
