//! Writes the journal in its own thread. The event loop hands records over and is notified when
//! they are durable.
//!
//! All pending records are committed together (group commit), and the next batch accumulates while
//! a commit is in progress. A failed commit is retried every second. Until it succeeds, no later
//! record is durable, so nothing is acknowledged. Files that the records refer to are synced first,
//! so that an acknowledged file is always on disk.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::thread::{self, Thread};
use std::time::Duration;
use std::{io, iter, mem};

use muster_proto::machine::Record;
use muster_proto::{Digest, Lsn};

use muster_host::runtime::stalls::Disk;
use muster_store::{ContentStore, Journal};
use tokio::sync::{oneshot, watch};

/// Durable storage for records. Implemented by the real journal and by test doubles.
pub trait JournalBackend: Send + 'static {
    /// Appends a record. It is durable after the next commit that succeeds.
    fn append(&mut self, record: &[u8]);

    /// Makes everything appended durable.
    ///
    /// # Errors
    /// Returns a readable message after an IO error. Appended records are kept, and the commit is
    /// retried later.
    fn commit(&mut self) -> Result<(), String>;

    /// Replaces all records with `records`, which are numbered after the last old record. Returns
    /// the new last record number.
    ///
    /// # Errors
    /// Returns a readable message after an IO error. The journal then holds either all old records
    /// or all new records.
    fn rewrite(&mut self, records: Vec<Vec<u8>>) -> Result<Lsn, String>;

    /// Starts or finishes background work such as compaction, and returns whether any is in
    /// progress. Called after every commit attempt, and then polled for as long as it returns
    /// `true`.
    fn maintain(&mut self) -> bool {
        false
    }

    fn dir(&self) -> &Path;
}

impl JournalBackend for Journal {
    fn dir(&self) -> &Path {
        Journal::dir(self)
    }

    fn append(&mut self, record: &[u8]) {
        Journal::append(self, record);
    }

    fn commit(&mut self) -> Result<(), String> {
        Journal::commit(self).map(drop).map_err(|error| error.to_string())
    }

    fn rewrite(&mut self, records: Vec<Vec<u8>>) -> Result<Lsn, String> {
        Journal::rewrite(self, records.into_iter()).map_err(|error| error.to_string())
    }
}

/// Encoded records, in order.
#[derive(Debug, Default)]
struct Batch {
    bytes: Vec<u8>,
    /// The end of each record in `bytes`.
    record_ends: Vec<usize>,
    /// The stored files that the records refer to.
    files: Vec<Digest>,
}

impl Batch {
    /// The records, oldest first.
    fn records(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.record_ends);
        starts.zip(&self.record_ends).map(|(start, end)| &self.bytes[*start..*end])
    }

    fn push(&mut self, record: &impl Record) {
        record.encode(&mut self.bytes);
        self.record_ends.push(self.bytes.len());
        self.files.extend(record.files());
    }
}

/// A job for the thread.
enum Job {
    /// Make these records durable.
    Batch(Batch),
    /// Replace all records, and reply with the new last record number.
    Rewrite(Vec<Vec<u8>>, oneshot::Sender<Lsn>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct JournalState {
    /// Every record up to this one is durable.
    pub(crate) durable: Lsn,
    /// The error message, while the journal cannot be written.
    pub(crate) error: Option<String>,
    /// The size of the records that this process has made durable.
    durable_bytes: usize,
}

/// Hands records to the journal's thread.
#[derive(Debug)]
pub(crate) struct JournalWriter {
    /// The records that have not been passed to the thread yet.
    pending: Batch,
    /// The number of the last record passed to [`JournalWriter::record`].
    last: Lsn,
    /// The size of the records that this process has added, durable or not.
    recorded_bytes: usize,
    disk: Disk,
    jobs: SyncSender<Job>,
    state: watch::Receiver<JournalState>,
    /// Tells the thread to stop retrying a failing disk.
    is_closing: Arc<AtomicBool>,
    thread: Thread,
}

/// The journal's thread has panicked; the log has the details.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the journal's thread has ended")]
pub struct JournalLost;

impl JournalWriter {
    /// Starts the writer thread. `next` is the number of the next record in `backend`. `store`
    /// holds the files that records refer to.
    ///
    /// # Errors
    /// Fails if a thread cannot be started.
    pub(crate) fn start(
        backend: Box<dyn JournalBackend>,
        next: Lsn,
        store: Option<Arc<ContentStore>>,
    ) -> io::Result<JournalWriter> {
        let last = Lsn(next.0.saturating_sub(1));
        let (jobs, receiver) = sync_channel(BATCHES_MAX);
        let (sender, state) =
            watch::channel(JournalState { durable: last, error: None, durable_bytes: 0 });
        let is_closing = Arc::new(AtomicBool::new(false));
        let thread_closing = Arc::clone(&is_closing);
        let disk = Disk::of(backend.dir());
        let thread_disk = disk.clone();
        let builder = thread::Builder::new().name("journal".to_owned());
        let thread = builder.spawn(move || {
            write_batches(
                backend,
                &thread_disk,
                store.as_deref(),
                &receiver,
                &sender,
                &thread_closing,
            )
        })?;
        Ok(JournalWriter {
            pending: Batch::default(),
            recorded_bytes: 0,
            disk,
            last,
            jobs,
            state,
            is_closing,
            thread: thread.thread().clone(),
        })
    }

    /// Adds a record, which gets the next number.
    pub(crate) fn record(&mut self, record: &impl Record) {
        let before = self.pending.bytes.len();
        self.pending.push(record);
        self.recorded_bytes += self.pending.bytes.len() - before;
        self.last.0 += 1;
    }

    /// Passes the pending records to the writer thread. If the thread's queue is full, the records
    /// stay pending until the next call.
    pub(crate) fn flush(&mut self) -> Result<(), JournalLost> {
        if self.pending.record_ends.is_empty() {
            return Ok(());
        }
        match self.jobs.try_send(Job::Batch(mem::take(&mut self.pending))) {
            Ok(()) => Ok(()),
            Err(TrySendError::Full(Job::Batch(batch))) => {
                self.pending = batch;
                Ok(())
            }
            Err(TrySendError::Full(Job::Rewrite(..)) | TrySendError::Disconnected(_)) => {
                Err(JournalLost)
            }
        }
    }

    /// Replaces all records with `records`, and waits until they are durable. Returns the new last
    /// record number, or `None` if a disk error left the old records in place.
    ///
    /// No record may be added meanwhile.
    pub(crate) async fn rewrite(
        &mut self,
        records: Vec<Vec<u8>>,
    ) -> Result<Option<Lsn>, JournalLost> {
        loop {
            self.flush()?;
            if self.is_durable() {
                break;
            }
            self.changed().await?;
        }
        let (sender, done) = oneshot::channel();
        // All jobs are done, so the queue cannot be full.
        let sent = self.jobs.try_send(Job::Rewrite(records, sender));
        sent.map_err(|_| JournalLost)?;
        let last = done.await.ok();
        self.last = last.unwrap_or(self.last);
        Ok(last)
    }

    /// Waits until the state has changed since it was last read; cancel safe.
    pub(crate) async fn changed(&mut self) -> Result<(), JournalLost> {
        self.state.changed().await.map_err(|_| JournalLost)
    }

    /// Returns the current state and marks it as seen.
    pub(crate) fn state(&mut self) -> JournalState {
        self.state.borrow_and_update().clone()
    }

    /// The last durable record.
    pub(crate) fn durable(&self) -> Lsn {
        self.state.borrow().durable
    }

    /// The last record that was added.
    pub(crate) fn last(&self) -> Lsn {
        self.last
    }

    /// Returns whether every record is durable.
    pub(crate) fn is_durable(&self) -> bool {
        self.durable() == self.last
    }

    /// Returns whether the backlog of unwritten records is so large that no more input should be
    /// accepted.
    pub(crate) fn is_full(&self) -> bool {
        self.backlog_bytes() > BACKLOG_BYTES_MAX
    }

    /// Returns whether the backlog of unwritten records is so large that no more tasks should
    /// start.
    pub(crate) fn is_behind(&self) -> bool {
        self.backlog_bytes() > BACKLOG_BYTES_MAX / 3
    }

    /// Returns whether the journal's disk does not answer.
    pub(crate) fn is_stalled(&self) -> bool {
        self.disk.is_stalled()
    }

    fn backlog_bytes(&self) -> usize {
        self.recorded_bytes - self.state.borrow().durable_bytes
    }

    /// Stops the thread once it has written everything or a commit has failed.
    pub(crate) async fn close(mut self) {
        self.is_closing.store(true, Ordering::Relaxed);
        self.thread.unpark();
        while self.flush().is_ok() && !self.pending.record_ends.is_empty() {
            if self.changed().await.is_err() {
                return;
            }
        }
        drop(self.jobs);
        while self.state.changed().await.is_ok() {}
    }
}

/// The disks on which the journal's thread may stall. `Disk::watch` runs a call and detects
/// whether it hangs.
struct Disks<'a> {
    journal: &'a Disk,
    store: Disk,
}

/// Writes batches until the [`JournalWriter`] is dropped.
fn write_batches(
    mut backend: Box<dyn JournalBackend>,
    disk: &Disk,
    store: Option<&ContentStore>,
    jobs: &Receiver<Job>,
    state: &watch::Sender<JournalState>,
    is_closing: &AtomicBool,
) {
    let disks = Disks {
        journal: disk,
        store: store.map_or_else(|| disk.clone(), |store| Disk::of(store.root())),
    };
    while let Some(first) = next_job(backend.as_mut(), disk, jobs) {
        let mut records = 0;
        let mut bytes = 0;
        let mut rewrite = None;
        let mut batches = Vec::new();
        for job in iter::once(first).chain(jobs.try_iter()) {
            match job {
                Job::Batch(batch) => {
                    records += batch.record_ends.len() as u64;
                    bytes += batch.bytes.len();
                    batches.push(batch);
                }
                Job::Rewrite(new_records, done) => {
                    rewrite = Some((new_records, done));
                    break;
                }
            }
        }
        while let Err(message) = commit(backend.as_mut(), &disks, store, &mut batches) {
            report_error(state, message);
            if is_closing.load(Ordering::Relaxed) || state.is_closed() {
                return;
            }
            // Background work may have filled the disk, so let the backend finish or abort it to
            // free the space.
            backend.maintain();
            thread::park_timeout(RETRY_INTERVAL);
        }
        state.send_modify(|state| {
            if state.error.take().is_some() {
                tracing::info!("the journal can be written again");
            }
            state.durable.0 += records;
            state.durable_bytes += bytes;
        });
        if let Some((new_records, done)) = rewrite {
            rewrite_journal(backend.as_mut(), new_records, done, state);
        }
    }
}

/// Syncs the files that `batches` refer to, and then commits the records. After an error, `batches`
/// keeps whatever has not been appended to the backend yet.
fn commit(
    backend: &mut dyn JournalBackend,
    disks: &Disks<'_>,
    store: Option<&ContentStore>,
    batches: &mut Vec<Batch>,
) -> Result<(), String> {
    let files: BTreeSet<Digest> = batches.iter().flat_map(|batch| &batch.files).copied().collect();
    store
        .map_or(Ok(()), |store| disks.store.watch(|| store.make_durable(&files)))
        .map_err(|error| error.to_string())?;
    for batch in batches.drain(..) {
        batch.records().for_each(|record| backend.append(record));
    }
    disks.journal.watch(|| backend.commit()).or_else(|message| {
        // If the disk is full, release the space of the store's ballast, and retry.
        let has_freed_space =
            store.is_some_and(|store| store.record_if_disk_full() && store.release_ballast());
        if has_freed_space { backend.commit() } else { Err(message) }
    })
}

/// Waits for a job, and maintains the journal meanwhile. Returns `None` if the [`JournalWriter`] is gone.
fn next_job(backend: &mut dyn JournalBackend, disk: &Disk, jobs: &Receiver<Job>) -> Option<Job> {
    while disk.watch(|| backend.maintain()) {
        match jobs.recv_timeout(MAINTENANCE_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => {}
            received => return received.ok(),
        }
    }
    jobs.recv().ok()
}

/// Rewrites the journal. If the disk fails, `done` is dropped without an answer.
fn rewrite_journal(
    backend: &mut dyn JournalBackend,
    new_records: Vec<Vec<u8>>,
    done: oneshot::Sender<Lsn>,
    state: &watch::Sender<JournalState>,
) {
    match backend.rewrite(new_records) {
        Ok(last) => {
            state.send_modify(|state| state.durable = last);
            // Ignore the error, which means that the event loop has stopped.
            done.send(last).ok();
        }
        Err(message) => {
            tracing::warn!(why = %message, "cannot compact the journal; continuing with the uncompacted journal")
        }
    }
}

/// Publishes an error, and logs it if it is new.
fn report_error(state: &watch::Sender<JournalState>, message: String) {
    state.send_if_modified(|state| {
        let is_new = state.error.as_ref() != Some(&message);
        if is_new {
            tracing::warn!(why = %message,
                "the journal cannot be written; nothing is acknowledged until a write succeeds"
            );
            state.error = Some(message);
        }
        is_new
    });
}

/// Maximum number of batches queued for the thread. Only a few accumulate during a commit, and
/// further records wait in `pending`.
const BATCHES_MAX: usize = 8;
/// How often to check whether background work has finished.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(20);
/// Delay before a failed commit is retried, so that work resumes without a restart once the disk
/// recovers.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of the records waiting for the disk before results and submissions are held back.
/// Each byte costs about three bytes of memory, because the state machine and its replies hold
/// copies.
const BACKLOG_BYTES_MAX: usize = 16 << 20;
