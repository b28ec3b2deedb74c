//! Tests that huge task arrays are submitted gradually, so that only a limited *window* of tasks is
//! unfinished at a time. Also tests that workflows with unbounded nesting are rejected.

use crate::daemon::Daemon;
use crate::fixture::{Fixture, sh};
use crate::wait::LONG;

const TOO_DEEP: &str = "limit of 64 levels of nested workflows";

#[test]
fn a_huge_array_is_submitted_a_window_at_a_time() {
    let fixture = Fixture::new();
    // Task 2500 fails and stops the run, by which time only a few thousand of the billion tasks may
    // have been submitted. The long command line shrinks the window of unfinished tasks to its
    // minimum of 2000, and one further batch of 2000 may be submitted beyond it.
    let script = sh("echo {}; [ {} != 2500 ]");
    let line = format!(
        "run -q -k --resume --joblog log --max-fails 0 --array 1-5,6-1000000000 -- {script} {}",
        "x".repeat(17_000)
    );
    // Exit status 8 means that `--max-fails` was exceeded.
    let result = fixture.run(line, LONG).ended_with(8);
    assert!(result.stdout.starts_with(&(1..2_000).map(|n| format!("{n}\n")).collect::<String>()));
    let submitted = fixture.read("log").lines().count();
    assert!(submitted < 9_000, "{submitted}");
}

#[test]
fn run_respects_max_open_tasks() {
    let fixture = Fixture::new();
    let mut master = Daemon::listening(&fixture, "p", "master --project p --max-open-tasks 20");
    let address = master.address();
    let _worker = Daemon::worker(&fixture, "w1", &address, 2);
    let line = format!("run -q -k --master {address} --array 1-300 echo");
    let result = fixture.run(line, LONG).ended_with(0);
    assert_eq!(result.stdout, (1..=300).map(|n| format!("{n}\n")).collect::<String>());
}

#[test]
fn workflows_nest_64_deep_here_and_at_workers() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    // The workflow nests itself `n` times. It uses `listdir`, so that Muster cannot determine the
    // depth before the rules run.
    let workflow = r#"{"define": {"here": listdir(".")}, "rules":
        [{"workflow": "w.jx", "args": {"n": n - 1}, "outputs": ["out"]} for i in [0] if n > 0] +
        [{"command": "echo deep > out", "outputs": ["out"]} for i in [0] if n == 0]}"#;
    fixture.write("w.jx", workflow);
    for options in ["", "--on p"] {
        let run =
            |depth| fixture.run(format!("makeflow {options} --jx-define n={depth} w.jx"), LONG);
        assert!(run(65).ended_with(2).stderr.contains(TOO_DEEP));
        run(64).ended_with(0);
        assert_eq!(fixture.read("out"), "deep\n");
        fixture.run("makeflow --jx-define n=0 w.jx --clean", LONG).ended_with(0);
    }
}

#[test]
fn a_workflow_that_includes_itself_twice_is_refused() {
    let via_subprocess = format!("{} makeflow -r 3 first", Fixture::binary().display());
    for command in ["MAKEFLOW first", "MAKEFLOW second", &via_subprocess] {
        let fixture = Fixture::new();
        fixture.write("first", format!("a:\n\t{command}\nb:\n\t{command}\n"));
        fixture.write("second", "a b:\n\tMAKEFLOW first\n");
        let result = fixture.run("makeflow first", LONG).ended_with(2);
        assert_eq!(result.stderr.matches(TOO_DEEP).count(), 1, "{result:?}");
    }
}
