//! Decides whether a cache has spare space and bandwidth for prefetching.
//!
//! A site prefetches the inputs of some waiting tasks, called its reserve, so that it has work to
//! do if the master becomes unreachable. In the cache, a file is pinned while something needs it,
//! retained while a master wants it kept, and otherwise idle, which means that it may be evicted.

use muster_proto::Digest;

use super::{Cache, OBSOLETE};

impl Cache {
    /// Returns the size up to which the reserve's inputs may fill the cache: three quarters of the
    /// limit. The rest is left for results and recently used files.
    pub fn reserve_bytes_max(&self) -> u64 {
        self.limit.bytes_max() / 4 * 3
    }

    /// Whether the cache can spare the space to prefetch another file of this size.
    pub fn can_spare(&self, bytes: u64) -> bool {
        self.pinned_bytes + self.retained_bytes + bytes <= self.reserve_bytes_max()
    }

    /// Whether the cache exceeds its limit although it has no idle file left.
    pub fn is_overfull(&self) -> bool {
        self.idle.is_empty() && self.stored.disk_bytes > self.limit.bytes_max()
    }

    /// Whether an input of a leased task is being downloaded.
    pub fn is_fetching_for_tasks(&self) -> bool {
        self.missing_inputs.iter().any(|digest| self.is_being_fetched(*digest))
    }

    /// Removes one pin. If the file becomes idle, it is evicted before the other idle files.
    pub fn unpin_as_oldest(&mut self, digest: Digest) {
        self.unpin(digest);
        if let Some(entry) = self.files.get_mut(&digest)
            && self.idle.remove(&(entry.last_used, digest))
        {
            // A `last_used` of `OBSOLETE` (0) would evict the file at once, so use the next oldest
            // value.
            entry.last_used = entry.last_used.min(OBSOLETE + 1);
            self.idle.insert((entry.last_used, digest));
        }
    }
}
