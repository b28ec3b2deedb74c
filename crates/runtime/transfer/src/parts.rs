//! Transfers large files in parts, over several streams.
//!
//! Each part is verified on arrival against the file's hash tree, and added to a partial file in
//! the store. An interrupted transfer therefore resumes with the missing parts, and parts can be
//! served to other peers before the rest has arrived.

mod stripes;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use muster_host::runtime::DropOn;
use muster_host::tasks::BoxFuture;
use muster_proto::limits::PEER_FETCH_BYTES_MIN;
use muster_proto::machine::FetchResult;
use muster_proto::task::FileRef;
use muster_proto::wire::bulk::{ABSENT, Groups};
use muster_proto::{Digest, Peer, Role};
use muster_store::content::{HashTree, Partial, PartsReader};
use muster_store::{ContentError, FetchClaim};
use muster_transport::endpoint::Link;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::carrier::Sink;
use super::fetch::{CONNECTION_TIMEOUT, ReceiveError};
use super::serve::RequestError;
use super::store_handle::{HostLookup, StoreHandle};
use super::stream::{self, RefusalReason, TransferError, with_timeout};
use super::{ConnectionPool, STALL_TIMEOUT, url_source};
use crate::fetch::{BUSY_PAUSE, unreadable_at};
use crate::store_threads::BUSY_TIMEOUT;

/// A file that is arriving, shared by the streams that receive it and the streams that serve it.
#[derive(Debug)]
pub struct IncomingParts {
    partial: DropOn<Arc<Partial>>,
    /// The number of bytes received. Serving streams watch it to learn when more data is available.
    received: watch::Sender<u64>,
}

impl IncomingParts {
    pub(super) fn new(partial: DropOn<Arc<Partial>>) -> IncomingParts {
        IncomingParts { partial, received: watch::Sender::new(0) }
    }

    pub(super) fn partial(&self) -> &Arc<Partial> {
        &self.partial
    }

    /// Records that `written` more bytes have arrived. For the first bytes, also reports that the
    /// transfer has started.
    pub(super) fn record_received(&self, written: u64, is_first: &mut bool, store: &StoreHandle) {
        if written > 0 && std::mem::take(is_first) {
            store.report_started(self.partial.tree().digest);
        }
        self.received.send_modify(|total| *total += written);
    }

    /// The number of bytes that have arrived.
    pub(super) fn received_bytes(&self) -> u64 {
        *self.received.borrow()
    }
}

/// Fetches a large file from `peer`, skipping the parts that an earlier transfer has stored.
///
/// If the connection breaks, the fetch resumes on the next connection. It gives up after
/// `ATTEMPTS_WITHOUT_PROGRESS_MAX` consecutive attempts without progress.
pub(super) fn fetch<'a>(
    connections: &'a ConnectionPool,
    store: &'a StoreHandle,
    peer: &'a Peer,
    wanted: FileRef,
) -> BoxFuture<'a, FetchResult> {
    Box::pin(async move {
        let FileRef { digest, bytes } = wanted;
        loop {
            // Acquire a download permit per attempt and release it for each pause, so that one
            // stalled peer does not hold up the others.
            let permit = store.threads().downloads.acquire().await;
            // Only one process per host fetches a given file: the first to claim it. The other
            // processes wait, and then copy the file locally.
            let pause = match store.look_up_on_host(HashTree { digest, bytes }).await {
                HostLookup::Stored => return FetchResult::Stored,
                HostLookup::Wait => POLL_INTERVAL,
                HostLookup::Fetch(claim) => {
                    let result = tokio::select! {
                        result = fetch_from(connections, store, peer, wanted) => result,
                        never = renew_claim(store, digest, claim) => match never {},
                    };
                    if result == Some(FetchResult::DiskFull) {
                        store.discard_parts(digest).await;
                    }
                    if let Some(result) = result {
                        return result;
                    }
                    // No result means that the peer is busy.
                    BUSY_PAUSE
                }
            };
            drop(permit);
            sleep(pause).await;
        }
    })
}

/// Keeps renewing `claim`, the right to fetch this file for the whole host, as long as the transfer
/// makes progress. If the claim expires, other processes on the host fetch the file themselves.
async fn renew_claim(
    store: &StoreHandle,
    digest: Digest,
    claim: Option<DropOn<FetchClaim>>,
) -> std::convert::Infallible {
    let claim = claim.map(Arc::new);
    let mut last_received = 0;
    loop {
        sleep(CLAIM_RENEW_INTERVAL).await;
        let received = store.received_bytes(digest);
        if let Some(claim) = claim.clone()
            && std::mem::replace(&mut last_received, received) != received
        {
            store.threads().run(move || claim.renew()).await.ok();
        }
    }
}

/// Fetches a file from its URL, from other workers at the site, or from `peer`, in that order.
/// Returns `None` if the peer is busy.
async fn fetch_from(
    connections: &ConnectionPool,
    store: &StoreHandle,
    peer: &Peer,
    wanted: FileRef,
) -> Option<FetchResult> {
    let FileRef { digest, bytes } = wanted;
    let incoming = match store.open_incoming(HashTree { digest, bytes }).await {
        Ok(incoming) => incoming,
        Err(error) => {
            tracing::warn!(%peer, why = %error, "cannot receive a large file");
            return match error {
                ContentError::Full(_) | ContentError::Disk(_) => Some(FetchResult::DiskFull),
                ContentError::WrongDigest { .. }
                | ContentError::TooLong { .. }
                | ContentError::Changed { .. }
                | ContentError::NotAFile { .. }
                | ContentError::Absent { .. }
                | ContentError::NotProved { .. }
                | ContentError::Busy { .. } => Some(FetchResult::Failed),
            };
        }
    };
    if store.uses_url_sources()
        && bytes >= PEER_FETCH_BYTES_MIN
        && peer.role == Role::Master
        && let Some(result) = url_source::download(connections, peer, store, &incoming).await
    {
        return Some(result);
    }
    if let Some(site_peers) = store.site_peers().filter(|_| bytes >= PEER_FETCH_BYTES_MIN)
        && let Some(link) = connections.wait_for(peer, CONNECTION_TIMEOUT).await
        && let Some(result) = site_peers.fetch(&link, store, &incoming).await
    {
        return Some(result);
    }
    let mut attempts_without_progress = 0;
    while attempts_without_progress < ATTEMPTS_WITHOUT_PROGRESS_MAX
        && let Some(link) = connections.wait_for(peer, CONNECTION_TIMEOUT).await
    {
        let before = *incoming.received.borrow();
        match fetch_missing(&link, store, &incoming).await {
            Ok(result) => return Some(result),
            Err(ReceiveError::Stream(TransferError::BUSY)) => return None,
            Err(ReceiveError::Stream(TransferError::DISK)) => return Some(unreadable_at(peer)),
            Err(error) => {
                let received_bytes = *incoming.received.borrow() - before;
                tracing::warn!(%peer, %digest, brought = received_bytes, why = %error, "a transfer was interrupted");
                match error {
                    ReceiveError::Stream(
                        TransferError::ConnectionLost | TransferError::Stalled,
                    ) => {}
                    ReceiveError::Disk => return Some(FetchResult::DiskFull),
                    ReceiveError::Stream(TransferError::Refused(_) | TransferError::Protocol)
                    | ReceiveError::WrongContents => break,
                }
                attempts_without_progress =
                    if received_bytes == 0 { attempts_without_progress + 1 } else { 0 };
            }
        }
    }
    Some(FetchResult::Failed)
}

/// Fetches the missing parts over `link`, and makes the complete file visible in the store.
pub(super) async fn fetch_missing(
    link: &Link,
    store: &StoreHandle,
    incoming: &Arc<IncomingParts>,
) -> Result<FetchResult, ReceiveError> {
    if stripes::fetch_all(link, store, incoming).await? == FetchResult::Absent {
        return Ok(FetchResult::Absent);
    }
    // A peer other than a master deletes its copy once the file is acknowledged, so our copy must
    // be synced to disk first. A master keeps its copy, which makes the sync unnecessary.
    if link.peer().role != Role::Master {
        let content_store = Arc::clone(store.contents());
        let complete_file = Arc::clone(incoming);
        let sync = move || {
            content_store
                .sync_partial(complete_file.partial())
                .inspect_err(|error| content_store.note_error(error))
        };
        let sync_result = store.threads().run_long(sync).await;
        sync_result
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| log_disk_error(&error))?;
    }
    match store.publish(incoming).await {
        Ok(()) => Ok(FetchResult::Stored),
        Err(ContentError::WrongDigest { wanted, .. }) => {
            tracing::warn!(digest = %wanted, "a file changed while it was being received");
            Err(ReceiveError::WrongContents)
        }
        Err(error) => Err(log_disk_error(&error)),
    }
}

/// Logs that a file could not be stored.
fn log_disk_error(error: &ContentError) -> ReceiveError {
    tracing::warn!(why = %error, "cannot store a large file");
    ReceiveError::Disk
}

/// Converts a range of groups to its wire form. The group numbers of any file fit into a `u32`.
pub(super) fn to_wire_groups(range: &Range<u64>) -> Groups {
    let number = |group| u32::try_from(group).unwrap_or(u32::MAX);
    Groups { first: number(range.start), count: number(range.end - range.start) }
}

fn to_group_range(groups: &Groups) -> Range<u64> {
    let first = u64::from(groups.first);
    first..first + u64::from(groups.count)
}

/// Returns the nodes of the file's hash tree (pairs of hashes) that verify `groups`, or an empty
/// vector if they are unavailable.
pub(super) async fn read_proof(
    digest: Digest,
    groups: &Groups,
    store: &StoreHandle,
) -> Result<Vec<u8>, RequestError> {
    let open_result = store.open_parts(digest, vec![to_group_range(groups)]).await;
    let Some(source) = open_result.map_err(|error| store.refuse_unreadable(digest, &error))? else {
        return Ok(Vec::new());
    };
    let pairs = store.threads().run(move || source.reader.into_inner().pairs()).await;
    Ok(pairs.map_err(|error| store.refuse_unreadable(digest, &error))?.unwrap_or_default())
}

/// Answers a request for parts of a file that is stored or still arriving.
pub(super) async fn send(
    digest: Digest,
    groups: &[Groups],
    store: &StoreHandle,
    link: &Link,
    sending: &mut impl Sink,
) -> Result<(), RequestError> {
    let ranges: Vec<Range<u64>> = groups.iter().map(to_group_range).collect();
    let (mut reader, mut progress, _permit) = loop {
        let permit = timeout(BUSY_TIMEOUT, store.threads().uploads.acquire()).await;
        let permit = permit.map_err(|_| RequestError::Local(RefusalReason::Busy))?;
        let open_result = store.open_parts(digest, ranges.clone()).await;
        match open_result.map_err(|error| store.refuse_unreadable(digest, &error))? {
            Some(PartsSource { reader, progress }) => {
                // Upload permits limit the number of open files. Release the permit if the file is
                // still arriving (`progress` is set), because the file is then open anyway, and
                // sending it may involve long waits for other peers.
                let permit = progress.is_none().then_some(permit);
                break (reader, progress, permit);
            }
            // Wait and retry if this process is fetching the file from another peer.
            None if store.may_arrive(digest, link.peer()).await? => {
                drop(permit);
                sleep(POLL_INTERVAL).await;
            }
            None => return Ok(stream::write(sending, &ABSENT.to_le_bytes()).await?),
        }
    };
    stream::write(sending, &reader.tree().bytes.to_le_bytes()).await?;
    while !reader.is_done() {
        if let Some(progress) = &mut progress {
            progress.borrow_and_update();
        }
        let chunk;
        (reader, chunk) = store
            .threads()
            .run(move || {
                let chunk = reader.read(PARTS_CHUNK_BYTES)?;
                Ok((reader, chunk))
            })
            .await
            .map_err(|error| store.refuse_unreadable(digest, &error))?;
        if !chunk.is_empty() {
            stream::write_owned(sending, chunk, link.rate_limiter()).await?;
        } else if let Some(progress) = &mut progress {
            // Wait for the next part to arrive, and fail if the incoming transfer stalls.
            with_timeout(STALL_TIMEOUT, progress.changed())
                .await?
                .map_err(|_| TransferError::ConnectionLost)?;
        }
    }
    Ok(())
}

/// A reader for the parts that are being served.
pub(super) struct PartsSource {
    pub(super) reader: DropOn<PartsReader>,
    /// Signals that more parts are available. `None` if the file is complete.
    pub(super) progress: Option<watch::Receiver<u64>>,
}

impl PartsSource {
    /// Creates a source for a file that is still arriving.
    pub(super) fn incoming(
        store: &StoreHandle,
        incoming: &IncomingParts,
        ranges: &[Range<u64>],
    ) -> PartsSource {
        PartsSource {
            progress: Some(incoming.received.subscribe()),
            reader: store
                .threads()
                .drop_on_pool(PartsReader::partial(Arc::clone(&incoming.partial), ranges)),
        }
    }
}

/// How often to check for a file that another process or async task is fetching.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval at which a claim is renewed while a transfer makes progress.
const CLAIM_RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// The number of consecutive attempts without progress after which a fetch fails.
const ATTEMPTS_WITHOUT_PROGRESS_MAX: u32 = 5;
/// How many bytes are handed to or from a disk thread at once.
const PARTS_CHUNK_BYTES: usize = 512 << 10;
