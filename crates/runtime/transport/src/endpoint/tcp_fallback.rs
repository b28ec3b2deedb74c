//! Carries QUIC packets through a TLS stream over TCP, for networks that block UDP.
//!
//! Each TCP connection carries one QUIC connection. The fallback replaces the UDP socket, so links
//! and streams work as they do over UDP. The listener first sends a version byte. After that, each
//! packet is prefixed with its length as a big-endian `u16`.

use std::future::Future;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::Instant;

use muster_proto::sync::Locked as _;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{
    AsyncTimer, AsyncUdpSocket, Endpoint, EndpointConfig, Runtime, ServerConfig, TokioRuntime,
    UdpPoller,
};
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tracing::instrument::WithSubscriber as _;
use tracing::subscriber::NoSubscriber;

use super::tls::TlsOverTcp;
use super::tuning::allow_large_packets;

/// The ALPN name of the outer TLS stream.
pub(super) const ALPN: &[u8] = b"muster-tcp/1";

/// The fallback's protocol version, which the listener sends as the first byte.
pub(super) const VERSION: u8 = 1;

/// The size of a fallback's send buffer. A larger buffer would only delay urgent packets.
const UNSENT_BYTES_MAX: usize = 128 << 10;
/// The read size, which is the maximum size of a TLS record.
const READ_BYTES: usize = 16 << 10;
/// The size of a packet's length prefix.
const LENGTH_BYTES: usize = 2;

/// Creates a QUIC endpoint for the single connection that `stream` carries. `remote` is the peer's
/// real address, even if the stream goes through a proxy.
pub(super) fn endpoint(
    stream: TlsOverTcp,
    remote: SocketAddr,
    mut config: EndpointConfig,
    server: Option<ServerConfig>,
) -> io::Result<Endpoint> {
    allow_large_packets(&mut config);
    let (tcp, _) = stream.get_ref();
    let mut local = tcp.get_ref().local_addr()?;
    // Report an IPv6 local address, because quinn refuses an IPv6 peer on an IPv4 socket even
    // though a proxy or relay can connect the two.
    if remote.is_ipv6() && local.is_ipv4() {
        local.set_ip(std::net::Ipv6Addr::UNSPECIFIED.into());
    }
    let socket = FallbackSocket {
        local,
        remote,
        fallback: Mutex::new(Fallback {
            stream,
            received: Vec::new(),
            unsent: Vec::new(),
            receiver_waker: Waker::noop().clone(),
            sender_wakers: Vec::new(),
        }),
    };
    Endpoint::new_with_abstract_socket(config, server, Arc::new(socket), Arc::new(QuietRuntime))
}

/// Emulates a UDP socket whose only peer is at the other end of the stream.
#[derive(Debug)]
struct FallbackSocket {
    local: SocketAddr,
    remote: SocketAddr,
    fallback: Mutex<Fallback>,
}

#[derive(Debug)]
struct Fallback {
    stream: TlsOverTcp,
    /// Received bytes, starting at the first packet that has not been passed to quinn.
    received: Vec<u8>,
    unsent: Vec<u8>,
    /// Wakes the task that receives packets, which also flushes `unsent`.
    receiver_waker: Waker,
    /// The tasks that are waiting for space in `unsent`.
    sender_wakers: Vec<Waker>,
}

impl Fallback {
    /// Writes as much as the stream accepts. The receiving task is woken when the stream is
    /// writable again.
    fn flush(&mut self) -> io::Result<()> {
        let waker = self.receiver_waker.clone();
        let mut context = Context::from_waker(&waker);
        let mut sent = 0;
        let flush_result = loop {
            let Some(rest) = self.unsent.get(sent..).filter(|rest| !rest.is_empty()) else {
                break Pin::new(&mut self.stream).poll_flush(&mut context)?;
            };
            match Pin::new(&mut self.stream).poll_write(&mut context, rest)? {
                Poll::Ready(written) => sent += written,
                Poll::Pending => break Poll::Pending,
            }
        };
        self.unsent.drain(..sent);
        if flush_result.is_ready() || self.unsent.len() < UNSENT_BYTES_MAX {
            self.sender_wakers.drain(..).for_each(Waker::wake);
        }
        Ok(())
    }

    /// Moves complete packets from `received` into `buffers`, and returns how many were moved.
    fn take_packets(
        &mut self,
        remote: SocketAddr,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> usize {
        let mut consumed = 0;
        let mut count = 0;
        for (buffer, meta) in buffers.iter_mut().zip(meta) {
            let rest = self.received.get(consumed..).unwrap_or_default();
            let Some((length, rest)) = rest.split_first_chunk::<LENGTH_BYTES>() else {
                break;
            };
            let length = usize::from(u16::from_be_bytes(*length));
            let Some(packet) = rest.get(..length) else {
                break;
            };
            consumed += LENGTH_BYTES + length;
            // Truncate an oversized packet, which makes QUIC discard it.
            let copied = length.min(buffer.len());
            buffer[..copied].copy_from_slice(&packet[..copied]);
            *meta = RecvMeta {
                addr: remote,
                len: copied,
                stride: copied.max(1),
                ecn: None,
                dst_ip: None,
            };
            count += 1;
        }
        self.received.drain(..consumed);
        count
    }

    /// Reads more bytes into `received`. The end of the stream is an error.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut bytes = [0; READ_BYTES];
        let mut buffer = ReadBuf::new(&mut bytes);
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
        if buffer.filled().is_empty() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        self.received.extend_from_slice(buffer.filled());
        Poll::Ready(Ok(()))
    }
}

/// Wraps an error so that quinn treats it as fatal. quinn ignores connection resets, which mean
/// nothing for UDP but end a fallback.
fn into_fatal_error(error: io::Error) -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, error)
}

impl AsyncUdpSocket for FallbackSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritablePoller(self))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut fallback = self.fallback.locked();
        if fallback.unsent.len() >= UNSENT_BYTES_MAX {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let length = u16::try_from(transmit.contents.len()).map_err(io::Error::other)?;
        fallback.unsent.extend_from_slice(&length.to_be_bytes());
        fallback.unsent.extend_from_slice(transmit.contents);
        if fallback.flush().is_err() {
            // Wake the receiving task, which then hits the same error and closes the connection.
            fallback.receiver_waker.wake_by_ref();
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut fallback = self.fallback.locked();
        fallback.receiver_waker.clone_from(context.waker());
        fallback.flush().map_err(into_fatal_error)?;
        loop {
            let count = fallback.take_packets(self.remote, buffers, meta);
            if count > 0 {
                return Poll::Ready(Ok(count));
            }
            ready!(fallback.poll_read(context)).map_err(into_fatal_error)?;
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

/// Waits until a fallback's send buffer has space.
#[derive(Debug)]
struct WritablePoller(Arc<FallbackSocket>);

impl UdpPoller for WritablePoller {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut fallback = self.0.fallback.locked();
        if fallback.unsent.len() < UNSENT_BYTES_MAX {
            return Poll::Ready(Ok(()));
        }
        let is_known = |sender: &Waker| sender.will_wake(context.waker());
        if !fallback.sender_wakers.iter().any(is_known) {
            fallback.sender_wakers.push(context.waker().clone());
        }
        Poll::Pending
    }
}

/// A quinn runtime with logging disabled, because quinn logs an error when its socket closes, which
/// is normal for a fallback.
#[derive(Debug)]
struct QuietRuntime;

impl Runtime for QuietRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        super::timers::CoarseTimers.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(Box::pin(future.with_subscriber(NoSubscriber::default())));
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }
}
