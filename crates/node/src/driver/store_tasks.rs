//! Background work on a daemon's file store: measuring disk space, and saving and loading files.
//! The daemon's state machine does no I/O itself, and receives the results as [`StoreEvent`]s.

use std::fs::{File, FileTimes};
use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use muster_proto::machine::{StoreEvent, StoreRequest};
use muster_proto::reason::NoteKind;
use muster_proto::space::DiskSpace;
use muster_proto::task::FileRef;
use muster_proto::{Digest, Span, Time};
use muster_store::content::{CLEAN_REQUEST_FILE, CompactionNeed};
use muster_store::{ContentError, ContentStore};
use muster_transfer::StoreHandle;
use muster_transport::clock::wall_ms;
use muster_transport::runtime::{housekeeping, next_tick};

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
        let (space, dir) = (self.last_measured?, store.root().display().to_string());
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
    let (mut reported_space, mut last_poll_ms, mut last_write_ms) =
        (DiskSpace::UNKNOWN, wall_ms(), wall_ms());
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

/// Saves or loads a file for the state machine.
pub(super) async fn perform(store: StoreHandle, request: StoreRequest) {
    let event = match request {
        StoreRequest::Save(bytes) => {
            let contents = Arc::clone(store.contents());
            StoreEvent::Saved(store.threads().run(move || Ok(save(&contents, &bytes)?)).await.ok())
        }
        StoreRequest::Load(digest) => loop {
            let contents = Arc::clone(store.contents());
            match store.threads().run(move || load(&contents, digest)).await {
                Ok(bytes) => break StoreEvent::Loaded(digest, bytes),
                Err(error) => {
                    tracing::warn!(%digest, why = %error, "a stored file cannot be read; trying again")
                }
            }
            next_tick().await;
        },
    };
    store.report(event);
}

fn save(store: &ContentStore, contents: &[u8]) -> Result<FileRef, ContentError> {
    let mut writer = store.writer(contents.len() as u64)?;
    writer.write_all(contents)?;
    let (digest, bytes) = writer.finish(None)?;
    Ok(FileRef { digest, bytes })
}

/// Reads a stored file. Returns `None` if it is missing or damaged.
fn load(store: &ContentStore, digest: Digest) -> io::Result<Option<Vec<u8>>> {
    let mut contents = Vec::new();
    match store.open_object(digest) {
        Err(ContentError::Absent { .. }) => return Ok(None),
        opened => opened?.read_to_end(&mut contents)?,
    };
    Ok((*blake3::hash(&contents).as_bytes() == digest.0).then_some(contents))
}

/// Polling interval for a disk with less than [`AMPLE_BYTES`] of free space.
const LOW_SPACE_INTERVAL: Span = Span::secs(1);
const AMPLE_BYTES: u64 = 4 << 30;

/// Polling interval for a network file system, which thousands of workers may be polling.
const REMOTE_INTERVAL: Span = Span::secs(4);

/// Interval between the writes that test whether the disk responds.
const TOUCH_INTERVAL_MS: u64 = 10_000;

/// How long the status keeps showing an exceeded quota.
const QUOTA_WARNING_TIME: Span = Span::secs(60);
