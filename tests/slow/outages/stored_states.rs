//! Opens the states in `tests/compat/states`, which `tests/compat/make_state.py` has made with
//! released executables.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_testkit::require_program;
use serde_json::Value;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running, run_to_end};
use crate::wait::{LONG, SOON, until};

#[test]
fn stored_states_open_whole() {
    for archive in archives() {
        let fixture = unpack(&archive);
        let mut catalog = Daemon::catalog(&fixture, "first", &[]);
        let greeting =
            fixture.run(format!("catalog get greeting --catalog {}", catalog.address()), SOON);
        assert_eq!(greeting.ended_with(0).stdout, "hello\n");
        check_tasks(&fixture, &mut Daemon::master(&fixture, "lab"));
        for dir in ["catalog-first", "master-lab", "foreman-far", "state"] {
            assert_eq!(
                fs::read_to_string(fixture.path(dir).join("format")).unwrap(),
                "8\n",
                "{dir}"
            );
        }
        // The first release had no job logs.
        if fixture.work().join("jobs").exists() {
            let resumed = fixture.run("run --resume --joblog jobs -- echo ::: a b c", LONG);
            assert_eq!(resumed.ended_with(0).stdout, "c\n");
        }
    }
}

#[test]
fn stored_backups_are_restored() {
    let fixtures = archives().into_iter().map(|archive| unpack(&archive));
    let fixtures =
        Vec::from_iter(fixtures.filter(|fixture| fixture.work().join("lab.backup").exists()));
    assert!(!fixtures.is_empty());
    for fixture in fixtures {
        let restored = fixture.path("restored");
        let restore = format!("master restore lab.backup --state-dir {}", restored.display());
        fixture.run(restore, SOON).ended_with(0);
        check_tasks(
            &fixture,
            &mut Daemon::listening(&fixture, "restored", "master --project lab --take-over"),
        );
    }
}

#[test]
fn failed_start_leaves_the_stored_format() {
    let fixture = unpack(&archives()[0]);
    let dir = fixture.path("master-lab");
    let manifest = fs::read(dir.join("journal/manifest")).unwrap();
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();

    let line = format!("master --project lab --state-dir {} --listen {address}", dir.display());
    fixture.run(line, SOON).reported("MU0202");

    assert_eq!(fs::read(dir.join("journal/manifest")).unwrap(), manifest);
    assert!(!dir.join("format").exists());
}

#[test]
fn newer_formats_are_refused_by_name() {
    let fixture = unpack(&archives()[0]);
    let refuse = |path: &Path, line: &str| {
        let stderr = fixture.run(line, SOON).stderr;
        assert!(stderr.contains(&format!("{} has format 9", path.display())), "{line}: {stderr}");
    };
    fixture.write("newer.backup", "muster backup 9\n");
    refuse(Path::new("newer.backup"), "master restore newer.backup");
    for (name, command) in [
        ("master-lab", "master --project lab --state-dir"),
        ("master-lab", "journal verify"),
        ("master-lab", "journal export"),
        ("master-lab", "sim replay"),
        ("foreman-far", "foreman --site far --parent 127.0.0.1:1 --state-dir"),
        ("catalog-first", "catalog start --state-dir"),
    ] {
        let dir = fixture.path(name);
        fs::write(dir.join("format"), "9\n").unwrap();
        refuse(&dir, &format!("{command} {}", dir.display()));
        assert!(!dir.join("journal/lock").exists() && !dir.join("identity.pem").exists());
    }
    fs::write(fixture.path("state/format"), "9\n").unwrap();
    for line in ["runs", "run true", "status", "wait all", "service list"] {
        refuse(&fixture.path("state"), line);
    }
}

/// Kills a starting master at each system call that can change a file.
#[test]
fn killed_migration_opens_whole() {
    if !require_program("killed migrations", "strace") {
        return;
    }
    let archive = &archives()[0];
    let expected = tasks_in_journal(&unpack(archive));
    let mut formats_left = Vec::new();
    // strace counts each call separately. A `?` accepts a call that this processor lacks.
    let calls = "openat flock write pwrite64 ftruncate fallocate fsync fdatasync ?rename ?renameat \
                 ?renameat2 ?unlink unlinkat";
    for call in calls.split(' ') {
        for count in 1.. {
            let fixture = unpack(archive);
            if !is_killed_while_starting(&fixture, call, count) {
                break;
            }
            formats_left.push(fixture.path("master-lab/format").exists());
            assert_eq!(tasks_in_journal(&fixture), expected, "{call} {count}");
            let mut master = Daemon::master(&fixture, "lab");
            check_finished(&fixture, &master.address());
            let tasks = &fixture.status(&format!("--master {}", master.address()))["tasks"];
            assert_eq!([&tasks["submitted"], &tasks["waiting"]], [5, 2], "{call} {count}");
        }
    }
    assert!(
        formats_left.contains(&false) && formats_left.contains(&true),
        "the kills span the migration"
    );
}

/// Starts a master that is killed at call number `count` of the system call `call`. Returns false
/// if the master became ready first.
fn is_killed_while_starting(fixture: &Fixture, call: &str, count: u32) -> bool {
    // With `-D`, the master is the child process, and strace ends with it.
    let strace = format!(
        "strace -Df -o /dev/null -e trace={call} -e inject={call}:signal=KILL:when={count}"
    );
    let strace = Vec::from_iter(strace.split(' ').map(str::to_owned));
    let line =
        "master --project lab --state-dir ../master-lab --listen 127.0.0.1:0 --port-file ready";
    let mut command = fixture.muster_within(&strace, line);
    // Otherwise the loader's search for libraries makes dozens of calls.
    command.env_remove("LD_LIBRARY_PATH");
    let mut master = Running::start(command);
    let is_killed = until("the master is killed or ready", SOON, || {
        let end = master.child().try_wait().unwrap();
        assert!(end.is_none_or(|end| end.signal().is_some()), "the master has exited: {end:?}");
        if fixture.work().join("ready").exists() { Some(false) } else { end.map(|_| true) }
    });
    master.child().kill().unwrap();
    master.finish(SOON);
    is_killed
}

/// Checks the stored results, and runs the waiting tasks through the stored foreman.
fn check_tasks(fixture: &Fixture, master: &mut Daemon<'_>) {
    let address = master.address();
    // No worker is connected, so these results can only come from the stored state.
    check_finished(fixture, &address);
    let failed = fixture.run(format!("wait 3 --master {address} --output-dir ."), SOON);
    assert!(failed.ended_with(1).stderr.contains("complaint"));
    let mut foreman = Daemon::foreman(fixture, "far", std::slice::from_ref(&address));
    let _worker = Daemon::worker(fixture, "node", &foreman.address(), 2);
    fixture.run(format!("wait 4-5 --master {address} --output-dir ."), LONG).ended_with(0);
    check_outputs(fixture, "waiting");
}

fn check_finished(fixture: &Fixture, master: &str) {
    fixture.run(format!("wait 1-2 --master {master} --output-dir ."), SOON).ended_with(0);
    check_outputs(fixture, "finished");
}

fn check_outputs(fixture: &Fixture, prefix: &str) {
    for (size, lines) in [("small", 3), ("large", 30_000)] {
        let expected = format!("{prefix}-{size}\n").repeat(lines) + "end\n";
        assert!(
            fixture.read(&format!("{prefix}-{size}.out")) == expected,
            "{prefix}-{size}.out is wrong"
        );
    }
}

/// Returns the records of the master's journal that have tasks or outcomes.
fn tasks_in_journal(fixture: &Fixture) -> Vec<Value> {
    let mut lines = fixture.run("journal export ../master-lab", SOON).ended_with(0).json_lines();
    lines
        .retain(|line| line["event"].get("submitted").or(line["event"].get("accounted")).is_some());
    assert!(lines.len() > 5, "{lines:?}");
    lines
}

/// Returns the archives, oldest first.
fn archives() -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/states");
    let mut archives =
        Vec::from_iter(fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()));
    archives.sort();
    assert!(!archives.is_empty());
    archives
}

/// Unpacks a state, and moves the daemons' directories to where [`Daemon`] expects them.
fn unpack(archive: &Path) -> Fixture {
    let fixture = Fixture::new();
    let mut tar = Command::new("tar");
    // Files get the current time, because records expire.
    tar.args(["--touch", "--no-same-owner", "-xzf"]).arg(archive).current_dir(fixture.path(""));
    run_to_end(tar, SOON).ended_with(0);
    for (kind, name) in
        [("masters", "master-lab"), ("foremen", "foreman-far"), ("catalogs", "catalog-first")]
    {
        let stored = fs::read_dir(fixture.path("state").join(kind)).unwrap().next().unwrap();
        fs::rename(stored.unwrap().path(), fixture.path(name)).unwrap();
    }
    fixture
}
