//! Validates peer messages before the Raft library sees them, because the library panics on
//! messages that no correct peer would send.
//!
//! Validation changes no state. The caller simply drops an invalid message, which is safe because
//! Raft tolerates message loss.

use std::collections::BTreeSet;

use muster_proto::catalog::NodeId;
use muster_proto::catalog::raft::{Entry, Membership, Message, MessageBody, SnapshotChunk};
use muster_proto::limits::{
    APPEND_BYTES_MAX, BATCH_MAX, FRAME_BYTES_MAX, MEMBERS_MAX, SNAPSHOT_BYTES_MAX,
    SNAPSHOT_PART_BYTES,
};

/// The state of the replica that validation depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValidationContext {
    pub(crate) id: NodeId,
    pub(crate) last_index: u64,
    pub(crate) leader: NodeId,
    pub(crate) is_leader: bool,
    /// Whether the whole log is durable.
    pub(crate) is_log_durable: bool,
    /// The number of follower reads pending at this replica, if it is the leader.
    pub(crate) pending_reads: usize,
    /// The index up to which the sender's log is known to match, if it is our follower.
    pub(crate) matched: u64,
}

/// Returns whether a message may be passed to the library.
pub(crate) fn is_valid_message(
    message: &Message,
    from: NodeId,
    replica: &ValidationContext,
) -> bool {
    let is_read = matches!(message.body, MessageBody::ReadIndex { .. });
    // The sender must be the node that the link authenticated.
    message.from == from
        // A replica gets a new id when its storage is wiped. Drop messages for its old id.
        && message.to == replica.id
        && from != replica.id
        && from.0 != 0
        // Only reads may have term 0, because the library treats such a message as local.
        && (message.term == 0) == is_read
        // A very high term would overflow in later elections.
        && message.term <= TERM_OR_INDEX_MAX
        && is_valid_body(message, replica)
}

fn is_valid_body(message: &Message, replica: &ValidationContext) -> bool {
    match &message.body {
        MessageBody::Append { index, log_term, commit, entries } => {
            // Check the position, because a `log_term` of 0 would match any missing entry.
            is_valid_position(*index, *log_term)
                && *commit <= TERM_OR_INDEX_MAX
                && *log_term <= message.term
                && are_valid_entries(entries, *index, *log_term, message.term)
        }
        // Bound the index, because the library would accept progress past the end of the log.
        MessageBody::AppendAccepted { index, commit } => {
            *index <= replica.last_index && *commit <= TERM_OR_INDEX_MAX
        }
        MessageBody::AppendRejected { index, hint, hint_term, commit } => {
            let numbers = [*index, *hint, *hint_term, *commit];
            // Drop a rejection of an entry that the follower has already acknowledged. It is
            // outdated, and could move the follower's next index before its matched index.
            numbers.iter().all(|number| *number <= TERM_OR_INDEX_MAX) && *index > replica.matched
        }
        // Bound the commit index, because the library panics if it is past the end of the log.
        MessageBody::Heartbeat { commit, context } => {
            *commit <= replica.last_index && context.len() <= READ_ID_BYTES
        }
        MessageBody::HeartbeatResponse { commit, context } => {
            *commit <= TERM_OR_INDEX_MAX && context.len() <= READ_ID_BYTES
        }
        MessageBody::RequestVote { index, log_term, commit, commit_term, .. } => {
            is_valid_position(*index, *log_term)
                && [*commit, *commit_term].iter().all(|number| *number <= TERM_OR_INDEX_MAX)
        }
        // Drop votes while the log is unsynced, because an unsolicited vote could elect this
        // replica, and the library panics if a new leader's log is not durable.
        MessageBody::VoteResponse { .. } => replica.is_log_durable,
        MessageBody::SnapshotChunk(chunk) => is_valid_chunk(chunk, replica.id),
        // Accept reads only as leader, because a follower would forward them with the wrong sender.
        MessageBody::ReadIndex { context } => {
            replica.is_leader
                && replica.pending_reads < READS_MAX
                && is_read_id_of(context, message.from)
        }
        // Forwarding messages never go to the Raft library.
        MessageBody::Forward { .. } | MessageBody::ForwardResponse { .. } => false,
        MessageBody::ReadIndexResponse { context, index } => {
            message.from == replica.leader
                && *index <= TERM_OR_INDEX_MAX
                && is_read_id_of(context, replica.id)
        }
    }
}

/// Returns whether an entry may have this index and term: only index 0 has term 0.
fn is_valid_position(index: u64, term: u64) -> bool {
    (index == 0) == (term == 0) && index <= TERM_OR_INDEX_MAX && term <= TERM_OR_INDEX_MAX
}

/// Returns whether `entries` have consecutive indexes after `previous_index` and fit the size
/// limits. Their terms must never decrease, or exceed the sender's `term`.
fn are_valid_entries(
    entries: &[Entry],
    previous_index: u64,
    previous_term: u64,
    term: u64,
) -> bool {
    let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
    let mut last_index = previous_index;
    let mut last_term = previous_term;
    let is_ordered = entries.iter().all(|entry| {
        let follows_previous =
            entry.index == last_index + 1 && entry.term >= last_term.max(1) && entry.term <= term;
        (last_index, last_term) = (entry.index, entry.term);
        follows_previous
    });
    is_ordered && entries.len() <= BATCH_MAX && bytes <= FRAME_BYTES_MAX.max(2 * APPEND_BYTES_MAX)
}

fn is_valid_chunk(chunk: &SnapshotChunk, id: NodeId) -> bool {
    let end = chunk.offset.checked_add(chunk.bytes.len() as u64);
    chunk.index > 0
        && is_valid_position(chunk.index, chunk.log_term)
        && (1..=SNAPSHOT_BYTES_MAX).contains(&chunk.total)
        && (1..=SNAPSHOT_PART_BYTES).contains(&chunk.bytes.len())
        && end.is_some_and(|end| end <= chunk.total)
        && is_valid_membership(&chunk.membership, id)
}

/// Returns whether `membership` includes `id` and satisfies the library's rules for joint
/// configurations.
pub(crate) fn is_valid_membership(membership: &Membership, id: NodeId) -> bool {
    let Membership { voters, outgoing, learners, learners_next } = membership;
    let lists = [voters, outgoing, learners, learners_next];
    let is_valid_list = |nodes: &Vec<NodeId>| {
        nodes.len() <= MEMBERS_MAX
            && nodes.first().is_none_or(|first| first.0 != 0)
            && nodes.is_sorted_by(|a, b| a < b)
    };
    let contains = |nodes: &[NodeId], node: &NodeId| nodes.binary_search(node).is_ok();
    let are_disjoint =
        |left: &[NodeId], right: &[NodeId]| !left.iter().any(|node| contains(right, node));
    let members: BTreeSet<&NodeId> = lists.iter().flat_map(|nodes| nodes.iter()).collect();
    // During a joint change, `outgoing` has the old voters, and `learners_next` has the old voters
    // that will become learners. No node may be both a voter and a learner.
    lists.into_iter().all(is_valid_list)
        && !voters.is_empty()
        && members.len() <= MEMBERS_MAX
        && are_disjoint(learners, voters)
        && are_disjoint(learners, outgoing)
        && are_disjoint(learners_next, voters)
        && are_disjoint(learners_next, learners)
        && learners_next.iter().all(|node| contains(outgoing, node))
        && [voters, outgoing, learners].iter().any(|nodes| contains(nodes, &id))
}

/// Returns whether `context` is the id of a read that `node` started.
fn is_read_id_of(context: &[u8], node: NodeId) -> bool {
    context.len() == READ_ID_BYTES && context.starts_with(&node.0.to_le_bytes())
}

/// The largest accepted term or index. Real values never get near it, and the sum of two does not
/// overflow.
pub(crate) const TERM_OR_INDEX_MAX: u64 = 1 << 60;
/// The length of a read id, which the Raft library calls a context. It consists of three `u64`
/// values: the node id, a random number chosen at startup, and a counter.
pub(crate) const READ_ID_BYTES: usize = 24;
/// The maximum number of follower read requests pending at a leader. Each request covers all reads
/// that the follower received in one tick.
const READS_MAX: usize = 1_024;
