//! The client side of certificate requests. Each request uses its own connection.

use std::net::SocketAddr;
use std::time::Duration;

use muster_proto::Role;
use muster_proto::certificates::decode;
use muster_proto::certificates::{
    CERTIFICATE_MESSAGE_BYTES_MAX, CertificateRefusal, CertificateReply, CertificateRequest,
};
use muster_proto::wire::CloseCode;
use quinn::{RecvStream, SendStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::dial::{DialError, DialTimeouts, dial_once};
use super::unanswered_tries::TCP_DELAY;
use super::{CloseReason, Link, LinkKind};
use crate::identity::Credentials;
use muster_host::tasks::Tasks;

/// Sends `request` to each of `addresses` at short intervals, without waiting for slow peers, and
/// returns the first reply.
///
/// The exception is `NoAuthority`, which means that the peer cannot reach the certificate
/// authority. Another peer may do better, so this reply is returned only if no other reply arrives.
///
/// # Errors
/// Fails if no process answers.
pub(crate) async fn ask_any(
    addresses: &[SocketAddr],
    credentials: &Credentials,
    request: &CertificateRequest,
) -> Result<CertificateReply, String> {
    let mut untried: Vec<SocketAddr> = Vec::new();
    // Remove duplicates, keeping the order.
    for address in addresses {
        untried.extend((!untried.contains(address)).then_some(*address));
    }
    let (sender, mut replies) = mpsc::channel(untried.len().max(1));
    let mut untried = untried.into_iter();
    let mut requests = Tasks::new();
    let mut fallback = Err("no address is known".to_owned());
    let mut in_flight = 0;
    loop {
        if let Some(address) = untried.next() {
            let credentials = credentials.clone();
            let bytes = request.encode();
            let sender = sender.clone();
            requests.spawn("certificate request", async move {
                sender.send(send_request(address, &credentials, &bytes).await).await.ok();
            });
            in_flight += 1;
        } else if in_flight == 0 {
            return fallback;
        }
        let Ok(Some(reply)) = timeout(NEXT_ADDRESS_AFTER, replies.recv()).await else {
            continue;
        };
        in_flight -= 1;
        match reply {
            Ok(reply @ CertificateReply::Refused(CertificateRefusal::NoAuthority)) => {
                fallback = Ok(reply)
            }
            Ok(reply) => return Ok(reply),
            Err(error) => fallback = fallback.map_err(|_| error.to_string()),
        }
    }
}

async fn send_request(
    address: SocketAddr,
    credentials: &Credentials,
    request: &[u8],
) -> Result<CertificateReply, DialError> {
    let link = connect(address, credentials).await?;
    let reply = exchange(&link, request).await.and_then(|bytes| decode::<CertificateReply>(&bytes));
    let reason = if link.is_closed() { link.closed().await } else { CloseReason::TimedOut };
    // Close the link cleanly, or the peer would keep waiting after this process has exited.
    link.finish(CloseCode::Done).await;
    reply.ok_or(DialError::Handshake { address, reason })
}

/// Opens a connection for certificate requests.
pub(crate) async fn connect(
    address: SocketAddr,
    credentials: &Credentials,
) -> Result<Link, DialError> {
    let timeouts = DialTimeouts { answer: ANSWER_TIMEOUT, before_tcp: Some(TCP_DELAY) };
    let expected = [Role::Master, Role::Foreman, Role::Catalog];
    dial_once(address, credentials, LinkKind::Certificates, &expected, timeouts).await
}

/// Sends a message on a new stream, and returns the reply.
pub(super) async fn exchange(link: &Link, message: &[u8]) -> Option<Vec<u8>> {
    let round_trip = async {
        let (mut send_stream, mut recv_stream) = link.open().await.ok()?;
        write(&mut send_stream, message).await?;
        read(&mut recv_stream, CERTIFICATE_MESSAGE_BYTES_MAX).await
    };
    timeout(REQUEST_TIMEOUT, round_trip).await.ok().flatten()
}

pub(super) async fn write(send_stream: &mut SendStream, bytes: &[u8]) -> Option<()> {
    send_stream.write_all(bytes).await.ok()?;
    send_stream.finish().ok()
}

pub(super) async fn read(recv_stream: &mut RecvStream, bytes_max: usize) -> Option<Vec<u8>> {
    recv_stream.read_to_end(bytes_max).await.ok()
}

/// The timeout for one request and its reply.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Time limit for a peer to answer the first packet.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long to wait for a reply before also trying the next address.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
