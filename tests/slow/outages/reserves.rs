//! Tests that a site runs its reserve while its master is unreachable (guarantee F8). Also tests
//! that workers keep their results while their foreman is down.
//!
//! Each task blocks until the test calls `open_gate` for it, and logs its start and end in a
//! `Ledger`. `Fixture::with_idle_timeout` sets how soon a silent connection is dropped. It is
//! unrelated to a worker's `--idle-timeout`.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, sh};
use crate::ledger::Ledger;
use crate::wait::{LONG, SOON, sleep_for, until_true};

#[test]
fn f8_a_site_finishes_its_reserve_across_a_restart_while_the_master_sleeps() {
    let fixture = Fixture::with_idle_timeout(Duration::from_secs(4));
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = foreman_with_reserve(&fixture, &mut master);
    let _worker = Daemon::worker(&fixture, "w1", &foreman.address(), 2);
    let ledger = submit_gated_tasks(&fixture);
    fixture.run("cancel --project p 12", SOON).ended_with(0);

    master.signal(Signal::STOP);
    // Four tasks finish, and two more occupy the worker's slots, which makes six starts.
    (1..=4).for_each(|task| open_gate(&fixture, task));
    until_true("the reserve has started", LONG, || ledger.starts().len() == 6);
    foreman.kill_and_start();
    // All tasks run except the cancelled task 12.
    (5..=12).for_each(|task| open_gate(&fixture, task));
    until_true("the whole reserve has run", LONG, || ledger.starts().len() == 11);
    master.signal(Signal::CONT);

    fixture.run("wait --project p 1-11", LONG).ended_with(0);
    ledger.assert_each_once(11);
    for task in 1..=11 {
        assert_eq!(fixture.read(&format!("out.{task}")), format!("INPUT {task}"));
    }
}

#[test]
fn cancel_and_drain_name_a_site_that_they_cannot_reach() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = foreman_with_reserve(&fixture, &mut master);
    let _worker = Daemon::worker(&fixture, "w1", &foreman.address(), 2);
    submit_gated_tasks(&fixture);

    foreman.signal(Signal::STOP);

    let by_state = fixture.run("cancel --project p queued", SOON).ended_with(3);
    assert!(by_state.stderr.contains("nothing was cancelled"), "{by_state:#?}");
    for command in ["cancel --project p 12", "drain --project p campus"] {
        let result = fixture.run(command, SOON).ended_with(0);
        assert!(result.stderr.contains("the site campus could not be reached"), "{result:#?}");
    }
    foreman.signal(Signal::CONT);
    until_true("the reserve is withdrawn", SOON, || {
        let reserve = &fixture.status("--project p")["reserves"][0];
        reserve["state"] == "drained" && reserve["tasks"] == 0
    });
}

#[test]
fn a_pools_worker_with_undelivered_results_outlasts_its_idle_timeout() {
    let fixture = Fixture::with_idle_timeout(Duration::from_secs(4));
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "campus", &[master.address()]);
    let ledger = Ledger::new(&fixture);
    let script = ledger.script(&wait_for_gate(&fixture));
    fixture.run(format!("submit --project p --array 1-1 -- {}", sh(&script)), SOON).ended_with(0);
    let line =
        format!("worker {} --cores 1 --idle-timeout 10s --result-timeout 1h", foreman.address());
    let _worker = Daemon::mute(&fixture, "worker", line);
    until_true("the task runs", SOON, || ledger.starts().len() == 1);

    foreman.kill();
    open_gate(&fixture, 1);
    // Without `--result-timeout`, the worker would exit during this pause. The pause exceeds the
    // worker's `--idle-timeout` plus the time that a stopping worker spends on delivering results.
    sleep_for(Duration::from_secs(23));
    foreman.start();

    fixture.run("wait --project p", LONG).ended_with(0);
    ledger.assert_each_once(1);
}

fn foreman_with_reserve<'a>(fixture: &'a Fixture, master: &mut Daemon) -> Daemon<'a> {
    let foreman = Daemon::foreman(fixture, "campus", &[master.address()]);
    fs::write(foreman.state_dir().join("site.toml"), "reserve_hours = 12\n")
        .expect("the rules are written");
    foreman
}

/// Submits twelve tasks that each block until `open_gate` is called for them. Returns once two are
/// running and ten are in the reserve.
fn submit_gated_tasks(fixture: &Fixture) -> Ledger {
    let ledger = Ledger::new(fixture);
    (1..=12).for_each(|task| fixture.write(&format!("in.{task}"), format!("input {task}")));
    let script = ledger.script(&(wait_for_gate(fixture) + "; tr a-z A-Z < in.{} > out.{}"));
    let line = format!(
        "submit --project p --array 1-12 --input in.{{}} --output out.{{}} -- {}",
        sh(&script)
    );
    fixture.run(line, SOON).ended_with(0);
    until_true("the site has the inputs of its reserve", SOON, || {
        ledger.starts().len() == 2
            && fixture.status("--project p")["reserves"][0]["ready_tasks"] == 10
    });
    ledger
}

fn wait_for_gate(fixture: &Fixture) -> String {
    format!("until [ -e {}.{{}} ]; do sleep 0.1; done", fixture.path("gate").display())
}

fn open_gate(fixture: &Fixture, task: u32) {
    fs::write(fixture.path(&format!("gate.{task}")), "").expect("the file is written");
}
