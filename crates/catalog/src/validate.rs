//! Validates messages of peers before the Raft library sees them, because it panics on messages
//! that no correct peer sends.
//!
//! Each rule is next to the defect that it prevents. Validation changes no state. Invalid messages
//! are dropped, as links lose messages too.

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
    /// Reads of other replicas that are pending at a leader.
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
    // The sender is the certificate's node, not what the message says. The receiver must be this
    // storage, not a wiped one. Term 0 would count as a local message; the highest terms would
    // overflow in later elections.
    message.from == from
        && message.to == replica.id
        && from != replica.id
        && from.0 != 0
        && (message.term == 0) == is_read
        && message.term <= COUNT_MAX
        && is_valid_body(message, replica)
}

fn is_valid_body(message: &Message, replica: &ValidationContext) -> bool {
    match &message.body {
        MessageBody::Append {
            index,
            log_term,
            commit,
            entries,
        } => {
            // Term 0 would match every missing entry.
            is_valid_position(*index, *log_term)
                && *commit <= COUNT_MAX
                && *log_term <= message.term
                && are_valid_entries(entries, *index, *log_term, message.term)
        }
        // The library would accept progress beyond the log.
        MessageBody::AppendAccepted { index, commit } => {
            *index <= replica.last_index && *commit <= COUNT_MAX
        }
        MessageBody::AppendRejected {
            index,
            hint,
            hint_term,
            commit,
        } => {
            let counts = [*index, *hint, *hint_term, *commit];
            // A follower cannot lack an entry that it has acknowledged: the message is outdated, and could set the
            // next index before the matched one.
            counts.iter().all(|count| *count <= COUNT_MAX) && *index > replica.matched
        }
        // A commit index beyond the log makes the library panic.
        MessageBody::Heartbeat { commit, context } => {
            *commit <= replica.last_index && context.len() <= CONTEXT_BYTES
        }
        MessageBody::HeartbeatResponse { commit, context } => {
            *commit <= COUNT_MAX && context.len() <= CONTEXT_BYTES
        }
        MessageBody::RequestVote {
            index,
            log_term,
            commit,
            commit_term,
            ..
        } => {
            is_valid_position(*index, *log_term)
                && [*commit, *commit_term]
                    .iter()
                    .all(|count| *count <= COUNT_MAX)
        }
        // The library panics if a replica becomes leader before its log is durable. An unrequested vote must not
        // cause this.
        MessageBody::VoteResponse { .. } => replica.is_log_durable,
        MessageBody::SnapshotChunk(chunk) => is_valid_chunk(chunk, replica.id),
        // Only a leader answers reads; a follower would forward the message with a wrong sender.
        MessageBody::ReadIndex { context } => {
            replica.is_leader
                && replica.pending_reads < READS_MAX
                && is_context_of(context, message.from)
        }
        // Forwarding messages never go to the Raft library.
        MessageBody::Forward { .. } | MessageBody::ForwardResponse { .. } => false,
        MessageBody::ReadIndexResponse { context, index } => {
            message.from == replica.leader
                && *index <= COUNT_MAX
                && is_context_of(context, replica.id)
        }
    }
}

/// Returns whether an entry may have this index and term: only index 0 has term 0.
fn is_valid_position(index: u64, term: u64) -> bool {
    (index == 0) == (term == 0) && index <= COUNT_MAX && term <= COUNT_MAX
}

/// Returns whether entries follow the previous one without gaps, with terms that never decrease or
/// exceed the sender's.
fn are_valid_entries(
    entries: &[Entry],
    previous_index: u64,
    previous_term: u64,
    term: u64,
) -> bool {
    let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
    let mut last = (previous_index, previous_term);
    let is_ordered = entries.iter().all(|entry| {
        let follows =
            entry.index == last.0 + 1 && entry.term >= last.1.max(1) && entry.term <= term;
        last = (entry.index, entry.term);
        follows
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

/// Returns whether the library can restore a membership that includes `id`, by its rules for joint configurations.
pub(crate) fn is_valid_membership(membership: &Membership, id: NodeId) -> bool {
    let Membership {
        voters,
        outgoing,
        learners,
        learners_next,
    } = membership;
    let lists = [voters, outgoing, learners, learners_next];
    let is_set = |nodes: &Vec<NodeId>| {
        nodes.len() <= MEMBERS_MAX
            && nodes.first().is_none_or(|first| first.0 != 0)
            && nodes.is_sorted_by(|a, b| a < b)
    };
    let holds = |nodes: &[NodeId], node: &NodeId| nodes.binary_search(node).is_ok();
    let are_disjoint =
        |ones: &[NodeId], others: &[NodeId]| !ones.iter().any(|node| holds(others, node));
    let all: BTreeSet<&NodeId> = lists.iter().flat_map(|nodes| nodes.iter()).collect();
    lists.into_iter().all(is_set)
        && !voters.is_empty()
        && all.len() <= MEMBERS_MAX
        && are_disjoint(learners, voters)
        && are_disjoint(learners, outgoing)
        && are_disjoint(learners_next, voters)
        && are_disjoint(learners_next, learners)
        && learners_next.iter().all(|node| holds(outgoing, node))
        && [voters, outgoing, learners]
            .iter()
            .any(|nodes| holds(nodes, &id))
}

/// Returns whether a read id belongs to `node`, so that no node answers for another.
fn is_context_of(context: &[u8], node: NodeId) -> bool {
    context.len() == CONTEXT_BYTES && context.starts_with(&node.0.to_le_bytes())
}

/// The largest accepted term or index. Real values never get near it, and the sum of two does not
/// overflow.
pub(crate) const COUNT_MAX: u64 = 1 << 60;
/// Bytes of a read id: the node, the run of its process, the round.
pub(crate) const CONTEXT_BYTES: usize = 24;
/// The maximum number of other replicas' reads pending at a leader. Each stands for all reads of
/// one tick.
const READS_MAX: usize = 1_024;
