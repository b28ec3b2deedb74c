//! Tests commands that start while the catalog has no leader.
//!
//! The tests pause two of the three replicas, so they control how long the election lasts.

use std::time::Duration;

use rustix::process::Signal;

use crate::fixture::Running;
use crate::hosts::{Host, Hosts, Process};
use crate::wait::{LONG, SOON, sleep_for, until_true};

/// Duration of the simulated election. A real election between distant sites can take this long.
const ELECTION_TIME: Duration = Duration::from_secs(14);

#[test]
fn commands_wait_for_the_election() {
    let hosts = Hosts::new();
    let (owner, replicas) = start_catalog(&hosts);
    let colleague = hosts.host("colleague");
    // Invite before starting the master, so that the token contains only the catalog's address.
    owner.invite(&colleague, "--role submitter --name colleague");
    let master = owner.start_registered("p");
    let _worker = owner.start("worker", format!("worker {} --cores 2", master.address));
    colleague.write("Makeflow", "out:\n\techo made > out\n");

    signal_majority(&replicas, Signal::STOP);
    let commands = [
        owner.muster("run --on p echo ran"),
        colleague.muster("status --json"),
        colleague.muster("makeflow --on p"),
    ]
    .map(Running::start);
    sleep_for(ELECTION_TIME);
    signal_majority(&replicas, Signal::CONT);

    let [run, status, _] = commands.map(|command| command.finish(LONG).ended_with(0));
    assert_eq!(run.stdout, "ran\n");
    // The epoch goes up whenever a master restarts or takes over, and neither has happened.
    assert_eq!(status.json()["epoch"], 1);
    assert_eq!(std::fs::read(colleague.home.join("out")).unwrap(), b"made\n");
}

#[test]
fn command_waits_for_election_and_standby_takeover() {
    let hosts = Hosts::new();
    let (owner, replicas) = start_catalog(&hosts);
    let [primary_host, standby_host] = ["first", "second"].map(|name| hosts.host(name));
    owner.invite(&primary_host, "--role owner --name first");
    owner.invite(&standby_host, "--role master --name second");
    let mut primary = primary_host.start_registered("p");
    owner.output("master allow-standby second --project p");
    let _standby = standby_host.start("p", "master --project p --standby");
    until_true("the standby is in sync", LONG, || {
        owner.status("p").is_some_and(|status| status["standby"]["state"] == "in_sync")
    });

    signal_majority(&replicas, Signal::STOP);
    primary.kill();
    let status = Running::start(primary_host.muster("status --project p --json"));
    sleep_for(ELECTION_TIME);
    signal_majority(&replicas, Signal::CONT);

    // Epoch 2 shows that the standby has taken over.
    assert_eq!(status.finish(LONG).ended_with(0).json()["epoch"], 2);
}

#[test]
fn without_a_quorum_a_command_gives_up_unless_its_token_names_the_master() {
    let hosts = Hosts::new();
    let (owner, replicas) = start_catalog(&hosts);
    let _master = owner.start_registered("p");
    let colleague = hosts.host("colleague");
    // The master is already running, so the invitation token contains its address.
    owner.invite(&colleague, "--role submitter --name colleague");

    signal_majority(&replicas, Signal::STOP);

    let status = Running::start(owner.muster("status --project p"));
    assert!(colleague.status("p").is_some());
    // The owner's command needs the catalog, and fails with "The catalog has no quorum".
    status.finish(SOON).ended_with(1).reported("MU0703");
}

fn start_catalog(hosts: &Hosts) -> (Host<'_>, [Process<'_>; 3]) {
    let (owner, first) = hosts.owner_with_catalog();
    let [second, third] = ["c2", "c3"].map(|name| {
        let options = format!("--name {name} --state-dir {name} --join {}", first.address);
        owner.start(name, format!("catalog start {options}"))
    });
    until_true("all replicas vote", SOON, || {
        let status = owner.run("catalog status --json").json();
        status["replicas"][0]["voters"].as_array().is_some_and(|voters| voters.len() == 3)
    });
    (owner, [first, second, third])
}

fn signal_majority(replicas: &[Process<'_>; 3], signal: Signal) {
    for replica in &replicas[1..] {
        replica.signal(signal);
    }
}
