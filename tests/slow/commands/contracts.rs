//! Tests the interfaces that scripts rely on: exit statuses, JSON, port files and journals.
//! `ended_with(n)` asserts that a command exited with status `n`. The statuses are defined by
//! `muster_proto::diagnostic::ExitCode`.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running, sh};
use crate::ledger::Ledger;
use crate::proc;
use crate::wait::{LONG, SOON, until_true};

#[test]
fn the_exit_code_of_run_shows_its_result() {
    let fixture = Fixture::new();
    for (code, message, line) in [
        (0, "", "--array 1-3 -- true"),
        (0, "", "-- true :::"),
        (1, "exit code 3", "--array 1-3 -- sh -c 'exit $(({} == 2 ? 3 : 0))'"),
        (1, "command not found", "-- no-such-program"),
        (1, "signal 15", "-- sh -c 'kill -TERM $$'"),
        (1, "--time-limit", "--time-limit 1s -- sleep 1000"),
        (1, "did not leave its output wanted", "--output wanted -- true"),
        (2, "", "--no-such-option -- true"),
        (2, "", "--array nonsense -- true"),
        (2, "../up", "--output ../up -- true"),
        (7, "cores", "--cores 100000 -- true"),
        (8, "--max-fails", "--max-fails 1 --array 1-100 -- false"),
    ] {
        let result = fixture.run(format!("run --workers 2 {line}"), SOON);
        assert_eq!(result.code, Some(code), "{line}: {result:#?}");
        assert!(result.stderr.contains(message), "{line}: {result:#?}");
        assert_eq!(result.stdout, "", "{line}: the tasks print nothing");
    }
}

#[test]
fn a_failed_task_is_retried_as_often_as_requested() {
    let fixture = Fixture::new();
    let tries = fixture.path("tries");
    // The script fails twice, and succeeds on its third attempt.
    let script = format!("echo $MUSTER_ATTEMPT >> {0}; test $(wc -l < {0}) -ge 3", tries.display());
    fixture.run(format!("run --retries 1 -- {}", sh(&script)), SOON).ended_with(1);
    fs::write(&tries, "").expect("the file is emptied");
    fixture.run(format!("run --retries 2 -- {}", sh(&script)), SOON).ended_with(0);
    let attempts = fs::read_to_string(&tries).expect("the file");
    assert_eq!(attempts.lines().count(), 3, "three attempts: {attempts}");
}

#[test]
fn cancelled_tasks_are_killed_and_wait_reports_them() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    // The ledger records when each task starts and ends.
    let ledger = Ledger::new(&fixture);
    fixture
        .run(
            format!("submit --project p --array 1-3 -- {}", sh(&ledger.script("sleep 1000"))),
            SOON,
        )
        .ended_with(0);
    until_true("one task runs", SOON, || ledger.starts().len() == 1);
    let cancelled = fixture.run("cancel --project p all", SOON).ended_with(0);
    assert_eq!(cancelled.stdout, "3\n");
    let wait_result = fixture.run("wait --project p --json", SOON).ended_with(5);
    let tasks: Vec<Value> = wait_result.json_lines();
    assert_eq!(tasks.len(), 3, "{tasks:#?}");
    assert!(ledger.ends().is_empty(), "the running task was killed");
}

#[test]
fn wait_has_a_timeout_and_refuses_unknown_projects() {
    let fixture = Fixture::new();
    let _master = Daemon::master(&fixture, "p");
    fixture.run("submit --project p -- true", SOON).ended_with(0);
    fixture.run("wait --project p --timeout 1s", SOON).ended_with(4);
    fixture.run("wait --project unknown", SOON).ended_with(3);
    let status = fixture.status("--project p");
    assert_eq!(status["schema"], "muster.status/1");
    assert_eq!(status["tasks"]["waiting"], 1);
}

#[test]
fn a_daemon_writes_its_port_file_when_ready_and_removes_it_at_its_end() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "s", &[master.address()]);
    for daemon in [&mut foreman, &mut master] {
        let before = daemon.address();
        assert!(daemon.stop().success(), "{}", daemon.log());
        assert!(!daemon.port_file().exists());
        daemon.start();
        assert_eq!(daemon.address(), before, "the port is the same");
        assert!(daemon.stop().success(), "{}", daemon.log());
    }
}

#[test]
fn a_second_process_with_the_same_state_directory_is_refused() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let foreman = Daemon::foreman(&fixture, "s", &[master.address()]);
    let worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    let address = master.address();
    // A worker has no port file, so wait for its connection to know that it has locked its state
    // directory.
    until_true("the worker is connected", SOON, || count_links(&fixture) == 2);
    for (running_daemon, line) in [
        (&master, "master --project p".to_owned()),
        (&foreman, format!("foreman --site s --parent {address}")),
        (&worker, format!("worker {address}")),
    ] {
        let state = running_daemon.state_dir().display().to_string();
        let line = format!("{line} --listen 127.0.0.1:0 --state-dir {state}");
        let result = fixture.run(line, SOON).ended_with(1);
        let message = result.stderr.lines().last().unwrap_or_default();
        assert!(message.starts_with("muster: ") && message.contains(&state), "{result:#?}");
    }
    assert_eq!(count_links(&fixture), 2, "the first processes stay connected");
}

#[test]
fn workers_that_start_at_once_get_separate_state_directories() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let _workers: Vec<_> = (0..12)
        .map(|_| Running::start(fixture.muster(format!("worker {address} --cores 1"))))
        .collect();
    until_true("all workers are connected", SOON, || count_links(&fixture) == 12);
}

#[test]
fn journals_are_verified() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    fixture.run("submit --project p --wait --array 1-50 -- true", SOON).ended_with(0);
    drop(worker);
    assert!(master.stop().success());
    let state = master.state_dir();
    let state_path = state.display().to_string();
    let verify = || fixture.run(format!("journal verify {state_path}"), SOON);
    verify().ended_with(0);
    let export = fixture.run(format!("journal export {state_path}"), SOON);
    let delivered = export
        .ended_with(0)
        .json_lines()
        .iter()
        .filter_map(|line| line["event"]["delivered"].as_array().map(Vec::len))
        .sum::<usize>();
    assert_eq!(delivered, 50);

    // A torn write at the end is not corruption. It is reported, and the next start removes it.
    let segment = last_segment(&state);
    let mut bytes = fs::read(&segment).expect("a segment");
    let used_bytes = 1 + bytes.iter().rposition(|byte| *byte != 0).expect("records");
    bytes[used_bytes + RECORD_END_MARGIN..used_bytes + RECORD_END_MARGIN + 13].fill(0x55);
    fs::write(&segment, bytes).expect("the segment is written");
    let result = verify().ended_with(0);
    assert!(result.stdout.contains("unacknowledged"), "{result:#?}");
    master.start();
    assert!(master.log().contains("removed an incomplete write"), "{}", master.log());
    assert!(master.stop().success());
    verify().ended_with(0);

    // A flipped bit before the end is corruption: the error names the file, and the master refuses
    // to start.
    let mut bytes = fs::read(&segment).expect("a segment");
    bytes[used_bytes / 2] ^= 0x40;
    fs::write(&segment, bytes).expect("the segment is written");
    let result = verify().ended_with(4);
    assert!(result.stderr.contains(&segment.display().to_string()), "{result:#?}");
    let line = format!("master --project p --listen 127.0.0.1:0 --state-dir {state_path}");
    let again = fixture.run(line, SOON);
    assert_ne!(again.code, Some(0), "{again:#?}");
    assert!(again.stderr.contains(&segment.display().to_string()), "{again:#?}");
}

#[test]
fn chaos_reports_have_their_fields() {
    let fixture = Fixture::new();
    let report = fixture.run("sim chaos --seeds 3 --json", LONG).ended_with(0).json();
    assert_eq!(report["schema"], "muster.sim.storm/1");
    assert_eq!(report["seeds"], 3);
    assert_eq!(report["failures"], Value::Array(Vec::new()));
    assert!(report["wall_s"].as_f64().is_some_and(|seconds| seconds > 0.0));
}

#[test]
fn bench_reports_have_their_fields() {
    let fixture = Fixture::new();
    let bench = |extra_options| {
        let line = format!("bench dispatch --tasks 200 --json {extra_options}");
        fixture.run(line, LONG).ended_with(0).json()
    };
    let without_processes = bench("--null");
    let with_processes = bench("");
    for bench in [&without_processes, &with_processes] {
        assert_eq!(bench["schema"], "muster.bench.dispatch/1");
        assert_eq!(bench["tasks"], 200);
        assert_eq!(bench["failed"], 0);
        for field in ["seconds", "tasks_per_s"] {
            assert!(bench[field].as_f64().is_some_and(|value| value > 0.0), "{field}: {bench}");
        }
    }
    for compared in ["spawn_limit_per_s", "ratio"] {
        assert!(
            without_processes.get(compared).is_some_and(Value::is_null),
            "no process was started: {without_processes}"
        );
        assert!(
            with_processes[compared].as_f64().is_some_and(|value| value > 0.0),
            "{compared}: {with_processes}"
        );
    }
}

#[test]
fn an_interrupted_wait_leaves_the_tasks_alone() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    fixture.run("submit --project p -- true", SOON).ended_with(0);
    let mut waiting = Running::start(fixture.muster("wait --project p"));
    let pid = Pid::from_child(waiting.child());
    until_true("muster wait handles SIGINT", SOON, || proc::catches(pid, Signal::INT));
    kill_process(pid, Signal::INT).expect("muster wait is running");
    waiting.finish(SOON).ended_with(130);
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    fixture.run("wait --project p", SOON).ended_with(0);
}

/// Returns the number of foremen and workers that are connected to the master.
fn count_links(fixture: &Fixture) -> usize {
    let status = fixture.status("--project p");
    let links = status["links"].as_array().expect("links").iter();
    links.filter(|link| link["role"] != "user").count()
}

/// Returns the last segment of the journal in a state directory.
fn last_segment(state: &Path) -> PathBuf {
    let entries = fs::read_dir(state.join("journal")).expect("a journal").flatten();
    let files = entries.map(|entry| entry.path());
    let non_empty = files.filter(|path| fs::metadata(path).is_ok_and(|file| file.len() > 100));
    non_empty.max().expect("a segment")
}

/// Bytes to skip after the last nonzero byte to get past the last record, which may end in zeros.
const RECORD_END_MARGIN: usize = 16;
