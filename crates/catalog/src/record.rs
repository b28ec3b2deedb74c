//! The records of a catalog replica's journal. An encoded record is a kind byte, a schema version
//! byte, and the payload.
//!
//! The replicas use Raft. All changes that one tick makes to the Raft state are written as a single
//! record, so that they become durable atomically.

use muster_proto::catalog::raft::{Entry, HardState, Snapshot};
use muster_proto::catalog::{Member, NodeId};
use muster_proto::machine::{InvalidRecord, Record};
use muster_proto::record::{read, write};
use serde::{Deserialize, Serialize};

/// A record of the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogRecord {
    /// The first record of every journal: the replica's node id and, if the replica founded the
    /// catalog, its member entry.
    Created(NodeId, Option<Member>),
    /// The log or the hard state has changed.
    LogUpdated(LogUpdate),
}

/// An update to the Raft log. The fields are applied in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogUpdate {
    /// Replaces the log up to its index.
    pub snapshot: Option<Snapshot>,
    /// Replaces the log from the first entry's index onwards.
    pub entries: Vec<Entry>,
    /// Replaces the previous hard state: Raft's current term, vote and commit index.
    #[serde(rename = "hard")]
    pub hard_state: HardState,
}

impl Record for CatalogRecord {
    fn encode(&self, buffer: &mut Vec<u8>) {
        match self {
            CatalogRecord::Created(node, member) => write(buffer, 1, SCHEMA, &(node, member)),
            CatalogRecord::LogUpdated(update) => write(buffer, 2, SCHEMA, update),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, InvalidRecord> {
        let [kind, schema, payload @ ..] = bytes else {
            return Err(InvalidRecord::Malformed);
        };
        match (*kind, *schema) {
            (1, 1) => read(payload).map(|(node, member)| CatalogRecord::Created(node, member)),
            (2, 1) => read(payload).map(CatalogRecord::LogUpdated),
            (kind, schema) => Err(InvalidRecord::Newer { kind, schema }),
        }
    }
}

/// The schema version that this release writes.
const SCHEMA: u8 = 1;
