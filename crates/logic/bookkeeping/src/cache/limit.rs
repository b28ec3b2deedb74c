//! Computes a cache's size limit: the minimum of the configured limit, a limit based on free disk
//! space, and a limit inferred from quota errors. This keeps the cache from filling the disk
//! (guarantee X11 in `docs/reference/guarantees.md`).

use muster_proto::space::DiskSpace;
use muster_proto::{Span, Time};

/// One cache's limits, in bytes. File sizes are rounded up to whole disk blocks.
#[derive(Debug)]
pub(super) struct CacheLimit {
    pub configured: u64,
    /// The size of the files outside the store that also count against `configured`.
    pub other_file_bytes: u64,
    /// The last measurement of the disk.
    pub space: DiskSpace,
    /// The limit derived from the free disk space.
    disk_limit: u64,
    /// The limit inferred from an exceeded quota.
    quota_limit: Option<QuotaLimit>,
    /// The peak size of the cache since the last measurement.
    peak_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct QuotaLimit {
    bytes: u64,
    until: Time,
}

impl CacheLimit {
    pub fn new(configured: u64) -> CacheLimit {
        CacheLimit {
            configured,
            other_file_bytes: 0,
            space: DiskSpace::UNKNOWN,
            disk_limit: u64::MAX,
            quota_limit: None,
            peak_bytes: 0,
        }
    }

    /// Updates the peak size. Called before each eviction.
    pub fn note_size(&mut self, stored_bytes: u64) {
        self.peak_bytes = self.peak_bytes.max(stored_bytes);
    }

    /// Applies a measurement that was made while the cache held `stored_bytes` bytes.
    pub fn set_space(&mut self, now: Time, space: DiskSpace, stored_bytes: u64) {
        let peak = std::mem::replace(&mut self.peak_bytes, stored_bytes).max(stored_bytes);
        (self.space, self.disk_limit) = (space, space.cache_limit(stored_bytes));
        // The quota's size is unknown, so assume that it equals the cache's peak size. After a
        // quota error at 800 MB, the cache gets 400 MB, and the rest is left for the user's other
        // files. Files in use cannot be evicted, so the cache can still outgrow its limit. If it
        // reaches 1000 MB without an error, the quota must be larger, and the limit becomes 500 MB.
        self.quota_limit = if space.was_over_quota {
            Some(QuotaLimit { bytes: peak / 2, until: now + QUOTA_LIMIT_LIFETIME })
        } else {
            self.quota_limit
                .filter(|limit| now < limit.until)
                .map(|limit| QuotaLimit { bytes: limit.bytes.max(peak / 2), ..limit })
        };
    }

    /// Returns the smaller of the disk limit and the quota limit.
    pub fn disk_or_quota_limit(&self) -> u64 {
        self.quota_limit.map_or(self.disk_limit, |limit| limit.bytes.min(self.disk_limit))
    }

    /// Returns the smallest of all limits.
    pub fn bytes_max(&self) -> u64 {
        self.disk_or_quota_limit().min(self.configured.saturating_sub(self.other_file_bytes))
    }
}

/// How long an inferred quota limit applies. The limit expires because the user may have deleted
/// files.
const QUOTA_LIMIT_LIFETIME: Span = Span::secs(24 * 3_600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x11_quota_error_limits_cache_to_half_its_peak_for_a_day() {
        let mut limit = CacheLimit::new(5_000);
        let unlimited_disk = DiskSpace::UNKNOWN;
        limit.note_size(800);

        limit.set_space(Time(0), DiskSpace { was_over_quota: true, ..unlimited_disk }, 0);
        limit.set_space(Time(1), unlimited_disk, 400);
        assert_eq!(limit.bytes_max(), 400);

        limit.set_space(Time(0) + QUOTA_LIMIT_LIFETIME, unlimited_disk, 400);
        assert_eq!(limit.bytes_max(), 5_000);
    }
}
