//! A simulated journal: the appended records, and how many of them an fsync has made durable.
//!
//! A crash keeps all durable records and any prefix of the others, because the kernel may have
//! written more than an fsync demanded. A torn (partially written) record is dropped at restart.

use std::collections::BTreeMap;

use muster_proto::{Digest, Lsn};

use muster_proto::rng::Rng;

/// The records of one journal, which outlive the process that wrote them.
#[derive(Debug, Default)]
pub struct SimulatedJournal {
    records: Vec<Vec<u8>>,
    /// How many records at the start of `records` are durable.
    durable: usize,
    /// The number of records that were discarded before the first of `records`.
    discarded: u64,
    /// The number of records that the current fsync covers.
    fsync_upto: Option<usize>,
    /// The partially written record left by a crash, if any.
    torn_record: Option<Vec<u8>>,
}

/// A copy of a process's journal and content store.
#[derive(Clone, Debug)]
pub struct Backup {
    /// The durable records of the journal.
    pub records: Vec<Vec<u8>>,
    /// The size of each file in the store.
    pub contents: BTreeMap<Digest, u64>,
}

impl SimulatedJournal {
    /// Creates a journal with these durable records.
    pub fn of(records: Vec<Vec<u8>>) -> SimulatedJournal {
        SimulatedJournal { durable: records.len(), records, ..SimulatedJournal::default() }
    }

    /// Returns the durable records.
    pub fn durable_records(&self) -> &[Vec<u8>] {
        &self.records[..self.durable]
    }

    /// Replaces the durable records with `records` if that shortens the journal. Returns whether it
    /// did.
    pub fn compact(&mut self, records: Vec<Vec<u8>>) -> bool {
        let Some(removed @ 1..) = self.durable.checked_sub(records.len()) else {
            return false;
        };
        self.records.splice(..self.durable, records);
        self.discarded += removed as u64;
        self.durable -= removed;
        self.fsync_upto = self.fsync_upto.map(|covered| covered - removed);
        true
    }

    /// Appends a record, which is not durable yet.
    pub fn append(&mut self, record: Vec<u8>) {
        self.records.push(record);
    }

    /// Returns the position (log sequence number) of the last durable record.
    pub fn durable(&self) -> Lsn {
        Lsn(self.discarded + self.durable as u64)
    }

    /// Returns the position of the last appended record.
    pub fn appended(&self) -> Lsn {
        Lsn(self.discarded + self.records.len() as u64)
    }

    /// Returns whether a crash could lose records.
    pub fn has_unsynced(&self) -> bool {
        self.durable < self.records.len()
    }

    /// Starts an fsync of all appended records, unless one is running or nothing is pending.
    ///
    /// Returns whether an fsync started. If so, the caller must call `end_fsync` later.
    pub fn begin_fsync(&mut self) -> bool {
        if self.fsync_upto.is_some() || !self.has_unsynced() {
            return false;
        }
        self.fsync_upto = Some(self.records.len());
        true
    }

    /// Ends the current fsync and returns the records that it made durable.
    pub fn end_fsync(&mut self) -> &[Vec<u8>] {
        let from = self.durable;
        self.durable = self.fsync_upto.take().unwrap_or(self.durable);
        &self.records[from..self.durable]
    }

    /// Discards the durable records and keeps only their count. The journal cannot be replayed
    /// afterwards.
    pub fn discard_durable(&mut self) {
        self.discarded += self.durable as u64;
        self.records.drain(..self.durable);
        self.fsync_upto = self.fsync_upto.map(|covered| covered - self.durable);
        self.durable = 0;
    }

    /// Simulates a crash: of the unsynced records, only a random prefix and part of the next record
    /// survive.
    pub fn crash(&mut self, rng: &mut Rng) {
        let kept = rng.below((self.records.len() - self.durable + 1) as u64) as usize;
        self.torn_record = self.records.get(self.durable + kept).map(|record| {
            let torn_len = rng.below(record.len() as u64) as usize;
            record.get(..torn_len).unwrap_or_default().to_vec()
        });
        self.records.truncate(self.durable + kept);
        self.fsync_upto = None;
    }

    /// Keeps a torn record as if it were complete, like a buggy reader without checksums.
    pub fn keep_torn(&mut self) {
        self.records.extend(self.torn_record.take());
    }

    /// Returns the records that survived a crash without an fsync. Empty after `replay`.
    pub fn unsynced_survivors(&self) -> &[Vec<u8>] {
        &self.records[self.durable..]
    }

    /// Returns the records for a starting process. Like a real startup, drops a torn record and
    /// syncs the rest.
    pub fn replay(&mut self) -> &[Vec<u8>] {
        // Reset `discarded`, because the new process numbers records from the first one that it
        // reads.
        (self.torn_record, self.discarded) = (None, 0);
        self.durable = self.records.len();
        &self.records
    }

    /// Returns all records mutably, for injecting bugs.
    pub fn records_mut(&mut self) -> &mut [Vec<u8>] {
        &mut self.records
    }

    /// Returns all records.
    pub fn records(&self) -> &[Vec<u8>] {
        &self.records
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_keeps_what_is_durable_and_any_prefix_of_the_rest() {
        // How many crashes left 1, 2, 3 and 4 records.
        let mut kept = [0; 4];
        for seed in 0..200 {
            let mut journal = SimulatedJournal::default();
            journal.append(vec![1]);
            assert!(journal.begin_fsync());
            journal.append(vec![2]);
            assert!(!journal.begin_fsync(), "one fsync at a time");
            assert_eq!(journal.end_fsync(), [vec![1]], "the later record is not covered");
            journal.append(vec![3]);
            journal.append(vec![4]);
            journal.crash(&mut Rng::new(seed));
            let records: Vec<u8> = journal.replay().concat();
            assert!([1, 2, 3, 4].starts_with(&records) && !records.is_empty(), "{records:?}");
            kept[records.len() - 1] += 1;
            assert!(!journal.has_unsynced());
        }
        assert!(kept.iter().all(|&n| n > 20), "each number of surviving records occurs: {kept:?}");
    }

    #[test]
    fn writes_are_grouped() {
        let mut journal = SimulatedJournal::default();
        assert!(!journal.begin_fsync(), "an empty journal needs no fsync");
        for n in 0..3 {
            journal.append(vec![n]);
        }
        assert!(journal.begin_fsync());
        assert_eq!(journal.end_fsync().len(), 3);
        assert_eq!(journal.durable(), Lsn(3));
    }
}
