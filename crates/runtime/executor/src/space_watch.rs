//! Samples free disk space while a task runs, so that a task that hit a full disk can be retried
//! elsewhere (guarantee W4).
//!
//! A program such as `sort` may fill the disk and delete its temporary files immediately, so a
//! check after it exits would find free space. The less space is free, the more often the disk is
//! measured.

use muster_proto::space::DiskSpace;
use muster_proto::{Span, Time};

/// The free-space measurements taken during the current execution.
#[derive(Debug, Default)]
pub(super) struct SpaceWatch {
    /// When the next measurement is due.
    pub next_check: Time,
    last_sample: Option<DiskSpace>,
    /// The decrease in free space between the last two measurements.
    last_decrease_bytes: u64,
    /// The highest free space measured during this execution.
    free_bytes_max: u64,
    /// Whether free space has become low (`DiskSpace::is_short`), or fallen below half of
    /// `free_bytes_max`.
    has_shrunk: bool,
}

impl SpaceWatch {
    /// Discards the measurements of the previous execution, whose sandbox has been emptied.
    pub fn begin_execution(&mut self) {
        *self = SpaceWatch { next_check: self.next_check, ..SpaceWatch::default() };
    }

    /// Returns whether free space is low, and two more decreases like the last one would use it up.
    pub fn is_running_out(&self) -> bool {
        self.last_sample.is_some_and(|space| {
            space.is_short() && space.free_bytes <= 2 * self.last_decrease_bytes
        })
    }

    /// Returns whether free space has fallen significantly. Only then is a task's "disk full"
    /// message attributed to this disk.
    pub fn has_shrunk(&self) -> bool {
        self.has_shrunk
    }

    /// Estimates how many bytes the execution wrote, assuming that it filled the disk: all the
    /// space that was free before. Returns 0 unless `has_shrunk` is set.
    pub fn filled_bytes(&self) -> u64 {
        if self.has_shrunk { self.free_bytes_max } else { 0 }
    }

    /// Records a measurement. Returns true if space was running out and has now increased, which
    /// suggests that the disk filled up in between.
    pub fn add(&mut self, now: Time, space: DiskSpace) -> bool {
        let free_before = self.last_sample.unwrap_or(space).free_bytes;
        let free = space.free_bytes;
        let has_recovered = self.is_running_out() && free > free_before;
        (self.last_sample, self.last_decrease_bytes) =
            (Some(space), free_before.saturating_sub(free));
        self.free_bytes_max = self.free_bytes_max.max(free);
        self.has_shrunk |= space.is_short() || free < self.free_bytes_max / 2;
        // Measure again when the fastest possible writer could have filled the disk.
        self.next_check =
            now + Span(free / WRITE_BYTES_PER_US_MAX).clamp(INTERVAL_MIN, INTERVAL_MAX);
        has_recovered
    }
}

/// An upper bound on how fast a host's tasks write: 4 GB/s.
const WRITE_BYTES_PER_US_MAX: u64 = 4_000;
const INTERVAL_MIN: Span = Span::millis(1);
const INTERVAL_MAX: Span = Span::secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_that_recovers_from_running_out_counts_as_full() {
        // Three samples of free space out of 100, and whether the third implies a full disk.
        for (free, expected) in [
            // Space falls fast to a low level, then reappears.
            ([30, 5, 90], true),
            // Space does not reappear.
            ([30, 5, 5], false),
            // Space falls too slowly to have run out.
            ([9, 8, 90], false),
            // Space is never low.
            ([90, 30, 90], false),
        ] {
            let mut watch = SpaceWatch::default();
            let was_full = free.map(|free| watch.add(Time(0), DiskSpace::new(100, free)));
            assert_eq!(was_full, [false, false, expected], "{free:?}");
        }
    }
}
