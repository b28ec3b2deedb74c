//! Tests `muster logs` and `muster shell` on running and finished tasks.

use std::fs;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, run_to_end, script, sh};
use crate::wait::{LONG, SOON, until_true};

#[test]
fn the_output_of_a_task_can_be_read_while_it_runs_and_afterwards() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "s", &[master.address()]);
    let _worker = Daemon::worker(&fixture, "w", &foreman.address(), 1);
    let release_file = fixture.path("go");
    let script = format!(
        "echo one; echo draft > notes; until [ -e {} ]; do sleep 0.05; done; echo two",
        release_file.display()
    );
    let line = format!("submit --project p --output notes -- {}", sh(&script));
    fixture.run(line, SOON).ended_with(0);
    let logs = |options: &str| fixture.run(format!("logs 1 --project p {options}"), LONG);
    until_true("the task has printed a line", SOON, || logs("").stdout == "one\n");
    until_true("the task's file can be read", SOON, || logs("--file notes").stdout == "draft\n");
    assert_eq!(logs("--stderr").ended_with(0).stdout, "");
    // A path outside the task's directory is a usage error. A missing file is an ordinary failure.
    logs("--file ../out").ended_with(2);
    logs("--file none").ended_with(1);
    fs::write(&release_file, "").expect("a file can be made");
    assert_eq!(logs("--follow").ended_with(0).stdout, "one\ntwo\n");
    assert_eq!(logs("").ended_with(0).stdout, "one\ntwo\n");
    assert_eq!(logs("--file notes").ended_with(0).stdout, "draft\n");
    assert_eq!(fixture.run("wait 1 --project p", LONG).ended_with(0).stdout, "one\ntwo\n");
    // The output stays readable after `wait` has collected the result.
    assert_eq!(logs("").ended_with(0).stdout, "one\ntwo\n");
}

#[test]
fn a_shell_opens_in_the_directory_of_a_running_and_of_a_failed_task() {
    let fixture = Fixture::new();
    // The first task creates `here`, and runs until a shell in its directory creates `end`. The
    // second task fails, and `--keep-failed` keeps its directory. Both tasks have the number 1,
    // because each belongs to its own `muster run`.
    let text = "export MUSTER_STATE=$PWD/state
        $MUSTER run -q 'touch here; until test -e end; do sleep 0.02; done' &
        until $MUSTER shell 1 test -e here 2> /dev/null; do sleep 0.05; done
        $MUSTER shell 1 ls; $MUSTER shell 1 touch end; wait
        $MUSTER run -q --keep-failed 1h --env CODE=7 'echo partial > result; exit 3' 2> /dev/null
        $MUSTER shell 1 cat result; $MUSTER shell 1 -- sh -c 'exit $CODE'; echo $?
        $MUSTER shell 2; echo $?";
    let result = run_to_end(script(&fixture, text), SOON);
    assert!(result.stdout.starts_with("here\n"), "{result:?}");
    // The failed task's file, its variable `CODE`, and the exit status for an unknown task.
    assert!(result.stdout.ends_with("partial\n7\n1\n"), "{result:?}");
}
