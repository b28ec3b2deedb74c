//! Tracks the files that may be deleted, and the uses of files that the journal does not know.

use std::collections::BTreeMap;

use muster_proto::limits::{ANNOUNCED_GRACE, UNNEEDED_GRACE};
use muster_proto::machine::Deadline;
use muster_proto::outcome::RunResult;
use muster_proto::{Digest, Time};

use crate::file_timers::FileTimers;

/// The live state of the garbage collection of files.
#[derive(Debug, Default)]
pub(crate) struct FileCollector {
    /// The number of results whose files are being fetched.
    arriving_count: u64,
    /// The number of those results that have each file.
    arriving: BTreeMap<Digest, u32>,
    /// Files for submits that have not come, by the time until which they are kept.
    announced: FileTimers,
    /// Files whose references are counted again at the end of the turn.
    candidates: Vec<Digest>,
    /// Unreferenced files, by the time at which they are deleted here.
    due_here: FileTimers,
    /// Unreferenced site outputs, by the time at which their site may delete them.
    due_at_sites: FileTimers,
}

impl FileCollector {
    /// Creates a collector for which all `stored` files are candidates.
    pub fn new(stored: Vec<Digest>) -> FileCollector {
        FileCollector {
            candidates: stored,
            ..FileCollector::default()
        }
    }

    /// Keeps the files of a result until [`FileCollector::end_arrival`].
    pub fn begin_arrival(&mut self, ran: &RunResult) {
        self.arriving_count += 1;
        for file in ran.files() {
            *self.arriving.entry(file.digest).or_default() += 1;
        }
    }

    /// Releases the files of a result that has arrived, or is not wanted.
    pub fn end_arrival(&mut self, ran: &RunResult) {
        self.arriving_count -= 1;
        for file in ran.files() {
            self.candidates.push(file.digest);
            if let Some(results) = self.arriving.get_mut(&file.digest) {
                *results -= 1;
                if *results == 0 {
                    self.arriving.remove(&file.digest);
                }
            }
        }
    }

    /// Returns the number of results whose files are being fetched.
    pub fn arriving_count(&self) -> u64 {
        self.arriving_count
    }

    /// Keeps a file until a submit names it: its user relies on the answer that it is here.
    pub fn keep_for_submit(&mut self, now: Time, digest: Digest) {
        self.announced.set(now + ANNOUNCED_GRACE, digest);
    }

    /// Notes that a submit has named a file.
    pub fn mark_submitted(&mut self, digest: Digest) {
        self.announced.remove(digest);
    }

    /// Notes files that may have no reference.
    pub fn add_candidates(&mut self, digests: impl IntoIterator<Item = Digest>) {
        self.candidates.extend(digests);
    }

    /// Returns each candidate once, with the files whose submit has not come in time.
    pub fn take_candidates(&mut self, now: Time) -> Vec<Digest> {
        let mut candidates = std::mem::take(&mut self.candidates);
        candidates.extend(std::iter::from_fn(|| self.announced.pop_due(now)));
        candidates.sort_unstable();
        candidates.dedup();
        candidates
    }

    /// Starts the grace period of a file in the master's store anew.
    pub fn schedule_here(&mut self, now: Time, digest: Digest) {
        self.due_here.set(now + UNNEEDED_GRACE, digest);
    }

    /// Sets the time from which the site of an output may delete it.
    pub fn schedule_at_site(&mut self, due: Time, digest: Digest) {
        self.due_at_sites.set(due, digest);
    }

    /// Returns whether the grace period of a site output runs.
    pub fn is_scheduled_at_site(&self, digest: Digest) -> bool {
        self.due_at_sites.contains(digest)
    }

    /// Takes the next file whose grace period is over, and that is neither arriving nor announced.
    pub fn pop_due_here(&mut self, now: Time) -> Option<Digest> {
        std::iter::from_fn(|| self.due_here.pop_due(now))
            .find(|digest| !self.arriving.contains_key(digest) && !self.announced.contains(*digest))
    }

    /// Takes the next site output whose grace period is over.
    pub fn pop_due_at_site(&mut self, now: Time) -> Option<Digest> {
        self.due_at_sites.pop_due(now)
    }

    /// Returns the time at which the first timer ends.
    pub fn deadline(&self) -> Option<Deadline> {
        let timers = [&self.due_here, &self.announced, &self.due_at_sites];
        timers.into_iter().filter_map(FileTimers::deadline).min()
    }
}
