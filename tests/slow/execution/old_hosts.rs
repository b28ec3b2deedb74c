//! Tests Muster on restricted hosts: old kernels, unprivileged containers, and file systems without
//! locks.
//!
//! A seccomp filter makes selected system calls fail in `muster` and its descendants. It uses
//! x86-64 system call numbers.

use muster_testkit::{require_root, require_unprivileged};

use crate::daemon::Daemon;
use crate::fixture::{Fixture, sh};
use crate::wait::{LONG, SOON, until_true};

/// A Python script that installs a seccomp filter and then executes a program. The rule
/// `FIRST-LAST=ERRNO` fails a range of system call numbers. The rule `namespaces` fails `unshare`
/// (272), and `clone` (56) with any namespace flag (`0x7E020000`).
///
/// The filter is classic BPF. The opcodes `0x15`, `0x25`, `0x35` and `0x45` jump on `==`, `>`, `>=`
/// and `&`. The result `0x00050000 | ERRNO` fails a call, and `0x7FFF0000` allows it. The two
/// `prctl` calls are `PR_SET_NO_NEW_PRIVS` and `PR_SET_SECCOMP`.
const FILTER: &str = r#"
import ctypes, os, struct, sys
rules, words = sys.argv[1].split(","), sys.argv[2:]
load = lambda place: struct.pack("HBBI", 0x20, 0, 0, place)
answer = lambda value: struct.pack("HBBI", 0x06, 0, 0, value)
program = load(0)
for rule in rules:
    if rule == "namespaces":
        # clone with such a flag.
        program += struct.pack("HBBI", 0x15, 0, 4, 56) + load(16)
        program += struct.pack("HBBI", 0x45, 0, 1, 0x7E020000) + answer(0x00050001) + load(0)
        rule = "272-272=1"
    numbers, error = rule.split("=")
    first, last = map(int, numbers.split("-"))
    program += struct.pack("HBBI", 0x35, 0, 2, first) + struct.pack("HBBI", 0x25, 1, 0, last) + answer(0x00050000 | int(error))
program += answer(0x7FFF0000)
libc = ctypes.CDLL(None, use_errno=True)
code = ctypes.create_string_buffer(program, len(program))
filter = struct.pack("HxxxxxxQ", len(program) // 8, ctypes.addressof(code))
if libc.prctl(38, 1, 0, 0, 0) or libc.prctl(22, 2, filter, 0, 0):
    sys.exit("the filter is refused: " + os.strerror(ctypes.get_errno()))
os.execvp(words[0], words)
"#;

/// The system call number of `flock`, as a range.
const FLOCK: &str = "73-73";

fn seccomp_prefix(rules: &str) -> Vec<String> {
    ["python3", "-c", FILTER, rules].map(str::to_owned).into()
}

/// Exercises submits, file transfers, daemon crashes and cancellation.
fn exercise_core_features(fixture: &Fixture) {
    let mut master = Daemon::master(fixture, "p");
    let address = master.address();
    let mut foreman = Daemon::foreman(fixture, "campus", std::slice::from_ref(&address));
    let parent = foreman.address();
    let mut workers = ["w1", "w2"].map(|name| Daemon::worker(fixture, name, &parent, 2));
    for name in ["a", "b"] {
        fixture.write(&format!("{name}.txt"), name.repeat(100_000));
    }
    let copy = sh("cat {} > {.}.out");
    let line = format!("run --master {address} --output {{.}}.out -- {copy} ::: a.txt b.txt");
    fixture.run(line, LONG).ended_with(0);
    assert_eq!(fixture.read("b.out"), fixture.read("b.txt"));

    let work = sh(&format!("echo {{}} >> {}/ran; sleep 1", fixture.work().display()));
    let line = format!("submit --master {address} --array 1-8 -- {work}");
    fixture.run(line, SOON).ended_with(0);
    until_true("tasks run", SOON, || fixture.work().join("ran").exists());
    workers[0].kill_and_start();
    foreman.kill_and_start();
    master.kill_and_start();
    let address = master.address();
    // The eight tasks are numbered 3 to 10, after the two copy tasks.
    let ended = fixture.run(format!("wait --master {address} 3-10"), LONG);
    ended.ended_with(0);

    fixture.run(format!("submit --master {address} -- sleep 1000"), SOON).ended_with(0);
    until_true("the sleeping task runs", SOON, || {
        let status = fixture.status(&format!("--master {address}"));
        status["tasks"]["leased"] == 1
    });
    fixture.run(format!("cancel --master {address} last"), SOON).ended_with(0);
}

#[test]
fn old_kernels_run_tasks() {
    // Fail the calls added since Linux 5.1, such as `pidfd_open` and `openat2`, with `ENOSYS` (38).
    exercise_core_features(&Fixture::with_prefix(seccomp_prefix("424-460=38")));
}

#[test]
fn containers_that_refuse_system_calls_and_namespaces_run_tasks() {
    // Fail the calls added since Linux 5.1 with `EPERM` (1). The exception is `clone3` (435), which
    // must fail with `ENOSYS` (38), because programs could otherwise not create threads.
    let rules = "424-434=1,435-435=38,436-460=1,namespaces";
    exercise_core_features(&Fixture::with_prefix(seccomp_prefix(rules)));
}

#[test]
fn file_systems_without_working_locks_run_tasks() {
    // `flock` either fails with `ENOLCK` (37), or succeeds without locking (0).
    for error in [37, 0] {
        exercise_core_features(&Fixture::with_prefix(seccomp_prefix(&format!("{FLOCK}={error}"))));
    }
}

#[test]
fn ordinary_users_in_a_container_run_tasks() {
    if require_unprivileged("the daemons") {
        exercise_core_features(&Fixture::with_prefix(seccomp_prefix("namespaces")));
    }
}

#[test]
fn root_runs_tasks_on_a_host_and_in_a_container() {
    if require_root("the daemons") {
        exercise_core_features(&Fixture::new());
        exercise_core_features(&Fixture::with_prefix(seccomp_prefix("namespaces")));
    }
}
