//! Tests how a resumed `muster run` decides which tasks to repeat (guarantee U2 in
//! `docs/reference/guarantees.md`). Randomized tests are in `step_model`.

use std::fs;

use crate::fixture::{Fixture, Running};
use crate::wait::{SOON, until_true};

#[test]
fn u2_resume_refuses_tasks_that_another_command_is_running() {
    let fixture = Fixture::new();
    let line = |argument: &str| {
        // Each run adds a line to `a.ran` or `b.ran`. Task `a` then blocks until the file `go`
        // exists, while task `b` does not block.
        let script = "echo >> {}.ran; until [ {} = b -o -e go ]; do sleep 0.1; done";
        format!("run -q --in-place --resume '{script}' ::: {argument}")
    };
    let first = Running::start(fixture.muster(line("a")));
    until_true("a task runs", SOON, || fixture.work().join("a.ran").exists());

    // While task `a` runs, another command may run task `b`, but not task `a`.
    let refused = fixture.run(line("a"), SOON);
    fixture.run(line("b"), SOON).ended_with(0);
    fixture.write("go", "");
    first.finish(SOON).ended_with(0);

    assert!(refused.code != Some(0) && refused.stderr.contains("run 1 is still"), "{refused:?}");
    // One line means that task `a` ran once.
    assert_eq!(fixture.read("a.ran"), "\n");
    let run_details = fixture.run("runs 1", SOON).ended_with(0).stdout;
    assert!(run_details.contains("1 ok and 0 failed of 1"), "{run_details}");
    assert!(run_details.contains(&format!("muster {}\n", line("a"))), "{run_details}");
}

#[test]
fn u2_absolute_paths_and_wildcard_matches_count_as_inputs() {
    for options in ["--in-place", "--output {}.all"] {
        let fixture = Fixture::new();
        let reference = fixture.work().join("reference");
        let run_log = fixture.path("ledger");
        // The task runs `cat /absolute/path/reference a_* > a.all`, and declares no inputs.
        let line = format!(
            "run -q --resume-changed {options} 'echo >> {}; cat {} {{}}_* > {{}}.all' ::: a",
            run_log.display(),
            reference.display()
        );
        fixture.write("a_1", "1");
        // The columns are a file to write, its contents, and the expected `a.all` after a resume.
        for (name, text, expected) in [
            ("reference", "r", "r1"),
            ("reference", "s", "s1"),
            ("a_2", "2", "s12"),
            ("other", "", "s12"),
        ] {
            fixture.write(name, text);
            fixture.run(line.clone(), SOON).ended_with(0);
            assert_eq!(fixture.read("a.all"), expected, "{options}");
        }
        assert_eq!(
            fs::read_to_string(run_log).expect("the log of runs"),
            // Each run adds a line. There are three, because writing `other` causes no rerun.
            "\n\n\n",
            "{options}"
        );
    }
}

#[test]
fn u2_job_log_success_is_kept_only_if_its_outputs_exist() {
    let fixture = Fixture::new();
    fixture.write(
        "log",
        // A job log in GNU parallel's format, in which `touch a` and `touch b` both succeeded.
        "1\tw\t0\t1\t0\t0\t0\t0\ttouch a\n2\tw\t0\t1\t0\t0\t0\t0\ttouch b\n",
    );
    // Only the output `a` exists, so `touch b` must run again and create an empty `b`.
    fixture.write("a", "kept");

    fixture
        .run("run -q --joblog log --resume-changed --output {} touch ::: a b", SOON)
        .ended_with(0);

    assert_eq!([fixture.read("a"), fixture.read("b")], ["kept", ""]);
}

#[test]
fn u2_input_directory_changes_are_detected_ignoring_outputs() {
    let fixture = Fixture::new();
    let line = "run --resume-changed --input data --output data/sum 'cat data/deep/* > data/sum'";
    let is_up_to_date =
        || fixture.run(line, SOON).ended_with(0).stderr.contains("all tasks are done");
    fixture.write("data/deep/a", "1");
    // The first call runs the task. Its output lands inside `data`, but does not count as a change.
    assert_eq!([is_up_to_date(), is_up_to_date()], [false, true]);

    fixture.write("data/deep/a", "2");

    assert_eq!((is_up_to_date(), fixture.read("data/sum").as_str()), (false, "2"));
}
