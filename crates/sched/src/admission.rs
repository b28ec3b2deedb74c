//! Decides which tasks fetch their inputs when the disk is full.
//!
//! With enough free space, every task fetches its inputs. On a full disk that would deadlock,
//! because each task would hold some of its inputs and no task could start. Instead, one task
//! continues, while the others release their inputs and are parked. Parked tasks are readmitted in
//! order as space becomes available.
//!
//! Both workers and foremen use this module. The size of the disk does not say what fits, because
//! other processes write to it too. So the limit is learned: it falls to what is needed when the
//! disk is full ([`Admission::limit`]), and rises with each file that is stored
//! ([`Admission::raise_limit`]).

use std::collections::BTreeSet;

/// The parked tasks, and how much space is known to exist. `K` is a task with its position in the order.
#[derive(Debug)]
pub struct Admission<K> {
    /// The limit on the total size of needed files. A task may exceed the limit only if no other
    /// file is needed.
    bytes_max: u64,
    parked: BTreeSet<K>,
}

impl<K> Default for Admission<K> {
    fn default() -> Self {
        Self {
            bytes_max: u64::MAX,
            parked: BTreeSet::new(),
        }
    }
}

impl<K: Copy + Ord> Admission<K> {
    /// Whether the disk has been full, so that tasks are admitted one after the other.
    pub fn is_limited(&self) -> bool {
        self.bytes_max < u64::MAX
    }

    /// Limits admission after the disk was full: no more than `needed` bytes are known to fit.
    pub fn limit(&mut self, needed: u64) {
        self.bytes_max = needed;
    }

    /// Raises the limit after a file of `bytes` was stored while `needed` bytes were needed.
    pub fn raise_limit(&mut self, needed: u64, bytes: u64) {
        if self.is_limited() {
            self.bytes_max = self.bytes_max.max(needed).saturating_add(bytes);
        }
    }

    /// Makes a task wait for space.
    pub fn park(&mut self, task: K) {
        self.parked.insert(task);
    }

    /// Removes a task that is admitted or has ended. Returns whether it was parked.
    pub fn unpark(&mut self, task: K) -> bool {
        self.parked.remove(&task)
    }

    /// The parked task that is admitted next.
    pub fn first(&self) -> Option<K> {
        self.parked.first().copied()
    }

    /// Whether a task is parked.
    pub fn is_parked(&self, task: K) -> bool {
        self.parked.contains(&task)
    }

    /// Whether `missing` more bytes are known to fit in addition to `needed` bytes.
    pub fn has_space(&self, needed: u64, missing: u64) -> bool {
        // If no file is needed, waiting would free no space, so admit the task to find out whether
        // it fits.
        needed == 0 || needed.saturating_add(missing) <= self.bytes_max
    }
}
