//! Sends snapshots in chunks that fit frames, and verifies received snapshots before the Raft
//! library sees them.

use muster_proto::catalog::NodeId;
use muster_proto::catalog::raft::{Message, MessageBody, Snapshot, SnapshotChunk};
use muster_proto::limits::SNAPSHOT_PART_BYTES;
use muster_proto::{Span, Time};

use crate::directory::Directory;
use crate::{CatalogReplica, ReplicaOutput, convert};

/// A partly received snapshot.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot {
    from: NodeId,
    /// The sender's current term. `snapshot.term` is the term of the snapshot's last log entry.
    term: u64,
    total_bytes: u64,
    snapshot: Snapshot,
}

/// Splits a snapshot into chunks, in order.
pub(crate) fn split_snapshot(snapshot: &Snapshot) -> impl Iterator<Item = SnapshotChunk> {
    let total = snapshot.bytes.len() as u64;
    let pieces = snapshot.bytes.chunks(SNAPSHOT_PART_BYTES).enumerate();
    pieces.map(move |(number, piece)| SnapshotChunk {
        index: snapshot.index,
        log_term: snapshot.term,
        membership: snapshot.membership.clone(),
        total,
        offset: (number * SNAPSHOT_PART_BYTES) as u64,
        bytes: piece.to_vec(),
    })
}

impl CatalogReplica {
    /// Appends a chunk to the incoming snapshot. After the last chunk, verifies the snapshot and
    /// passes it to the Raft library, so that it is installed whole or not at all (guarantee C5).
    pub(crate) fn handle_snapshot_chunk(
        &mut self,
        now: Time,
        from: NodeId,
        term: u64,
        chunk: SnapshotChunk,
        out: &mut Vec<ReplicaOutput>,
    ) {
        if chunk.offset == 0 {
            self.incoming_snapshot = Some(IncomingSnapshot {
                from,
                term,
                total_bytes: chunk.total,
                snapshot: Snapshot {
                    index: chunk.index,
                    term: chunk.log_term,
                    membership: chunk.membership.clone(),
                    bytes: Vec::new(),
                },
            });
        }
        let Some(incoming) = self
            .incoming_snapshot
            .as_mut()
            .filter(|incoming| incoming.is_next_chunk(from, term, &chunk))
        else {
            return;
        };
        incoming.snapshot.bytes.extend_from_slice(&chunk.bytes);
        if (incoming.snapshot.bytes.len() as u64) < incoming.total_bytes {
            return;
        }
        let Some(IncomingSnapshot { snapshot, .. }) = self.incoming_snapshot.take() else {
            return;
        };
        // Verify the snapshot by decoding it into a `Directory`, the catalog's replicated state.
        let Ok(directory) = Directory::from_snapshot(&snapshot.bytes) else {
            return;
        };
        // Write pending log entries to the journal first. They must not share a record with the
        // snapshot, which alone may nearly reach the size limit of a record.
        self.process_ready(now, out);
        if self.is_halted {
            return;
        }
        // Keep the directory, so that `process_ready` need not decode the snapshot again.
        self.received_directory = Some(directory);
        // If the snapshot is outdated, the library acknowledges it without installing it.
        let _ =
            self.raft_node.step(convert::snapshot_message_to_raft(from, self.id, term, &snapshot));
        self.process_ready(now, out);
        self.received_directory = None;
    }

    /// Returns the messages that carry a snapshot, and starts the timer for resending it.
    pub(crate) fn send_snapshot(
        &mut self,
        now: Time,
        to: NodeId,
        term: u64,
        snapshot: &Snapshot,
    ) -> Vec<Message> {
        let bytes = snapshot.bytes.len() as u64;
        self.outgoing_snapshots
            .insert(to, now + SNAPSHOT_TIMEOUT + Span(bytes * SNAPSHOT_TIME_PER_BYTE.0));
        let from = self.id;
        let message = |chunk| Message { from, to, term, body: MessageBody::SnapshotChunk(chunk) };
        split_snapshot(snapshot).map(message).collect()
    }
}

impl IncomingSnapshot {
    fn is_next_chunk(&self, from: NodeId, term: u64, chunk: &SnapshotChunk) -> bool {
        let Snapshot { index, term: log_term, ref membership, ref bytes } = self.snapshot;
        // The offset check rejects a duplicate chunk, and every chunk after a missing one.
        (self.from, self.term, self.total_bytes) == (from, term, chunk.total)
            && (index, log_term) == (chunk.index, chunk.log_term)
            && *membership == chunk.membership
            && bytes.len() as u64 == chunk.offset
    }
}

/// The base timeout for resending an unacknowledged snapshot. Allows for several round trips and
/// slow syncs.
const SNAPSHOT_TIMEOUT: Span = Span::secs(3);
/// The transfer time per byte, one microsecond, that is added to `SNAPSHOT_TIMEOUT`. Assumes 1
/// MB/s, for a shared wide-area link.
const SNAPSHOT_TIME_PER_BYTE: Span = Span(1);
