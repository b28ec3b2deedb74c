//! Tracks which CPU or GPU numbers are free.

use std::collections::BTreeSet;

/// Numbers of devices, each given to one slot at a time.
#[derive(Debug)]
pub(super) struct FreeNumbers(BTreeSet<u32>);

impl FreeNumbers {
    pub fn new(numbers: impl IntoIterator<Item = u32>) -> Self {
        Self(numbers.into_iter().collect())
    }

    /// Takes up to `count` free devices. Prefers the devices in `former`, so that a function server
    /// that stays in a slot keeps its devices.
    pub fn take(&mut self, count: u32, former: &[u32]) -> Vec<u32> {
        let known = former.iter().filter(|device| self.0.contains(device));
        let others = self.0.iter().filter(|device| !former.contains(device));
        let mut taken: Vec<u32> = known.chain(others).copied().take(count as usize).collect();
        taken.sort_unstable();
        self.0.retain(|device| !taken.contains(device));
        taken
    }

    /// Releases the devices of a finished attempt.
    pub fn give_back(&mut self, devices: &[u32]) {
        self.0.extend(devices);
    }
}
