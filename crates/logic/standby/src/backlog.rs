//! The primary master's replication queue: the journal records and file deletions that its standby
//! has not confirmed yet, in the order in which they are sent.
//!
//! Records are numbered by their LSN. A `Cursor` walks the queue for one connection, and turns its
//! entries into the steps that the driver sends.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use muster_proto::limits::MIRROR_BACKLOG_BYTES_MAX;
use muster_proto::{Digest, Lsn, Time};

/// The primary's changes that the standby has not confirmed yet.
#[derive(Debug)]
pub struct Backlog {
    entries: VecDeque<Entry>,
    /// The number of entries that `release` has removed from the front.
    released_count: u64,
    /// The LSN of the last record that was added.
    last_lsn: Lsn,
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    /// The record's LSN. A deletion has the LSN of the preceding record.
    lsn: Lsn,
    change: Change,
}

#[derive(Debug)]
enum Change {
    Record { at: Time, bytes: Arc<[u8]>, files: Vec<Digest> },
    Forget(Digest),
}

/// What the driver sends next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send this file. If the store lacks it, the driver calls [`Cursor::mark_absent`] instead.
    File(Digest),
    /// Send this journal record.
    Record(Lsn, Arc<[u8]>),
    /// Tell the standby to delete this file.
    Forget(Digest),
}

/// The position of one connection in a backlog.
#[derive(Debug)]
pub struct Cursor {
    /// The last record that the standby had when the connection began.
    start: Lsn,
    /// The number of entries that the cursor has passed, including released entries.
    passed_count: u64,
    /// The files that the standby already has, or will receive through earlier steps.
    files: BTreeSet<Digest>,
}

impl Entry {
    /// Returns whether this entry is obsolete for a standby that has the records up to `durable`.
    ///
    /// Suppose that a file is deleted after record 5. A standby at record 5 still needs the
    /// deletion. A standby at record 6 must not get it, because record 6 may have added the file
    /// again.
    fn is_obsolete_at(&self, durable: Lsn) -> bool {
        match self.change {
            Change::Record { .. } => self.lsn <= durable,
            Change::Forget(_) => self.lsn < durable,
        }
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Entry>()
            + match &self.change {
                Change::Record { bytes, files, .. } => bytes.len() + size_of_val(&files[..]),
                Change::Forget(_) => 0,
            }
    }
}

impl Backlog {
    /// Creates the backlog of a journal whose last record is `last`.
    pub fn after(last: Lsn) -> Backlog {
        Backlog { entries: VecDeque::new(), released_count: 0, last_lsn: last, bytes: 0 }
    }

    /// Adds the next record, with the files that it refers to.
    pub fn push_record(&mut self, now: Time, bytes: Vec<u8>, files: Vec<Digest>) {
        self.last_lsn.0 += 1;
        self.push(Change::Record { at: now, bytes: bytes.into(), files });
    }

    /// Adds the deletion of a stored file.
    pub fn push_deletion(&mut self, digest: Digest) {
        self.push(Change::Forget(digest));
    }

    /// Drops the entries that a standby with the records up to `durable` no longer needs.
    pub fn release(&mut self, durable: Lsn) {
        while let Some(entry) = self.entries.front().filter(|entry| entry.is_obsolete_at(durable)) {
            self.bytes -= entry.memory_bytes();
            self.released_count += 1;
            self.entries.pop_front();
        }
    }

    /// Returns whether the backlog exceeds its limit, in which case replication must stop.
    pub fn is_full(&self) -> bool {
        self.bytes > MIRROR_BACKLOG_BYTES_MAX
    }

    /// Returns when the oldest unconfirmed record was added.
    pub fn oldest_record_time(&self) -> Option<Time> {
        self.entries.iter().find_map(|entry| match entry.change {
            Change::Record { at, .. } => Some(at),
            Change::Forget(_) => None,
        })
    }

    fn push(&mut self, change: Change) {
        let entry = Entry { lsn: self.last_lsn, change };
        self.bytes += entry.memory_bytes();
        self.entries.push_back(entry);
    }
}

impl Cursor {
    /// Creates the cursor for a standby that has the records up to `start`, and these files.
    pub fn new(start: Lsn, files: BTreeSet<Digest>) -> Cursor {
        Cursor { start, passed_count: 0, files }
    }

    /// Returns the next steps, or none if everything was sent. A file precedes the record that
    /// refers to it.
    pub fn next_steps(&mut self, backlog: &Backlog) -> Vec<Step> {
        self.passed_count = self.passed_count.max(backlog.released_count);
        let mut steps = Vec::new();
        let first =
            usize::try_from(self.passed_count - backlog.released_count).unwrap_or(usize::MAX);
        for entry in backlog.entries.range(first.min(backlog.entries.len())..) {
            if steps.len() >= STEPS_MAX {
                break;
            }
            self.passed_count += 1;
            match &entry.change {
                _ if entry.is_obsolete_at(self.start) => {}
                Change::Record { bytes, files, .. } => {
                    let missing = files.iter().filter(|digest| self.files.insert(**digest));
                    steps.extend(missing.map(|digest| Step::File(*digest)));
                    steps.push(Step::Record(entry.lsn, Arc::clone(bytes)));
                }
                Change::Forget(digest) => steps.extend(self.files.take(digest).map(Step::Forget)),
            }
        }
        steps
    }

    /// Records that a file was not sent because the primary does not have it: the file is stored
    /// only at a remote site, or has since been deleted.
    pub fn mark_absent(&mut self, digest: Digest) {
        self.files.remove(&digest);
    }
}

/// The number of steps after which `next_steps` returns, so that it does not block the event loop
/// for long.
const STEPS_MAX: usize = 1_024;
