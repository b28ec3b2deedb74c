//! Opens and closes connections between simulated processes, and delivers their frames.
//!
//! A connection has two endpoints: the dialer (index 0) and the listener (index 1). A link is one
//! process's handle for a connection.
//!
//! A direction of a connection is "cut" while a network partition blocks it. An endpoint is
//! "silent" while it receives no packets, and closes after `IDLE_TIMEOUT` of silence.

use muster_proto::machine::{FetchResult, Input, Relation};
use muster_proto::peer::Role;
use muster_proto::wire::{Frame, HEADER_BYTES, Header, allowed};
use muster_proto::{LinkId, Span};

use crate::actor::{ActorId, Observation, Observer, RoleStateMachine};
use crate::network::{
    ConnId, ConnectionSide, EndpointState, IDLE_TIMEOUT, KEEP_ALIVE_INTERVAL, Packet, REDIAL_MAX,
    REDIAL_MIN, Route,
};
use crate::world::link_table::Link;
use crate::world::{Codec, Mutant, ScheduledEvent, World};

/// How an endpoint closes its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloseMode {
    /// Sends no `Closed` packet. If the other end is still open, it times out.
    Silent,
    /// Sends a `Closed` packet to the other end, unless that direction is cut.
    Notify,
}

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    /// Schedules the next attempt to connect to a parent, with exponential back-off. `dial` is the
    /// parent's index in the process's `dialers`.
    pub(super) fn schedule_dial(&mut self, actor: ActorId, dial: usize) {
        let host = &mut self.actors[actor.0];
        let incarnation = host.incarnation;
        let latency_us = host.details.spec.latency_us;
        let Some(process) = &mut host.process else {
            return;
        };
        let backoff = process.dialers[dial].backoff;
        process.dialers[dial].backoff = (backoff + backoff).min(REDIAL_MAX);
        // Add jitter, and one round trip for the handshake.
        let handshake_time = Span(self.rng.below(backoff.0 / 2 + 1) + 2 * latency_us);
        self.event_queue.schedule(
            self.now + backoff + handshake_time,
            ScheduledEvent::Dial { actor, incarnation, dial },
        );
    }

    pub(super) fn dial_parent(&mut self, actor: ActorId, incarnation: u32, dial: usize) {
        let Some(process) = self.process(actor, incarnation) else {
            return;
        };
        let parent = process.dialers[dial].parent;
        let cut = self.network.is_cut(actor, parent) || self.network.is_cut(parent, actor);
        if cut || !self.is_running(parent) {
            return self.schedule_dial(actor, dial);
        }
        let Some(process) = self.process(actor, incarnation) else {
            return;
        };
        process.dialers[dial].backoff = REDIAL_MIN;
        let link = process.links.allocate();
        let actor_spec = &self.actors[actor.0].details.spec;
        let route = Route {
            latency_us: self.latency_us(actor, parent).unwrap_or(actor_spec.latency_us),
            loss_ppm: actor_spec.loss_ppm,
        };
        let conn = self.network.open_connection(actor, link, parent, route);
        self.send_packet(conn, ConnectionSide::Dialer, Packet::Established);
        self.link_established(conn, ConnectionSide::Dialer, link);
    }

    fn link_established(&mut self, conn: ConnId, side: ConnectionSide, link: LinkId) {
        let Some(connection) = self.network.get(conn) else {
            return;
        };
        let actor = connection.endpoints[side as usize].actor;
        let peer = connection.endpoints[side.other() as usize].actor;
        let Some(process) = &mut self.actors[actor.0].process else {
            return;
        };
        let link_state =
            Link { conn, side, peer, is_sending_inventory: side == ConnectionSide::Dialer };
        process.links.insert(link, link_state);
        // Account for the CPU time of one more link's keep-alives, and of the handshake.
        self.update_keep_alive_load(actor, 1.0);
        self.charge(actor, |costs| costs.handshake);
        let identity = self.actors[peer.0].details.spec.peer.clone();
        let relation = match (side, identity.role) {
            (ConnectionSide::Dialer, _) => Relation::Parent,
            (ConnectionSide::Listener, Role::User | Role::Submitter | Role::Observer) => {
                Relation::User
            }
            (
                ConnectionSide::Listener,
                Role::Master | Role::Foreman | Role::Worker | Role::Catalog,
            ) => Relation::Child,
        };
        self.observe(&Observation::LinkUp { actor, peer });
        let peer = identity;
        self.handle_input(actor, Input::LinkUp { link, peer, relation });
    }

    pub(super) fn send_packet(&mut self, conn: ConnId, from: ConnectionSide, packet: Packet) {
        let Some(connection) = self.network.get(conn) else {
            return;
        };
        let route = connection.route;
        let sender = connection.endpoints[from as usize].actor;
        let now = self.now;
        let receiver = connection.endpoints[from.other() as usize].actor;
        self.charge(sender, |costs| costs.message);
        // A busy process sends a frame only when its CPU has caught up with the earlier work.
        let cpu_delay = self.actors[sender.0]
            .processor
            .as_ref()
            .map_or(Span::ZERO, |processor| processor.busy_until.since(now));
        let delay = cpu_delay
            + self.queue_delay(sender, receiver)
            + self.network.packet_delay(route, &mut self.rng);
        if let Some(connection) = self.network.get(conn) {
            connection.directions[from as usize].send(packet, now, delay);
        }
        self.schedule_arrivals(conn);
    }

    /// Schedules the arrival of the first packet of each direction that is not cut.
    pub(super) fn schedule_arrivals(&mut self, conn: ConnId) {
        for from in [ConnectionSide::Dialer, ConnectionSide::Listener] {
            let Some(connection) = self.network.get(conn) else {
                return;
            };
            let sender = connection.endpoints[from as usize].actor;
            let receiver = connection.endpoints[from.other() as usize].actor;
            let direction = &mut connection.directions[from as usize];
            let Some((at, _)) = direction.packets.front() else {
                continue;
            };
            let at = *at;
            if direction.is_arrival_scheduled || self.network.is_cut(sender, receiver) {
                continue;
            }
            if let Some(connection) = self.network.get(conn) {
                connection.directions[from as usize].is_arrival_scheduled = true;
            }
            self.event_queue
                .schedule(at.max(self.now), ScheduledEvent::PacketArrived { conn, from });
        }
    }

    pub(super) fn packet_arrived(&mut self, conn: ConnId, from: ConnectionSide) {
        let Some(connection) = self.network.get(conn) else {
            return;
        };
        connection.directions[from as usize].is_arrival_scheduled = false;
        let sender = connection.endpoints[from as usize].actor;
        let receiver = connection.endpoints[from.other() as usize].actor;
        let state = connection.endpoints[from.other() as usize].state;
        if state == EndpointState::Closed {
            connection.directions[from as usize].packets.truncate(0);
            return;
        }
        if self.network.is_cut(sender, receiver) {
            return;
        }
        let packet = self
            .network
            .get(conn)
            .and_then(|connection| connection.directions[from as usize].packets.pop_front());
        self.schedule_arrivals(conn);
        match (packet, state) {
            (Some((_, Packet::Established)), EndpointState::Opening) => {
                self.accept_connection(conn)
            }
            (Some((_, Packet::EncodedFrame(bytes))), EndpointState::Open(link)) => {
                let frame = self.decode_frame(&bytes);
                self.deliver_frame(sender, receiver, link, frame, bytes.len());
            }
            (Some((_, Packet::PlainFrame(frame, bytes))), EndpointState::Open(link)) => {
                self.deliver_frame(sender, receiver, link, *frame, bytes)
            }
            (Some((_, Packet::Closed)), _) => {
                self.close_endpoint(conn, from.other(), CloseMode::Silent)
            }
            (
                Some(_) | None,
                EndpointState::Opening | EndpointState::Open(_) | EndpointState::Closed,
            ) => {}
        }
    }

    /// Establishes the connection at the listener, after closing older connections from the same
    /// peer.
    fn accept_connection(&mut self, conn: ConnId) {
        let Some(connection) = self.network.get(conn) else {
            return;
        };
        let dialer = connection.endpoints[0].actor;
        let listener = connection.endpoints[1].actor;
        if !self.admit_name(conn, dialer, listener) {
            return;
        }
        for older in self.network.connections_between(dialer, listener) {
            if older < conn {
                self.close_endpoint(older, ConnectionSide::Listener, CloseMode::Notify);
            }
        }
        let Some(process) = &mut self.actors[listener.0].process else {
            return;
        };
        let link = process.links.allocate();
        if let Some(connection) = self.network.get(conn) {
            connection.endpoints[1].state = EndpointState::Open(link);
        }
        self.link_established(conn, ConnectionSide::Listener, link);
    }

    /// Returns the length of a frame on the wire.
    pub(super) fn frame_bytes(&mut self, frame: &Frame) -> usize {
        self.frame_buffer.clear();
        frame.encode(&mut self.frame_buffer);
        self.frame_buffer.len()
    }

    /// Wraps a frame in a packet, encoding it if the codec is enabled.
    pub(super) fn encode_packet(&self, frame: Frame, bytes: usize) -> Packet {
        match self.config.codec {
            Codec::Off => Packet::PlainFrame(Box::new(frame), bytes),
            Codec::On => {
                let mut bytes = Vec::new();
                frame.encode(&mut bytes);
                Packet::EncodedFrame(bytes)
            }
        }
    }

    fn decode_frame(&self, bytes: &[u8]) -> Frame {
        let (header, payload) = bytes.split_at(HEADER_BYTES);
        let header = header.try_into().expect("the slice was split at the header's length");
        let header = Header::read(header).expect("state machines send valid frames");
        Frame::decode(header, payload).expect("state machines send valid frames")
    }

    fn deliver_frame(
        &mut self,
        from: ActorId,
        to: ActorId,
        link: LinkId,
        frame: Frame,
        bytes: usize,
    ) {
        let role = self.actors[from.0].role;
        if !allowed(role, frame.kind()) {
            self.report_violation("roles", format!("a {role} sent {:?}", frame.kind()));
        }
        let duplicate_permille = self.config.duplicate_permille;
        let is_duplicated = duplicate_permille > 0 && self.rng.permille(duplicate_permille);
        if is_duplicated {
            self.receive_frame(from, to, link, frame.clone(), bytes);
        }
        self.receive_frame(from, to, link, frame, bytes);
    }

    fn receive_frame(
        &mut self,
        from: ActorId,
        to: ActorId,
        link: LinkId,
        frame: Frame,
        bytes: usize,
    ) {
        self.observe(&Observation::FrameReceived { from, to, frame: &frame, bytes });
        if self.config.codec == Codec::On {
            self.stale_frames.frame_received(from, to, &frame);
        }
        self.store_inputs(to, &frame);
        if self.config.cache_disk_bytes.is_some() {
            self.grow_disk(to, &frame);
        }
        self.charge_frame(to, &frame);
        // A mutant may change or drop the frame.
        if let Some(frame) = self.mutate_frame(to, link, frame) {
            self.handle_input(to, Input::Frame { link, frame });
        }
    }

    /// Closes one end of a connection, and notifies that end's process if it is up.
    pub(super) fn close_endpoint(&mut self, conn: ConnId, side: ConnectionSide, mode: CloseMode) {
        let Some(connection) = self.network.get(conn) else {
            return;
        };
        let actor = connection.endpoints[side as usize].actor;
        let peer = connection.endpoints[side.other() as usize].actor;
        let state = std::mem::replace(
            &mut connection.endpoints[side as usize].state,
            EndpointState::Closed,
        );
        if state == EndpointState::Closed {
            return;
        }
        self.network.endpoint_closed(actor, conn);
        let cut = self.network.is_cut(actor, peer);
        let mut rng = self.rng.fork(u64::from(conn.0));
        if let Some(connection) = self.network.get(conn) {
            connection.directions[side as usize].drop_undelivered(cut, &mut rng);
        }
        if mode == CloseMode::Notify && !cut {
            self.send_packet(conn, side, Packet::Closed);
        }
        self.update_endpoint_silence(conn, side.other());
        self.network.remove_closed(conn);
        if let EndpointState::Open(link) = state {
            self.link_lost(actor, peer, link);
        }
    }

    fn link_lost(&mut self, actor: ActorId, peer: ActorId, link: LinkId) {
        let Some(process) = &mut self.actors[actor.0].process else {
            return;
        };
        // Fail the link's fetches first, because no input may refer to a link after its `LinkDown`.
        let lost_fetches: Vec<u64> = process
            .fetches
            .iter()
            .filter(|(_, fetch)| fetch.link == link)
            .map(|(id, _)| *id)
            .collect();
        for fetch in lost_fetches {
            self.finish_fetch(actor, fetch, FetchResult::Failed);
        }
        let Some(process) = &mut self.actors[actor.0].process else {
            return;
        };
        process.links.remove(link);
        process.fetches.retain(|_, fetch| fetch.link != link);
        let dial = process.dialers.iter().position(|dial| dial.parent == peer);
        self.update_keep_alive_load(actor, -1.0);
        self.link_about_to_drop(actor);
        self.observe(&Observation::LinkDown { actor, peer });
        self.handle_input(actor, Input::LinkDown { link });
        if let Some(dial) = dial {
            self.schedule_dial(actor, dial);
        }
    }

    /// Recomputes which ends of an actor's connections receive no packets, and starts their idle
    /// timers.
    pub(super) fn update_silence(&mut self, actor: ActorId) {
        for (conn, side) in self.network.connections_of(actor) {
            self.update_endpoint_silence(conn, side);
            self.update_endpoint_silence(conn, side.other());
        }
    }

    fn update_endpoint_silence(&mut self, conn: ConnId, side: ConnectionSide) {
        let Some(connection) = self.network.get(conn) else {
            return;
        };
        let end = &connection.endpoints[side as usize];
        let other = &connection.endpoints[side.other() as usize];
        if end.state == EndpointState::Closed {
            return;
        }
        let actor = end.actor;
        let peer = other.actor;
        let peer_closed = other.state == EndpointState::Closed;
        let was_silent = end.is_silent;
        let stopped =
            |host: ActorId| self.actors[host.0].process.is_none() || self.actors[host.0].is_paused;
        let is_now_silent =
            peer_closed || stopped(actor) || stopped(peer) || self.network.is_cut(peer, actor);
        if is_now_silent == was_silent {
            return;
        }
        let Some(connection) = self.network.get(conn) else {
            return;
        };
        let end = &mut connection.endpoints[side as usize];
        end.is_silent = is_now_silent;
        // Each idle timer carries the generation in which it was started. Incrementing the
        // generation therefore cancels earlier timers.
        end.silence_generation += 1;
        let generation = end.silence_generation;
        if is_now_silent {
            // Keep-alive packets are not simulated, so draw how long ago the last one arrived.
            let since_last_packet = Span(self.rng.below(KEEP_ALIVE_INTERVAL.0));
            let at = self.now + (IDLE_TIMEOUT - since_last_packet);
            self.event_queue
                .schedule(at, ScheduledEvent::IdleTimeout { conn, side, silence_no: generation });
        }
    }

    pub(super) fn idle_timeout(&mut self, conn: ConnId, side: ConnectionSide, generation: u32) {
        let Some(connection) = self.network.get(conn) else {
            return;
        };
        let end = &connection.endpoints[side as usize];
        if end.is_silent
            && end.silence_generation == generation
            && !self.has_mutant(Mutant::NeverIdle)
        {
            self.close_endpoint(conn, side, CloseMode::Silent);
        }
    }
}
