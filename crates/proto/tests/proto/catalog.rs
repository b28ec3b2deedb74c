//! Sample catalog requests and responses, for the golden-file tests of the wire format.

use muster_proto::catalog::raft::{Message, MessageBody};
use muster_proto::catalog::{
    CatalogCommand, Change, CommandId, CommandReply, Filter, Freshness, Grant, Item, ItemPage, Key,
    KeyKind, LeaderHint, Member, MembershipChange, NamedItem, NodeId, Pattern, Precondition,
    Project, Query, Refusal, ReplicaStatus, RequestError, Response, Revision, SiteInfo, Value,
};
use muster_proto::wire::{CatalogOperation, CatalogRequest, CatalogResponse, Frame, RaftMessage};
use muster_proto::{Epoch, Peer, Role, Span};

fn key(kind: KeyKind, name: &str) -> Key {
    let name = name.to_owned();
    Key { kind, name }
}

fn peer(role: Role, name: &str) -> Peer {
    Peer { role, site: "home".to_owned(), name: name.to_owned() }
}

fn project() -> Value {
    Value::Project(Project {
        addresses: vec!["10.0.0.1:9123".to_owned()],
        epoch: Epoch(3),
        waiting: 1_000,
        running: 20,
        done: 5,
        slots: 40,
        wanted: 7,
        capacity: 9,
        version: "0.1.0".to_owned(),
    })
}

fn member() -> Member {
    Member {
        node: NodeId(0x1122),
        peer: peer(Role::Catalog, "c1"),
        addresses: vec!["c1:9097".to_owned()],
    }
}

/// Returns sample commands that need a session.
fn commands() -> [CatalogCommand; 8] {
    let lease = Span::secs(30);
    [
        CatalogCommand::Register { key: key(KeyKind::Project, "fold"), value: project(), lease },
        CatalogCommand::Renew {
            key: key(KeyKind::Foreman, "east/f1"),
            value: Some(Value::Foreman(SiteInfo::default())),
        },
        CatalogCommand::Remove { key: key(KeyKind::Project, "fold") },
        CatalogCommand::Invite {
            hash: [7; 32],
            grant: Grant { role: Role::Worker, site: "east".to_owned(), name: None },
            lease,
        },
        CatalogCommand::Redeem { hash: [7; 32] },
        CatalogCommand::Put {
            key: key(KeyKind::Setting, "a b"),
            value: Value::Setting(vec![0, 255]),
            expect: Precondition::Version(4),
        },
        CatalogCommand::Delete { key: key(KeyKind::Weight, "fold"), expect: Precondition::Any },
        CatalogCommand::SetCommandVersion { version: 1 },
    ]
}

/// Returns a request for each sample command, query and membership change.
pub fn requests() -> Vec<Frame> {
    let command_id = Some(CommandId { session: 7, seq: 300 });
    let filter = |names| Filter { kind: KeyKind::Site, names };
    let list =
        |names| Query::List { filter: filter(names), after: Some("a".to_owned()), limit: 100 };
    let mut operations = vec![CatalogOperation::Command(None, CatalogCommand::OpenSession)];
    operations.extend(commands().map(|command| CatalogOperation::Command(command_id, command)));
    operations.extend([
        CatalogOperation::Query(Query::Get(key(KeyKind::Revocation, "x")), Freshness::Linearizable),
        CatalogOperation::Query(list(Pattern::All), Freshness::Stale),
        CatalogOperation::Query(list(Pattern::Prefix("e".to_owned())), Freshness::Stale),
        CatalogOperation::Query(Query::Status, Freshness::Stale),
        CatalogOperation::Watch(Revision(9), filter(Pattern::Glob("e*".to_owned()))),
        CatalogOperation::ChangeMembership(MembershipChange::AddLearner(member())),
        CatalogOperation::ChangeMembership(MembershipChange::Promote(NodeId(1))),
        CatalogOperation::ChangeMembership(MembershipChange::Remove(NodeId(2))),
        CatalogOperation::ChangeMembership(MembershipChange::Replace {
            old: NodeId(1),
            new: NodeId(2),
        }),
    ]);
    let request = |(id, operation)| {
        let timeout = Span::secs(1);
        Frame::from(CatalogRequest { id, timeout, operation })
    };
    (1..).zip(operations).map(request).collect()
}

fn item() -> Item {
    Item {
        value: project(),
        owner: peer(Role::Master, "fold"),
        lease: Some(Span::secs(30)),
        renewals: 4,
        created: Revision(2),
        changed: Revision(5),
        version: 2,
    }
}

fn request_errors() -> Vec<RequestError> {
    let hint = LeaderHint { node: NodeId(3), addresses: vec!["c3:9097".to_owned()] };
    vec![
        RequestError::NotLeader { hint: None },
        RequestError::NotLeader { hint: Some(hint) },
        RequestError::NoQuorum,
        RequestError::OutcomeUnknown,
        RequestError::Busy,
        RequestError::Compacted { oldest: Revision(8) },
        RequestError::InvalidChange,
    ]
}

fn replies() -> Vec<CommandReply> {
    let refusals = [
        Refusal::NotFound,
        Refusal::OwnedByOther,
        Refusal::VersionMismatch { version: 3 },
        Refusal::NotAllowed,
        Refusal::Malformed,
        Refusal::Outdated,
        Refusal::Full,
        Refusal::UnknownSession,
        Refusal::AlreadySuperseded,
    ];
    let done = CommandReply::Done { revision: Revision(7), version: 2 };
    let granted = CommandReply::Granted {
        grant: Grant { role: Role::Foreman, site: "east".to_owned(), name: Some("f1".to_owned()) },
    };
    let mut all = vec![CommandReply::SessionOpened { session: 9 }, done, granted];
    all.extend(refusals.map(CommandReply::Refused));
    all
}

/// Returns a response for each sample reply and error.
pub fn answers() -> Vec<Frame> {
    let project_key = key(KeyKind::Project, "fold");
    let change = |item| Change { revision: Revision(5), key: project_key.clone(), item };
    let page = ItemPage {
        items: vec![NamedItem { key: project_key.clone(), item: item() }],
        next: Some("fold".to_owned()),
        revision: Revision(5),
        age: Span::millis(3),
    };
    let status = ReplicaStatus {
        node: NodeId(1),
        leader: Some(NodeId(2)),
        term: 3,
        committed: 40,
        applied: 39,
        revision: Revision(5),
        hash: 0x1122_3344,
        voters: vec![NodeId(1), NodeId(2)],
        outgoing: vec![NodeId(1)],
        learners: vec![NodeId(3)],
    };
    let mut responses = vec![
        Response::Found(page),
        Response::Changes {
            changes: vec![change(Some(item())), change(None)],
            revision: Revision(6),
        },
        Response::Status(status),
        Response::MembershipChanged,
    ];
    responses.extend(replies().into_iter().map(Response::Applied));
    responses.extend(request_errors().into_iter().map(Response::Error));
    let to_frame = |(id, response)| Frame::from(CatalogResponse { id, response });
    (1..).zip(responses).map(to_frame).collect()
}

/// Returns one Raft message. The catalog's own tests check the encoding of the other message
/// bodies.
pub fn raft_message() -> Frame {
    let message = Message {
        from: NodeId(1),
        to: NodeId(2),
        term: 300,
        body: MessageBody::Heartbeat { commit: 70_000, context: vec![1, 2] },
    };
    Frame::from(RaftMessage { message })
}
