//! Golden-file tests that pin the encoding of journal records, log commands, snapshots and messages
//! between replicas.

use muster_catalog::{CatalogRecord, Directory, LogUpdate, Proposal};
use muster_proto::catalog::raft::{
    Entry, EntryKind, HardState, Membership, Message, MessageBody, Snapshot, SnapshotChunk,
    VoteKind, VoteResult,
};
use muster_proto::catalog::{
    CatalogCommand, CommandId, CommandReply, Grant, Key, KeyKind, Member, NodeId, Precondition,
    Project, ProjectClaim, SiteInfo, Value,
};
use muster_proto::{Epoch, MasterId, Peer, Role, Span};

use muster_chaos::catalog::world::identity;
use muster_testkit::golden::{assert_golden_bytes, assert_records};

fn key(kind: KeyKind, name: &str) -> Key {
    let name = name.to_owned();
    Key { kind, name }
}

fn member() -> Member {
    Member {
        node: NodeId(0x1122),
        peer: identity(Role::Catalog, "c1"),
        addresses: vec!["c1:7000".to_owned()],
    }
}

fn site_info() -> SiteInfo {
    SiteInfo {
        addresses: vec!["h1:7777".to_owned()],
        workers: 300,
        cores: 600_000,
        projects: 2,
        version: "0.1.0".to_owned(),
    }
}

fn grant() -> Grant {
    Grant { role: Role::Worker, site: "east".to_owned(), name: Some("w1".to_owned()) }
}

/// Returns a sample of the variant that follows `command`. The exhaustive match forces a sample to
/// be added for every new variant.
fn next_command(command: &CatalogCommand) -> Option<CatalogCommand> {
    let project = key(KeyKind::Project, "fold");
    let lease = Span::secs(60);
    let value = Value::Project(Project {
        addresses: vec!["m1:7777".to_owned()],
        epoch: Epoch(3),
        waiting: 1_000,
        running: 20,
        done: 5,
        slots: 40,
        wanted: 7,
        capacity: 9,
        version: "0.1.0".to_owned(),
    });
    let setting = key(KeyKind::Setting, "a/b");
    Some(match command {
        CatalogCommand::OpenSession => CatalogCommand::Register { key: project, value, lease },
        CatalogCommand::Register { .. } => {
            CatalogCommand::Renew { key: project, value: Some(value) }
        }
        CatalogCommand::Renew { .. } => CatalogCommand::Remove { key: project },
        CatalogCommand::Remove { .. } => {
            CatalogCommand::Invite { hash: [7; 32], grant: grant(), lease }
        }
        CatalogCommand::Invite { .. } => CatalogCommand::Redeem { hash: [7; 32] },
        CatalogCommand::Redeem { .. } => CatalogCommand::Put {
            key: setting,
            value: Value::Setting(vec![1, 2]),
            expect: Precondition::Version(300),
        },
        CatalogCommand::Put { .. } => {
            CatalogCommand::Delete { key: setting, expect: Precondition::Absent }
        }
        CatalogCommand::Delete { .. } => CatalogCommand::SetCommandVersion { version: 2 },
        CatalogCommand::SetCommandVersion { .. } => {
            CatalogCommand::Expire { key: project, renewals: 300 }
        }
        CatalogCommand::Expire { .. } => {
            CatalogCommand::CheckHash { index: 1_000, hash: 0x0102_0304_0506_0708 }
        }
        CatalogCommand::CheckHash { .. } => CatalogCommand::Claim {
            key: project,
            value,
            lease,
            claim: ProjectClaim { master: MasterId(300), owner: "ada".to_owned() },
            replaces: true,
        },
        CatalogCommand::Claim { .. } => {
            CatalogCommand::Release { key: project, master: MasterId(300), epoch: Epoch(3) }
        }
        CatalogCommand::Release { .. } => set_primary(),
        CatalogCommand::SetPrimary { .. } => CatalogCommand::MoveReplica {
            node: NodeId(0x1122),
            addresses: vec!["c2:7000".to_owned()],
        },
        CatalogCommand::MoveReplica { .. } => return None,
    })
}

fn set_primary() -> CatalogCommand {
    let record = muster_proto::catalog::PrimaryRecord {
        project: "fold".to_owned(),
        epoch: Epoch(3),
        copy: muster_proto::CopyId(400),
        process: 500,
        standby: Some(muster_proto::MirrorId(600)),
    };
    CatalogCommand::SetPrimary { master: MasterId(300), record, expect: 2 }
}

fn commands() -> Vec<CatalogCommand> {
    std::iter::successors(Some(CatalogCommand::OpenSession), next_command).collect()
}

/// Returns the encoded sample commands of the golden file `proposals.FILE`.
fn proposals(file: u16) -> Vec<u8> {
    let command_ids = [None, Some(CommandId { session: 300, seq: 2 })];
    let proposal = |(number, command)| Proposal {
        requester: identity(Role::User, "ada"),
        id: command_ids[number % 2],
        command,
    };
    let commands = commands().into_iter().filter(|command| {
        let is_move = matches!(command, CatalogCommand::MoveReplica { .. });
        let is_claim = matches!(
            command,
            CatalogCommand::Claim { .. }
                | CatalogCommand::Release { .. }
                | CatalogCommand::SetPrimary { .. }
        );
        file == if is_move { 3 } else { 1 + u16::from(is_claim) }
    });
    let proposals = commands.enumerate().map(proposal);
    proposals
        .flat_map(|proposal| postcard::to_vec(&proposal).expect("the sample serializes"))
        .collect()
}

/// Returns a `Directory` with sessions and with one item of each kind that clients create.
fn directory() -> Directory {
    let mut directory = Directory::default();
    for (number, (requester, command)) in registrations().into_iter().enumerate() {
        // Each command takes two log entries: one opens a session, and the next runs the command.
        let index = 10 + 2 * number as u64;
        let mut apply = |index, id, command| {
            let requester = requester.clone();
            directory.apply(index, &Proposal { requester, id, command })
        };
        apply(index, None, CatalogCommand::OpenSession);
        let id = Some(CommandId { session: index, seq: 1 });
        let reply = apply(index + 1, id, command);
        assert!(matches!(reply, CommandReply::Done { .. }), "{reply:?}");
    }
    directory
}

fn registrations() -> Vec<(Peer, CatalogCommand)> {
    let user = || identity(Role::User, "ada");
    let register = |kind, name, value| {
        let key = key(kind, name);
        let lease = Span::secs(60);
        let command = CatalogCommand::Register { key, value, lease };
        (identity(Role::Foreman, "f1"), command)
    };
    let put = |kind, name, value| {
        let key = key(kind, name);
        let expect = Precondition::Any;
        (user(), CatalogCommand::Put { key, value, expect })
    };
    let samples = commands();
    let project = samples.iter().find(|command| matches!(command, CatalogCommand::Register { .. }));
    let invite = samples.iter().find(|command| matches!(command, CatalogCommand::Invite { .. }));
    let sample_commands = [(identity(Role::Master, "m1"), project), (user(), invite)];
    let sample_commands = sample_commands
        .into_iter()
        .filter_map(|(requester, command)| Some((requester, command?.clone())));
    sample_commands
        .chain([
            put(KeyKind::Setting, "a/b", Value::Setting(vec![1, 2])),
            register(KeyKind::Site, "campus", Value::Site(site_info())),
            register(KeyKind::Foreman, "campus/f1", Value::Foreman(site_info())),
            put(KeyKind::Revocation, "campus/worker/w9", Value::Revocation("lost".to_owned())),
            put(KeyKind::Weight, "fold", Value::Weight(2_000)),
        ])
        .collect()
}

fn membership() -> Membership {
    Membership {
        voters: vec![NodeId(1), NodeId(2)],
        outgoing: vec![NodeId(1), NodeId(3)],
        learners: vec![NodeId(4)],
        learners_next: vec![NodeId(3)],
    }
}

fn entries() -> Vec<Entry> {
    [(EntryKind::Normal, vec![1]), (EntryKind::Membership, vec![2, 3])]
        .into_iter()
        .zip(300..)
        .map(|((kind, data), index)| Entry { index, term: 2, kind, data })
        .collect()
}

fn log_update() -> CatalogRecord {
    CatalogRecord::LogUpdated(LogUpdate {
        snapshot: Some(Snapshot {
            index: 299,
            term: 2,
            membership: membership(),
            bytes: vec![9; 3],
        }),
        entries: entries(),
        hard_state: HardState { term: 3, vote: NodeId(2), commit: 301 },
    })
}

/// Returns a sample of the variant that follows `body`, among the variants in the golden file `messages.1`.
fn next_body(body: &MessageBody) -> Option<MessageBody> {
    let index = 300;
    let commit = 299;
    let context = vec![1, 2];
    let rejection = VoteResult::Rejected { commit, commit_term: 2 };
    Some(match body {
        MessageBody::Append { .. } => MessageBody::AppendAccepted { index, commit },
        MessageBody::AppendAccepted { .. } => {
            MessageBody::AppendRejected { index, hint: 5, hint_term: 1, commit }
        }
        MessageBody::AppendRejected { .. } => MessageBody::Heartbeat { commit, context },
        MessageBody::Heartbeat { .. } => MessageBody::HeartbeatResponse { commit, context },
        MessageBody::HeartbeatResponse { .. } => MessageBody::RequestVote {
            kind: VoteKind::PreVote,
            index,
            log_term: 2,
            commit,
            commit_term: 2,
        },
        MessageBody::RequestVote { .. } => {
            MessageBody::VoteResponse { kind: VoteKind::Vote, result: rejection }
        }
        MessageBody::VoteResponse { .. } => MessageBody::SnapshotChunk(SnapshotChunk {
            index,
            log_term: 2,
            membership: membership(),
            total: 500,
            offset: 300,
            bytes: vec![8; 3],
        }),
        MessageBody::SnapshotChunk(_) => MessageBody::ReadIndex { context },
        MessageBody::ReadIndex { .. } => MessageBody::ReadIndexResponse { index, context },
        MessageBody::ReadIndexResponse { .. }
        | MessageBody::Forward { .. }
        | MessageBody::ForwardResponse { .. } => return None,
    })
}

fn messages() -> Vec<u8> {
    let append = MessageBody::Append { index: 299, log_term: 2, commit: 299, entries: entries() };
    let message = |body| Message { from: NodeId(1), to: NodeId(2), term: 3, body };
    let messages = std::iter::successors(Some(append), next_body).map(message);
    messages
        .flat_map(|message| postcard::to_vec(&message).expect("the sample serializes"))
        .collect()
}

fn forwarded_messages() -> Vec<u8> {
    let forward = MessageBody::Forward {
        number: 300,
        requester: identity(Role::User, "ada"),
        timeout: Span::secs(5),
        operation: Box::new(muster_proto::wire::CatalogOperation::Command(
            None,
            CatalogCommand::OpenSession,
        )),
    };
    let response = MessageBody::ForwardResponse {
        number: 300,
        response: Box::new(muster_proto::catalog::Response::MembershipChanged),
    };
    postcard::to_vec(&(forward, response)).expect("the sample serializes")
}

fn sample_records() -> Vec<(&'static str, CatalogRecord)> {
    let next = |record: &CatalogRecord| match record {
        CatalogRecord::Created(..) => Some(log_update()),
        CatalogRecord::LogUpdated(_) => None,
    };
    let created = CatalogRecord::Created(NodeId(0x1122), Some(member()));
    // The golden files of `Created` and `LogUpdated`, named `<kind byte>-<label>.<schema>`.
    ["1-born.1", "2-kept.1"].into_iter().zip(std::iter::successors(Some(created), next)).collect()
}

#[test]
fn released_bytes_are_unchanged() {
    let root = env!("CARGO_MANIFEST_DIR");
    // A golden file's suffix is the version of the format that it pins.
    assert_golden_bytes(root, "proposals.1", &proposals(1));
    assert_golden_bytes(root, "proposals.2", &proposals(2));
    assert_golden_bytes(root, "proposals.3", &proposals(3));
    assert_golden_bytes(root, "messages.10", &forwarded_messages());
    assert_golden_bytes(root, "directory.1", &directory().to_snapshot());
    assert_golden_bytes(root, "messages.1", &messages());
}

#[test]
fn released_records_keep_their_bytes_and_invalid_ones_are_refused() {
    assert_records(env!("CARGO_MANIFEST_DIR"), sample_records(), 1);
}
