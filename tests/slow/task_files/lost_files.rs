//! Tests stores whose files are lost, or cannot be read for a while.

use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running};
use crate::task_files::storage::{await_outcomes, files_below};
use crate::wait::{SOON, sleep_for, until_true};

/// A change to a store's directory that destroys the results.
type Destroy = fn(&Path);

#[test]
fn x10_lost_results_count_as_failed_until_they_are_retried() {
    let purge: Destroy =
        |store| files_below(store).iter().for_each(|(path, _)| fs::remove_file(path).unwrap());
    let damage: Destroy = |store| {
        for (path, bytes) in files_below(store).into_iter().filter(|(path, _)| is_content(path)) {
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            let file = fs::File::options().write(true).open(path).unwrap();
            file.write_all_at(&vec![1; bytes as usize], 0).unwrap();
        }
    };
    for (destroy, is_restarted) in [(purge, true), (damage, true), (damage, false)] {
        let fixture = Fixture::new();
        let mut master = Daemon::master(&fixture, "p");
        let _worker = Daemon::worker(&fixture, "w", &master.address(), 2);
        submit_sequences(&fixture, &SIZES);
        destroy(&master.state_dir().join("files"));
        if is_restarted {
            master.kill_and_start();
        }

        let first = fixture.run("wait here", SOON).ended_with(1);
        master.kill_and_start();
        fixture.run("wait here", SOON).ended_with(1);
        let listed = fixture.run("status --tasks all", SOON).stdout;

        assert!(first.stderr.contains("was lost or damaged"), "{first:?}");
        assert_eq!(listed.matches("failed").count(), SIZES.len(), "{listed}");
        fixture.run("retry", SOON).ended_with(0);
        fixture.run("wait all", SOON).ended_with(0);
        assert_sequences(&fixture, &SIZES);
    }
}

#[test]
fn x10_nothing_is_lost_while_the_store_is_absent() {
    for is_purged in [false, true] {
        let fixture = Fixture::new();
        let mut master = Daemon::master(&fixture, "p");
        let _worker = Daemon::worker(&fixture, "w", &master.address(), 2);
        submit_sequences(&fixture, &SIZES);
        let store = master.state_dir().join("files");
        let away = fixture.path("away");
        master.kill();
        fs::rename(&store, &away).unwrap();
        master.start();

        fixture.run("wait here", SOON).ended_with(1);
        let status = status_text(&fixture);

        assert!(
            status.contains(&store.display().to_string()) && status.contains("mkdir"),
            "{status}"
        );
        assert!(status.contains(" 0 failed") && !store.exists(), "{status}");
        if is_purged { fs::create_dir(&store) } else { fs::rename(&away, &store) }.unwrap();
        until_true("the problem ends", SOON, || !status_text(&fixture).contains("mkdir"));
        if is_purged {
            until_true("the tasks fail", SOON, || status_text(&fixture).contains(" 3 failed"));
            fixture.run("retry", SOON).ended_with(0);
        }
        fixture.run("wait all", SOON).ended_with(0);
        assert_sequences(&fixture, &SIZES);
    }
}

#[test]
fn x10_read_errors_at_the_master_and_then_the_foreman_cost_no_attempt() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    for number in 0..100 {
        fixture.write(&format!("{number}.in"), format!("input {number}"));
    }
    let line = "submit --array 0-99 --input {}.in --output {}.out 'cp {}.in {}.out'";
    fixture.run(line, SOON).ended_with(0);
    let mut foreman = Daemon::foreman(&fixture, "a", &[master.address()]);
    let segment_of = |daemon: &Daemon<'_>| daemon.state_dir().join("files/segment-1");
    let faults = [&master, &foreman].map(|daemon| ReadErrors::start(daemon, &segment_of(daemon)));
    let _worker = Daemon::worker(&fixture, "w", &foreman.address(), 2);

    for fault in faults {
        until_true("the problem is listed", SOON, || status_text(&fixture).contains(&fault.path));
        sleep_for(Duration::from_secs(5));
    }

    await_outcomes(&fixture, 100);
    fixture.run("wait all", SOON).ended_with(0);
    for number in 0..100 {
        assert_eq!(fixture.read(&format!("{number}.out")), format!("input {number}"));
    }
    assert_eq!(fixture.status("--project p")["tasks"]["attempts"], 100);
}

#[test]
fn x10_an_unreadable_input_delays_only_its_tasks() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    fixture.write("large", vec![7; 200_000]);
    fixture.run("submit --array 1-50 --input large 'cksum large # {}'", SOON).ended_with(0);
    fixture.run("submit --sandbox --array 1-5 echo {}", SOON).ended_with(0);
    let fault = ReadErrors::start(&master, &stored_file(&master, 200_000));
    let line = format!("worker {} --cores 1 --share none", master.address());
    let _worker = Daemon::mute(&fixture, "w", line);

    fixture.run("wait 51-55", SOON).ended_with(0);
    assert!(fixture.run("explain 1", SOON).stdout.contains("cannot read"));
    drop(fault);

    assert_eq!(fixture.run("wait 1-50", SOON).ended_with(0).stdout.lines().count(), 50);
}

#[test]
fn x10_an_unreadable_result_holds_up_neither_the_others_nor_a_backup() {
    let fixture = Fixture::new();
    let mut master = Daemon::listening(&fixture, "p", "master --project p --share none");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 2);
    let sizes = Vec::from_iter((1..50).chain([30_000]).chain(50..100));
    submit_sequences(&fixture, &sizes);
    fixture.run("master backup saved", SOON).ended_with(0);
    let complete = fs::read(fixture.work().join("saved")).unwrap();
    let fault = ReadErrors::start(&master, &stored_file(&master, sequence(30_000).len() as u64));

    let backup = fixture.run("master backup saved", SOON).ended_with(1);
    fixture.run("wait all", SOON).ended_with(1);

    assert!(backup.stdout.contains("30000.out of task 50"), "{backup:?}");
    assert!(fs::read(fixture.work().join("saved")).unwrap() == complete);
    assert!(fixture.work().join("saved.incomplete").exists());
    assert_sequences(&fixture, &Vec::from_iter(1..100));
    assert!(status_text(&fixture).contains(&fault.path));
    drop(fault);
    fixture.run("wait all", SOON).ended_with(0);
    assert_sequences(&fixture, &sizes);
    until_true("the problem ends", SOON, || !status_text(&fixture).contains("cannot read"));
}

#[test]
fn a_restore_packs_small_files() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 2);
    submit_sequences(&fixture, &Vec::from_iter(1..50));
    fixture.run("master backup saved", SOON).ended_with(0);

    fixture.run("master restore saved --state-dir restored", SOON).ended_with(0);

    let files = files_below(&fixture.work().join("restored/files"));
    assert_eq!(files.iter().filter(|(path, _)| is_content(path)).count(), 1, "{files:?}");
}

#[test]
fn a_name_that_the_master_would_refuse_is_reported_with_its_option() {
    let fixture = Fixture::new();
    let _master = Daemon::master(&fixture, "p");
    let long = "x".repeat(100_000);
    for (option, value) in
        [("category", "a\tb"), ("category", &long), ("prefer", &long), ("env", "A\nB=1")]
    {
        let mut command = fixture.muster("submit");
        command.args([&format!("--{option}"), value, "true"]);

        let refused = crate::fixture::run_to_end(command, SOON).ended_with(2);

        assert!(refused.stderr.contains(option) && refused.stderr.len() < 500, "{refused:?}");
    }
}

/// Makes a daemon's reads of one file fail, until it is dropped.
struct ReadErrors {
    path: String,
    _tracer: Running,
}

impl ReadErrors {
    fn start(daemon: &Daemon<'_>, path: &Path) -> ReadErrors {
        let pid = daemon.pid().to_string();
        let path = path.display().to_string();
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-o", "/dev/null", "-p", &pid, "-P", &path]);
        strace.args(["-e", "trace=read,pread64", "-e", "inject=read,pread64:error=EIO"]);
        strace.stdin(Stdio::null());
        let tracer = Running::start(strace);
        until_true("strace traces every thread", SOON, || {
            let mut threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
            threads.all(|thread| {
                let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
                !status.contains("TracerPid:\t0\n")
            })
        });
        ReadErrors { path, _tracer: tracer }
    }
}

/// The lengths of sequences that go into a segment, into a separate file, and into a large file.
const SIZES: [u32; 3] = [10, 30_000, 900_000];

/// Runs a task for each size N that writes the numbers up to N to `N.out`.
fn submit_sequences(fixture: &Fixture, sizes: &[u32]) {
    let values = Vec::from_iter(sizes.iter().map(u32::to_string)).join(" ");
    let line = format!("submit --output {{}}.out 'seq {{}} > {{}}.out' ::: {values}");
    fixture.run(line, SOON).ended_with(0);
    await_outcomes(fixture, sizes.len() as u64);
}

fn assert_sequences(fixture: &Fixture, sizes: &[u32]) {
    for size in sizes {
        assert!(fixture.read(&format!("{size}.out")) == sequence(*size), "{size}.out differs");
    }
}

fn sequence(size: u32) -> String {
    Vec::from_iter((1..=size).map(|number| number.to_string())).join("\n") + "\n"
}

fn is_content(path: &Path) -> bool {
    ["/objects/", "/segment-"].iter().any(|part| path.to_string_lossy().contains(part))
}

fn stored_file(daemon: &Daemon<'_>, bytes: u64) -> PathBuf {
    let mut files = files_below(&daemon.state_dir().join("files/objects")).into_iter();
    files.find(|(_, size)| *size == bytes).expect("the file is stored").0
}

fn status_text(fixture: &Fixture) -> String {
    fixture.run("status --project p", SOON).stdout
}
