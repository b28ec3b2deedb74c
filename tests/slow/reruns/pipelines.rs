//! Tests multi-step pipelines: after any corrections, retries and resumes, each step must have read
//! the latest result of the previous step (guarantee U2).
//!
//! Most tests use two steps. Task 1 runs the script `first` to write `a.mid`, and task 2 pipes that
//! file through the script `second` into `a.out`. If two tasks deliver the same file, one copy gets
//! its task's number as a suffix, as in `a.mid.t1`.

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, run_to_end};
use crate::wait::{SOON, until_true};

const FIRST_STEP: &str = "--output {}.mid 'sh first > {}.mid' ::: a";
const SECOND_STEP: &str = "--output {}.out 'sh second < {}.mid > {}.out' ::: a";

#[test]
fn the_later_submit_gets_the_output_name_and_the_earlier_result_is_renamed() {
    for waits in [&["wait"][..], &["wait 1", "wait 2"], &["wait 2", "wait 1"]] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        for version in ["old", "new"] {
            fixture.write("first", format!("echo {version}"));
            succeed(&fixture, &format!("submit {FIRST_STEP}"));
            wait_until_all_finished(&fixture);
        }

        for line in waits {
            succeed(&fixture, line);
        }

        assert_eq!(
            [fixture.read("a.mid"), fixture.read("a.mid.t1")],
            ["new\n", "old\n"],
            "{waits:?}"
        );
    }
}

#[test]
fn a_retried_step_reads_the_latest_result_of_its_predecessor() {
    let rerun_first = format!("run {FIRST_STEP}");
    // The columns are the two original scripts, and the commands to run after correcting them.
    for (first, second, repairs) in [
        ("exit 1", "cat", &[&rerun_first, "retry"][..]),
        ("echo old", "exit 1", &[&rerun_first, "retry"]),
        ("echo old", "exit 1", &["retry 1", "retry 2"]),
        ("echo old", "exit 1", &["retry all"]),
        ("echo old", "cat", &["retry 1-2"]),
    ] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        submit_steps(&fixture, first, second);
        fixture.run("wait", SOON);
        fixture.write("first", "echo new");
        fixture.write("second", "cat");

        for line in repairs {
            succeed(&fixture, line);
        }

        succeed(&fixture, "wait");
        assert_eq!(fixture.read("a.out"), "new\n", "{first}; {second}; {repairs:?}");
    }
}

#[test]
fn a_resume_keeps_a_step_that_a_retry_has_brought_up_to_date() {
    // The plain `retry` below repeats the steps as tasks 3 and 4, so `retry 3` reruns both.
    for (later, expected) in [(&[][..], "new\n"), (&["retry 3", "wait"], "newer\n")] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        submit_steps(&fixture, "exit 1", "cat");
        fixture.run("wait", SOON);
        fixture.write("first", "echo new");
        succeed(&fixture, "retry");
        succeed(&fixture, "wait");
        fixture.write("first", "echo newer");
        for line in later {
            succeed(&fixture, line);
        }

        let resumed = succeed(&fixture, &format!("run --resume-changed {SECOND_STEP}"));

        assert!(resumed.stderr.contains("all tasks are done"), "{resumed:?}");
        assert_eq!(fixture.read("a.out"), expected);
    }
}

#[test]
fn step_receives_outputs_from_all_earlier_steps() {
    for third in ["cat a.mid a.out", "--input a.mid --input 'a.o*' sh third"] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        fixture.write("third", "cat a.*");
        for version in ["old", "new"] {
            submit_steps(&fixture, &format!("echo {version}"), "cat");
            succeed(&fixture, &format!("submit --after last {third}"));

            assert_eq!(
                succeed(&fixture, "wait").stdout,
                format!("{version}\n{version}\n"),
                "{third}"
            );
        }
    }
}

#[test]
fn step_that_would_read_a_stale_file_warns() {
    for (options, second, warning) in [
        ("--in-place", "cat a.mid", "t1 runs in place"),
        ("", "--input a.mid=in cat in", "t1 will write a new one"),
    ] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        fixture.write("a.mid", "old");
        succeed(&fixture, &format!("submit {options} --output a.mid true"));

        let stderr = succeed(&fixture, &format!("submit --after last {second}")).stderr;

        assert!(stderr.contains(warning), "{stderr}");
    }
}

#[test]
fn predecessor_output_counts_as_changed_only_after_an_edit() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    submit_steps(&fixture, "echo old", "cat");
    succeed(&fixture, "wait");
    let resume = format!("run --on p --resume-changed {SECOND_STEP}");

    assert!(succeed(&fixture, &resume).stderr.contains("all tasks are done"));
    fixture.write("a.mid", "edited");
    succeed(&fixture, &resume);
    assert_eq!(fixture.read("a.out"), "edited");
}

#[test]
fn wait_exit_status_follows_the_retry() {
    for (repaired, code) in [("echo new", 0), ("exit 2", 1)] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        submit_steps(&fixture, "exit 1", "cat");
        wait_until_all_finished(&fixture);
        fixture.write("first", repaired);
        succeed(&fixture, "retry");

        fixture.run("wait", SOON).ended_with(code);
    }
}

#[test]
fn a_wait_does_not_overwrite_results_with_another_directorys_outputs() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    fixture.write("first", "echo own");
    succeed(&fixture, &format!("submit --wait {FIRST_STEP}"));
    fixture.write("other/first", "echo other");
    let mut submit = fixture.muster(format!("submit {FIRST_STEP}"));
    submit.current_dir(fixture.work().join("other"));
    run_to_end(submit, SOON).ended_with(0);

    succeed(&fixture, "wait");

    assert_eq!([fixture.read("a.mid"), fixture.read("other/a.mid")], ["own\n", "other\n"]);
}

#[test]
fn a_task_in_place_runs_again_if_another_has_overwritten_its_file() {
    let fixture = Fixture::new();
    // The third command equals the first, but must not be skipped: the second has overwritten `q`.
    for value in [1, 2, 1] {
        succeed(&fixture, &format!("run --in-place --resume-changed 'echo {value} > q'"));
        assert_eq!(fixture.read("q"), format!("{value}\n"));
    }
}

#[test]
fn a_retry_reads_an_intermediate_file_that_was_corrected_by_hand() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    submit_steps(&fixture, "echo bad", "grep good");
    fixture.run("wait", SOON).ended_with(1);
    wait_until_all_finished(&fixture);
    fixture.write("a.mid", "good\n");

    succeed(&fixture, "retry");

    succeed(&fixture, "wait");
    assert_eq!(fixture.read("a.out"), "good\n");
}

#[test]
fn resume_detects_edited_inputs_of_in_place_tasks() {
    for subcommand in ["submit --wait", "run"] {
        for command in ["sh d/file", "cat d/file", "grep -rh . d"] {
            let fixture = Fixture::new();
            let _daemons = start_project(&fixture);
            fixture.write("d/file", "echo old");
            succeed(&fixture, &format!("{subcommand} --in-place {command}"));
            let resume = format!("run --in-place --resume-changed {command}");
            assert_eq!(succeed(&fixture, &resume).stdout, "", "{subcommand} {command}");

            fixture.write("d/file", "echo new");

            assert!(succeed(&fixture, &resume).stdout.contains("new"), "{subcommand} {command}");
        }
    }
}

#[test]
fn a_resume_reruns_a_script_that_changed_during_its_run() {
    let fixture = Fixture::new();
    // The script overwrites itself while it runs.
    fixture.write("sim", "sleep 0.1; echo 'echo new' > sim; exit");
    let line = "run --in-place --resume-changed sh sim";
    succeed(&fixture, line);
    assert_eq!(succeed(&fixture, line).stdout, "new\n");
}

#[test]
fn a_resume_notices_exported_variables_and_functions() {
    let fixture = Fixture::new();
    // Each row sets the variable `T` and the exported bash function `step`. Empty output means that
    // the task was skipped as unchanged.
    for (value, body, expected) in
        [("1", "a", "a 1\n"), ("1", "a", ""), ("2", "a", "a 2\n"), ("2", "b", "b 2\n")]
    {
        let mut command = fixture.muster("run --resume-changed 'step $T'");
        command.env("T", value).env("BASH_FUNC_step%%", format!("() {{ echo {body} $1; }}"));
        assert_eq!(run_to_end(command, SOON).ended_with(0).stdout, expected);
    }
}

fn start_project(fixture: &Fixture) -> [Daemon<'_>; 2] {
    let mut master = Daemon::master(fixture, "p");
    [Daemon::worker(fixture, "w", &master.address(), 2), master]
}

fn submit_steps(fixture: &Fixture, first: &str, second: &str) {
    fixture.write("first", first);
    fixture.write("second", second);
    succeed(fixture, &format!("submit {FIRST_STEP}"));
    succeed(fixture, &format!("submit --after-each last {SECOND_STEP}"));
}

fn succeed(fixture: &Fixture, line: &str) -> RunResult {
    fixture.run(line, SOON).ended_with(0)
}

fn wait_until_all_finished(fixture: &Fixture) {
    until_true("all tasks have ended", SOON, || {
        let tasks = fixture.status("--project p")["tasks"].clone();
        tasks["submitted"] == tasks["accounted"]
    });
}
