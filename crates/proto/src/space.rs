//! The condition of a disk: how much of its space a file store may use (X11), and whether it answers.

use serde::{Deserialize, Serialize};

use crate::Span;

/// A file system that does not answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StalledDisk {
    /// A directory that the process uses on this file system.
    pub dir: String,
    /// The time for which the oldest call has waited.
    pub time: Span,
}

impl StalledDisk {
    /// The longest name of a directory.
    pub const DIR_BYTES_MAX: usize = 800;

    /// Returns the same stall some time later.
    #[must_use]
    pub fn after(&self, time: Span) -> StalledDisk {
        StalledDisk {
            dir: self.dir.clone(),
            time: Span(self.time.0.saturating_add(time.0)),
        }
    }

    /// Shortens the directory's name and replaces its control characters, so that it fits a note.
    pub fn new(dir: &str, time: Span) -> StalledDisk {
        let printable = dir
            .chars()
            .map(|letter| if letter.is_control() { '?' } else { letter });
        StalledDisk {
            dir: printable.take(Self::DIR_BYTES_MAX / 4).collect(),
            time,
        }
    }
}

/// What holds up the disk work of a process. The default is a healthy process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskStalls {
    /// All stalled disks, including a home directory that holds only the process's keys.
    pub disks: Vec<StalledDisk>,
    /// Whether the process must not start tasks, because its store has stalled or its journal is
    /// behind.
    pub holds_work: bool,
}

/// A measurement of the file system that holds a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The size of the file system.
    pub total_bytes: u64,
    /// The bytes that are free for this user. Most quotas do not show here.
    pub free_bytes: u64,
    /// Whether a write has failed for lack of space since the previous measurement.
    pub was_full: bool,
    /// Whether a write has exceeded a quota since the previous measurement.
    pub was_over_quota: bool,
}

impl DiskSpace {
    /// A file system that is not measured yet, or that does not tell its size.
    pub const UNKNOWN: DiskSpace = DiskSpace::new(1 << 60, 1 << 60);

    /// Returns the space of a file system on which no write has failed.
    pub const fn new(total_bytes: u64, free_bytes: u64) -> DiskSpace {
        DiskSpace {
            total_bytes,
            free_bytes,
            was_full: false,
            was_over_quota: false,
        }
    }

    /// Returns the size limit of a cache that currently holds `stored` bytes.
    ///
    /// The cache leaves a quarter of the available space to sandboxes and other programs, and never
    /// makes the disk run low on space.
    pub fn cache_limit(self, stored: u64) -> u64 {
        let room = stored.saturating_add(self.free_bytes);
        room.saturating_sub((room / 4).clamp(self.free_bytes_min(), RESERVE_BYTES_MAX))
    }

    /// Returns whether less than a tenth of a small disk is free, or a gibibyte of a large one.
    pub fn is_short(self) -> bool {
        self.free_bytes < self.free_bytes_min()
    }

    /// Returns whether files of this size would make even the empty disk short of space.
    pub fn is_too_small_for(self, bytes: u64) -> bool {
        bytes > self.total_bytes - self.free_bytes_min()
    }

    /// Returns whether a master has free space for an input and an output of the same size.
    ///
    /// If inputs filled the disk, the master could not store the results that release them.
    pub fn has_room_for_input(self, bytes: u64) -> bool {
        bytes.saturating_add(bytes.min(self.total_bytes / 4).min(SHORT_BYTES)) <= self.free_bytes
    }

    fn free_bytes_min(self) -> u64 {
        (self.total_bytes / 10).min(SHORT_BYTES)
    }
}

/// The free bytes below which a large disk is short of space.
const SHORT_BYTES: u64 = 1 << 30;

/// The upper limit on the free space that a cache must leave.
const RESERVE_BYTES_MAX: u64 = 50 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_a_cache_does_not_depend_on_how_full_the_cache_is() {
        for stored in [0, 300, 800] {
            assert_eq!(DiskSpace::new(1_000, 800 - stored).cache_limit(stored), 600);
        }
    }

    #[test]
    fn cache_limit_is_zero_on_a_nearly_full_disk() {
        assert_eq!(DiskSpace::new(1_000, 50).cache_limit(40), 0);
    }
}
