//! Requests the missing parts of contents in segments, a stream for each.
//!
//! Segments are requested in order, as many as the window of a connection has room for. Each runs
//! on the thread of its connection, and hands its bytes to other threads that verify and write them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_proto::limits::PARTS_PER_REQUEST_MAX;
use muster_proto::machine::FetchResult;
use muster_proto::wire::bulk::{ABSENT, BulkRequest, GROUP_BYTES};
use muster_store::ContentError;
use muster_store::content::{VerifiedWriter, WriteProgress};
use muster_transport::endpoint::{Link, ReceiveCredit, transfer_threads};
use muster_transport::tasks::Tasks;
use quinn::RecvStream;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use super::{IncomingParts, PARTS_CHUNK_BYTES, groups, log_disk_error};
use crate::SEGMENT_BYTES;
use crate::fetch::ReceiveError;
use crate::store_handle::{StoreHandle, blocking};
use crate::stream::{self, ReadStatus, RefusalReason, TransferError};

/// Fetches all missing parts. After a failure it waits for the segments that were requested.
pub(super) async fn fetch_all(
    link: &Link,
    store: &StoreHandle,
    incoming: &Arc<IncomingParts>,
) -> Result<FetchResult, ReceiveError> {
    let target = Arc::new(Destination {
        store: store.clone(),
        incoming: Arc::clone(incoming),
        writers: Semaphore::new(transfer_threads()),
        is_first: AtomicBool::new(true),
    });
    let mut missing = VecDeque::from(incoming.partial.missing());
    let (sender, mut ended) = mpsc::channel(1);
    let (mut tasks, mut open, mut result) = (Tasks::new(), 0, Ok(FetchResult::Stored));
    loop {
        while !missing.is_empty()
            && let Some(link) = choose_link(link, open)
        {
            let (runtime, sender) = (link.runtime(), sender.clone());
            let segment = Segment::take(&mut missing, link, &target);
            open += 1;
            tasks.spawn_on(&runtime, "segment", async move {
                sender.send(segment.fetch().await).await.ok();
            });
        }
        if open == 0 {
            return result;
        }
        if let Ok(Some(end)) = timeout(REFILL_INTERVAL, ended.recv()).await {
            open -= 1;
            if end != Ok(FetchResult::Stored) {
                missing.clear();
                result = result.and(end);
            }
        }
    }
}

/// Returns the connection for the next segment of a file that has `open` ones, if one has room.
fn choose_link(link: &Link, open: usize) -> Option<Link> {
    let parallel = link
        .parallel_links()
        .into_iter()
        .max_by_key(|it| it.window().room());
    let chosen = parallel.unwrap_or_else(|| link.clone());
    (open < SEGMENTS_MIN || chosen.window().room() > 0).then_some(chosen)
}

/// What the segments of one transfer share.
struct Destination {
    store: StoreHandle,
    incoming: Arc<IncomingParts>,
    /// Limits the threads that verify and write.
    writers: Semaphore,
    /// Whether nothing has been written yet.
    is_first: AtomicBool,
}

/// The groups of one request.
struct Segment {
    groups: Vec<Range<u64>>,
    link: Link,
    credit: ReceiveCredit,
    target: Arc<Destination>,
}

impl Segment {
    fn take(missing: &mut VecDeque<Range<u64>>, link: Link, target: &Arc<Destination>) -> Segment {
        // A near stream does not wait for its window, and fewer requests cost less.
        let most = SEGMENT_BYTES / GROUP_BYTES * if link.is_distant() { 1 } else { 2 };
        let (mut groups, mut count) = (Vec::new(), 0);
        while count < most
            && groups.len() < PARTS_PER_REQUEST_MAX
            && let Some(range) = missing.pop_front()
        {
            let end = range.end.min(range.start + most - count);
            count += end - range.start;
            groups.push(range.start..end);
            if end < range.end {
                missing.push_front(end..range.end);
            }
        }
        let credit = link.window().receive(count * GROUP_BYTES);
        Segment {
            groups,
            link,
            credit,
            target: Arc::clone(target),
        }
    }

    async fn fetch(mut self) -> Result<FetchResult, ReceiveError> {
        let tree = self.target.incoming.partial.tree();
        let request = BulkRequest::Parts {
            digest: tree.digest,
            groups: self.groups.iter().map(groups).collect(),
        };
        let opened = self.link.open().await;
        let (mut sending, mut receiving) = opened.map_err(|_| TransferError::ConnectionLost)?;
        sending.set_priority(stream::REQUEST_PRIORITY).ok();
        stream::write(&mut sending, &request.encode()).await?;
        let received = match stream::read_length(&mut receiving).await? {
            ABSENT => return Ok(FetchResult::Absent),
            bytes if bytes == tree.bytes => self.receive(&mut receiving).await,
            bytes => {
                // The peer's file was truncated or overwritten. It is told, and checks the file.
                tracing::warn!(digest = %tree.digest, bytes, "the peer reports a different size for the file");
                Err(ReceiveError::WrongContents)
            }
        };
        let mut refuse = |why| stream::refuse(&mut sending, &mut receiving, why);
        match received {
            Err(ReceiveError::WrongContents) => refuse(RefusalReason::WrongContents),
            Err(ReceiveError::Disk) => refuse(RefusalReason::Disk),
            Ok(()) | Err(ReceiveError::Stream(_)) => {}
        }
        received.map(|()| FetchResult::Stored)
    }

    async fn receive(&mut self, stream: &mut RecvStream) -> Result<(), ReceiveError> {
        let mut writer = self.target.incoming.partial.writer(&self.groups);
        loop {
            let mut chunk = Vec::new();
            let status = self.read_chunk(stream, &mut chunk).await;
            let bytes = chunk.len();
            self.link.rate_limiter().wait_after_receive(bytes).await;
            // Bytes that arrived before an interruption are valid.
            let Some(unfinished) = self.target.write(writer, chunk).await? else {
                return Ok(());
            };
            writer = unfinished;
            self.credit.consume(bytes as u64);
            if status? == ReadStatus::Finished {
                return Err(TransferError::ConnectionLost.into());
            }
        }
    }

    /// Reads a chunk: a small one that is soon written on a slow path, and a large one on a fast path.
    async fn read_chunk(
        &self,
        stream: &mut RecvStream,
        chunk: &mut Vec<u8>,
    ) -> Result<ReadStatus, TransferError> {
        let mut status = loop {
            let received = self.target.incoming.received_bytes();
            match stream::read_more(stream, 1, chunk).await {
                // The sender may be receiving the contents itself, and lack this segment still.
                Err(TransferError::Stalled) if self.target.incoming.received_bytes() > received => {
                }
                status => break status?,
            }
        };
        let most = self.link.rate_limiter().chunk_bytes(PARTS_CHUNK_BYTES);
        chunk.reserve_exact(most);
        let fill = async {
            while status == ReadStatus::Data && chunk.len() < most {
                status = stream::read_arrived(stream, (most - chunk.len()) as u64, chunk).await?;
            }
            Ok(status)
        };
        timeout(GATHER_TIME, fill)
            .await
            .unwrap_or(Ok(ReadStatus::Data))
    }
}

impl Destination {
    /// Verifies and writes a chunk. Returns the writer unless its segment is complete.
    async fn write(
        &self,
        mut writer: VerifiedWriter,
        chunk: Vec<u8>,
    ) -> Result<Option<VerifiedWriter>, ReceiveError> {
        let _permit = self.writers.acquire().await;
        let contents = Arc::clone(self.store.contents());
        let push = move || {
            Ok((
                writer
                    .push(&chunk)
                    .inspect_err(|error| contents.note_error(error)),
                writer,
            ))
        };
        let (pushed, writer) = blocking(push)
            .await
            .map_err(|error| log_disk_error(&error.into()))?;
        match pushed {
            Ok((written, progress)) => {
                let mut is_first = written > 0 && self.is_first.swap(false, Ordering::Relaxed);
                self.incoming
                    .record_received(written, &mut is_first, &self.store);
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

/// Segments that a file may have open whatever other files take of the window.
const SEGMENTS_MIN: usize = 2;
/// The interval at which the window is looked at while no segment ends.
const REFILL_INTERVAL: Duration = Duration::from_millis(20);
/// The time for which bytes wait for the rest of their chunk.
const GATHER_TIME: Duration = Duration::from_millis(20);
