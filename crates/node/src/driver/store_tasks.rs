//! Store operations other than transfers: measuring disk space, and saving and loading files for
//! the state machine. The results reach the state machine as [`StoreEvent`]s.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use muster_proto::machine::{StoreEvent, StoreRequest};
use muster_proto::reason::NoteKind;
use muster_proto::space::DiskSpace;
use muster_proto::task::FileRef;
use muster_proto::{Digest, Span, Time};
use muster_store::{ContentError, ContentStore};
use muster_transfer::StoreHandle;
use muster_transfer::store_handle::blocking;
use muster_transport::clock::wall_ms;
use tokio::time::sleep;

/// The file in a store by which `muster disk --clean` asks its daemon. The daemon removes it.
pub const CLEAN_REQUEST_FILE: &str = "clean-requested";

/// The last measurement of a disk, for the status.
#[derive(Debug, Default)]
pub(super) struct SpaceNote {
    last: Option<DiskSpace>,
    over_quota_at: Option<Time>,
}

impl SpaceNote {
    pub fn update(&mut self, now: Time, space: DiskSpace) {
        self.last = Some(space);
        self.over_quota_at = space.was_over_quota.then_some(now).or(self.over_quota_at);
    }

    /// Returns a warning if the disk is short of space.
    pub fn warning(&self, now: Time, store: &ContentStore) -> Option<NoteKind> {
        let (space, dir) = (self.last?, store.root().display().to_string());
        if self
            .over_quota_at
            .is_some_and(|at| now.since(at) < QUOTA_SHOWN)
        {
            return Some(NoteKind::QuotaExceeded { dir });
        }
        space.is_short().then_some(NoteKind::DiskShort {
            dir,
            free_bytes: space.free_bytes,
            total_bytes: space.total_bytes,
        })
    }
}

/// Reports the space of the store's disk whenever it has changed, and requests to clean it.
pub(super) async fn watch_space(store: StoreHandle) {
    let is_remote = store.contents().file_system().is_remote();
    let (mut reported, mut since_ms) = (DiskSpace::UNKNOWN, wall_ms());
    loop {
        let (contents, before_ms) = (
            Arc::clone(store.contents()),
            std::mem::replace(&mut since_ms, wall_ms()),
        );
        let look = move || {
            let request = contents.root().join(CLEAN_REQUEST_FILE);
            Ok((
                contents.measure_space(before_ms)?,
                request.exists() && std::fs::remove_file(request).is_ok(),
            ))
        };
        // A disk that does not answer also fails the transfers, which report it.
        if let Ok((space, is_clean_requested)) = blocking(look).await {
            let has_changed =
                space.free_bytes.abs_diff(reported.free_bytes) > reported.free_bytes / 64;
            if has_changed
                || space.was_full
                || reported.was_full
                || space.is_short() != reported.is_short()
            {
                reported = space;
                store.report(StoreEvent::Measured(space));
            }
            if is_clean_requested {
                store.report(StoreEvent::CleanRequested);
            }
        }
        sleep(if is_remote { REMOTE_INTERVAL } else { INTERVAL }).await;
    }
}

/// Carries out a request of the state machine.
pub(super) async fn perform(store: StoreHandle, request: StoreRequest) {
    let event = match request {
        StoreRequest::Save(bytes) => {
            let contents = Arc::clone(store.contents());
            StoreEvent::Saved(blocking(move || Ok(save(&contents, &bytes)?)).await.ok())
        }
        StoreRequest::Load(digest) => loop {
            let contents = Arc::clone(store.contents());
            match blocking(move || load(&contents, digest)).await {
                Ok(bytes) => break StoreEvent::Loaded(digest, bytes),
                Err(why) => {
                    tracing::warn!(%digest, %why, "a stored file cannot be read; trying again")
                }
            }
            sleep(REMOTE_INTERVAL).await;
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

/// Reads a file; none if it is missing or damaged.
fn load(store: &ContentStore, digest: Digest) -> io::Result<Option<Vec<u8>>> {
    let mut contents = Vec::new();
    match store.open_object(digest) {
        Err(ContentError::Absent { .. }) => return Ok(None),
        opened => opened?.read_to_end(&mut contents)?,
    };
    Ok((*blake3::hash(&contents).as_bytes() == digest.0).then_some(contents))
}

/// The time between two measurements of a disk.
const INTERVAL: Duration = Duration::from_secs(1);

/// The same for a file server, which thousands of workers may ask.
const REMOTE_INTERVAL: Duration = Duration::from_secs(5);

/// The time for which a status mentions an exceeded quota.
const QUOTA_SHOWN: Span = Span::secs(60);
