//! Frees space on the master's disk, so that Muster's own files never fill it permanently
//! (guarantee X11).
//!
//! Most of the master's files are the only copies, and must be kept. A file that is no longer
//! needed is deleted after a grace period, which is much shorter when space is low. When a write
//! fails, the master also deletes the uploads of broken connections and its cache of outputs, and
//! downloads results one at a time.

use muster_proto::limits::UNNEEDED_GRACE;
use muster_proto::space::DiskSpace;
use muster_proto::{Span, Time};

use crate::DurableState;
use crate::attempts::arrivals::Arrivals;
use crate::files::file_collector::FileCollector;

/// The latest known state of the master's disk.
#[derive(Debug)]
pub(crate) struct OwnDisk {
    space: DiskSpace,
    /// The maximum size of the cache of delivered outputs.
    cache_bytes_max: u64,
    /// Until this time, the disk is treated as full because a write has failed.
    full_until: Time,
}

impl Default for OwnDisk {
    fn default() -> OwnDisk {
        OwnDisk { space: DiskSpace::UNKNOWN, cache_bytes_max: u64::MAX, full_until: Time(0) }
    }
}

impl OwnDisk {
    /// Stores a new measurement of the disk. Limits the output cache to a quarter of the space that
    /// would be free if the cache were empty.
    pub fn set_space(&mut self, now: Time, state: &DurableState, space: DiskSpace) {
        self.space = space;
        self.cache_bytes_max = (space.free_bytes + state.output_cache.bytes) / 4;
        if space.was_full {
            self.full_until = now + FULL_DURATION;
        }
    }

    pub fn space(&self) -> DiskSpace {
        self.space
    }

    pub fn cache_bytes_max(&self) -> u64 {
        self.cache_bytes_max
    }

    /// Returns whether a download is waiting for space or a write has failed recently.
    pub fn is_full(&self, now: Time, arrivals: &Arrivals) -> bool {
        now < self.full_until || arrivals.fetches.lacks_space()
    }

    /// Shortens the grace period of unneeded files while the disk is low on space.
    pub fn adjust_grace(&self, now: Time, arrivals: &Arrivals, collector: &mut FileCollector) {
        let space = self.space;
        let is_full = self.is_full(now, arrivals);
        if is_full {
            collector.release_orphaned();
        }
        // Space is low below `LOW_SPACE_BYTES` or, on a small disk, once a quarter of the disk is
        // used.
        let is_low = space.free_bytes < (space.total_bytes / 4 * 3).min(LOW_SPACE_BYTES);
        let use_short_grace = is_full || is_low;
        collector.set_grace(if use_short_grace { SHORT_GRACE } else { UNNEEDED_GRACE });
    }
}

/// How long the disk counts as full after a failed write. Must be longer than [`SHORT_GRACE`].
const FULL_DURATION: Span = Span::secs(3);

/// The grace period of unneeded files when space is low. It leaves time to open a file that a user
/// has just requested.
const SHORT_GRACE: Span = Span::millis(300);

/// The free space below which a large disk counts as low on space. Results may fill this much in a
/// minute.
const LOW_SPACE_BYTES: u64 = 8 << 30;
