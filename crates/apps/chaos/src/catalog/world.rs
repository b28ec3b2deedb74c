//! Simulates the production catalog replicas with disks that lose unsynced records, links that
//! drop, duplicate and delay messages, one-way partitions, and pauses.
//!
//! The simulation checks that each Raft term has at most one leader, and that replicas have the
//! same state at the same log position.
//!
//! Branches on `self.mutant` inject deliberate bugs, to verify that the tests detect them. Plain
//! `u64` times are in microseconds.

use std::collections::{BTreeMap, BTreeSet};

use muster_catalog::{
    CatalogRecord, CatalogReplica, Config, HaltReason, IncomingRequest, InitialRole, NewStorage,
    ReplicaInput, ReplicaOutput, RequestId,
};
use muster_proto::catalog::raft::{Entry, Membership, Message, MessageBody};
use muster_proto::catalog::{Freshness, Member, NodeId, Response};
use muster_proto::machine::{Gate, Machine as _, Record as _};
use muster_proto::wire::CatalogOperation;
use muster_proto::{Lsn, Peer, Role, Span, Time};

use super::conditions::{CatalogMutant, Conditions};
use super::event::CatalogEvent;
use super::geography::Geography;
use muster_proto::rng::Rng;

/// A host with its replica and its disk.
pub struct ReplicaHost {
    /// The replica, if its process is up.
    pub replica: Option<CatalogReplica>,
    /// The node ID of the host's storage. A wiped disk gets a new ID.
    pub node_id: NodeId,
    pub identity: Peer,
    /// A counter that increases whenever the host's process starts or is killed. Events carry this
    /// number, so that events meant for an earlier process are ignored.
    pub boot: u64,
    /// The virtual time at which the host's pause ends, in microseconds.
    pub paused_until: u64,
    /// Whether the host bootstraps the catalog instead of joining it.
    pub is_founder: bool,
    /// The encoded journal records, including records that are not synced yet.
    records: Vec<Vec<u8>>,
    /// The sequence number of `records[0]`.
    first_record: u64,
    last_durable_record: u64,
    is_syncing: bool,
    is_rewriting: bool,
    /// Messages that are held back until a record is durable, as `(record, receiver, message)`.
    held_messages: Vec<(Lsn, NodeId, Message)>,
    tick_at: Option<u64>,
    linked_hosts: BTreeSet<usize>,
}

impl ReplicaHost {
    /// Returns the number of the last record in the host's journal.
    pub fn last_record(&self) -> u64 {
        self.first_record + self.records.len() as u64 - 1
    }
}

/// The simulated world.
pub struct CatalogWorld {
    /// The virtual time in microseconds.
    pub now: u64,
    pub rng: Rng,
    pub hosts: Vec<ReplicaHost>,
    /// The deliberately injected bug, if any.
    pub mutant: CatalogMutant,
    pub conditions: Conditions,
    pub geography: Geography,
    /// The number of log entries after which a replica takes a snapshot.
    pub compact_entries: u64,
    /// When each one-way partition heals, by `(sender, receiver)`.
    pub partitioned_until: BTreeMap<(usize, usize), u64>,
    /// A description of the invariant that was violated, if any.
    pub violation: Option<String>,
    /// Responses to clients.
    pub responses: Vec<(RequestId, Response)>,
    /// Clients whose next action is due.
    pub due_clients: Vec<u64>,
    /// The number of events processed. Serves as a logical clock that orders clients' calls.
    pub event_count: u64,
    /// Scheduled events by `(time, sequence number)`.
    events: BTreeMap<(u64, u64), CatalogEvent>,
    last_sequence_number: u64,
    /// The latest scheduled arrival time for each `(sender, receiver)`, to keep messages in order.
    last_arrival: BTreeMap<(usize, usize), u64>,
    leader_of_term: BTreeMap<u64, NodeId>,
    /// The first state hash that any replica reported at each log index.
    hash_after_entry: BTreeMap<u64, u64>,
    initial_membership: Membership,
    seed: u64,
}

impl CatalogWorld {
    /// Creates the hosts. The first bootstraps a catalog, and the others wait to be added.
    pub fn new(seed: u64, hosts: usize, mutant: CatalogMutant, conditions: Conditions) -> Self {
        let mut world = Self {
            now: 1_000,
            rng: Rng::new(seed),
            hosts: Vec::new(),
            mutant,
            conditions,
            geography: Geography::default(),
            compact_entries: 1_000_000,
            partitioned_until: BTreeMap::new(),
            violation: None,
            responses: Vec::new(),
            due_clients: Vec::new(),
            event_count: 0,
            events: BTreeMap::new(),
            last_sequence_number: 0,
            last_arrival: BTreeMap::new(),
            leader_of_term: BTreeMap::new(),
            hash_after_entry: BTreeMap::new(),
            initial_membership: Membership::default(),
            seed,
        };
        for host_index in 0..hosts {
            let node_id = NodeId(world.rng.next() | 1);
            world.hosts.push(ReplicaHost {
                replica: None,
                node_id,
                identity: identity(Role::Catalog, &format!("c{host_index}")),
                boot: 0,
                paused_until: 0,
                is_founder: host_index == 0,
                records: Vec::new(),
                first_record: 1,
                last_durable_record: 0,
                is_syncing: false,
                is_rewriting: false,
                held_messages: Vec::new(),
                tick_at: None,
                linked_hosts: BTreeSet::new(),
            });
        }
        world.initial_membership.voters = vec![world.hosts[0].node_id];
        world
    }

    /// Starts every process.
    pub fn start_all(&mut self) {
        (0..self.hosts.len()).for_each(|host| self.start_process(host));
    }

    pub fn schedule(&mut self, at: u64, event: CatalogEvent) {
        self.last_sequence_number += 1;
        self.events.insert((at.max(self.now), self.last_sequence_number), event);
    }

    /// Returns a new unique sequence number.
    pub fn next_number(&mut self) -> u64 {
        self.last_sequence_number += 1;
        self.last_sequence_number
    }

    /// Returns the membership entry for a host.
    pub fn member_of(&self, host: usize) -> Member {
        Member {
            node: self.hosts[host].node_id,
            peer: self.hosts[host].identity.clone(),
            addresses: vec![format!("c{host}:7000")],
        }
    }

    /// Returns the leader of the newest term.
    pub fn current_leader(&self) -> Option<usize> {
        let leader_term = |host: &usize| {
            let node = self.hosts[*host].replica.as_ref().filter(|node| node.is_leader())?;
            Some((node.status().term, *host))
        };
        (0..self.hosts.len()).filter_map(|host| leader_term(&host)).max().map(|(_, host)| host)
    }

    /// Returns the membership that a host would know after a restart from its durable records.
    pub fn durable_membership(&self, host_index: usize) -> Option<Membership> {
        let host = &self.hosts[host_index];
        let kept_count = (host.last_durable_record + 1 - host.first_record) as usize;
        let records = host.records[..kept_count]
            .iter()
            .map(|bytes| CatalogRecord::decode(bytes).expect("journal records decode"));
        let config =
            Config { last_lsn: Lsn(host.last_durable_record), ..self.config(host_index, 0) };
        let mut node =
            CatalogReplica::new(Time(self.now), config, records.collect::<Vec<_>>()).ok()?;
        node.handle(Time(self.now), ReplicaInput::Tick, &mut Vec::new());
        Some(node.membership().clone())
    }

    fn config(&self, host_index: usize, process_run: u64) -> Config {
        let host = &self.hosts[host_index];
        let role = if host.is_founder {
            let addresses = vec![format!("c{host_index}:7000")];
            InitialRole::Founder { addresses }
        } else {
            InitialRole::Joiner
        };
        Config {
            new_storage: NewStorage { node: host.node_id, role },
            peer: host.identity.clone(),
            seed: self.seed,
            process_run,
            last_lsn: Lsn(host.last_record()),
            compact_entries: self.compact_entries,
        }
    }

    /// Returns the entries in a host's journal.
    pub fn entries(&self, host_index: usize) -> Vec<Entry> {
        let records = self.hosts[host_index].records.iter();
        let decoded =
            records.map(|bytes| CatalogRecord::decode(bytes).expect("journal records decode"));
        let entries = decoded.map(|record| match record {
            CatalogRecord::LogUpdated(update) => update.entries,
            CatalogRecord::Created(..) => Vec::new(),
        });
        entries.flatten().collect()
    }

    /// Returns the host whose storage has this node ID.
    pub fn host_of(&self, id: NodeId) -> Option<usize> {
        self.hosts.iter().position(|host| host.node_id == id)
    }

    /// Processes events until a client needs attention or an invariant is violated. Returns `false`
    /// if `until` is reached first.
    pub fn run_until_due(&mut self, until: u64) -> bool {
        while self.responses.is_empty() && self.due_clients.is_empty() && self.violation.is_none() {
            let Some(((at, _), _)) =
                self.events.first_key_value().filter(|((at, _), _)| *at <= until)
            else {
                self.now = self.now.max(until);
                return false;
            };
            self.now = self.now.max(*at);
            let (_, event) = self.events.pop_first().expect("the event queue is not empty");
            self.process_event(event);
        }
        true
    }

    fn process_event(&mut self, event: CatalogEvent) {
        self.event_count += 1;
        if let Some(host) = event.receiving_host()
            && self.hosts[host].paused_until > self.now
        {
            let until = self.hosts[host].paused_until;
            return self.schedule(until, event);
        }
        match event {
            CatalogEvent::Tick { host, boot, planned_at } => {
                // Ignore this tick if the process has restarted, or if the tick was rescheduled.
                if self.hosts[host].boot == boot && self.hosts[host].tick_at == Some(planned_at) {
                    self.hosts[host].tick_at = None;
                    self.handle_input(host, ReplicaInput::Tick);
                }
            }
            CatalogEvent::Deliver { host, boot, from, message } => {
                if self.hosts[host].boot == boot {
                    self.handle_input(host, ReplicaInput::Message { from, message });
                }
            }
            CatalogEvent::Synced { host, boot, lsn } => self.sync_done(host, boot, lsn),
            CatalogEvent::RewriteJournal { host, boot } => self.rewrite_journal(host, boot),
            CatalogEvent::LinkUp { host, boot, other, other_boot } => {
                self.link_up(host, boot, other, other_boot)
            }
            CatalogEvent::LinkDown { host, boot, other, other_boot, other_host } => {
                if self.hosts[host].boot == boot
                    // The kill added 1 to `boot`. More than 1 means that the other host is back.
                    && self.hosts[other_host].boot == other_boot + 1
                    && self.hosts[host].linked_hosts.remove(&other_host)
                {
                    self.handle_input(host, ReplicaInput::LinkDown { node: other });
                }
            }
            CatalogEvent::Restart { host } => {
                if self.hosts[host].replica.is_none() {
                    self.start_process(host);
                }
            }
            CatalogEvent::Request { host, request } => {
                let request = self.mutate_request(host, request);
                self.handle_input(host, ReplicaInput::Request(request));
            }
            CatalogEvent::Respond { request, response } => self.responses.push((request, response)),
            CatalogEvent::Wake { client } => self.due_clients.push(client),
        }
    }

    /// Applies the `LeaseRead` bug, if enabled, by downgrading a leader's reads to stale reads.
    fn mutate_request(&self, host: usize, mut request: IncomingRequest) -> IncomingRequest {
        let is_leader = self.hosts[host].replica.as_ref().is_some_and(CatalogReplica::is_leader);
        if self.mutant == CatalogMutant::LeaseRead
            && is_leader
            && let CatalogOperation::Query(_, freshness) = &mut request.operation
        {
            *freshness = Freshness::Stale;
        }
        request
    }

    /// Starts a process from its disk.
    pub fn start_process(&mut self, host_index: usize) {
        let process_run = self.rng.next();
        let config = self.config(host_index, process_run);
        let host = &mut self.hosts[host_index];
        host.boot += 1;
        let records: Vec<CatalogRecord> = host
            .records
            .iter()
            .map(|bytes| CatalogRecord::decode(bytes).expect("journal records decode"))
            .collect();
        // A real journal syncs the records that it reads at startup, so they are all durable.
        host.last_durable_record = host.last_record();
        match CatalogReplica::new(Time(self.now), config, records) {
            Ok(node) => host.replica = Some(node),
            Err(reason) => {
                self.violation = Some(format!("host {host_index} does not start: {reason}"))
            }
        }
        self.schedule_tick(host_index);
        let boot = self.hosts[host_index].boot;
        for other in (0..self.hosts.len()).filter(|other| *other != host_index) {
            if self.hosts[other].replica.is_some() {
                let at = self.now + self.rng.between(1, 40) * 1_000;
                let other_boot = self.hosts[other].boot;
                self.schedule(
                    at,
                    CatalogEvent::LinkUp { host: host_index, boot, other, other_boot },
                );
                self.schedule(
                    at,
                    CatalogEvent::LinkUp {
                        host: other,
                        boot: other_boot,
                        other: host_index,
                        other_boot: boot,
                    },
                );
            }
        }
    }

    fn link_up(&mut self, host: usize, boot: u64, other: usize, other_boot: u64) {
        let are_boots_current =
            (self.hosts[host].boot, self.hosts[other].boot) == (boot, other_boot);
        if !are_boots_current || self.hosts[other].replica.is_none() {
            return;
        }
        let node = self.hosts[other].node_id;
        let peer = self.hosts[other].identity.clone();
        // If `other` restarted before its old link was reported as down, report that first.
        if !self.hosts[host].linked_hosts.insert(other) {
            self.handle_input(host, ReplicaInput::LinkDown { node });
        }
        self.handle_input(host, ReplicaInput::LinkUp { node, peer });
        let measured = ReplicaInput::LinkMeasured {
            node,
            round_trip: Span(2 * self.geography.delay_us(host, other)),
        };
        // A replica forwards requests only over a measured link.
        if self.geography.forwards_requests {
            self.handle_input(host, measured);
        }
    }

    /// Kills a process; unsynced records may be lost.
    pub fn kill_process(&mut self, host_index: usize, downtime_us: u64) {
        if self.hosts[host_index].replica.is_none() {
            return;
        }
        let unsynced_count =
            self.hosts[host_index].last_record() - self.hosts[host_index].last_durable_record;
        let surviving_unsynced =
            if unsynced_count > 0 { self.rng.below(unsynced_count + 1) } else { 0 };
        let host = &mut self.hosts[host_index];
        let kept_count =
            (host.last_durable_record + surviving_unsynced + 1 - host.first_record) as usize;
        host.records.truncate(kept_count);
        host.replica = None;
        let id = host.node_id;
        let boot = host.boot;
        host.boot += 1;
        (host.is_syncing, host.is_rewriting, host.tick_at) = (false, false, None);
        host.held_messages.clear();
        host.linked_hosts.clear();
        // The survivors notice within 1.5 s. In their events, the killed host is the `other` one.
        for survivor in (0..self.hosts.len()).filter(|index| *index != host_index) {
            let at = self.now + self.rng.between(1, 1_500) * 1_000;
            let survivor_boot = self.hosts[survivor].boot;
            self.schedule(
                at,
                CatalogEvent::LinkDown {
                    host: survivor,
                    boot: survivor_boot,
                    other: id,
                    other_boot: boot,
                    other_host: host_index,
                },
            );
        }
        self.schedule(self.now + downtime_us, CatalogEvent::Restart { host: host_index });
    }

    /// Kills a process and wipes its disk. The host comes back as a new replica.
    pub fn lose_disk(&mut self, host_index: usize, downtime_us: u64) {
        self.kill_process(host_index, downtime_us);
        let host = &mut self.hosts[host_index];
        host.records.clear();
        (host.first_record, host.last_durable_record) = (1, 0);
        // Two injected bugs: the wiped host bootstraps a second catalog, or keeps its old node ID.
        host.is_founder = self.mutant == CatalogMutant::FoundAfterWipe;
        if self.mutant != CatalogMutant::VoteAfterWipe {
            host.node_id = NodeId(self.rng.next() | 1);
        }
    }

    /// Passes an input to a replica and performs its outputs.
    pub fn handle_input(&mut self, host: usize, input: ReplicaInput) {
        let now = Time(self.now);
        let Some(node) = self.hosts[host].replica.as_mut() else {
            return;
        };
        let mut out = Vec::new();
        node.handle(now, input, &mut out);
        self.perform_outputs(host, out);
        self.check_invariants(host);
        self.schedule_tick(host);
    }

    /// Ends a pause.
    pub fn resume(&mut self, host_index: usize) {
        self.hosts[host_index].paused_until = 0;
        self.hosts[host_index].tick_at = None;
        self.schedule_tick(host_index);
    }

    fn schedule_tick(&mut self, host_index: usize) {
        let host = &mut self.hosts[host_index];
        let Some(deadline) = host.replica.as_ref().and_then(|node| node.deadline()) else {
            return;
        };
        // Delay the tick by at least 50 microseconds, so that it handles a batch of inputs.
        let planned_at = deadline.at.0.max(self.now + 50);
        if host.tick_at.is_none_or(|planned| planned > planned_at) {
            host.tick_at = Some(planned_at);
            let boot = host.boot;
            self.schedule(planned_at, CatalogEvent::Tick { host: host_index, boot, planned_at });
        }
    }

    fn perform_outputs(&mut self, host_index: usize, out: Vec<ReplicaOutput>) {
        for output in out {
            match output {
                ReplicaOutput::Record(record) => {
                    let mut bytes = Vec::new();
                    record.encode(&mut bytes);
                    self.hosts[host_index].records.push(bytes);
                }
                ReplicaOutput::Send { node, message, gate } => {
                    let host = &mut self.hosts[host_index];
                    match gate {
                        Gate::Durable(lsn)
                            if lsn.0 > host.last_durable_record
                                && self.mutant != CatalogMutant::AckBeforeSync =>
                        {
                            host.held_messages.push((lsn, node, message));
                        }
                        Gate::Durable(_) | Gate::Now => {
                            self.send_message(host_index, node, message)
                        }
                    }
                }
                ReplicaOutput::Respond { request, response } => {
                    let at = self.now + self.rng.between(1, 10) * 1_000;
                    self.schedule(at, CatalogEvent::Respond { request, response });
                }
                ReplicaOutput::Close { .. } => {}
                ReplicaOutput::RewriteJournal => {
                    let host = &mut self.hosts[host_index];
                    if !std::mem::replace(&mut host.is_rewriting, true) {
                        let boot = host.boot;
                        let at = self.now + self.rng.between(1, 300) * 1_000;
                        self.schedule(at, CatalogEvent::RewriteJournal { host: host_index, boot });
                    }
                }
                // A removed replica comes back after 2 s with an empty disk, and can rejoin.
                ReplicaOutput::Halt(HaltReason::Removed) => {
                    return self.lose_disk(host_index, 2_000_000);
                }
                ReplicaOutput::Halt(reason) => {
                    self.violation = Some(format!("host {host_index} halts: {reason}"))
                }
            }
        }
        self.schedule_sync(host_index);
        // Injected bug: tell the replica that its unsynced records are durable.
        if self.mutant == CatalogMutant::AckBeforeSync
            && self.hosts[host_index].last_record() > self.hosts[host_index].last_durable_record
        {
            let lsn = Lsn(self.hosts[host_index].last_record());
            let mut out = Vec::new();
            if let Some(node) = self.hosts[host_index].replica.as_mut() {
                node.handle(Time(self.now), ReplicaInput::Durable { lsn }, &mut out);
            }
            assert!(out.is_empty(), "a `Durable` input produces no immediate output");
        }
    }

    fn schedule_sync(&mut self, host_index: usize) {
        let host = &mut self.hosts[host_index];
        if host.is_syncing || host.last_record() <= host.last_durable_record {
            return;
        }
        host.is_syncing = true;
        let boot = host.boot;
        let lsn = Lsn(host.last_record());
        let (low, high) = self.conditions.sync_ms;
        // A sync takes between 0.3 * `low` and `high` ms, and 1 % of syncs stall for 150 ms more.
        let stall_us = if self.rng.permille(10) { 150_000 } else { 0 };
        let at = self.now + self.rng.between(low * 300, high * 1_000) + stall_us;
        self.schedule(at, CatalogEvent::Synced { host: host_index, boot, lsn });
    }

    fn sync_done(&mut self, host_index: usize, boot: u64, lsn: Lsn) {
        let host = &mut self.hosts[host_index];
        if host.boot != boot {
            return;
        }
        host.is_syncing = false;
        host.last_durable_record = host.last_durable_record.max(lsn.0);
        self.handle_input(host_index, ReplicaInput::Durable { lsn });
        self.release_held_messages(host_index);
        self.schedule_sync(host_index);
    }

    fn release_held_messages(&mut self, host_index: usize) {
        let host = &mut self.hosts[host_index];
        let durable = host.last_durable_record;
        let (ready, held): (Vec<_>, Vec<_>) = std::mem::take(&mut host.held_messages)
            .into_iter()
            .partition(|(lsn, _, _)| lsn.0 <= durable);
        host.held_messages = held;
        for (_, node, message) in ready {
            self.send_message(host_index, node, message);
        }
    }

    fn rewrite_journal(&mut self, host_index: usize, boot: u64) {
        let host = &mut self.hosts[host_index];
        let Some(node) = host.replica.as_ref().filter(|_| host.boot == boot) else {
            return;
        };
        let mut records = node.journal_records();
        // Injected bug: snapshots contain the initial membership instead of the current one.
        if self.mutant == CatalogMutant::ForgetMembership {
            for record in &mut records {
                if let CatalogRecord::LogUpdated(update) = record
                    && let Some(snapshot) = &mut update.snapshot
                {
                    snapshot.membership = self.initial_membership.clone();
                }
            }
        }
        let host = &mut self.hosts[host_index];
        host.first_record = host.last_record() + 1;
        host.records = records
            .iter()
            .map(|record| {
                let mut bytes = Vec::new();
                record.encode(&mut bytes);
                bytes
            })
            .collect();
        host.last_durable_record = host.last_record();
        host.is_rewriting = false;
        let lsn = Lsn(host.last_record());
        self.handle_input(host_index, ReplicaInput::Rewritten { lsn });
        self.release_held_messages(host_index);
    }

    fn send_message(&mut self, from: usize, to: NodeId, mut message: Message) {
        let Some(host) = self.host_of(to) else {
            return;
        };
        let is_cut =
            self.partitioned_until.get(&(from, host)).is_some_and(|until| *until > self.now);
        if is_cut
            || self.rng.permille(self.conditions.loss_permille)
            || self.hosts[host].replica.is_none()
        {
            return;
        }
        if self.mutant == CatalogMutant::ForgetMembership
            && let MessageBody::SnapshotChunk(part) = &mut message.body
        {
            part.membership = self.initial_membership.clone();
            part.membership.learners = vec![to];
            part.membership.learners.retain(|node| !self.initial_membership.voters.contains(node));
        }
        let copies = 1 + u64::from(self.rng.permille(self.conditions.duplicate_permille));
        let from_id = self.hosts[from].node_id;
        for _ in 0..copies {
            // The latency lies between 0.3 * `low` and `high` ms.
            let (low, high) = self.conditions.latency_ms;
            let at = self.now + self.rng.between(low * 300, high * 1_000);
            let at = at + self.geography.delay_us(from, host);
            let last = self.last_arrival.entry((from, host)).or_insert(0);
            *last = at.max(*last);
            let at = *last;
            let boot = self.hosts[host].boot;
            let message = message.clone();
            self.schedule(at, CatalogEvent::Deliver { host, boot, from: from_id, message });
        }
    }

    /// Checks that a replica agrees with the others on its term's leader and on the state hash.
    fn check_invariants(&mut self, host_index: usize) {
        let Some(node) = self.hosts[host_index].replica.as_ref() else {
            return;
        };
        let status = node.status();
        if node.is_leader() {
            let first_leader = *self.leader_of_term.entry(status.term).or_insert(status.node);
            if first_leader != status.node {
                self.violation = Some(format!(
                    "{first_leader:?} and {:?} lead in term {}",
                    status.node, status.term
                ));
            }
        }
        let hash = *self.hash_after_entry.entry(status.applied).or_insert(status.hash);
        if status.applied > 0 && hash != status.hash {
            self.violation =
                Some(format!("host {host_index} has another state after entry {}", status.applied));
        }
    }

    /// Sends a request to a host and returns the request's ID.
    pub fn request(
        &mut self,
        host: usize,
        requester: &Peer,
        timeout: Span,
        operation: CatalogOperation,
    ) -> RequestId {
        let request = RequestId(self.next_number());
        let at = self.now + self.rng.between(1, 10) * 1_000;
        let requester = requester.clone();
        self.schedule(
            at,
            CatalogEvent::Request {
                host,
                request: IncomingRequest { id: request, requester, timeout, operation },
            },
        );
        request
    }

    /// Sends a request to a host and waits for the response.
    pub fn request_and_wait(
        &mut self,
        host: usize,
        requester: &Peer,
        operation: CatalogOperation,
    ) -> Option<Response> {
        let request_id = self.request(host, requester, Span::secs(5), operation);
        let until = self.now + 10_000_000;
        while self.run_until_due(until) {
            self.due_clients.clear();
            if let Some((_, response)) = std::mem::take(&mut self.responses)
                .into_iter()
                .find(|(request, _)| *request == request_id)
            {
                return Some(response);
            }
            if self.violation.is_some() {
                break;
            }
        }
        None
    }

    /// Checks the internal invariants of every replica.
    pub fn check_replicas(&self) {
        self.hosts.iter().filter_map(|host| host.replica.as_ref()).for_each(|node| node.check());
    }
}

/// Returns the identity of a peer at the site `campus`.
pub fn identity(role: Role, name: &str) -> Peer {
    let site = "campus".to_owned();
    let name = name.to_owned();
    Peer { role, site, name }
}
