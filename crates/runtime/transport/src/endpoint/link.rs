//! `Link`, an authenticated QUIC connection to a peer, and the reasons why it can close.
//!
//! On a fast path a bulk link may own parallel connections, each driven by a transfer thread.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_proto::sync::Locked as _;
use muster_proto::wire::CloseCode;
use muster_proto::{Digest, Peer, Span, Time};
use quinn::{Connection, ConnectionError, RecvStream, SendStream, VarInt};
use rustls::pki_types::CertificateDer;
use tokio::runtime::Handle;

use super::tcp_streams::TcpPath;
use super::{AdmittedPeer, LinkKind, LinkRate, PathWindow, RateLimiter, tuning};
use crate::identity::{Credentials, Membership, TrustedKeys, UNKNOWN_OPERATOR};

/// A connection to a peer whose certificate and role have been checked.
///
/// Clones share the connection. It closes when the last clone and the last of its streams are dropped.
#[derive(Clone, Debug)]
pub struct Link {
    pub(super) connection: Connection,
    /// The state of the separate TCP streams that large transfers may use instead of QUIC.
    pub(super) tcp: Arc<TcpPath>,
    peer: Peer,
    kind: LinkKind,
    carrier: Carrier,
    rate_limiter: Arc<RateLimiter>,
    /// The digests of the peer's keys: `[own key]` or `[own key, host key]`. The host key is
    /// present if the peer's certificate was requested by a host that has joined the federation.
    pub(super) keys: Arc<[Digest]>,
    /// The certificate that the peer presented.
    certificate: Arc<CertificateDer<'static>>,
    membership: Arc<Membership>,
    trusted: Arc<TrustedKeys>,
    last_traffic: Arc<Mutex<LastTraffic>>,
    window: Arc<PathWindow>,
    /// The runtime of the transfer thread, if this link is itself a parallel connection.
    transfer_runtime: Option<Handle>,
    parallel: Arc<Mutex<ParallelLinks>>,
}

/// The parallel connections that belong to a bulk link.
#[derive(Debug, Default)]
struct ParallelLinks {
    open: Vec<Link>,
    /// The total traffic of parallel connections that have closed.
    closed_traffic: LinkStatistics,
}

/// The time and datagram counts at which [`Link::silence`] last saw traffic from the peer.
#[derive(Clone, Copy, Debug, Default)]
struct LastTraffic {
    at: Time,
    received: u64,
    sent: u64,
}

/// The transport that carries a link's packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carrier {
    Udp,
    /// A TLS stream over TCP, where UDP is blocked.
    Tcp,
}

impl Link {
    pub(super) fn new(
        connection: Connection,
        admitted: AdmittedPeer,
        carrier: Carrier,
        thread: Option<Handle>,
        dialer: Option<Credentials>,
    ) -> Link {
        Link {
            tcp: Arc::new(TcpPath::new(dialer)),
            window: Arc::new(PathWindow::new(connection.clone())),
            transfer_runtime: thread,
            parallel: Arc::default(),
            connection,
            peer: admitted.peer,
            kind: admitted.kind,
            keys: admitted.keys.into(),
            membership: Arc::new(Membership::of(&admitted.certificate)),
            certificate: Arc::new(admitted.certificate),
            trusted: admitted.trusted,
            carrier,
            rate_limiter: Arc::default(),
            last_traffic: Arc::default(),
        }
    }

    /// Limits the rate of file contents on this link in each direction.
    pub fn with_rate_limit(self, rate: LinkRate) -> Link {
        let rate_limiter = Arc::new(RateLimiter::new(rate));
        Link { rate_limiter, ..self }
    }

    /// Replaces the peer's identity, so that the peer acts with the permissions of `peer`.
    pub fn with_peer(self, peer: Peer) -> Link {
        Link { peer, ..self }
    }

    /// Returns the key under which the peer is known to the federation: the host's key if there is
    /// one, and otherwise the peer's own key.
    pub fn member_key(&self) -> Option<Digest> {
        self.keys.last().copied()
    }

    /// Returns the host key that was used to request the peer's certificate, or `None` if the
    /// authority issued the certificate directly.
    pub fn host_key(&self) -> Option<Digest> {
        self.keys.get(1).copied()
    }

    /// Returns whether the peer's role holds only for some projects.
    pub fn is_limited_to_projects(&self) -> bool {
        self.membership.is_limited(&self.peer)
    }

    /// Returns whether the peer's role holds for `project`, which is not the peer's own.
    pub fn is_invited_to(&self, project: &str) -> bool {
        !self.is_limited_to_projects()
            || self.membership.projects.iter().any(|name| name == project)
    }

    /// Returns the invited person whose host runs the master at the other end. Returns `None` for a
    /// master of the federation's owner, and for a standby that the owner has allowed.
    pub fn operator(&self) -> Option<&str> {
        let is_owners = self.trusted.is_standby(self.host_key()?, &self.peer.name);
        (!is_owners).then(|| self.membership.host_name.as_deref().unwrap_or(UNKNOWN_OPERATOR))
    }

    /// The limiter for file contents on this link.
    pub fn rate_limiter(&self) -> &RateLimiter {
        &self.rate_limiter
    }

    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Returns the transport that carries this link's packets.
    pub fn carrier(&self) -> Carrier {
        self.carrier
    }

    pub fn kind(&self) -> LinkKind {
        self.kind
    }

    /// The peer's current address, which may change.
    pub fn remote_address(&self) -> SocketAddr {
        self.connection.remote_address()
    }

    /// Opens a stream, waiting if the peer's stream limit is reached. The peer sees the stream
    /// after the first write.
    ///
    /// # Errors
    /// Fails if the connection has ended.
    pub async fn open(&self) -> Result<(SendStream, RecvStream), CloseReason> {
        Ok(self.connection.open_bi().await?)
    }

    /// Waits for a stream that the peer opens.
    ///
    /// # Errors
    /// Fails if the connection has ended.
    pub async fn accept(&self) -> Result<(SendStream, RecvStream), CloseReason> {
        Ok(self.connection.accept_bi().await?)
    }

    /// Returns whether the minimum round-trip time is too long for a peer on the same campus.
    /// `NEARBY_HOST`, an address for tests, never counts as distant.
    pub fn is_distant(&self) -> bool {
        self.connection.min_rtt() >= super::congestion::LONG_RTT_MIN
            && self.remote_address().ip() != tuning::NEARBY_HOST
    }

    /// Returns the flow control windows of a bulk connection.
    pub fn window(&self) -> &Arc<PathWindow> {
        &self.window
    }

    /// Returns whether this link is a parallel connection.
    pub fn is_parallel(&self) -> bool {
        self.transfer_runtime.is_some()
    }

    /// Returns the runtime for async tasks that use this link's streams.
    pub fn runtime(&self) -> Handle {
        self.transfer_runtime.clone().unwrap_or_else(Handle::current)
    }

    /// Adds a parallel connection to the same peer. The returned link shares this link's rate
    /// limiter.
    pub fn add_parallel(&self, mut link: Link) -> Link {
        link.rate_limiter = Arc::clone(&self.rate_limiter);
        self.parallel.locked().open.push(link.clone());
        link
    }

    /// Returns this link's open parallel connections, and drops the closed connections.
    pub fn parallel_links(&self) -> Vec<Link> {
        let ParallelLinks { open, closed_traffic } = &mut *self.parallel.locked();
        for link in open.extract_if(.., |link| link.is_closed()) {
            *closed_traffic = closed_traffic.plus(link.own_statistics());
        }
        open.clone()
    }

    /// Returns the total traffic of this connection and its parallel connections.
    pub fn statistics(&self) -> LinkStatistics {
        let parallel = self.parallel.locked();
        let others = parallel.open.iter().map(Link::own_statistics);
        others.fold(self.own_statistics().plus(parallel.closed_traffic), LinkStatistics::plus)
    }

    fn own_statistics(&self) -> LinkStatistics {
        let stats = self.connection.stats();
        LinkStatistics {
            sent_bytes: stats.udp_tx.bytes + self.tcp.sent_bytes.load(Relaxed),
            received_bytes: stats.udp_rx.bytes + self.tcp.received_bytes.load(Relaxed),
            rtt: stats.path.rtt,
            sent_packets: stats.path.sent_packets,
            lost_packets: stats.path.lost_packets,
            packet_bytes: stats.path.current_mtu,
        }
    }

    /// Returns whether the peer acknowledges the next keep-alive. Waits at most slightly longer
    /// than one keep-alive interval.
    pub async fn is_alive(&self) -> bool {
        let received = || self.connection.stats().udp_rx.datagrams;
        let before = received();
        let interval = tuning::keep_alive_interval();
        let answered = async {
            while received() == before && !self.is_closed() {
                tokio::time::sleep(interval / 32).await;
            }
        };
        let limit = interval + interval / 4 + 2 * self.connection.rtt();
        tokio::time::timeout(limit, answered).await.is_ok() && !self.is_closed()
    }

    /// Returns how long the peer has been silent. Returns `None` if the silence is still short, or
    /// if no packet awaits an acknowledgement.
    ///
    /// Each call probes the peer, so calling this every second detects a lost peer long before the
    /// connection times out.
    pub fn silence(&self, now: Time) -> Option<Span> {
        let stats = self.connection.stats();
        let mut last_traffic = self.last_traffic.locked();
        if stats.udp_rx.datagrams != last_traffic.received {
            *last_traffic = LastTraffic {
                at: now,
                received: stats.udp_rx.datagrams,
                sent: stats.udp_tx.datagrams,
            };
        }
        // Ping the peer. Shrinking and restoring the receive window makes QUIC send a window
        // update, which the peer must acknowledge.
        for bytes in [tuning::WINDOW_BYTES - 1, tuning::WINDOW_BYTES] {
            self.connection.set_receive_window(VarInt::from_u32(bytes));
        }
        let silence = now.since(last_traffic.at);
        let is_awaiting_ack = stats.udp_tx.datagrams > last_traffic.sent;
        let tolerated_silence = SILENCE_MIN + 4 * self.connection.rtt();
        (is_awaiting_ack && Duration::from_micros(silence.0) > tolerated_silence).then_some(silence)
    }

    /// Waits until sending has made no progress for `limit` plus four round trips. Detecting a
    /// stall can take up to twice that long.
    ///
    /// Progress means that data is sent and that acknowledgements arrive. Neither is enough alone:
    /// a peer that has stopped reading still acknowledges keep-alives, and data is still
    /// retransmitted to a peer that is down.
    pub async fn wait_until_stalled(&self, limit: Duration) {
        let count_frames = || {
            let statistics = self.connection.stats();
            (statistics.frame_tx.stream, statistics.frame_rx.acks)
        };
        loop {
            let (sent_before, acks_before) = count_frames();
            tokio::time::sleep(limit + 4 * self.connection.rtt()).await;
            let (sent, acks) = count_frames();
            if sent == sent_before || acks == acks_before {
                return;
            }
        }
    }

    /// Closes the connection at once. Data that is not acknowledged may be lost.
    pub fn close(&self, code: CloseCode) {
        self.connection.close(VarInt::from_u32(code as u32), b"");
    }

    /// Refuses a member whose role does not hold here. It may have joined before there was a
    /// `catalog`, and needs these addresses for its own projects.
    pub fn close_as_not_invited(&self, catalog: &[String]) {
        let code = VarInt::from_u32(CloseCode::NotInvited as u32);
        self.connection.close(code, catalog.join(" ").as_bytes());
    }

    /// The authorities and revoked keys that this process knows.
    pub fn trusted(&self) -> &Arc<TrustedKeys> {
        &self.trusted
    }

    /// Returns whether the peer has the same key as `credentials`. The peer is then either this
    /// process, or a process that uses a copy of its credentials.
    pub fn has_key_of(&self, credentials: &Credentials) -> bool {
        self.keys.first() == credentials.keys().first()
    }

    /// Waits until the peer's key is revoked or its authority is retired, and then closes the link.
    pub async fn close_when_revoked(&self) {
        let mut changes = self.trusted.changes();
        loop {
            if let Some(reason) = self.trusted.revocation(&self.keys) {
                tracing::warn!(peer = %self.peer, %reason, "closing a link: the peer's key is revoked");
                let code = VarInt::from_u32(CloseCode::Revoked as u32);
                return self.connection.close(code, reason.as_bytes());
            }
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
            if self.trusted.issuer_of(&self.certificate).is_none() {
                // The peer's authority was retired. Close normally, so that the peer reconnects
                // with its renewed certificate.
                return self.close(CloseCode::Done);
            }
        }
    }

    /// Returns whether the connection has ended.
    pub fn is_closed(&self) -> bool {
        self.connection.close_reason().is_some()
    }

    /// Waits until the connection has ended, and returns the reason.
    pub async fn closed(&self) -> CloseReason {
        self.connection.closed().await.into()
    }

    /// Closes the connection and waits until the peer has probably been notified. Call this before
    /// the process exits.
    ///
    /// Waiting for QUIC's full closing period (three probe timeouts) would take two thirds of a
    /// second on a new connection. A peer that misses the notification times out.
    pub async fn finish(self, code: CloseCode) {
        if self.is_closed() {
            return;
        }
        let sent = || self.connection.stats().udp_tx.datagrams;
        let before = sent();
        self.close(code);
        let close_sent = async {
            // Stop waiting if the peer closed first, because no close packet is sent then.
            let is_closed_locally =
                || self.connection.close_reason() == Some(ConnectionError::LocallyClosed);
            while sent() == before && is_closed_locally() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        // Carry on even if the close packet has not been sent in time.
        tokio::time::timeout(CLOSE_TIMEOUT, close_sent).await.ok();
        // Linger to answer the packets that the peer sent before it saw the close.
        tokio::time::sleep(2 * self.connection.rtt()).await;
    }
}

/// Shorter silences are ignored, because a busy peer may take this long to answer.
const SILENCE_MIN: Duration = Duration::from_millis(750);
/// How long to wait for the close packet to be sent, even on a busy machine.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(20);
/// How often to check whether the close packet has been sent.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Traffic over a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkStatistics {
    /// Bytes sent: UDP payload with QUIC's overhead and retransmissions, and the contents of TCP streams.
    pub sent_bytes: u64,
    /// Bytes received, counted like `sent_bytes`.
    pub received_bytes: u64,
    /// The smoothed round trip time.
    pub rtt: Duration,
    pub sent_packets: u64,
    /// The number of sent packets that were lost.
    pub lost_packets: u64,
    /// The path's current MTU.
    pub packet_bytes: u16,
}

impl LinkStatistics {
    fn plus(self, other: LinkStatistics) -> LinkStatistics {
        LinkStatistics {
            sent_bytes: self.sent_bytes + other.sent_bytes,
            received_bytes: self.received_bytes + other.received_bytes,
            rtt: self.rtt,
            sent_packets: self.sent_packets + other.sent_packets,
            lost_packets: self.lost_packets + other.lost_packets,
            packet_bytes: self.packet_bytes.max(other.packet_bytes),
        }
    }
}

/// The reason why a connection closed, grouped by what the caller can do about it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// The peer closed the connection with this code.
    #[error("closed by the peer: {0:?}")]
    Closed(CloseCode),
    /// This process's role does not hold at the peer, which names the catalog's replicas.
    #[error(
        "your invitation does not hold for it; ask the federation's owner for `muster key invite --role ROLE --project NAME`"
    )]
    NotInvited { catalog: Vec<String> },
    /// The peer says that this process's key is revoked.
    #[error("the peer refuses this process: {0}")]
    Revoked(String),
    /// The peer closed the connection with a code from a later release.
    #[error("closed by the peer with code {0}, which this release does not know")]
    ClosedUnknown(u64),
    /// This process closed the connection, or lost the underlying TCP connection.
    #[error("closed at this end")]
    Local,
    /// No packet arrived within the idle timeout: the network or the peer is down.
    #[error("the connection timed out")]
    TimedOut,
    /// The peer refused the TLS handshake, for example because it belongs to another federation or
    /// shares no protocol.
    #[error("{}", describe_alert(*alert))]
    Refused {
        /// The TLS alert, RFC 8446 section 6.
        alert: u64,
    },
    /// A certificate has expired or is not yet valid, according to one side's clock.
    #[error("{0}: compare the clocks of both hosts")]
    NotValidToday(String),
    /// The peer does not know the connection: it has restarted.
    #[error("the peer has restarted")]
    Restarted,
    /// The peer's QUIC implementation failed.
    #[error("the peer refused or closed the connection (QUIC error {0:#x})")]
    Failed(u64),
    /// This side's TLS or QUIC refused what the peer sent.
    #[error("{0}")]
    Rejected(String),
}

impl CloseReason {
    /// Converts a TLS alert received from the peer.
    pub(super) fn from_alert(alert: u8) -> CloseReason {
        CloseReason::from_transport_code(ALERT_CODE_BASE + u64::from(alert))
    }

    fn from_transport_code(code: u64) -> CloseReason {
        match code {
            EXPIRED_CODE => CloseReason::NotValidToday(
                "the peer finds this process's certificate not valid yet, or expired".to_owned(),
            ),
            code @ ALERT_CODE_BASE..0x200 => CloseReason::Refused { alert: code - ALERT_CODE_BASE },
            code => CloseReason::Failed(code),
        }
    }
}

impl From<ConnectionError> for CloseReason {
    fn from(error: ConnectionError) -> CloseReason {
        match error {
            ConnectionError::ApplicationClosed(close) => {
                let code = close.error_code.into_inner();
                if code == CloseCode::Revoked as u64 {
                    let reason = String::from_utf8_lossy(&close.reason);
                    return CloseReason::Revoked(reason.replace(char::is_control, "?"));
                }
                if code == CloseCode::NotInvited as u64 {
                    let addresses = String::from_utf8_lossy(&close.reason);
                    let catalog = addresses.split_whitespace().map(str::to_owned).collect();
                    return CloseReason::NotInvited { catalog };
                }
                close_code(code).map_or(CloseReason::ClosedUnknown(code), CloseReason::Closed)
            }
            ConnectionError::ConnectionClosed(close) => {
                CloseReason::from_transport_code(close.error_code.into())
            }
            ConnectionError::LocallyClosed => CloseReason::Local,
            // quinn reports a failed socket, such as a closed fallback, as an internal error.
            ConnectionError::TransportError(error)
                if error.code == quinn::TransportErrorCode::INTERNAL_ERROR =>
            {
                CloseReason::Local
            }
            ConnectionError::TimedOut => CloseReason::TimedOut,
            ConnectionError::Reset => CloseReason::Restarted,
            ConnectionError::TransportError(error) if u64::from(error.code) == EXPIRED_CODE => {
                CloseReason::NotValidToday(error.to_string())
            }
            ConnectionError::TransportError(error)
                if OTHER_FEDERATION_CODES.contains(&u64::from(error.code)) =>
            {
                CloseReason::Rejected(OTHER_FEDERATION.to_owned())
            }
            error @ (ConnectionError::TransportError(_)
            | ConnectionError::VersionMismatch
            | ConnectionError::CidsExhausted) => CloseReason::Rejected(error.to_string()),
        }
    }
}

fn describe_alert(alert: u64) -> String {
    match ALERT_CODE_BASE + alert {
        code if OTHER_FEDERATION_CODES.contains(&code) => OTHER_FEDERATION.to_owned(),
        _ => format!("the peer refused the handshake (alert {alert})"),
    }
}

/// The error message for peers whose keys come from different authorities.
pub(super) const OTHER_FEDERATION: &str = "one of the two hosts has keys of another federation, \
    or keys from before `muster key rotate`; run `muster join` on that host to get new keys";
/// QUIC's codes for the TLS alerts `unknown_ca` and `decrypt_error` (a bad signature).
///
/// A certificate from before a key rotation causes `decrypt_error`: the old and the new authority
/// have the same name, so TLS checks the certificate against the new authority's key.
const OTHER_FEDERATION_CODES: [u64; 2] = [ALERT_CODE_BASE + 48, ALERT_CODE_BASE + 51];
/// QUIC's code for the TLS alert `certificate_expired`, which also stands for a certificate that is not valid yet.
const EXPIRED_CODE: u64 = ALERT_CODE_BASE + 45;
/// QUIC reports a TLS alert as this base code plus the alert number.
const ALERT_CODE_BASE: u64 = 0x100;

fn close_code(number: u64) -> Option<CloseCode> {
    use CloseCode::{
        Alien, Done, Full, Leaving, NameTaken, NotInvited, OtherCopy, Protocol, Revoked, Slow,
        Superseded, Version, WrongRole,
    };
    [
        Done, WrongRole, Alien, Protocol, Slow, Version, Superseded, Leaving, Full, NameTaken,
        Revoked, OtherCopy, NotInvited,
    ]
    .into_iter()
    .find(|code| *code as u64 == number)
}
