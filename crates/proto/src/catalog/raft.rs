//! The Raft messages that catalog replicas exchange.
//!
//! The Raft library has its own message types, but the library's decoder can crash on malicious
//! input, so it never gets bytes from a peer. Peers send the types in this module instead, which
//! have only the fields that each kind of message needs.

use serde::{Deserialize, Serialize};

use super::NodeId;

/// A message from one replica to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The sender. Must match the certificate that the connection was authenticated with.
    pub from: NodeId,
    /// The receiver. A replica drops messages that are addressed to a different node id.
    pub to: NodeId,
    /// The sender's term; 0 only for [`MessageBody::ReadIndex`].
    pub term: u64,
    pub body: MessageBody,
}

/// The contents of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageBody {
    /// Entries after `index`, from the leader.
    Append {
        /// The index of the entry that precedes `entries`.
        index: u64,
        /// The term of the entry at `index`.
        log_term: u64,
        /// The leader's commit index.
        commit: u64,
        /// The entries, in order and without gaps.
        entries: Vec<Entry>,
    },
    /// The log matches the leader's up to `index`, durably.
    #[serde(rename = "Appended")]
    AppendAccepted {
        /// The last matching entry.
        index: u64,
        /// The sender's commit index.
        commit: u64,
    },
    /// The entry that precedes the appended entries is missing, or has a different term.
    #[serde(rename = "Mismatched")]
    AppendRejected {
        /// The `index` of the rejected append.
        index: u64,
        /// The index up to which the logs may match.
        hint: u64,
        /// The term of the entry at `hint`.
        hint_term: u64,
        /// The sender's commit index.
        commit: u64,
    },
    /// A heartbeat of the leader.
    Heartbeat {
        /// The commit index, limited to the entries that the receiver has.
        commit: u64,
        /// The id of the read that this heartbeat confirms; empty if none.
        context: Vec<u8>,
    },
    /// The response to a heartbeat.
    #[serde(rename = "Alive")]
    HeartbeatResponse {
        /// The sender's commit index.
        commit: u64,
        /// The context of the heartbeat.
        context: Vec<u8>,
    },
    /// A candidate requests a vote.
    #[serde(rename = "Ballot")]
    RequestVote {
        #[serde(rename = "round")]
        kind: VoteKind,
        /// The sender's last entry.
        index: u64,
        /// The term of the entry at `index`.
        log_term: u64,
        /// The sender's commit index.
        commit: u64,
        /// The term of the entry at `commit`.
        commit_term: u64,
    },
    /// The response to a vote request.
    #[serde(rename = "Vote")]
    VoteResponse {
        #[serde(rename = "round")]
        kind: VoteKind,
        #[serde(rename = "verdict")]
        result: VoteResult,
    },
    #[serde(rename = "Part")]
    SnapshotChunk(SnapshotChunk),
    /// Requests the index up to which the log must be applied before a read is answered.
    #[serde(rename = "Read")]
    ReadIndex {
        /// The id of the read.
        context: Vec<u8>,
    },
    /// The response to [`MessageBody::ReadIndex`].
    #[serde(rename = "ReadAt")]
    ReadIndexResponse {
        index: u64,
        /// The id of the read.
        context: Vec<u8>,
    },
    /// A client's request that a follower passes on to the leader.
    Forward {
        /// An id that the follower chooses to match the response to the request.
        number: u64,
        /// The client.
        requester: crate::Peer,
        /// How long the follower waits for the response.
        timeout: crate::Span,
        operation: Box<crate::wire::CatalogOperation>,
    },
    /// The response to [`MessageBody::Forward`].
    ForwardResponse {
        /// The `number` of the forwarded request.
        number: u64,
        /// The response for the client.
        response: Box<super::Response>,
    },
}

/// The kind of a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VoteKind {
    /// A pre-vote, which changes no term.
    #[serde(rename = "Pre")]
    PreVote,
    /// A real vote.
    #[serde(rename = "Real")]
    Vote,
}

/// The result of a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VoteResult {
    Granted,
    #[serde(rename = "Denied")]
    Rejected {
        /// The sender's commit index.
        commit: u64,
        /// The term of the entry at `commit`.
        commit_term: u64,
    },
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The position in the log, starting at 1.
    pub index: u64,
    /// The term of the leader that proposed the entry.
    pub term: u64,
    #[serde(rename = "sort")]
    pub kind: EntryKind,
    /// A proposal, a membership change, or nothing.
    pub data: Vec<u8>,
}

/// The contents of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryKind {
    /// A proposal; empty for the first entry of a leader.
    Normal,
    /// A membership change.
    Membership,
}

/// The members of the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub voters: Vec<NodeId>,
    /// The old voters, while a membership change is in Raft's joint consensus phase.
    pub outgoing: Vec<NodeId>,
    /// The learners: members without a vote.
    pub learners: Vec<NodeId>,
    /// The voters that become learners when the joint change is complete.
    pub learners_next: Vec<NodeId>,
}

/// A snapshot of the state after an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The last entry that the snapshot includes.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// The membership as of `index`.
    pub membership: Membership,
    /// The catalog's encoded contents, with their checksum.
    pub bytes: Vec<u8>,
}

/// A chunk of a snapshot that fits a frame; chunks are sent in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotChunk {
    /// The last entry that the snapshot includes.
    pub index: u64,
    /// The term of the entry at `index`.
    pub log_term: u64,
    /// The membership as of `index`.
    pub membership: Membership,
    /// The size of the whole snapshot.
    pub total: u64,
    /// The offset of this chunk.
    pub offset: u64,
    pub bytes: Vec<u8>,
}

/// The state that a replica must never lose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// The current term.
    pub term: u64,
    /// The node that the replica voted for in `term`; `NodeId(0)` for none.
    pub vote: NodeId,
    pub commit: u64,
}
