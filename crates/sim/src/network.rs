//! Simulated connections between actors: packets in flight, idle timeouts and one-way partitions
//! (cuts).
//!
//! A connection behaves like QUIC over an unreliable network. Frames of one direction arrive in
//! order. A lost packet shows as delay. A cut holds frames back until it heals or the connection
//! ends. Each end closes the connection when it has received nothing for [`IDLE_TIMEOUT`], so the
//! two ends learn of a failure at different times.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::wire::Frame;
use muster_proto::{LinkId, Span, Time};
use muster_sched::SmallMap;

use crate::actor::ActorId;
use muster_proto::rng::Rng;

/// An endpoint that receives nothing for this long closes its connection. Matches the real daemons.
pub const IDLE_TIMEOUT: Span = Span::secs(12);
/// The real daemons' keep-alive interval. When a link fails, an endpoint's last received packet may
/// already be this old.
pub const KEEP_ALIVE_INTERVAL: Span = Span::secs(2);
/// The initial delay before reconnecting to a parent. It doubles after each failure.
pub const REDIAL_MIN: Span = Span::millis(100);
/// The maximum delay before reconnecting to a parent.
pub const REDIAL_MAX: Span = Span::secs(2);

/// The side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionSide {
    /// The end that dialled.
    Dialer = 0,
    /// The end that was dialled.
    Listener = 1,
}

impl ConnectionSide {
    /// Returns the other side.
    pub fn other(self) -> ConnectionSide {
        match self {
            ConnectionSide::Dialer => ConnectionSide::Listener,
            ConnectionSide::Listener => ConnectionSide::Dialer,
        }
    }
}

/// Identifies a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnId(pub u32);

#[derive(Debug)]
pub struct Connection {
    pub route: Route,
    /// Both endpoints, indexed by [`ConnectionSide`].
    pub endpoints: [Endpoint; 2],
    /// The packets sent from each end.
    pub directions: [Direction; 2],
}

/// The latency and loss between two hosts.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// One-way latency in microseconds.
    pub latency_us: u64,
    /// Packet loss in parts per million, in addition to `Network::loss_permille`.
    pub loss_ppm: u64,
}

/// One end of a connection.
#[derive(Debug)]
pub struct Endpoint {
    pub actor: ActorId,
    /// The state of the connection as seen from this end.
    pub state: EndpointState,
    /// Incremented whenever `is_silent` changes, to identify outdated idle timeouts.
    pub silence_generation: u32,
    /// Whether this end currently receives no packets.
    pub is_silent: bool,
}

/// The state of a connection as seen from one end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointState {
    /// Established at the other end only.
    Opening,
    /// Established, and known to the state machine under this link ID.
    Open(LinkId),
    /// Closed at this end.
    Closed,
}

/// One direction of a connection.
#[derive(Debug, Default)]
pub struct Direction {
    /// Packets in flight, each with its earliest arrival time. Usually there is only one.
    pub packets: ShortQueue<(Time, Packet)>,
    /// Whether the arrival of the first packet is scheduled.
    pub is_arrival_scheduled: bool,
    last_arrival: Time,
}

/// A queue that stores its first element inline, which saves a memory access while the queue is
/// short.
#[derive(Debug)]
pub struct ShortQueue<T> {
    head: Option<T>,
    /// The elements after the first. Empty if `head` is `None`.
    others: VecDeque<T>,
}

impl<T> ShortQueue<T> {
    pub fn front(&self) -> Option<&T> {
        self.head.as_ref()
    }

    fn len(&self) -> usize {
        usize::from(self.head.is_some()) + self.others.len()
    }

    pub fn push_back(&mut self, value: T) {
        match self.head {
            Some(_) => self.others.push_back(value),
            None => self.head = Some(value),
        }
    }

    pub fn pop_front(&mut self) -> Option<T> {
        let next = self.others.pop_front();
        std::mem::replace(&mut self.head, next)
    }

    /// Keeps the first `len` elements.
    pub fn truncate(&mut self, len: usize) {
        self.others.truncate(len.saturating_sub(1));
        if len == 0 {
            self.head = None;
        }
    }
}

impl<T> Default for ShortQueue<T> {
    fn default() -> Self {
        Self { head: None, others: VecDeque::new() }
    }
}

/// A packet of a connection.
#[derive(Debug)]
pub enum Packet {
    /// The end of the handshake: the connection is established at the listener.
    Established,
    /// A frame, encoded.
    EncodedFrame(Vec<u8>),
    /// A frame that is not encoded, and its length on the wire.
    PlainFrame(Box<Frame>, usize),
    /// The sender has closed the connection.
    Closed,
}

impl Direction {
    /// Sends `packet`; it arrives after all packets before it.
    pub fn send(&mut self, packet: Packet, now: Time, delay: Span) {
        let at = (now + delay).max(self.last_arrival);
        self.last_arrival = at;
        self.packets.push_back((at, packet));
    }

    /// Drops the undelivered packets of a dead sender. If the direction is not cut, a random prefix
    /// still arrives.
    pub fn drop_undelivered(&mut self, is_cut: bool, rng: &mut Rng) {
        let len = if is_cut { 0 } else { rng.below(self.packets.len() as u64 + 1) as usize };
        self.packets.truncate(len);
    }
}

/// All connections and cuts.
#[derive(Debug, Default)]
pub struct Network {
    /// The connections, indexed by `ConnId`. IDs are not reused; a closed connection leaves `None`.
    connections: Vec<Option<Connection>>,
    /// The connections that each actor has open.
    by_actor: Vec<SmallMap<ConnId, ()>>,
    /// The open connections by dialer and listener.
    by_pair: BTreeMap<(ActorId, ActorId), Vec<ConnId>>,
    /// The directions in which no packets pass, as `(sender, receiver)`.
    cuts: BTreeSet<(ActorId, ActorId)>,
    /// Packets that are lost and sent again, per thousand.
    pub loss_permille: u64,
    /// The maximum jitter, in percent of the latency.
    pub jitter_percent: u64,
}

impl Network {
    /// Creates a network without connections or cuts.
    pub fn new(loss_permille: u64, jitter_percent: u64) -> Self {
        Self { loss_permille, jitter_percent, ..Self::default() }
    }

    /// Opens a connection that is already established for its dialer.
    pub fn open_connection(
        &mut self,
        dialer: ActorId,
        link: LinkId,
        listener: ActorId,
        route: Route,
    ) -> ConnId {
        let id = ConnId(self.connections.len() as u32);
        let end = |actor, state| Endpoint { actor, state, silence_generation: 0, is_silent: false };
        let endpoints =
            [end(dialer, EndpointState::Open(link)), end(listener, EndpointState::Opening)];
        let directions = [Direction::default(), Direction::default()];
        self.connections.push(Some(Connection { route, endpoints, directions }));
        for actor in [dialer, listener] {
            if self.by_actor.len() <= actor.0 {
                self.by_actor.resize_with(actor.0 + 1, SmallMap::new);
            }
            self.by_actor[actor.0].insert(id, ());
        }
        self.by_pair.entry((dialer, listener)).or_default().push(id);
        id
    }

    /// Returns a connection unless both ends have closed it.
    pub fn get(&mut self, id: ConnId) -> Option<&mut Connection> {
        self.connections.get_mut(id.0 as usize)?.as_mut()
    }

    /// Records that an actor has closed its end.
    pub fn endpoint_closed(&mut self, actor: ActorId, id: ConnId) {
        if let Some(open_ids) = self.by_actor.get_mut(actor.0) {
            open_ids.remove(id);
        }
    }

    /// Removes a connection that both ends have closed.
    pub fn remove_closed(&mut self, id: ConnId) {
        if let Some(slot) = self.connections.get_mut(id.0 as usize) {
            let is_closed = |connection: &Connection| {
                let ends = &connection.endpoints;
                ends.iter().all(|end| end.state == EndpointState::Closed)
            };
            let Some(closed) = slot.take_if(|connection| is_closed(connection)) else {
                return;
            };
            let pair = (closed.endpoints[0].actor, closed.endpoints[1].actor);
            if let Some(ids) = self.by_pair.get_mut(&pair) {
                ids.retain(|other| *other != id);
                if ids.is_empty() {
                    self.by_pair.remove(&pair);
                }
            }
        }
    }

    /// Returns the open connections of `actor` and its side of each.
    pub fn connections_of(&self, actor: ActorId) -> Vec<(ConnId, ConnectionSide)> {
        let open_ids = self.by_actor.get(actor.0).into_iter().flat_map(SmallMap::keys);
        open_ids
            .filter_map(|id| {
                let ends = &self.connections.get(id.0 as usize)?.as_ref()?.endpoints;
                let side = [ConnectionSide::Dialer, ConnectionSide::Listener]
                    .into_iter()
                    .find(|side| ends[*side as usize].actor == actor)?;
                Some((id, side))
            })
            .collect()
    }

    /// Returns the connections between two actors that at least one of them has open.
    pub fn connections_between(&self, a: ActorId, b: ActorId) -> Vec<ConnId> {
        let both = [self.by_pair.get(&(a, b)), self.by_pair.get(&(b, a))];
        both.into_iter().flatten().flatten().copied().collect()
    }

    /// Cuts or heals one direction.
    pub fn set_partition(&mut self, from: ActorId, to: ActorId, state: PartitionState) {
        match state {
            PartitionState::Cut => self.cuts.insert((from, to)),
            PartitionState::Healed => self.cuts.remove(&(from, to)),
        };
    }

    /// Returns whether a direction is cut.
    pub fn is_cut(&self, from: ActorId, to: ActorId) -> bool {
        self.cuts.contains(&(from, to))
    }

    /// Returns every cut direction.
    pub fn cuts(&self) -> Vec<(ActorId, ActorId)> {
        self.cuts.iter().copied().collect()
    }

    /// Draws the delay of a packet: latency, jitter, and a retransmission timeout for each loss.
    pub fn packet_delay(&self, route: Route, rng: &mut Rng) -> Span {
        let latency_us = route.latency_us;
        let mut delay = latency_us + rng.below(latency_us * self.jitter_percent / 100 + 1);
        let mut retransmit_us = 3 * latency_us + 1_000;
        let loss_ppm = route.loss_ppm + 1_000 * self.loss_permille;
        // The timeout doubles after each loss. Stop well before the delay reaches the idle timeout.
        while loss_ppm > 0 && rng.below(1_000_000) < loss_ppm && retransmit_us < IDLE_TIMEOUT.0 / 4
        {
            delay += retransmit_us;
            retransmit_us *= 2;
        }
        Span(delay)
    }
}

/// Whether a direction is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionState {
    /// No packets pass.
    Cut,
    /// All packets pass.
    Healed,
}
