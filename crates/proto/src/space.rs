//! Disk health: whether a disk has stalled, and how much of it a file store may use. The limits
//! keep Muster's own files from filling a disk permanently (guarantee X11).

use serde::{Deserialize, Serialize};

use crate::Span;

/// A file system on which calls are not returning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StalledDisk {
    /// A directory that the process uses on this file system.
    pub dir: String,
    /// How long the oldest pending call has been blocked.
    pub time: Span,
}

impl StalledDisk {
    /// Maximum length of `dir` in bytes.
    pub const DIR_BYTES_MAX: usize = 800;

    /// Returns a copy whose stall has lasted `time` longer.
    #[must_use]
    pub fn after(&self, time: Span) -> StalledDisk {
        StalledDisk { dir: self.dir.clone(), time: Span(self.time.0.saturating_add(time.0)) }
    }

    /// Creates a stall report. Truncates `dir` and replaces its control characters, so that it can
    /// be shown in a status note.
    pub fn new(dir: &str, time: Span) -> StalledDisk {
        let printable =
            dir.chars().map(|character| if character.is_control() { '?' } else { character });
        StalledDisk {
            // A character takes at most four bytes in UTF-8.
            dir: printable.take(Self::DIR_BYTES_MAX / 4).collect(),
            time,
        }
    }
}

/// A process's stalled disks. The default value means that none has stalled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskStalls {
    /// All stalled disks, even those that do not block tasks, such as a home directory that holds
    /// only the process's keys.
    pub disks: Vec<StalledDisk>,
    /// Whether the process must hold back new tasks, because its store has stalled or its journal
    /// writes are falling behind.
    pub holds_work: bool,
}

/// A measurement of the file system that holds a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The size of the file system.
    pub total_bytes: u64,
    /// The bytes available to this user. Most quotas are not reflected in this number.
    pub free_bytes: u64,
    /// Whether a write has failed for lack of space since the previous measurement.
    pub was_full: bool,
    /// Whether a write has exceeded a quota since the previous measurement.
    pub was_over_quota: bool,
}

impl DiskSpace {
    /// A practically unlimited size, for a file system that has not been measured or reports no
    /// size.
    pub const UNKNOWN: DiskSpace = DiskSpace::new(1 << 60, 1 << 60);

    /// Creates a measurement with no failed writes.
    pub const fn new(total_bytes: u64, free_bytes: u64) -> DiskSpace {
        DiskSpace { total_bytes, free_bytes, was_full: false, was_over_quota: false }
    }

    /// Returns the size limit of a cache that currently holds `stored` bytes.
    ///
    /// For example, a cache of 30 GiB on a disk with 50 GiB free could grow to 80 GiB. It leaves a
    /// quarter of that to sandboxes and other programs, so its limit is 60 GiB. The part left free
    /// is at least the threshold of `is_short`, and at most `RESERVE_BYTES_MAX`.
    pub fn cache_limit(self, stored: u64) -> u64 {
        let usable_bytes = stored.saturating_add(self.free_bytes);
        usable_bytes
            .saturating_sub((usable_bytes / 4).clamp(self.free_bytes_min(), RESERVE_BYTES_MAX))
    }

    /// Returns whether free space is below 10 % of the disk or 1 GiB, whichever is less.
    pub fn is_short(self) -> bool {
        self.free_bytes < self.free_bytes_min()
    }

    /// Returns whether `bytes` would leave the disk short of space even if it held nothing else.
    pub fn is_too_small_for(self, bytes: u64) -> bool {
        bytes > self.total_bytes - self.free_bytes_min()
    }

    /// Returns whether a master has free space for an input of `bytes`, plus headroom for an
    /// output.
    ///
    /// Inputs are freed only once a result is stored, so a disk full of inputs would deadlock. The
    /// headroom equals the input's size, capped at a quarter of the disk and at `LOW_SPACE_BYTES`.
    pub fn has_room_for_input(self, bytes: u64) -> bool {
        bytes.saturating_add(bytes.min(self.total_bytes / 4).min(LOW_SPACE_BYTES))
            <= self.free_bytes
    }

    fn free_bytes_min(self) -> u64 {
        (self.total_bytes / 10).min(LOW_SPACE_BYTES)
    }
}

/// A large disk is short of space when it has fewer free bytes than this.
const LOW_SPACE_BYTES: u64 = 1 << 30;

/// The upper limit on the free space that a cache must leave.
const RESERVE_BYTES_MAX: u64 = 50 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_a_cache_does_not_depend_on_how_full_the_cache_is() {
        // Cache and free space always add up to 800 bytes, and the cache may use three quarters.
        for stored in [0, 300, 800] {
            assert_eq!(DiskSpace::new(1_000, 800 - stored).cache_limit(stored), 600);
        }
    }

    #[test]
    fn cache_limit_is_zero_on_a_nearly_full_disk() {
        // 100 bytes (10 %) must stay free, but even an empty cache would leave only 90.
        assert_eq!(DiskSpace::new(1_000, 50).cache_limit(40), 0);
    }
}
