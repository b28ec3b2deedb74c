//! Tests certificates, revocation and project ownership across hosts with separate home
//! directories. Tests named `p7_` check that certificates are renewed automatically (P7 in
//! `docs/reference/guarantees.md`).

use std::fs;

use crate::fixture::{Running, sh};
use crate::hosts::Hosts;
use crate::wait::{SOON, until_true};

#[test]
fn a_revocation_reaches_a_colleagues_master_and_cancels_tasks_on_request() {
    let hosts = Hosts::new();
    let (mut owner, _catalog) = hosts.owner_with_catalog();
    let bob = hosts.host("bob");
    let eve = hosts.host("eve");
    owner.invite(&bob, "--role master --name bob");
    owner.invite(&eve, "--role submitter --name eve");
    let _master = bob.start_registered("fold");
    eve.output("submit --array 1-2 true");
    bob.output("submit true");
    // A revocation cannot be written to the catalog directly. It needs `key revoke`.
    owner.run("catalog put eve lost --kind revocation").ended_with(2);

    // Unset `MUSTER_CATALOG`, so that the owner must find the catalog from the invitations that it
    // issued.
    owner.catalog = None;
    let revoked = owner.run("key revoke eve --reason stolen").ended_with(0);

    assert!(revoked.stderr.contains("Confirmed: home/master/fold"), "{revoked:?}");
    assert!(revoked.stderr.contains("2 unfinished tasks in project fold"), "{revoked:?}");
    assert!(eve.run("submit --project fold true").stderr.contains("stolen"));
    assert!(owner.output("key revoke eve --cancel-tasks").contains("cancelled 2 tasks"));
    // Bob's own task is unaffected.
    assert_eq!(bob.status("fold").unwrap()["tasks"]["waiting"], 1);
}

#[test]
fn project_creator_owns_its_tasks_and_its_name() {
    let hosts = Hosts::new();
    let (owner, _catalog) = hosts.owner_with_catalog();
    let bob = hosts.host("bob");
    let eve = hosts.host("eve");
    owner.invite(&bob, "--role master --name bob");
    owner.invite(&eve, "--role master --name eve --project fold");
    let mut master = bob.start_registered("fold");
    eve.output("submit --project fold true");
    bob.output("submit true");

    assert_eq!(eve.status("fold").unwrap()["owner"], "bob");
    // `cancel` prints how many tasks it cancelled. Eve may not cancel Bob's task 2, but Bob owns
    // the project and may cancel Eve's task 1.
    assert_eq!(eve.output("cancel --project fold 2"), "0\n");
    assert_eq!(bob.output("cancel 1"), "1\n");
    let name_conflict = eve.run("master --project fold --listen 127.0.0.1:0").ended_with(1);
    assert!(name_conflict.stderr.contains("is in use"), "{name_conflict:?}");

    master.kill();
    master.address = muster_testkit::reserve_address();
    master.start();
    until_true("the restarted master registers the project name", SOON, || {
        owner.status("fold").is_some()
    });
}

#[test]
fn an_observer_follows_a_log_to_its_end_and_takes_no_result() {
    let hosts = Hosts::new();
    let owner = hosts.host("owner");
    let eve = hosts.host("eve");
    let master = owner.start("p", "master --project p");
    owner.invite(&eve, "--role observer --name eve");
    let script = format!(
        "echo first; until [ -e {}/go ]; do sleep 0.05; done; echo last",
        owner.home.display()
    );
    owner.output(format!("submit -- {}", sh(&script)));
    let _worker = owner.start("w", format!("worker {}", master.address));
    let mut follow = eve.muster("logs --follow 1");
    follow.stdout(fs::File::create(eve.home.join("seen")).unwrap());
    let follower = Running::start_without_capture(follow);
    let followed_output = || fs::read_to_string(eve.home.join("seen")).unwrap();
    until_true("the observer sees the first line", SOON, || followed_output() == "first\n");

    owner.write("go", "");

    assert_eq!(owner.output("wait 1"), "first\nlast\n");
    follower.finish(SOON).ended_with(0);
    assert_eq!(followed_output(), "first\nlast\n");
}

#[test]
fn p7_a_campus_that_is_invited_again_replaces_its_revoked_identities() {
    let hosts = Hosts::new();
    let owner = hosts.host("owner");
    let campus = hosts.host("nd");
    let _master = owner.start("p", "master --project p");
    owner.invite(&campus, "--role foreman --site nd");
    let foreman = campus.start("f", "foreman --site nd");
    let _worker = campus.start("w", format!("worker {} --site nd", foreman.address));
    owner.output("submit --wait true");
    owner.output("key revoke nd");

    owner.invite(&campus, "--role foreman --site nd");

    // The foreman and worker recover without a restart. `submit` prints the task id first.
    assert_eq!(owner.output("submit --wait echo again"), "2\nagain\n");
}

#[test]
fn p7_a_master_is_reached_after_its_clock_was_ahead() {
    let Some(hosts) = Hosts::with_clock_or_skip() else {
        return;
    };
    let owner = hosts.host("owner");
    let _master = owner.start("p", "master --project p");
    hosts.set_day(365);
    until_true("the master replies with the clock a year ahead", SOON, || {
        owner.status("p").is_some()
    });

    hosts.set_day(0);

    until_true("the master replies after the clock is reset", SOON, || owner.status("p").is_some());
}

#[test]
fn p7_expiring_certificates_warn_and_renew_from_a_restored_key() {
    let Some(hosts) = Hosts::with_clock_or_skip() else {
        return;
    };
    let mut owner = hosts.host("owner");
    let bob = hosts.host("bob");
    let mut spare = hosts.host("spare");
    let mut signing_master = owner.start("keys", "master --project keys");
    let replica = hosts.host("replica");
    owner.invite(&replica, "--role catalog");
    let catalog = replica.start("c", "catalog start");
    owner.catalog = Some(catalog.address.clone());
    owner.invite(&bob, "--role master --name bob");
    let _master = bob.start_registered("fold");
    owner.output(format!("key backup {}/backup", spare.home.display()));
    // This master is the only process with the authority key, so nothing renews certificates now.
    signing_master.kill();
    assert!(!bob.output("status").contains("warning"));

    // A master's certificate lasts 30 days.
    hosts.set_day(24);
    until_true("the status warns of the expiry", SOON, || {
        bob.run("status").stdout.contains("warning: a certificate expires in")
    });
    assert!(owner.output("key list").contains("warning: expires in"));

    spare.output("key restore backup");
    spare.catalog = owner.catalog.clone();
    let _new = spare.start("keys", "master --project new-keys");
    until_true("the certificate is renewed", SOON, || {
        bob.status("fold")
            .is_some_and(|status| status["certificate_seconds_left"].as_u64() > Some(21 * 86_400))
    });
}

#[test]
fn a_member_finds_replicas_that_were_added_after_it_joined() {
    let hosts = Hosts::new();
    let (owner, mut founder) = hosts.owner_with_catalog();
    let carol = hosts.host("carol");
    owner.invite(&carol, "--role submitter --name carol");
    let _later = ["second", "third"].map(|name| {
        let host = hosts.host(name);
        owner.invite(&host, "--role catalog");
        host.start(name, format!("catalog start --name {name}"))
    });
    until_true("three replicas vote", SOON, || {
        // The third voter is listed as the leader.
        owner.output("catalog status").matches("voter").count() == 2
    });
    // Carol learns of the new replicas by contacting the catalog while the founder still runs.
    carol.output("projects");
    founder.kill();
    until_true("the remaining replicas answer", SOON, || {
        carol.run("catalog list project").code == Some(0)
    });
}

#[test]
fn a_revoked_host_cannot_join_again_with_its_token() {
    let hosts = Hosts::new();
    let (owner, _catalog) = hosts.owner_with_catalog();
    let original = hosts.host("first");
    let rejoining = hosts.host("again");
    let token = owner.output("key invite --role foreman --site nd --uses 3");
    original.write("token", &token);
    rejoining.write("token", &token);
    original.output("join --token-file token");
    owner.output("key revoke nd");
    assert_ne!(rejoining.run("join --token-file token").code, Some(0));
}

#[test]
fn key_list_shows_members_revoked_by_rotation() {
    let hosts = Hosts::new();
    let (owner, _catalog) = hosts.owner_with_catalog();
    owner.invite(&hosts.host("carol"), "--role submitter --name carol");
    owner.output("key rotate");
    // Carol has not contacted the federation since the rotation began, so finishing it revokes her.
    owner.output("key rotate --finish --yes");
    assert!(owner.output("key list").contains("revoked by a key rotation"));
}

#[test]
fn nested_site_has_its_own_data_and_rules() {
    let hosts = Hosts::new();
    let owner = hosts.host("owner");
    owner.write("data/x", "of the lab\n");
    let master = owner.start("p", "master --project p");
    let upper = owner.start("upper", format!("foreman --site upper --parent {}", master.address));
    let lower = owner.start(
        "lab",
        format!("foreman --site lab --parent {} --data d=data --state-dir lab", upper.address),
    );
    let _worker = owner.start("w", format!("worker {} --site lab", lower.address));
    owner.output("submit --wait true");

    let outcome = owner.run("submit --wait --json --input lab:d/x cat x").ended_with(0).last_json();
    assert_eq!((&outcome["site"], &outcome["stdout"]), (&"lab".into(), &"of the lab\n".into()));

    owner.write("lab/site.toml", "banned_projects = 'p'\n");
    until_true("a task is refused", SOON, || {
        owner.run("submit --wait --timeout 1 true").code != Some(0)
    });
    let refused = owner.run("submit --input lab:d/x true").ended_with(2);
    assert!(refused.stderr.contains("rules of that site"), "{}", refused.stderr);
    // The refused task must not be retried in a tight loop.
    let attempts = owner.status("p").unwrap()["tasks"]["attempts"].as_u64();
    assert!(attempts < Some(200), "{attempts:?}");
    fs::remove_file(owner.home.join("lab/site.toml")).unwrap();
    owner.output("wait last");
}

#[test]
fn an_invited_person_is_told_that_the_master_is_down() {
    let hosts = Hosts::new();
    let owner = hosts.host("owner");
    let eve = hosts.host("eve");
    let mut master = owner.start("p", "master --project p");
    owner.invite(&eve, "--role submitter --name eve");

    master.stop();

    let status = eve.run("status").ended_with(2);
    assert!(status.stderr.contains("no master answers"), "{status:?}");
}
