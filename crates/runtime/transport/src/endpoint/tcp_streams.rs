//! Sends large files over separate TLS-over-TCP streams, which cost less CPU time than the link's
//! bulk QUIC connection.
//!
//! Each TCP stream belongs to one QUIC stream of the bulk connection, and both ends call
//! [`Link::connect_tcp`] for it. The process that has dialled the link also dials the TCP stream,
//! so a site still needs only outbound connections.
//!
//! The dialer proves which transfer the TCP stream belongs to with a token, which both ends derive
//! from the QUIC session. The set-up takes four steps:
//!
//! ```text
//! listener -> dialer   QUIC   the byte 1: the TCP stream is expected
//! dialer -> listener   TCP    TLS handshake, then the token
//! listener -> dialer   TCP    the token again, if it and the certificate's key belong to the link
//! dialer -> listener   QUIC   the byte 1: the TCP stream is connected
//! ```

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_proto::Digest;
use muster_proto::sync::Locked as _;
use quinn::{Connection, RecvStream, SendStream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::dial::connect_tcp;
use super::tls::{self, TlsOverTcp};
use super::tuning::{FAST_BYTES_PER_S, HANDSHAKE_TIMEOUT};
use super::{Carrier, Link, LinkKind, Proxy};
use crate::identity::{Credentials, keys_of};

/// A TLS stream that carries one transfer in one direction.
#[derive(Debug)]
pub struct TcpTransfer {
    stream: Box<TlsOverTcp>,
    /// The link's QUIC connection. The TCP stream fails when this connection closes, for example
    /// after a revocation.
    connection: Connection,
    path: Arc<TcpPath>,
    /// Enforces a minimum throughput. `None` if QUIC is itself carried over TCP, because falling
    /// back would gain nothing.
    throughput_check: Option<ThroughputCheck>,
    _permit: SemaphorePermit<'static>,
}

/// The deadline by which a stream must deliver its next [`CHECK_BYTES_MIN`].
#[derive(Debug)]
struct ThroughputCheck {
    deadline: Pin<Box<Sleep>>,
    bytes: usize,
}

/// State shared by all TCP streams of one link.
#[derive(Debug, Default)]
pub(super) struct TcpPath {
    /// This process's credentials, if it is the side that dialled the link.
    dialer_credentials: Option<Credentials>,
    failed_at: Mutex<Option<Instant>>,
    pub sent_bytes: AtomicU64,
    pub received_bytes: AtomicU64,
}

impl Link {
    /// Returns whether a transfer of `bytes` bytes should try TCP.
    ///
    /// Long or lossy paths use QUIC, whose congestion control does better there. This does not
    /// apply if the QUIC packets are themselves carried through TCP.
    pub fn prefers_tcp(&self, bytes: u64) -> bool {
        let bytes_min = if self.is_distant() { DISTANT_BYTES_MIN } else { NEAR_BYTES_MIN };
        bytes >= bytes_min
            && (self.carrier() == Carrier::Tcp || !self.is_distant())
            && self.may_use_tcp()
    }

    /// Connects the TCP stream for a QUIC stream, and attaches it to the current runtime.
    ///
    /// Returns `None` if the transfer has to use QUIC. The caller then drops the QUIC stream, which
    /// tells the peer.
    pub async fn connect_tcp(
        &self,
        send_stream: &mut SendStream,
        recv_stream: &mut RecvStream,
    ) -> Option<TcpTransfer> {
        if !self.may_use_tcp() {
            return None;
        }
        let permit = OPEN_STREAMS.try_acquire().ok()?;
        let mut token = Token::default();
        let id = u64::from(send_stream.id());
        self.connection.export_keying_material(&mut token, ALPN, &id.to_le_bytes()).ok()?;
        let connect = async {
            if let Some(credentials) = &self.tcp.dialer_credentials {
                recv_stream.read_u8().await.ok()?;
                let dialled = self.dial_stream(credentials, token).await;
                let stream = dialled.inspect_err(|error| self.tcp.record_failure(error)).ok()?;
                send_stream.write_u8(1).await.ok()?;
                Some(stream)
            } else {
                let mut expected = ExpectedStream::register(token, Arc::clone(&self.keys));
                send_stream.write_u8(1).await.ok()?;
                recv_stream.read_u8().await.ok()?;
                (&mut expected.arrival).await.ok()
            }
        };
        let mut stream = timeout(2 * HANDSHAKE_TIMEOUT, connect).await.ok()??;
        attach(&mut stream).ok()?;
        Some(TcpTransfer {
            stream,
            connection: self.connection.clone(),
            path: Arc::clone(&self.tcp),
            throughput_check: (self.carrier() == Carrier::Udp).then(ThroughputCheck::start),
            _permit: permit,
        })
    }

    fn may_use_tcp(&self) -> bool {
        let path = self.connection.stats().path;
        let is_lossy =
            path.lost_packets * 100 > path.sent_packets.max(PACKETS_MIN) * LOSS_PERCENT_MAX;
        (self.carrier() == Carrier::Tcp || !is_lossy)
            // Avoid TCP under a low rate limit, where full socket buffers would drain so slowly
            // that the sender times out.
            && !self.rate_limiter().is_below(FAST_BYTES_PER_S)
            && self.tcp.failed_at.locked().is_none_or(|at| at.elapsed() > TCP_RETRY_DELAY)
    }

    async fn dial_stream(
        &self,
        credentials: &Credentials,
        token: Token,
    ) -> io::Result<Box<TlsOverTcp>> {
        let address = self.remote_address();
        let (proxy, connect_timeout, tls_timeout) = match self.carrier() {
            Carrier::Tcp => (Proxy::for_peer(address), HANDSHAKE_TIMEOUT, HANDSHAKE_TIMEOUT),
            Carrier::Udp => {
                (None, NEAR_CONNECT_TIMEOUT + 4 * self.connection.rtt(), NEAR_TLS_TIMEOUT)
            }
        };
        let socket = connect_tcp(address, proxy, connect_timeout).await?;
        let connecting = tls::connect(credentials, LinkKind::Bulk, ALPN, socket);
        let started_at = Instant::now();
        let mut stream =
            Box::new(timeout(tls_timeout, connecting.map_err(io::Error::other)?).await??.into());
        if !has_key(&stream, &self.keys) {
            return Err(io::Error::other("another process listens at the TCP port"));
        }
        let mut padded_token = token.to_vec();
        padded_token.resize(PADDED_TOKEN_BYTES, 0);
        let exchange_token = async {
            stream.write_all(&padded_token).await?;
            stream.flush().await?;
            stream.read_exact(&mut padded_token).await
        };
        // Scale the time limit with the time that the TLS handshake took.
        timeout(tls_timeout / 4 + 4 * started_at.elapsed(), exchange_token).await??;
        Ok(stream)
    }
}

impl TcpTransfer {
    /// Appends up to `max_bytes` bytes to `contents`, and returns how many were read. Cancel safe.
    ///
    /// # Errors
    /// Fails if the connection was closed or broken, or if the stream is so slow that QUIC should take over.
    pub async fn read(&mut self, max_bytes: u64, contents: &mut Vec<u8>) -> io::Result<usize> {
        let mut stream = (&mut self.stream).take(max_bytes);
        let read = while_open(&self.connection, stream.read_buf(contents));
        let count = match &mut self.throughput_check {
            Some(check) => check.enforce(read).await?,
            None => read.await?,
        };
        self.path.received_bytes.fetch_add(count as u64, Relaxed);
        Ok(count)
    }

    /// Writes a prefix of `bytes`, and returns its length.
    ///
    /// # Errors
    /// Fails if the connection was closed or broken.
    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = while_open(&self.connection, self.stream.write(bytes)).await?;
        while_open(&self.connection, self.stream.flush()).await?;
        self.path.sent_bytes.fetch_add(count as u64, Relaxed);
        Ok(count)
    }

    /// Makes the link use QUIC for a while. Call this after the stream has failed.
    pub fn fall_back_to_quic(&self, error: &dyn std::fmt::Display) {
        self.path.record_failure(error);
    }
}

impl ThroughputCheck {
    fn start() -> ThroughputCheck {
        ThroughputCheck { deadline: Box::pin(sleep(CHECK_INTERVAL)), bytes: 0 }
    }

    async fn enforce(
        &mut self,
        read: impl Future<Output = io::Result<usize>>,
    ) -> io::Result<usize> {
        let count = tokio::select! {
            biased;
            count = read => count?,
            () = &mut self.deadline => return Err(io::ErrorKind::TimedOut.into()),
        };
        self.bytes += count;
        if self.bytes >= CHECK_BYTES_MIN {
            *self = ThroughputCheck::start();
        }
        Ok(count)
    }
}

impl TcpPath {
    pub fn new(dialer: Option<Credentials>) -> TcpPath {
        TcpPath { dialer_credentials: dialer, ..TcpPath::default() }
    }

    fn record_failure(&self, error: &dyn std::fmt::Display) {
        tracing::debug!(why = %error, "TCP has failed; large files use QUIC for a while");
        *self.failed_at.locked() = Some(Instant::now());
    }
}

/// Hands an accepted stream to the transfer that expects it.
///
/// # Errors
/// Fails if no transfer of this peer expects the stream.
pub(super) async fn deliver(mut stream: TlsOverTcp) -> io::Result<()> {
    let mut padded_token = vec![0; PADDED_TOKEN_BYTES];
    stream.read_exact(&mut padded_token).await?;
    let expected = EXPECTED_STREAMS.locked().remove(&padded_token[..size_of::<Token>()]);
    let Some(waiter) = expected.filter(|waiter| has_key(&stream, &waiter.keys)) else {
        return Err(io::Error::other("no transfer expects this TCP stream"));
    };
    stream.write_all(&padded_token).await?;
    stream.flush().await?;
    // If the transfer has ended meanwhile, the send fails and the stream is dropped.
    waiter.sender.send(Box::new(stream)).ok();
    Ok(())
}

/// A guard for an entry in [`EXPECTED_STREAMS`], which it removes on drop.
struct ExpectedStream {
    token: Token,
    arrival: oneshot::Receiver<Box<TlsOverTcp>>,
}

struct Waiter {
    keys: Arc<[Digest]>,
    sender: oneshot::Sender<Box<TlsOverTcp>>,
}

impl ExpectedStream {
    fn register(token: Token, keys: Arc<[Digest]>) -> ExpectedStream {
        let (sender, arrival) = oneshot::channel();
        EXPECTED_STREAMS.locked().insert(token, Waiter { keys, sender });
        ExpectedStream { token, arrival }
    }
}

impl Drop for ExpectedStream {
    fn drop(&mut self) {
        EXPECTED_STREAMS.locked().remove(&self.token);
    }
}

async fn while_open<T>(
    connection: &Connection,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::select! {
        biased;
        error = connection.closed() => Err(error.into()),
        result = work => result,
    }
}

/// Returns whether the stream's peer presented the first of `keys`, the key of the link's peer.
fn has_key(stream: &TlsOverTcp, keys: &[Digest]) -> bool {
    let (_, session) = stream.get_ref();
    let chain = session.peer_certificates().unwrap_or_default();
    chain.first().is_some_and(|certificate| keys_of(certificate).first() == keys.first())
}

/// Moves a stream's socket to the current runtime, and gives the stream large buffers. Without them,
/// rustls would make a system call for every 4 KiB that it reads.
fn attach(stream: &mut TlsOverTcp) -> io::Result<()> {
    let socket = stream.get_mut().0;
    let moved = TcpStream::from_std(socket.get_ref().as_fd().try_clone_to_owned()?.into())?;
    *socket = BufReader::with_capacity(BUFFER_BYTES, moved);
    match stream {
        TlsOverTcp::Client(client) => client.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES)),
        TlsOverTcp::Server(server) => server.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES)),
    }
    Ok(())
}

type Token = [u8; 32];

/// The transfers in this process that are waiting for their TCP stream to arrive.
static EXPECTED_STREAMS: Mutex<BTreeMap<Token, Waiter>> = Mutex::new(BTreeMap::new());
/// Limits the TCP streams of a process, because each has a file descriptor and socket buffers.
static OPEN_STREAMS: Semaphore = Semaphore::const_new(64);

/// The ALPN name of these streams.
pub(super) const ALPN: &[u8] = b"muster-stream/1";
/// Size to which the token is padded, larger than a jumbo frame. If the path drops full-size
/// packets because of an MTU mismatch, the set-up then fails quickly instead of a transfer
/// stalling.
const PADDED_TOKEN_BYTES: usize = 12 << 10;
/// The smallest transfer that saves more CPU time than a TLS handshake costs.
const NEAR_BYTES_MIN: u64 = 4 << 20;
/// The smallest transfer that is worth the five round trips of the set-up on a long path.
const DISTANT_BYTES_MIN: u64 = 32 << 20;
/// Connect timeout for a nearby peer, which is the time lost if a firewall drops TCP. It can be
/// short because the peer's kernel answers even under load.
const NEAR_CONNECT_TIMEOUT: Duration = Duration::from_millis(50);
const NEAR_TLS_TIMEOUT: Duration = Duration::from_secs(2);
/// A stream that delivers less than this in one [`CHECK_INTERVAL`] falls back to QUIC. The fallback
/// is harmless even if the cause is a slow disk, because TCP only saves CPU time, which does not
/// matter at low rates.
const CHECK_BYTES_MIN: usize = 16 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a link avoids TCP after a failure.
const TCP_RETRY_DELAY: Duration = Duration::from_secs(300);
/// A path is lossy if QUIC has lost more than this percentage of its packets. The calculation
/// assumes at least [`PACKETS_MIN`] sent packets, so that a few early losses do not count.
const LOSS_PERCENT_MAX: u64 = 2;
const PACKETS_MIN: u64 = 200;
const BUFFER_BYTES: usize = 128 << 10;

#[cfg(test)]
mod tests {
    use muster_proto::{Peer, Role};

    use super::*;
    use crate::endpoint::{dial, listen};
    use crate::identity::Authority;

    #[tokio::test]
    async fn a_stream_needs_the_token_and_the_key_of_its_link() {
        let authority = Authority::ephemeral().unwrap();
        let [master, worker, other] = [Role::Master, Role::Worker, Role::User].map(|role| {
            let site = "campus".to_owned();
            let name = role.to_string();
            authority.issue(&Peer { role, site, name }).unwrap()
        });
        let mut listener = listen(([127, 0, 0, 1], 0).into(), &master, &[Role::Worker]).unwrap();
        let dialer_link =
            dial(listener.local_address(), &worker, LinkKind::Bulk, &[Role::Master]).await.unwrap();
        let listener_link = listener.accept().await.unwrap();

        // The listener expects token 1 from `worker`. Try a wrong key, a wrong token, and then the
        // right pair.
        for (credentials, token, is_accepted) in
            [(&other, 1, false), (&worker, 2, false), (&worker, 1, true)]
        {
            let _expected = ExpectedStream::register([1; 32], Arc::clone(&listener_link.keys));
            assert_eq!(
                dialer_link.dial_stream(credentials, [token; 32]).await.is_ok(),
                is_accepted
            );
        }
    }
}
