//! The in-memory log that the Raft library reads, built from the journal's records.
//!
//! Compaction replaces old entries with a snapshot, but keeps a few of them for slow followers. For
//! example, with a snapshot at index 100 and 10 kept entries, the last discarded index is 90 and
//! `entries[0]` has index 91.

use std::collections::VecDeque;

use muster_proto::catalog::NodeId;
use muster_proto::catalog::raft::{Entry, HardState, Snapshot};
use raft::eraftpb::{Entry as RaftEntry, Snapshot as RaftSnapshot};
use raft::storage::GetEntriesContext;
use raft::{Error, RaftState, Result, Storage, StorageError};

use crate::convert;
use crate::membership::nodes_of;
use crate::record::LogUpdate;

/// The latest snapshot, the retained log entries, and Raft's hard state.
#[derive(Debug, Default)]
pub(crate) struct Log {
    /// The latest snapshot; index 0 if there is none.
    snapshot: Snapshot,
    /// The last discarded entry. Its index never exceeds the snapshot's index.
    last_discarded: EntryPosition,
    /// The entries after `last_discarded`, without gaps.
    entries: VecDeque<RaftEntry>,
    /// The total size of the data in `entries`.
    bytes: usize,
    hard_state: HardState,
}

/// Identifies an entry of the Raft log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EntryPosition {
    pub index: u64,
    pub term: u64,
}

impl EntryPosition {
    /// Returns the position of the last entry that `snapshot` includes.
    pub(crate) fn of_snapshot(snapshot: &Snapshot) -> Self {
        Self { index: snapshot.index, term: snapshot.term }
    }
}

impl Log {
    /// Applies an update read from the journal.
    ///
    /// # Errors
    /// Fails if the update is inconsistent with the log, for example if it leaves a gap.
    pub(crate) fn apply_update(
        &mut self,
        update: LogUpdate,
    ) -> std::result::Result<(), InvalidJournal> {
        if let Some(snapshot) = update.snapshot {
            self.install_snapshot(snapshot);
        }
        if let Some(first) = update.entries.first() {
            let is_contiguous =
                update.entries.iter().zip(first.index..).all(|(entry, index)| entry.index == index);
            if first.index <= self.last_discarded.index
                || first.index > self.last_index() + 1
                || !is_contiguous
            {
                return Err(InvalidJournal);
            }
            self.append(update.entries.into_iter().map(convert::entry_to_raft));
        }
        if update.hard_state.commit > self.last_index()
            || update.hard_state.term < self.hard_state.term
        {
            return Err(InvalidJournal);
        }
        self.hard_state = update.hard_state;
        Ok(())
    }

    pub(crate) fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    pub(crate) fn hard_state(&self) -> HardState {
        self.hard_state
    }

    pub(crate) fn install_snapshot(&mut self, snapshot: Snapshot) {
        self.hard_state.commit = self.hard_state.commit.max(snapshot.index);
        self.last_discarded = EntryPosition { index: snapshot.index, term: snapshot.term };
        self.snapshot = snapshot;
        self.entries.clear();
        self.bytes = 0;
    }

    /// Appends entries, replacing any existing entries at or after the first new index.
    pub(crate) fn append(&mut self, entries: impl IntoIterator<Item = RaftEntry>) {
        for entry in entries {
            let offset = (entry.index - self.last_discarded.index - 1) as usize;
            self.entries.drain(offset..).for_each(|old| self.bytes -= old.data.len());
            self.bytes += entry.data.len();
            self.entries.push_back(entry);
        }
    }

    /// Stores a snapshot of an applied state, and keeps at most `keep_count` of the entries that
    /// the snapshot covers, for followers that are slightly behind.
    pub(crate) fn compact(&mut self, snapshot: Snapshot, keep_count: u64) {
        let discard_through = snapshot.index.saturating_sub(keep_count);
        if discard_through > self.last_discarded.index {
            let discard_count = (discard_through - self.last_discarded.index) as usize;
            let term = self.entries[discard_count - 1].term;
            self.entries.drain(..discard_count).for_each(|old| self.bytes -= old.data.len());
            self.last_discarded = EntryPosition { index: discard_through, term };
        }
        self.snapshot = snapshot;
    }

    pub(crate) fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Returns the total size of the entries' data.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the entries after the snapshot.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Entry> {
        let skip_count = (self.snapshot.index - self.last_discarded.index) as usize;
        self.entries.iter().skip(skip_count).cloned().map(convert::entry_from_raft)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.last_discarded.index + self.entries.len() as u64
    }
}

/// A journal record is inconsistent with the records before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a record of the catalog's journal does not continue the ones before it")]
pub struct InvalidJournal;

impl Storage for Log {
    fn initial_state(&self) -> Result<RaftState> {
        let conf_state = convert::membership_to_raft(&self.snapshot.membership);
        Ok(RaftState::new(convert::hard_state_to_raft(self.hard_state), conf_state))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> Result<Vec<RaftEntry>> {
        if low <= self.last_discarded.index {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last_index() + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let range = (low - self.last_discarded.index - 1) as usize
            ..(high - self.last_discarded.index - 1) as usize;
        let max_bytes = max_size.into().unwrap_or(u64::MAX);
        let mut bytes = 0;
        let mut batch = Vec::new();
        for entry in self.entries.range(range) {
            bytes += (entry.data.len() + entry.context.len()) as u64 + ENTRY_OVERHEAD_BYTES;
            if bytes > max_bytes && !batch.is_empty() {
                break;
            }
            batch.push(entry.clone());
        }
        Ok(batch)
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.last_discarded.index {
            return Ok(self.last_discarded.term);
        }
        let Some(offset) = index.checked_sub(self.last_discarded.index + 1) else {
            return Err(Error::Store(StorageError::Compacted));
        };
        let entry = self.entries.get(offset as usize);
        entry.map(|entry| entry.term).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.last_discarded.index + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last_index())
    }

    fn snapshot(&self, min_index: u64, to: u64) -> Result<RaftSnapshot> {
        // Withhold a snapshot that does not list the receiver as a member, because the receiver
        // would reject it. A new snapshot is taken when the entry that adds the member is applied.
        let lists_receiver = nodes_of(&self.snapshot.membership).contains(&NodeId(to));
        if self.snapshot.index == 0 || self.snapshot.index < min_index || !lists_receiver {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        Ok(convert::snapshot_to_raft(&self.snapshot))
    }
}

/// The bytes counted for each entry in addition to its data.
const ENTRY_OVERHEAD_BYTES: u64 = 16;
