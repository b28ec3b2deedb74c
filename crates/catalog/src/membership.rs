//! Adds and removes catalog replicas (Raft membership changes). Only one change runs at a time.
//!
//! A new member joins as a *learner*, which receives the log but does not vote. The set of voters
//! changes in two steps: the catalog enters a *joint configuration*, which needs majorities of both
//! the old and the new voters, and then leaves it.
//!
//! The Raft library silently turns an invalid change into an empty entry. Each change therefore
//! carries an id, and the client is answered only after an entry with that id has been applied. If
//! the change needs a joint configuration, the answer also waits until the catalog has left that
//! configuration. A new leader completes a joint change that its predecessor started.

use std::collections::BTreeSet;

use muster_proto::catalog::raft::Membership;
use muster_proto::catalog::{
    CatalogCommand, Member, MembershipChange, NodeId, RequestError, Response, Value,
};
use muster_proto::limits::MEMBERS_MAX;
use muster_proto::{Peer, Role, Time};
use raft::ProgressState;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, EntryType,
};
use serde::{Deserialize, Serialize};

use crate::directory::{Directory, member_key};
use crate::requests::RequestStage;
use crate::{CatalogReplica, HaltReason, ReplicaOutput, RequestId, convert};

/// A change that this leader has proposed.
#[derive(Debug)]
pub(crate) struct PendingChange {
    pub(crate) request: RequestId,
    id: ChangeId,
}

/// Identifies a change: the proposer's node id, the random number that the proposer chose at
/// startup (`process_run`), and the request id.
type ChangeId = (NodeId, u64, u64);

/// The contents of a membership entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MembershipEntry {
    id: ChangeId,
    /// The leader that proposed the change.
    by: Peer,
    step: MembershipStep,
}

/// One step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum MembershipStep {
    AddLearner(Member),
    RemoveLearner(NodeId),
    /// Enters a joint configuration, in which both the old and the new majority are needed.
    EnterJoint {
        /// The learners that get a vote.
        promote: Vec<NodeId>,
        /// The members that are removed.
        remove: Vec<NodeId>,
    },
    /// Leaves the joint configuration: only the new majority is needed.
    LeaveJoint,
}

impl MembershipStep {
    /// Converts the step for the library.
    fn to_raft(&self) -> ConfChangeV2 {
        let single = |node: &NodeId, change_type| {
            let mut single = ConfChangeSingle { node_id: node.0, ..ConfChangeSingle::default() };
            single.set_change_type(change_type);
            single
        };
        let mut change = ConfChangeV2::default();
        let changes = match self {
            MembershipStep::AddLearner(member) => {
                vec![single(&member.node, ConfChangeType::AddLearnerNode)]
            }
            MembershipStep::RemoveLearner(node) => vec![single(node, ConfChangeType::RemoveNode)],
            MembershipStep::EnterJoint { promote, remove } => {
                change.set_transition(ConfChangeTransition::Explicit);
                let promoted = promote.iter().map(|node| single(node, ConfChangeType::AddNode));
                let removed = remove.iter().map(|node| single(node, ConfChangeType::RemoveNode));
                promoted.chain(removed).collect()
            }
            MembershipStep::LeaveJoint => Vec::new(),
        };
        change.set_changes(changes.into());
        change
    }
}

impl CatalogReplica {
    /// Starts a membership change, if it is possible.
    pub(crate) fn change_membership(
        &mut self,
        request: RequestId,
        deadline: Time,
        change: MembershipChange,
        out: &mut Vec<ReplicaOutput>,
    ) {
        let proposal_result = if !self.is_leader() {
            Err(RequestError::NotLeader { hint: self.leader_hint() })
        } else if self
            .pending_change
            .as_ref()
            .is_some_and(|other| self.requests.contains(other.request))
        {
            Err(RequestError::Busy)
        } else {
            let step = self.first_step(change).ok_or(RequestError::InvalidChange);
            step.and_then(|step| self.propose_step((self.id, self.process_run, request.0), step))
        };
        match proposal_result {
            Ok(id) => {
                self.requests.insert(request, deadline, RequestStage::Proposed);
                self.pending_change = Some(PendingChange { request, id });
            }
            Err(error) => {
                let response = Response::Error(error);
                out.push(ReplicaOutput::Respond { request, response });
            }
        }
    }

    /// Returns whether a peer may request this change. Users may request any change. A replica may
    /// only add or promote itself, or replace its old node id after losing its storage.
    pub(crate) fn may_change_membership(
        &self,
        requester: &Peer,
        change: &MembershipChange,
    ) -> bool {
        let belongs_to_requester =
            |node: &NodeId| self.member(*node).is_some_and(|member| member.peer == *requester);
        match (requester.role, change) {
            (Role::User, _) => true,
            (Role::Catalog, MembershipChange::AddLearner(member)) => member.peer == *requester,
            (Role::Catalog, MembershipChange::Promote(node)) => belongs_to_requester(node),
            (Role::Catalog, MembershipChange::Replace { old, new }) => {
                belongs_to_requester(old) && belongs_to_requester(new)
            }
            (Role::Catalog, MembershipChange::Remove(_))
            | (Role::Master | Role::Foreman | Role::Worker | Role::Submitter | Role::Observer, _) => {
                false
            }
        }
    }

    /// Returns the first step of a change, or `None` if the change is invalid.
    fn first_step(&self, change: MembershipChange) -> Option<MembershipStep> {
        let Membership { voters, learners, .. } = &self.membership;
        let members = nodes_of(&self.membership);
        match change {
            MembershipChange::AddLearner(member) => {
                let is_new = member.is_within() && !members.contains(&member.node);
                (is_new && members.len() < MEMBERS_MAX)
                    .then_some(MembershipStep::AddLearner(member))
            }
            MembershipChange::Promote(node) => (learners.contains(&node)
                && self.has_caught_up(node))
            .then(|| MembershipStep::EnterJoint { promote: vec![node], remove: Vec::new() }),
            MembershipChange::Remove(node) if learners.contains(&node) => {
                Some(MembershipStep::RemoveLearner(node))
            }
            MembershipChange::Remove(node) => (voters.contains(&node) && voters.len() > 1)
                .then(|| MembershipStep::EnterJoint { promote: Vec::new(), remove: vec![node] }),
            MembershipChange::Replace { old, new } => {
                let is_valid =
                    voters.contains(&old) && learners.contains(&new) && self.has_caught_up(new);
                is_valid
                    .then(|| MembershipStep::EnterJoint { promote: vec![new], remove: vec![old] })
            }
        }
    }

    /// Returns whether a learner has nearly the whole log. A lagging voter would delay commits that
    /// need its vote.
    fn has_caught_up(&self, node: NodeId) -> bool {
        let last = self.raft_node.raft.raft_log.last_index();
        self.raft_node.raft.prs().get(node.0).is_some_and(|progress| {
            progress.state == ProgressState::Replicate && progress.matched + LAG_ENTRIES_MAX >= last
        })
    }

    fn propose_step(
        &mut self,
        id: ChangeId,
        step: MembershipStep,
    ) -> Result<ChangeId, RequestError> {
        let is_leave = step == MembershipStep::LeaveJoint;
        // `outgoing` holds the old voters, and is empty outside a joint configuration.
        let is_joint = !self.membership.outgoing.is_empty();
        // A joint configuration allows only `LeaveJoint`, and `LeaveJoint` needs a joint
        // configuration.
        if self.raft_node.raft.has_pending_conf() || is_joint != is_leave {
            return Err(RequestError::Busy);
        }
        let change = step.to_raft();
        let by = self.peer.clone();
        let mut context = vec![ENTRY_SCHEMA];
        muster_proto::tagged::append(&MembershipEntry { id, by, step }, &mut context);
        let is_accepted = self.raft_node.propose_conf_change(context, change).is_ok();
        let entries = self.raft_node.raft.raft_log.unstable_entries();
        // Check what was appended, because the library replaces an invalid change with an empty
        // entry.
        let is_change =
            |entry: &raft::eraftpb::Entry| entry.get_entry_type() == EntryType::EntryConfChangeV2;
        if is_accepted && entries.last().is_some_and(is_change) {
            return Ok(id);
        }
        Err(RequestError::Busy)
    }

    /// Leaves a joint configuration, whichever leader entered it.
    pub(crate) fn leave_joint(&mut self) {
        if self.membership.outgoing.is_empty() || self.raft_node.raft.has_pending_conf() {
            return;
        }
        let change_id =
            self.pending_change.as_ref().map_or((self.id, self.process_run, 0), |change| change.id);
        // If the proposal is refused, the next tick tries again.
        let _ = self.propose_step(change_id, MembershipStep::LeaveJoint);
    }

    pub(crate) fn apply_membership(
        &mut self,
        index: u64,
        context: &[u8],
        out: &mut Vec<ReplicaOutput>,
    ) {
        let Some(entry) = decode_entry(context) else {
            return self.halt(HaltReason::NewerRelease { index }, out);
        };
        let members_before = nodes_of(&self.membership);
        let newcomer = match &entry.step {
            MembershipStep::AddLearner(member) => Some(member),
            MembershipStep::RemoveLearner(_)
            | MembershipStep::EnterJoint { .. }
            | MembershipStep::LeaveJoint => None,
        };
        let is_full = newcomer.is_some() && members_before.len() >= MEMBERS_MAX;
        // Skipping an invalid change is safe: all replicas have the same membership at this entry,
        // so they all skip it.
        if !is_full && let Ok(state) = self.raft_node.apply_conf_change(&entry.step.to_raft()) {
            self.membership = convert::membership_from_raft(&state);
        }
        let members_after = nodes_of(&self.membership);
        self.directory.set_members(&entry.by, &members_after, newcomer);
        let is_removed = members_before.contains(&self.id) && !members_after.contains(&self.id);
        self.answer_change(&entry, is_removed, out);
        if is_removed {
            return self.halt(HaltReason::Removed, out);
        }
        if self.is_leader() && !self.raft_node.raft.promotable() {
            // Step down, because this replica is no longer a voter. Otherwise the library would
            // continue to lead, and panic at the next commit.
            let term = self.raft_node.raft.term;
            self.raft_node.raft.become_follower(term, 0);
        }
        self.needs_commit_record = true;
        self.needs_snapshot |= newcomer.is_some();
        self.outgoing_snapshots.retain(|node, _| members_after.contains(node));
        self.needs_tick = true;
    }

    /// Arranges the reply to the client that requested a now completed change.
    ///
    /// The operator may delete the old replicas right after the reply. But a follower that has not
    /// yet recorded the change as committed would still need their votes after a restart.
    ///
    /// The reply therefore waits until one more entry, a dummy `CheckHash`, is committed. The
    /// message that replicates the dummy also carries the new commit index, so by then a majority
    /// has recorded the change as committed.
    fn answer_change(
        &mut self,
        entry: &MembershipEntry,
        is_removed: bool,
        out: &mut Vec<ReplicaOutput>,
    ) {
        let is_complete = !matches!(entry.step, MembershipStep::EnterJoint { .. });
        let completed_change =
            self.pending_change.as_ref().filter(|change| is_complete && change.id == entry.id);
        match completed_change.map(|change| change.request) {
            // This replica was removed and is about to halt, so answer without waiting for another
            // entry.
            Some(request) if is_removed => {
                self.requests.respond(request, Response::MembershipChanged, out)
            }
            Some(request) => self
                .internal_commands
                .push((Some(request), CatalogCommand::CheckHash { index: 0, hash: 0 })),
            None => {}
        }
    }
}

/// Returns the registration of a replica.
pub(crate) fn member_of(directory: &Directory, node: NodeId) -> Option<&Member> {
    if let Value::Member(member) = &directory.get(&member_key(node))?.value {
        Some(member)
    } else {
        None
    }
}

/// Returns all members, both voters and learners.
pub(crate) fn nodes_of(membership: &Membership) -> BTreeSet<NodeId> {
    let Membership { voters, outgoing, learners, learners_next } = membership;
    [voters, outgoing, learners, learners_next].into_iter().flatten().copied().collect()
}

fn decode_entry(context: &[u8]) -> Option<MembershipEntry> {
    let (schema, payload) = context.split_first()?;
    let Ok((entry, [])) = postcard::take_from_bytes(payload) else {
        return None;
    };
    (*schema == ENTRY_SCHEMA).then_some(entry)
}

const ENTRY_SCHEMA: u8 = 1;
/// The maximum number of entries by which a learner may lag and still become a voter. This many are
/// in flight during a round trip at full load.
const LAG_ENTRIES_MAX: u64 = 1_000;
