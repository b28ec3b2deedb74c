//! Time series for a project's history. Task counts are kept in a bounded number of equal-width
//! buckets, which widen as the history grows. The number of slots (cores that workers offer) is
//! kept as a list of changes.

use std::collections::BTreeMap;

/// A project's activity, divided into time intervals.
#[derive(Clone, Debug, Default)]
pub struct Buckets {
    /// Start of the first bucket, in Unix milliseconds. Zero before the first event.
    pub begin_ms: u64,
    /// The width of a bucket in milliseconds.
    pub width_ms: u64,
    /// The time of the last event.
    pub end_ms: u64,
    /// Consecutive buckets, starting at `begin_ms`.
    pub entries: Vec<Bucket>,
}

/// The activity in one time interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bucket {
    pub submitted: u64,
    /// Tasks that succeeded.
    pub done: u64,
    /// Tasks that failed or were cancelled.
    pub not_done: u64,
    /// The total run time of all tasks within this interval.
    pub running_ms: u64,
}

impl Bucket {
    fn add(&mut self, other: &Bucket) {
        self.submitted += other.submitted;
        self.done += other.done;
        self.not_done += other.not_done;
        self.running_ms += other.running_ms;
    }
}

impl Buckets {
    /// Extends the time range to include `at_ms`, merging buckets if there would be too many.
    pub fn extend_to(&mut self, at_ms: u64) {
        if self.begin_ms == 0 {
            (self.begin_ms, self.width_ms) = (at_ms, INITIAL_WIDTH_MS);
        }
        self.end_ms = self.end_ms.max(at_ms);
        while (self.end_ms - self.begin_ms) / self.width_ms >= BUCKETS_MAX {
            self.width_ms *= 2;
            let pairs = self.entries.chunks(2).map(|pair| {
                let mut sum = Bucket::default();
                pair.iter().for_each(|bucket| sum.add(bucket));
                sum
            });
            self.entries = pairs.collect();
        }
    }

    pub fn add_submitted(&mut self, at_ms: u64, count: u64) {
        self.extend_to(at_ms);
        self.bucket_at(at_ms).submitted += count;
    }

    /// Adds a task that has ended after it ran for `wall_ms`.
    pub fn add_ended(&mut self, ended_ms: u64, wall_ms: u64, is_done: bool) {
        self.extend_to(ended_ms);
        let last = self.bucket_at(ended_ms);
        last.done += u64::from(is_done);
        last.not_done += u64::from(!is_done);
        let ended_ms = ended_ms.max(self.begin_ms);
        // Spread the run time over the buckets during which the task ran.
        let mut from = ended_ms.saturating_sub(wall_ms).max(self.begin_ms);
        while from < ended_ms {
            let next = self.begin_ms + ((from - self.begin_ms) / self.width_ms + 1) * self.width_ms;
            let until = next.min(ended_ms);
            self.bucket_at(from).running_ms += until - from;
            from = until;
        }
    }

    fn bucket_at(&mut self, at_ms: u64) -> &mut Bucket {
        let index = (at_ms.max(self.begin_ms) - self.begin_ms) / self.width_ms;
        let index = index as usize;
        if index >= self.entries.len() {
            self.entries.resize(index + 1, Bucket::default());
        }
        &mut self.entries[index]
    }
}

/// The slots of each worker and foreman over time.
#[derive(Clone, Debug, Default)]
pub struct Slots {
    /// Keyed by (site, name of the worker or foreman).
    current_slots: BTreeMap<(String, String), u32>,
    /// The changes in chronological order.
    pub changes: Vec<SlotChange>,
    /// Number of changes that were dropped after `CHANGES_MAX` was reached.
    pub dropped_changes: u64,
}

/// A change in the number of slots at a site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotChange {
    /// The time in milliseconds since 1970.
    pub at_ms: u64,
    pub site: String,
    /// The worker or foreman that joined, left or changed size.
    pub name: String,
    /// The slots of the worker or foreman before the change.
    pub before: u32,
    /// The slots of the worker or foreman after the change.
    pub after: u32,
    /// The slots of the whole site.
    pub slots: u64,
}

impl Slots {
    /// Returns the core seconds that workers offered between two times, or `None` if any change was
    /// dropped.
    pub fn core_seconds(&self, from_ms: u64, to_ms: u64) -> Option<f64> {
        // Sum the effects of all changes. For example, growing from 2 to 6 slots 10 s before
        // `to_ms` adds 40 core seconds. Shrinking subtracts in the same way.
        let effect = |change: &SlotChange| {
            (f64::from(change.after) - f64::from(change.before))
                * to_ms.saturating_sub(change.at_ms.max(from_ms)) as f64
                / 1e3
        };
        (self.dropped_changes == 0).then(|| self.changes.iter().map(effect).sum())
    }

    /// Records the current slot count of a worker or foreman.
    pub fn set(&mut self, at_ms: u64, site: String, name: String, slots: u32) {
        let peer = (site.clone(), name.clone());
        let before = match slots {
            0 => self.current_slots.remove(&peer),
            nonzero => self.current_slots.insert(peer, nonzero),
        };
        if self.changes.len() >= CHANGES_MAX {
            self.dropped_changes += 1;
            return;
        }
        let first = (site.clone(), String::new());
        let site_peers =
            self.current_slots.range(first..).take_while(|((peer_site, _), _)| *peer_site == site);
        let site_slots = site_peers.map(|(_, slots)| u64::from(*slots)).sum();
        self.changes.push(SlotChange {
            at_ms,
            site,
            name,
            before: before.unwrap_or(0),
            after: slots,
            slots: site_slots,
        });
    }
}

/// The initial bucket width.
const INITIAL_WIDTH_MS: u64 = 250;
/// The maximum number of buckets: twice as many as a chart can show.
const BUCKETS_MAX: u64 = 800;
/// Maximum number of changes to keep: enough for a month in which 1000 workers join and leave
/// daily.
const CHANGES_MAX: usize = 60_000;
