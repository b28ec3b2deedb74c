//! QUIC transport parameters, and the reasons for their values.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use muster_proto::Role;
use muster_proto::limits::WINDOW_BYTES_MIN;
use quinn::{
    AckFrequencyConfig, Endpoint, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, ServerConfig,
    TransportConfig, VarInt,
};
use quinn_proto::{ConnectionId, ConnectionIdGenerator as _, RandomConnectionIdGenerator};
use socket2::{Domain, Protocol, Socket, Type};

use super::congestion::AdaptiveCongestion;
use super::{EndpointError, LinkKind};

/// Time limit for a handshake, which normally takes two round trips. Ten seconds allow for ten
/// consecutive losses, and bound how long a silent peer ties up resources.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent handshakes.
///
/// Each takes less than a millisecond of CPU time, so this is about one second of work. A silent
/// peer counts towards the limit for at most [`HANDSHAKE_TIMEOUT`].
pub(super) const HANDSHAKES_MAX: usize = 1_024;

/// How long a peer may be silent before it counts as lost.
///
/// The timeout starts at the first unanswered keep-alive, up to 2 s after a worker falls silent.
/// The parent then waits another `limits::WORKER_GRACE` for the worker to return. In total, the
/// worker's tasks are reassigned after 18 to 20 s.
const IDLE_TIMEOUT_MS: u32 = 12_000;
/// The number of keep-alives per idle timeout, which gives one every 2 s. A restarted process
/// answers the first keep-alive with a stateless reset, so its peers reconnect within that time.
const KEEP_ALIVES_PER_TIMEOUT: u32 = 6;
/// Keep-alive interval for user commands. It is short so that a command quickly notices a restarted
/// master while the user waits.
const COMMAND_KEEP_ALIVE: Duration = Duration::from_millis(300);
/// The round-trip time assumed before the first measurement. A lost first packet is resent after
/// three round trips, so the default of a third of a second would delay every peer that dials a
/// restarting parent.
const INITIAL_RTT: Duration = Duration::from_millis(50);
/// How long a peer may delay an acknowledgement. This is below the default of 25 ms, because a
/// short command waits for several acknowledgements.
const ACK_DELAY: Duration = Duration::from_millis(2);
/// The receive window of one stream. quinn closes a connection when lost packets leave too many
/// gaps in a stream, which cannot happen with a window of at most 2 048 packets.
pub(super) const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// The receive window of one connection: eight full streams.
pub(super) const WINDOW_BYTES: u32 = 8 * STREAM_WINDOW_BYTES;
/// The transfer rate above which a path gets parallel connections. A slower transfer uses less than
/// 5 % of a core.
pub const FAST_BYTES_PER_S: u64 = 16_000_000;
/// Data packets per acknowledgement on a parallel connection. One acknowledgement costs as much as
/// ten data packets.
const PARALLEL_ACK_PACKETS: u32 = 32;
/// A loopback address that uses the packet sizes of a real network, for benchmarks and tests.
pub const SIMULATED_HOST: Ipv4Addr = Ipv4Addr::new(127, 77, 0, 1);
/// A loopback address whose peer never counts as distant. Tests need this address because a busy
/// host can make a new connection's round-trip time look like that of a wide-area link.
pub const NEARBY_HOST: Ipv4Addr = Ipv4Addr::new(127, 77, 0, 2);
/// The requested socket buffer size. The default of 208 KiB drops packets even on loopback. The
/// kernel may grant less.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// The number of streams per direction on a bulk connection while its window is small.
///
/// Half are for large files. The other half are for small files and requests, which must not wait
/// behind large files. Each stream costs memory even when unused.
pub(super) const BULK_STREAMS: u32 = 32;
/// Largest UDP payload on a network: Ethernet's 1,500 bytes minus the overhead of headers and
/// the TCP fallback.
const GENERAL_MTU_BYTES: u16 = 1_452;
/// Largest UDP payload on loopback and on networks with jumbo frames. Larger packets are faster,
/// because the cost is mostly per packet.
const LARGE_MTU_BYTES: u16 = 6_500;
/// The largest UDP payload accepted, slightly above [`LARGE_MTU_BYTES`].
const RECEIVE_BYTES_MAX: u16 = 6_600;

/// quinn passes up to ten packets to the kernel as one buffer, which must not exceed the largest
/// UDP payload of 65,507 bytes.
const _: () =
    assert!(LARGE_MTU_BYTES as u32 * 10 <= 65_507, "a batch of packets fits one system call");
const _: () = assert!(
    STREAM_WINDOW_BYTES <= 2_048 * 1_100,
    "a stream's window is no more than 2 048 packets"
);
const _: () = assert!(KEEP_ALIVES_PER_TIMEOUT > 3, "a connection survives two lost keep-alives");
const _: () = assert!(LARGE_MTU_BYTES <= RECEIVE_BYTES_MAX, "what is sent can be received");

/// Returns the idle timeout in milliseconds: [`IDLE_TIMEOUT_MS`], or the value of the environment
/// variable `MUSTER_IDLE_TIMEOUT_MS`.
///
/// The variable is undocumented. It lets tests that drop connections on purpose finish sooner.
fn idle_timeout_ms() -> u32 {
    static MS: OnceLock<u32> = OnceLock::new();
    *MS.get_or_init(|| {
        let value = std::env::var("MUSTER_IDLE_TIMEOUT_MS").ok();
        value.and_then(|text| text.parse().ok()).unwrap_or(IDLE_TIMEOUT_MS)
    })
}

/// Returns the time after which a silent peer counts as lost.
pub fn link_timeout() -> muster_proto::Span {
    muster_proto::Span::millis(idle_timeout_ms().into())
}

/// Returns the keep-alive interval for a daemon's connections.
pub(super) fn keep_alive_interval() -> Duration {
    Duration::from_millis(idle_timeout_ms().into()) / KEEP_ALIVES_PER_TIMEOUT
}

/// The kind of path to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// Over a network.
    General,
    /// Within this host.
    Loopback,
}

impl Route {
    pub(super) fn to(address: SocketAddr) -> Route {
        let ip = address.ip().to_canonical();
        if ip.is_loopback() && ip != SIMULATED_HOST { Route::Loopback } else { Route::General }
    }
}

/// The number of streams that the peer may open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StreamLimits {
    pub(super) bidirectional: VarInt,
    pub(super) unidirectional: VarInt,
}

/// Returns how many bidirectional and unidirectional streams a dialer may open.
pub(super) fn streams_from_dialer(kind: LinkKind) -> StreamLimits {
    match kind {
        LinkKind::Control | LinkKind::Certificates => streams(1, 0),
        LinkKind::Copies => streams(3, 0),
        LinkKind::Bulk => streams(BULK_STREAMS, 0),
    }
}

/// Returns how many streams a listener may open. It opens streams only on bulk connections.
pub(super) fn streams_from_listener(kind: LinkKind) -> StreamLimits {
    match kind {
        LinkKind::Control | LinkKind::Certificates | LinkKind::Copies => streams(0, 0),
        LinkKind::Bulk => streams(BULK_STREAMS, 0),
    }
}

fn streams(bidirectional: u32, unidirectional: u32) -> StreamLimits {
    StreamLimits {
        bidirectional: VarInt::from_u32(bidirectional),
        unidirectional: VarInt::from_u32(unidirectional),
    }
}

/// Returns the default transport configuration. `role` is this process's role, and `streams` limits
/// the peer.
pub(super) fn transport(role: Role, route: Route, streams: StreamLimits) -> TransportConfig {
    let mut acks = AckFrequencyConfig::default();
    acks.max_ack_delay(Some(ACK_DELAY));
    let idle = idle_timeout_ms();
    let daemon_interval = keep_alive_interval();
    let keep_alive = match role {
        Role::User | Role::Submitter | Role::Observer => daemon_interval.min(COMMAND_KEEP_ALIVE),
        Role::Master | Role::Foreman | Role::Worker | Role::Catalog => daemon_interval,
    };
    let mut config = TransportConfig::default();
    config
        .ack_frequency_config(Some(acks))
        .initial_rtt(INITIAL_RTT)
        .keep_alive_interval(Some(keep_alive))
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(idle))))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(WINDOW_BYTES))
        .send_window(WINDOW_BYTES_MIN)
        .max_concurrent_bidi_streams(streams.bidirectional)
        .max_concurrent_uni_streams(streams.unidirectional)
        .datagram_receive_buffer_size(None)
        .congestion_controller_factory(Arc::new(AdaptiveCongestion::default()));
    match route {
        Route::General => {
            let mut mtu = MtuDiscoveryConfig::default();
            mtu.upper_bound(GENERAL_MTU_BYTES);
            config.mtu_discovery_config(Some(mtu));
        }
        // Skip MTU discovery: the MTU is known, and discovery would account for a quarter of a
        // connection's cost.
        Route::Loopback => {
            config.initial_mtu(LARGE_MTU_BYTES).mtu_discovery_config(None);
        }
    }
    config
}

/// Returns the parameters of a parallel connection, whose path is known to be fast.
fn parallel_transport(role: Role, route: Route, streams: StreamLimits) -> TransportConfig {
    let mut config = transport(role, route, streams);
    let mut acks = AckFrequencyConfig::default();
    acks.max_ack_delay(Some(ACK_DELAY)).ack_eliciting_threshold(PARALLEL_ACK_PACKETS.into());
    let known_bytes_per_s = FAST_BYTES_PER_S / 2;
    config
        .ack_frequency_config(Some(acks))
        // Finish one stream before starting the next, so that each reader is woken less often.
        .send_fairness(false)
        .congestion_controller_factory(Arc::new(AdaptiveCongestion { known_bytes_per_s }));
    if route == Route::General {
        let mut mtu = MtuDiscoveryConfig::default();
        mtu.upper_bound(LARGE_MTU_BYTES);
        config.mtu_discovery_config(Some(mtu));
    }
    config
}

/// The parameter set that a dialer chooses for both ends. The profile is encoded in the initial
/// connection ID, because the listener must choose its parameters before the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Profile {
    Usual,
    /// Sends fewer keep-alives. Daemons use this for connections on which no task's lease depends,
    /// such as file transfers.
    Quiet,
    /// For parallel connections: fewer acknowledgements and larger packets.
    Parallel,
}

impl Profile {
    pub(super) const ALL: [Profile; 3] = [Profile::Usual, Profile::Quiet, Profile::Parallel];

    pub(super) fn from_connection_id(id: &ConnectionId) -> Profile {
        Profile::ALL
            .into_iter()
            // Search backwards, because the empty prefix of `Usual` matches every ID.
            .rfind(|profile| id.starts_with(profile.prefix()))
            .unwrap_or(Profile::Usual)
    }

    pub(super) fn new_connection_id(self) -> ConnectionId {
        // Fill up to 20 bytes, the maximum length of a QUIC connection ID.
        let random = RandomConnectionIdGenerator::new(20 - self.prefix().len()).generate_cid();
        ConnectionId::new(&[self.prefix(), &random].concat())
    }

    pub(super) fn transport(
        self,
        role: Role,
        route: Route,
        streams: StreamLimits,
    ) -> TransportConfig {
        match self {
            Profile::Usual => transport(role, route, streams),
            Profile::Quiet => {
                let mut config = transport(role, route, streams);
                // A usual interval is 1/6 of the idle timeout, so this is 3/4 of the timeout.
                config.keep_alive_interval(Some(keep_alive_interval() * 9 / 2));
                config
            }
            Profile::Parallel => parallel_transport(role, route, streams),
        }
    }

    fn prefix(self) -> &'static [u8] {
        match self {
            Profile::Usual => b"",
            Profile::Quiet => b"quiet...",
            Profile::Parallel => b"parallel",
        }
    }
}

/// Returns whether this host's route to `address` supports jumbo frames. If not, the peer need not
/// probe for them.
pub(super) fn has_jumbo_frames(local: SocketAddr, address: SocketAddr) -> bool {
    let mtu = || -> std::io::Result<u32> {
        let socket = UdpSocket::bind(local)?;
        socket.connect(address)?;
        Ok(match address {
            SocketAddr::V4(_) => rustix::net::sockopt::ip_mtu(&socket)?,
            SocketAddr::V6(_) => rustix::net::sockopt::ipv6_mtu(&socket)?,
        })
    };
    mtu().is_ok_and(|mtu| mtu > 1_500)
}

/// Lets an endpoint receive the largest packets that are sent.
pub(super) fn allow_large_packets(config: &mut EndpointConfig) {
    config.max_udp_payload_size(RECEIVE_BYTES_MAX).expect("the size is within QUIC's bounds");
}

/// Creates a QUIC endpoint on its own socket at `address`.
pub(super) fn endpoint(
    address: SocketAddr,
    config: EndpointConfig,
    server: Option<ServerConfig>,
) -> Result<Endpoint, EndpointError> {
    let to_error = |source| EndpointError::Socket { address, source };
    let socket = socket(address).map_err(to_error)?;
    Endpoint::new(config, server, socket.into(), Arc::new(super::timers::CoarseTimers))
        .map_err(to_error)
}

fn socket(address: SocketAddr) -> std::io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        // Accept IPv4 too, regardless of the host's default.
        socket.set_only_v6(false)?;
    }
    socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.bind(&address.into())?;
    Ok(socket)
}
