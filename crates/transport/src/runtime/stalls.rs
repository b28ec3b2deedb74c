//! Notices file systems that do not answer.
//!
//! A thread wraps each call that should be quick in [`Disk::watch`]. The event loop sees which calls
//! have not returned, without touching a disk itself.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use muster_proto::Span;
use muster_proto::limits::DISK_SILENCE_MAX;
use muster_proto::space::StalledDisk;

use super::lock;
use crate::clock::Clock;

/// A file system, named by a directory that the process uses on it.
#[derive(Clone, Debug)]
pub struct Disk {
    dir: Arc<Path>,
    pub(super) device: u64,
}

/// Removes a call from the table when it returns or panics.
struct CallGuard(u64);

impl Disk {
    /// Identifies the file system of a path, which need not exist yet. This call may block.
    pub fn of(path: &Path) -> Disk {
        let dir = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let found = dir.ancestors().find_map(|above| above.metadata().ok());
        Disk {
            device: found.map_or(0, |found| found.dev()),
            dir: dir.into(),
        }
    }

    /// Runs `calls` and tracks them for stall detection. The calls should normally return within a
    /// second or two.
    pub fn watch<T>(&self, calls: impl FnOnce() -> T) -> T {
        let _guard = self.begin_call();
        calls()
    }

    /// Waits until the file system answers, before work that is too long to be watched.
    pub fn probe(&self) {
        self.watch(|| rustix::fs::statvfs(&*self.dir).ok());
    }

    /// Returns whether a call on this file system has waited for too long.
    pub fn is_stalled(&self) -> bool {
        lock(&CALLS)
            .values()
            .any(|(disk, began)| disk.device == self.device && age(began) >= DISK_SILENCE_MAX)
    }

    fn begin_call(&self) -> CallGuard {
        let mut calls = lock(&CALLS);
        let number = calls.last_key_value().map_or(0, |(last, _)| last + 1);
        calls.insert(number, (self.clone(), Clock::start()));
        CallGuard(number)
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        lock(&CALLS).remove(&self.0);
    }
}

/// Returns each stalled file system once, with its oldest call.
pub fn stalled_disks() -> Vec<StalledDisk> {
    let mut by_device = BTreeMap::new();
    for (disk, began) in lock(&CALLS)
        .values()
        .filter(|(_, began)| age(began) >= DISK_SILENCE_MAX)
    {
        by_device
            .entry(disk.device)
            .or_insert_with(|| StalledDisk::new(&disk.dir.to_string_lossy(), age(began)));
    }
    by_device.into_values().collect()
}

fn age(began: &Clock) -> Span {
    Span(began.now().0)
}

/// The calls in progress, oldest first. There are no more than the process has threads.
static CALLS: Mutex<BTreeMap<u64, (Disk, Clock)>> = Mutex::new(BTreeMap::new());
