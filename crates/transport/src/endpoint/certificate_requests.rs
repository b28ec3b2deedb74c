//! Sends requests for certificates: one request and one reply on a connection of its own.

use std::net::SocketAddr;
use std::time::Duration;

use muster_proto::Role;
use muster_proto::certificates::{
    CERTIFICATE_MESSAGE_BYTES_MAX, CertificateRefusal, CertificateReply, CertificateRequest,
};
use muster_proto::wire::CloseCode;
use quinn::{RecvStream, SendStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::dial::{DialError, Patience, dial_once};
use super::unanswered_tries::TCP_DELAY;
use super::{CloseReason, Link, LinkKind};
use crate::identity::Credentials;
use crate::tasks::Tasks;

/// Sends a request to the processes at `addresses`, and returns the first reply that comes from an
/// authority or has credentials. A process that is slow to answer does not hold up the next.
///
/// # Errors
/// Fails if no process answers.
pub(crate) async fn ask_any(
    addresses: &[SocketAddr],
    credentials: &Credentials,
    request: &CertificateRequest,
) -> Result<CertificateReply, String> {
    let mut waiting: Vec<SocketAddr> = Vec::new();
    for address in addresses {
        waiting.extend((!waiting.contains(address)).then_some(*address));
    }
    let (sender, mut replies) = mpsc::channel(waiting.len().max(1));
    let (mut waiting, mut asked) = (waiting.into_iter(), Tasks::new());
    let (mut last, mut open) = (Err("no address is known".to_owned()), 0);
    loop {
        if let Some(address) = waiting.next() {
            let (credentials, bytes, sender) =
                (credentials.clone(), request.encode(), sender.clone());
            asked.spawn("certificate request", async move {
                sender
                    .send(ask(address, &credentials, &bytes).await)
                    .await
                    .ok();
            });
            open += 1;
        } else if open == 0 {
            return last;
        }
        let Ok(Some(reply)) = timeout(NEXT_ADDRESS_AFTER, replies.recv()).await else {
            continue;
        };
        open -= 1;
        match reply {
            Ok(reply @ CertificateReply::Refused(CertificateRefusal::NoAuthority)) => {
                last = Ok(reply)
            }
            Ok(reply) => return Ok(reply),
            Err(error) => last = last.map_err(|_| error.to_string()),
        }
    }
}

async fn ask(
    address: SocketAddr,
    credentials: &Credentials,
    request: &[u8],
) -> Result<CertificateReply, DialError> {
    let link = connect(address, credentials).await?;
    let reply = exchange(&link, request)
        .await
        .and_then(|bytes| CertificateReply::decode(&bytes));
    let reason = if link.is_closed() {
        link.closed().await
    } else {
        CloseReason::TimedOut
    };
    // Close the link cleanly, or the peer would keep waiting after this process has exited.
    link.finish(CloseCode::Done).await;
    reply.ok_or(DialError::Handshake { address, reason })
}

/// Opens a connection for certificates.
pub(crate) async fn connect(
    address: SocketAddr,
    credentials: &Credentials,
) -> Result<Link, DialError> {
    let patience = Patience {
        answer: ANSWER_TIMEOUT,
        before_tcp: Some(TCP_DELAY),
    };
    let expected = [Role::Master, Role::Foreman, Role::Catalog];
    dial_once(
        address,
        credentials,
        LinkKind::Certificates,
        &expected,
        patience,
    )
    .await
}

/// Sends a message on a new stream, and returns the reply.
pub(super) async fn exchange(link: &Link, message: &[u8]) -> Option<Vec<u8>> {
    let exchanged = async {
        let (mut sending, mut receiving) = link.open().await.ok()?;
        write(&mut sending, message).await?;
        read(&mut receiving, CERTIFICATE_MESSAGE_BYTES_MAX).await
    };
    timeout(ASK_TIMEOUT, exchanged).await.ok().flatten()
}

pub(super) async fn write(sending: &mut SendStream, bytes: &[u8]) -> Option<()> {
    sending.write_all(bytes).await.ok()?;
    sending.finish().ok()
}

pub(super) async fn read(receiving: &mut RecvStream, bytes_max: usize) -> Option<Vec<u8>> {
    receiving.read_to_end(bytes_max).await.ok()
}

/// The timeout for one request and its reply.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(8);
/// The time in which a process must answer the first packet.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// The time after which the next process is asked as well.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
