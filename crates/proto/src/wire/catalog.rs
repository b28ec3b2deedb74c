//! The frames that catalog replicas exchange with their clients and with each other. Their contents
//! are defined in [`catalog`](crate::catalog).

use serde::{Deserialize, Serialize};

use crate::catalog::raft::Message;
use crate::catalog::{
    CatalogCommand, CommandId, Filter, Freshness, MembershipChange, NodeId, Query, Response,
    Revision,
};
use crate::time::Span;

/// A client's request to the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogRequest {
    /// The request's number, chosen by the client; unique among its pending requests on this link.
    #[serde(rename = "ask")]
    pub id: u64,
    /// How long the client waits for the response. The catalog caps this value.
    #[serde(rename = "wait")]
    pub timeout: Span,
    /// The requested operation.
    #[serde(rename = "what")]
    pub operation: CatalogOperation,
}

/// An operation that a client can request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogOperation {
    /// Changes the catalog's data. The id is `None` only for the command that opens a session.
    Command(Option<CommandId>, CatalogCommand),
    /// Reads the catalog's data.
    Query(Query, Freshness),
    /// Waits for changes after a revision.
    Watch(Revision, Filter),
    /// Changes the members of the catalog.
    #[serde(rename = "Reshape")]
    ChangeMembership(MembershipChange),
}

/// Cancels a pending request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogCancel {
    /// The request's number.
    #[serde(rename = "ask")]
    pub id: u64,
}

/// The response to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogResponse {
    /// The request's number.
    #[serde(rename = "ask")]
    pub id: u64,
    /// The result of the operation, or the error.
    #[serde(rename = "answer")]
    pub response: Response,
}

/// The first frame between two replicas, in each direction; only [`RaftMessage`] frames follow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaHello {
    /// The sender's node id.
    pub from: NodeId,
    /// The node id that the sender expects. A wiped replica has a new id at the same address.
    pub to: NodeId,
}

/// A Raft message between replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftMessage {
    /// The message, which the receiving replica must validate.
    pub message: Message,
}
