//! Opens outgoing QUIC connections over UDP, falling back to TCP if UDP gets no answer.
//!
//! UDP gets a head start, and then the two race. The TCP fallback carries the QUIC packets inside a
//! TLS stream. An address behind an SSH port forward (`route::is_tunnelled`) is dialled only by
//! TCP.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use muster_proto::Role;
use muster_proto::certificates::life_cycle::Need;
use muster_proto::wire::CloseCode;
use quinn::{ClientConfig, ConnectError, ConnectionError, Endpoint};
use rustls::CertificateError;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use super::link::{Carrier, CloseReason, Link, OTHER_FEDERATION};
use super::proxy::Proxy;
use super::transfer_threads::next_runtime;
use super::tuning::{self, HANDSHAKE_TIMEOUT, Profile, Route};
use super::unanswered_tries::{
    DialOutcome, KNOWN_TCP_DELAY, TCP_DELAY, UDP_PROBE_TIME, dial_history,
};
use super::{EndpointError, LinkKind, PeerPolicy, PeerRejection, log_refusal, tcp_fallback, tls};
use crate::certificates::renew;
use crate::identity::{Credentials, SERVER_NAME};
use crate::route;
use muster_host::runtime::is_daemon_loop;
use muster_host::tasks::BoxFuture;

/// The reason why a connection could not be established.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The local endpoint could not be created.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// The address cannot be dialled.
    #[error("cannot dial {address}")]
    Address {
        address: SocketAddr,
        #[source]
        source: ConnectError,
    },
    /// The handshake timed out: no process listens there, or the network is down.
    #[error("no answer from {}", route::describe(*address))]
    NoAnswer { address: SocketAddr },
    /// The handshake failed. A refusal by this side has already been logged.
    #[error("the handshake with {address} failed: {reason}")]
    Handshake { address: SocketAddr, reason: CloseReason },
    /// An unexpected peer answered. It has been disconnected and logged.
    #[error("the wrong peer answered at {address}: {rejection}")]
    Denied { address: SocketAddr, rejection: PeerRejection },
}

/// Dials `address` for a connection of `kind` with a peer that has one of the roles `expected_roles`.
///
/// Each link has its own socket, so that each is driven by its own tokio task.
///
/// A TLS 1.3 client finishes its handshake before the server has verified it. If the server rejects
/// this process, the link therefore fails on first use with [`CloseReason::Refused`] or
/// [`CloseReason::Closed`]. Callers should reset their back-off only after the first answer.
///
/// # Errors
/// Returns a [`DialError`] that names the failed step. If the peer does not answer, the call fails
/// after 11 seconds.
///
/// # Panics
/// Panics if called outside a tokio runtime.
pub fn dial<'a>(
    address: SocketAddr,
    credentials: &'a Credentials,
    kind: LinkKind,
    expected_roles: &'a [Role],
) -> BoxFuture<'a, Result<Link, DialError>> {
    Box::pin(async move {
        let timeouts = DialTimeouts { answer: HANDSHAKE_TIMEOUT, before_tcp: Some(TCP_DELAY) };
        dial_within(address, credentials, kind, expected_roles, timeouts).await
    })
}

/// Dials a parallel connection: an extra bulk connection for large files on a fast path. The
/// connection always uses UDP, and a transfer thread drives it at each end.
///
/// # Errors
/// Returns the same errors as [`dial`].
pub fn dial_parallel(
    address: SocketAddr,
    credentials: &Credentials,
    expected_role: Role,
) -> BoxFuture<'_, Result<Link, DialError>> {
    Box::pin(async move {
        let target = Target {
            address,
            credentials,
            kind: LinkKind::Bulk,
            expected_roles: &[expected_role],
            transfer_runtime: Some(&next_runtime()),
        };
        target.dial_udp(HANDSHAKE_TIMEOUT).await
    })
}

/// The timeouts of one dial attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DialTimeouts {
    /// How long to wait for the peer's first packet.
    pub answer: Duration,
    /// The delay before also trying TCP, for an address that has answered over UDP before. With
    /// `None`, TCP is tried only after UDP has failed several times.
    pub before_tcp: Option<Duration>,
}

/// Dials like [`dial`], with custom timeouts. Once the peer has begun to answer, the full handshake
/// timeout applies, because redialling would only add load to a busy peer.
///
/// If the certificate authority's key was replaced, this process may not yet trust the peer's
/// certificate. It then renews its own certificate, because the reply includes the current list of
/// authorities, and dials again.
pub(crate) async fn dial_within(
    address: SocketAddr,
    credentials: &Credentials,
    kind: LinkKind,
    expected_roles: &[Role],
    timeouts: DialTimeouts,
) -> Result<Link, DialError> {
    let dialled = dial_once(address, credentials, kind, expected_roles, timeouts).await;
    let is_untrusted =
        matches!(&dialled, Err(DialError::Handshake { reason: CloseReason::Rejected(_), .. }));
    if is_untrusted && !credentials.has_authority() && credentials.is_due_for(Need::UrgentRenewal) {
        let renewed = Box::pin(renew(credentials, &[address])).await;
        credentials.record_attempt(
            if renewed.is_ok() { Need::Nothing } else { Need::UrgentRenewal },
            None,
        );
        if renewed.is_ok() {
            return dial_once(address, credentials, kind, expected_roles, timeouts).await;
        }
    }
    dialled
}

/// Races UDP against TCP, and records which of them answered for the next dial to `address`.
pub(super) async fn dial_once(
    address: SocketAddr,
    credentials: &Credentials,
    kind: LinkKind,
    expected_roles: &[Role],
    timeouts: DialTimeouts,
) -> Result<Link, DialError> {
    let target = Target { address, credentials, kind, expected_roles, transfer_runtime: None };
    if route::is_tunnelled(address) {
        return Box::pin(target.dial_ssh_tunnel()).await;
    }
    let tcp_delay = dial_history(credentials.peer()).tcp_delay(address).or(timeouts.before_tcp);
    let udp = target.dial_udp(timeouts.answer);
    let tcp = async {
        match tcp_delay {
            Some(delay) => sleep(delay).await,
            None => return Err(DialError::NoAnswer { address }),
        }
        let proxy = Proxy::for_peer(address);
        let started_at = Instant::now();
        let fallback = target.open_fallback(proxy, timeouts.answer).await?;
        // TCP works, so the peer is up. Probe UDP again, because the peer may have started only
        // after the first UDP packets were sent.
        let probe = timeout(
            UDP_PROBE_TIME + started_at.elapsed(),
            Box::pin(answers_by_udp(address, credentials)),
        );
        // If UDP works, abandon the fallback by reporting that TCP got no answer. A delay of
        // `KNOWN_TCP_DELAY` means that the peer is known to need TCP, so the probe is skipped.
        if tcp_delay != Some(KNOWN_TCP_DELAY) && probe.await == Ok(true) {
            return Err(DialError::NoAnswer { address });
        }
        target.connect(&fallback, Carrier::Tcp, HANDSHAKE_TIMEOUT).await
    };
    tokio::pin!(udp, tcp);
    // Any answer over UDP or TCP is final, even a refusal.
    let is_final =
        |dialled: &Result<Link, DialError>| !matches!(dialled, Err(DialError::NoAnswer { .. }));
    let dialled = tokio::select! {
        biased;
        dialled = &mut udp => if is_final(&dialled) { dialled } else { tcp.await },
        dialled = &mut tcp => if is_final(&dialled) { dialled } else { udp.await },
    };
    let outcome = match &dialled {
        Ok(link) if link.carrier() == Carrier::Tcp => DialOutcome::ByTcp,
        Err(DialError::NoAnswer { .. }) => DialOutcome::Not,
        // A refusal also shows that the peer is reachable.
        Ok(_) | Err(_) => DialOutcome::ByUdp,
    };
    dial_history(credentials.peer()).record(address, outcome);
    dialled
}

/// Probes whether a peer that is connected over TCP is now reachable over UDP. If so, the next link
/// uses UDP.
pub async fn answers_by_udp(address: SocketAddr, credentials: &Credentials) -> bool {
    let target = Target {
        address,
        credentials,
        kind: LinkKind::Certificates,
        expected_roles: &Role::ALL,
        transfer_runtime: None,
    };
    let dialled = target.dial_udp(HANDSHAKE_TIMEOUT).await;
    if let Ok(link) = &dialled {
        link.close(CloseCode::Done);
        dial_history(credentials.peer()).record(address, DialOutcome::ByUdp);
    }
    dialled.is_ok()
}

/// Opens a TCP connection through the proxy, or directly if there is none or if it fails.
pub(super) async fn connect_tcp(
    address: SocketAddr,
    proxy: Option<Proxy>,
    limit: Duration,
) -> io::Result<TcpStream> {
    let direct = async { timeout(limit, route::connect(address)).await? };
    let Some(proxy) = proxy.filter(|_| !route::is_tunnelled(address)) else {
        return direct.await;
    };
    match proxy.connect(address).await {
        Ok(socket) => Ok(socket),
        Err(error) => direct.await.inspect_err(|_| error.log_once(address)),
    }
}

/// The parameters of one dial attempt.
struct Target<'a> {
    address: SocketAddr,
    credentials: &'a Credentials,
    kind: LinkKind,
    expected_roles: &'a [Role],
    /// The transfer thread's runtime, for a parallel connection.
    transfer_runtime: Option<&'a Handle>,
}

impl Target<'_> {
    async fn dial_ssh_tunnel(&self) -> Result<Link, DialError> {
        let endpoint = self.open_fallback(None, HANDSHAKE_TIMEOUT).await?;
        self.connect(&endpoint, Carrier::Tcp, HANDSHAKE_TIMEOUT).await
    }

    async fn dial_udp(&self, answer_timeout: Duration) -> Result<Link, DialError> {
        if route::is_tunnelled(self.address) {
            return Err(DialError::NoAnswer { address: self.address });
        }
        let local = local_address_for(self.address);
        let mut config = quinn::EndpointConfig::default();
        if Route::to(self.address) == Route::Loopback
            || self.transfer_runtime.is_some() && tuning::has_jumbo_frames(local, self.address)
        {
            tuning::allow_large_packets(&mut config);
        }
        let endpoint = {
            let _entered = self.transfer_runtime.map(Handle::enter);
            tuning::endpoint(local, config, None)?
        };
        self.connect(&endpoint, Carrier::Udp, answer_timeout).await
    }

    async fn open_fallback(
        &self,
        proxy: Option<Proxy>,
        answer_timeout: Duration,
    ) -> Result<Endpoint, DialError> {
        let address = self.address;
        let no_answer = || DialError::NoAnswer { address };
        let socket = connect_tcp(address, proxy, answer_timeout).await.map_err(|_| no_answer())?;
        let tls_handshake = tls::connect(self.credentials, self.kind, tcp_fallback::ALPN, socket)?;
        let tls_handshake = async {
            let mut stream = tls_handshake.await?;
            // The peer sends the version byte once it has accepted this process's certificate.
            let version = stream.read_u8().await?;
            Ok((version == tcp_fallback::VERSION).then_some(stream))
        };
        let stream = match timeout(HANDSHAKE_TIMEOUT, tls_handshake).await {
            Ok(Ok(Some(stream))) => stream,
            Ok(Err(error)) => return Err(self.to_dial_error(&error)),
            Ok(Ok(None)) | Err(_) => return Err(no_answer()),
        };
        let endpoint =
            tcp_fallback::endpoint(stream.into(), address, quinn::EndpointConfig::default(), None)
                .map_err(|source| EndpointError::Socket { address, source })?;
        Ok(endpoint)
    }

    /// Converts an error from a fallback's TLS handshake to a `DialError`.
    fn to_dial_error(&self, error: &io::Error) -> DialError {
        let address = self.address;
        let inner = error.get_ref().and_then(|error| error.downcast_ref());
        let reason = match inner {
            Some(rustls::Error::AlertReceived(alert)) => CloseReason::from_alert((*alert).into()),
            Some(rustls::Error::InvalidCertificate(refusal)) => {
                let is_foreign = matches!(
                    refusal,
                    CertificateError::UnknownIssuer | CertificateError::BadSignature
                );
                let reason = CloseReason::Rejected(if is_foreign {
                    OTHER_FEDERATION.to_owned()
                } else {
                    format!("invalid peer certificate: {refusal:?}")
                });
                log_refusal(address.ip(), &reason);
                reason
            }
            // Treat this as no answer, because the TCP port may belong to another program.
            Some(_) | None => return DialError::NoAnswer { address },
        };
        DialError::Handshake { address, reason }
    }

    async fn connect(
        &self,
        endpoint: &Endpoint,
        carrier: Carrier,
        answer_timeout: Duration,
    ) -> Result<Link, DialError> {
        let Target { address, credentials, kind, expected_roles, transfer_runtime } = *self;
        let mut config = ClientConfig::new(tls::client(credentials, kind)?);
        let role = credentials.peer().role;
        let streams = tuning::streams_from_listener(kind);
        // Auxiliary links carry files or certificates, or connect a client to the catalog. A daemon
        // gives them the `Quiet` profile, which sends keep-alives less often.
        let is_auxiliary = matches!(kind, LinkKind::Bulk | LinkKind::Certificates)
            || expected_roles == [Role::Catalog] && role != Role::Catalog;
        let profile = match transfer_runtime {
            Some(_) => Profile::Parallel,
            None if is_auxiliary && is_daemon_loop() => Profile::Quiet,
            None => Profile::Usual,
        };
        config.initial_dst_cid_provider(Arc::new(move || profile.new_connection_id()));
        config.transport_config(Arc::new(profile.transport(role, Route::to(address), streams)));
        let connecting = {
            let _entered = transfer_runtime.map(Handle::enter);
            endpoint.connect_with(config, address, SERVER_NAME)
        };
        let mut connecting = connecting.map_err(|source| DialError::Address { address, source })?;
        if timeout(answer_timeout, connecting.handshake_data()).await.is_err() {
            return Err(DialError::NoAnswer { address });
        }
        let connection = match timeout(HANDSHAKE_TIMEOUT, connecting).await {
            Ok(Ok(connection)) => connection,
            Err(_) | Ok(Err(ConnectionError::TimedOut)) => {
                return Err(DialError::NoAnswer { address });
            }
            Ok(Err(error)) => {
                let reason = CloseReason::from(error);
                if matches!(reason, CloseReason::Rejected(_) | CloseReason::NotValidToday(_)) {
                    log_refusal(address.ip(), &reason);
                }
                return Err(DialError::Handshake { address, reason });
            }
        };
        let policy = PeerPolicy {
            federation: credentials.federation().to_owned(),
            roles: expected_roles.to_vec(),
            trusted: Arc::clone(credentials.trusted()),
        };
        match policy.admit(&connection) {
            Ok(admitted) => Ok(Link::new(
                connection,
                admitted,
                carrier,
                transfer_runtime.cloned(),
                Some(credentials.clone()),
            )),
            Err(rejection) => Err(DialError::Denied { address, rejection }),
        }
    }
}

/// Returns the local address to bind, with port 0, for a connection to `remote`.
fn local_address_for(remote: SocketAddr) -> SocketAddr {
    let ip: IpAddr = match (remote.ip(), Route::to(remote)) {
        (IpAddr::V4(_), Route::Loopback) => Ipv4Addr::LOCALHOST.into(),
        (IpAddr::V4(_), Route::General) => Ipv4Addr::UNSPECIFIED.into(),
        (IpAddr::V6(ip), Route::Loopback) if ip.is_loopback() => Ipv6Addr::LOCALHOST.into(),
        (IpAddr::V6(_), Route::Loopback | Route::General) => Ipv6Addr::UNSPECIFIED.into(),
    };
    SocketAddr::new(ip, 0)
}
