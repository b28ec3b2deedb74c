//! Computes a cache's size limit: the minimum of the configured limit, a limit based on free disk
//! space, and a limit inferred from quota errors. This keeps the cache from filling the disk
//! (guarantee X11).

use muster_proto::space::DiskSpace;
use muster_proto::{Span, Time};

/// One cache's limits, in bytes. File sizes are rounded up to whole disk blocks.
#[derive(Debug)]
pub(super) struct CacheLimit {
    pub configured: u64,
    /// The part of `configured` that files outside the store use.
    pub others: u64,
    /// The last measurement of the disk.
    pub space: DiskSpace,
    of_disk: u64,
    /// The limit inferred from an exceeded quota, and its expiry time.
    of_quota: Option<(u64, Time)>,
    /// The peak size of the cache since the last measurement.
    peak: u64,
}

impl CacheLimit {
    pub fn new(configured: u64) -> CacheLimit {
        CacheLimit {
            configured,
            others: 0,
            space: DiskSpace::UNKNOWN,
            of_disk: u64::MAX,
            of_quota: None,
            peak: 0,
        }
    }

    /// Updates the peak size. Called before each eviction.
    pub fn note_size(&mut self, stored: u64) {
        self.peak = self.peak.max(stored);
    }

    /// Applies a measurement that was made while the cache held `stored` bytes.
    pub fn set_space(&mut self, now: Time, space: DiskSpace, stored: u64) {
        let peak = std::mem::replace(&mut self.peak, stored).max(stored);
        (self.space, self.of_disk) = (space, space.cache_limit(stored));
        // The quota's size is unknown, so estimate it as the cache's peak size, and leave half of
        // that to the user's other files. Raise the limit if a larger peak has fitted since.
        self.of_quota = if space.was_over_quota {
            Some((peak / 2, now + QUOTA_REMEMBERED))
        } else {
            self.of_quota
                .filter(|(_, until)| now < *until)
                .map(|(bytes, until)| (bytes.max(peak / 2), until))
        };
    }

    /// Returns the smaller of the disk limit and the quota limit.
    pub fn room(&self) -> u64 {
        self.of_quota
            .map_or(self.of_disk, |(bytes, _)| bytes.min(self.of_disk))
    }

    /// Returns the smallest of all limits.
    pub fn bytes_max(&self) -> u64 {
        self.room().min(self.configured.saturating_sub(self.others))
    }
}

/// How long an inferred quota limit applies. The limit expires because the user may have deleted
/// files.
const QUOTA_REMEMBERED: Span = Span::secs(24 * 3_600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x11_a_cache_keeps_to_half_of_what_has_exceeded_a_quota_for_a_day() {
        let (mut limit, unlimited_disk) = (CacheLimit::new(5_000), DiskSpace::UNKNOWN);
        limit.note_size(800);

        limit.set_space(
            Time(0),
            DiskSpace {
                was_over_quota: true,
                ..unlimited_disk
            },
            0,
        );
        limit.set_space(Time(1), unlimited_disk, 400);
        assert_eq!(limit.bytes_max(), 400);

        limit.set_space(Time(0) + QUOTA_REMEMBERED, unlimited_disk, 400);
        assert_eq!(limit.bytes_max(), 5_000);
    }
}
