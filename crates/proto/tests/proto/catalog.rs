//! A sample of every catalog request and response.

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
    Peer {
        role,
        site: "home".to_owned(),
        name: name.to_owned(),
    }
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

/// Every command but the one that opens a session.
fn commands() -> [CatalogCommand; 8] {
    let lease = Span::secs(30);
    [
        CatalogCommand::Register {
            key: key(KeyKind::Project, "fold"),
            value: project(),
            lease,
        },
        CatalogCommand::Renew {
            key: key(KeyKind::Foreman, "east/f1"),
            value: Some(Value::Foreman(SiteInfo::default())),
        },
        CatalogCommand::Remove {
            key: key(KeyKind::Project, "fold"),
        },
        CatalogCommand::Invite {
            hash: [7; 32],
            grant: Grant {
                role: Role::Worker,
                site: "east".to_owned(),
                name: None,
            },
            lease,
        },
        CatalogCommand::Redeem { hash: [7; 32] },
        CatalogCommand::Put {
            key: key(KeyKind::Setting, "a b"),
            value: Value::Setting(vec![0, 255]),
            expect: Precondition::Version(4),
        },
        CatalogCommand::Delete {
            key: key(KeyKind::Weight, "fold"),
            expect: Precondition::Any,
        },
        CatalogCommand::SetCommandVersion { version: 1 },
    ]
}

/// Every kind of request, with every command, query and change of membership.
pub fn requests() -> Vec<Frame> {
    let op = Some(CommandId {
        session: 7,
        seq: 300,
    });
    let filter = |names| Filter {
        kind: KeyKind::Site,
        names,
    };
    let list = |names| Query::List {
        filter: filter(names),
        after: Some("a".to_owned()),
        limit: 100,
    };
    let mut all = vec![CatalogOperation::Command(None, CatalogCommand::OpenSession)];
    all.extend(commands().map(|command| CatalogOperation::Command(op, command)));
    all.extend([
        CatalogOperation::Query(
            Query::Get(key(KeyKind::Revocation, "x")),
            Freshness::Linearizable,
        ),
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
    let request = |(ask, what)| {
        let wait = Span::secs(1);
        Frame::from(CatalogRequest {
            id: ask,
            timeout: wait,
            operation: what,
        })
    };
    (1..).zip(all).map(request).collect()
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

fn faults() -> Vec<RequestError> {
    let hint = LeaderHint {
        node: NodeId(3),
        addresses: vec!["c3:9097".to_owned()],
    };
    vec![
        RequestError::NotLeader { hint: None },
        RequestError::NotLeader { hint: Some(hint) },
        RequestError::NoQuorum,
        RequestError::OutcomeUnknown,
        RequestError::Busy,
        RequestError::Compacted {
            oldest: Revision(8),
        },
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
    let done = CommandReply::Done {
        revision: Revision(7),
        version: 2,
    };
    let granted = CommandReply::Granted {
        grant: Grant {
            role: Role::Foreman,
            site: "east".to_owned(),
            name: Some("f1".to_owned()),
        },
    };
    let mut all = vec![CommandReply::SessionOpened { session: 9 }, done, granted];
    all.extend(refusals.map(CommandReply::Refused));
    all
}

/// Every kind of answer, with every reply and every fault.
pub fn answers() -> Vec<Frame> {
    let fold = key(KeyKind::Project, "fold");
    let change = |item| Change {
        revision: Revision(5),
        key: fold.clone(),
        item,
    };
    let found = ItemPage {
        items: vec![NamedItem {
            key: fold.clone(),
            item: item(),
        }],
        next: Some("fold".to_owned()),
        revision: Revision(5),
        age: Span::millis(3),
    };
    let standing = ReplicaStatus {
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
    let mut all = vec![
        Response::Found(found),
        Response::Changes {
            changes: vec![change(Some(item())), change(None)],
            revision: Revision(6),
        },
        Response::Status(standing),
        Response::MembershipChanged,
    ];
    all.extend(replies().into_iter().map(Response::Applied));
    all.extend(faults().into_iter().map(Response::Error));
    let answered = |(ask, answer)| {
        Frame::from(CatalogResponse {
            id: ask,
            response: answer,
        })
    };
    (1..).zip(all).map(answered).collect()
}

/// A message of a replica; the bytes of every body are frozen by the tests of the catalog.
pub fn said() -> Frame {
    let message = Message {
        from: NodeId(1),
        to: NodeId(2),
        term: 300,
        body: MessageBody::Heartbeat {
            commit: 70_000,
            context: vec![1, 2],
        },
    };
    Frame::from(RaftMessage { message })
}
