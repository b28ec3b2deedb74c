//! Tracks a catalog replica's client requests from arrival to response. Every request has a
//! deadline, and gets a response even if it times out.
//!
//! There are three main kinds of request:
//!
//! - A *command* changes the directory. The leader proposes it, and answers once it is applied.
//! - A *query* reads the directory.
//! - A *watch* waits for changes after a given revision.
//!
//! A request is refused as malformed unless it `is_within` the protocol's limits.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::catalog::{
    CatalogCommand, CommandReply, Filter, Freshness, LeaderHint, NodeId, Query, Refusal,
    RequestError, Response, Revision,
};
use muster_proto::limits::{APPEND_BYTES_MAX, ASK_WAIT_MAX, PENDING_REQUESTS_MAX};
use muster_proto::machine::Deadline;
use muster_proto::{Role, Span, Time};
use raft::eraftpb::{Message as RaftMessage, MessageType};

use crate::directory::Proposal;
use crate::forwarding::ForwardedRequest;
use crate::{CatalogOperation, CatalogReplica, IncomingRequest, ReplicaOutput, RequestId, convert};

/// The requests, with their stages and deadlines.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    by_id: BTreeMap<RequestId, (Time, RequestStage)>,
    deadlines: BTreeSet<(Time, RequestId)>,
    /// Commands that are not proposed yet, in order.
    waiting_commands: Vec<RequestId>,
    /// Maps the log index of each proposed command to its term and to the client request, if any.
    proposed: BTreeMap<u64, (u64, Option<RequestId>)>,
    watches: BTreeSet<RequestId>,
}

#[derive(Debug)]
pub(crate) enum RequestStage {
    /// A command that is not proposed yet, as an encoded `Proposal`.
    Waiting(Vec<u8>),
    /// A command or membership change that has been proposed and may be committed at any time.
    Proposed,
    /// A linearizable query that waits for Raft to confirm that this replica is up to date.
    Reading(Query),
    /// A watch that has delivered all changes up to a revision.
    Watching(Revision, Filter),
}

impl Requests {
    pub(crate) fn insert(&mut self, id: RequestId, deadline: Time, stage: RequestStage) {
        match &stage {
            RequestStage::Waiting(_) => self.waiting_commands.push(id),
            RequestStage::Watching(..) => {
                self.watches.insert(id);
            }
            RequestStage::Proposed | RequestStage::Reading(_) => {}
        }
        self.deadlines.insert((deadline, id));
        self.by_id.insert(id, (deadline, stage));
    }

    pub(crate) fn can_accept(&self, id: RequestId) -> bool {
        self.by_id.len() < PENDING_REQUESTS_MAX && !self.by_id.contains_key(&id)
    }

    pub(crate) fn contains(&self, id: RequestId) -> bool {
        self.by_id.contains_key(&id)
    }

    /// Removes a request that is answered or cancelled.
    pub(crate) fn remove(&mut self, id: RequestId) -> Option<RequestStage> {
        let (deadline, stage) = self.by_id.remove(&id)?;
        self.deadlines.remove(&(deadline, id));
        self.watches.remove(&id);
        Some(stage)
    }

    pub(crate) fn cancel(&mut self, id: RequestId) {
        self.remove(id);
    }

    /// Responds to a request if it is still pending.
    pub(crate) fn respond(
        &mut self,
        request: RequestId,
        response: Response,
        out: &mut Vec<ReplicaOutput>,
    ) {
        if self.remove(request).is_some() {
            out.push(ReplicaOutput::Respond { request, response });
        }
    }

    /// Fails all pending requests when the replica halts.
    pub(crate) fn fail_all(&mut self, out: &mut Vec<ReplicaOutput>) {
        for request in self.by_id.keys().copied().collect::<Vec<_>>() {
            let error =
                self.remove(request).map_or(RequestError::NoQuorum, |stage| timeout_error(&stage));
            let response = Response::Error(error);
            out.push(ReplicaOutput::Respond { request, response });
        }
    }

    pub(crate) fn deadline(&self) -> Option<Deadline> {
        let why = "a client waits for its answer";
        self.deadlines.first().map(|(at, _)| Deadline { at: *at, why })
    }

    pub(crate) fn check(&self) {
        assert_eq!(self.by_id.len(), self.deadlines.len(), "every request has one deadline");
        let deadlines_match = self
            .deadlines
            .iter()
            .all(|(at, id)| self.by_id.get(id).is_some_and(|(deadline, _)| deadline == at));
        assert!(deadlines_match, "every deadline belongs to a request");
    }

    /// Rebuilds a command that is not proposed yet as a request to forward to the leader.
    fn waiting_command(&self, id: RequestId) -> Option<ForwardedRequest> {
        let (deadline, RequestStage::Waiting(bytes)) = self.by_id.get(&id)? else {
            return None;
        };
        let proposal = decode_proposal(bytes)?;
        Some(ForwardedRequest {
            id,
            deadline: *deadline,
            requester: proposal.requester,
            operation: CatalogOperation::Command(proposal.id, proposal.command),
        })
    }

    /// Takes about one message's worth of waiting commands, oldest first, and marks them as
    /// proposed.
    fn take_batch(&mut self) -> Vec<(RequestId, Vec<u8>)> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut taken_count = 0;
        for id in &self.waiting_commands {
            if bytes > APPEND_BYTES_MAX / 2 {
                break;
            }
            taken_count += 1;
            if let Some((_, stage)) = self.by_id.get_mut(id)
                && let RequestStage::Waiting(command) = stage
            {
                bytes += command.len();
                batch.push((*id, std::mem::take(command)));
                *stage = RequestStage::Proposed;
            }
        }
        self.waiting_commands.drain(..taken_count);
        batch
    }
}

/// Returns the error for a request that times out in `stage`.
fn timeout_error(stage: &RequestStage) -> RequestError {
    match stage {
        RequestStage::Waiting(_) | RequestStage::Reading(_) | RequestStage::Watching(..) => {
            RequestError::NoQuorum
        }
        RequestStage::Proposed => RequestError::OutcomeUnknown,
    }
}

impl CatalogReplica {
    pub(crate) fn handle_request(
        &mut self,
        now: Time,
        incoming: IncomingRequest,
        out: &mut Vec<ReplicaOutput>,
    ) {
        let IncomingRequest { id: request, requester, timeout, operation } = incoming;
        if !self.requests.can_accept(request) {
            let response = Response::Error(RequestError::Busy);
            return out.push(ReplicaOutput::Respond { request, response });
        }
        // Respond after 7/8 of the client's timeout at the latest, so that the response arrives in
        // time.
        let timeout = timeout.0.min(ASK_WAIT_MAX.0);
        let deadline = now + Span(timeout - timeout / 8);
        match operation {
            // Forward without validating, because a follower's state may be stale.
            CatalogOperation::Command(..) | CatalogOperation::ChangeMembership(_)
                if self.can_forward(request) =>
            {
                let id = request;
                self.forward(now, ForwardedRequest { id, deadline, requester, operation }, out);
            }
            CatalogOperation::Command(id, command) => {
                self.handle_command(request, deadline, Proposal { requester, id, command }, out)
            }
            CatalogOperation::Query(query, freshness) => {
                self.handle_query(now, request, deadline, query, freshness, out)
            }
            CatalogOperation::Watch(since, filter) => {
                if filter.is_within() {
                    self.requests.insert(request, deadline, RequestStage::Watching(since, filter));
                    self.notify_watch(request, out);
                } else {
                    out.push(refusal(request, Refusal::Malformed));
                }
            }
            CatalogOperation::ChangeMembership(change)
                if self.may_change_membership(&requester, &change) =>
            {
                self.change_membership(request, deadline, change, out);
            }
            CatalogOperation::ChangeMembership(_) => {
                out.push(refusal(request, Refusal::NotAllowed))
            }
        }
        self.needs_tick = true;
    }

    fn handle_command(
        &mut self,
        request: RequestId,
        deadline: Time,
        proposal: Proposal,
        out: &mut Vec<ReplicaOutput>,
    ) {
        // These roles may only read, so keep them from filling the log. `SetCommandVersion` is only
        // ever replayed.
        if matches!(proposal.requester.role, Role::Submitter | Role::Observer)
            || matches!(proposal.command, CatalogCommand::SetCommandVersion { .. })
        {
            return out.push(refusal(request, Refusal::NotAllowed));
        }
        if !proposal.command.is_within() {
            return out.push(refusal(request, Refusal::Malformed));
        }
        self.requests.insert(request, deadline, RequestStage::Waiting(encode_proposal(&proposal)));
    }

    fn handle_query(
        &mut self,
        now: Time,
        request: RequestId,
        deadline: Time,
        query: Query,
        freshness: Freshness,
        out: &mut Vec<ReplicaOutput>,
    ) {
        if !query.is_within() {
            return out.push(refusal(request, Refusal::Malformed));
        }
        match (freshness, &query) {
            (Freshness::Stale, _) | (Freshness::Linearizable, Query::Status) => {
                let response = self.query_directory(&query, now.since(self.last_contact));
                out.push(ReplicaOutput::Respond { request, response });
            }
            (Freshness::Linearizable, Query::Get(_) | Query::List { .. }) => {
                self.requests.insert(request, deadline, RequestStage::Reading(query));
                self.reads.add(request);
            }
        }
    }

    /// Queries the local directory. `age` tells the client how stale the answer may be.
    pub(crate) fn query_directory(&self, query: &Query, age: Span) -> Response {
        match query {
            Query::Get(key) => Response::Found(self.directory.get_page(key, age)),
            Query::List { filter, after, limit } => {
                Response::Found(self.directory.list(filter, after.as_deref(), *limit, age))
            }
            Query::Status => Response::Status(self.status()),
        }
    }

    /// On the leader, proposes the waiting commands in batches. On a follower, forwards them to the
    /// leader or redirects the clients to it.
    pub(crate) fn propose_waiting(&mut self, now: Time, out: &mut Vec<ReplicaOutput>) {
        if self.is_leader() {
            let internal_commands = std::mem::take(&mut self.internal_commands);
            let mut batch: Vec<(Option<RequestId>, Vec<u8>)> = Vec::new();
            for (request, command) in internal_commands {
                let requester = self.peer.clone();
                let id = None;
                batch.push((request, encode_proposal(&Proposal { requester, id, command })));
            }
            while !batch.is_empty() || !self.requests.waiting_commands.is_empty() {
                let client_commands = self.requests.take_batch();
                batch.extend(
                    client_commands.into_iter().map(|(request, bytes)| (Some(request), bytes)),
                );
                self.propose(std::mem::take(&mut batch), out);
            }
            return;
        }
        self.internal_commands.clear();
        if let Some(hint) = self.leader_hint() {
            for request in std::mem::take(&mut self.requests.waiting_commands) {
                if let Some(waiting) =
                    self.requests.waiting_command(request).filter(|_| self.can_forward(request))
                {
                    self.forward(now, waiting, out);
                    continue;
                }
                let hint = Some(hint.clone());
                let response = Response::Error(RequestError::NotLeader { hint });
                self.requests.respond(request, response, out);
            }
        }
    }

    fn propose(&mut self, batch: Vec<(Option<RequestId>, Vec<u8>)>, out: &mut Vec<ReplicaOutput>) {
        // Skip an empty batch, which would make the Raft library panic.
        if batch.is_empty() {
            return;
        }
        let (requests, entries): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|(request, bytes)| (request, convert::data_entry(bytes))).unzip();
        let next_index = self.raft_node.raft.raft_log.last_index() + 1;
        let term = self.raft_node.raft.term;
        let mut message = RaftMessage::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.id.0;
        message.set_entries(entries.into());
        // The library refuses the whole batch if too much data is uncommitted.
        let is_accepted = self.raft_node.step(message).is_ok();
        for (index, request) in (next_index..).zip(requests) {
            if is_accepted {
                self.requests.proposed.insert(index, (term, request));
            } else if let Some(request) = request {
                self.requests.respond(request, Response::Error(RequestError::Busy), out);
            }
        }
    }

    /// Answers the request that was proposed at `index`. A different `term` means that another
    /// leader has overwritten the proposal, so the request's command was not applied.
    pub(crate) fn entry_applied(
        &mut self,
        index: u64,
        term: u64,
        reply: Option<CommandReply>,
        out: &mut Vec<ReplicaOutput>,
    ) {
        let Some((proposed_term, Some(request))) = self.requests.proposed.remove(&index) else {
            return;
        };
        // A membership change is answered through a dummy command that follows it in the log. If
        // the dummy was overwritten, the change itself may still have taken effect.
        let is_membership_change =
            self.pending_change.take_if(|change| change.request == request).is_some();
        let response = match reply {
            Some(_) if proposed_term == term && is_membership_change => Response::MembershipChanged,
            Some(reply) if proposed_term == term => Response::Applied(reply),
            Some(_) | None if is_membership_change => Response::Error(RequestError::OutcomeUnknown),
            Some(_) | None => Response::Error(RequestError::NotLeader { hint: self.leader_hint() }),
        };
        self.requests.respond(request, response, out);
    }

    /// Answers `OutcomeUnknown` to all requests proposed up to `snapshot_index`. A snapshot has
    /// replaced their log entries, and does not say what their results were.
    pub(crate) fn entries_superseded_by_snapshot(
        &mut self,
        snapshot_index: u64,
        out: &mut Vec<ReplicaOutput>,
    ) {
        let later = self.requests.proposed.split_off(&(snapshot_index + 1));
        for (_, request) in std::mem::replace(&mut self.requests.proposed, later).into_values() {
            if let Some(request) = request {
                self.requests.respond(request, Response::Error(RequestError::OutcomeUnknown), out);
            }
        }
    }

    pub(crate) fn answer_expired(&mut self, now: Time, out: &mut Vec<ReplicaOutput>) {
        while let Some((at, request)) = self.requests.deadlines.first().copied() {
            if at > now {
                break;
            }
            let Some(stage) = self.requests.remove(request) else {
                break;
            };
            let response = match stage {
                RequestStage::Watching(revision, _) => {
                    Response::Changes { changes: Vec::new(), revision }
                }
                RequestStage::Waiting(_) | RequestStage::Proposed | RequestStage::Reading(_) => {
                    Response::Error(timeout_error(&stage))
                }
            };
            out.push(ReplicaOutput::Respond { request, response });
        }
    }

    /// Sends new changes to the watches.
    pub(crate) fn notify_watches(&mut self, out: &mut Vec<ReplicaOutput>) {
        if self.notified_revision == self.directory.revision() {
            return;
        }
        self.notified_revision = self.directory.revision();
        for request in self.requests.watches.iter().copied().collect::<Vec<_>>() {
            self.notify_watch(request, out);
        }
    }

    fn notify_watch(&mut self, request: RequestId, out: &mut Vec<ReplicaOutput>) {
        let Some((_, RequestStage::Watching(since, filter))) =
            self.requests.by_id.get_mut(&request)
        else {
            return;
        };
        let response = match self.directory.changes(*since, filter) {
            Ok((changes, revision)) if changes.is_empty() => {
                *since = revision;
                return;
            }
            Ok((changes, revision)) => Response::Changes { changes, revision },
            Err(oldest) => Response::Error(RequestError::Compacted { oldest }),
        };
        self.requests.respond(request, response, out);
    }

    /// Returns the leader, if known.
    pub(crate) fn leader_hint(&self) -> Option<LeaderHint> {
        let node = NodeId(self.raft_node.raft.leader_id);
        (node.0 != 0 && node != self.id).then(|| LeaderHint {
            node,
            addresses: self.member(node).map_or_else(Vec::new, |member| member.addresses.clone()),
        })
    }
}

fn refusal(request: RequestId, refusal: Refusal) -> ReplicaOutput {
    let response = Response::Applied(CommandReply::Refused(refusal));
    ReplicaOutput::Respond { request, response }
}

/// Encodes a proposal as the data of an entry, with its schema in front.
fn encode_proposal(proposal: &Proposal) -> Vec<u8> {
    let mut bytes = vec![PROPOSAL_SCHEMA];
    muster_proto::tagged::append(proposal, &mut bytes);
    bytes
}

/// Decodes the proposal of an entry. Returns `None` if this release cannot read it.
pub(crate) fn decode_proposal(bytes: &[u8]) -> Option<Proposal> {
    let (schema, payload) = bytes.split_first()?;
    let Ok((proposal, [])) = postcard::take_from_bytes(payload) else {
        return None;
    };
    (*schema == PROPOSAL_SCHEMA).then_some(proposal)
}

const PROPOSAL_SCHEMA: u8 = 1;
