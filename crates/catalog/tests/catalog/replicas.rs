//! Scripted tests of simulated replicas: elections, reads, deadlines, leases, membership and
//! restarts.
//!
//! Times are in microseconds. `kill_process(host, downtime)` kills a replica and restarts it after
//! `downtime`. `CatalogMutant::None` selects the correct catalog, without an injected bug.

use muster_proto::catalog::{
    CatalogCommand, CommandId, CommandReply, Filter, Freshness, Key, KeyKind, MembershipChange,
    Pattern, Precondition, Project, Query, Refusal, RequestError, Response, Revision, Value,
};
use muster_proto::wire::CatalogOperation;
use muster_proto::{Peer, Role, Span};

use muster_chaos::catalog::clients::setting_key;
use muster_chaos::catalog::conditions::{CatalogMutant, GOOD};
use muster_chaos::catalog::operator::{CatalogOperator, OPERATOR_ID};
use muster_chaos::catalog::world::{CatalogWorld, identity};

const SECOND: u64 = 1_000_000;

/// Starts `hosts` replicas on a healthy network. Returns once a simulated operator has made them
/// all voters, and that membership is durable.
pub fn running_catalog(seed: u64, hosts: usize, mutant: CatalogMutant) -> CatalogWorld {
    let mut world = CatalogWorld::new(seed, hosts, mutant, GOOD);
    world.start_all();
    let mut operator = CatalogOperator::new(&mut world, hosts);
    let until = 20 * SECOND;
    while !operator.is_membership_durable(&world) && world.run_until_due(until) {
        let due = std::mem::take(&mut world.due_clients);
        due.iter().filter(|client| **client == OPERATOR_ID).for_each(|_| operator.wake(&mut world));
        world.responses.clear();
    }
    assert!(operator.is_membership_durable(&world), "the replicas form a catalog within 20 s");
    world
}

fn user() -> Peer {
    identity(Role::User, "ada")
}

/// Runs the simulation for `micros` microseconds, discarding responses.
fn advance_time(world: &mut CatalogWorld, micros: u64) {
    let until = world.now + micros;
    while world.run_until_due(until) {
        world.due_clients.clear();
        world.responses.clear();
        assert_eq!(world.violation, None);
    }
}

fn open_session(world: &mut CatalogWorld, host: usize, requester: &Peer) -> u64 {
    match world.request_and_wait(
        host,
        requester,
        CatalogOperation::Command(None, CatalogCommand::OpenSession),
    ) {
        Some(Response::Applied(CommandReply::SessionOpened { session })) => session,
        other => panic!("{other:?}"),
    }
}

fn put(key: u64, value: u8) -> CatalogCommand {
    CatalogCommand::Put {
        key: setting_key(key),
        value: Value::Setting(vec![value]),
        expect: Precondition::Any,
    }
}

fn get(key: u64, freshness: Freshness) -> CatalogOperation {
    CatalogOperation::Query(Query::Get(setting_key(key)), freshness)
}

fn values(response: Option<Response>) -> Vec<Value> {
    match response {
        Some(Response::Found(found)) => {
            found.items.into_iter().map(|named| named.item.value).collect()
        }
        other => panic!("{other:?}"),
    }
}

/// Sets setting 1 to `value` at the leader, as command number `seq` of `session`.
fn write(world: &mut CatalogWorld, session: u64, seq: u64, value: u8) -> Option<Response> {
    let leader = world.current_leader().expect("the catalog has a leader");
    let command_id = Some(CommandId { session, seq });
    world.request_and_wait(leader, &user(), CatalogOperation::Command(command_id, put(1, value)))
}

#[test]
fn single_replica_serves_without_an_election_timeout() {
    let mut world = CatalogWorld::new(1, 1, CatalogMutant::None, GOOD);
    world.start_all();
    let session = open_session(&mut world, 0, &user());
    assert!(world.now < 200_000, "a single replica needs no election timeout");
    assert!(matches!(
        write(&mut world, session, 1, 7),
        Some(Response::Applied(CommandReply::Done { version: 1, .. }))
    ));
    assert_eq!(
        values(world.request_and_wait(0, &user(), get(1, Freshness::Linearizable))),
        [Value::Setting(vec![7])]
    );
    world.kill_process(0, 100_000);
    advance_time(&mut world, SECOND);
    assert_eq!(
        values(world.request_and_wait(0, &user(), get(1, Freshness::Linearizable))),
        [Value::Setting(vec![7])]
    );
}

#[test]
fn every_replica_answers_reads_and_only_the_leader_takes_commands() {
    let mut world = running_catalog(2, 3, CatalogMutant::None);
    let leader = world.current_leader().expect("the catalog has a leader");
    let session = open_session(&mut world, leader, &user());
    write(&mut world, session, 1, 7);
    for host in 0..3 {
        assert_eq!(
            values(world.request_and_wait(host, &user(), get(1, Freshness::Linearizable))),
            [Value::Setting(vec![7])]
        );
        if host != leader {
            let response = world.request_and_wait(
                host,
                &user(),
                CatalogOperation::Command(None, CatalogCommand::OpenSession),
            );
            let Some(Response::Error(RequestError::NotLeader { hint: Some(hint) })) = response
            else {
                panic!("{response:?}");
            };
            assert_eq!(hint.node, world.hosts[leader].node_id);
            assert_eq!(hint.addresses, [format!("c{leader}:7000")]);
        }
    }
}

#[test]
fn c3_minority_reports_no_quorum_and_serves_stale_reads() {
    let mut world = running_catalog(3, 3, CatalogMutant::None);
    let leader = world.current_leader().expect("the catalog has a leader");
    let session = open_session(&mut world, leader, &user());
    write(&mut world, session, 1, 7);
    advance_time(&mut world, SECOND);
    let others: Vec<usize> = (0..3).filter(|host| *host != leader).collect();
    others.iter().for_each(|host| world.kill_process(*host, 60 * SECOND));
    let started_at = world.now;
    let read = world.request_and_wait(leader, &user(), get(1, Freshness::Linearizable));
    assert_eq!(read, Some(Response::Error(RequestError::NoQuorum)));
    assert!(world.now - started_at < 5 * SECOND, "the error arrives before the client's timeout");
    let command = world.request_and_wait(
        leader,
        &user(),
        CatalogOperation::Command(None, CatalogCommand::OpenSession),
    );
    assert_eq!(
        command,
        Some(Response::Error(RequestError::NoQuorum)),
        "the command was never proposed"
    );
    let Some(Response::Found(found)) =
        world.request_and_wait(leader, &user(), get(1, Freshness::Stale))
    else {
        panic!("a stale read needs no other replica");
    };
    assert!(found.age > Span::secs(3) && found.items.len() == 1, "{:?}", found.age);
}

#[test]
fn uncommitted_command_has_an_unknown_outcome_and_can_be_retried() {
    let mut world = running_catalog(4, 3, CatalogMutant::None);
    let leader = world.current_leader().expect("the catalog has a leader");
    let session = open_session(&mut world, leader, &user());
    // Pause both followers, so that the leader cannot commit the command.
    (0..3)
        .filter(|host| *host != leader)
        .for_each(|host| world.hosts[host].paused_until = world.now + 12 * SECOND);
    assert_eq!(
        write(&mut world, session, 1, 7),
        Some(Response::Error(RequestError::OutcomeUnknown))
    );
    advance_time(&mut world, 12 * SECOND);
    // Retry with the same command number. Version 1 shows that the write was applied only once.
    assert!(matches!(
        write(&mut world, session, 1, 7),
        Some(Response::Applied(CommandReply::Done { version: 1, .. }))
    ));
}

#[test]
fn c2_writes_resume_within_five_seconds_of_losing_a_minority() {
    for seed in 0..10 {
        let hosts = [3, 5][seed as usize % 2];
        let mut world = running_catalog(seed, hosts, CatalogMutant::None);
        let leader = world.current_leader().expect("the catalog has a leader");
        let session = open_session(&mut world, leader, &user());
        assert!(write(&mut world, session, 1, 7).is_some());
        // Kill the largest possible minority, including the leader.
        for offset in 0..hosts / 2 {
            world.kill_process((leader + offset) % hosts, 600 * SECOND);
        }
        let killed_at = world.now;
        while world.current_leader().is_none() {
            advance_time(&mut world, 20_000);
        }
        let response = write(&mut world, session, 2, 8);
        let is_done =
            matches!(response, Some(Response::Applied(CommandReply::Done { version: 2, .. })));
        assert!(is_done, "{response:?}");
        let elapsed = world.now - killed_at;
        assert!(elapsed < 5 * SECOND, "seed {seed}: {} ms", elapsed / 1_000);
    }
}

#[test]
fn a_lease_expires_unless_it_is_renewed() {
    let mut world = running_catalog(5, 3, CatalogMutant::None);
    let leader = world.current_leader().expect("the catalog has a leader");
    let key = |name: &str| Key { kind: KeyKind::Project, name: name.to_owned() };
    // Both masters register for 10 s, but only "kept" renews its lease.
    let masters = ["kept", "left"].map(|name| identity(Role::Master, name));
    let mut sessions = Vec::new();
    for requester in &masters {
        let session = open_session(&mut world, leader, requester);
        sessions.push(session);
        let command = CatalogCommand::Register {
            key: key(&requester.name),
            value: Value::Project(Project::default()),
            lease: Span::secs(10),
        };
        let response = world.request_and_wait(
            leader,
            requester,
            CatalogOperation::Command(Some(CommandId { session, seq: 1 }), command),
        );
        assert!(
            matches!(response, Some(Response::Applied(CommandReply::Done { .. }))),
            "{response:?}"
        );
    }
    for seq in 2..6 {
        advance_time(&mut world, 5 * SECOND);
        let renew = CatalogCommand::Renew { key: key("kept"), value: None };
        let command_id = Some(CommandId { session: sessions[0], seq });
        let leader = world.current_leader().expect("the catalog has a leader");
        assert!(
            world
                .request_and_wait(leader, &masters[0], CatalogOperation::Command(command_id, renew))
                .is_some()
        );
    }
    for host in 0..3 {
        let query = Query::List {
            filter: Filter { kind: KeyKind::Project, names: Pattern::All },
            after: None,
            limit: 10,
        };
        let Some(Response::Found(found)) = world.request_and_wait(
            host,
            &user(),
            CatalogOperation::Query(query, Freshness::Linearizable),
        ) else {
            panic!("expected a list of projects");
        };
        assert_eq!(found.items.len(), 1);
        assert_eq!(found.items[0].key, key("kept"));
    }
}

#[test]
fn paused_catalog_keeps_registrations() {
    let mut world = CatalogWorld::new(5, 1, CatalogMutant::None, GOOD);
    world.start_all();
    let requester = identity(Role::Master, "fold");
    let session = open_session(&mut world, 0, &requester);
    let key = Key { kind: KeyKind::Project, name: "fold".to_owned() };
    let command = CatalogCommand::Register {
        key: key.clone(),
        value: Value::Project(Project::default()),
        lease: Span::secs(10),
    };
    assert!(
        world
            .request_and_wait(
                0,
                &requester,
                CatalogOperation::Command(Some(CommandId { session, seq: 1 }), command)
            )
            .is_some()
    );
    world.hosts[0].paused_until = world.now + 3_600 * SECOND;
    advance_time(&mut world, 3_605 * SECOND);
    let is_registered = |world: &CatalogWorld| {
        world.hosts[0].replica.as_ref().is_some_and(|node| node.directory().get(&key).is_some())
    };
    assert!(is_registered(&world), "the lease timer restarts after the pause");
    advance_time(&mut world, 10 * SECOND);
    assert!(!is_registered(&world), "the lease expires without a renewal");
}

#[test]
fn watch_waits_for_a_change_and_delivers_it() {
    let mut world = running_catalog(6, 3, CatalogMutant::None);
    let leader = world.current_leader().expect("the catalog has a leader");
    let follower = (leader + 1) % 3;
    let session = open_session(&mut world, leader, &user());
    let filter = Filter { kind: KeyKind::Setting, names: Pattern::All };
    let since = world.hosts[follower]
        .replica
        .as_ref()
        .expect("the replica is running")
        .directory()
        .revision();
    // Without a write, a watch ends with no changes.
    let idle_response =
        world.request_and_wait(follower, &user(), CatalogOperation::Watch(since, filter.clone()));
    assert_eq!(idle_response, Some(Response::Changes { changes: Vec::new(), revision: since }));
    // Start another watch, and send a write while that watch is waiting.
    let watch =
        world.request(follower, &user(), Span::secs(5), CatalogOperation::Watch(since, filter));
    assert!(
        world
            .request(
                leader,
                &user(),
                Span::secs(5),
                CatalogOperation::Command(Some(CommandId { session, seq: 1 }), put(1, 7))
            )
            .0
            > 0
    );
    let mut notification = None;
    let until = world.now + 5 * SECOND;
    while notification.is_none() && world.run_until_due(until) {
        world.due_clients.clear();
        notification =
            std::mem::take(&mut world.responses).into_iter().find(|(request, _)| *request == watch);
    }
    let Some((_, Response::Changes { changes, revision })) = notification else {
        panic!("{notification:?}");
    };
    assert_eq!((changes.len(), revision), (1, Revision(since.0 + 1)));
}

#[test]
fn invalid_membership_change_is_refused() {
    let mut world = running_catalog(7, 3, CatalogMutant::None);
    let leader = world.current_leader().expect("the catalog has a leader");
    let leader_id = world.hosts[leader].node_id;
    let other = world.member_of((leader + 1) % 3);
    // These changes are invalid because all three replicas are voters already.
    for invalid_change in [
        MembershipChange::AddLearner(other),
        MembershipChange::Promote(leader_id),
        MembershipChange::Replace { old: leader_id, new: leader_id },
    ] {
        let response = world.request_and_wait(
            leader,
            &user(),
            CatalogOperation::ChangeMembership(invalid_change.clone()),
        );
        assert_eq!(
            response,
            Some(Response::Error(RequestError::InvalidChange)),
            "{invalid_change:?}"
        );
    }
    let response = world.request_and_wait(
        (leader + 1) % 3,
        &user(),
        CatalogOperation::ChangeMembership(MembershipChange::Remove(leader_id)),
    );
    assert!(
        matches!(response, Some(Response::Error(RequestError::NotLeader { .. }))),
        "{response:?}"
    );
}

#[test]
fn removing_the_leader_elects_a_new_one() {
    let mut world = running_catalog(8, 3, CatalogMutant::None);
    let leader = world.current_leader().expect("the catalog has a leader");
    let session = open_session(&mut world, leader, &user());
    let leader_id = world.hosts[leader].node_id;
    assert_eq!(
        world.request_and_wait(
            leader,
            &user(),
            CatalogOperation::ChangeMembership(MembershipChange::Remove(leader_id))
        ),
        Some(Response::MembershipChanged)
    );
    advance_time(&mut world, 5 * SECOND);
    let next = world.current_leader().expect("a new leader is elected");
    assert_ne!(world.hosts[next].node_id, leader_id);
    assert!(matches!(
        write(&mut world, session, 1, 7),
        Some(Response::Applied(CommandReply::Done { .. }))
    ));
}

#[test]
fn oversized_command_and_command_version_are_not_proposed() {
    let mut world = running_catalog(9, 1, CatalogMutant::None);
    let session = open_session(&mut world, 0, &user());
    let oversized = CatalogCommand::Put {
        key: setting_key(1),
        value: Value::Setting(vec![0; 1 << 20]),
        expect: Precondition::Any,
    };
    let set_version = CatalogCommand::SetCommandVersion { version: 2 };
    for (seq, command, refusal) in
        [(1, oversized, Refusal::Malformed), (2, set_version, Refusal::NotAllowed)]
    {
        let command = CatalogOperation::Command(Some(CommandId { session, seq }), command);
        assert_eq!(
            world.request_and_wait(0, &user(), command),
            Some(Response::Applied(CommandReply::Refused(refusal)))
        );
    }
}

#[test]
fn c7_states_are_compared_every_thousand_entries() {
    let mut world = running_catalog(10, 3, CatalogMutant::None);
    let leader = world.current_leader().expect("the catalog has a leader");
    let session = open_session(&mut world, leader, &user());
    for seq in 1..=1_200 {
        let operation =
            CatalogOperation::Command(Some(CommandId { session, seq }), put(seq % 10, 1));
        world.request(leader, &user(), Span::secs(5), operation);
        if seq % 100 == 0 {
            advance_time(&mut world, SECOND / 2);
        }
    }
    advance_time(&mut world, SECOND);
    // Hashes are compared after entry 1,000, so check that the log extends well past that entry. A
    // mismatch would appear in `world.violation`.
    let entries_after_check = world
        .entries(leader)
        .iter()
        .filter(|entry| entry.index % 1_000 < 150 && entry.index > 1_000)
        .count();
    assert!(entries_after_check > 100, "the log is long enough");
    assert_eq!(world.violation, None);
}

#[test]
fn c7_diverged_replica_halts() {
    let mut world = running_catalog(11, 1, CatalogMutant::None);
    let session = open_session(&mut world, 0, &user());
    for seq in 1..=1_100 {
        let operation =
            CatalogOperation::Command(Some(CommandId { session, seq }), put(seq % 10, 1));
        world.request(0, &user(), Span::secs(5), operation);
        // Let a second pass after every 100 commands.
        advance_time(&mut world, u64::from(seq % 100 == 0) * SECOND);
    }
    // Pose as another replica whose state had a different hash after entry 1,000.
    let wrong_hash = CatalogCommand::CheckHash { index: 1_000, hash: 1 };
    let response = world.request_and_wait(
        0,
        &identity(Role::Catalog, "c9"),
        CatalogOperation::Command(None, wrong_hash),
    );
    assert_eq!(response, None);
    let violation = world.violation.expect("the simulator reports that the replica halted");
    assert!(violation.contains("after entry 1000 the state hashes to"), "{violation}");
}

#[test]
fn c1_paused_leader_serves_no_stale_read() {
    for seed in 0..20 {
        let mut world = running_catalog(seed, 3, CatalogMutant::None);
        let old = world.current_leader().expect("the catalog has a leader");
        let session = open_session(&mut world, old, &user());
        write(&mut world, session, 1, 7);
        world.hosts[old].paused_until = world.now + 8 * SECOND;
        // The read waits in the socket of a replica that still believes it is the leader.
        let read = world.request(old, &user(), Span::secs(5), get(1, Freshness::Linearizable));
        advance_time(&mut world, 5 * SECOND);
        let next = world.current_leader().expect("a new leader is elected");
        assert_ne!(next, old);
        assert!(matches!(write(&mut world, session, 2, 8), Some(Response::Applied(_))));
        let mut response = None;
        let until = world.now + 15 * SECOND;
        while response.is_none() && world.run_until_due(until) {
            world.due_clients.clear();
            response = std::mem::take(&mut world.responses)
                .into_iter()
                .find(|(request, _)| *request == read);
        }
        // The old leader may fail the read or return the new value 8, but never the stale 7.
        match response.map(|(_, response)| response) {
            Some(Response::Error(RequestError::NoQuorum)) => {}
            found => assert_eq!(values(found), [Value::Setting(vec![8])], "seed {seed}"),
        }
    }
}

#[test]
fn new_replica_receives_a_large_snapshot_despite_loss_and_duplication() {
    let mut world = CatalogWorld::new(13, 2, CatalogMutant::None, GOOD);
    world.start_process(0);
    let session = open_session(&mut world, 0, &user());
    for seq in 1..=200 {
        let command = CatalogCommand::Put {
            key: setting_key(seq),
            value: Value::Setting(vec![seq as u8; 16 << 10]),
            expect: Precondition::Any,
        };
        let response = world.request_and_wait(
            0,
            &user(),
            CatalogOperation::Command(Some(CommandId { session, seq }), command),
        );
        assert!(
            matches!(response, Some(Response::Applied(CommandReply::Done { .. }))),
            "{response:?}"
        );
    }
    world.start_process(1);
    world.conditions.loss_permille = 20;
    world.conditions.duplicate_permille = 100;
    let mut operator = CatalogOperator::new(&mut world, 2);
    let until = world.now + 120 * SECOND;
    while !operator.is_membership_durable(&world) && world.run_until_due(until) {
        let due = std::mem::take(&mut world.due_clients);
        due.iter().filter(|client| **client == OPERATOR_ID).for_each(|_| operator.wake(&mut world));
        world.responses.clear();
        assert_eq!(world.violation, None);
    }
    assert!(
        operator.is_membership_durable(&world),
        "the new replica catches up and becomes a voter"
    );
    let hashes = [0, 1]
        .map(|host: usize| world.hosts[host].replica.as_ref().map(|node| node.directory().hash()));
    assert_eq!(hashes[0], hashes[1]);
}
