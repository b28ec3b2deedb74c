//! Tests that a full disk loses or truncates nothing, and that work resumes when space is freed.
//!
//! Each test mounts a small tmpfs, which requires root. For example, mounting `master-p` with size
//! 32 limits the state directory of project `p`'s master to 32 MiB.

use std::fs;

use muster_host::clock::Clock;
use muster_proto::Time;
use muster_testkit::SmallDisk;
use serde_json::Value;

use muster_session::ClientError;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running, run_to_end, sh};
use crate::wait::{LONG, SOON, until_true};

/// While the master's disk is full, running tasks continue and their results wait. Afterwards, all
/// results arrive and no task has run twice (guarantee M6).
#[test]
fn a_master_with_a_full_disk_loses_no_result() {
    let fixture = Fixture::new();
    let Some(disk) = SmallDisk::mount_or_skip(fixture.path("master-p"), 32) else {
        return;
    };
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let mut foreman = Daemon::foreman(&fixture, "campus", std::slice::from_ref(&address));
    let _worker = Daemon::worker(&fixture, "w", &foreman.address(), 2);
    let ledger = fixture.path("ledger");
    fs::write(&ledger, "").expect("a ledger");
    let script = format!(
        // Each task logs its start, and writes its result once the file `ledger.go` exists.
        "echo $1 >> '{0}'; until [ -e '{0}.go' ]; do :; done; printf 'result %s' $1 > $1.out",
        ledger.display()
    );
    let mut run_command = fixture
        .muster(format!(
            "run --master {address} --output {{}}.out -- {} task {{}} ::: a b",
            sh(&script)
        ))
        .spawn()
        .expect("the program starts");
    let started_count = || fs::read_to_string(&ledger).unwrap_or_default().lines().count();
    until_true("both tasks run", SOON, || started_count() == 2);
    disk.fill();
    fs::write(ledger.with_extension("go"), "").expect("the file that releases the tasks");
    let warning = "the disk is full";
    until_true("the status warns", SOON, || {
        let status = fixture.run(format!("status --master {address}"), SOON);
        status.stdout.contains(warning)
    });
    disk.free();
    let mut ended = None;
    until_true("the work continues without a restart", LONG, || {
        ended = run_command.try_wait().expect("a child");
        ended.is_some()
    });
    assert!(ended.is_some_and(|status| status.success()));
    for task in ["a", "b"] {
        assert_eq!(fixture.read(&format!("{task}.out")), format!("result {task}"));
    }
    assert_eq!(started_count(), 2, "no task has run twice");
    let status = fixture.run(format!("status --master {address}"), SOON);
    assert!(!status.stdout.contains(warning), "{}", status.stdout);
}

/// A master that cannot write its journal rejects submits with a reason, and accepts them again
/// once there is space (guarantee M6).
#[test]
fn a_master_whose_journal_is_full_refuses_submits() {
    let fixture = Fixture::new();
    let Some(disk) = SmallDisk::mount_or_skip(fixture.path("master-p"), 96) else {
        return;
    };
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    disk.fill();
    // Make the submit larger than the journal's preallocated space.
    let long_argument = "x".repeat(20_000);
    let large_submit =
        format!("submit --master {address} --array 1-4000 -- echo {{}} {long_argument}");
    let blocked_submit = Running::start(fixture.muster(large_submit));
    let warning = "the journal cannot be written";
    let status = || fixture.run(format!("status --master {address}"), SOON).stdout;
    until_true("the status warns", LONG, || status().contains(warning));
    let small_submit = format!("submit --master {address} -- true");
    let clock = Clock::start();
    let refused = fixture.run(small_submit.as_str(), SOON).ended_with(1);
    assert!(refused.stderr.contains("MU0304"), "{refused:?}");
    assert!(clock.now() < Time(2_000_000), "the submit is refused within 2 s");
    disk.free();
    // The large submit was blocked all this time, and now succeeds.
    blocked_submit.finish(LONG).ended_with(0);
    until_true("there is space", SOON, || !status().contains(warning));
    fixture.run(small_submit.as_str(), SOON).ended_with(0);
    let all = fixture.status(&format!("--master {address}"));
    assert_eq!(all["tasks"]["submitted"], 4_001);
    master.kill_and_start();
    let address = master.address();
    let all = fixture.status(&format!("--master {address}"));
    assert_eq!(all["tasks"]["submitted"], 4_001);
}

/// A foreman that cannot write its journal reports the problem, and forwards all results once there
/// is space (guarantee M6).
#[test]
fn a_foreman_whose_journal_is_full_loses_no_result() {
    let fixture = Fixture::new();
    let Some(disk) = SmallDisk::mount_or_skip(fixture.path("foreman-campus"), 96) else {
        return;
    };
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let mut foreman = Daemon::foreman(&fixture, "campus", std::slice::from_ref(&address));
    let _worker = Daemon::worker(&fixture, "w", &foreman.address(), 2);
    fixture.run(format!("run --master {address} -- true"), SOON).ended_with(0);
    disk.fill();
    // At 8 KiB each, the results exceed the journal's reserved space.
    let tasks = 1_200;
    let script = "printf %4096s {}; printf %4096s {} >&2";
    let all = format!("1-{tasks}");
    fixture
        .run(format!("submit --master {address} --array {all} -- {}", sh(script)), SOON)
        .ended_with(0);
    let warning = "the journal cannot be written";
    let status = || fixture.run(format!("status --master {address}"), SOON).stdout;
    until_true("the status warns", LONG, || status().contains(warning));
    disk.free();
    let ended = fixture.run(format!("wait --master {address} all --json"), LONG);
    let ended = ended.ended_with(0).json_lines();
    assert_eq!(ended.len(), tasks);
    let ran_once = |outcome: &Value| outcome["attempts"] == 1;
    assert!(ended.iter().all(ran_once), "no task has run twice");
    until_true("there is space", SOON, || !status().contains(warning));
}

/// A site with a 24 MiB disk processes eight 8 MiB inputs in turn (guarantee X7).
#[test]
fn small_site_disk_processes_inputs_in_turn() {
    let fixture = Fixture::new();
    let Some(_disk) = SmallDisk::mount_or_skip(fixture.path("foreman-campus"), 24) else {
        return;
    };
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let mut foreman = Daemon::foreman(&fixture, "campus", std::slice::from_ref(&address));
    let _worker = Daemon::worker(&fixture, "w", &foreman.address(), 2);
    read_eight_inputs(&fixture, &address);
}

/// A worker processes eight inputs although its disk holds only three files of that size, and the
/// copy in a task's sandbox counts as one of the three (guarantees W4 and X7).
#[test]
fn small_worker_disk_processes_inputs_in_turn() {
    let fixture = Fixture::new();
    let Some(_disk) = SmallDisk::mount_or_skip(fixture.path("worker-w"), 30) else {
        return;
    };
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let _worker = Daemon::worker(&fixture, "w", &address, 2);
    read_eight_inputs(&fixture, &address);
    let status = fixture.run(format!("status --master {address} --json"), SOON);
    let losses = &status.ended_with(0).json()["losses"];
    assert_eq!(losses["no_space"].as_u64().unwrap_or(0), 0, "{losses}");
}

/// An input that is too large for a worker's disk is not sent there, and the task runs on another
/// worker (guarantee W4).
#[test]
fn task_with_oversized_input_moves_to_another_worker() {
    let fixture = Fixture::new();
    let Some(_disk) = SmallDisk::mount_or_skip(fixture.path("worker-small"), 6) else {
        return;
    };
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let _small = Daemon::worker(&fixture, "small", &address, 1);
    fixture.write("in", contents(0));
    let line = format!("run --master {address} --input in -- cksum in");
    let running = Running::start(fixture.muster(line));
    let status = || {
        let status = fixture.run(format!("status --master {address} --json"), SOON);
        status.ended_with(0).json()
    };
    until_true("the small worker returns the task", SOON, || {
        status()["losses"]["no_space"].as_u64().unwrap_or(0) > 0
    });
    let sent = status()["links"][0]["sent_bytes"].as_u64();
    assert!(sent.is_some_and(|sent| sent < 1 << 20), "{sent:?}");
    let _large = Daemon::worker(&fixture, "large", &address, 1);
    let result = running.finish(LONG).ended_with(0);
    assert_eq!(result.stdout, fixture.cksum_of("in"));
    assert!(result.stderr.contains("1 retried"), "{result:?}");
}

/// No output is truncated, although the tasks ignore write errors and their outputs together exceed
/// the worker's disk (guarantees W4 and X11).
#[test]
fn no_output_is_cut_short_on_a_small_disk() {
    let fixture = Fixture::new();
    let Some(_disk) = SmallDisk::mount_or_skip(fixture.path("worker-w"), 12) else {
        return;
    };
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 4);

    let line =
        "run --on p --array 1-8 --output {}.out 'yes {} | head -c 4000000 > {}.out; sleep 0.2'";
    fixture.run(line, LONG).ended_with(0);

    for task in 1..=8 {
        assert!(
            fixture.read(&format!("{task}.out")) == format!("{task}\n").repeat(2_000_000),
            "{task}"
        );
    }
}

#[test]
fn task_too_large_for_every_disk_fails_with_required_size() {
    let fixture = Fixture::new();
    let Some(_disk) = SmallDisk::mount_or_skip(fixture.path("worker-w"), 12) else {
        return;
    };
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    fixture.write("20M.out", "good");

    // The 20 MiB output cannot fit, and must not replace the existing file. The 1 MiB output fits.
    let line = "run --on p --output {}.out 'yes | head -c {} > {}.out; true' ::: 20M 1M";
    let result = fixture.run(line, LONG).ended_with(1);

    assert!(result.stderr.contains("needs at least 1"), "{result:?}");
    assert_eq!(fixture.read("20M.out"), "good");
    assert_eq!(fixture.read("1M.out").len(), 1 << 20);
}

#[test]
fn a_task_in_place_that_fills_its_disk_fails() {
    let fixture = Fixture::new();
    let Some(_disk) = SmallDisk::mount_or_skip(fixture.work(), 4) else {
        return;
    };

    let mut command = fixture.muster("run --in-place 'yes > out; true'");
    command.current_dir(fixture.work().join("study"));
    fixture.write("study/out", "");

    let result = run_to_end(command, SOON).ended_with(1);

    assert!(result.stderr.contains("may be truncated"), "{result:?}");
}

/// The master, foreman and workers of a local run share one small disk (guarantees W4 and X11).
#[test]
fn local_run_succeeds_when_total_files_exceed_the_disk() {
    let fixture = Fixture::new();
    let Some(_disk) = SmallDisk::mount_or_skip(fixture.path("state"), 40) else {
        return;
    };
    let names = Vec::from_iter((0..6).map(|n| format!("in{n}")));
    for (n, name) in (0..).zip(&names) {
        fixture.write(name, contents(n));
    }
    // Each of the six 8 MiB inputs fits on the disk, but this 48 MiB input does not.
    fixture.write("large", contents(9).repeat(6));

    let result = fixture
        .run(format!("run -k --sandbox cksum ::: {} large", names.join(" ")), LONG)
        .ended_with(1);
    assert_eq!(result.stdout, String::from_iter(names.iter().map(|name| fixture.cksum_of(name))));
    let refusal = ClientError::NoRoom { path: "large".into() };
    assert!(result.stderr.contains(&refusal.to_string()), "{result:?}");

    // Outputs may also add up to more than the disk's size.
    let line = "run --sandbox --workers 2 --array 1-4 --output {}.out 'yes {} | head -c 12M > {}.out; true'";
    fixture.run(line, LONG).ended_with(0);
    for task in 1..=4 {
        assert_eq!(fixture.read(&format!("{task}.out")).len(), 12 << 20);
    }
}

#[test]
fn a_task_that_fills_the_disk_with_temporary_files_or_its_stream_fails() {
    let fixture = Fixture::new();
    let Some(_disk) = SmallDisk::mount_or_skip(fixture.path("worker-w"), 12) else {
        return;
    };
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);

    for command in ["seq 3000000 | sort -S 1M | wc -l", "yes | head -c 20M; true"] {
        let result = fixture.run(format!("run --on p '{command}'"), LONG).ended_with(1);
        assert!(result.stderr.contains("disk space"), "{result:?}");
    }
}

#[test]
fn a_local_rule_that_fills_its_disk_fails() {
    let fixture = Fixture::new();
    let Some(_disk) = SmallDisk::mount_or_skip(fixture.work(), 4) else {
        return;
    };
    fixture.write("Makeflow", "a:\n\tyes > a 2>&1; true\n");

    let result = fixture.run("makeflow", SOON).ended_with(1);

    assert!(result.stderr.contains("may be truncated"), "{result:?}");
}

/// Outputs kept at a site together exceed its disk, and work still continues (guarantee X11).
#[test]
fn site_outputs_do_not_block_a_full_site() {
    let fixture = Fixture::new();
    let Some(_disk) = SmallDisk::mount_or_skip(fixture.path("foreman-campus"), 24) else {
        return;
    };
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "campus", &[master.address()]);
    let _worker = Daemon::worker(&fixture, "w", &foreman.address(), 2);

    for line in [
        "submit --array 1-8 --output-at-site {}.mid 'yes {} | head -c 4000000 > {}.mid'",
        "submit --array 1-8 --after last 'grep -c {} {}.mid'",
    ] {
        fixture.run(line, SOON).ended_with(0);
    }

    // Each 4,000,000-byte file has 2,000,000 lines if it is complete.
    assert_eq!(fixture.run("wait", LONG).ended_with(0).stdout, "2000000\n".repeat(8));
}

/// Runs eight tasks, each with its own input of 8 MiB, and checks that they read the right bytes.
fn read_eight_inputs(fixture: &Fixture, master: &str) {
    let names: Vec<String> = (0..8).map(|n| format!("in{n}")).collect();
    for (n, name) in (0..).zip(&names) {
        fixture.write(name, contents(n));
    }
    let expected: String = names.iter().map(|name| fixture.cksum_of(name)).collect();
    let names = names.join(" ");
    let line = format!("run --quiet --keep-order --master {master} -- cksum {{}} ::: {names}");
    let result = fixture.run(line, LONG).ended_with(0);
    assert_eq!(result.stdout, expected);
}

/// Returns 8 MiB that differ for each `n`.
fn contents(n: u8) -> Vec<u8> {
    (0..8_u32 << 20).map(|offset| (offset.wrapping_mul(2_654_435_761) >> 24) as u8 ^ n).collect()
}
