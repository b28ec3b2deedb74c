//! Handles a catalog replica's ticks, link changes and peer messages.
//!
//! There are two kinds of tick. The driver's tick (`tick`) follows each batch of inputs, and
//! processes the inputs together. A Raft tick (`tick_raft`) happens at most once per `TICK`, and
//! advances the Raft library's election and heartbeat timers.

use muster_proto::catalog::raft::{Message, MessageBody};
use muster_proto::catalog::{NodeId, ReplicaStatus};
use muster_proto::limits::APPEND_BYTES_MAX;
use muster_proto::rng::Rng;
use muster_proto::{Peer, Span, Time};
use raft::{ProgressState, SnapshotStatus};

use crate::validate::{self, ValidationContext};
use crate::{
    CatalogReplica, ELECTION_TICKS, IncomingRequest, ReplicaOutput, RequestId, TICK, convert,
};

impl CatalogReplica {
    /// Processes the inputs since the last tick.
    pub(crate) fn tick(&mut self, now: Time, out: &mut Vec<ReplicaOutput>) {
        self.needs_tick = false;
        // A new journal starts with a `Created` record.
        if std::mem::take(&mut self.is_journal_new) {
            self.lsn.0 += 1;
            out.push(ReplicaOutput::Record(self.first_record.clone()));
        }
        if now >= self.next_tick {
            self.tick_raft(now);
        }
        self.process_ready(now, out);
        if self.is_halted {
            return;
        }
        self.answer_expired(now, out);
        if self.is_leader() {
            // Remove the registrations whose leases were not renewed. No request waits for these
            // commands, so their request id is `None`.
            let expiries = self.leases.take_expired(now);
            self.internal_commands.extend(expiries.into_iter().map(|command| (None, command)));
            // Finish a membership change that is halfway done (Raft's joint configuration).
            self.leave_joint();
        }
        self.fail_orphaned_forwards(out);
        self.propose_waiting(now, out);
        self.confirm_reads(now);
        self.process_ready(now, out);
        if self.is_halted {
            return;
        }
        self.answer_reads(out);
        self.notify_watches(out);
    }

    /// Advances the Raft library's clock by one tick. Ticks missed while the process was paused are
    /// not made up, so that a resumed replica first handles the messages that have arrived.
    fn tick_raft(&mut self, now: Time) {
        // Restart the lease timers after a pause, because clients could not renew during it.
        if self.is_leader() && now.since(self.next_tick) >= LATE_TICK {
            self.leases.restart_all(now, &self.directory);
        }
        // Lengthen the tick on slow links, so that the election timeout covers at least four round
        // trips. An election takes two.
        let tick = Span(4 * self.round_trip().0 / ELECTION_TICKS as u64);
        self.next_tick = now + tick.max(TICK);
        // `outgoing` holds the old voters while a membership change is in progress.
        let is_sole_voter =
            self.membership.voters == [self.id] && self.membership.outgoing.is_empty();
        // A replica must not start an election until its log is durable, because the Raft library
        // panics if a leader is elected with an unsynced log.
        if self.is_leader() {
            self.raft_node.tick();
        } else if self.is_log_durable() && is_sole_voter {
            // A sole voter campaigns immediately. This fails only while a membership change is
            // unapplied, and the next tick tries again.
            let _ = self.raft_node.campaign();
        } else if self.is_log_durable() {
            self.raft_node.tick();
        }
        if is_sole_voter {
            self.last_contact = now;
        }
        // Forget finished snapshot transfers, and report the transfers that have timed out.
        let progress_tracker = self.raft_node.raft.prs();
        let is_sending = |node: &NodeId| {
            let progress = progress_tracker.get(node.0);
            progress.is_some_and(|progress| progress.state == ProgressState::Snapshot)
        };
        self.outgoing_snapshots.retain(|node, _| is_sending(node));
        let timed_out = self.outgoing_snapshots.iter().filter(|(_, deadline)| **deadline <= now);
        for node in timed_out.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.outgoing_snapshots.remove(&node);
            self.raft_node.report_snapshot(node.0, SnapshotStatus::Failure);
        }
    }

    /// Derives the election timeout from the seed, the node and the term, to keep the replica
    /// deterministic. Runs after every input, because the Raft library often overwrites the timeout
    /// with a value from a thread-local generator.
    pub(crate) fn set_election_timeout(&mut self) {
        let mix = |seed| Rng::new(seed).next();
        let random = mix(self.seed ^ mix(self.id.0 ^ mix(self.raft_node.raft.term)));
        let ticks = ELECTION_TICKS + (random % ELECTION_TICKS as u64) as usize;
        self.raft_node.raft.set_randomized_election_timeout(ticks);
    }

    pub(crate) fn replica_linked(
        &mut self,
        node: NodeId,
        peer: &Peer,
        out: &mut Vec<ReplicaOutput>,
    ) {
        let is_wrong_identity = self.member(node).is_some_and(|member| member.peer != *peer);
        if is_wrong_identity || node == self.id || node.0 == 0 {
            return out.push(ReplicaOutput::Close { node });
        }
        self.linked_replicas.insert(node);
        self.needs_tick = true;
    }

    pub(crate) fn replica_link_lost(&mut self, node: NodeId) {
        self.linked_replicas.remove(&node);
        self.forwarding.accepting_replicas.remove(&node);
        // Report the loss, or the Raft library would wait for responses forever.
        self.raft_node.report_unreachable(node.0);
        if self.outgoing_snapshots.remove(&node).is_some() {
            self.raft_node.report_snapshot(node.0, SnapshotStatus::Failure);
        }
        self.needs_tick = true;
    }

    pub(crate) fn handle_message(
        &mut self,
        now: Time,
        from: NodeId,
        message: Message,
        out: &mut Vec<ReplicaOutput>,
    ) {
        let is_member =
            (message.from, message.to) == (from, self.id) && self.member(from).is_some();
        if let MessageBody::Forward { number, requester, timeout, operation } = message.body {
            let id = RequestId(number);
            let operation = *operation;
            let incoming = IncomingRequest { id, requester, timeout, operation };
            if is_member {
                self.receive_forwarded(now, from, incoming, out);
            }
        } else if let MessageBody::ForwardResponse { number, response } = message.body {
            self.receive_response(from, number, *response, out);
        } else {
            self.handle_raft_message(now, from, message, out);
        }
    }

    fn handle_raft_message(
        &mut self,
        now: Time,
        from: NodeId,
        message: Message,
        out: &mut Vec<ReplicaOutput>,
    ) {
        let raft = &self.raft_node.raft;
        let context = ValidationContext {
            id: self.id,
            last_index: raft.raft_log.last_index(),
            leader: NodeId(raft.leader_id),
            is_leader: self.is_leader(),
            is_log_durable: self.is_log_durable(),
            pending_reads: raft.pending_read_count(),
            matched: raft.prs().get(from.0).map_or(0, |progress| progress.matched),
        };
        if !validate::is_valid_message(&message, from, &context) {
            return;
        }
        let term = message.term;
        let is_ack = is_follower_ack(&message.body);
        match message.body {
            MessageBody::SnapshotChunk(chunk) => {
                self.handle_snapshot_chunk(now, from, term, chunk, out)
            }
            MessageBody::Append { .. }
            | MessageBody::AppendAccepted { .. }
            | MessageBody::AppendRejected { .. }
            | MessageBody::Heartbeat { .. }
            | MessageBody::HeartbeatResponse { .. }
            | MessageBody::RequestVote { .. }
            | MessageBody::VoteResponse { .. }
            | MessageBody::ReadIndex { .. }
            | MessageBody::ReadIndexResponse { .. } => self.step_message(now, message, out),
            MessageBody::Forward { .. } | MessageBody::ForwardResponse { .. } => {}
        }
        let raft = &self.raft_node.raft;
        let is_leader_contact = raft.leader_id == from.0 || self.is_leader() && is_ack;
        if term == raft.term && is_leader_contact {
            self.last_contact = now;
        }
        self.needs_tick = true;
    }

    fn step_message(&mut self, now: Time, message: Message, out: &mut Vec<ReplicaOutput>) {
        if let MessageBody::Append { entries, .. } = &message.body {
            self.entry_bytes_this_tick +=
                entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        }
        if let Some(raft_message) = convert::message_to_raft(message) {
            // Ignore errors, which only mean a late response from a former member.
            let _ = self.raft_node.step(raft_message);
        }
        // Do not wait for the tick, so that the accumulated entries still fit in one journal
        // record.
        if self.entry_bytes_this_tick > 4 * APPEND_BYTES_MAX {
            self.process_ready(now, out);
        }
    }

    /// Returns the status of the catalog as this replica sees it.
    pub fn status(&self) -> ReplicaStatus {
        let raft = &self.raft_node.raft;
        ReplicaStatus {
            node: self.id,
            leader: (raft.leader_id != 0).then_some(NodeId(raft.leader_id)),
            term: raft.term,
            committed: raft.raft_log.committed,
            applied: self.last_applied.index,
            revision: self.directory.revision(),
            hash: self.directory.hash(),
            voters: self.membership.voters.clone(),
            outgoing: self.membership.outgoing.clone(),
            learners: self.membership.learners.clone(),
        }
    }
}

fn is_follower_ack(body: &MessageBody) -> bool {
    matches!(body, MessageBody::AppendAccepted { .. } | MessageBody::HeartbeatResponse { .. })
}

/// If a tick is this late, the process is assumed to have been paused.
const LATE_TICK: Span = Span::secs(1);
