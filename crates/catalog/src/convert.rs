//! Conversion between our messages and the Raft library's messages, field by field. Bytes of peers
//! are moved, never parsed.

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
    let mut m = RaftMessage {
        from: message.from.0,
        to: message.to.0,
        term: message.term,
        ..RaftMessage::default()
    };
    let kind = body_to_raft(message.body, &mut m)?;
    m.set_msg_type(kind);
    Some(m)
}

fn body_to_raft(body: MessageBody, m: &mut RaftMessage) -> Option<MessageType> {
    let kind = match body {
        MessageBody::Append {
            index,
            log_term,
            commit,
            entries,
        } => {
            (m.index, m.log_term, m.commit) = (index, log_term, commit);
            m.set_entries(
                entries
                    .into_iter()
                    .map(entry_to_raft)
                    .collect::<Vec<_>>()
                    .into(),
            );
            MessageType::MsgAppend
        }
        MessageBody::AppendAccepted { index, commit } => {
            (m.index, m.commit) = (index, commit);
            MessageType::MsgAppendResponse
        }
        MessageBody::AppendRejected {
            index,
            hint,
            hint_term,
            commit,
        } => {
            (m.index, m.reject_hint, m.log_term, m.commit) = (index, hint, hint_term, commit);
            m.reject = true;
            MessageType::MsgAppendResponse
        }
        MessageBody::Heartbeat { commit, context } => {
            m.commit = commit;
            m.context = context.into();
            MessageType::MsgHeartbeat
        }
        MessageBody::HeartbeatResponse { commit, context } => {
            m.commit = commit;
            m.context = context.into();
            MessageType::MsgHeartbeatResponse
        }
        MessageBody::RequestVote { .. } | MessageBody::VoteResponse { .. } => {
            return vote_to_raft(&body, m);
        }
        MessageBody::SnapshotChunk(_) => return None,
        MessageBody::ReadIndex { context } => {
            m.set_entries(vec![data_entry(context)].into());
            MessageType::MsgReadIndex
        }
        MessageBody::Forward { .. } | MessageBody::ForwardResponse { .. } => return None,
        MessageBody::ReadIndexResponse { index, context } => {
            m.index = index;
            m.set_entries(vec![data_entry(context)].into());
            MessageType::MsgReadIndexResp
        }
    };
    Some(kind)
}

fn vote_to_raft(body: &MessageBody, m: &mut RaftMessage) -> Option<MessageType> {
    match *body {
        MessageBody::RequestVote {
            kind,
            index,
            log_term,
            commit,
            commit_term,
        } => {
            (m.index, m.log_term, m.commit, m.commit_term) = (index, log_term, commit, commit_term);
            Some(match kind {
                VoteKind::PreVote => MessageType::MsgRequestPreVote,
                VoteKind::Vote => MessageType::MsgRequestVote,
            })
        }
        MessageBody::VoteResponse { kind, result } => {
            if let VoteResult::Rejected {
                commit,
                commit_term,
            } = result
            {
                (m.reject, m.commit, m.commit_term) = (true, commit, commit_term);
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

/// Makes the message by which the library installs a snapshot.
pub(crate) fn snapshot_message_to_raft(
    from: NodeId,
    to: NodeId,
    term: u64,
    snapshot: &Snapshot,
) -> RaftMessage {
    let mut m = RaftMessage::default();
    m.set_msg_type(MessageType::MsgSnapshot);
    (m.from, m.to, m.term) = (from.0, to.0, term);
    m.set_snapshot(snapshot_to_raft(snapshot));
    m
}

/// Converts a message of the library for sending. Snapshots are sent separately; messages that we never cause have no
/// equivalent.
pub(crate) fn message_from_raft(m: RaftMessage) -> Option<Message> {
    let (from, to, term) = (NodeId(m.from), NodeId(m.to), m.term);
    let body = body_from_raft(m)?;
    Some(Message {
        from,
        to,
        term,
        body,
    })
}

fn body_from_raft(mut m: RaftMessage) -> Option<MessageBody> {
    let body = match m.get_msg_type() {
        MessageType::MsgAppend => MessageBody::Append {
            index: m.index,
            log_term: m.log_term,
            commit: m.commit,
            entries: m.take_entries().into_iter().map(entry_from_raft).collect(),
        },
        MessageType::MsgAppendResponse if m.reject => MessageBody::AppendRejected {
            index: m.index,
            hint: m.reject_hint,
            hint_term: m.log_term,
            commit: m.commit,
        },
        MessageType::MsgAppendResponse => MessageBody::AppendAccepted {
            index: m.index,
            commit: m.commit,
        },
        MessageType::MsgHeartbeat => MessageBody::Heartbeat {
            commit: m.commit,
            context: m.context.to_vec(),
        },
        MessageType::MsgHeartbeatResponse => MessageBody::HeartbeatResponse {
            commit: m.commit,
            context: m.context.to_vec(),
        },
        MessageType::MsgRequestPreVote => request_vote_from_raft(VoteKind::PreVote, &m),
        MessageType::MsgRequestVote => request_vote_from_raft(VoteKind::Vote, &m),
        MessageType::MsgRequestPreVoteResponse => vote_response_from_raft(VoteKind::PreVote, &m),
        MessageType::MsgRequestVoteResponse => vote_response_from_raft(VoteKind::Vote, &m),
        MessageType::MsgReadIndex => MessageBody::ReadIndex {
            context: m.entries.first()?.data.to_vec(),
        },
        MessageType::MsgReadIndexResp => MessageBody::ReadIndexResponse {
            index: m.index,
            context: m.entries.first()?.data.to_vec(),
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

fn request_vote_from_raft(kind: VoteKind, m: &RaftMessage) -> MessageBody {
    MessageBody::RequestVote {
        kind,
        index: m.index,
        log_term: m.log_term,
        commit: m.commit,
        commit_term: m.commit_term,
    }
}

fn vote_response_from_raft(kind: VoteKind, m: &RaftMessage) -> MessageBody {
    let result = if m.reject {
        VoteResult::Rejected {
            commit: m.commit,
            commit_term: m.commit_term,
        }
    } else {
        VoteResult::Granted
    };
    MessageBody::VoteResponse { kind, result }
}

pub(crate) fn data_entry(data: Vec<u8>) -> RaftEntry {
    RaftEntry {
        data: data.into(),
        ..RaftEntry::default()
    }
}

/// A membership change is stored in the Raft library's `context`, because the library would parse
/// its `data`.
pub(crate) fn entry_to_raft(entry: Entry) -> RaftEntry {
    let mut e = RaftEntry::default();
    (e.index, e.term) = (entry.index, entry.term);
    match entry.kind {
        EntryKind::Normal => e.data = entry.data.into(),
        EntryKind::Membership => {
            e.set_entry_type(EntryType::EntryConfChangeV2);
            e.context = entry.data.into();
        }
    }
    e
}

pub(crate) fn entry_from_raft(e: RaftEntry) -> Entry {
    let (kind, data) = match e.get_entry_type() {
        EntryType::EntryNormal => (EntryKind::Normal, e.data.to_vec()),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
            (EntryKind::Membership, e.context.to_vec())
        }
    };
    Entry {
        index: e.index,
        term: e.term,
        kind,
        data,
    }
}

pub(crate) fn hard_state_to_raft(hard_state: HardState) -> RaftHardState {
    let mut hs = RaftHardState::default();
    (hs.term, hs.vote, hs.commit) = (hard_state.term, hard_state.vote.0, hard_state.commit);
    hs
}

pub(crate) fn hard_state_from_raft(hs: &RaftHardState) -> HardState {
    HardState {
        term: hs.term,
        vote: NodeId(hs.vote),
        commit: hs.commit,
    }
}

pub(crate) fn snapshot_to_raft(snapshot: &Snapshot) -> RaftSnapshot {
    let mut s = RaftSnapshot {
        data: snapshot.bytes.clone().into(),
        ..RaftSnapshot::default()
    };
    let meta = s.mut_metadata();
    (meta.index, meta.term) = (snapshot.index, snapshot.term);
    meta.set_conf_state(membership_to_raft(&snapshot.membership));
    s
}

pub(crate) fn snapshot_from_raft(s: &RaftSnapshot) -> Snapshot {
    let meta = s.get_metadata();
    Snapshot {
        index: meta.index,
        term: meta.term,
        membership: membership_from_raft(meta.get_conf_state()),
        bytes: s.data.to_vec(),
    }
}

pub(crate) fn membership_to_raft(membership: &Membership) -> ConfState {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let mut cs = ConfState::default();
    cs.set_voters(ids(&membership.voters));
    cs.set_voters_outgoing(ids(&membership.outgoing));
    cs.set_learners(ids(&membership.learners));
    cs.set_learners_next(ids(&membership.learners_next));
    cs
}

pub(crate) fn membership_from_raft(cs: &ConfState) -> Membership {
    // The library's sets are unordered.
    let nodes = |ids: &[u64]| {
        let mut nodes: Vec<NodeId> = ids.iter().copied().map(NodeId).collect();
        nodes.sort_unstable();
        nodes
    };
    Membership {
        voters: nodes(cs.get_voters()),
        outgoing: nodes(cs.get_voters_outgoing()),
        learners: nodes(cs.get_learners()),
        learners_next: nodes(cs.get_learners_next()),
    }
}
