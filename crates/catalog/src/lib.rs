//! The catalog: a replicated directory in which masters, foremen and workers find each other by
//! name.
//!
//! [`Directory`] is the replicated key-value state, and its *revision* counts its changes.
//! [`CatalogReplica`] is one replica: a state machine around the Raft library that uses no socket,
//! file, thread or clock. A driver does the IO. The driver feeds the replica messages from other
//! replicas, client requests and journal sync notifications, followed by a tick. The replica
//! returns journal records, client responses, and messages.
//!
//! The *log* is Raft's sequence of entries, numbered by index. The *journal* is the file that
//! stores the log, as records with sequence numbers (`Lsn`). A message's *gate* says which journal
//! record must be durable before the message is sent.
//!
//! A replica acknowledges an entry to another replica only once the entry is on its own disk. A
//! client gets an acknowledgement only once a majority has the entry on disk. Reads are
//! linearizable unless the client asks for a stale read. One round of heartbeats confirms all reads
//! that arrived together. Every request has a deadline and gets a response.
//!
//! Links, frames and client retries are in `muster-node`. `muster-proto` defines the shared terms.
//!
//! # Where to change what
//!
//! - The replicated data: `directory.rs`.
//! - Who owns a project's name: `directory/claims.rs`.
//! - The use of raft-rs: read `docs/decisions/0007-catalog.md` first.

mod convert;
mod directory;
mod forwarding;
mod leases;
mod log;
mod membership;
mod reads;
mod ready;
mod record;
mod requests;
mod snapshot_chunks;
mod tick;
mod validate;

pub use directory::{Directory, InvalidSnapshot, LeasedItem, Proposal};
pub use log::InvalidJournal;
pub use record::{CatalogRecord, LogUpdate};

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::catalog::raft::{HardState, Membership, Message, Snapshot};
use muster_proto::catalog::{CatalogCommand, Member, NodeId, Response, Revision};
use muster_proto::machine::{Deadline, Gate, Machine};
use muster_proto::wire::CatalogOperation;
use muster_proto::{Lsn, Peer, Span, Time};
use raft::{Config as RaftConfig, RawNode, StateRole};

use crate::forwarding::Forwarding;
use crate::leases::RegistrationLeases;
use crate::log::{EntryPosition, Log};
use crate::membership::PendingChange;
use crate::reads::PendingReads;
use crate::ready::UnsyncedReady;
use crate::requests::Requests;
use crate::snapshot_chunks::IncomingSnapshot;

/// The startup configuration of a replica.
#[derive(Clone, Debug)]
pub struct Config {
    /// The identity to use on the first start. Ignored if a journal already exists.
    pub new_storage: NewStorage,
    /// The identity in the replica's certificate.
    pub peer: Peer,
    /// Seeds the randomised election timeouts.
    pub seed: u64,
    /// A random number chosen at each start of the process. Read ids include this number, so that
    /// responses to reads from before a restart are ignored.
    pub process_run: u64,
    /// The sequence number of the journal's last record, or `Lsn(0)` for a new journal. It can
    /// exceed the record count, because a rewritten journal does not start at 1.
    pub last_lsn: Lsn,
    /// The number of log entries that triggers compaction into a snapshot.
    pub compact_entries: u64,
}

/// The identity and role of a replica that starts without a journal.
#[derive(Clone, Debug)]
pub struct NewStorage {
    /// Drawn at random whenever a journal is created. It cannot be configured, because a wiped
    /// replica that kept its old id could vote twice in one term (guarantee C4).
    pub node: NodeId,
    pub role: InitialRole,
}

/// How a new replica becomes part of a catalog.
#[derive(Clone, Debug)]
pub enum InitialRole {
    /// The only voter of a new catalog, to which others are added.
    Founder {
        /// The addresses at which this replica can be dialled.
        addresses: Vec<String>,
    },
    /// A replica that waits to be added to an existing catalog.
    Joiner,
}

/// An event that the driver passes to the replica.
#[derive(Debug)]
pub enum ReplicaInput {
    /// The end of a batch of inputs, or a deadline.
    Tick,
    /// A link to a replica is up, with one ordered stream in each direction.
    LinkUp {
        node: NodeId,
        /// The identity in the other replica's certificate.
        peer: Peer,
    },
    /// The round trip of an established link. Reported after [`ReplicaInput::LinkUp`], and updated
    /// later.
    LinkMeasured {
        node: NodeId,
        /// The round-trip time, which scales the election timeout and the read retry delay.
        round_trip: Span,
    },
    /// A link is lost, with all messages in flight.
    LinkDown { node: NodeId },
    /// A decoded but not yet validated message from another replica.
    Message { from: NodeId, message: Message },
    /// The journal is durable up to and including `lsn`. The driver reports this before it sends
    /// the messages that waited for the record.
    Durable { lsn: Lsn },
    /// The journal was rewritten from [`CatalogReplica::journal_records`] and synced.
    Rewritten {
        /// The last record of the new journal.
        lsn: Lsn,
    },
    /// A client's request.
    Request(IncomingRequest),
    /// A client cancels a request.
    CancelRequest { request: RequestId },
}

/// The number of a request, unique in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// A client's request.
#[derive(Clone, Debug)]
pub struct IncomingRequest {
    pub id: RequestId,
    /// The identity in the client's certificate.
    pub requester: Peer,
    /// How long the client waits. The replica responds slightly before this time runs out.
    pub timeout: Span,
    pub operation: CatalogOperation,
}

/// An effect that the driver performs.
#[derive(Debug)]
pub enum ReplicaOutput {
    /// Append a record to the journal, with the next [`Lsn`].
    Record(CatalogRecord),
    /// Send a message to a replica, in order.
    Send {
        node: NodeId,
        message: Message,
        /// When the message may be sent.
        gate: Gate,
    },
    /// Respond to a client.
    Respond { request: RequestId, response: Response },
    /// Close the link to a replica whose identity is not the registered one.
    Close { node: NodeId },
    /// The journal may be rewritten from [`CatalogReplica::journal_records`] at any time.
    RewriteJournal,
    /// The replica has stopped and handles no more inputs.
    Halt(HaltReason),
}

/// The reason why a replica has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HaltReason {
    /// The replica was removed from the catalog.
    #[error("this replica was removed from the catalog")]
    Removed,
    /// A log entry requires a newer release.
    #[error("entry {index} of the catalog's log cannot be read by this release")]
    NewerRelease { index: u64 },
    /// The replica's state hash differs from the leader's at the same log index (guarantee C7).
    #[error(
        "after entry {index} the state hashes to {own:016x} here and to {leader:016x} on the leader"
    )]
    Diverged {
        /// The log index after which the states differ.
        index: u64,
        /// This replica's state hash.
        own: u64,
        /// The leader's state hash.
        leader: u64,
    },
}

/// The state machine of one replica.
pub struct CatalogReplica {
    id: NodeId,
    /// The journal's `Created` record, kept for rewriting the journal.
    first_record: CatalogRecord,
    peer: Peer,
    seed: u64,
    process_run: u64,
    compact_entries: u64,
    raft_node: RawNode<Log>,
    directory: Directory,
    membership: Membership,
    last_applied: EntryPosition,
    /// Whether the journal is new and lacks its first record.
    is_journal_new: bool,
    /// The last record passed to the journal.
    lsn: Lsn,
    /// The last durable record.
    durable_lsn: Lsn,
    /// The last journal record at the time this replica became leader. The leader sends no messages
    /// until this record, and therefore its own vote, is durable.
    leader_gate: Lsn,
    /// Batches of the Raft library's output (`Ready`) whose journal records are not yet durable.
    unsynced_readies: VecDeque<UnsyncedReady>,
    linked_replicas: BTreeSet<NodeId>,
    /// The last measured round trip to each replica.
    round_trips: BTreeMap<NodeId, Span>,
    requests: Requests,
    forwarding: Forwarding,
    reads: PendingReads,
    leases: RegistrationLeases,
    /// Commands that the catalog itself has issued and not yet proposed. If a command has a request
    /// id, that request is answered when the command is applied.
    internal_commands: Vec<(Option<RequestId>, CatalogCommand)>,
    /// The membership change that this replica has proposed as leader.
    pending_change: Option<PendingChange>,
    /// Recent hashes of this replica's directory, to compare with the leader's hashes.
    recent_hashes: VecDeque<DirectoryHash>,
    incoming_snapshot: Option<IncomingSnapshot>,
    /// The directory from a received snapshot, kept until the Raft library installs that snapshot.
    received_directory: Option<Directory>,
    /// Whether the commit index must be written to the journal, because a membership change has
    /// been applied.
    needs_commit_record: bool,
    /// Whether a new snapshot is needed because a member was added. A member cannot install a
    /// snapshot that does not list it.
    needs_snapshot: bool,
    /// The replicas to which a snapshot is being sent, and when each transfer times out.
    outgoing_snapshots: BTreeMap<NodeId, Time>,
    /// When this replica last heard from the leader or, if it is the leader, from a follower.
    last_contact: Time,
    /// When Raft's clock next advances by one tick.
    next_tick: Time,
    /// Bytes of entries passed to the Raft library since its output was last processed.
    entry_bytes_this_tick: usize,
    /// The last directory revision that was reported to clients that watch for changes.
    notified_revision: Revision,
    /// The term in which this replica is the leader, or 0.
    leading_term: u64,
    needs_tick: bool,
    is_halted: bool,
}

/// The directory's hash after the log entry at `index` was applied.
#[derive(Clone, Copy, Debug)]
struct DirectoryHash {
    index: u64,
    hash: u64,
}

impl CatalogReplica {
    /// Creates a replica from its journal records, oldest first. `replay` is empty for a new
    /// replica.
    ///
    /// # Errors
    /// Fails if the records are inconsistent or contain a damaged snapshot.
    pub fn new(
        now: Time,
        config: Config,
        replay: impl IntoIterator<Item = CatalogRecord>,
    ) -> Result<Self, InvalidJournal> {
        let mut replay = replay.into_iter();
        let first = replay.next();
        let is_new = first.is_none();
        let first_record = first.unwrap_or_else(|| creation_record(&config));
        let CatalogRecord::Created(id, founder) = &first_record else {
            return Err(InvalidJournal);
        };
        let id = *id;
        let mut log = Log::default();
        if let Some(member) = founder {
            restore_founder_state(&mut log, id, member);
        }
        for record in replay {
            let CatalogRecord::LogUpdated(update) = record else {
                return Err(InvalidJournal);
            };
            log.apply_update(update)?;
        }
        let snapshot = log.snapshot();
        let directory = match snapshot.index {
            0 => Directory::default(),
            _ => Directory::from_snapshot(&snapshot.bytes).map_err(|_| InvalidJournal)?,
        };
        let applied = EntryPosition::of_snapshot(snapshot);
        let membership = snapshot.membership.clone();
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raft_node = RawNode::new(&raft_config(id, applied.index), log, &logger)
            .map_err(|_| InvalidJournal)?;
        let mut catalog = Self {
            id,
            first_record,
            peer: config.peer,
            seed: config.seed,
            process_run: config.process_run,
            compact_entries: config.compact_entries.max(1),
            raft_node,
            notified_revision: directory.revision(),
            directory,
            membership,
            last_applied: applied,
            is_journal_new: is_new,
            lsn: config.last_lsn,
            durable_lsn: config.last_lsn,
            leader_gate: Lsn(0),
            unsynced_readies: VecDeque::new(),
            linked_replicas: BTreeSet::new(),
            round_trips: BTreeMap::new(),
            requests: Requests::default(),
            forwarding: Forwarding::default(),
            reads: PendingReads::default(),
            leases: RegistrationLeases::default(),
            internal_commands: Vec::new(),
            pending_change: None,
            recent_hashes: VecDeque::new(),
            incoming_snapshot: None,
            received_directory: None,
            needs_commit_record: false,
            needs_snapshot: false,
            outgoing_snapshots: BTreeMap::new(),
            last_contact: now,
            next_tick: now,
            entry_bytes_this_tick: 0,
            leading_term: 0,
            needs_tick: true,
            is_halted: false,
        };
        catalog.set_election_timeout();
        Ok(catalog)
    }

    /// Returns this replica's Raft node id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the directory as of the last entry that this replica has applied.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Returns the membership as of the last entry that this replica has applied.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns whether this replica believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        self.raft_node.raft.state == StateRole::Leader
    }

    /// Returns the registered identity and addresses of another replica.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        membership::member_of(&self.directory, node)
    }

    /// Returns the whole state as a compact list of records, for rewriting the journal.
    pub fn journal_records(&self) -> Vec<CatalogRecord> {
        let log = self.raft_node.store();
        let snapshot = Some(log.snapshot()).filter(|snapshot| snapshot.index > 0);
        let mut last_index = snapshot.map_or(0, |snapshot| snapshot.index);
        let mut update = LogUpdate { snapshot: snapshot.cloned(), ..LogUpdate::default() };
        let mut records = vec![self.first_record.clone()];
        // Cap each record's commit index, because replay rejects a commit index past the entries
        // read so far.
        let hard_state = |last_index| HardState {
            commit: log.hard_state().commit.min(last_index),
            ..log.hard_state()
        };
        let mut bytes = 0;
        for entry in log.entries() {
            if bytes > RECORD_BYTES {
                update.hard_state = hard_state(last_index);
                records.push(CatalogRecord::LogUpdated(std::mem::take(&mut update)));
                bytes = 0;
            }
            last_index = entry.index;
            bytes += entry.data.len();
            update.entries.push(entry);
        }
        update.hard_state = hard_state(last_index);
        records.push(CatalogRecord::LogUpdated(update));
        records
    }

    fn halt(&mut self, reason: HaltReason, out: &mut Vec<ReplicaOutput>) {
        self.is_halted = true;
        self.requests.fail_all(out);
        out.push(ReplicaOutput::Halt(reason));
    }
}

impl Machine for CatalogReplica {
    type Input = ReplicaInput;
    type Output = ReplicaOutput;

    fn handle(&mut self, now: Time, input: ReplicaInput, out: &mut Vec<ReplicaOutput>) {
        if self.is_halted {
            return;
        }
        let first_output = out.len();
        match input {
            ReplicaInput::LinkMeasured { node, round_trip }
                if self.linked_replicas.contains(&node) =>
            {
                self.round_trips.insert(node, round_trip);
                self.forwarding.accepting_replicas.insert(node);
            }
            ReplicaInput::LinkMeasured { .. } => {}
            ReplicaInput::Tick => self.tick(now, out),
            ReplicaInput::LinkUp { node, peer } => self.replica_linked(node, &peer, out),
            ReplicaInput::LinkDown { node } => self.replica_link_lost(node),
            ReplicaInput::Message { from, message } => self.handle_message(now, from, message, out),
            ReplicaInput::Durable { lsn } => self.on_records_durable(lsn),
            ReplicaInput::Rewritten { lsn } => {
                self.on_records_durable(self.lsn);
                self.lsn = self.lsn.max(lsn);
                self.durable_lsn = self.lsn;
            }
            ReplicaInput::Request(request) => self.handle_request(now, request, out),
            ReplicaInput::CancelRequest { request } => self.requests.cancel(request),
        }
        self.route_forwarded_responses(&mut out[first_output..]);
        if !self.is_halted {
            self.set_election_timeout();
        }
    }

    fn deadline(&self) -> Option<Deadline> {
        if self.is_halted {
            return None;
        }
        if self.needs_tick {
            let at = Time(0);
            let why = "something came";
            return Some(Deadline { at, why });
        }
        let tick = Deadline { at: self.next_tick, why: "elections and heartbeats" };
        self.requests.deadline().into_iter().chain([tick]).min()
    }

    fn check(&self) {
        self.directory.check();
        self.requests.check();
        assert!(self.durable_lsn <= self.lsn, "the durable LSN is not past the last record");
        let hard_state = self.raft_node.store().hard_state();
        assert!(
            hard_state.commit <= self.raft_node.store().last_index(),
            "the commit index is not past the end of the log"
        );
    }
}

fn creation_record(config: &Config) -> CatalogRecord {
    let founder = match &config.new_storage.role {
        InitialRole::Founder { addresses } => Some(Member {
            node: config.new_storage.node,
            peer: config.peer.clone(),
            addresses: addresses.clone(),
        }),
        InitialRole::Joiner => None,
    };
    CatalogRecord::Created(config.new_storage.node, founder)
}

/// Initializes the log of a new single-member catalog with a synthetic snapshot at index 1.
fn restore_founder_state(log: &mut Log, id: NodeId, member: &Member) {
    let mut directory = Directory::default();
    directory.set_members(&member.peer, &BTreeSet::from([id]), Some(member));
    let membership = Membership { voters: vec![id], ..Membership::default() };
    log.install_snapshot(Snapshot {
        index: 1,
        term: 1,
        membership,
        bytes: directory.to_snapshot(),
    });
    log.set_hard_state(HardState { term: 1, vote: NodeId(0), commit: 1 });
}

fn raft_config(id: NodeId, applied: u64) -> RaftConfig {
    use muster_proto::limits::{APPEND_BYTES_MAX, APPENDS_OUT_MAX, UNCOMMITTED_BYTES_MAX};
    RaftConfig {
        id: id.0,
        election_tick: ELECTION_TICKS,
        heartbeat_tick: HEARTBEAT_TICKS,
        applied,
        max_size_per_msg: APPEND_BYTES_MAX as u64,
        max_inflight_msgs: APPENDS_OUT_MAX,
        check_quorum: true,
        pre_vote: true,
        // Disable the library's batching, which has no size limit. The replica batches proposals
        // itself, once per tick.
        batch_append: false,
        max_uncommitted_size: UNCOMMITTED_BYTES_MAX as u64,
        max_committed_size_per_ready: 4 * APPEND_BYTES_MAX as u64,
        ..RaftConfig::default()
    }
}

/// The minimum duration of a Raft tick, the unit of Raft's timeouts. This is not the interval of
/// `ReplicaInput::Tick`, which also follows every batch of inputs.
pub const TICK: Span = Span::millis(100);
/// Ticks between heartbeats.
const HEARTBEAT_TICKS: usize = 1;
/// The minimum election timeout in ticks; the maximum is `2 * ELECTION_TICKS - 1`. Allows for nine
/// lost heartbeats, and is several times the longest round trip between sites. A new leader is
/// elected within three seconds (guarantee C2).
const ELECTION_TICKS: usize = 10;
/// The target size of the entries in one journal record. It keeps a record far below the journal's
/// limit, even if the record also holds a snapshot.
const RECORD_BYTES: usize = 1 << 20;
