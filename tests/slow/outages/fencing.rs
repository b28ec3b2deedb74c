//! Tests that a replaced master stops, and that the other processes follow its successor.
//!
//! A master's epoch goes up at each start, so an older copy of its state has a lower epoch.
//! `owner.start(NAME, ARGUMENTS)` starts a daemon on the owner's host.

use std::fs;
use std::process::Command;

use rustix::process::Signal;

use crate::fixture::{Running, sh};
use crate::hosts::{Host, Hosts, Process};
use crate::wait::{LONG, SOON, until_true};

/// Stops the master of project `p`, and copies its state to the directory `copy`.
fn copy_state(host: &Host<'_>, master: &mut Process<'_>) {
    master.stop();
    let mut copy = Command::new("cp");
    assert!(
        copy.arg("-a")
            .arg(host.master_dir("p"))
            .arg(host.home.join("copy"))
            .status()
            .unwrap()
            .success()
    );
    fs::remove_file(host.home.join("copy/port")).unwrap();
}

#[test]
fn a_master_that_the_catalog_replaces_exits_and_does_not_start_again() {
    let hosts = Hosts::new();
    let (owner, _catalog) = hosts.owner_with_catalog();
    let mut master = owner.start_registered("p");
    copy_state(&owner, &mut master);
    master.start();
    let _worker = owner.start("worker", format!("worker {}", master.address));
    owner.output("run --on p true");

    let mut successor = owner.start("copy", "master --project p --state-dir copy --take-over");

    assert!(master.wait_for_failure().contains("the catalog names"));
    assert_eq!(owner.output("run --on p echo followed"), "followed\n");
    successor.stop();
    let refused = owner.run("master --project p --listen 127.0.0.1:0").ended_with(1);
    // MU0209 is the error "This master is replaced".
    assert!(refused.stderr.contains("MU0209"), "{refused:?}");
}

#[test]
fn catalog_rejects_a_stale_copy_but_accepts_a_new_project() {
    let hosts = Hosts::new();
    let (owner, _catalog) = hosts.owner_with_catalog();
    let mut master = owner.start_registered("p");
    copy_state(&owner, &mut master);
    master.start();
    // The restart raised the epoch to 2, and the catalog must know that before it can reject the
    // copy. A master accepts a standby only after the catalog has recorded its epoch, so wait for a
    // standby to be in sync.
    let mut standby = owner.start("standby", "master --project p --state-dir mirror --standby");
    until_true("the standby is in sync", LONG, || {
        owner.status("p").is_some_and(|status| status["standby"]["state"] == "in_sync")
    });
    standby.stop();
    owner.output("submit true");
    master.stop();
    assert!(!owner.output("projects").contains("127.0.0.1"));

    let refused =
        owner.run("master --project p --state-dir copy --listen 127.0.0.1:0").ended_with(1);

    assert!(refused.stderr.contains("with epoch 2"), "{refused:?}");
    let _new = owner.start("new", "master --project p --state-dir new");
    until_true("the name p refers to the new project", SOON, || {
        owner.status("p").is_some_and(|status| status["epoch"] == 1)
    });
}

#[test]
fn foreman_switches_to_the_successor_and_stops_the_old_master() {
    for is_paused in [false, true] {
        let hosts = Hosts::new();
        let owner = hosts.host("owner");
        let mut master = owner.start("p", "master --project p");
        copy_state(&owner, &mut master);
        master.start();
        let mut successor = owner.start("copy", "master --project p --state-dir copy --take-over");
        // The successor now has an address. Stop it, so that the foreman first serves `master`.
        successor.stop();
        let _foreman = owner.start(
            "foreman",
            format!(
                "foreman --site lab --parent {} --parent {}",
                master.address, successor.address
            ),
        );
        let master_option = format!("--master {}", master.address);
        until_true("the site is linked", SOON, || {
            owner.output(format!("status --verbose {master_option}")).contains("lab/")
        });

        if is_paused {
            master.signal(Signal::STOP);
        }
        successor.start();
        until_true("the site has moved", SOON, || {
            owner.output("status --verbose").contains("lab/")
        });
        if is_paused {
            master.signal(Signal::CONT);
        }

        assert!(master.wait_for_failure().contains("the foreman lab/"));
    }
}

#[test]
fn master_exits_without_acknowledging_after_losing_its_lock() {
    let hosts = Hosts::new();
    let owner = hosts.host("owner");
    let mut master = owner.start("p", "master --project p");
    owner.output("submit true");
    // Pretend that another process took the lock. The file holds a PID, a host name and a boot ID.
    let lock = owner.master_dir("p").join("journal/lock");
    let holder = "77\nother-host\nboot\n";

    fs::write(&lock, holder).unwrap();

    let mut submit = Running::start(owner.muster("submit true"));
    assert!(master.wait_for_failure().contains("process 77 on other-host"));
    assert!(submit.child().try_wait().unwrap().is_none_or(|status| !status.success()));
    assert_eq!(fs::read_to_string(lock).unwrap(), holder);
}

#[test]
fn a_waiting_command_follows_a_master_that_moves_with_or_without_a_catalog() {
    for has_catalog in [true, false] {
        let hosts = Hosts::new();
        let (mut owner, _catalog) = hosts.owner_with_catalog();
        owner.catalog = owner.catalog.filter(|_| has_catalog);
        let mut master = owner.start("p", "master --project p");
        until_true("the master replies", SOON, || owner.status("p").is_some());
        let run = Running::start(owner.muster(format!("run --on p -- {}", sh("echo result"))));
        until_true("the task is submitted", SOON, || {
            owner.status("p").unwrap()["tasks"]["submitted"] == 1
        });

        copy_state(&owner, &mut master);
        let moved = owner.start("copy", "master --project p --state-dir copy");
        let _worker = owner.start("worker", format!("worker {}", moved.address));

        assert_eq!(run.finish(LONG).ended_with(0).stdout, "result\n");
    }
}

#[test]
fn replaced_master_cannot_reuse_its_take_over_flag() {
    let hosts = Hosts::new();
    let (owner, _catalog) = hosts.owner_with_catalog();
    copy_state(&owner, &mut owner.start_registered("p"));
    let restart_command = "master --project p --take-over --listen 127.0.0.1:0";
    let mut replaced = owner.start("first", "master --project p --take-over");
    until_true("the master replies", SOON, || owner.status("p").is_some());
    let _successor = owner.start("second", "master --project p --state-dir copy --take-over");
    replaced.wait_for_failure();

    let refused = owner.run(restart_command).ended_with(1);

    assert!(refused.stderr.contains("--take-over is ignored"), "{refused:?}");
    assert!(owner.status("p").is_some());
}

#[test]
fn master_exits_when_another_project_takes_its_name() {
    let hosts = Hosts::new();
    let (owner, _catalog) = hosts.owner_with_catalog();
    let mut replaced = owner.start_registered("p");

    let _other = owner.start("other", "master --project p --state-dir other --take-over");

    assert!(replaced.wait_for_failure().contains("this master is replaced"));
}
