//! Requests the missing parts of a large file in stripes.
//!
//! Stripes are requested in order. Over TCP, each transfer thread handles one long stripe at a
//! time. Over QUIC, as many stripes are in flight as fit into the connection's window. Each
//! stripe is read in *chunks* of varying size, which other threads verify and write.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_host::runtime::DropOn;
use muster_host::tasks::Tasks;
use muster_proto::limits::PARTS_PER_REQUEST_MAX;
use muster_proto::machine::FetchResult;
use muster_proto::wire::bulk::{ABSENT, BulkRequest, GROUP_BYTES};
use muster_store::ContentError;
use muster_store::content::{VerifiedWriter, WriteProgress};
use muster_transport::endpoint::{Link, ReceiveCredit, next_runtime, transfer_threads};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::{sleep, timeout};

use super::{IncomingParts, PARTS_CHUNK_BYTES, log_disk_error, to_wire_groups};
use crate::STRIPE_BYTES;
use crate::carrier::{Source, Streams};
use crate::fetch::ReceiveError;
use crate::store_handle::StoreHandle;
use crate::stream::{self, ReadStatus, RefusalReason, TransferError};

/// Fetches all missing parts, over TCP if the link prefers it and otherwise over QUIC. After a
/// failure, still waits for the stripes that are in flight.
pub(super) async fn fetch_all(
    link: &Link,
    store: &StoreHandle,
    incoming: &Arc<IncomingParts>,
) -> Result<FetchResult, ReceiveError> {
    let destination = Arc::new(Destination {
        store: store.clone(),
        incoming: Arc::clone(incoming),
        write_permits: Semaphore::new(transfer_threads()),
        is_first_write: AtomicBool::new(true),
    });
    let missing = incoming.partial.missing();
    let missing_groups: u64 = missing.iter().map(|range| range.end - range.start).sum();
    if link.prefers_tcp(missing_groups * GROUP_BYTES) {
        match fetch_stripes(link, &destination, StreamKind::Tcp).await? {
            StripeOutcome::Received => return Ok(FetchResult::Stored),
            StripeOutcome::Absent => return Ok(FetchResult::Absent),
            StripeOutcome::NoTcp => {}
        }
    }
    Ok(match fetch_stripes(link, &destination, StreamKind::Quic).await? {
        StripeOutcome::Received => FetchResult::Stored,
        StripeOutcome::Absent | StripeOutcome::NoTcp => FetchResult::Absent,
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StreamKind {
    Quic,
    Tcp,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StripeOutcome {
    Received,
    /// The peer does not have the file.
    Absent,
    /// The TCP stream could not be connected, has failed or is too slow, so QUIC must be used.
    NoTcp,
}

/// Fetches the missing parts over streams of one kind. Stops requesting stripes after the first
/// failure.
async fn fetch_stripes(
    link: &Link,
    destination: &Arc<Destination>,
    kind: StreamKind,
) -> Result<StripeOutcome, ReceiveError> {
    let mut missing = VecDeque::from(destination.incoming.partial.missing());
    let (sender, mut finished_stripes) = mpsc::channel(1);
    let mut tasks = Tasks::new();
    let mut in_flight = 0;
    let mut result = Ok(StripeOutcome::Received);
    loop {
        while !missing.is_empty()
            && let Some(link) = choose_link(link, kind, in_flight)
        {
            let runtime = match kind {
                StreamKind::Quic => link.runtime(),
                StreamKind::Tcp => next_runtime(),
            };
            let stripe = Stripe::take(&mut missing, link, kind, destination);
            let sender = sender.clone();
            in_flight += 1;
            tasks.spawn_on(&runtime, "stripe", async move {
                sender.send(stripe.fetch(kind).await).await.ok();
            });
        }
        if in_flight == 0 {
            return result;
        }
        if let Ok(Some(outcome)) = timeout(REFILL_INTERVAL, finished_stripes.recv()).await {
            in_flight -= 1;
            if outcome != Ok(StripeOutcome::Received) {
                // Request no more stripes, and only wait for those in flight.
                missing.clear();
                result = result.and(outcome);
            }
        }
    }
}

/// Chooses a connection for a file's next stripe, given `in_flight` stripes in flight. Returns `None`
/// if no connection has spare capacity.
fn choose_link(link: &Link, kind: StreamKind, in_flight: usize) -> Option<Link> {
    if kind == StreamKind::Tcp {
        return (in_flight < transfer_threads()).then(|| link.clone());
    }
    let parallel =
        link.parallel_links().into_iter().max_by_key(|candidate| candidate.window().free_bytes());
    let chosen = parallel.unwrap_or_else(|| link.clone());
    (in_flight < STRIPES_MIN || chosen.window().free_bytes() > 0).then_some(chosen)
}

/// The partial file that all stripes of one transfer write to.
struct Destination {
    store: StoreHandle,
    incoming: Arc<IncomingParts>,
    /// Limits the threads that verify and write.
    write_permits: Semaphore,
    /// Whether nothing has been written yet.
    is_first_write: AtomicBool,
}

/// One request for part of a file.
struct Stripe {
    groups: Vec<Range<u64>>,
    link: Link,
    /// The stripe's share of the QUIC connection's window.
    credit: Option<ReceiveCredit>,
    destination: Arc<Destination>,
}

impl Stripe {
    fn take(
        missing: &mut VecDeque<Range<u64>>,
        link: Link,
        kind: StreamKind,
        destination: &Arc<Destination>,
    ) -> Stripe {
        let bytes_max = match kind {
            StreamKind::Tcp => TCP_STRIPE_BYTES,
            StreamKind::Quic if link.is_distant() => STRIPE_BYTES,
            // The stream window is no bottleneck for a nearby peer, so make fewer, larger requests.
            StreamKind::Quic => 2 * STRIPE_BYTES,
        };
        let groups_max = bytes_max / GROUP_BYTES;
        let mut groups = Vec::new();
        let mut group_count = 0;
        while group_count < groups_max
            && groups.len() < PARTS_PER_REQUEST_MAX
            && let Some(range) = missing.pop_front()
        {
            let end = range.end.min(range.start + groups_max - group_count);
            group_count += end - range.start;
            groups.push(range.start..end);
            if end < range.end {
                missing.push_front(end..range.end);
            }
        }
        let credit = (kind == StreamKind::Quic)
            .then(|| link.window().reserve_receive(group_count * GROUP_BYTES));
        Stripe { groups, link, credit, destination: Arc::clone(destination) }
    }

    async fn fetch(mut self, kind: StreamKind) -> Result<StripeOutcome, ReceiveError> {
        let tree = self.destination.incoming.partial.tree();
        let request = BulkRequest::Parts {
            digest: tree.digest,
            groups: self.groups.iter().map(to_wire_groups).collect(),
        };
        let opened = match kind {
            StreamKind::Quic => Some(Streams::request(&self.link, &request).await?),
            StreamKind::Tcp => Box::pin(Streams::request_over_tcp(&self.link, &request)).await,
        };
        let Some(mut streams) = opened else {
            return Ok(StripeOutcome::NoTcp);
        };
        let received = self.receive(&mut streams.receiving).await;
        match received {
            Err(ReceiveError::WrongContents) => streams.refuse(RefusalReason::WrongContents),
            Err(ReceiveError::Disk) => streams.refuse(RefusalReason::Disk),
            Err(ReceiveError::Stream(error)) if streams.fall_back_after(error) => {
                return Ok(StripeOutcome::NoTcp);
            }
            Err(ReceiveError::Stream(_)) | Ok(_) => {}
        }
        received
    }

    async fn receive(&mut self, stream: &mut impl Source) -> Result<StripeOutcome, ReceiveError> {
        let tree = self.destination.incoming.partial.tree();
        match stream::read_length(stream).await? {
            ABSENT => return Ok(StripeOutcome::Absent),
            bytes if bytes == tree.bytes => {}
            bytes => {
                // The peer's file was truncated or overwritten. Report wrong contents, which makes
                // the peer verify its copy.
                tracing::warn!(digest = %tree.digest, bytes, "the peer reports a different size for the file");
                return Err(ReceiveError::WrongContents);
            }
        }
        let mut writer = self
            .destination
            .store
            .threads()
            .drop_on_pool(self.destination.incoming.partial.writer(&self.groups));
        let mut chunk = Vec::new();
        let mut status = self.read_chunk(stream, &mut chunk).await;
        loop {
            let bytes = chunk.len();
            let mut next_chunk = Vec::new();
            self.link.rate_limiter().wait_after_receive(bytes).await;
            // Write the chunk even if the read failed, because the bytes that did arrive are
            // usable.
            let write = self.destination.write(writer, chunk);
            // Read and decrypt the next chunk while this chunk is being written.
            //
            // If the write fails or completes the stripe, this function must return without
            // waiting for the read. `try_join` stops early only on `Err`, so the write future uses
            // `Err(result)` to mean "return `result` now", even if `result` is a success.
            let write_done = Notify::new();
            let written = async {
                let open_writer = write.await;
                write_done.notify_one();
                open_writer.map_err(Err)?.ok_or(Ok(StripeOutcome::Received))
            };
            let read = async {
                Ok(match status {
                    Ok(ReadStatus::Data) => {
                        self.read_during_write(stream, &mut next_chunk, &write_done).await
                    }
                    end => end,
                })
            };
            let (open_writer, next_status) = match tokio::try_join!(written, read) {
                Ok(both) => both,
                Err(end) => return end,
            };
            if let Some(credit) = &mut self.credit {
                credit.consume(bytes as u64);
            }
            // A complete stripe has returned above, so a finished stream has ended too early.
            if status? == ReadStatus::Finished {
                return Err(TransferError::ConnectionLost.into());
            }
            (writer, chunk, status) = (open_writer, next_chunk, next_status);
        }
    }

    /// Reads a chunk, and keeps extending it until the previous write has finished. A slow disk
    /// thus gets fewer, larger writes.
    async fn read_during_write(
        &self,
        stream: &mut impl Source,
        chunk: &mut Vec<u8>,
        write_done: &Notify,
    ) -> Result<ReadStatus, TransferError> {
        if self.read_chunk(stream, chunk).await? == ReadStatus::Finished {
            return Ok(ReadStatus::Finished);
        }
        let extend = async {
            sleep(GATHER_TIME).await;
            self.fill(stream, chunk, SLOW_DISK_CHUNK_BYTES).await
        };
        tokio::select! {
            biased;
            () = write_done.notified() => Ok(ReadStatus::Data),
            status = extend => status,
        }
    }

    /// Waits for the first byte, then reads what arrives within `GATHER_TIME`. Chunks are therefore
    /// small and prompt on a slow network, and large on a fast one.
    async fn read_chunk(
        &self,
        stream: &mut impl Source,
        chunk: &mut Vec<u8>,
    ) -> Result<ReadStatus, TransferError> {
        let status = loop {
            let received = self.destination.incoming.received_bytes();
            match stream::read_more(stream, 1, chunk).await {
                // Keep waiting while other stripes make progress, because the peer may be relaying
                // the file and not have this stripe yet.
                Err(TransferError::Stalled)
                    if self.destination.incoming.received_bytes() > received => {}
                status => break status?,
            }
        };
        if status == ReadStatus::Finished {
            return Ok(status);
        }
        timeout(GATHER_TIME, self.fill(stream, chunk, PARTS_CHUNK_BYTES))
            .await
            .unwrap_or(Ok(ReadStatus::Data))
    }

    /// Reads until `chunk` has `bytes` bytes, or fewer under a rate limit. Cancelling this loses no bytes.
    async fn fill(
        &self,
        stream: &mut impl Source,
        chunk: &mut Vec<u8>,
        bytes: usize,
    ) -> Result<ReadStatus, TransferError> {
        let bytes_max = self.link.rate_limiter().chunk_bytes(bytes);
        chunk.reserve_exact(bytes_max.saturating_sub(chunk.len()));
        let mut status = ReadStatus::Data;
        while status == ReadStatus::Data && chunk.len() < bytes_max {
            status = stream.read_arrived((bytes_max - chunk.len()) as u64, chunk).await?;
        }
        Ok(status)
    }
}

impl Destination {
    /// Verifies and writes a chunk. Returns the writer unless its stripe is complete.
    async fn write(
        &self,
        mut writer: DropOn<VerifiedWriter>,
        chunk: Vec<u8>,
    ) -> Result<Option<DropOn<VerifiedWriter>>, ReceiveError> {
        let _permit = self.write_permits.acquire().await;
        let content_store = Arc::clone(self.store.contents());
        let push = move || {
            Ok((writer.push(&chunk).inspect_err(|error| content_store.note_error(error)), writer))
        };
        let (push_result, writer) =
            self.store.threads().run(push).await.map_err(|error| log_disk_error(&error.into()))?;
        match push_result {
            Ok((written, progress)) => {
                let mut is_first =
                    written > 0 && self.is_first_write.swap(false, Ordering::Relaxed);
                self.incoming.record_received(written, &mut is_first, &self.store);
                Ok((progress == WriteProgress::Incomplete).then_some(writer))
            }
            Err(ContentError::NotProved { digest }) => {
                tracing::warn!(%digest, "a received part does not match the digest");
                Err(ReceiveError::WrongContents)
            }
            Err(error) => Err(log_disk_error(&error)),
        }
    }
}

/// The length of a stripe over TCP, large enough to amortize the handshake and slow start.
const TCP_STRIPE_BYTES: u64 = 256 << 20;
/// The number of stripes that a file may have in flight even if other files fill the window.
const STRIPES_MIN: usize = 2;
/// How often to check the window for spare capacity while no stripe completes.
const REFILL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for more bytes before writing a partial chunk.
const GATHER_TIME: Duration = Duration::from_millis(20);
/// The size to which a chunk grows while the disk is busy.
const SLOW_DISK_CHUNK_BYTES: usize = 2 << 20;
