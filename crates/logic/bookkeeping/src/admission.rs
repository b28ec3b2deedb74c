//! Decides which tasks fetch their inputs when the disk is full.
//!
//! With enough free space, every task fetches its inputs. On a full disk that would deadlock,
//! because each task would hold some of its inputs and no task could start. Instead, one task
//! continues, while the others release their inputs and are parked. Parked tasks are readmitted in
//! order as space becomes available.
//!
//! Both workers and foremen use this module. The disk's size does not tell how much fits, because
//! other processes write to the disk too, so the limit is learned. For example, if the admitted
//! tasks need 10 GB of files when the disk fills up, [`Admission::limit`] sets the limit to 10 GB.
//! If a 1 GB file is then stored successfully, [`Admission::raise_limit`] raises it to 11 GB.

use std::collections::BTreeSet;

/// The parked tasks and the learned space limit. `K` identifies a task, and sorts in admission
/// order.
#[derive(Debug)]
pub struct Admission<K> {
    /// The limit on the total size of the files that admitted tasks need.
    bytes_max: u64,
    parked: BTreeSet<K>,
}

impl<K> Default for Admission<K> {
    fn default() -> Self {
        Self { bytes_max: u64::MAX, parked: BTreeSet::new() }
    }
}

impl<K: Copy + Ord> Admission<K> {
    /// Returns whether a limit applies, because the disk has been full.
    pub fn is_limited(&self) -> bool {
        self.bytes_max < u64::MAX
    }

    /// Sets the limit to `needed_bytes` after the disk was found full.
    pub fn limit(&mut self, needed_bytes: u64) {
        self.bytes_max = needed_bytes;
    }

    /// Raises the limit after a file of size `file_bytes` was stored. `needed_bytes` is the total
    /// that admitted tasks currently need.
    pub fn raise_limit(&mut self, needed_bytes: u64, file_bytes: u64) {
        if self.is_limited() {
            self.bytes_max = self.bytes_max.max(needed_bytes).saturating_add(file_bytes);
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

    /// Returns whether a task that must fetch `missing_bytes` fits in addition to the
    /// `needed_bytes` that admitted tasks need.
    pub fn has_space(&self, needed_bytes: u64, missing_bytes: u64) -> bool {
        // If no other task needs a file, waiting would free no space. So admit this task even
        // beyond the limit, to find out whether it fits.
        needed_bytes == 0 || needed_bytes.saturating_add(missing_bytes) <= self.bytes_max
    }
}
