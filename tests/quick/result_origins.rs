//! Tests which existing files `muster wait` may overwrite with a task's output. The tasks are
//! submitted from another directory, or from another computer (*foreign* tasks).
//!
//! If an output may not overwrite the file `NAME`, it is saved as `NAME.tN`, where N is the task
//! number.

use std::fs;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, run_to_end, sh};
use crate::wait::SOON;

#[test]
fn the_retry_of_a_foreign_task_replaces_no_file() {
    let fixture = Fixture::new();
    let (_daemons, address) = start(&fixture);
    // The foreign task fails until `repaired` exists, and is then retried as task 3. By then, two
    // of its three outputs exist here: `of-run` from a local task, and `of-program` from outside
    // Muster.
    let repaired = fixture.work().join("repaired");
    let script =
        sh(&format!("test -e {} && echo stale | tee of-run of-program > new", repaired.display()));
    let outputs =
        ["of-run", "of-program", "new"].map(|name| format!("--output-on-success {name} "));
    let line = format!("--wait {} -- {script}", outputs.concat());
    submit_foreign(&fixture, &address, &line).ended_with(1);
    let local_submit = format!("submit --wait --output of-run -- {}", sh("echo own > of-run"));
    fixture.run(local_submit, SOON).ended_with(0);
    fixture.write("of-program", "own\n");
    fixture.write("repaired", "");

    assert_eq!(fixture.run("retry", SOON).ended_with(0).stdout, "3\n");
    let waited = fixture.run("wait 3", SOON).ended_with(0);

    let contents = ["of-run", "of-program"].map(|name| fixture.read(name));
    assert_eq!(contents, ["own\n"; 2]);
    let contents = ["of-run.t3", "of-program.t3", "new"].map(|name| fixture.read(name));
    assert_eq!(contents, ["stale\n"; 3]);
    assert!(waited.stderr.contains("saved as"), "{waited:?}");
}

#[test]
fn concurrent_foreign_results_conflict() {
    let fixture = Fixture::new();
    let (_daemons, address) = start(&fixture);
    for text in ["first", "second"] {
        submit_foreign(&fixture, &address, &write_task_args(text)).ended_with(0);
    }

    fixture.run("wait 1-2", SOON).ended_with(1);

    assert_eq!(["out", "out.t2"].map(|name| fixture.read(name)), ["first\n", "second\n"]);
}

#[test]
fn task_from_another_directory_overwrites_only_that_directorys_results() {
    let fixture = Fixture::new();
    let (_daemons, _) = start(&fixture);
    fs::create_dir(fixture.path("other")).expect("a directory");
    let submit_elsewhere_and_wait = |text: &str| {
        let mut submit = fixture.muster(format!("submit {}", write_task_args(text)));
        submit.current_dir(fixture.path("other"));
        run_to_end(submit, SOON).ended_with(0);
        fixture.run("wait all", SOON).ended_with(0);
    };
    // Task 2 may overwrite the result of task 1, because both come from the same directory.
    submit_elsewhere_and_wait("first");
    submit_elsewhere_and_wait("second");
    assert_eq!(fixture.read("out"), "second\n");
    // Task 3 may not overwrite a file that was written outside Muster.
    fixture.write("out", "of a program\n");

    submit_elsewhere_and_wait("third");

    let contents = ["out", "out.t3"].map(|name| fixture.read(name));
    assert_eq!(contents, ["of a program\n", "third\n"]);
}

/// Starts a master and a worker with one slot; returns them with the master's address.
fn start(fixture: &Fixture) -> ([Daemon<'_>; 2], String) {
    let mut master = Daemon::master(fixture, "p");
    let address = master.address();
    ([Daemon::worker(fixture, "w", &address, 1), master], address)
}

/// Returns the options and the command of a task that writes `text` to its output.
fn write_task_args(text: &str) -> String {
    format!("--output out -- {}", sh(&format!("echo {text} > out")))
}

/// Submits with a separate state directory, as if from another computer.
fn submit_foreign(fixture: &Fixture, master: &str, line: &str) -> RunResult {
    let mut submit = fixture.muster(format!("submit --master {master} {line}"));
    submit.env("MUSTER_STATE", fixture.path("another-computer"));
    run_to_end(submit, SOON)
}
