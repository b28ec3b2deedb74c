//! Timers of files: each file has at most one.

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
    /// Sets the timer of a file, or moves it.
    pub fn set(&mut self, due: Time, digest: Digest) {
        if let Some(before) = self.due.insert(digest, due) {
            self.queue.remove(&(before, digest));
        }
        self.queue.insert((due, digest));
    }

    /// Removes the timer of a file.
    pub fn remove(&mut self, digest: Digest) {
        if let Some(due) = self.due.remove(&digest) {
            self.queue.remove(&(due, digest));
        }
    }

    /// Whether a file has a timer.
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
        self.queue.first().map(|(at, _)| Deadline {
            at: *at,
            why: "a file's timer ends",
        })
    }
}
