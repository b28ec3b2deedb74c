//! Connections between processes: QUIC with mutual TLS 1.3, which cannot be turned off.
//!
//! A child (such as a worker) dials with [`dial()`], and its parent (such as a foreman) listens
//! with [`listen()`]. Each accepts only members of its own federation. After the handshake each
//! side checks the other's role. A peer with the wrong role is logged and disconnected with a
//! [`CloseCode`].
//!
//! An established connection is a `Link`, and its ALPN name tells its purpose (`LinkKind`). A
//! parent and child use a *control* connection for protocol messages (frames), and a separate
//! *bulk* connection for files, so that a broken transfer does not affect frames.
//!
//! Where UDP is blocked, packets are carried through TCP. Large files may use a [`TcpTransfer`]
//! beside the bulk connection.
//!
//! This module does not look at frames. The code that uses a [`Link`] checks them, their versions
//! and the sender's permissions.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use muster_proto::peer::Peer;
use muster_proto::wire::CloseCode;
use muster_proto::{Digest, Role};
use rustls::pki_types::CertificateDer;

use crate::identity::{CertificateError, TrustedKeys, keys_of, peer_of_chain};

mod accept_tcp;
mod arrivals;
pub(crate) mod certificate_requests;
mod certificate_service;
mod congestion;
mod dial;
mod link;
mod listen;
mod proxy;
mod rate_limiter;
mod stateless_reset;
mod tcp_fallback;
mod tcp_streams;
mod timers;
pub mod tls;
mod transfer_threads;
pub mod trust_exchange;
mod tuning;
mod unanswered_tries;
mod window;

pub(crate) use arrivals::ANSWER_TIMEOUT;
pub use dial::{DialError, answers_by_udp, dial, dial_parallel};
pub(crate) use dial::{DialTimeouts, dial_within};
pub use link::{Carrier, CloseReason, Link, LinkStatistics};
pub use listen::{Listener, listen};
pub use proxy::{Proxy, ProxyError, remember_host_name};
pub use rate_limiter::LinkRate;
pub use rate_limiter::RateLimiter;
pub use tcp_streams::TcpTransfer;
pub use transfer_threads::{next_runtime, on_transfer_thread, transfer_threads};
pub use tuning::{FAST_BYTES_PER_S, NEARBY_HOST, SIMULATED_HOST, link_timeout};
pub(crate) use unanswered_tries::TCP_DELAY;
pub use window::{PathWindow, ReceiveCredit, SendCredit};

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkKind {
    /// One bidirectional stream of frames, opened by the dialer.
    Control,
    /// One bidirectional stream per transfer, opened by either side.
    Bulk,
    /// A request for a certificate and its reply. Listeners answer it themselves.
    Certificates,
    /// One replication request to a master, such as a mirror or backup. The dialer opens one stream
    /// for the `Hello` frames, and up to two for the request.
    Copies,
}

impl LinkKind {
    const ALL: [LinkKind; 4] =
        [LinkKind::Control, LinkKind::Bulk, LinkKind::Certificates, LinkKind::Copies];

    /// Returns the ALPN name.
    fn alpn(self) -> &'static [u8] {
        match self {
            LinkKind::Control => b"muster/1",
            LinkKind::Bulk => b"muster-bulk/4",
            LinkKind::Certificates => b"muster-certificates/1",
            LinkKind::Copies => b"muster-copies/2",
        }
    }
}

/// The reason why an endpoint cannot be created, independent of any peer.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// The address cannot be used.
    #[error("cannot open a UDP socket at {address}{}", socket_advice(source))]
    Socket {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    /// The address cannot be used for TCP.
    #[error("cannot listen on TCP at {address}")]
    Tcp {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    /// The certificate does not match the key, or the TLS library cannot use them.
    #[error("this process's certificate cannot be used")]
    Credentials(#[from] rustls::Error),
    /// The cryptography provider lacks the cipher suite for QUIC's Initial packets.
    #[error("the TLS library lacks the cipher suite that QUIC needs")]
    Cipher(#[from] quinn::crypto::rustls::NoInitialCipherSuite),
}

fn socket_advice(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::AddrInUse {
        ": the port is in use. Choose another with --listen; port 0 takes a free one"
    } else if error.kind() == io::ErrorKind::AddrNotAvailable {
        ": this host does not have that address"
    } else {
        ""
    }
}

/// The reason why a peer was rejected after its handshake.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerRejection {
    #[error("the peer presented no certificate or no known protocol")]
    NoCertificate,
    /// The peer's certificate does not identify a member of this federation.
    #[error(transparent)]
    InvalidCertificate(#[from] CertificateError),
    /// The peer's role is not accepted by this endpoint.
    #[error("{0} may not connect here")]
    WrongRole(Peer),
    #[error("the key of {peer} is revoked: {reason}")]
    Revoked {
        peer: Peer,
        /// The reason recorded with the revocation.
        reason: String,
    },
}

impl PeerRejection {
    fn code(&self) -> CloseCode {
        match self {
            PeerRejection::NoCertificate => CloseCode::Protocol,
            PeerRejection::InvalidCertificate(_) => CloseCode::Alien,
            PeerRejection::WrongRole(_) => CloseCode::WrongRole,
            PeerRejection::Revoked { .. } => CloseCode::Revoked,
        }
    }
}

/// Which peers an endpoint accepts.
#[derive(Clone, Debug)]
struct PeerPolicy {
    federation: String,
    roles: Vec<Role>,
    trusted: Arc<TrustedKeys>,
}

/// A peer that has passed `PeerPolicy`.
struct AdmittedPeer {
    peer: Peer,
    kind: LinkKind,
    /// The digests of the peer's keys; see
    /// [`Credentials::keys`](crate::identity::Credentials::keys).
    keys: Vec<Digest>,
    certificate: CertificateDer<'static>,
    trusted: Arc<TrustedKeys>,
}

impl PeerPolicy {
    /// Checks a peer after its handshake. A rejected peer is disconnected and logged.
    fn admit(&self, connection: &quinn::Connection) -> Result<AdmittedPeer, PeerRejection> {
        self.check(connection).inspect_err(|rejection| {
            let code = rejection.code();
            connection
                .close(quinn::VarInt::from_u32(code as u32), rejection.to_string().as_bytes());
            log_refusal(connection.remote_address().ip(), rejection);
        })
    }

    fn check(&self, connection: &quinn::Connection) -> Result<AdmittedPeer, PeerRejection> {
        let kind = kind_of(connection).ok_or(PeerRejection::NoCertificate)?;
        let chain = peer_chain(connection);
        let (certificate, intermediates) =
            chain.split_first().ok_or(PeerRejection::NoCertificate)?;
        let peer = peer_of_chain(certificate, intermediates, &self.federation)?;
        let keys = keys_of(certificate);
        if let Some(reason) = self.trusted.revocation(&keys) {
            return Err(PeerRejection::Revoked { peer, reason });
        }
        if !self.roles.contains(&peer.role) {
            return Err(PeerRejection::WrongRole(peer));
        }
        Ok(AdmittedPeer {
            peer,
            kind,
            keys,
            certificate: certificate.clone(),
            trusted: Arc::clone(&self.trusted),
        })
    }
}

/// Returns the peer's certificate chain, leaf first.
fn peer_chain(connection: &quinn::Connection) -> Vec<CertificateDer<'static>> {
    let chain = connection.peer_identity().and_then(|chain| chain.downcast().ok());
    chain.map_or_else(Vec::new, |chain| *chain)
}

fn kind_of(connection: &quinn::Connection) -> Option<LinkKind> {
    let data =
        connection.handshake_data()?.downcast::<quinn::crypto::rustls::HandshakeData>().ok()?;
    let protocol = data.protocol?;
    LinkKind::ALL.into_iter().find(|kind| kind.alpn() == protocol)
}

/// Logs a rejected peer. The port is omitted because it changes with each retry, and the log can
/// only collapse identical lines.
fn log_refusal(peer: IpAddr, reason: &dyn std::fmt::Display) {
    // Replace control characters, because the reason may quote the peer and is shown in a terminal.
    let reason = reason.to_string().replace(char::is_control, "?");
    tracing::warn!(%peer, %reason, "refused a peer");
}
