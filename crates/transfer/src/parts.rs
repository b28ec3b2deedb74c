//! Transfers large contents in parts, over several streams.
//!
//! Every part is verified on arrival and then belongs to the store's partial contents. So an interrupted transfer
//! continues with the missing parts, and parts can be served to others before the rest has arrived.

use std::future::ready;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use muster_proto::limits::{ELSEWHERE_BYTES_MIN, PARTS_PER_REQUEST_MAX};
use muster_proto::machine::FetchResult;
use muster_proto::task::FileRef;
use muster_proto::wire::bulk::{ABSENT, BulkRequest, Groups};
use muster_proto::{Digest, Peer, Role};
use muster_store::ContentError;
use muster_store::content::{HashTree, Partial, PartsReader, VerifiedWriter, WriteProgress};
use quinn::{RecvStream, SendStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::fetch::{CONNECTION_TIMEOUT, ReceiveError};
use super::serve::RequestError;
use super::store_handle::{HostLookup, StoreHandle, blocking};
use super::stream::{self, ReadStatus, RefusalReason, TransferError, with_timeout};
use super::{CHUNK_BYTES, ConnectionPool, STALL_TIMEOUT, url_source};
use muster_transport::endpoint::{Link, RateLimiter};

/// Contents that are arriving, shared by the streams that bring them and the streams that serve them.
#[derive(Debug)]
pub struct IncomingParts {
    partial: Arc<Partial>,
    /// Bytes that have arrived. Changes when there is more to serve.
    received: watch::Sender<u64>,
}

impl IncomingParts {
    pub(super) fn new(partial: Partial) -> IncomingParts {
        IncomingParts {
            partial: Arc::new(partial),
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

/// Fetches large contents from `peer`, or the parts that an earlier transfer did not bring.
///
/// If the connection breaks, it waits for the next one, as long as some of them bring anything.
pub(super) async fn fetch(
    connections: &ConnectionPool,
    store: &StoreHandle,
    peer: &Peer,
    wanted: FileRef,
) -> FetchResult {
    let claim = loop {
        let FileRef { digest, bytes } = wanted;
        match store.look_up_on_host(HashTree { digest, bytes }).await {
            HostLookup::Stored => return FetchResult::Stored,
            HostLookup::Wait => sleep(POLL_INTERVAL).await,
            HostLookup::Fetch(claim) => break claim,
        }
    };
    let fetching = async {
        let end = fetch_from(connections, store, peer, wanted).await;
        if end == FetchResult::DiskFull {
            store.discard_parts(wanted.digest).await;
        }
        end
    };
    let Some(claim) = claim else {
        return fetching.await;
    };
    let mut fetching = std::pin::pin!(fetching);
    let mut reported = 0;
    loop {
        if let Ok(end) = timeout(CLAIM_RENEW_INTERVAL, &mut fetching).await {
            return end;
        }
        // A claim that is not renewed expires, and other processes of the host fetch for themselves.
        let received = store.received_bytes(wanted.digest);
        if received != reported {
            claim.renew().ok();
        }
        reported = received;
    }
}

async fn fetch_from(
    connections: &ConnectionPool,
    store: &StoreHandle,
    peer: &Peer,
    wanted: FileRef,
) -> FetchResult {
    let FileRef { digest, bytes } = wanted;
    let incoming = match store.open_incoming(HashTree { digest, bytes }).await {
        Ok(incoming) => incoming,
        Err(error) => {
            tracing::warn!(%peer, why = %error, "cannot receive a large file");
            return match error {
                ContentError::Full(_) | ContentError::Disk(_) => FetchResult::DiskFull,
                ContentError::WrongDigest { .. }
                | ContentError::TooLong { .. }
                | ContentError::Changed { .. }
                | ContentError::NotAFile { .. }
                | ContentError::Absent { .. }
                | ContentError::NotProved { .. }
                | ContentError::Busy { .. } => FetchResult::Failed,
            };
        }
    };
    if store.uses_url_sources()
        && bytes >= ELSEWHERE_BYTES_MIN
        && peer.role == Role::Master
        && let Some(end) = url_source::download(connections, peer, store, &incoming).await
    {
        return end;
    }
    if let Some(site_peers) = store.site_peers().filter(|_| bytes >= ELSEWHERE_BYTES_MIN)
        && let Some(link) = connections.wait_for(peer, CONNECTION_TIMEOUT).await
        && let Some(end) = site_peers.fetch(&link, store, &incoming).await
    {
        return end;
    }
    let mut fruitless = 0;
    while fruitless < FRUITLESS_ATTEMPTS_MAX
        && let Some(link) = connections.wait_for(peer, CONNECTION_TIMEOUT).await
    {
        let before = *incoming.received.borrow();
        match fetch_missing(&link, store, &incoming).await {
            Ok(end) => return end,
            Err(error) => {
                let brought = *incoming.received.borrow() - before;
                tracing::warn!(%peer, %digest, brought, why = %error, "a transfer was interrupted");
                match error {
                    ReceiveError::Stream(
                        TransferError::ConnectionLost | TransferError::Stalled,
                    ) => {}
                    ReceiveError::Disk => return FetchResult::DiskFull,
                    ReceiveError::Stream(TransferError::Refused(_) | TransferError::Protocol)
                    | ReceiveError::WrongContents => break,
                }
                fruitless = if brought == 0 { fruitless + 1 } else { 0 };
            }
        }
    }
    FetchResult::Failed
}

/// Fetches the missing parts over several streams of one connection.
pub(super) async fn fetch_missing(
    link: &Link,
    store: &StoreHandle,
    incoming: &Arc<IncomingParts>,
) -> Result<FetchResult, ReceiveError> {
    let shares = shares(incoming.partial.missing());
    let (chunks, receiver) = mpsc::channel(CHUNKS_QUEUED_MAX);
    let (result_senders, results): (Vec<_>, Vec<_>) =
        shares.iter().map(|_| oneshot::channel()).unzip();
    let streams = shares.iter().map(|share| incoming.partial.writer(share));
    let streams = streams.zip(result_senders).map(Some).collect();
    let (target, events) = (Arc::clone(incoming), store.clone());
    let writer = spawn_blocking(move || write_parts(&target, &events, streams, receiver));
    let mut streams = (0..).zip(shares).zip(results);
    let mut stream = || {
        let ((number, share), result) = streams.next()?;
        let sender = PartsSender {
            number,
            chunks: chunks.clone(),
            result,
        };
        Some((share, sender))
    };
    let ends: [_; STREAMS] = tokio::join!(
        fetch_share(link, incoming, stream()),
        fetch_share(link, incoming, stream()),
        fetch_share(link, incoming, stream()),
        fetch_share(link, incoming, stream()),
    )
    .into();
    drop(chunks);
    // The thread ends with the last sender. If it panicked, the log says so.
    writer.await.ok();
    for end in ends {
        if let FetchResult::Absent = end? {
            return Ok(FetchResult::Absent);
        }
    }
    // A master keeps its own copy. Other peers drop theirs after the acknowledgement.
    if link.peer().role != Role::Master {
        let (contents, partial) = (Arc::clone(store.contents()), Arc::clone(&incoming.partial));
        let sync = move || {
            Ok(contents
                .sync_partial(&partial)
                .inspect_err(|error| contents.note_error(error))?)
        };
        blocking(sync)
            .await
            .map_err(|error| log_disk_error(&error.into()))?;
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

/// Passes the bytes of one stream to the writing thread, and receives the result.
struct PartsSender {
    number: usize,
    chunks: mpsc::Sender<Chunk>,
    result: oneshot::Receiver<Result<(), ContentError>>,
}

/// The next bytes of a stream, or `None` when it has ended.
struct Chunk {
    stream: usize,
    bytes: Option<Vec<u8>>,
}

/// Writes the parts of one stream, and reports the result.
type PartsReceiver = (VerifiedWriter, oneshot::Sender<Result<(), ContentError>>);

/// Writes what several streams receive, on one separate thread, because concurrent writes to one file wait for each
/// other.
fn write_parts(
    incoming: &IncomingParts,
    store: &StoreHandle,
    mut streams: Vec<Option<PartsReceiver>>,
    mut chunks: mpsc::Receiver<Chunk>,
) {
    let mut is_first = true;
    while let Some(Chunk { stream, bytes }) = chunks.blocking_recv() {
        let Some((mut writer, result_sender)) = streams[stream].take() else {
            continue;
        };
        // A stream that ended early is dropped without a result.
        let Some(bytes) = bytes else { continue };
        let pushed = writer
            .push(&bytes)
            .inspect_err(|error| store.contents().note_error(error));
        if let Ok((written, _)) = pushed {
            incoming.record_received(written, &mut is_first, store);
        }
        // If the transfer was given up, the result has no receiver.
        match pushed {
            Ok((_, WriteProgress::Incomplete)) => streams[stream] = Some((writer, result_sender)),
            Ok((_, WriteProgress::Complete)) => drop(result_sender.send(Ok(()))),
            Err(error) => drop(result_sender.send(Err(error))),
        }
    }
}

/// Fetches one stream's share of the parts.
async fn fetch_share(
    link: &Link,
    incoming: &IncomingParts,
    share: Option<(Vec<Range<u64>>, PartsSender)>,
) -> Result<FetchResult, ReceiveError> {
    let Some((share, mut sender)) = share else {
        return Ok(FetchResult::Stored);
    };
    let shape = incoming.partial.tree();
    let request = BulkRequest::Parts {
        digest: shape.digest,
        groups: share.iter().map(groups).collect(),
    };
    let (mut sending, mut receiving) = link
        .open()
        .await
        .map_err(|_| TransferError::ConnectionLost)?;
    stream::write(&mut sending, &request.encode()).await?;
    let bytes = stream::read_length(&mut receiving).await?;
    if bytes == ABSENT {
        return Ok(FetchResult::Absent);
    }
    if bytes != shape.bytes {
        // The peer's file was truncated or overwritten. It is told, and checks the file.
        tracing::warn!(digest = %shape.digest, bytes, "the peer reports a different size for the file");
        stream::refuse(&mut sending, &mut receiving, RefusalReason::WrongContents);
        return Err(ReceiveError::WrongContents);
    }
    let result = forward_parts(&mut receiving, incoming, &mut sender, link.rate_limiter()).await;
    match result {
        Ok(Ok(())) => {
            // The peer may be gone, and does not need this.
            sending.finish().ok();
            Ok(FetchResult::Stored)
        }
        Ok(Err(ContentError::NotProved { digest })) => {
            tracing::warn!(%digest, "a received part does not match the digest");
            stream::refuse(&mut sending, &mut receiving, RefusalReason::WrongContents);
            Err(ReceiveError::WrongContents)
        }
        Ok(Err(error)) => {
            stream::refuse(&mut sending, &mut receiving, RefusalReason::Disk);
            Err(log_disk_error(&error))
        }
        Err(error) => Err(error.into()),
    }
}

/// Passes what arrives on the stream to the writing thread, until that reports a result.
async fn forward_parts(
    stream: &mut RecvStream,
    incoming: &IncomingParts,
    sender: &mut PartsSender,
    rate_limiter: &RateLimiter,
) -> Result<Result<(), ContentError>, TransferError> {
    let chunk = rate_limiter.chunk_bytes(CHUNK_BYTES);
    // The next chunk is probably as long as the last one.
    let mut last = 0;
    let mut received = incoming.received_bytes();
    loop {
        let mut bytes = Vec::with_capacity(last);
        let status = tokio::select! {
            biased;
            result = &mut sender.result => return result.map_err(|_| TransferError::ConnectionLost),
            status = stream::read_more(stream, chunk as u64, &mut bytes) => status,
        };
        let status = match status {
            // The sender may itself be receiving the contents from beginning to end, and has not reached this stream's
            // parts yet.
            Err(TransferError::Stalled) if incoming.received_bytes() > received => {
                received = incoming.received_bytes();
                continue;
            }
            Ok(ReadStatus::Data) => read_available(stream, &mut bytes, chunk).await,
            Ok(ReadStatus::Finished) | Err(_) => status,
        };
        last = bytes.len();
        // Bytes that arrived before an interruption are valid.
        if !bytes.is_empty() {
            rate_limiter.wait_after_receive(bytes.len()).await;
            sender.send(Some(bytes)).await;
        }
        if status? == ReadStatus::Finished {
            break;
        }
    }
    sender.send(None).await;
    (&mut sender.result)
        .await
        .map_err(|_| TransferError::ConnectionLost)
}

/// Appends further bytes that have already arrived, up to a full chunk. So chunks are small and soon written on a slow
/// path, and large on a fast one.
async fn read_available(
    stream: &mut RecvStream,
    bytes: &mut Vec<u8>,
    chunk: usize,
) -> Result<ReadStatus, TransferError> {
    while bytes.len() < chunk {
        let most = (chunk - bytes.len()) as u64;
        tokio::select! {
            biased;
            status = stream::read_more(stream, most, bytes) => if status? == ReadStatus::Finished {
                return Ok(ReadStatus::Finished);
            },
            () = ready(()) => break,
        }
    }
    Ok(ReadStatus::Data)
}

impl PartsSender {
    async fn send(&self, bytes: Option<Vec<u8>>) {
        let chunk = Chunk {
            stream: self.number,
            bytes,
        };
        // The thread ends before its senders only if it panicked, and then there is no result either.
        self.chunks.send(chunk).await.ok();
    }
}

/// Logs that contents could not be stored.
fn log_disk_error(error: &ContentError) -> ReceiveError {
    tracing::warn!(why = %error, "cannot store a large file");
    ReceiveError::Disk
}

/// Divides the missing groups among the streams. No share is smaller than a request is worth.
fn shares(missing: Vec<Range<u64>>) -> Vec<Vec<Range<u64>>> {
    let count: u64 = missing.iter().map(|range| range.end - range.start).sum();
    let share = count.div_ceil(STREAMS as u64).max(SHARE_GROUPS_MIN);
    let mut shares: Vec<Vec<Range<u64>>> = Vec::new();
    let mut room = 0;
    for mut range in missing {
        while range.start < range.end {
            let is_full = |share: &Vec<_>| share.len() == PARTS_PER_REQUEST_MAX;
            if room == 0 || shares.last().is_some_and(is_full) {
                if shares.len() == STREAMS {
                    // With very many gaps, what does not fit these requests is left to the next transfer.
                    return shares;
                }
                shares.push(Vec::new());
                room = share;
            }
            let end = range.end.min(range.start + room);
            room -= end - range.start;
            if let Some(last) = shares.last_mut() {
                last.push(range.start..end);
            }
            range.start = end;
        }
    }
    shares
}

/// Converts a range to group numbers of the protocol. Every file is short enough for these.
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

/// Returns the hashes that prove groups of stored contents, or nothing if the contents are not here.
pub(super) async fn proof(
    digest: Digest,
    groups: &Groups,
    store: &StoreHandle,
) -> Result<Vec<u8>, RequestError> {
    let proved = store.open_parts(digest, vec![range(groups)]).await;
    let Some(source) = proved.map_err(|error| log_read_error(&error))? else {
        return Ok(Vec::new());
    };
    let pairs = blocking(move || source.reader.pairs()).await;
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
    sending: &mut SendStream,
) -> Result<(), RequestError> {
    let ranges: Vec<Range<u64>> = groups.iter().map(range).collect();
    let (mut reader, mut growth) = loop {
        let proved = store.open_parts(digest, ranges.clone()).await;
        match proved.map_err(|error| log_read_error(&error))? {
            Some(PartsSource { reader, growth }) => break (reader, growth),
            // They may be requested from another peer right now.
            None if store.is_being_fetched(digest, link.peer()).await => sleep(POLL_INTERVAL).await,
            None => return Ok(stream::write(sending, &ABSENT.to_le_bytes()).await?),
        }
    };
    stream::write(sending, &reader.tree().bytes.to_le_bytes()).await?;
    while !reader.is_done() {
        if let Some(growth) = &mut growth {
            growth.borrow_and_update();
        }
        let read;
        (reader, read) = blocking(move || {
            let read = reader.read(CHUNK_BYTES)?;
            Ok((reader, read))
        })
        .await
        .map_err(|error| log_read_error(&error))?;
        if !read.is_empty() {
            stream::write_owned(sending, read, link.rate_limiter()).await?;
        } else if let Some(growth) = &mut growth {
            // The next part has not arrived here. If nothing arrives, it cannot be served.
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
    pub(super) reader: PartsReader,
    /// Notifies of more parts, if the contents are arriving.
    pub(super) growth: Option<watch::Receiver<u64>>,
}

impl PartsSource {
    /// Serves parts of contents that are arriving.
    pub(super) fn incoming(incoming: &IncomingParts, ranges: &[Range<u64>]) -> PartsSource {
        PartsSource {
            growth: Some(incoming.received.subscribe()),
            reader: PartsReader::partial(Arc::clone(&incoming.partial), ranges),
        }
    }
}

/// The interval at which to check whether contents have arrived that another process, or another task, fetches.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval at which a claim is renewed while a transfer makes progress.
const CLAIM_RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// Streams that fetch one file together. Their windows hold a bandwidth-delay product of 8 MiB.
const STREAMS: usize = 4;
/// Consecutive connections without progress before a transfer is given up.
const FRUITLESS_ATTEMPTS_MAX: u32 = 5;
/// Fewest groups that are worth a request of their own: a mebibyte.
const SHARE_GROUPS_MIN: u64 = 64;
/// Chunks of one stream that wait for the disk. A chunk is a quarter of a mebibyte.
const CHUNKS_QUEUED_MAX: usize = 4;
