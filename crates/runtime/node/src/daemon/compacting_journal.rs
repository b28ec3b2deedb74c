//! A journal that is compacted while in use, so that its size stays proportional to the current
//! state.

use std::fs::File;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use muster_migrate::journal::Migration;
use muster_proto::Lsn;
use muster_proto::machine::{Record, RecordedState};
use muster_store::{CompactedRecords, Compaction, Journal, JournalError};

use super::DaemonError;
use crate::driver::JournalBackend;

/// How long a journal keeps old records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum JournalHistory {
    /// Compaction drops records once the state no longer needs them.
    Compacted,
    /// Like `Compacted`, but first syncs the given file. That file, such as a master's event log,
    /// keeps the history that the dropped records contained.
    CompactedAfterSync(PathBuf),
    /// Records are never dropped. Used by a process that serves only one command.
    Whole,
}

/// Finishes the migration of a daemon's journal, and enables background compaction as `history`
/// specifies. Also returns the number of the next record.
pub(super) fn start_journal<S: RecordedState>(
    migration: Migration,
    history: JournalHistory,
) -> Result<(Box<dyn JournalBackend>, Lsn), DaemonError> {
    let journal = migration.finish()?;
    let next = Lsn(journal.durable().0 + 1);
    let journal: Box<dyn JournalBackend> = match history {
        JournalHistory::Compacted => Box::new(CompactingJournal::<S>::new(journal, None)),
        JournalHistory::CompactedAfterSync(file) => {
            Box::new(CompactingJournal::<S>::new(journal, Some(file)))
        }
        JournalHistory::Whole => Box::new(journal),
    };
    Ok((journal, next))
}

/// A journal whose records rebuild a state `S`. A background thread compacts it whenever it has
/// doubled in size since the last compaction.
#[derive(Debug)]
pub(super) struct CompactingJournal<S> {
    journal: Journal,
    /// Journal size in bytes at which the next compaction starts.
    compact_at_bytes: u64,
    compaction_thread: Option<JoinHandle<Result<CompactedRecords, JournalError>>>,
    /// A file that is synced before records are dropped.
    history_file: Option<PathBuf>,
    state: PhantomData<fn() -> S>,
}

impl<S: RecordedState> CompactingJournal<S> {
    pub(super) fn new(journal: Journal, history_file: Option<PathBuf>) -> Self {
        Self {
            journal,
            compact_at_bytes: COMPACTION_THRESHOLD_BYTES,
            compaction_thread: None,
            history_file,
            state: PhantomData,
        }
    }

    /// Returns the sequence number of the last durable record.
    pub(super) fn durable(&self) -> Lsn {
        self.journal.durable()
    }

    /// Replaces all records with another journal's records, the last of which is numbered `last`.
    pub(super) fn replace(&mut self, records: Vec<Vec<u8>>, last: Lsn) -> Result<(), JournalError> {
        if let Some(thread) = self.compaction_thread.take() {
            self.finish_compaction(thread);
        }
        self.compact_at_bytes = COMPACTION_THRESHOLD_BYTES;
        self.journal.replace(records, last)
    }

    /// Starts a compaction thread. On failure, keeps the journal unchanged and retries later.
    fn begin_compaction(&mut self) {
        let history_file = self.history_file.clone();
        let spawn_result = self.journal.begin_compaction().and_then(|compaction| {
            let thread = thread::Builder::new().name("compaction".to_owned());
            Ok(thread.spawn(move || {
                let compacted = compact::<S>(compaction, history_file.as_deref());
                muster_host::memory::release_freed();
                compacted
            })?)
        });
        match spawn_result {
            Ok(thread) => self.compaction_thread = Some(thread),
            Err(error) => self.postpone_compaction(&error),
        }
    }

    /// Joins the compaction thread and installs its result.
    fn finish_compaction(&mut self, thread: JoinHandle<Result<CompactedRecords, JournalError>>) {
        let before = self.journal.live_bytes();
        let compacted = thread.join().unwrap_or_else(|_| {
            let panicked = std::io::Error::other("the compaction has panicked");
            Err(panicked.into())
        });
        match self.journal.finish_compaction(compacted) {
            Ok(()) => {
                let after = self.journal.live_bytes();
                self.compact_at_bytes = COMPACTION_THRESHOLD_BYTES.max(2 * after);
                tracing::debug!(before, after, "the journal is compacted");
            }
            Err(error) => self.postpone_compaction(&error),
        }
    }

    fn postpone_compaction(&mut self, error: &JournalError) {
        self.compact_at_bytes = self.journal.live_bytes() + COMPACTION_THRESHOLD_BYTES;
        tracing::warn!(%error, "cannot compact the journal; continuing with the uncompacted journal");
    }
}

impl<S: RecordedState> JournalBackend for CompactingJournal<S> {
    fn dir(&self) -> &Path {
        self.journal.dir()
    }

    fn append(&mut self, record: &[u8]) {
        self.journal.append(record);
    }

    fn commit(&mut self) -> Result<(), String> {
        JournalBackend::commit(&mut self.journal)
    }

    fn rewrite(&mut self, records: Vec<Vec<u8>>) -> Result<Lsn, String> {
        JournalBackend::rewrite(&mut self.journal, records)
    }

    /// Finishes or starts a compaction when due. Returns whether a compaction is running.
    fn maintain(&mut self) -> bool {
        if let Some(thread) = self.compaction_thread.take_if(|thread| thread.is_finished()) {
            self.finish_compaction(thread);
        }
        if self.compaction_thread.is_none() && self.journal.live_bytes() >= self.compact_at_bytes {
            self.begin_compaction();
        }
        self.compaction_thread.is_some()
    }
}

impl<S> Drop for CompactingJournal<S> {
    fn drop(&mut self) {
        if let Some(thread) = self.compaction_thread.take() {
            // Wait for the thread, so that it cannot write to the directory after the lock is
            // released.
            let _ = thread.join();
        }
    }
}

/// Reads all records of a journal, and writes a smaller, equivalent set of records.
fn compact<S: RecordedState>(
    compaction: Compaction,
    history_file: Option<&Path>,
) -> Result<CompactedRecords, JournalError> {
    let mut state = S::default();
    let mut decode_error = None;
    compaction.read(|bytes| match S::Record::decode(bytes) {
        Ok(record) => state.apply(&record),
        Err(error) => decode_error = Some(error),
    })?;
    if let Some(error) = decode_error {
        // Every record was decoded at startup or written since, so this is a bug. Keep the journal
        // unchanged.
        return Err(std::io::Error::other(error).into());
    }
    // Free this second copy of the state before waiting for the disk.
    let records = state.to_encoded_records();
    drop(state);
    muster_host::memory::release_freed();
    if let Some(file) = history_file {
        // Sync the history file before the old records are dropped, because it will then be their
        // only trace. The daemon has added these records to the history file in the time that this
        // thread took to read the journal.
        File::open(file)?.sync_data()?;
    }
    compaction.write(records)
}

/// Minimum journal size for compaction. A smaller journal can be read in a few milliseconds.
const COMPACTION_THRESHOLD_BYTES: u64 = 3 << 20;

#[cfg(test)]
mod tests;
