//! Tests for `Directory` with scripted and random commands.
//!
//! The `version` in a reply is that of the affected item. It starts at 1, and 0 means that the item
//! does not exist.

use std::collections::BTreeMap;

use muster_catalog::{Directory, InvalidSnapshot, Proposal};
use muster_proto::catalog::{
    CatalogCommand, CommandId, CommandReply, Filter, Grant, Item, Key, KeyKind, Pattern,
    Precondition, Project, ProjectClaim, Refusal, Revision, SiteInfo, Value,
};
use muster_proto::limits::{
    CATALOG_SESSIONS_MAX, CHANGES_KEPT_MAX, ITEMS_PER_KIND_MAX, PAGE_ITEMS_MAX,
};
use muster_proto::{Epoch, MasterId, Peer, Role, Span};

use muster_chaos::catalog::world::identity;
use muster_proto::rng::Rng;

/// A directory, with the log index and client sessions needed to apply commands to it.
#[derive(Default)]
struct Fixture {
    directory: Directory,
    log_index: u64,
    seq: u64,
    /// The session number of each client.
    sessions: BTreeMap<Peer, u64>,
}

impl Fixture {
    fn apply(
        &mut self,
        requester: &Peer,
        id: Option<CommandId>,
        command: CatalogCommand,
    ) -> CommandReply {
        self.log_index += 1;
        let requester = requester.clone();
        self.directory.apply(self.log_index, &Proposal { requester, id, command })
    }

    fn open_session(&mut self, requester: &Peer) -> u64 {
        match self.apply(requester, None, CatalogCommand::OpenSession) {
            CommandReply::SessionOpened { session } => session,
            reply @ (CommandReply::Done { .. }
            | CommandReply::Granted { .. }
            | CommandReply::Refused(_)) => {
                panic!("{reply:?}")
            }
        }
    }

    /// Runs a command in the session of `requester`. Also checks the directory's invariants, while
    /// the log has fewer than 100 entries.
    fn run(&mut self, requester: &Peer, command: CatalogCommand) -> CommandReply {
        let session = match self.sessions.get(requester) {
            Some(session) => *session,
            None => self.open_session(requester),
        };
        self.sessions.insert(requester.clone(), session);
        self.seq += 1;
        let seq = self.seq;
        let reply = self.apply(requester, Some(CommandId { session, seq }), command);
        if self.log_index < 100 {
            self.directory.check();
        }
        reply
    }

    fn item(&self, key: &Key) -> Option<&Item> {
        self.directory.get(key)
    }
}

fn master(name: &str) -> Peer {
    identity(Role::Master, name)
}

fn user() -> Peer {
    identity(Role::User, "ada")
}

fn catalog() -> Peer {
    identity(Role::Catalog, "c1")
}

fn key(kind: KeyKind, name: &str) -> Key {
    let name = name.to_owned();
    Key { kind, name }
}

fn project(epoch: u32, waiting: u64) -> Value {
    Value::Project(Project {
        addresses: vec!["head.campus:7777".to_owned()],
        epoch: Epoch(epoch),
        waiting,
        ..Project::default()
    })
}

/// Registers a project. `epoch` grows with each restart of the project's master.
fn register(name: &str, epoch: u32) -> CatalogCommand {
    CatalogCommand::Register {
        key: key(KeyKind::Project, name),
        value: project(epoch, 5),
        lease: Span::secs(60),
    }
}

fn put(name: &str, bytes: &[u8], expect: Precondition) -> CatalogCommand {
    CatalogCommand::Put {
        key: key(KeyKind::Setting, name),
        value: Value::Setting(bytes.to_vec()),
        expect,
    }
}

fn expect_refusal(reply: &CommandReply) -> Refusal {
    match reply {
        CommandReply::Refused(refusal) => *refusal,
        CommandReply::SessionOpened { .. }
        | CommandReply::Done { .. }
        | CommandReply::Granted { .. } => {
            panic!("expected a refusal, got {reply:?}")
        }
    }
}

#[test]
fn name_is_exclusive_until_its_owner_removes_it() {
    let mut fixture = Fixture::default();
    assert!(matches!(
        fixture.run(&master("fold"), register("fold", 1)),
        CommandReply::Done { version: 1, .. }
    ));
    let other = fixture.run(&master("other"), register("fold", 9));
    assert_eq!(expect_refusal(&other), Refusal::OwnedByOther);
    let key = key(KeyKind::Project, "fold");
    let remove = CatalogCommand::Remove { key: key.clone() };
    assert_eq!(
        expect_refusal(&fixture.run(&master("other"), remove.clone())),
        Refusal::OwnedByOther
    );
    assert!(matches!(fixture.run(&master("fold"), remove), CommandReply::Done { version: 0, .. }));
    assert!(matches!(
        fixture.run(&master("other"), register("fold", 9)),
        CommandReply::Done { version: 1, .. }
    ));
    assert_eq!(fixture.item(&key).map(|item| item.owner.name.as_str()), Some("other"));
}

#[test]
fn older_epoch_cannot_replace_a_newer_registration() {
    let mut fixture = Fixture::default();
    fixture.run(&master("fold"), register("fold", 3));
    assert_eq!(
        expect_refusal(&fixture.run(&master("fold"), register("fold", 2))),
        Refusal::Outdated
    );
    let old =
        CatalogCommand::Renew { key: key(KeyKind::Project, "fold"), value: Some(project(2, 0)) };
    assert_eq!(expect_refusal(&fixture.run(&master("fold"), old)), Refusal::Outdated);
    assert!(matches!(
        fixture.run(&master("fold"), register("fold", 4)),
        CommandReply::Done { version: 2, .. }
    ));
}

#[test]
fn renewal_advances_the_revision_only_if_the_value_changes() {
    let mut fixture = Fixture::default();
    fixture.run(&master("fold"), register("fold", 1));
    let before = fixture.directory.revision();
    let renew = |value| CatalogCommand::Renew { key: key(KeyKind::Project, "fold"), value };
    fixture.run(&master("fold"), renew(None));
    // The project was registered with 5 waiting tasks, so this is the same value.
    fixture.run(&master("fold"), renew(Some(project(1, 5))));
    assert_eq!(fixture.directory.revision(), before);
    fixture.run(&master("fold"), renew(Some(project(1, 6))));
    assert_eq!(fixture.directory.revision(), Revision(before.0 + 1));
    assert_eq!(
        expect_refusal(&fixture.run(
            &master("fold"),
            CatalogCommand::Renew { key: key(KeyKind::Project, "gone"), value: None }
        )),
        Refusal::NotFound
    );
}

#[test]
fn expiry_is_refused_after_a_renewal() {
    let mut fixture = Fixture::default();
    fixture.run(&master("fold"), register("fold", 1));
    let key = key(KeyKind::Project, "fold");
    // `renewals` is how many renewals the catalog's leader had seen when it proposed the expiry.
    let expire = |renewals| CatalogCommand::Expire { key: key.clone(), renewals };
    fixture.run(&master("fold"), CatalogCommand::Renew { key: key.clone(), value: None });
    assert_eq!(
        expect_refusal(&fixture.apply(&catalog(), None, expire(0))),
        Refusal::AlreadySuperseded
    );
    assert_eq!(
        expect_refusal(&fixture.run(&master("fold"), expire(1))),
        Refusal::NotAllowed,
        "only the catalog ends leases"
    );
    assert!(matches!(fixture.apply(&catalog(), None, expire(1)), CommandReply::Done { .. }));
    assert!(fixture.item(&key).is_none());
    assert_eq!(expect_refusal(&fixture.apply(&catalog(), None, expire(1))), Refusal::NotFound);
}

#[test]
fn an_invitation_is_used_once() {
    let mut fixture = Fixture::default();
    let hash = [7; 32];
    let lease = Span::secs(600);
    let grant = Grant { role: Role::Foreman, site: "east".to_owned(), name: None };
    let invite = CatalogCommand::Invite { hash, grant: grant.clone(), lease };
    assert_eq!(expect_refusal(&fixture.run(&master("fold"), invite.clone())), Refusal::NotAllowed);
    fixture.run(&user(), invite);
    let redeem = CatalogCommand::Redeem { hash };
    assert_eq!(fixture.run(&catalog(), redeem.clone()), CommandReply::Granted { grant });
    assert_eq!(expect_refusal(&fixture.run(&catalog(), redeem)), Refusal::NotFound);
}

#[test]
fn settings_support_compare_and_swap() {
    let mut fixture = Fixture::default();
    assert_eq!(
        expect_refusal(&fixture.run(&user(), put("a", b"1", Precondition::Version(1)))),
        Refusal::VersionMismatch { version: 0 }
    );
    assert!(matches!(
        fixture.run(&user(), put("a", b"1", Precondition::Absent)),
        CommandReply::Done { version: 1, .. }
    ));
    assert_eq!(
        expect_refusal(&fixture.run(&user(), put("a", b"2", Precondition::Absent))),
        Refusal::VersionMismatch { version: 1 }
    );
    assert!(matches!(
        fixture.run(&user(), put("a", b"2", Precondition::Version(1))),
        CommandReply::Done { version: 2, .. }
    ));
    assert_eq!(
        expect_refusal(&fixture.run(&master("m"), put("a", b"3", Precondition::Any))),
        Refusal::NotAllowed
    );
    let delete = |expect| CatalogCommand::Delete { key: key(KeyKind::Setting, "a"), expect };
    assert_eq!(
        expect_refusal(&fixture.run(&user(), delete(Precondition::Version(1)))),
        Refusal::VersionMismatch { version: 2 }
    );
    assert!(matches!(
        fixture.run(&user(), delete(Precondition::Version(2))),
        CommandReply::Done { version: 0, .. }
    ));
    assert_eq!(expect_refusal(&fixture.run(&user(), delete(Precondition::Any))), Refusal::NotFound);
}

#[test]
fn c10_retry_is_applied_once_and_evicted_session_is_refused() {
    let mut fixture = Fixture::default();
    let session = fixture.open_session(&user());
    let command_id = |seq| Some(CommandId { session, seq });
    let first = fixture.apply(&user(), command_id(1), put("a", b"1", Precondition::Any));
    assert_eq!(fixture.apply(&user(), command_id(1), put("a", b"1", Precondition::Any)), first);
    assert_eq!(fixture.item(&key(KeyKind::Setting, "a")).map(|item| item.version), Some(1));
    fixture.apply(&user(), command_id(2), put("a", b"2", Precondition::Any));
    assert_eq!(
        expect_refusal(&fixture.apply(&user(), command_id(1), put("a", b"1", Precondition::Any))),
        Refusal::AlreadySuperseded
    );
    let other_user = identity(Role::User, "eve");
    assert_eq!(
        expect_refusal(&fixture.apply(
            &other_user,
            command_id(3),
            put("a", b"3", Precondition::Any)
        )),
        Refusal::UnknownSession
    );
    // A client that opens many sessions evicts only its own. It takes many clients to evict the
    // sessions of others.
    let greedy = identity(Role::User, "eve");
    for _ in 0..CATALOG_SESSIONS_MAX {
        fixture.open_session(&greedy);
    }
    let late = fixture.apply(&user(), command_id(1), put("a", b"1", Precondition::Any));
    assert_eq!(
        expect_refusal(&late),
        Refusal::AlreadySuperseded,
        "the first user's session was not evicted"
    );
    for number in 0..CATALOG_SESSIONS_MAX {
        fixture.open_session(&identity(Role::User, &format!("u{number}")));
    }
    assert_eq!(
        expect_refusal(&fixture.apply(&user(), command_id(2), put("a", b"2", Precondition::Any))),
        Refusal::UnknownSession
    );
    fixture.directory.check();
}

/// A stored log has the hashes of its time in `CheckHash` entries, and a replica halts if its own
/// hash differs after the replay.
#[test]
fn a_replayed_command_version_is_part_of_the_hash_and_the_snapshot() {
    let mut fixture = Fixture::default();
    let set_version = |directory: &mut Directory, version| {
        let command = CatalogCommand::SetCommandVersion { version };
        directory.apply(1, &Proposal { requester: catalog(), id: None, command });
        directory.hash()
    };
    let first = fixture.directory.hash();

    let skipped = set_version(&mut fixture.directory, 4);
    let raised = set_version(&mut fixture.directory, 2);

    assert_eq!(skipped, first);
    assert_ne!(raised, first);
    let restored = Directory::from_snapshot(&fixture.directory.to_snapshot());
    assert_eq!(restored.map(|directory| directory.hash()), Ok(raised));
}

#[test]
fn only_the_owner_can_replace_the_project_that_claims_a_name() {
    let mut fixture = Fixture::default();
    let requester = master("fold");
    let name = key(KeyKind::Project, "fold");
    let claim = |id, owner: &str, epoch, replaces| CatalogCommand::Claim {
        key: name.clone(),
        value: project(epoch, 5),
        lease: Span::secs(60),
        claim: ProjectClaim { master: MasterId(id), owner: owner.to_owned() },
        replaces,
    };
    let release =
        |id| CatalogCommand::Release { key: name.clone(), master: MasterId(id), epoch: Epoch(1) };

    // The arguments are `claim(master id, owner, epoch, replaces)` and `release(master id)`.
    for (command, is_done) in [
        (claim(1, "ada", 1, false), true),
        // Master 1 holds the name. Eve cannot take it, and Ada would need `replaces`.
        (claim(2, "eve", 9, true), false),
        (claim(2, "ada", 9, false), false),
        // Other commands cannot bypass the claim.
        (register("fold", 9), false),
        (CatalogCommand::Remove { key: name.clone() }, false),
        // Master 1 restarts and keeps the name.
        (claim(1, "ada", 2, false), true),
        // Ada replaces master 1 with master 3, which locks master 1 out.
        (claim(3, "ada", 1, true), true),
        (claim(1, "ada", 3, false), false),
        (release(1), false),
        // Once released, the name is free for anyone.
        (release(3), true),
        (claim(2, "eve", 1, false), true),
    ] {
        let reply = fixture.run(&requester, command.clone());
        if is_done {
            assert!(matches!(reply, CommandReply::Done { .. }), "{command:?}: {reply:?}");
        } else {
            assert_eq!(expect_refusal(&reply), Refusal::OwnedByOther, "{command:?}");
        }
    }
}

/// Records the epoch of a master's primary, and the id of its standby.
fn set_primary(
    master_id: u64,
    epoch: u32,
    standby: Option<u64>,
    expected_version: u64,
) -> CatalogCommand {
    let record = muster_proto::catalog::PrimaryRecord {
        project: "fold".to_owned(),
        epoch: Epoch(epoch),
        copy: muster_proto::CopyId(1),
        process: 1,
        standby: standby.map(muster_proto::MirrorId),
    };
    CatalogCommand::SetPrimary { master: MasterId(master_id), record, expect: expected_version }
}

#[test]
fn primary_record_outlives_the_registration_and_fences_older_epochs() {
    let mut fixture = Fixture::default();
    let requester = master("fold");
    let name = key(KeyKind::Project, "fold");
    let claim = |id, epoch| CatalogCommand::Claim {
        key: name.clone(),
        value: project(epoch, 5),
        lease: Span::secs(60),
        claim: ProjectClaim { master: MasterId(id), owner: "ada".to_owned() },
        replaces: true,
    };
    let release = |epoch| CatalogCommand::Release {
        key: name.clone(),
        master: MasterId(1),
        epoch: Epoch(epoch),
    };
    assert_eq!(
        expect_refusal(&fixture.run(&master("other"), set_primary(1, 5, None, 0))),
        Refusal::NotAllowed
    );

    // The arguments are `claim(master id, epoch)` and `release(epoch)`.
    for (command, refusal) in [
        // Master 1 runs in epoch 5 with standby 9. The last argument is the record's expected
        // version, so a second write with 0 fails.
        (set_primary(1, 5, Some(9), 0), None),
        (set_primary(1, 6, None, 0), Some(Refusal::VersionMismatch { version: 1 })),
        // Master 1 claims the name, which cannot be taken or released while the standby exists.
        (claim(1, 5), None),
        (claim(2, 1), Some(Refusal::OwnedByOther)),
        (release(5), Some(Refusal::OwnedByOther)),
        // The standby takes over in epoch 6. Epoch 5 is now refused, even after the release.
        (set_primary(1, 6, None, 1), None),
        (release(5), Some(Refusal::Outdated)),
        (release(6), None),
        (claim(1, 5), Some(Refusal::Outdated)),
        (CatalogCommand::Remove { key: Key::of_primary(MasterId(1)) }, Some(Refusal::NotAllowed)),
        (claim(2, 1), None),
    ] {
        let reply = fixture.run(&requester, command.clone());
        let is_done = matches!(reply, CommandReply::Done { .. });
        assert_eq!((!is_done).then(|| expect_refusal(&reply)), refusal, "{command:?}");
    }
}

#[test]
fn at_its_limit_the_catalog_forgets_the_oldest_primary_without_a_standby() {
    let mut fixture = Fixture::default();
    let requester = master("fold");

    for id in 1..=muster_proto::limits::PRIMARIES_MAX as u64 + 1 {
        fixture.run(&requester, set_primary(id, 1, (id == 1).then_some(9), 0));
    }

    let is_kept = |id| fixture.directory.get(&Key::of_primary(MasterId(id))).is_some();
    // Master 1 is the oldest but has a standby, so master 2 is evicted.
    assert_eq!([1, 2, 3].map(is_kept), [true, false, true]);
}

#[test]
fn item_count_and_size_are_limited() {
    let mut fixture = Fixture::default();
    let big = vec![0; 16 << 10];
    let replies = (0..)
        .map(|number| fixture.run(&user(), put(&format!("s{number}"), &big, Precondition::Any)));
    let count = replies.take_while(|reply| matches!(reply, CommandReply::Done { .. })).count();
    assert!(
        // The directory's 11 MiB hold about 700 settings of 16 KiB.
        (600..720).contains(&count),
        "{count} settings of 16 KiB fit"
    );
    let long = put("long", &vec![0; (16 << 10) + 1], Precondition::Any);
    assert_eq!(expect_refusal(&fixture.run(&user(), long)), Refusal::Malformed);

    let mut fixture = Fixture::default();
    let session = fixture.open_session(&user());
    for seq in 1..=ITEMS_PER_KIND_MAX as u64 {
        fixture.apply(
            &user(),
            Some(CommandId { session, seq }),
            put(&format!("s{seq}"), b"", Precondition::Any),
        );
    }
    assert_eq!(
        expect_refusal(&fixture.run(&user(), put("one", b"", Precondition::Any))),
        Refusal::Full
    );
    assert!(matches!(
        fixture.run(&user(), put("s7", b"x", Precondition::Any)),
        CommandReply::Done { version: 2, .. }
    ));
}

#[test]
fn lists_are_paginated_and_filtered() {
    let mut fixture = Fixture::default();
    for number in 0..2_500 {
        fixture.run(&user(), put(&format!("n{number:04}"), b"", Precondition::Any));
    }
    fixture.run(&master("fold"), register("n-project", 1));
    let filter = |names| Filter { kind: KeyKind::Setting, names };
    let list = |names, after: Option<&str>, limit| {
        fixture.directory.list(&filter(names), after, limit, Span::ZERO)
    };
    let mut names = Vec::new();
    let mut after = None;
    loop {
        let page = list(Pattern::All, after.as_deref(), u32::MAX);
        assert!(page.items.len() <= PAGE_ITEMS_MAX);
        names.extend(page.items.into_iter().map(|named| named.key.name));
        match page.next {
            Some(next) => after = Some(next),
            None => break,
        }
    }
    assert!(names.is_sorted() && names.len() == 2_500);
    assert_eq!(list(Pattern::Prefix("n01".to_owned()), None, u32::MAX).items.len(), 100);
    // The glob matches n0500, n0510, ..., n0590, and likewise n1500 to n1590.
    assert_eq!(list(Pattern::Glob("n?5*0".to_owned()), None, u32::MAX).items.len(), 20);
    let page = list(Pattern::Prefix("n01".to_owned()), Some("n0150"), 10);
    assert_eq!(page.items.first().map(|named| named.key.name.as_str()), Some("n0151"));
    assert_eq!(page.next.as_deref(), Some("n0160"));
}

#[test]
fn change_feed_is_complete_or_reports_compaction() {
    let mut fixture = Fixture::default();
    for number in 0..3_000 {
        fixture.run(&user(), put(&format!("n{}", number % 7), b"", Precondition::Any));
    }
    let filter = Filter { kind: KeyKind::Setting, names: Pattern::Prefix("n3".to_owned()) };
    let mut since = Revision(0);
    let mut change_count = 0;
    loop {
        let (changes, complete_through) =
            fixture.directory.changes(since, &filter).expect("no change has been discarded yet");
        assert!(
            changes
                .iter()
                .all(|change| change.revision > since && change.revision <= complete_through)
        );
        change_count += changes.len();
        if complete_through == since {
            break;
        }
        since = complete_through;
    }
    // One in seven of the 3,000 changes is to `n3`.
    assert_eq!(change_count, 429);
    for _ in 0..CHANGES_KEPT_MAX {
        fixture.run(&user(), put("other", b"", Precondition::Any));
    }
    let oldest = fixture
        .directory
        .changes(Revision(0), &filter)
        .expect_err("the oldest changes were discarded");
    assert_eq!(oldest, Revision(3_000));
    assert!(fixture.directory.changes(oldest, &filter).is_ok());
}

#[test]
fn c5_a_damaged_snapshot_is_refused() {
    let mut fixture = Fixture::default();
    fixture.run(&user(), put("a", b"1", Precondition::Any));
    fixture.run(&master("fold"), register("fold", 1));
    let bytes = fixture.directory.to_snapshot();
    let restored = Directory::from_snapshot(&bytes).expect("an undamaged snapshot decodes");
    restored.check();
    assert_eq!(restored.hash(), fixture.directory.hash());
    assert_eq!(restored.to_snapshot(), bytes);
    for offset in 0..bytes.len() {
        let mut corrupted = bytes.clone();
        corrupted[offset] ^= 0x10;
        assert_eq!(
            Directory::from_snapshot(&corrupted).err(),
            Some(InvalidSnapshot::Damaged),
            "byte {offset}"
        );
        assert!(Directory::from_snapshot(&bytes[..offset]).is_err(), "cut at {offset}");
    }
}

/// Returns a random command, which may be malformed.
fn random_command(rng: &mut Rng) -> CatalogCommand {
    let kind = KeyKind::ALL[rng.below(KeyKind::ALL.len() as u64) as usize];
    let name = ["a", "b", "east/f1", "", "-", "0000000000000001", "x\n"][rng.below(7) as usize];
    let key = key(kind, name);
    let value = match rng.below(5) {
        0 => project(rng.below(3) as u32, rng.below(3)),
        1 => Value::Site(SiteInfo::default()),
        2 => Value::Foreman(SiteInfo::default()),
        3 => Value::Weight(5),
        _ => Value::Setting(vec![1]),
    };
    let expect = [Precondition::Any, Precondition::Absent, Precondition::Version(rng.below(4))]
        [rng.below(3) as usize];
    let hash = [rng.below(2) as u8; 32];
    let lease = Span::secs(rng.below(100));
    let grant = Grant { role: Role::Worker, site: name.to_owned(), name: None };
    match rng.below(11) {
        0 => CatalogCommand::OpenSession,
        1 | 2 => CatalogCommand::Register { key, value, lease },
        3 => CatalogCommand::Renew { key, value: rng.permille(500).then_some(value) },
        4 => CatalogCommand::Remove { key },
        5 => CatalogCommand::Invite { hash, grant, lease },
        6 => CatalogCommand::Redeem { hash },
        7 => CatalogCommand::Put { key, value, expect },
        8 => CatalogCommand::Delete { key, expect },
        9 => CatalogCommand::Expire { key, renewals: rng.below(3) },
        _ => CatalogCommand::CheckHash { index: rng.next(), hash: rng.next() },
    }
}

#[test]
fn random_commands_keep_two_directories_equal_and_consistent() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let mut original = Fixture::default();
        let mut replica = Fixture::default();
        for step in 0..400 {
            let role = Role::ALL[rng.below(5) as usize];
            let requester = identity(role, ["p", "q"][rng.below(2) as usize]);
            let session = rng.below(40);
            let seq = rng.below(50);
            let command_id = rng.permille(800).then_some(CommandId { session, seq });
            let command = random_command(&mut rng);
            let reply = original.apply(&requester, command_id, command.clone());
            assert_eq!(replica.apply(&requester, command_id, command), reply);
            if step % 50 == 0 {
                original.directory.check();
                // Round-trip through a snapshot, which must not change later behaviour.
                replica.directory = Directory::from_snapshot(&original.directory.to_snapshot())
                    .expect("an undamaged snapshot decodes");
            }
            assert_eq!(original.directory.hash(), replica.directory.hash());
        }
    }
}
