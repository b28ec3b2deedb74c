//! Transfers large files in parts, over several streams.
//!
//! Each part is verified on arrival and added to a partial file in the store. An interrupted
//! transfer therefore resumes with the missing parts, and parts can be served to other peers before
//! the rest has arrived.

mod segments;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use muster_proto::limits::PEER_FETCH_BYTES_MIN;
use muster_proto::machine::FetchResult;
use muster_proto::task::FileRef;
use muster_proto::wire::bulk::{ABSENT, Groups};
use muster_proto::{Digest, Peer, Role};
use muster_store::content::{HashTree, Partial, PartsReader};
use muster_store::{ContentError, FetchClaim};
use muster_transport::endpoint::Link;
use muster_transport::runtime::DropOn;
use muster_transport::tasks::BoxFuture;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::carrier::Sink;
use super::fetch::{CONNECTION_TIMEOUT, ReceiveError};
use super::serve::RequestError;
use super::store_handle::{HostLookup, StoreHandle};
use super::stream::{self, RefusalReason, TransferError, with_timeout};
use super::{ConnectionPool, STALL_TIMEOUT, url_source};
use crate::fetch::BUSY_PAUSE;
use crate::store_threads::BUSY_TIMEOUT;

/// A file that is arriving, shared by the streams that receive it and the streams that serve it.
#[derive(Debug)]
pub struct IncomingParts {
    partial: DropOn<Arc<Partial>>,
    /// Bytes that have arrived. Changes when there is more to serve.
    received: watch::Sender<u64>,
}

impl IncomingParts {
    pub(super) fn new(partial: DropOn<Arc<Partial>>) -> IncomingParts {
        IncomingParts {
            partial,
            received: watch::Sender::new(0),
        }
    }

    pub(super) fn partial(&self) -> &Arc<Partial> {
        &self.partial
    }

    /// Records that more of the contents has arrived. The first bytes of a transfer are reported as an event.
    pub(super) fn record_received(&self, written: u64, is_first: &mut bool, store: &StoreHandle) {
        if written > 0 && std::mem::take(is_first) {
            store.report_started(self.partial.tree().digest);
        }
        self.received.send_modify(|all| *all += written);
    }

    /// The number of bytes that have arrived.
    pub(super) fn received_bytes(&self) -> u64 {
        *self.received.borrow()
    }
}

/// Fetches a large file from `peer`, skipping the parts that an earlier transfer has stored.
///
/// If the connection breaks, the fetch resumes on the next connection. It gives up after
/// `FRUITLESS_ATTEMPTS_MAX` consecutive attempts without progress.
pub(super) fn fetch<'a>(
    connections: &'a ConnectionPool,
    store: &'a StoreHandle,
    peer: &'a Peer,
    wanted: FileRef,
) -> BoxFuture<'a, FetchResult> {
    Box::pin(async move {
        let FileRef { digest, bytes } = wanted;
        loop {
            // The permit is returned during each pause, so that one stalled peer does not hold up others.
            let permit = store.threads().downloads.acquire().await;
            let pause = match store.look_up_on_host(HashTree { digest, bytes }).await {
                HostLookup::Stored => return FetchResult::Stored,
                HostLookup::Wait => POLL_INTERVAL,
                HostLookup::Fetch(claim) => {
                    let end = tokio::select! {
                        end = fetch_from(connections, store, peer, wanted) => end,
                        never = renew_claim(store, digest, claim) => match never {},
                    };
                    if end == Some(FetchResult::DiskFull) {
                        store.discard_parts(digest).await;
                    }
                    if let Some(end) = end {
                        return end;
                    }
                    BUSY_PAUSE
                }
            };
            drop(permit);
            sleep(pause).await;
        }
    })
}

/// Renews a claim while its transfer makes progress. Otherwise the claim expires, and other
/// processes of the host fetch the file for themselves.
async fn renew_claim(
    store: &StoreHandle,
    digest: Digest,
    claim: Option<DropOn<FetchClaim>>,
) -> std::convert::Infallible {
    let (claim, mut reported) = (claim.map(Arc::new), 0);
    loop {
        sleep(CLAIM_RENEW_INTERVAL).await;
        let received = store.received_bytes(digest);
        if let Some(claim) = claim.clone()
            && std::mem::replace(&mut reported, received) != received
        {
            store.threads().run(move || claim.renew()).await.ok();
        }
    }
}

/// Returns the result of a fetch, or `None` if the peer is busy.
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
        && let Some(end) = url_source::download(connections, peer, store, &incoming).await
    {
        return Some(end);
    }
    if let Some(site_peers) = store.site_peers().filter(|_| bytes >= PEER_FETCH_BYTES_MIN)
        && let Some(link) = connections.wait_for(peer, CONNECTION_TIMEOUT).await
        && let Some(end) = site_peers.fetch(&link, store, &incoming).await
    {
        return Some(end);
    }
    let mut fruitless = 0;
    while fruitless < FRUITLESS_ATTEMPTS_MAX
        && let Some(link) = connections.wait_for(peer, CONNECTION_TIMEOUT).await
    {
        let before = *incoming.received.borrow();
        match fetch_missing(&link, store, &incoming).await {
            Ok(end) => return Some(end),
            Err(ReceiveError::Stream(TransferError::BUSY)) => return None,
            Err(error) => {
                let brought = *incoming.received.borrow() - before;
                tracing::warn!(%peer, %digest, brought, why = %error, "a transfer was interrupted");
                match error {
                    ReceiveError::Stream(
                        TransferError::ConnectionLost | TransferError::Stalled,
                    ) => {}
                    ReceiveError::Disk => return Some(FetchResult::DiskFull),
                    ReceiveError::Stream(TransferError::Refused(_) | TransferError::Protocol)
                    | ReceiveError::WrongContents => break,
                }
                fruitless = if brought == 0 { fruitless + 1 } else { 0 };
            }
        }
    }
    Some(FetchResult::Failed)
}

/// Fetches the missing parts from the peer of a link, and publishes the contents.
pub(super) async fn fetch_missing(
    link: &Link,
    store: &StoreHandle,
    incoming: &Arc<IncomingParts>,
) -> Result<FetchResult, ReceiveError> {
    if segments::fetch_all(link, store, incoming).await? == FetchResult::Absent {
        return Ok(FetchResult::Absent);
    }
    // Sync unless the sender is a master. A master keeps its copy, but other peers delete their
    // copies after the acknowledgement.
    if link.peer().role != Role::Master {
        let (contents, whole) = (Arc::clone(store.contents()), Arc::clone(incoming));
        let sync = move || {
            contents
                .sync_partial(whole.partial())
                .inspect_err(|error| contents.note_error(error))
        };
        let synced = store.threads().run_long(sync).await;
        synced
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

/// Logs that contents could not be stored.
fn log_disk_error(error: &ContentError) -> ReceiveError {
    tracing::warn!(why = %error, "cannot store a large file");
    ReceiveError::Disk
}

/// Converts a range of groups to its wire form. The group numbers of any file fit into a `u32`.
pub(super) fn groups(range: &Range<u64>) -> Groups {
    let number = |group| u32::try_from(group).unwrap_or(u32::MAX);
    Groups {
        first: number(range.start),
        count: number(range.end - range.start),
    }
}

fn range(groups: &Groups) -> Range<u64> {
    let first = u64::from(groups.first);
    first..first + u64::from(groups.count)
}

/// Returns the hash pairs that verify `groups` of a file, or an empty vector if they are
/// unavailable.
pub(super) async fn proof(
    digest: Digest,
    groups: &Groups,
    store: &StoreHandle,
) -> Result<Vec<u8>, RequestError> {
    let proved = store.open_parts(digest, vec![range(groups)]).await;
    let Some(source) = proved.map_err(|error| log_read_error(&error))? else {
        return Ok(Vec::new());
    };
    let pairs = store
        .threads()
        .run(move || source.reader.into_inner().pairs())
        .await;
    Ok(pairs
        .map_err(|error| log_read_error(&error))?
        .unwrap_or_default())
}

/// Answers a request for parts of contents that are stored or arriving.
pub(super) async fn send(
    digest: Digest,
    groups: &[Groups],
    store: &StoreHandle,
    link: &Link,
    sending: &mut impl Sink,
) -> Result<(), RequestError> {
    let ranges: Vec<Range<u64>> = groups.iter().map(range).collect();
    let (mut reader, mut growth, _permit) = loop {
        let permit = timeout(BUSY_TIMEOUT, store.threads().uploads.acquire()).await;
        let permit = permit.map_err(|_| RequestError::Local(RefusalReason::Busy))?;
        let proved = store.open_parts(digest, ranges.clone()).await;
        match proved.map_err(|error| log_read_error(&error))? {
            Some(PartsSource { reader, growth }) => {
                // A file that is still arriving is open anyway, and may have to wait for other peers.
                let permit = growth.is_none().then_some(permit);
                break (reader, growth, permit);
            }
            // This process may be fetching the file from another peer right now.
            None if store.is_being_fetched(digest, link.peer()).await => {
                drop(permit);
                sleep(POLL_INTERVAL).await;
            }
            None => return Ok(stream::write(sending, &ABSENT.to_le_bytes()).await?),
        }
    };
    stream::write(sending, &reader.tree().bytes.to_le_bytes()).await?;
    while !reader.is_done() {
        if let Some(growth) = &mut growth {
            growth.borrow_and_update();
        }
        let read;
        (reader, read) = store
            .threads()
            .run(move || {
                let read = reader.read(PARTS_CHUNK_BYTES)?;
                Ok((reader, read))
            })
            .await
            .map_err(|error| log_read_error(&error))?;
        if !read.is_empty() {
            stream::write_owned(sending, read, link.rate_limiter()).await?;
        } else if let Some(growth) = &mut growth {
            // Wait for the next part to arrive, and fail if the incoming transfer stalls.
            with_timeout(STALL_TIMEOUT, growth.changed())
                .await?
                .map_err(|_| TransferError::ConnectionLost)?;
        }
    }
    Ok(())
}

fn log_read_error(error: &io::Error) -> RequestError {
    tracing::warn!(why = %error, "cannot read a stored file");
    RequestError::Local(RefusalReason::Disk)
}

/// The source of parts that are served, with a notification of growth.
pub(super) struct PartsSource {
    pub(super) reader: DropOn<PartsReader>,
    /// Notifies of more parts, if the contents are arriving.
    pub(super) growth: Option<watch::Receiver<u64>>,
}

impl PartsSource {
    /// Serves parts of contents that are arriving.
    pub(super) fn incoming(
        store: &StoreHandle,
        incoming: &IncomingParts,
        ranges: &[Range<u64>],
    ) -> PartsSource {
        PartsSource {
            growth: Some(incoming.received.subscribe()),
            reader: store
                .threads()
                .own(PartsReader::partial(Arc::clone(&incoming.partial), ranges)),
        }
    }
}

/// How often to check for a file that another process or task is fetching.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval at which a claim is renewed while a transfer makes progress.
const CLAIM_RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// Consecutive connections without progress before a transfer is given up.
const FRUITLESS_ATTEMPTS_MAX: u32 = 5;
/// Bytes of parts that are passed to or from another thread at once.
const PARTS_CHUNK_BYTES: usize = 512 << 10;
