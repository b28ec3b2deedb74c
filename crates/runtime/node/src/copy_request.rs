//! Sends a `CopyRequest` to a master. These requests concern copies of the master's state: they
//! start replication to a standby, take a backup, hand the project over to the standby, or ask the
//! master's process to identify itself.

use std::net::SocketAddr;

use muster_proto::Role;
use muster_proto::diagnostic::{Diagnostic, ExitCode};
use muster_proto::reason::ReleaseMismatch;
use muster_proto::tagged;
use muster_proto::wire::copies::{self, CopyRefusal, CopyRequest, MESSAGE_BYTES_MAX, Reply};
use muster_transfer::stream::{self, TransferError};
use muster_transport::Backoff;
use muster_transport::endpoint::{CloseReason, DialError, Link, LinkKind};
use muster_transport::frames::{HelloError, LinkSide, exchange_hello};
use muster_transport::identity::Credentials;
use quinn::{RecvStream, SendStream};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The reason why a request has failed.
#[derive(Debug, thiserror::Error)]
pub enum CopyRequestError {
    #[error("the master cannot be reached: {0}")]
    Unreachable(DialError),
    /// The master speaks another wire version. A daemon has already logged this.
    #[error(transparent)]
    OtherRelease(Box<ReleaseMismatch>),
    #[error("the master refuses: {0}")]
    Refused(CopyRefusal),
    /// The connection has ended, or the master has sent something unexpected.
    #[error(transparent)]
    Interrupted(#[from] TransferError),
}

impl Diagnostic for CopyRequestError {
    fn code(&self) -> &'static str {
        if let CopyRequestError::OtherRelease(mismatch) = self { mismatch.code() } else { "MU0210" }
    }

    fn exit_code(&self) -> ExitCode {
        match self {
            CopyRequestError::Unreachable(_) | CopyRequestError::Interrupted(_) => {
                ExitCode::Unreachable
            }
            CopyRequestError::OtherRelease(mismatch) => mismatch.exit_code(),
            CopyRequestError::Refused(_) => ExitCode::Failed,
        }
    }
}

/// A connection whose request was accepted.
#[derive(Debug)]
pub struct AcceptedRequest {
    pub reply: Reply,
    pub link: Link,
    pub(crate) sending: SendStream,
    pub(crate) receiving: RecvStream,
}

/// Sends a request to the master at `address`.
///
/// # Errors
/// See [`CopyRequestError`].
pub async fn send_request(
    address: SocketAddr,
    credentials: &Credentials,
    request: &CopyRequest,
) -> Result<AcceptedRequest, CopyRequestError> {
    let backoff = Backoff::default();
    let dial = |kind| backoff.dial(address, credentials, kind, &[Role::Master]);
    let link = match dial(LinkKind::Copies).await {
        // The master's release has another name for this protocol. The `Hello` of a control
        // connection tells which release that is.
        Err(DialError::Handshake {
            reason: CloseReason::Refused { alert: NO_APPLICATION_PROTOCOL },
            ..
        }) => dial(LinkKind::Control).await,
        dialled => dialled,
    };
    let link = link.map_err(CopyRequestError::Unreachable)?;
    // Keep this stream open until the reply, because the master may still be writing to it.
    let _hello = match exchange_hello(&link, LinkSide::Dialer, credentials).await {
        Ok(streams) => streams,
        Err(HelloError::Version(mismatch)) => return Err(CopyRequestError::OtherRelease(mismatch)),
        Err(HelloError::TimedOut | HelloError::Ended(_) | HelloError::NotHello(_)) => {
            return Err(TransferError::ConnectionLost.into());
        }
    };
    let (mut send_stream, mut recv_stream) =
        link.open().await.map_err(|_| TransferError::ConnectionLost)?;
    write_message(&mut send_stream, request).await?;
    let reply = read_message(&mut recv_stream).await?;
    if let Reply::Refused(refusal) = reply {
        return Err(CopyRequestError::Refused(refusal));
    }
    Ok(AcceptedRequest { reply, link, sending: send_stream, receiving: recv_stream })
}

/// Reads one message. Times out if the peer sends nothing for 30 seconds.
pub(crate) async fn read_message<T: DeserializeOwned>(
    recv_stream: &mut RecvStream,
) -> Result<T, TransferError> {
    let bytes = stream::read_framed(recv_stream, MESSAGE_BYTES_MAX).await?;
    tagged::read(&bytes).ok().ok_or(TransferError::Protocol)
}

pub(crate) async fn write_message(
    send_stream: &mut SendStream,
    message: &impl Serialize,
) -> Result<(), TransferError> {
    stream::write(send_stream, &copies::encode(message)).await
}

/// The TLS alert for an unknown ALPN name.
const NO_APPLICATION_PROTOCOL: u64 = 120;
