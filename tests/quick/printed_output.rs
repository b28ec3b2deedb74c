//! Tests that what tasks print is kept, and that `muster logs` prints it for any selector.

use std::fs;

use crate::fixture::{Fixture, Running};
use crate::wait::LONG;
use crate::waits::{run, start_project};

#[test]
fn logs_prints_the_whole_output_of_a_study_in_task_order() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let expected = [numbers(100_000), numbers(3), numbers(20_000)].concat();
    run(&fixture, "submit seq ::: 100000 3 20000", 0);

    // The output comes from the workers, then from the master, and then partly from the record.
    assert!(run(&fixture, "logs . --follow", 0).stdout == expected);
    assert!(run(&fixture, "logs .", 0).stdout == expected);
    run(&fixture, "wait 1", 0);
    assert!(run(&fixture, "logs .", 0).stdout == expected);
    run(&fixture, "wait .", 0);
    for selector in [".", "here", "last", "all", "@seq", "done", "3 1-2", "--run 1 all"] {
        let logs = run(&fixture, &format!("logs {selector}"), 0);
        assert!(logs.stdout == expected && logs.stderr.is_empty(), "{selector}: {}", logs.stderr);
    }
}

#[test]
fn logs_prints_the_other_tasks_and_fails_if_one_has_no_output_yet() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(&fixture, "submit --feature absent echo ::: a b", 0);
    run(&fixture, "submit --wait 'echo out; echo err >&2; false'", 1);

    let logs = run(&fixture, "logs .", 1);

    assert_eq!(logs.stdout, "out\n");
    assert!(logs.stderr.contains("tasks 1-2: not started yet"), "{logs:?}");
    assert_eq!(run(&fixture, "logs failed --stderr", 0).stdout, "err\n");
}

#[test]
fn output_is_kept_in_the_scratch_directory_and_its_loss_is_reported() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let scratch = fixture.path("scratch");
    fs::create_dir(&scratch).expect("the directory is created");
    let mut submit = fixture.muster("submit --wait echo kept");
    submit.env("MUSTER_SCRATCH", &scratch);
    Running::start(submit).finish(LONG).ended_with(0);

    assert_eq!(run(&fixture, "logs 1", 0).stdout, "kept\n");
    fs::remove_dir_all(&scratch).expect("the directory is removed");
    assert!(run(&fixture, "logs 1", 1).stderr.contains("no longer has its copy"));
}

#[test]
fn a_second_wait_says_where_the_output_is() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(&fixture, "submit --wait true", 0);
    assert_eq!(run(&fixture, "wait .", 0).stderr, "");
    run(&fixture, "submit echo result", 0);
    assert_eq!(run(&fixture, "wait .", 0).stderr, "");

    let again = run(&fixture, "wait .", 0);

    assert!(again.stdout.is_empty() && again.stderr.contains("`muster logs .`"), "{again:?}");
}

#[test]
fn a_local_run_keeps_tails() {
    let fixture = Fixture::new();
    run(&fixture, "run 'seq {}; test {} != 2' ::: 1 2 100000", 1);

    let logs = run(&fixture, "logs 3", 0);

    assert!(logs.stdout.len() == 64 << 10 && logs.stderr.contains("wrote 588895 bytes"));
    assert_eq!(run(&fixture, "logs 1-2", 0).stdout, "1\n1\n2\n");
    assert_eq!(run(&fixture, "logs . failed", 0).stdout, "1\n2\n");
}

/// Returns the output of `seq last`.
fn numbers(last: u32) -> String {
    (1..=last).map(|number| number.to_string() + "\n").collect()
}
