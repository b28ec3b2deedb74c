//! Forwards commands and membership changes to the Raft leader, so that a client needs to reach
//! only one catalog replica (C11 in `docs/reference/guarantees.md`). Also reports the round-trip
//! time between replicas.
//!
//! ```text
//! client ──request──> follower ──Forward──> leader
//!        <─response──          <─ForwardResponse──
//! ```
//!
//! A request is forwarded at most once. If the leader or the link to it is lost, the outcome is
//! unknown. The client then retries with the same command id, so the command is still applied only
//! once (guarantee C10). If this replica has no link to the leader, the client is redirected to the
//! leader instead.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::catalog::raft::{Message, MessageBody};
use muster_proto::catalog::{NodeId, RequestError, Response};
use muster_proto::machine::Gate;
use muster_proto::wire::CatalogOperation;
use muster_proto::{Peer, Span, Time};

use crate::requests::RequestStage;
use crate::{CatalogReplica, IncomingRequest, ReplicaOutput, RequestId};

/// The requests that this replica has forwarded, or that other replicas have forwarded to it.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// The replicas whose links are established and measured.
    pub accepting_replicas: BTreeSet<NodeId>,
    /// The leader to which the requests in `sent` went.
    leader: Option<NodeId>,
    /// The forwarded requests that wait for the leader's response.
    sent: BTreeSet<RequestId>,
    /// The sender of each received request, and the sender's number for the request.
    received: BTreeMap<RequestId, (NodeId, u64)>,
    received_count: u64,
}

/// A request to forward to the leader. It must be answered by `deadline`.
pub(crate) struct ForwardedRequest {
    pub id: RequestId,
    pub deadline: Time,
    pub requester: Peer,
    pub operation: CatalogOperation,
}

impl CatalogReplica {
    /// Returns whether the leader is connected and `request` came directly from a client.
    pub(crate) fn can_forward(&self, request: RequestId) -> bool {
        let leader = NodeId(self.raft_node.raft.leader_id);
        self.forwarding.accepting_replicas.contains(&leader)
            && !self.forwarding.received.contains_key(&request)
    }

    /// Sends a request to the leader.
    pub(crate) fn forward(
        &mut self,
        now: Time,
        request: ForwardedRequest,
        out: &mut Vec<ReplicaOutput>,
    ) {
        self.fail_orphaned_forwards(out);
        let leader = NodeId(self.raft_node.raft.leader_id);
        self.requests.remove(request.id);
        (self.requests).insert(request.id, request.deadline, RequestStage::Proposed);
        self.forwarding.leader = Some(leader);
        self.forwarding.sent.insert(request.id);
        let body = MessageBody::Forward {
            number: self.wire_request_number(request.id),
            requester: request.requester,
            timeout: request.deadline.since(now),
            operation: Box::new(request.operation),
        };
        out.push(self.send_now(leader, body));
    }

    /// Handles a request that a follower has forwarded.
    pub(crate) fn receive_forwarded(
        &mut self,
        now: Time,
        from: NodeId,
        incoming: IncomingRequest,
        out: &mut Vec<ReplicaOutput>,
    ) {
        self.forwarding.received_count += 1;
        let id = RequestId(FORWARDED_ID_BASE + self.forwarding.received_count);
        self.forwarding.received.insert(id, (from, incoming.id.0));
        self.handle_request(now, IncomingRequest { id, ..incoming }, out);
    }

    /// Passes the leader's response on to the client.
    pub(crate) fn receive_response(
        &mut self,
        from: NodeId,
        number: u64,
        response: Response,
        out: &mut Vec<ReplicaOutput>,
    ) {
        // Recover the local id: `wire_request_number` is its own inverse.
        let request = RequestId(self.wire_request_number(RequestId(number)));
        if self.forwarding.leader != Some(from) || !self.forwarding.sent.remove(&request) {
            return;
        }
        let response = if let Response::Error(RequestError::NotLeader { .. }) = response {
            // The former leader did not apply the request. Answer `Busy`, so that the client
            // retries at this replica, which will learn of the next leader.
            Response::Error(RequestError::Busy)
        } else {
            response
        };
        self.requests.respond(request, response, out);
    }

    /// Fails all forwarded requests with `OutcomeUnknown` if the leader has changed or
    /// disconnected. Also stops tracking requests that are already answered.
    pub(crate) fn fail_orphaned_forwards(&mut self, out: &mut Vec<ReplicaOutput>) {
        let forwarding = &mut self.forwarding;
        let leader = NodeId(self.raft_node.raft.leader_id);
        if forwarding.leader != Some(leader) || !forwarding.accepting_replicas.contains(&leader) {
            for request in std::mem::take(&mut forwarding.sent) {
                let response = Response::Error(RequestError::OutcomeUnknown);
                self.requests.respond(request, response, out);
            }
        }
        // Forget requests that were answered without the leader, for example after a timeout.
        while (forwarding.sent.first()).is_some_and(|oldest| !self.requests.contains(*oldest)) {
            forwarding.sent.pop_first();
        }
    }

    /// Rewrites each response to a forwarded request into a message to the replica that forwarded
    /// it.
    pub(crate) fn route_forwarded_responses(&mut self, outputs: &mut [ReplicaOutput]) {
        for output in outputs {
            if let ReplicaOutput::Respond { request, response } = output
                && let Some((node, number)) = self.forwarding.received.remove(request)
            {
                let response = Box::new(response.clone());
                *output = self.send_now(node, MessageBody::ForwardResponse { number, response });
            }
        }
    }

    /// Converts a local request id to the number that is sent to the leader. Because this is an
    /// XOR, the same function also converts back. `process_run` is a random number chosen at
    /// startup, so a late response from before a restart does not match a new request.
    fn wire_request_number(&self, request: RequestId) -> u64 {
        request.0 ^ self.process_run
    }

    /// Builds an output that sends `body` to `node` without waiting for pending disk writes.
    fn send_now(&self, node: NodeId, body: MessageBody) -> ReplicaOutput {
        let message = Message { from: self.id, to: node, term: self.raft_node.raft.term, body };
        let gate = Gate::Now;
        ReplicaOutput::Send { node, message, gate }
    }

    /// Returns the longest measured round trip to another member, capped at `ROUND_TRIP_MAX`.
    pub fn round_trip(&self) -> Span {
        let member_round_trips =
            (self.round_trips.iter()).filter(|(node, _)| self.member(**node).is_some());
        let longest = member_round_trips.map(|(_, time)| *time).max();
        longest.unwrap_or_default().min(ROUND_TRIP_MAX)
    }
}

/// The base of the ids given to requests that other replicas forward. It is above the range that
/// the driver uses for client requests.
const FORWARDED_ID_BASE: u64 = 1 << 63;
/// The cap on the round-trip time from which timeouts are derived.
const ROUND_TRIP_MAX: Span = Span::millis(1_500);
