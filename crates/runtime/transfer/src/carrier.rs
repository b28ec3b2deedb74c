//! The two kinds of stream that carry a transfer's file data: QUIC, and TLS over TCP.
//!
//! Every transfer has a QUIC stream, which carries the request and the reason for any abort. A
//! transfer may also have a TCP stream, which carries only the file data.
//!
//! TCP needs no security checks of its own. Permissions are checked on the request, closing the
//! QUIC connection (as after a revocation) also ends the TCP stream, and the data is verified in
//! the same way for both kinds.

use std::time::Duration;

use bytes::{Buf as _, Bytes};
use muster_proto::wire::bulk::BulkRequest;
use muster_transport::endpoint::{Link, TcpTransfer};
use quinn::{ReadError, RecvStream, SendStream, WriteError};
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use crate::stream::{self, ReadStatus, TransferError};

/// A stream that a transfer reads.
pub trait Source: Send {
    /// Appends up to `bytes_max` received bytes to `contents`. The call has no timeout and is cancel
    /// safe.
    fn read_arrived(
        &mut self,
        bytes_max: u64,
        contents: &mut Vec<u8>,
    ) -> impl Future<Output = Result<ReadStatus, TransferError>> + Send;
}

/// A stream that a transfer writes.
pub trait Sink: Send {
    /// Writes a prefix of `bytes` and advances past it. The call has no timeout.
    fn write_some(
        &mut self,
        bytes: &mut Bytes,
    ) -> impl Future<Output = Result<(), TransferError>> + Send;
}

/// One direction of a transfer: a [`SendStream`] or a [`RecvStream`], and optionally the TCP stream
/// that replaces it.
#[derive(Debug)]
pub struct Direction<S> {
    pub quic: S,
    /// If set, this TCP stream carries the data instead of `quic`.
    pub tcp: Option<TcpTransfer>,
}

/// Both directions of a transfer.
#[derive(Debug)]
pub struct Streams {
    pub sending: Direction<SendStream>,
    pub receiving: Direction<RecvStream>,
}

impl Streams {
    /// Wraps a QUIC stream, without TCP.
    pub fn quic(sending: SendStream, receiving: RecvStream) -> Streams {
        Streams {
            sending: Direction { quic: sending, tcp: None },
            receiving: Direction { quic: receiving, tcp: None },
        }
    }

    /// Sends a request whose file data is carried by QUIC.
    pub async fn request(link: &Link, request: &BulkRequest) -> Result<Streams, TransferError> {
        let (sending, receiving) = link.open().await.map_err(|_| TransferError::ConnectionLost)?;
        let mut streams = Streams::quic(sending, receiving);
        if !is_upload(request) {
            streams.sending.quic.set_priority(stream::REQUEST_PRIORITY).ok();
        }
        stream::write(&mut streams.sending, &request.encode()).await?;
        Ok(streams)
    }

    /// Sends a request whose file data is carried by TCP. Returns `None` if no TCP stream is
    /// available, in which case the peer has not seen the request. Call this on a transfer thread.
    pub async fn request_over_tcp(link: &Link, request: &BulkRequest) -> Option<Streams> {
        let mut streams = Streams::request(link, &BulkRequest::OverTcp).await.ok()?;
        let Streams { sending, receiving } = &mut streams;
        let tcp = link.connect_tcp(&mut sending.quic, &mut receiving.quic).await?;
        stream::write(sending, &request.encode()).await.ok()?;
        let data_stream = if is_upload(request) { &mut sending.tcp } else { &mut receiving.tcp };
        *data_stream = Some(tcp);
        Some(streams)
    }

    /// Connects the TCP stream after [`BulkRequest::OverTcp`], and returns the request that follows.
    pub async fn accept_tcp(&mut self, link: &Link) -> Option<BulkRequest> {
        let Streams { sending, receiving } = self;
        let tcp = link.connect_tcp(&mut sending.quic, &mut receiving.quic).await?;
        let request = stream::read_request(&mut receiving.quic).await.ok()?;
        let data_stream = if is_upload(&request) { &mut receiving.tcp } else { &mut sending.tcp };
        *data_stream = Some(tcp);
        Some(request)
    }

    /// Aborts the transfer in both directions.
    pub fn refuse(&mut self, reason: stream::RefusalReason) {
        stream::refuse(&mut self.sending.quic, &mut self.receiving.quic, reason);
    }

    /// If `error` means that the TCP stream broke or stalled, makes the next attempt use QUIC and
    /// returns true.
    pub fn fall_back_after(&self, error: TransferError) -> bool {
        let is_broken = matches!(error, TransferError::ConnectionLost | TransferError::Stalled);
        let tcp = self.sending.tcp.as_ref().or(self.receiving.tcp.as_ref());
        is_broken && tcp.inspect(|tcp| tcp.fall_back_to_quic(&error)).is_some()
    }
}

fn is_upload(request: &BulkRequest) -> bool {
    matches!(request, BulkRequest::Put(_))
}

impl Direction<SendStream> {
    /// Ends this direction. The kernel still sends what a TCP stream has buffered.
    pub fn finish(&mut self) {
        self.tcp = None;
        // Ignore errors. If the peer has aborted the transfer, the receiving direction reports why.
        self.quic.finish().ok();
    }
}

impl Source for RecvStream {
    async fn read_arrived(
        &mut self,
        bytes_max: u64,
        contents: &mut Vec<u8>,
    ) -> Result<ReadStatus, TransferError> {
        match self.take(bytes_max).read_buf(contents).await {
            Ok(0) => Ok(ReadStatus::Finished),
            Ok(_) => Ok(ReadStatus::Data),
            Err(error) => Err(match error.downcast() {
                Ok(ReadError::Reset(code)) => TransferError::from_code(code),
                Ok(_) | Err(_) => TransferError::ConnectionLost,
            }),
        }
    }
}

impl Source for Direction<RecvStream> {
    async fn read_arrived(
        &mut self,
        bytes_max: u64,
        contents: &mut Vec<u8>,
    ) -> Result<ReadStatus, TransferError> {
        let Some(tcp) = &mut self.tcp else {
            return self.quic.read_arrived(bytes_max, contents).await;
        };
        // `read` returns the number of bytes, which is 0 at the end of the stream.
        if let Ok(1..) = tcp.read(bytes_max, contents).await {
            return Ok(ReadStatus::Data);
        }
        // The TCP stream has ended. The QUIC stream tells whether the peer finished or aborted.
        match timeout(REASON_TIMEOUT, self.quic.read_arrived(1, &mut Vec::new())).await {
            Ok(Ok(ReadStatus::Data)) => Err(TransferError::Protocol),
            Ok(end) => end,
            Err(_) => Err(TransferError::ConnectionLost),
        }
    }
}

impl Sink for SendStream {
    async fn write_some(&mut self, bytes: &mut Bytes) -> Result<(), TransferError> {
        match self.write_chunks(std::slice::from_mut(bytes)).await {
            Ok(_) => Ok(()),
            Err(WriteError::Stopped(code)) => Err(TransferError::from_code(code)),
            Err(_) => Err(TransferError::ConnectionLost),
        }
    }
}

impl Sink for Direction<SendStream> {
    async fn write_some(&mut self, bytes: &mut Bytes) -> Result<(), TransferError> {
        let Some(tcp) = &mut self.tcp else {
            return self.quic.write_some(bytes).await;
        };
        // Also watch the QUIC stream. If the TCP stream stalls, the receiver reports that by
        // stopping the QUIC stream.
        let written = tokio::select! {
            biased;
            written = tcp.write(bytes) => written.ok(),
            _ = self.quic.stopped() => None,
        };
        if let Some(count @ 1..) = written {
            bytes.advance(count);
            return Ok(());
        }
        Err(match timeout(REASON_TIMEOUT, self.quic.stopped()).await {
            Ok(Ok(Some(code))) => TransferError::from_code(code),
            Ok(_) | Err(_) => TransferError::ConnectionLost,
        })
    }
}

/// How long to wait for an abort reason on the QUIC stream after the TCP stream has ended.
const REASON_TIMEOUT: Duration = Duration::from_millis(500);
