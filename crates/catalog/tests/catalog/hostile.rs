//! Fuzzes a replica with forged peer messages, to check that none makes it panic (C9 in
//! `docs/reference/guarantees.md`). The messages are almost valid, because obviously invalid
//! messages are easy to reject. `rng.permille(950)` is true in 950 of 1,000 cases.

use muster_catalog::{
    CatalogRecord, CatalogReplica, Config, Directory, InitialRole, NewStorage, ReplicaInput,
    ReplicaOutput,
};
use muster_proto::catalog::NodeId;
use muster_proto::catalog::raft::{
    Entry, EntryKind, Membership, Message, MessageBody, SnapshotChunk, VoteKind, VoteResult,
};
use muster_proto::machine::{Machine as _, Record as _};
use muster_proto::{Lsn, Role, Time};

use crate::replicas::running_catalog;
use muster_chaos::catalog::conditions::CatalogMutant;
use muster_chaos::catalog::world::{CatalogWorld, identity};
use muster_proto::rng::Rng;

/// A replica that receives forged messages, with a simulated journal.
struct Victim {
    node: CatalogReplica,
    now_us: u64,
    last_record: u64,
    peers: Vec<NodeId>,
    /// Real log entries, reused in forged messages.
    entries: Vec<Entry>,
    halted: bool,
    sent_count: usize,
}

impl Victim {
    /// Takes the running replica on `host` out of a simulated three-replica catalog.
    fn take_from(world: &mut CatalogWorld, host: usize) -> Self {
        let others = world
            .hosts
            .iter()
            .map(|host| host.node_id)
            .filter(|id| *id != world.hosts[host].node_id);
        let others = others.collect();
        let entries = world.entries(host);
        let lsn = world.hosts[host].last_record();
        let node = world.hosts[host].replica.take().expect("the replica is running");
        let now = world.now;
        Self {
            node,
            now_us: now,
            last_record: lsn,
            peers: others,
            entries,
            halted: false,
            sent_count: 0,
        }
    }

    /// Creates a replica that waits to be added to the catalog. The peers and log entries for the
    /// forged messages come from host 0.
    fn joiner(world: &mut CatalogWorld, seed: u64) -> Self {
        let mut victim = Self::take_from(world, 0);
        let config = Config {
            new_storage: NewStorage {
                // A node id must not be 0.
                node: NodeId(seed | 1),
                role: InitialRole::Joiner,
            },
            peer: identity(Role::Catalog, "new"),
            seed,
            process_run: 1,
            last_lsn: Lsn(0),
            compact_entries: 50,
        };
        victim.node = CatalogReplica::new(Time(victim.now_us), config, Vec::new())
            .expect("a replica starts from an empty journal");
        victim.last_record = 0;
        victim
    }

    fn feed(&mut self, input: ReplicaInput) {
        let mut out = Vec::new();
        self.node.handle(Time(self.now_us), input, &mut out);
        for output in out {
            match output {
                ReplicaOutput::Record(record) => {
                    self.last_record += 1;
                    let mut bytes = Vec::new();
                    record.encode(&mut bytes);
                    assert!(bytes.len() < 16 << 20, "a record fits the journal");
                    assert_eq!(CatalogRecord::decode(&bytes), Ok(record));
                }
                ReplicaOutput::Send { message, .. } => {
                    self.sent_count += 1;
                    let bytes = postcard::to_vec(&message).expect("the message serializes");
                    assert!(bytes.len() < 1 << 20, "a message fits a frame");
                }
                ReplicaOutput::Halt(_) => self.halted = true,
                ReplicaOutput::Respond { .. }
                | ReplicaOutput::Close { .. }
                | ReplicaOutput::RewriteJournal => {}
            }
        }
    }

    fn feed_forged_message(&mut self, rng: &mut Rng) {
        let status = self.node.status();
        let plausible = [status.committed, status.applied, status.committed + 3, 0];
        let mut generator = MessageGenerator {
            rng,
            plausible_indexes: plausible,
            term: status.term,
            victim: self.node.id(),
            peers: &self.peers,
            entries: &self.entries,
            directory: self.node.directory(),
        };
        let (from, message) = generator.message();
        self.feed(ReplicaInput::Message { from, message });
        self.now_us += rng.below(20_000);
        // Interleave ticks, journal syncs and reconnects with the forged messages.
        match rng.below(8) {
            0..=2 => self.feed(ReplicaInput::Tick),
            3 => {
                let lsn = Lsn(self.last_record - rng.below(3).min(self.last_record));
                self.feed(ReplicaInput::Durable { lsn });
            }
            4 if rng.permille(100) => {
                let node = self.peers[0];
                self.feed(ReplicaInput::LinkDown { node });
                let peer = identity(Role::Catalog, "c0");
                self.feed(ReplicaInput::LinkUp { node, peer });
            }
            // Let time pass without messages, so that the replica starts an election.
            5 if rng.permille(300) => {
                for _ in 0..25 {
                    self.now_us += 100_000;
                    self.feed(ReplicaInput::Tick);
                }
            }
            _ => {}
        }
    }
}

struct MessageGenerator<'a> {
    rng: &'a mut Rng,
    plausible_indexes: [u64; 4],
    term: u64,
    victim: NodeId,
    peers: &'a [NodeId],
    entries: &'a [Entry],
    directory: &'a Directory,
}

impl MessageGenerator<'_> {
    /// Returns the authenticated sender and its message, which may claim to be from another node.
    fn message(&mut self) -> (NodeId, Message) {
        let authenticated_sender = self.node();
        let is_honest = self.rng.permille(950);
        let from = if is_honest { authenticated_sender } else { self.node() };
        let to = if self.rng.permille(970) { self.victim } else { self.node() };
        let term = match self.rng.below(30) {
            0 => 0,
            1 => self.term.saturating_sub(1),
            2 => self.rng.next(),
            3..=6 => self.term + 1,
            _ => self.term,
        };
        let body = self.body(term);
        // A valid `ReadIndex` message has term 0.
        let term =
            if matches!(body, MessageBody::ReadIndex { .. }) && is_honest { 0 } else { term };
        (authenticated_sender, Message { from, to, term, body })
    }

    fn node(&mut self) -> NodeId {
        match self.rng.below(20) {
            0 => NodeId(self.rng.below(3)),
            1 => self.victim,
            n => self.peers[n as usize % self.peers.len()],
        }
    }

    /// Draws an index or term, usually close to a plausible value.
    fn index_or_term(&mut self) -> u64 {
        let plausible = self.plausible_indexes[self.rng.below(4) as usize];
        match self.rng.below(20) {
            0 => self.rng.next(),
            1 => u64::MAX,
            2..=6 => plausible.saturating_sub(self.rng.below(4)),
            7..=11 => plausible + self.rng.below(4),
            _ => plausible,
        }
    }

    fn past_term(&mut self) -> u64 {
        if self.rng.permille(50) {
            self.index_or_term()
        } else {
            self.term.saturating_sub(self.rng.below(3))
        }
    }

    fn body(&mut self, term: u64) -> MessageBody {
        let kind = if self.rng.permille(500) { VoteKind::PreVote } else { VoteKind::Vote };
        let index = self.index_or_term();
        let commit = self.index_or_term();
        match self.rng.below(11) {
            0..=2 => self.append(term),
            3 => MessageBody::AppendAccepted { index, commit },
            4 => MessageBody::AppendRejected {
                index,
                hint: self.index_or_term(),
                hint_term: self.past_term(),
                commit,
            },
            5 => MessageBody::Heartbeat { commit, context: self.context() },
            6 => MessageBody::HeartbeatResponse { commit, context: self.context() },
            7 => MessageBody::RequestVote {
                kind,
                index,
                log_term: self.past_term(),
                commit,
                commit_term: self.past_term(),
            },
            8 => {
                let result = if self.rng.permille(600) {
                    VoteResult::Granted
                } else {
                    let commit_term = self.past_term();
                    VoteResult::Rejected { commit, commit_term }
                };
                MessageBody::VoteResponse { kind, result }
            }
            9 => self.snapshot_chunk(),
            _ if self.rng.permille(500) => MessageBody::ReadIndex { context: self.context() },
            _ => MessageBody::ReadIndexResponse { index, context: self.context() },
        }
    }

    fn append(&mut self, term: u64) -> MessageBody {
        let index = self.index_or_term();
        let log_term = self.past_term();
        let commit = self.index_or_term();
        // Indexes usually advance by 1, but occasionally repeat.
        let mut next = index.saturating_add(u64::from(self.rng.permille(970)));
        let mut entries = Vec::new();
        for _ in 0..self.rng.below(5) {
            let mut entry = Entry {
                index: next,
                term: if self.rng.permille(900) { term } else { self.past_term() },
                kind: EntryKind::Normal,
                data: Vec::new(),
            };
            if self.rng.permille(300) {
                let old = &self.entries[self.rng.below(self.entries.len() as u64) as usize];
                (entry.kind, entry.data) = (old.kind, old.data.clone());
            } else if self.rng.permille(5) {
                entry.data = vec![1, 2, 3];
            }
            entries.push(entry);
            next = next.saturating_add(u64::from(self.rng.permille(990)));
        }
        MessageBody::Append { index, log_term, commit, entries }
    }

    /// Draws a message's `context`, which identifies a read request. It is empty, too long, or
    /// well-formed (node id, `process_run`, counter).
    fn context(&mut self) -> Vec<u8> {
        let owner = self.node().0;
        match self.rng.below(4) {
            0 => Vec::new(),
            1 => vec![7; 30],
            _ => [owner, 1, self.rng.below(4)].iter().flat_map(|part| part.to_le_bytes()).collect(),
        }
    }

    fn snapshot_chunk(&mut self) -> MessageBody {
        let bytes = if self.rng.permille(900) { self.directory.to_snapshot() } else { vec![9; 50] };
        let total = if self.rng.permille(950) { bytes.len() as u64 } else { self.index_or_term() };
        let mut nodes: Vec<NodeId> = self.peers.to_vec();
        nodes.push(self.victim);
        nodes.sort_unstable();
        let subset = |rng: &mut Rng, permille| {
            let mut subset: Vec<NodeId> =
                nodes.iter().copied().filter(|_| rng.permille(permille)).collect();
            if rng.permille(30) {
                subset.reverse();
            }
            subset
        };
        let membership = Membership {
            voters: subset(self.rng, 700),
            outgoing: if self.rng.permille(300) { subset(self.rng, 500) } else { Vec::new() },
            learners: if self.rng.permille(300) { subset(self.rng, 300) } else { Vec::new() },
            learners_next: if self.rng.permille(200) { subset(self.rng, 300) } else { Vec::new() },
        };
        MessageBody::SnapshotChunk(SnapshotChunk {
            index: self.index_or_term(),
            log_term: self.past_term(),
            membership,
            total,
            offset: if self.rng.permille(950) { 0 } else { self.index_or_term() },
            bytes,
        })
    }
}

/// Feeds up to 400 forged messages, stopping if the replica halts. Returns how many were fed.
fn fuzz(victim: &mut Victim, seed: u64) -> usize {
    let mut rng = Rng::new(seed);
    let mut forged_count = 0;
    while forged_count < 400 && !victim.halted {
        victim.feed_forged_message(&mut rng);
        forged_count += 1;
    }
    if !victim.halted {
        victim.node.check();
    }
    forged_count
}

#[test]
fn c9_forged_messages_do_not_panic_a_leader_or_follower() {
    let mut forged_count = 0;
    let mut sent = 0;
    for seed in 0..150 {
        let mut world = running_catalog(seed % 7, 3, CatalogMutant::None);
        let leader = world.current_leader().expect("the catalog has a leader");
        let host = if seed % 2 == 0 { leader } else { (leader + 1) % 3 };
        let mut victim = Victim::take_from(&mut world, host);
        forged_count += fuzz(&mut victim, seed);
        sent += victim.sent_count;
    }
    assert!(
        forged_count > 20_000 && sent > 10_000,
        "only {forged_count} forged messages and {sent} replies"
    );
}

#[test]
fn c9_forged_messages_do_not_panic_a_joining_replica() {
    let mut forged_count = 0;
    for seed in 0..150 {
        let mut world = running_catalog(seed % 7, 3, CatalogMutant::None);
        let mut victim = Victim::joiner(&mut world, seed + 99);
        forged_count += fuzz(&mut victim, seed);
    }
    assert!(forged_count > 20_000, "only {forged_count} forged messages");
}
