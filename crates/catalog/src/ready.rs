//! Carries out the work that the Raft library hands to a catalog replica.
//!
//! The library hands over its work in batches of type `Ready`. For each `Ready`, the replica writes
//! the new Raft log entries to its journal on disk, sends the messages, and applies the committed
//! entries to the directory. The journal is synced asynchronously, so one sync may make several
//! batches durable.
//!
//! This file also compacts the log, and compares the directory's hash with the leader's.

use muster_proto::catalog::CatalogCommand;
use muster_proto::catalog::NodeId;
use muster_proto::catalog::raft::{Entry, Message, MessageBody, Snapshot};
use muster_proto::limits::{BATCH_MAX, CHECK_ENTRIES, DIRECTORY_BYTES_MAX};
use muster_proto::machine::Gate;
use muster_proto::{Lsn, Role, Time};
use raft::Ready;
use raft::eraftpb::{Entry as RaftEntry, EntryType, Message as RaftMessage, MessageType};

use crate::directory::{Directory, Proposal};
use crate::log::EntryPosition;
use crate::record::{CatalogRecord, LogUpdate};
use crate::requests::decode_proposal;
use crate::{CatalogReplica, DirectoryHash, HaltReason, ReplicaOutput, convert};

/// A `Ready` batch that is not yet durable.
#[derive(Debug)]
pub(crate) struct UnsyncedReady {
    /// The Raft library's number for the batch.
    number: u64,
    /// The batch is durable once the journal is synced up to this record.
    lsn: Lsn,
    /// Whether the batch contains entries or a snapshot.
    has_log_data: bool,
    /// The log index of the batch's snapshot, or 0 if it has none.
    snapshot_index: u64,
}

impl CatalogReplica {
    pub(crate) fn process_ready(&mut self, now: Time, out: &mut Vec<ReplicaOutput>) {
        self.entry_bytes_this_tick = 0;
        while !self.is_halted && self.raft_node.has_ready() {
            let mut ready = self.raft_node.ready();
            let is_leader = self.is_leader();
            self.persist_ready(now, &mut ready, out);
            self.update_leadership(now, is_leader);
            let messages =
                if is_leader { ready.take_messages() } else { ready.take_persisted_messages() };
            let reads = ready.take_read_states();
            let committed = ready.take_committed_entries();
            self.raft_node.advance_append_async(ready);
            // If the batch needed no new record, it may be durable already.
            self.on_records_durable(self.durable_lsn);
            self.send_messages(now, is_leader, messages, out);
            self.reads_confirmed(now, reads);
            for entry in committed {
                self.apply_entry(now, entry, out);
                if self.is_halted {
                    return;
                }
            }
            // Do not advance the applied index while a snapshot is unsynced. `on_records_durable`
            // advances it later.
            if !self.unsynced_readies.iter().any(|unsynced| unsynced.snapshot_index > 0) {
                self.raft_node.advance_apply_to(self.last_applied.index);
            }
        }
        self.record_commit(out);
        self.compact_log(out);
    }

    /// Writes the commit index to the journal after a membership change. Normally the commit index
    /// is only written together with the next entry.
    fn record_commit(&mut self, out: &mut Vec<ReplicaOutput>) {
        if std::mem::take(&mut self.needs_commit_record) && !self.is_halted {
            let hard_state = self.raft_node.store().hard_state();
            self.lsn.0 += 1;
            out.push(ReplicaOutput::Record(CatalogRecord::LogUpdated(LogUpdate {
                hard_state,
                ..LogUpdate::default()
            })));
        }
    }

    /// Returns whether the whole log is durable. Only then may this replica campaign or accept
    /// votes, because the Raft library panics if a leader is elected with an unsynced log.
    pub(crate) fn is_log_durable(&self) -> bool {
        let log = &self.raft_node.raft.raft_log;
        log.unstable_entries().is_empty()
            && log.unstable_snapshot().is_none()
            && !self.unsynced_readies.iter().any(|unsynced| unsynced.has_log_data)
    }

    /// Tells the Raft library which `Ready` batches are durable, now that the journal is synced up
    /// to `lsn`.
    pub(crate) fn on_records_durable(&mut self, lsn: Lsn) {
        self.durable_lsn = self.durable_lsn.max(lsn.min(self.lsn));
        let mut last_ready_number = None;
        let mut snapshot_index = 0;
        while let Some(unsynced) = self.unsynced_readies.front()
            && unsynced.lsn <= self.durable_lsn
        {
            last_ready_number = Some(unsynced.number);
            snapshot_index = snapshot_index.max(unsynced.snapshot_index);
            self.unsynced_readies.pop_front();
        }
        if let Some(last_ready_number) = last_ready_number {
            self.raft_node.on_persist_ready(last_ready_number);
            self.needs_tick = true;
        }
        if snapshot_index > self.raft_node.raft.raft_log.applied {
            self.raft_node.advance_apply_to(snapshot_index);
        }
    }

    /// Adds new entries to the log, and writes a record if they must be durable.
    fn persist_ready(&mut self, now: Time, ready: &mut Ready, out: &mut Vec<ReplicaOutput>) {
        let snapshot =
            (!ready.snapshot().is_empty()).then(|| convert::snapshot_from_raft(ready.snapshot()));
        let entries = ready.take_entries();
        if let Some(snapshot) = &snapshot {
            self.install_snapshot(now, snapshot, out);
            self.raft_node.mut_store().install_snapshot(snapshot.clone());
        }
        let snapshot_index = snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        let has_log_data = snapshot.is_some() || !entries.is_empty();
        let log = self.raft_node.mut_store();
        log.append(entries.iter().cloned());
        if let Some(hard_state) = ready.hs() {
            log.set_hard_state(convert::hard_state_from_raft(hard_state));
        }
        // Skip the record if only the commit index changed, because a restarted replica relearns
        // it.
        if ready.must_sync() {
            let hard_state = log.hard_state();
            self.lsn.0 += 1;
            out.push(ReplicaOutput::Record(CatalogRecord::LogUpdated(LogUpdate {
                snapshot,
                entries: entries.into_iter().map(convert::entry_from_raft).collect(),
                hard_state,
            })));
        }
        self.unsynced_readies.push_back(UnsyncedReady {
            number: ready.number(),
            lsn: self.lsn,
            has_log_data,
            snapshot_index,
        });
    }

    /// Replaces the directory and the membership with those of an already verified snapshot.
    fn install_snapshot(&mut self, now: Time, snapshot: &Snapshot, out: &mut Vec<ReplicaOutput>) {
        let directory = self
            .received_directory
            .take()
            .or_else(|| Directory::from_snapshot(&snapshot.bytes).ok());
        self.directory = directory.expect("a snapshot is verified before the library has it");
        self.membership = snapshot.membership.clone();
        self.last_applied = EntryPosition { index: snapshot.index, term: snapshot.term };
        self.recent_hashes.clear();
        self.last_contact = now;
        self.entries_superseded_by_snapshot(snapshot.index, out);
    }

    /// Starts the lease timers when this replica becomes leader, and clears the leader's state when
    /// it steps down.
    fn update_leadership(&mut self, now: Time, is_leader: bool) {
        let term = if is_leader { self.raft_node.raft.term } else { 0 };
        if term == self.leading_term {
            return;
        }
        self.leading_term = term;
        if is_leader {
            self.leader_gate = self.lsn;
            self.leases.restart_all(now, &self.directory);
        } else {
            self.leases.clear();
            self.pending_change = None;
        }
    }

    fn send_messages(
        &mut self,
        now: Time,
        is_leader: bool,
        messages: Vec<RaftMessage>,
        out: &mut Vec<ReplicaOutput>,
    ) {
        // A follower's messages wait until all its journal records are durable. A leader's messages
        // wait only for the records up to its election.
        let lsn = if is_leader { self.leader_gate } else { self.lsn };
        let gate = if lsn > self.durable_lsn { Gate::Durable(lsn) } else { Gate::Now };
        for raft_message in messages {
            let node = NodeId(raft_message.to);
            if !self.linked_replicas.contains(&node) {
                // Drop the message, because there is no link. The Raft library detects lost
                // messages itself, except for snapshots. Make a snapshot time out immediately, so
                // that its loss is reported.
                if raft_message.get_msg_type() == MessageType::MsgSnapshot {
                    self.outgoing_snapshots.insert(node, now);
                }
                continue;
            }
            let messages = if raft_message.get_msg_type() == MessageType::MsgSnapshot {
                let snapshot = convert::snapshot_from_raft(raft_message.get_snapshot());
                self.send_snapshot(now, node, raft_message.term, &snapshot)
            } else {
                convert::message_from_raft(raft_message)
                    .into_iter()
                    .flat_map(split_append)
                    .collect()
            };
            out.extend(messages.into_iter().map(|message| ReplicaOutput::Send {
                node,
                message,
                gate,
            }));
        }
    }

    fn apply_entry(&mut self, now: Time, entry: RaftEntry, out: &mut Vec<ReplicaOutput>) {
        let index = entry.index;
        let term = entry.term;
        match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => {
                self.entry_applied(index, term, None, out)
            }
            EntryType::EntryNormal => self.apply_proposal(now, index, term, &entry.data, out),
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                self.entry_applied(index, term, None, out);
                self.apply_membership(entry.index, &entry.context, out);
            }
        }
        if self.is_halted {
            return;
        }
        self.last_applied = EntryPosition { index, term };
        // Every replica hashes its directory at the same log indexes. The leader publishes its hash
        // in a `CheckHash` command, which the others compare with their own hash.
        if index.is_multiple_of(CHECK_ENTRIES) {
            let hash = self.directory.hash();
            self.recent_hashes.truncate(RECENT_HASHES_MAX - 1);
            self.recent_hashes.push_front(DirectoryHash { index, hash });
            if self.is_leader() {
                self.internal_commands.push((None, CatalogCommand::CheckHash { index, hash }));
                self.needs_tick = true;
            }
        }
    }

    fn apply_proposal(
        &mut self,
        now: Time,
        index: u64,
        term: u64,
        bytes: &[u8],
        out: &mut Vec<ReplicaOutput>,
    ) {
        let Some(proposal) = decode_proposal(bytes) else {
            return self.halt(HaltReason::NewerRelease { index }, out);
        };
        if let Some(reason) = self.find_divergence(&proposal) {
            return self.halt(reason, out);
        }
        let reply = self.directory.apply(index, &proposal);
        if self.leading_term > 0 {
            self.leases.command_applied(now, &proposal.command, &self.directory);
        }
        self.entry_applied(index, term, Some(reply), out);
    }

    /// Checks the leader's directory hash in a `CheckHash` against the local hash at the same
    /// log index. Returns a reason to halt if the hashes differ (guarantee C7).
    fn find_divergence(&self, proposal: &Proposal) -> Option<HaltReason> {
        let CatalogCommand::CheckHash { index, hash: leader_hash } = proposal.command else {
            return None;
        };
        let local_hash = self.recent_hashes.iter().find(|recent| recent.index == index)?.hash;
        let is_from_catalog = proposal.requester.role == Role::Catalog && proposal.id.is_none();
        (is_from_catalog && local_hash != leader_hash).then_some(HaltReason::Diverged {
            index,
            own: local_hash,
            leader: leader_hash,
        })
    }

    /// Takes a snapshot and truncates the log if the log is too long or a new member needs a
    /// snapshot.
    fn compact_log(&mut self, out: &mut Vec<ReplicaOutput>) {
        let EntryPosition { index, term } = self.last_applied;
        let log = self.raft_node.store();
        let new_entries = index - log.snapshot().index;
        let is_long =
            new_entries >= self.compact_entries || log.bytes() > COMPACT_BYTES && new_entries > 0;
        let is_installing =
            self.unsynced_readies.iter().any(|unsynced| unsynced.snapshot_index > 0);
        if self.is_halted || is_installing || !(is_long || self.needs_snapshot && new_entries > 0) {
            return;
        }
        self.needs_snapshot = false;
        let snapshot = Snapshot {
            index,
            term,
            membership: self.membership.clone(),
            bytes: self.directory.to_snapshot(),
        };
        // Keep some entries for followers that are slightly behind, unless the log is too large.
        let entries_to_keep =
            if log.bytes() > COMPACT_BYTES { 0 } else { self.compact_entries / 4 };
        self.raft_node.mut_store().compact(snapshot, entries_to_keep);
        out.push(ReplicaOutput::RewriteJournal);
    }
}

/// Splits an `Append` message into messages of at most `BATCH_MAX` entries.
fn split_append(message: Message) -> Vec<Message> {
    let MessageBody::Append { mut index, mut log_term, commit, entries } = message.body else {
        return vec![message];
    };
    let mut messages = Vec::new();
    let mut entries = entries.into_iter().peekable();
    while entries.peek().is_some() || messages.is_empty() {
        let batch: Vec<Entry> = entries.by_ref().take(BATCH_MAX).collect();
        let last = batch.last().map(|entry| (entry.index, entry.term));
        let body = MessageBody::Append { index, log_term, commit, entries: batch };
        messages.push(Message { from: message.from, to: message.to, term: message.term, body });
        (index, log_term) = last.unwrap_or((index, log_term));
    }
    messages
}

/// The number of local directory hashes that are kept. A hash must still be there when the leader's
/// `CheckHash` for the same index is applied.
const RECENT_HASHES_MAX: usize = 64;
/// The log is compacted once its entries exceed this size, regardless of their number.
const COMPACT_BYTES: usize = DIRECTORY_BYTES_MAX as usize;
