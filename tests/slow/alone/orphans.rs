//! Tests that no process outlives the command or worker that started it (guarantee W2). Each test
//! ends the parent and searches `/proc` for survivors. It recognises its own processes by the
//! fixture's mark.
//!
//! Most tasks here try to leave a survivor by starting a detached process (a daemon).

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running, is_soak, sh};
use crate::ledger::Ledger;
use crate::proc;
use crate::wait::{SOON, sleep_for, until_true};

#[test]
fn no_process_survives_a_killed_run() {
    let fixture = Fixture::new();
    let mut run = run_with_detached(&fixture);
    run.child().kill().expect("the command is running");
    assert_no_process_is_left(&fixture);
}

#[test]
fn an_interrupted_run_ends_with_130_and_leaves_no_process() {
    let fixture = Fixture::new();
    let mut run = run_with_detached(&fixture);
    signal(&mut run, Signal::INT);
    run.finish(SOON).ended_with(130);
    assert_no_process_is_left(&fixture);
}

#[test]
fn no_process_survives_a_killed_demo() {
    let fixture = Fixture::new();
    let mut demo = Running::start(fixture.muster("demo --rounds 1000"));
    until_true("the demo's federation works", SOON, || {
        let alive = proc::with_mark(&fixture.mark());
        // Wait for all four workers and at least one task. The demo's tasks run `gomodel`.
        alive.iter().filter(|alive| alive.command_line.contains(" worker ")).count() == 4
            && alive.iter().any(|alive| alive.command_line.contains("gomodel"))
    });
    demo.child().kill().expect("the command is running");
    assert_no_process_is_left(&fixture);
}

#[test]
fn an_interrupted_demo_ends_with_130_and_leaves_no_process() {
    let fixture = Fixture::new();
    let mut demo = Running::start(fixture.muster("demo --rounds 1000"));
    until_true("the demo's tasks run", SOON, || {
        proc::with_mark(&fixture.mark()).iter().any(|alive| alive.command_line.contains("gomodel"))
    });
    signal(&mut demo, Signal::INT);
    demo.finish(SOON).ended_with(130);
    assert_no_process_is_left(&fixture);
}

#[test]
fn an_interrupted_federation_demo_leaves_no_process_and_no_file() {
    let fixture = Fixture::new();
    let mut demo = Running::start(fixture.muster("demo federation"));
    until_true("the demo's tasks run", SOON, || {
        proc::with_mark(&fixture.mark()).iter().any(|alive| alive.command_line.starts_with("sleep"))
    });
    signal(&mut demo, Signal::INT);
    demo.finish(SOON).ended_with(130);
    assert_no_process_is_left(&fixture);
    assert_eq!(fixture.path("state/runs").read_dir().unwrap().count(), 0);
}

#[test]
fn no_process_of_a_task_survives_a_killed_worker() {
    if muster_testkit::require_unprivileged("a worker without namespaces") {
        kill_workers(if is_soak() { 200 } else { 4 });
    }
}

#[test]
fn no_task_process_survives_a_killed_root_worker() {
    if muster_testkit::require_root("a worker with a mount namespace") {
        kill_workers(2);
    }
}

#[test]
fn detached_process_is_killed_when_its_task_ends() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    let script = format!("{START_DETACHED}; sleep 0.3");
    fixture
        .run(format!("submit --project p --wait -- {} mark {}", sh(&script), fixture.mark()), SOON)
        .ended_with(0);
    until_true("the daemon is gone", CLEANUP_TIMEOUT, || count_detached(&fixture) == 0);
}

/// In each round, kills a worker whose two tasks have each started a detached process.
fn kill_workers(rounds: u32) {
    for round in 0..rounds {
        let fixture = Fixture::new();
        let mut master = Daemon::master(&fixture, "p");
        let mut worker = Daemon::worker(&fixture, "w1", &master.address(), 2);
        let script = sh(&format!("{START_DETACHED}; sleep 1000"));
        let mark = fixture.mark();
        let line = format!("submit --project p --cores 1 --array 1-2 -- {script} mark {mark} {{}}");
        fixture.run(line, SOON).ended_with(0);
        until_true("the daemons run", SOON, || count_detached(&fixture) >= 2);
        worker.kill();
        until_true(&format!("only the master lives in round {round}"), CLEANUP_TIMEOUT, || {
            let alive = proc::with_mark(&mark);
            alive.iter().all(|alive| alive.command_line.contains(" master "))
        });
    }
}

/// Starts a run with two tasks, each of which starts a detached process. Waits until both detached
/// processes run.
fn run_with_detached(fixture: &Fixture) -> Running {
    let ledger = Ledger::new(fixture);
    let script = format!("{START_DETACHED}; {}", ledger.script("sleep 1000"));
    let mark = fixture.mark();
    let run = Running::start(
        fixture.muster(format!("run --workers 2 --array 1-2 -- {} mark {mark} {{}}", sh(&script))),
    );
    until_true("both tasks run", SOON, || ledger.starts().len() == 2);
    until_true("both tasks' daemons run", SOON, || count_detached(fixture) == 2);
    run
}

fn count_detached(fixture: &Fixture) -> usize {
    let alive = proc::with_mark(&fixture.mark());
    alive.iter().filter(|alive| alive.command_line.starts_with("sh -c sleep 2000;")).count()
}

fn signal(running: &mut Running, signal: Signal) {
    kill_process(Pid::from_child(running.child()), signal).expect("the command is running");
}

fn assert_no_process_is_left(fixture: &Fixture) {
    until_true("no process is left", CLEANUP_TIMEOUT, || {
        proc::with_mark(&fixture.mark()).is_empty()
    });
    // Check again after a pause, in case a dying process has started another.
    sleep_for(Duration::from_millis(200));
    let survivors = proc::with_mark(&fixture.mark());
    assert!(survivors.is_empty(), "{survivors:#?}");
}

/// A script that starts a daemon, detached from its task's session, directory and standard streams.
/// The daemon's command line contains the script's first argument, which is the fixture's mark.
const START_DETACHED: &str =
    "(cd / && setsid sh -c 'sleep 2000; :' \"$1\" </dev/null >/dev/null 2>&1 &)";
/// How long a task's processes may outlive the task, according to guarantee W2.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
