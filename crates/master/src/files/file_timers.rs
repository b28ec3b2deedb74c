//! A set of timers keyed by file digest, with at most one timer per file.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::machine::Deadline;
use muster_proto::{Digest, Time};

/// Files with the times at which they are due.
#[derive(Debug, Default)]
pub(crate) struct FileTimers {
    queue: BTreeSet<(Time, Digest)>,
    due: BTreeMap<Digest, Time>,
}

impl FileTimers {
    /// Sets a file's timer, replacing any existing one.
    pub fn set(&mut self, due: Time, digest: Digest) {
        if let Some(old_due) = self.due.insert(digest, due) {
            self.queue.remove(&(old_due, digest));
        }
        self.queue.insert((due, digest));
    }

    pub fn remove(&mut self, digest: Digest) {
        if let Some(due) = self.due.remove(&digest) {
            self.queue.remove(&(due, digest));
        }
    }

    pub fn contains(&self, digest: Digest) -> bool {
        self.due.contains_key(&digest)
    }

    /// Takes the next file that is due by `now`.
    pub fn pop_due(&mut self, now: Time) -> Option<Digest> {
        let (_, digest) = *self.queue.first().filter(|(due, _)| *due <= now)?;
        self.queue.pop_first();
        self.due.remove(&digest);
        Some(digest)
    }

    /// Returns the time at which the first file is due.
    pub fn deadline(&self) -> Option<Deadline> {
        self.queue.first().map(|(at, _)| Deadline { at: *at, why: "a file's timer ends" })
    }
}
