//! Detects file systems that have stopped responding.
//!
//! Threads wrap file system calls that should be quick in [`Disk::watch`]. The event loop can then
//! see which calls are stuck, without touching a disk itself.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use muster_proto::Span;
use muster_proto::limits::DISK_SILENCE_MAX;
use muster_proto::space::StalledDisk;
use muster_proto::sync::Locked as _;

use crate::clock::Clock;

/// A file system, identified by its device number. Messages refer to the file system by `dir`.
#[derive(Clone, Debug)]
pub struct Disk {
    dir: Arc<Path>,
    pub(super) device: u64,
}

/// Holds a call's key in `CALLS`, and removes the entry when the call returns or panics.
struct CallGuard(u64);

impl Disk {
    /// Identifies the file system of a path, which need not exist yet. This call may block.
    pub fn of(path: &Path) -> Disk {
        let dir = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let metadata = dir.ancestors().find_map(|ancestor| ancestor.metadata().ok());
        Disk { device: metadata.map_or(0, |metadata| metadata.dev()), dir: dir.into() }
    }

    /// Runs `calls` and tracks them for stall detection. The calls should normally return within a
    /// second or two.
    pub fn watch<T>(&self, calls: impl FnOnce() -> T) -> T {
        let _guard = self.begin_call();
        calls()
    }

    /// Makes one quick, watched call to detect a stall. Use this before work that takes too long to
    /// be watched itself.
    pub fn probe(&self) {
        self.watch(|| rustix::fs::statvfs(&*self.dir).ok());
    }

    /// Returns whether a call on this file system has waited for too long.
    pub fn is_stalled(&self) -> bool {
        CALLS
            .locked()
            .values()
            .any(|(disk, started)| disk.device == self.device && age(started) >= DISK_SILENCE_MAX)
    }

    fn begin_call(&self) -> CallGuard {
        let mut calls = CALLS.locked();
        let number = calls.last_key_value().map_or(0, |(last, _)| last + 1);
        calls.insert(number, (self.clone(), Clock::start()));
        CallGuard(number)
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        CALLS.locked().remove(&self.0);
    }
}

/// Returns one entry per stalled file system, with the age of its oldest stuck call.
pub fn stalled_disks() -> Vec<StalledDisk> {
    let mut by_device = BTreeMap::new();
    for (disk, started) in
        CALLS.locked().values().filter(|(_, started)| age(started) >= DISK_SILENCE_MAX)
    {
        by_device
            .entry(disk.device)
            .or_insert_with(|| StalledDisk::new(&disk.dir.to_string_lossy(), age(started)));
    }
    by_device.into_values().collect()
}

fn age(started: &Clock) -> Span {
    Span(started.now().0)
}

/// The watched calls in progress, keyed by sequence number. Each clock started when its call began.
/// The number of threads bounds the size of this map.
static CALLS: Mutex<BTreeMap<u64, (Disk, Clock)>> = Mutex::new(BTreeMap::new());
