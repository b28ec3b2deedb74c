//! A UDP proxy that simulates a network by delaying, dropping and rate-limiting datagrams. Its
//! random choices are seeded, so they are reproducible.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use muster_proto::rng::Rng;
use muster_proto::sync::Locked as _;
use muster_proto::{Span, Time};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use muster_host::clock::Clock;
use muster_transport::endpoint::SIMULATED_HOST;

/// Forwards datagrams between clients and one target address on this host. Stops when dropped.
#[derive(Debug)]
pub struct UdpProxy {
    address: SocketAddr,
    shared: Arc<Mutex<ProxyState>>,
    thread: Option<JoinHandle<()>>,
}

/// The simulated network conditions. They apply to each direction separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetworkConditions {
    /// Delay of each datagram.
    pub delay: Span,
    /// The maximum random extra delay, which reorders datagrams.
    pub jitter: Span,
    /// The loss rate, in datagrams per thousand.
    pub lost_permille: u32,
    /// The bandwidth limit, if any.
    pub bytes_per_s: Option<u64>,
    /// The maximum queueing delay under the bandwidth limit. Datagrams that would wait longer are
    /// dropped.
    pub queue_time: Span,
    /// The largest IP packet that is forwarded. With `None`, the endpoints use loopback packet
    /// sizes.
    pub mtu: Option<u16>,
    pub connectivity: Connectivity,
}

/// Whether the network is up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connectivity {
    Up,
    Down,
}

impl NetworkConditions {
    /// A perfect network.
    pub const GOOD: NetworkConditions = NetworkConditions {
        delay: Span(0),
        jitter: Span(0),
        lost_permille: 0,
        bytes_per_s: None,
        queue_time: Span::millis(100),
        mtu: None,
        connectivity: Connectivity::Up,
    };
}

/// The proxy's traffic counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficBytes {
    /// Bytes delivered from clients to the target.
    pub up: u64,
    /// Bytes delivered from the target to clients.
    pub down: u64,
    /// Bytes that were not delivered because the queue was full.
    pub dropped: u64,
}

#[derive(Debug)]
struct ProxyState {
    conditions: NetworkConditions,
    passed: TrafficBytes,
    is_closed: bool,
}

impl UdpProxy {
    /// Starts a proxy for `target`, with perfect conditions. The same seed drops the same datagrams.
    ///
    /// # Errors
    /// Fails if the socket or the thread cannot be created.
    pub fn start(target: SocketAddr, seed: u64) -> io::Result<UdpProxy> {
        UdpProxy::start_with(target, seed, NetworkConditions::GOOD)
    }

    /// Starts a proxy with these conditions.
    ///
    /// # Errors
    /// Fails if the socket or the thread cannot be created.
    pub fn start_with(
        target: SocketAddr,
        seed: u64,
        conditions: NetworkConditions,
    ) -> io::Result<UdpProxy> {
        // Endpoints treat `SIMULATED_HOST` as a remote host, so they do not send it the large
        // packets that they use on loopback.
        let host = conditions.mtu.map_or(Ipv4Addr::LOCALHOST, |_| SIMULATED_HOST);
        UdpProxy::start_at(host, target, seed, conditions)
    }

    /// Starts a proxy whose sockets are all bound to the loopback address `host`.
    ///
    /// # Errors
    /// Fails if the socket or the thread cannot be created.
    pub fn start_at(
        host: Ipv4Addr,
        target: SocketAddr,
        seed: u64,
        conditions: NetworkConditions,
    ) -> io::Result<UdpProxy> {
        let client_socket = socket(host)?;
        let address = client_socket.local_addr()?;
        let shared = Arc::new(Mutex::new(ProxyState {
            conditions,
            passed: TrafficBytes::default(),
            is_closed: false,
        }));
        let proxy = ProxyThread {
            client_socket,
            target,
            flows: Vec::new(),
            in_flight: BTreeMap::new(),
            arrival_count: 0,
            host,
            dropped: 0,
            busy_until: [Time(0); 2],
            rng: Rng::new(seed),
            clock: Clock::start(),
        };
        let thread_state = Arc::clone(&shared);
        let thread = thread::Builder::new().name("relay".to_owned());
        let thread = thread.spawn(move || proxy.run(&thread_state))?;
        Ok(UdpProxy { address, shared, thread: Some(thread) })
    }

    /// Returns the address that clients connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Changes the conditions for datagrams that arrive from now on.
    pub fn set(&self, conditions: NetworkConditions) {
        self.shared.locked().conditions = conditions;
    }

    /// Takes the network down in both directions.
    pub fn cut(&self) {
        self.shared.locked().conditions.connectivity = Connectivity::Down;
    }

    /// Brings the network up again.
    pub fn restore(&self) {
        self.shared.locked().conditions.connectivity = Connectivity::Up;
    }

    /// Returns the traffic forwarded and dropped so far.
    pub fn passed(&self) -> TrafficBytes {
        self.shared.locked().passed
    }
}

impl Drop for UdpProxy {
    fn drop(&mut self) {
        self.shared.locked().is_closed = true;
        if let Some(thread) = self.thread.take() {
            // Ignore a panic in the proxy thread, because it has already shown up as lost traffic.
            thread.join().ok();
        }
    }
}

struct ProxyThread {
    client_socket: UdpSocket,
    target: SocketAddr,
    flows: Vec<Flow>,
    /// Delayed datagrams, keyed by delivery time and then by arrival order.
    in_flight: BTreeMap<(Time, u64), InFlight>,
    arrival_count: u64,
    host: Ipv4Addr,
    dropped: u64,
    /// For each direction, when the rate-limited link finishes sending its queued datagrams.
    busy_until: [Time; 2],
    rng: Rng,
    clock: Clock,
}

/// A client, and the socket that forwards its datagrams to the target.
struct Flow {
    client: SocketAddr,
    socket: UdpSocket,
}

struct InFlight {
    flow: usize,
    direction: Direction,
    bytes: Vec<u8>,
}

/// `Up` is from a client to the target, and `Down` is the way back.
#[derive(Clone, Copy)]
enum Direction {
    Up,
    Down,
}

impl ProxyThread {
    fn run(mut self, shared: &Mutex<ProxyState>) {
        let mut buffer = vec![0; 65_536];
        loop {
            let (conditions, is_closed) = {
                let shared = shared.locked();
                (shared.conditions, shared.is_closed)
            };
            if is_closed {
                return;
            }
            self.wait();
            self.receive(&conditions, &mut buffer);
            let passed = self.deliver();
            let mut shared = shared.locked();
            shared.passed.up += passed.up;
            shared.passed.down += passed.down;
            shared.passed.dropped = self.dropped;
        }
    }

    /// Waits for a datagram to arrive or to be due.
    fn wait(&self) {
        let next = self.in_flight.first_key_value();
        let timeout = next
            .map_or(POLL_INTERVAL, |((due, _), _)| due.since(self.clock.now()).min(POLL_INTERVAL));
        let sockets = self.flows.iter().map(|flow| &flow.socket);
        let mut poll_fds: Vec<PollFd<'_>> = sockets
            .chain([&self.client_socket])
            .map(|socket| PollFd::new(socket, PollFlags::IN))
            .collect();
        let limit = Timespec {
            tv_sec: 0,
            // A `Span` counts microseconds.
            tv_nsec: (timeout.0 * 1_000) as i64,
        };
        // `poll` fails only when interrupted, and the caller's loop retries at once.
        poll(&mut poll_fds, Some(&limit)).ok();
    }

    /// Receives a limited number of datagrams from each socket.
    fn receive(&mut self, conditions: &NetworkConditions, buffer: &mut [u8]) {
        for _ in 0..DATAGRAMS_PER_READ_MAX {
            let Ok((length, client)) = self.client_socket.recv_from(buffer) else {
                break;
            };
            if let Some(flow) = self.find_or_create_flow(client) {
                self.schedule(conditions, flow, Direction::Up, &buffer[..length]);
            }
        }
        for flow in 0..self.flows.len() {
            for _ in 0..DATAGRAMS_PER_READ_MAX {
                let Ok(length) = self.flows[flow].socket.recv(buffer) else {
                    break;
                };
                self.schedule(conditions, flow, Direction::Down, &buffer[..length]);
            }
        }
    }

    /// Returns the index of a client's flow, creating the flow if necessary. Returns `None` if no
    /// socket can be created, which drops the datagram.
    fn find_or_create_flow(&mut self, client: SocketAddr) -> Option<usize> {
        if let Some(index) = self.flows.iter().position(|flow| flow.client == client) {
            return Some(index);
        }
        let socket = socket(self.host).ok()?;
        socket.connect(self.target).ok()?;
        self.flows.push(Flow { client, socket });
        Some(self.flows.len() - 1)
    }

    fn schedule(
        &mut self,
        conditions: &NetworkConditions,
        flow: usize,
        direction: Direction,
        bytes: &[u8],
    ) {
        let is_lost = self.rng.below(1_000) < u64::from(conditions.lost_permille);
        let is_too_large =
            conditions.mtu.is_some_and(|mtu| bytes.len() + HEADER_BYTES > mtu.into());
        if is_lost || is_too_large || conditions.connectivity == Connectivity::Down {
            return;
        }
        let now = self.clock.now();
        let mut send_end = now;
        if let Some(bytes_per_s) = conditions.bytes_per_s {
            let busy_until = &mut self.busy_until[direction as usize];
            let send_start = (*busy_until).max(now);
            if send_start.since(now) > conditions.queue_time {
                self.dropped += bytes.len() as u64;
                return;
            }
            send_end = send_start + Span(bytes.len() as u64 * 1_000_000 / bytes_per_s.max(1));
            *busy_until = send_end;
        }
        let due = send_end + conditions.delay + Span(self.rng.below(conditions.jitter.0 + 1));
        self.arrival_count += 1;
        let in_flight = InFlight { flow, direction, bytes: bytes.to_vec() };
        self.in_flight.insert((due, self.arrival_count), in_flight);
    }

    fn deliver(&mut self) -> TrafficBytes {
        let now = self.clock.now();
        let mut passed = TrafficBytes::default();
        while let Some(first) = self.in_flight.first_entry()
            && first.key().0 <= now
        {
            let in_flight = first.remove();
            let Flow { client, socket } = &self.flows[in_flight.flow];
            let bytes = in_flight.bytes.len() as u64;
            // Ignore send errors, which act like packet loss.
            match in_flight.direction {
                Direction::Up => {
                    socket.send(&in_flight.bytes).ok();
                    passed.up += bytes;
                }
                Direction::Down => {
                    self.client_socket.send_to(&in_flight.bytes, client).ok();
                    passed.down += bytes;
                }
            }
        }
        passed
    }
}

/// Creates a non-blocking socket with large buffers.
fn socket(host: Ipv4Addr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((host, 0))?;
    socket.set_nonblocking(true)?;
    rustix::net::sockopt::set_socket_recv_buffer_size(&socket, BUFFER_BYTES)?;
    rustix::net::sockopt::set_socket_send_buffer_size(&socket, BUFFER_BYTES)?;
    Ok(socket)
}

/// The requested socket buffer size, enough for a burst of a full flow-control window.
const BUFFER_BYTES: usize = 4 << 20;
/// The combined size of the IPv4 and UDP headers.
const HEADER_BYTES: usize = 28;
/// The interval (20 ms) at which an idle proxy checks whether it has to stop.
const POLL_INTERVAL: Span = Span(20_000);
/// The maximum number of datagrams to read from one socket before moving on to the next.
const DATAGRAMS_PER_READ_MAX: usize = 64;
