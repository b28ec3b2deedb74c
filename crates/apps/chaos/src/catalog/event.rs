//! The scheduled events of the simulated catalog.

use muster_catalog::{IncomingRequest, RequestId};
use muster_proto::Lsn;
use muster_proto::catalog::raft::Message;
use muster_proto::catalog::{NodeId, Response};

/// A scheduled event.
///
/// `boot` and `other_boot` are counters that change whenever a host's process restarts. They allow
/// events that were scheduled before the restart to be ignored.
#[derive(Debug)]
pub enum CatalogEvent {
    /// A replica's timer fires.
    Tick {
        host: usize,
        boot: u64,
        /// The time for which the tick was scheduled, used to recognise superseded ticks.
        planned_at: u64,
    },
    /// A message arrives.
    Deliver { host: usize, boot: u64, from: NodeId, message: Message },
    /// A journal sync completes.
    Synced {
        host: usize,
        boot: u64,
        /// The last durable record.
        lsn: Lsn,
    },
    /// A journal is rewritten.
    RewriteJournal { host: usize, boot: u64 },
    /// Two replicas connect.
    LinkUp { host: usize, boot: u64, other: usize, other_boot: u64 },
    /// A link is lost.
    LinkDown {
        /// The host that loses the link.
        host: usize,
        boot: u64,
        /// The other replica.
        other: NodeId,
        other_boot: u64,
        /// The host of the other replica.
        other_host: usize,
    },
    /// A process restarts.
    Restart { host: usize },
    /// A request arrives.
    Request { host: usize, request: IncomingRequest },
    /// A response arrives.
    Respond { request: RequestId, response: Response },
    /// A client or the operator takes its next action.
    Wake { client: u64 },
}

impl CatalogEvent {
    /// Returns the host whose running replica handles this event.
    pub fn receiving_host(&self) -> Option<usize> {
        match self {
            CatalogEvent::Tick { host, .. }
            | CatalogEvent::Deliver { host, .. }
            | CatalogEvent::Synced { host, .. }
            | CatalogEvent::RewriteJournal { host, .. }
            | CatalogEvent::LinkUp { host, .. }
            | CatalogEvent::LinkDown { host, .. }
            | CatalogEvent::Request { host, .. } => Some(*host),
            CatalogEvent::Restart { .. }
            | CatalogEvent::Respond { .. }
            | CatalogEvent::Wake { .. } => None,
        }
    }
}
