//! The scheduled events of the simulated catalog.

use muster_catalog::{IncomingRequest, RequestId};
use muster_proto::Lsn;
use muster_proto::catalog::raft::Message;
use muster_proto::catalog::{NodeId, Response};

/// A scheduled event.
#[derive(Debug)]
pub enum CatalogEvent {
    /// A replica's deadline.
    Tick {
        /// The host.
        host: usize,
        /// The incarnation of its process.
        boot: u64,
        /// The planned time; identifies outdated ticks.
        planned_at: u64,
    },
    /// A message arrives.
    Deliver {
        /// The host.
        host: usize,
        /// The incarnation of its process.
        boot: u64,
        /// The sender.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// A sync of a journal is complete.
    Synced {
        /// The host.
        host: usize,
        /// The incarnation of its process.
        boot: u64,
        /// The last durable record.
        lsn: Lsn,
    },
    /// A journal is rewritten.
    RewriteJournal {
        /// The host.
        host: usize,
        /// The incarnation of its process.
        boot: u64,
    },
    /// Two replicas are linked.
    LinkUp {
        /// The first host.
        host: usize,
        /// The incarnation of its process.
        boot: u64,
        /// The second host.
        other: usize,
        /// The incarnation of the other process.
        other_boot: u64,
    },
    /// A link is lost.
    LinkDown {
        /// The host that loses the link.
        host: usize,
        /// The incarnation of its process.
        boot: u64,
        /// The other replica.
        other: NodeId,
        /// The incarnation of the other process.
        other_boot: u64,
        /// The host of the other replica.
        other_host: usize,
    },
    /// A process restarts.
    Restart {
        /// The host.
        host: usize,
    },
    /// A request arrives.
    Request {
        /// The host.
        host: usize,
        /// The request.
        request: IncomingRequest,
    },
    /// A response arrives.
    Respond {
        /// The request.
        request: RequestId,
        /// The response.
        response: Response,
    },
    /// A client or the operator takes its next action.
    Wake {
        /// Its number.
        client: u64,
    },
}
