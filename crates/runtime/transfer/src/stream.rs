//! Helpers for reading and writing a transfer's stream. Every wait has a timeout, and lengths sent
//! by the peer are treated as untrusted.

use std::time::Duration;

use bytes::Bytes;
use muster_proto::wire::bulk::{BulkRequest, REQUEST_BYTES_MAX};
use muster_transport::endpoint::RateLimiter;
use quinn::{RecvStream, SendStream, VarInt};
use tokio::time::timeout;

use super::STALL_TIMEOUT;
use super::carrier::{Sink, Source};

/// The reason why a transfer failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Nothing was transferred for 30 seconds.
    #[error("the transfer stalled")]
    Stalled,
    /// The stream or its connection ended early.
    #[error("the connection was lost during the transfer")]
    ConnectionLost,
    /// The peer aborted the transfer, for this reason.
    #[error("the peer aborted the transfer: {0}")]
    Refused(RefusalReason),
    #[error("the peer violated the transfer protocol")]
    Protocol,
}

/// The reason why one side refuses to continue a transfer. The numbers are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[repr(u32)]
pub enum RefusalReason {
    /// A message is malformed, too long, or not allowed for the peer's role.
    #[error("not allowed")]
    Protocol = 1,
    /// The contents do not match their digest.
    #[error("the contents do not match their digest")]
    WrongContents = 2,
    /// The disk failed or is full.
    #[error("the peer's disk is full or failing")]
    Disk = 3,
    /// The disk has stalled, or too many transfers are in progress. The requester should retry.
    #[error("the peer's disk is busy or does not answer")]
    Busy = 4,
}

impl TransferError {
    /// The response of a peer that is alive but busy. The caller should retry instead of failing.
    pub const BUSY: TransferError = TransferError::Refused(RefusalReason::Busy);

    /// The response of a peer whose disk fails. For a download, at least one of the requested files
    /// cannot be read for now.
    pub const DISK: TransferError = TransferError::Refused(RefusalReason::Disk);

    /// Converts the QUIC error code from a reset or stopped stream.
    pub(crate) fn from_code(code: VarInt) -> TransferError {
        let code = code.into_inner();
        [
            RefusalReason::Protocol,
            RefusalReason::WrongContents,
            RefusalReason::Disk,
            RefusalReason::Busy,
        ]
        .into_iter()
        .find(|reason| *reason as u64 == code)
        .map_or(TransferError::ConnectionLost, TransferError::Refused)
    }
}

/// Aborts a transfer in both directions.
pub fn refuse(sending: &mut SendStream, receiving: &mut RecvStream, reason: RefusalReason) {
    let code = VarInt::from_u32(reason as u32);
    // Ignore errors, which mean that a direction is already closed.
    sending.reset(code).ok();
    receiving.stop(code).ok();
}

/// Reads the request that opens a stream.
pub async fn read_request(stream: &mut impl Source) -> Result<BulkRequest, TransferError> {
    let bytes = read_framed(stream, REQUEST_BYTES_MAX).await?;
    BulkRequest::decode(&bytes).ok_or(TransferError::Protocol)
}

/// Reads a message with a four-byte length prefix. Fails if the length exceeds `bytes_max`.
pub async fn read_framed(
    stream: &mut impl Source,
    bytes_max: usize,
) -> Result<Vec<u8>, TransferError> {
    let mut length = [0; 4];
    read_exact(stream, &mut length).await?;
    let length = u32::from_le_bytes(length) as usize;
    if length > bytes_max {
        return Err(TransferError::Protocol);
    }
    read_small(stream, length as u64, &RateLimiter::default()).await
}

/// Reads a little-endian `u64`.
pub async fn read_length(stream: &mut impl Source) -> Result<u64, TransferError> {
    let mut bytes = [0; 8];
    read_exact(stream, &mut bytes).await?;
    Ok(u64::from_le_bytes(bytes))
}

/// Reads exactly `bytes` bytes into memory. The caller must check that `bytes` is small.
pub async fn read_small(
    stream: &mut impl Source,
    bytes: u64,
    rate_limiter: &RateLimiter,
) -> Result<Vec<u8>, TransferError> {
    let mut contents = Vec::with_capacity(bytes.min(PREALLOCATED_BYTES_MAX) as usize);
    while (contents.len() as u64) < bytes {
        let length_before = contents.len();
        let remaining = usize::try_from(bytes - length_before as u64).unwrap_or(usize::MAX);
        read_some(stream, rate_limiter.chunk_bytes(remaining) as u64, &mut contents).await?;
        rate_limiter.wait_after_receive(contents.len() - length_before).await;
    }
    Ok(contents)
}

/// Appends between one and `bytes_max` bytes from the stream to `contents`. Unlike `read_more`,
/// treats the end of the stream as an error.
pub async fn read_some(
    stream: &mut impl Source,
    bytes_max: u64,
    contents: &mut Vec<u8>,
) -> Result<(), TransferError> {
    match read_more(stream, bytes_max, contents).await? {
        ReadStatus::Data => Ok(()),
        ReadStatus::Finished => Err(TransferError::ConnectionLost),
    }
}

/// The result of a successful read from a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadStatus {
    /// At least one byte was read.
    Data,
    /// The stream has ended.
    Finished,
}

/// Appends up to `bytes_max` bytes from the stream to `contents`, unless the stream has ended.
pub async fn read_more(
    stream: &mut impl Source,
    bytes_max: u64,
    contents: &mut Vec<u8>,
) -> Result<ReadStatus, TransferError> {
    with_timeout(STALL_TIMEOUT, stream.read_arrived(bytes_max, contents)).await?
}

/// Reads exactly enough data to fill `bytes`.
pub async fn read_exact(stream: &mut impl Source, bytes: &mut [u8]) -> Result<(), TransferError> {
    bytes.copy_from_slice(&read_small(stream, bytes.len() as u64, &RateLimiter::default()).await?);
    Ok(())
}

/// Writes file data without copying it. Each chunk must be accepted within the timeout.
pub async fn write_owned(
    stream: &mut impl Sink,
    bytes: Vec<u8>,
    rate_limiter: &RateLimiter,
) -> Result<(), TransferError> {
    let mut remaining = Bytes::from(bytes);
    while !remaining.is_empty() {
        let mut chunk = remaining.split_to(rate_limiter.chunk_bytes(remaining.len()));
        rate_limiter.wait_to_send(chunk.len()).await;
        while !chunk.is_empty() {
            with_timeout(STALL_TIMEOUT, stream.write_some(&mut chunk)).await??;
        }
    }
    Ok(())
}

/// Writes a copy of `bytes`, without a rate limit.
pub async fn write(stream: &mut impl Sink, bytes: &[u8]) -> Result<(), TransferError> {
    write_owned(stream, bytes.to_vec(), &RateLimiter::default()).await
}

/// Waits up to `limit` for `work`.
///
/// # Errors
/// Returns `TransferError::Stalled` on a timeout.
pub async fn with_timeout<T>(
    limit: Duration,
    work: impl Future<Output = T>,
) -> Result<T, TransferError> {
    timeout(limit, work).await.map_err(|_| TransferError::Stalled)
}

/// The maximum allocation made in advance for a length sent by a peer.
const PREALLOCATED_BYTES_MAX: u64 = super::CHUNK_BYTES as u64;
/// The stream priority of requests, which are short and must not queue behind file data.
pub(crate) const REQUEST_PRIORITY: i32 = 1;
