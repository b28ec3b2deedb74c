//! Reads frames from a control stream, and exchanges the `Hello` frames that open the stream.
//!
//! The exchange refuses a peer that speaks another protocol version.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_proto::Role;
use muster_proto::reason::ReleaseMismatch;
use muster_proto::wire::{
    self, CloseCode, Frame, FrameKind, HEADER_BYTES, Header, Hello, WIRE_VERSION, WireError,
};
use quinn::{ReadError, RecvStream, SendStream};
use tokio::time::timeout;

use crate::endpoint::{CloseReason, Link};
use crate::identity::{Credentials, TrustedKeys};
use crate::route;

/// Reads frames from one stream, buffering little more than the current frame.
#[derive(Debug)]
pub struct FrameReader {
    stream: RecvStream,
    buffer: Vec<u8>,
    /// Offset of the next frame in `buffer`.
    start: usize,
    /// Updated from the peer's `Trust` frames, which list trusted authorities and revoked keys.
    trusted: Option<Arc<TrustedKeys>>,
}

/// The reason why no frame could be read.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The peer has ended the stream, or the connection is lost.
    #[error("the stream has ended")]
    Closed,
    /// The bytes are not a valid frame.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The peer's role may not send this kind of frame.
    #[error("a {role} may not send {kind:?}")]
    Denied { role: Role, kind: FrameKind },
}

impl FrameReader {
    pub fn new(stream: RecvStream) -> FrameReader {
        FrameReader { stream, buffer: Vec::new(), start: 0, trusted: None }
    }

    /// Waits for the next frame from a peer whose role is `from`. Cancel safe.
    ///
    /// # Errors
    /// See [`FrameError`]. Nothing can be read after an error.
    pub async fn next(&mut self, from: Role) -> Result<Frame, FrameError> {
        loop {
            match self.decode_next(from)? {
                Some(Frame::Trust(trust)) => {
                    if let Some(trusted) = &self.trusted {
                        trusted.learn(&trust);
                    }
                    continue;
                }
                Some(frame) => return Ok(frame),
                None => {}
            }
            let chunk = self.stream.read_chunk(READ_BYTES, true).await;
            let chunk =
                chunk.map_err(|_: ReadError| FrameError::Closed)?.ok_or(FrameError::Closed)?;
            self.buffer.extend_from_slice(&chunk.bytes);
        }
    }

    /// Decodes the next frame if it has arrived completely. If the role `from` may not send this
    /// kind of frame, fails as soon as the header has arrived.
    fn decode_next(&mut self, from: Role) -> Result<Option<Frame>, FrameError> {
        let unread = &self.buffer[self.start..];
        let Some(head) = unread.first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let header = Header::read(*head)?;
        if !wire::allowed(from, header.kind) {
            return Err(FrameError::Denied { role: from, kind: header.kind });
        }
        let length = HEADER_BYTES + header.bytes as usize;
        let Some(payload) = unread.get(HEADER_BYTES..length) else {
            return Ok(None);
        };
        let frame = Frame::decode(header, payload)?;
        self.start += length;
        self.release_buffer();
        Ok(Some(frame))
    }

    /// Discards consumed bytes, and shrinks the buffer after an unusually large frame.
    fn release_buffer(&mut self) {
        if self.start == self.buffer.len() {
            self.buffer.clear();
            self.buffer.shrink_to(READ_BYTES);
            self.start = 0;
        } else if self.start >= READ_BYTES {
            self.buffer.drain(..self.start);
            self.start = 0;
        }
    }
}

/// This process's side of a control connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkSide {
    /// The side that dialled, which opens the stream.
    Dialer,
    /// The side that accepted the connection.
    Listener,
}

/// The reason why the exchange of `Hello` frames failed.
#[derive(Debug, thiserror::Error)]
pub enum HelloError {
    /// The peer sent no `Hello` within `HELLO_TIMEOUT`.
    #[error("timed out waiting for the peer's Hello message")]
    TimedOut,
    /// The connection closed during the exchange.
    #[error(transparent)]
    Ended(#[from] CloseReason),
    /// The peer's first frame was invalid or not a `Hello`.
    #[error("the peer's first message is not a Hello: {0}")]
    NotHello(String),
    /// The peer speaks another wire version. A daemon has already logged this.
    #[error(transparent)]
    Version(Box<ReleaseMismatch>),
}

/// Exchanges `Hello` frames over a new connection. Closes the connection on failure.
///
/// # Errors
/// See [`HelloError`]. Takes at most `HELLO_TIMEOUT`.
pub async fn exchange_hello(
    link: &Link,
    side: LinkSide,
    credentials: &Credentials,
) -> Result<(SendStream, FrameReader), HelloError> {
    let result = match timeout(HELLO_TIMEOUT, try_exchange(link, side, credentials)).await {
        Ok(result) => result,
        Err(_) => Err(HelloError::TimedOut),
    };
    if let Err(error) = &result {
        link.close(match error {
            HelloError::Version(_) => CloseCode::Version,
            HelloError::TimedOut | HelloError::Ended(_) | HelloError::NotHello(_) => {
                CloseCode::Protocol
            }
        });
    }
    result
}

async fn try_exchange(
    link: &Link,
    side: LinkSide,
    credentials: &Credentials,
) -> Result<(SendStream, FrameReader), HelloError> {
    let (mut send_stream, recv_stream) = match side {
        LinkSide::Dialer => link.open().await?,
        LinkSide::Listener => link.accept().await?,
    };
    let mut frames = FrameReader::new(recv_stream);
    frames.trusted = Some(Arc::clone(link.trusted()));
    if send_stream.write_all(&encode_hello()).await.is_err() {
        return Err(link.closed().await.into());
    }
    match frames.next(link.peer().role).await {
        Ok(Frame::Hello(peer_hello)) if peer_hello.newest != WIRE_VERSION => {
            let mismatch = record_refusal(link, side, peer_hello, credentials);
            // Give the peer time to read our `Hello` and detect the mismatch itself.
            timeout(CLOSE_TIMEOUT, link.closed()).await.ok();
            Err(HelloError::Version(Box::new(mismatch)))
        }
        Ok(Frame::Hello(_)) => {
            credentials.refusals().forget(link.peer());
            if let Some(trust) = encode_trust_frame(link.trusted())
                && send_stream.write_all(&trust).await.is_err()
            {
                return Err(link.closed().await.into());
            }
            Ok((send_stream, frames))
        }
        Ok(other) => Err(HelloError::NotHello(format!("{:?}", other.kind()))),
        Err(FrameError::Closed) => Err(link.closed().await.into()),
        Err(error @ (FrameError::Wire(_) | FrameError::Denied { .. })) => {
            Err(HelloError::NotHello(error.to_string()))
        }
    }
}

/// Remembers a peer of another wire version. A daemon logs the peer's first attempt, whereas a
/// command reports the error itself.
fn record_refusal(
    link: &Link,
    side: LinkSide,
    hello: Hello,
    credentials: &Credentials,
) -> ReleaseMismatch {
    let remote = link.remote_address();
    let mismatch = ReleaseMismatch {
        peer: link.peer().clone(),
        address: match side {
            LinkSide::Dialer => {
                route::describe(SocketAddr::new(remote.ip().to_canonical(), remote.port()))
            }
            LinkSide::Listener => remote.ip().to_canonical().to_string(),
        },
        release: hello.release,
        wire_version: hello.newest,
        own_peer: credentials.peer().clone(),
        own_release: env!("CARGO_PKG_VERSION").to_owned(),
        own_wire_version: WIRE_VERSION,
    };
    if credentials.refusals().record(&mismatch) && !mismatch.own_peer.role.is_person() {
        tracing::warn!("{mismatch}");
    }
    mismatch
}

/// Encodes a `Trust` frame. Returns `None` if there is no trust list.
pub(crate) fn encode_trust_frame(trusted: &TrustedKeys) -> Option<Vec<u8>> {
    let trust = trusted.signed()?;
    let mut bytes = Vec::new();
    Frame::from(trust).encode(&mut bytes);
    Some(bytes)
}

fn encode_hello() -> Vec<u8> {
    let mut bytes = Vec::new();
    let hello = Hello {
        oldest: WIRE_VERSION,
        newest: WIRE_VERSION,
        release: env!("CARGO_PKG_VERSION").to_owned(),
    };
    Frame::from(hello).encode(&mut bytes);
    bytes
}

/// The time to wait for a peer's `Hello` after the handshake.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a peer with an incompatible version to close the connection itself.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum size of one read, and the buffer capacity kept between frames. It holds ten packets of
/// the largest size.
const READ_BYTES: usize = 64 << 10;
