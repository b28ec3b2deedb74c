//! Transfers a large file between a client and a master over a high-latency link, using enough
//! concurrent streams to fill the link.
//!
//! A client has no content store, and reads or writes a file sequentially. The receiver therefore
//! requests byte ranges in advance and reads them in order. It verifies the digest of the whole
//! file.

use std::collections::VecDeque;
use std::time::Duration;

use muster_proto::task::FileRef;
use muster_proto::wire::bulk::{ABSENT, BulkRequest};
use muster_transport::endpoint::{Link, ReceiveCredit};
use quinn::{RecvStream, SendStream};
use tokio::time::timeout;

use crate::stream::{self, TransferError};
use crate::{CHUNK_BYTES, PACK_BYTES, STALL_TIMEOUT, STRIPE_BYTES};

/// Returns whether a file of this length is transferred in ranges. For a nearby peer, a single
/// stream is just as fast.
pub fn is_sent_in_ranges(link: &Link, bytes: u64) -> bool {
    bytes > PACK_BYTES && link.is_distant()
}

/// Reads a peer's file in order.
#[derive(Debug)]
pub struct RangeReader {
    link: Link,
    file: FileRef,
    /// The offset of the first byte that has not been requested yet.
    offset: u64,
    requested: VecDeque<RequestedRange>,
}

#[derive(Debug)]
struct RequestedRange {
    stream: RecvStream,
    bytes_left: u64,
    has_read_header: bool,
    credit: ReceiveCredit,
}

impl RangeReader {
    pub fn new(link: &Link, file: FileRef) -> RangeReader {
        RangeReader { link: link.clone(), file, offset: 0, requested: VecDeque::new() }
    }

    /// Resumes an interrupted transfer at `offset`.
    #[must_use]
    pub fn starting_at(self, offset: u64) -> RangeReader {
        RangeReader { offset, ..self }
    }

    /// Returns the next chunk, which is empty at the end of the file, or `None` if the peer lacks
    /// the file.
    ///
    /// # Errors
    /// Fails if the transfer fails, or if the peer reports a different file length.
    pub async fn read(&mut self) -> Result<Option<Vec<u8>>, TransferError> {
        self.request_ahead().await?;
        let Some(range) = self.requested.front_mut() else {
            return Ok(Some(Vec::new()));
        };
        if !std::mem::replace(&mut range.has_read_header, true) {
            match stream::read_length(&mut range.stream).await? {
                ABSENT => return Ok(None),
                bytes if bytes != self.file.bytes => return Err(TransferError::Protocol),
                _ => {}
            }
        }
        let bytes = range.bytes_left.min(CHUNK_BYTES as u64);
        let chunk = stream::read_small(&mut range.stream, bytes, self.link.rate_limiter()).await?;
        range.bytes_left -= bytes;
        range.credit.consume(bytes);
        if range.bytes_left == 0 {
            self.requested.pop_front();
        }
        Ok(Some(chunk))
    }

    async fn request_ahead(&mut self) -> Result<(), TransferError> {
        while self.offset < self.file.bytes
            && (self.requested.is_empty() || self.link.window().free_bytes() > 0)
        {
            // Wait for a new stream only if no range is pending. Otherwise the wait could deadlock,
            // because the peer may allow another stream only after we have read a pending range.
            let wait_limit = if self.requested.is_empty() { STALL_TIMEOUT } else { Duration::ZERO };
            let opened = match timeout(wait_limit, self.link.open()).await {
                Err(_) if wait_limit.is_zero() => break,
                opened => opened.map_err(|_| TransferError::Stalled)?,
            };
            let (mut sending, stream) = opened.map_err(|_| TransferError::ConnectionLost)?;
            let digest = self.file.digest;
            let offset = self.offset;
            let bytes_left = (self.file.bytes - offset).min(STRIPE_BYTES);
            let credit = self.link.window().reserve_receive(bytes_left);
            sending.set_priority(stream::REQUEST_PRIORITY).ok();
            stream::write(
                &mut sending,
                &BulkRequest::Range { digest, offset, bytes: bytes_left as u32 }.encode(),
            )
            .await?;
            self.requested.push_back(RequestedRange {
                stream,
                bytes_left,
                has_read_header: false,
                credit,
            });
            self.offset += bytes_left;
        }
        Ok(())
    }
}

/// During an upload, waits for the peer to request the range of `file` that starts at `offset`.
/// Returns the response stream and the range's length.
///
/// # Errors
/// Fails if the connection has ended.
pub async fn accept_range(
    link: &Link,
    file: FileRef,
    offset: u64,
) -> Result<(SendStream, u64), TransferError> {
    loop {
        let (mut sending, mut receiving) =
            link.accept().await.map_err(|_| TransferError::ConnectionLost)?;
        // Skip any other request, which is left over from an earlier, failed upload.
        if let Ok(BulkRequest::Range { digest, offset: requested_offset, bytes: bytes @ 1.. }) =
            stream::read_request(&mut receiving).await
            && (digest, requested_offset) == (file.digest, offset)
            && begin_range(&mut sending, file.bytes, offset).await.is_ok()
        {
            return Ok((sending, u64::from(bytes).min(file.bytes - offset)));
        }
    }
}

/// Starts the response to a range request by sending the file's length. Earlier ranges get higher
/// priority, because the receiver reads them first.
pub(crate) async fn begin_range(
    sending: &mut SendStream,
    file_bytes: u64,
    offset: u64,
) -> Result<(), TransferError> {
    sending.set_priority(-i32::try_from(offset / STRIPE_BYTES).unwrap_or(i32::MAX)).ok();
    stream::write(sending, &file_bytes.to_le_bytes()).await
}
