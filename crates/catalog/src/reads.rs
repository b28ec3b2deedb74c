//! Linearizable reads, using Raft's read index. The reads that arrive in one tick form a round. A
//! majority confirms the commit index once for the round, and the reads are answered when that
//! index has been applied.
//!
//! The Raft library sometimes drops a read silently. An unconfirmed round is therefore retried with
//! a new id for as long as a client waits.

use std::collections::VecDeque;

use muster_proto::catalog::NodeId;
use muster_proto::{Span, Time};
use raft::ReadState;

use crate::requests::RequestStage;
use crate::{CatalogReplica, ReplicaOutput, RequestId};

/// Pending reads. A read moves from `waiting` to `unconfirmed`, and then to `confirmed`.
#[derive(Debug, Default)]
pub(crate) struct PendingReads {
    waiting: Vec<RequestId>,
    /// Unconfirmed rounds, oldest first.
    unconfirmed: VecDeque<ReadRound>,
    /// The reads of each confirmed round, with the log index that must be applied before answering
    /// them.
    confirmed: Vec<(u64, Vec<RequestId>)>,
    /// The number of the last round.
    last_round: u64,
}

#[derive(Debug)]
struct ReadRound {
    number: u64,
    started_at: Time,
    requests: Vec<RequestId>,
}

impl PendingReads {
    pub(crate) fn add(&mut self, request: RequestId) {
        self.waiting.push(request);
    }
}

impl CatalogReplica {
    /// Requests a confirmation of the waiting reads, if a leader is known.
    pub(crate) fn confirm_reads(&mut self, now: Time) {
        // A confirmation takes up to two round trips: from a follower to the leader, and from the
        // leader to a majority. Retry after three.
        let retry_delay = READ_RETRY.max(Span(3 * self.round_trip().0));
        while let Some(round) = self.reads.unconfirmed.front()
            && now.since(round.started_at) >= retry_delay
        {
            let requests = self.reads.unconfirmed.pop_front().map(|round| round.requests);
            self.reads.waiting.extend(requests.into_iter().flatten());
        }
        let requests = &self.requests;
        self.reads.waiting.retain(|request| requests.contains(*request));
        let leader = NodeId(self.raft_node.raft.leader_id);
        let can_confirm = if self.is_leader() {
            // The Raft library drops reads until the leader has committed an entry in its term.
            self.raft_node.raft.commit_to_current_term()
        } else {
            self.linked_replicas.contains(&leader)
        };
        if self.reads.waiting.is_empty() || !can_confirm {
            return;
        }
        self.reads.last_round += 1;
        let number = self.reads.last_round;
        self.raft_node.read_index(self.round_id(number));
        self.reads.unconfirmed.push_back(ReadRound {
            number,
            started_at: now,
            requests: std::mem::take(&mut self.reads.waiting),
        });
    }

    /// Returns the id of a read round. The id is unique across replicas and restarts, because it
    /// includes the node id and `process_run`, a random number chosen at startup.
    fn round_id(&self, number: u64) -> Vec<u8> {
        [self.id.0, self.process_run, number].iter().flat_map(|part| part.to_le_bytes()).collect()
    }

    pub(crate) fn reads_confirmed(&mut self, now: Time, states: Vec<ReadState>) {
        for state in states {
            let rounds = &self.reads.unconfirmed;
            let matches_context =
                |round: &ReadRound| self.round_id(round.number) == state.request_ctx;
            if let Some(position) = rounds.iter().position(matches_context)
                && let Some(round) = self.reads.unconfirmed.remove(position)
            {
                self.reads.confirmed.push((state.index, round.requests));
                self.last_contact = now;
            }
        }
    }

    /// Answers the confirmed reads whose log index has been applied.
    pub(crate) fn answer_reads(&mut self, out: &mut Vec<ReplicaOutput>) {
        let applied_index = self.last_applied.index;
        let (due, later) = std::mem::take(&mut self.reads.confirmed)
            .into_iter()
            .partition(|(index, _)| *index <= applied_index);
        self.reads.confirmed = later;
        let due: Vec<(u64, Vec<RequestId>)> = due;
        for request in due.into_iter().flat_map(|(_, requests)| requests) {
            if let Some(RequestStage::Reading(query)) = self.requests.remove(request) {
                let response = self.query_directory(&query, Span::ZERO);
                out.push(ReplicaOutput::Respond { request, response });
            }
        }
    }
}

/// The minimum delay before an unconfirmed read is retried.
const READ_RETRY: Span = Span::millis(500);
