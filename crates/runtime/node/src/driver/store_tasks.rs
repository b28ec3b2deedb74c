//! Background work on a daemon's file store: measuring disk space, retrying what could not be read,
//! and saving and loading files.
//! The daemon's state machine does no I/O itself, and receives the results as [`StoreEvent`]s.

use std::fs::{File, FileTimes};
use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use muster_host::clock::wall_ms;
use muster_host::runtime::{housekeeping, next_tick};
use muster_proto::machine::StoreEvent;
use muster_proto::reason::{NoteKind, Sentence};
use muster_proto::space::DiskSpace;
use muster_proto::task::FileRef;
use muster_proto::{Digest, Span, Time};
use muster_store::content::{CLEAN_REQUEST_FILE, CompactionNeed, ReadFault};
use muster_store::{ContentError, ContentStore};
use muster_transfer::StoreHandle;
use tokio::time::{Instant, sleep};

/// The latest disk space measurement, kept for warnings in status replies.
#[derive(Debug, Default)]
pub(super) struct SpaceNote {
    last_measured: Option<DiskSpace>,
    over_quota_at: Option<Time>,
}

impl SpaceNote {
    pub fn update(&mut self, now: Time, space: DiskSpace) {
        self.last_measured = Some(space);
        self.over_quota_at = space.was_over_quota.then_some(now).or(self.over_quota_at);
    }

    /// Returns a warning if the disk is short of space.
    pub fn warning(&self, now: Time, store: &ContentStore) -> Option<NoteKind> {
        let space = self.last_measured?;
        let dir = store.root().display().to_string();
        if self.over_quota_at.is_some_and(|at| now.since(at) < QUOTA_WARNING_TIME) {
            return Some(NoteKind::QuotaExceeded { dir });
        }
        space.is_short().then_some(NoteKind::DiskShort {
            dir,
            free_bytes: space.free_bytes,
            total_bytes: space.total_bytes,
        })
    }
}

/// Polls the store's disk. Reports changes in free space, and clean-up requests from `muster disk
/// --clean`. Each poll also compacts the store's segments, the large files into which small files
/// are packed.
pub(super) async fn watch_space(store: StoreHandle) {
    let mut reported_space = DiskSpace::UNKNOWN;
    let mut last_poll_ms = wall_ms();
    let mut last_write_ms = wall_ms();
    let disk = store.threads().disk.clone();
    let poll = move || {
        let contents = store.contents();
        let need = if reported_space.is_short() || reported_space.was_full {
            CompactionNeed::Urgent
        } else {
            CompactionNeed::Periodic
        };
        // Ignore errors, because the next poll tries again.
        contents.compact(need).ok();
        if let Ok(space) = contents.measure_space(std::mem::replace(&mut last_poll_ms, wall_ms())) {
            // Ignore changes of up to 1/64 of the free space, unless the disk's status changes too.
            let has_changed = space.free_bytes.abs_diff(reported_space.free_bytes)
                > reported_space.free_bytes / 64;
            if has_changed
                || space.was_full
                || reported_space.was_full
                || space.is_short() != reported_space.is_short()
            {
                reported_space = space;
                store.report(StoreEvent::Measured(space));
            }
        }
        let request = contents.root().join(CLEAN_REQUEST_FILE);
        if request.exists() && std::fs::remove_file(request).is_ok() {
            store.report(StoreEvent::CleanRequested);
        }
        // Write occasionally to detect a stall, because a disk may serve reads from its cache while
        // all writes hang.
        if last_poll_ms.abs_diff(last_write_ms) >= TOUCH_INTERVAL_MS {
            last_write_ms = last_poll_ms;
            let times =
                FileTimes::new().set_accessed(UNIX_EPOCH + Duration::from_millis(last_poll_ms));
            File::open(contents.root()).and_then(|root| root.set_times(times)).ok();
        }
        if contents.file_system().is_remote() {
            REMOTE_INTERVAL
        } else if reported_space.free_bytes < AMPLE_BYTES || reported_space.was_full {
            LOW_SPACE_INTERVAL
        } else {
            housekeeping::INTERVAL
        }
    };
    housekeeping::repeat(disk, poll).await;
}

/// Reads again whatever the store could not read, and reports each change.
pub(super) async fn watch_read_faults(store: StoreHandle) {
    let contents = store.contents();
    let mut faults = Vec::new();
    let mut objects = Vec::new();
    let mut was_listed = true;
    loop {
        let is_listed = contents.is_fully_listed();
        if !std::mem::replace(&mut was_listed, is_listed) && is_listed {
            store.report(StoreEvent::Listed);
        }
        let previous = std::mem::replace(&mut objects, contents.unreadable_objects());
        if previous != objects {
            store.report(StoreEvent::Unreadable(objects.clone()));
        }
        let previous = std::mem::replace(&mut faults, contents.read_faults());
        for fault in faults.iter().filter(|fault| previous.binary_search(fault).is_err()) {
            tracing::warn!("{}", Sentence::from(note_of(fault, 0)).with_remedy());
        }
        if is_listed && objects.is_empty() {
            next_tick().await;
            continue;
        }
        let contents = Arc::clone(contents);
        let started = Instant::now();
        store.threads().run_long(move || contents.retry_unreadable()).await.ok();
        if store.contents().read_faults() == faults {
            // Spend at most a tenth of the time on a disk that keeps failing.
            sleep(RETRY_PAUSE.max(started.elapsed() * 10)).await;
        }
    }
}

/// Returns notes about the parts of the store that cannot be read.
pub(super) fn fault_notes(store: &ContentStore) -> Vec<NoteKind> {
    let faults = store.read_faults();
    let (listed, others) = faults.split_at(faults.len().min(FAULT_NOTES_MAX));
    let others_of = |index| if index + 1 == listed.len() { others.len() as u64 } else { 0 };
    listed.iter().enumerate().map(|(index, fault)| note_of(fault, others_of(index))).collect()
}

fn note_of(fault: &ReadFault, others: u64) -> NoteKind {
    match fault {
        ReadFault::AbsentDirectory(dir) => NoteKind::StoreAbsent { dir: dir.display().to_string() },
        ReadFault::Unreadable { path, error } => {
            let path = path.display().to_string();
            NoteKind::StoreUnreadable { path, error: error.clone(), others }
        }
    }
}

/// Answers [`StoreRequest::Save`](muster_proto::machine::StoreRequest::Save).
pub(super) async fn save(store: StoreHandle, bytes: Vec<u8>) {
    let contents = Arc::clone(store.contents());
    let write = move || {
        let mut writer = contents.writer(bytes.len() as u64)?;
        writer.write_all(&bytes)?;
        let (digest, bytes) = writer.finish(None)?;
        Ok(FileRef { digest, bytes })
    };
    store.report(StoreEvent::Saved(store.threads().run(write).await.ok()));
}

/// Answers [`StoreRequest::Load`](muster_proto::machine::StoreRequest::Load), once the file can be
/// read or is lost.
pub(super) async fn load(store: StoreHandle, digest: Digest) {
    loop {
        let contents = Arc::clone(store.contents());
        match store.threads().run(move || read(&contents, digest)).await {
            Ok(None) if !store.contents().is_lost(digest) => {
                store.contents().note_unreadable(digest, None);
            }
            Ok(bytes) => return store.report(StoreEvent::Loaded(digest, bytes)),
            Err(error) => store.contents().note_unreadable(digest, Some(&error)),
        }
        next_tick().await;
    }
}

/// Reads a stored file. Returns `None` if it is missing, or was damaged and has been removed.
fn read(store: &ContentStore, digest: Digest) -> io::Result<Option<Vec<u8>>> {
    let mut contents = Vec::new();
    match store.open_object(digest) {
        Err(ContentError::Absent { .. }) => drop(store.availability(digest)),
        opened => {
            opened?.read_to_end(&mut contents)?;
            if *blake3::hash(&contents).as_bytes() == digest.0 {
                return Ok(Some(contents));
            }
            store.verify(digest)?;
        }
    }
    Ok(None)
}

/// The shortest time between two attempts to read what could not be read.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const FAULT_NOTES_MAX: usize = 5;

/// Polling interval for a disk with less than [`AMPLE_BYTES`] of free space.
const LOW_SPACE_INTERVAL: Span = Span::secs(1);
const AMPLE_BYTES: u64 = 4 << 30;

/// Polling interval for a network file system, which thousands of workers may be polling.
const REMOTE_INTERVAL: Span = Span::secs(4);

/// Interval between the writes that test whether the disk responds.
const TOUCH_INTERVAL_MS: u64 = 10_000;

/// How long the status keeps showing an exceeded quota.
const QUOTA_WARNING_TIME: Span = Span::secs(60);
