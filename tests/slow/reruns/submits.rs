//! Tests `--resume`, `retry` and the task selector `last`, which rely on the master's records of
//! submissions.
//!
//! A killed `muster run` leaves its tasks at the master. With `--resume`, the next command *adopts*
//! the unchanged tasks instead of submitting them again.

use std::fs;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running};
use crate::wait::{LONG, SOON, until_true};

#[test]
fn resume_adopts_only_unchanged_tasks() {
    let original_args = "--env V=old --input s 'sh s {}' ::: a/in";
    // The columns are the resumed command, new contents for the script `s`, the expected output,
    // and the total number of submitted tasks: 1 if the task is adopted, 2 if it is replaced.
    // A new `--time-limit` can be applied to a submitted task, but a new `--grace` cannot.
    for (resumed_args, edit, expected, submitted) in [
        (original_args, None, "old a\n", 1),
        ("--time-limit 1h --env V=old --input s 'sh s {}' ::: a/in", None, "old a\n", 1),
        ("--grace 7s --env V=old --input s 'sh s {}' ::: a/in", None, "old a\n", 2),
        (original_args, Some("echo edited"), "edited\n", 2),
        ("--env V=new --input s 'sh s {}' ::: a/in", None, "new a\n", 2),
        ("--env V=old --input s 'sh s {}' ::: b/in", None, "old b\n", 2),
    ] {
        let fixture = Fixture::new();
        let mut master = Daemon::master(&fixture, "p");
        fixture.write("s", "echo $V $(cat $1)");
        for name in ["a", "b"] {
            fs::create_dir(fixture.work().join(name)).expect("a new directory");
            fixture.write(&format!("{name}/in"), name);
        }
        let tasks = || fixture.status("--project p")["tasks"].clone();
        let killed =
            Running::start(fixture.muster(format!("run --on p --joblog log {original_args}")));
        until_true("the task is submitted", SOON, || tasks()["submitted"] == 1);
        drop(killed);
        if let Some(script) = edit {
            fixture.write("s", script);
        }
        let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
        let resumed = fixture.run(format!("run --on p --joblog log --resume {resumed_args}"), LONG);
        assert_eq!(resumed.ended_with(0).stdout, expected, "{resumed_args}");
        assert_eq!(tasks()["submitted"], submitted, "{resumed_args}");
        let leftovers = fixture.run("wait --project p all", LONG);
        assert_eq!(leftovers.stdout, "", "no result of a replaced task is left");
    }
}

#[test]
fn resume_ignores_login_variables_and_waits_for_replaced_tasks() {
    // With `V=old` the task blocks until `go` exists. Resuming with `V=new` replaces it, and the
    // old task's late write of `partial` must not overwrite the new result. A change of
    // `KRB5CCNAME`, which differs at each login, does not replace the task.
    let script = "trap 'sleep 1; echo partial > out; exit 1' TERM; echo start >> ran; \
                  [ $V = new ] || until [ -e go ]; do sleep 0.05; done; echo complete > out";
    for (value, starts) in [("old", "start\n"), ("new", "start\nstart\n")] {
        let fixture = Fixture::new();
        let mut master = Daemon::master(&fixture, "p");
        let _worker = Daemon::worker(&fixture, "w", &master.address(), 2);
        fixture.write("s", script);
        let start = |resume: &str, value: &str, login: &str| {
            let line = format!("run --on p --joblog log {resume} --in-place sh s ::: 1");
            let mut command = fixture.muster(line);
            command.env("V", value).env("KRB5CCNAME", login);
            Running::start(command)
        };
        let killed = start("", "old", "FILE:1");
        until_true("the task runs", SOON, || fixture.work().join("ran").exists());
        drop(killed);

        let resumed = start("--resume", value, "FILE:2");
        if value == "old" {
            fixture.write("go", "");
        }

        resumed.finish(LONG).ended_with(0);
        until_true("no task runs", SOON, || fixture.status("--project p")["tasks"]["leased"] == 0);
        assert_eq!(fixture.read("ran"), starts);
        assert_eq!(fixture.read("out"), "complete\n");
    }
}

#[test]
fn a_resumed_run_fails_while_its_log_has_a_failure() {
    let fixture = Fixture::new();
    let run =
        |option: &str| fixture.run(format!("run --joblog log {option} --input s sh s ::: 1"), LONG);
    fixture.write("s", "exit 3");
    run("").ended_with(1);
    fixture.write("s", "true");
    assert!(run("--resume").ended_with(1).stderr.contains("--resume-failed"));
    run("--resume-failed").ended_with(0);
    run("--resume").ended_with(0);
}

#[test]
fn retry_overwrites_failed_outputs_in_their_output_dir() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    let run = |line: &str| fixture.run(line, LONG);
    fixture.write("s", "echo partial; exit 4");
    run("submit --project p --output-dir first --output o 'sh s > o'").ended_with(0);
    run("submit --project p --input-from 1:o --output-dir second --output p 'cat o > p'")
        .ended_with(0);
    run("wait --project p all").ended_with(1);
    fixture.write("s", "echo fixed");
    run("retry --project p 1").ended_with(0);
    run("wait --project p last").ended_with(0);
    assert_eq!(fixture.read("first/o"), "fixed\n");
    assert_eq!(fixture.read("second/p"), "fixed\n");
    assert!(!fixture.work().join("p").exists());
}

#[test]
fn a_retry_reads_the_files_of_a_dependent_task_again() {
    for option in ["--after 1", "--after-each 1", "--input-from 1:x"] {
        let fixture = Fixture::new();
        let mut master = Daemon::master(&fixture, "p");
        let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
        let run = |line: &str| fixture.run(line, LONG);
        fixture.write("a", "exit 1");
        fixture.write("b", "echo old");
        run("submit --project p --output x sh a").ended_with(0);
        run(&format!("submit --project p {option} sh b")).ended_with(0);
        run("wait --project p all").ended_with(1);
        // `retry` prints the new numbers of both tasks. They fail until the scripts are fixed.
        assert_eq!(run("retry --project p").ended_with(0).stdout, "3-4\n");
        run("wait --project p last").ended_with(1);
        fixture.write("a", "touch x");
        fixture.write("b", "echo fixed");
        assert_eq!(run("retry --project p").ended_with(0).stdout, "5-6\n");
        assert_eq!(run("wait --project p last").ended_with(0).stdout, "fixed\n");
    }
}

#[test]
fn a_retry_does_not_evaluate_a_selection_of_dependencies_again() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    let run = |line: &str| fixture.run(line, LONG);
    fixture.write("a", "exit 1");
    run("submit --project p sh a").ended_with(0);
    run("submit --project p --after all echo second").ended_with(0);
    run("wait --project p all").ended_with(1);
    // `--after all` meant task 1. It must not be expanded again to the tasks that exist by now.
    fixture.write("a", "true");
    assert_eq!(run("retry --project p").ended_with(0).stdout, "3-4\n");
    assert_eq!(run("wait --project p last").ended_with(0).stdout, "second\n");
}

#[test]
fn retry_keeps_its_row_when_the_table_changes() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    let run = |line: &str| fixture.run(line, LONG);
    for name in ["x", "y", "z"] {
        fixture.write(&format!("{name}.in"), name);
    }
    fixture.write("t.csv", "f,n\nx,1\ny,1\nz,1\n");
    // Only row `y` fails. It then moves from the second row of the table to the first.
    fixture.write("s", "cat in; ! grep -q y in");
    run("submit --project p --step s --from-csv t.csv --input {f}.in=in sh s {n}").ended_with(0);
    run("wait --project p last").ended_with(1);
    fixture.write("t.csv", "f,n\ny,1\nz,1\n");
    run("retry --project p").ended_with(0);
    assert_eq!(run("wait --project p last").stdout, "y");
}

#[test]
fn submits_outlast_a_restart_of_the_master() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let run = |line: &str| fixture.run(line, LONG).ended_with(0);
    run("submit --project p echo earlier");
    run("submit --project p --output-dir out --output {}.txt 'echo {} > {}.txt; echo {}' ::: a b");
    master.kill();
    master.start();
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    assert_eq!(run("wait --project p last").stdout, "a\nb\n");
    assert_eq!(fixture.read("out/b.txt"), "b\n");
}
