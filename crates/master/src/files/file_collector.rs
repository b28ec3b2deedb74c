//! Garbage collection of the master's files. An unreferenced file is deleted after a grace period.
//!
//! A client *announces* and uploads input files before it submits their tasks. Nothing refers to
//! these files in between, so an announced file is protected from deletion for a limited time.

use std::collections::BTreeSet;

use muster_proto::limits::{ANNOUNCED_GRACE, UNNEEDED_GRACE};
use muster_proto::machine::Deadline;
use muster_proto::{Digest, Span, Time};

use crate::attempts::arrivals::Arrivals;
use crate::files::file_timers::FileTimers;

/// The garbage collector's in-memory state.
#[derive(Debug, Default)]
pub(crate) struct FileCollector {
    /// Files that were announced for a future submit, with the time until which they are kept.
    protected_until: FileTimers,
    /// Pairs of an announced file and the id of an open connection that announced it.
    announcements: BTreeSet<(Digest, u64)>,
    /// The announced files whose last connection has broken.
    orphaned: BTreeSet<Digest>,
    /// How much the grace period is shortened because the disk is low on space.
    grace_reduction: Span,
    /// Files that may have become unreferenced, to be checked on the next tick.
    candidates: Vec<Digest>,
    /// When each unreferenced file is deleted from the master's store.
    due_in_store: FileTimers,
    /// When each unreferenced output that is kept at a site may be deleted there.
    due_at_sites: FileTimers,
}

impl FileCollector {
    /// Creates a collector for which all `stored` files are candidates.
    pub fn new(stored: Vec<Digest>) -> FileCollector {
        FileCollector { candidates: stored, ..FileCollector::default() }
    }

    /// Protects an announced file until a submit refers to it. The client on this connection was
    /// told that the master has the file, and relies on that.
    pub fn keep_for_submit(&mut self, now: Time, digest: Digest, connection: u64) {
        self.protected_until.set(now + ANNOUNCED_GRACE, digest);
        self.announcements.insert((digest, connection));
        self.orphaned.remove(&digest);
    }

    /// Releases the files that a connection announced. If the connection broke, the user may
    /// reconnect and upload the rest, so the files stay until their protection expires or the disk
    /// is full.
    pub fn end_connection(&mut self, connection: u64, may_reconnect: bool) {
        let announcements = Vec::from_iter(
            self.announcements.iter().filter(|(_, other)| *other == connection).copied(),
        );
        for (digest, connection) in announcements {
            self.announcements.remove(&(digest, connection));
            if self.first_announcement(digest).is_some() {
                continue;
            }
            if may_reconnect {
                self.orphaned.insert(digest);
            } else {
                self.end_announcement(digest);
            }
        }
    }

    /// Releases the files of broken connections.
    pub fn release_orphaned(&mut self) {
        for digest in std::mem::take(&mut self.orphaned) {
            self.end_announcement(digest);
        }
    }

    /// Sets the grace period of files in the master's store, including files whose period has
    /// already begun.
    pub fn set_grace(&mut self, grace: Span) {
        self.grace_reduction = Span(UNNEEDED_GRACE.0 - grace.0);
    }

    /// Returns whether a file is protected for an upcoming submit.
    pub fn is_announced(&self, digest: Digest) -> bool {
        self.protected_until.contains(digest)
    }

    fn end_announcement(&mut self, digest: Digest) {
        while let Some(entry) = self.first_announcement(digest) {
            self.announcements.remove(&entry);
        }
        self.orphaned.remove(&digest);
        self.protected_until.remove(digest);
        self.candidates.push(digest);
    }

    fn first_announcement(&self, digest: Digest) -> Option<(Digest, u64)> {
        self.announcements.range((digest, 0)..=(digest, u64::MAX)).next().copied()
    }

    /// Shortens a file's protection now that a submit refers to it. Protection does not end at
    /// once, because the same file may also have been announced for the next submit.
    pub fn mark_submitted(&mut self, now: Time, digest: Digest) {
        if self.protected_until.contains(digest) {
            self.protected_until.set(now + NEXT_SUBMIT_GRACE, digest);
        }
    }

    /// Notes files that may have no reference.
    pub fn add_candidates(&mut self, digests: impl IntoIterator<Item = Digest>) {
        self.candidates.extend(digests);
    }

    /// Takes the deduplicated candidates, including announced files whose submit is overdue.
    pub fn take_candidates(&mut self, now: Time) -> Vec<Digest> {
        while let Some(digest) = self.protected_until.pop_due(now) {
            self.end_announcement(digest);
        }
        let mut candidates = std::mem::take(&mut self.candidates);
        candidates.sort_unstable();
        candidates.dedup();
        candidates
    }

    /// Restarts the grace period of a file in the master's store.
    pub fn schedule_in_store(&mut self, now: Time, digest: Digest) {
        self.due_in_store.set(now + UNNEEDED_GRACE, digest);
    }

    /// Sets the time from which the site of an output may delete it.
    pub fn schedule_at_site(&mut self, due: Time, digest: Digest) {
        self.due_at_sites.set(due, digest);
    }

    /// Returns whether a site's file has a deletion timer.
    pub fn is_scheduled_at_site(&self, digest: Digest) -> bool {
        self.due_at_sites.contains(digest)
    }

    /// Takes the next file in the master's store whose grace period is over. Skips files that are
    /// announced or belong to a result that is being downloaded.
    pub fn pop_due_in_store(&mut self, now: Time, arrivals: &Arrivals) -> Option<Digest> {
        std::iter::from_fn(|| self.due_in_store.pop_due(now + self.grace_reduction)).find(
            |digest| {
                arrivals.reference_count(*digest) == 0 && !self.protected_until.contains(*digest)
            },
        )
    }

    /// Takes the next site output whose grace period is over.
    pub fn pop_due_at_site(&mut self, now: Time) -> Option<Digest> {
        self.due_at_sites.pop_due(now)
    }

    /// Returns when the earliest timer expires.
    pub fn deadline(&self) -> Option<Deadline> {
        let local = self.due_in_store.deadline().map(|deadline| Deadline {
            at: Time(deadline.at.0 - self.grace_reduction.0),
            ..deadline
        });
        [local, self.protected_until.deadline(), self.due_at_sites.deadline()]
            .into_iter()
            .flatten()
            .min()
    }
}

/// How long a file stays protected after a submit refers to it. See `mark_submitted`.
const NEXT_SUBMIT_GRACE: Span = Span::secs(5);
