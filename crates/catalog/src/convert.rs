//! Converts between Muster's Raft types and those of the Raft library, field by field. Payloads
//! received from peers are passed through without being parsed.

use muster_proto::catalog::NodeId;
use muster_proto::catalog::raft::{
    Entry, EntryKind, HardState, Membership, Message, MessageBody, Snapshot, VoteKind, VoteResult,
};
use raft::eraftpb::{
    ConfState, Entry as RaftEntry, EntryType, HardState as RaftHardState, Message as RaftMessage,
    MessageType, Snapshot as RaftSnapshot,
};

/// Converts a message for the Raft library. Returns `None` for snapshot chunks and forwarding
/// messages, which the replica handles itself.
pub(crate) fn message_to_raft(message: Message) -> Option<RaftMessage> {
    let mut raft_message = RaftMessage {
        from: message.from.0,
        to: message.to.0,
        term: message.term,
        ..RaftMessage::default()
    };
    let kind = body_to_raft(message.body, &mut raft_message)?;
    raft_message.set_msg_type(kind);
    Some(raft_message)
}

fn body_to_raft(body: MessageBody, raft_message: &mut RaftMessage) -> Option<MessageType> {
    let kind = match body {
        MessageBody::Append { index, log_term, commit, entries } => {
            (raft_message.index, raft_message.log_term, raft_message.commit) =
                (index, log_term, commit);
            raft_message
                .set_entries(entries.into_iter().map(entry_to_raft).collect::<Vec<_>>().into());
            MessageType::MsgAppend
        }
        MessageBody::AppendAccepted { index, commit } => {
            (raft_message.index, raft_message.commit) = (index, commit);
            MessageType::MsgAppendResponse
        }
        MessageBody::AppendRejected { index, hint, hint_term, commit } => {
            (
                raft_message.index,
                raft_message.reject_hint,
                raft_message.log_term,
                raft_message.commit,
            ) = (index, hint, hint_term, commit);
            raft_message.reject = true;
            MessageType::MsgAppendResponse
        }
        MessageBody::Heartbeat { commit, context } => {
            raft_message.commit = commit;
            raft_message.context = context.into();
            MessageType::MsgHeartbeat
        }
        MessageBody::HeartbeatResponse { commit, context } => {
            raft_message.commit = commit;
            raft_message.context = context.into();
            MessageType::MsgHeartbeatResponse
        }
        MessageBody::RequestVote { .. } | MessageBody::VoteResponse { .. } => {
            return vote_to_raft(&body, raft_message);
        }
        MessageBody::SnapshotChunk(_) => return None,
        MessageBody::ReadIndex { context } => {
            raft_message.set_entries(vec![data_entry(context)].into());
            MessageType::MsgReadIndex
        }
        MessageBody::Forward { .. } | MessageBody::ForwardResponse { .. } => return None,
        MessageBody::ReadIndexResponse { index, context } => {
            raft_message.index = index;
            raft_message.set_entries(vec![data_entry(context)].into());
            MessageType::MsgReadIndexResp
        }
    };
    Some(kind)
}

fn vote_to_raft(body: &MessageBody, raft_message: &mut RaftMessage) -> Option<MessageType> {
    match *body {
        MessageBody::RequestVote { kind, index, log_term, commit, commit_term } => {
            (
                raft_message.index,
                raft_message.log_term,
                raft_message.commit,
                raft_message.commit_term,
            ) = (index, log_term, commit, commit_term);
            Some(match kind {
                VoteKind::PreVote => MessageType::MsgRequestPreVote,
                VoteKind::Vote => MessageType::MsgRequestVote,
            })
        }
        MessageBody::VoteResponse { kind, result } => {
            if let VoteResult::Rejected { commit, commit_term } = result {
                (raft_message.reject, raft_message.commit, raft_message.commit_term) =
                    (true, commit, commit_term);
            }
            Some(match kind {
                VoteKind::PreVote => MessageType::MsgRequestPreVoteResponse,
                VoteKind::Vote => MessageType::MsgRequestVoteResponse,
            })
        }
        MessageBody::Append { .. }
        | MessageBody::AppendAccepted { .. }
        | MessageBody::AppendRejected { .. }
        | MessageBody::Heartbeat { .. }
        | MessageBody::HeartbeatResponse { .. }
        | MessageBody::SnapshotChunk(_)
        | MessageBody::ReadIndex { .. }
        | MessageBody::Forward { .. }
        | MessageBody::ForwardResponse { .. }
        | MessageBody::ReadIndexResponse { .. } => None,
    }
}

/// Builds the message that makes the Raft library install `snapshot`.
pub(crate) fn snapshot_message_to_raft(
    from: NodeId,
    to: NodeId,
    term: u64,
    snapshot: &Snapshot,
) -> RaftMessage {
    let mut raft_message = RaftMessage::default();
    raft_message.set_msg_type(MessageType::MsgSnapshot);
    (raft_message.from, raft_message.to, raft_message.term) = (from.0, to.0, term);
    raft_message.set_snapshot(snapshot_to_raft(snapshot));
    raft_message
}

/// Converts a Raft library message to its wire form. Returns `None` for snapshots, which are sent
/// separately in chunks, and for message types that the catalog never sends.
pub(crate) fn message_from_raft(raft_message: RaftMessage) -> Option<Message> {
    let from = NodeId(raft_message.from);
    let to = NodeId(raft_message.to);
    let term = raft_message.term;
    let body = body_from_raft(raft_message)?;
    Some(Message { from, to, term, body })
}

fn body_from_raft(mut raft_message: RaftMessage) -> Option<MessageBody> {
    let body = match raft_message.get_msg_type() {
        MessageType::MsgAppend => MessageBody::Append {
            index: raft_message.index,
            log_term: raft_message.log_term,
            commit: raft_message.commit,
            entries: raft_message.take_entries().into_iter().map(entry_from_raft).collect(),
        },
        MessageType::MsgAppendResponse if raft_message.reject => MessageBody::AppendRejected {
            index: raft_message.index,
            hint: raft_message.reject_hint,
            hint_term: raft_message.log_term,
            commit: raft_message.commit,
        },
        MessageType::MsgAppendResponse => {
            MessageBody::AppendAccepted { index: raft_message.index, commit: raft_message.commit }
        }
        MessageType::MsgHeartbeat => MessageBody::Heartbeat {
            commit: raft_message.commit,
            context: raft_message.context.to_vec(),
        },
        MessageType::MsgHeartbeatResponse => MessageBody::HeartbeatResponse {
            commit: raft_message.commit,
            context: raft_message.context.to_vec(),
        },
        MessageType::MsgRequestPreVote => request_vote_from_raft(VoteKind::PreVote, &raft_message),
        MessageType::MsgRequestVote => request_vote_from_raft(VoteKind::Vote, &raft_message),
        MessageType::MsgRequestPreVoteResponse => {
            vote_response_from_raft(VoteKind::PreVote, &raft_message)
        }
        MessageType::MsgRequestVoteResponse => {
            vote_response_from_raft(VoteKind::Vote, &raft_message)
        }
        MessageType::MsgReadIndex => {
            MessageBody::ReadIndex { context: raft_message.entries.first()?.data.to_vec() }
        }
        MessageType::MsgReadIndexResp => MessageBody::ReadIndexResponse {
            index: raft_message.index,
            context: raft_message.entries.first()?.data.to_vec(),
        },
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgSnapshot
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgTransferLeader
        | MessageType::MsgTimeoutNow => return None,
    };
    Some(body)
}

fn request_vote_from_raft(kind: VoteKind, raft_message: &RaftMessage) -> MessageBody {
    MessageBody::RequestVote {
        kind,
        index: raft_message.index,
        log_term: raft_message.log_term,
        commit: raft_message.commit,
        commit_term: raft_message.commit_term,
    }
}

fn vote_response_from_raft(kind: VoteKind, raft_message: &RaftMessage) -> MessageBody {
    let result = if raft_message.reject {
        VoteResult::Rejected { commit: raft_message.commit, commit_term: raft_message.commit_term }
    } else {
        VoteResult::Granted
    };
    MessageBody::VoteResponse { kind, result }
}

pub(crate) fn data_entry(data: Vec<u8>) -> RaftEntry {
    RaftEntry { data: data.into(), ..RaftEntry::default() }
}

/// Converts a log entry for the Raft library. A membership change goes into the `context` field,
/// because the library would try to parse it if it were in `data`.
pub(crate) fn entry_to_raft(entry: Entry) -> RaftEntry {
    let mut raft_entry = RaftEntry::default();
    (raft_entry.index, raft_entry.term) = (entry.index, entry.term);
    match entry.kind {
        EntryKind::Normal => raft_entry.data = entry.data.into(),
        EntryKind::Membership => {
            raft_entry.set_entry_type(EntryType::EntryConfChangeV2);
            raft_entry.context = entry.data.into();
        }
    }
    raft_entry
}

pub(crate) fn entry_from_raft(raft_entry: RaftEntry) -> Entry {
    let (kind, data) = match raft_entry.get_entry_type() {
        EntryType::EntryNormal => (EntryKind::Normal, raft_entry.data.to_vec()),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
            (EntryKind::Membership, raft_entry.context.to_vec())
        }
    };
    Entry { index: raft_entry.index, term: raft_entry.term, kind, data }
}

pub(crate) fn hard_state_to_raft(hard_state: HardState) -> RaftHardState {
    let mut raft_state = RaftHardState::default();
    (raft_state.term, raft_state.vote, raft_state.commit) =
        (hard_state.term, hard_state.vote.0, hard_state.commit);
    raft_state
}

pub(crate) fn hard_state_from_raft(raft_state: &RaftHardState) -> HardState {
    HardState { term: raft_state.term, vote: NodeId(raft_state.vote), commit: raft_state.commit }
}

pub(crate) fn snapshot_to_raft(snapshot: &Snapshot) -> RaftSnapshot {
    let mut raft_snapshot =
        RaftSnapshot { data: snapshot.bytes.clone().into(), ..RaftSnapshot::default() };
    let meta = raft_snapshot.mut_metadata();
    (meta.index, meta.term) = (snapshot.index, snapshot.term);
    meta.set_conf_state(membership_to_raft(&snapshot.membership));
    raft_snapshot
}

pub(crate) fn snapshot_from_raft(raft_snapshot: &RaftSnapshot) -> Snapshot {
    let meta = raft_snapshot.get_metadata();
    Snapshot {
        index: meta.index,
        term: meta.term,
        membership: membership_from_raft(meta.get_conf_state()),
        bytes: raft_snapshot.data.to_vec(),
    }
}

pub(crate) fn membership_to_raft(membership: &Membership) -> ConfState {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let mut conf_state = ConfState::default();
    conf_state.set_voters(ids(&membership.voters));
    conf_state.set_voters_outgoing(ids(&membership.outgoing));
    conf_state.set_learners(ids(&membership.learners));
    conf_state.set_learners_next(ids(&membership.learners_next));
    conf_state
}

pub(crate) fn membership_from_raft(conf_state: &ConfState) -> Membership {
    // Sort the ids, because the library returns them in arbitrary order.
    let nodes = |ids: &[u64]| {
        let mut nodes: Vec<NodeId> = ids.iter().copied().map(NodeId).collect();
        nodes.sort_unstable();
        nodes
    };
    Membership {
        voters: nodes(conf_state.get_voters()),
        outgoing: nodes(conf_state.get_voters_outgoing()),
        learners: nodes(conf_state.get_learners()),
        learners_next: nodes(conf_state.get_learners_next()),
    }
}
