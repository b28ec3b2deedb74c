//! Tests the rules for the rows of a study that the random sequences in `step_model` do not reach,
//! and the settings that belong to a whole submit.

use std::fs;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, Running, run_to_end};
use crate::wait::{SOON, until_true};

#[test]
fn a_retry_refuses_a_row_without_outputs_that_a_later_row_may_correct() {
    for command in ["'sh sim PARAMETER > {}.out'", "sh named PARAMETER {}.out"] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        fixture.write("sim", "echo $1 >> ../ledger; [ -e mesh ] && echo $1");
        fixture.write("named", "sh sim $1 > $2");
        for parameter in ["old", "new"] {
            let command = command.replace("PARAMETER", parameter);
            run(&fixture, &format!("submit --in-place {command} ::: a"), 0);
            run(&fixture, "wait .", 1);
        }
        fixture.write("mesh", "");

        let retry = run(&fixture, "retry .", 1);

        assert!(retry.stderr.contains("`muster wait --discard 1`"), "{retry:?}");
        run(&fixture, "wait --discard 1", 0);
        run(&fixture, "wait .", 0);
        assert_eq!(
            [fixture.read("a.out"), fixture.read("../ledger")],
            ["new\n", "old\nnew\nnew\n"]
        );
    }
}

#[test]
fn a_plain_command_in_place_does_not_continue_the_checkpoint_of_another_stamp() {
    let fixture = Fixture::new();
    fixture.write("sim", "[ -s state ] || echo $1 $(cat in) > state; cat state > out");
    for (word, input) in [("old", "1"), ("new", "1"), ("new", "2"), ("old", "1")] {
        fixture.write("in", input);

        run(
            &fixture,
            &format!("run --in-place --output out --checkpoint state sh sim {word} in"),
            0,
        );

        assert_eq!(fixture.read("out"), format!("{word} {input}\n"));
    }
}

#[test]
fn a_file_from_an_interrupted_download_does_not_make_a_later_step_outdated() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(&fixture, "submit --step one --output a 'echo 1 > a'", 0);
    run(&fixture, "submit --step two --output b 'cat {@one} > b'", 0);
    run(&fixture, "logs --follow 2", 0);
    // An interrupted wait has saved the file, but has not recorded the outcome.
    fixture.write("a", "1\n");

    assert!(run(&fixture, "retry .", 0).stderr.contains("0 rows to run"));
}

#[test]
fn a_named_step_waits_for_the_rows_whose_outputs_it_names() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    ["a", "b"].into_iter().for_each(|name| fixture.write(name, name));
    run(&fixture, "submit --step copy --output {}.0 cp {} {}.0 ::: a b", 0);
    run(&fixture, "submit --step again --output {}.1 cp {}.0 {}.1 ::: b a", 0);
    run(&fixture, "submit --step merge --output all 'cat *.1 > all'", 0);
    run(&fixture, "submit --step other --output x 'echo > x'", 0);
    run(&fixture, "wait .", 0);
    assert_eq!(fixture.read("all"), "ab");
    fixture.write("b", "new");

    let status = run(&fixture, "status .", 0).stdout;
    let listed = run(&fixture, "retry . --dry-run", 0).stdout;
    run(&fixture, "retry .", 0);
    run(&fixture, "wait .", 0);

    let expected = "copy   2 rows: 1 done, 1 outdated\nagain  2 rows: 1 done, 1 outdated\n\
                    merge  1 row: 1 outdated\nother  1 row: 1 done\n";
    assert_eq!(status, expected);
    let rows = Vec::from_iter(listed.lines().filter_map(|line| line.split(':').next()));
    assert_eq!(rows, ["copy b", "again b", "merge"]);
    assert_eq!(fixture.read("all"), "anew");
}

#[test]
fn a_failure_is_reported_by_its_step_and_its_arguments() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(&fixture, "submit --step check test {} = S1 ::: S1 S2", 0);

    let reports = [run(&fixture, "wait .", 1), run(&fixture, "run --step local false ::: S3", 1)];

    assert!(reports[0].stderr.contains(" check S2 (t2) "), "{reports:?}");
    assert!(reports[1].stderr.contains(" local S3 (t1) "), "{reports:?}");
}

#[test]
fn status_compares_inputs_while_the_project_is_down() {
    let fixture = Fixture::new();
    let daemons = start_project(&fixture);
    fixture.write("sheet", "a\nb\n");
    ["a", "b", "c"].into_iter().for_each(|name| fixture.write(name, name));
    run(&fixture, "submit --wait --step copy --output {}.0 cp {} {}.0 :::: sheet", 0);
    drop(daemons);
    fixture.write("b", "new");
    fixture.write("sheet", "a\nb\nc\n");

    assert_eq!(run(&fixture, "status .", 0).stdout, "copy  3 rows: 1 done, 1 outdated, 1 new\n");
}

#[test]
fn a_resume_that_keeps_a_success_replaces_a_cancelled_mistake() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let right = "--output {}.out 'echo right > {}.out' ::: a";
    run(&fixture, &format!("submit --wait {right}"), 0);
    run(&fixture, "submit --cores 99 --output {}.out 'echo wrong > {}.out' ::: a", 0);
    run(&fixture, "cancel .", 0);
    run(&fixture, &format!("submit --resume-changed {right}"), 0);

    let retry = run(&fixture, "retry .", 0);

    assert!(!retry.stderr.contains("retrying"), "{retry:?}");
    run(&fixture, "wait .", 0);
    assert_eq!(fixture.read("a.out"), "right\n");
}

#[test]
fn the_on_done_task_of_an_in_place_submit_runs_in_place() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let on_done = "--on-done 'cat a.out b.out > all'";

    run(&fixture, &format!("submit --in-place {on_done} 'echo {{}} > {{}}.out' ::: a b"), 0);

    run(&fixture, "wait .", 0);
    assert_eq!(fixture.read("all"), "a\nb\n");
}

#[test]
fn a_correction_cancels_the_running_owner_of_its_output() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let old =
        "'touch ../started; until [ -e ../go ]; do sleep 0.05; done; sleep 0.1; echo old > x'";
    run(&fixture, &format!("submit --in-place --output x {old}"), 0);
    until_true("the task runs", SOON, || fixture.path("started").exists());
    run(&fixture, "submit --wait --in-place --output x 'echo new > x'", 0);
    fixture.write("../go", "");

    run(&fixture, "wait 1", 5);
    run(&fixture, "wait .", 0);
    assert_eq!(fixture.read("x"), "new\n");
}

#[test]
fn wait_fails_while_a_step_is_older_than_its_predecessor() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let first = "submit --resume-changed --output {}.0 cp {} {}.0 ::: a b";
    let second = "submit --resume-changed --after-each here --output {}.1 cp {}.0 {}.1 ::: a b";
    ["a", "b"].into_iter().for_each(|name| fixture.write(name, "old"));
    run(&fixture, first, 0);
    run(&fixture, second, 0);
    assert!(!run(&fixture, "wait .", 0).stderr.contains("warning"));
    fixture.write("b", "new");

    run(&fixture, first, 0);

    assert!(run(&fixture, "wait .", 1).stderr.contains("1 row outdated"));
    run(&fixture, second, 0);
    assert!(!run(&fixture, "wait .", 0).stderr.contains("warning"));
}

#[test]
fn a_correction_keeps_its_place_for_the_next_step() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(
        &fixture,
        "submit --wait --in-place --output {}.0 'echo old > {}.0; [ {} = b ]' ::: a b",
        1,
    );
    let held = "'until [ -e ../go ]; do sleep 0.05; done; echo new > {}.0'";
    run(&fixture, &format!("submit --in-place --output {{}}.0 {held} ::: a"), 0);

    run(&fixture, "submit --in-place --after-each . --output {}.1 cp {}.0 {}.1 ::: a b", 0);

    run(&fixture, "wait 5", 0);
    fixture.write("../go", "");
    run(&fixture, "wait .", 0);
    assert_eq!(fixture.read("a.1"), "new\n");
}

#[test]
fn discarding_the_study_leaves_its_successes() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(&fixture, "submit --output {}.out '[ {} = a ] && echo {} > {}.out' ::: a b", 0);
    until_true("both tasks have ended", SOON, || {
        fixture.status("--project p")["tasks"]["accounted"] == 2
    });

    run(&fixture, "wait --discard .", 0);

    run(&fixture, "wait .", 0);
    assert_eq!(fixture.read("a.out"), "a\n");
}

#[test]
fn a_shared_directory_or_log_replaces_nothing() {
    for options in
        ["--output out/ 'mkdir -p out; COMMAND > out/NAME'", "--in-place 'COMMAND > NAME 2>> log'"]
    {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        for (command, name, status) in [("false", "a", 1), ("true", "b", 0)] {
            let options = options.replace("COMMAND", command).replace("NAME", name);
            run(&fixture, &format!("submit --wait {options}"), status);
        }

        run(&fixture, "wait .", 1);
    }
}

#[test]
fn a_log_that_no_command_names_does_not_replace_a_single_task() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    fixture.write("sim", "echo $1 > run.log; test $1 = 2");
    for seed in [1, 2] {
        run(&fixture, &format!("submit --output . sh sim {seed}"), 0);
    }

    run(&fixture, "wait .", 1);
}

#[test]
fn further_arguments_and_a_summary_are_no_correction_and_the_summary_runs_again() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(&fixture, "submit --in-place test {} = b -o -e ok ::: a", 0);
    run(&fixture, "submit --in-place --after-end here true", 0);
    run(&fixture, "submit --in-place test {} = b -o -e ok ::: b", 0);
    run(&fixture, "wait .", 1);
    fixture.write("ok", "");

    let retry = run(&fixture, "retry .", 0);

    assert!(retry.stderr.contains("retrying tasks 1-2"), "{retry:?}");
    run(&fixture, "wait .", 0);
}

#[test]
fn a_merge_follows_a_dropped_sample_and_a_new_one() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let copy = |samples| {
        let line =
            format!("submit --resume-changed --output {{}}.o 'grep . {{}} > {{}}.o' ::: {samples}");
        run(&fixture, &line, 0);
    };
    let merge = |status| {
        run(&fixture, "submit --resume-changed --after here --output all 'cat *.o > all'", 0);
        run(&fixture, "wait .", status);
    };
    for (name, text) in [("a", "1"), ("b", "2"), ("c", ""), ("d", "4")] {
        fixture.write(name, text);
    }
    copy("a b");
    merge(0);
    std::fs::remove_file(fixture.work().join("b.o")).unwrap();

    copy("a");
    merge(0);

    assert_eq!(fixture.read("all"), "1\n");
    copy("a c");
    merge(1);
    fixture.write("c", "3");
    copy("a c d");
    run(&fixture, "retry .", 0);
    run(&fixture, "wait .", 0);
    assert_eq!(fixture.read("all"), "1\n3\n4\n");
}

#[test]
fn results_that_a_wait_has_saved_elsewhere_are_named() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(&fixture, "submit --output o touch o", 0);
    run(&fixture, "wait 1 --output-dir other", 0);

    assert!(run(&fixture, "wait .", 0).stderr.contains("collected elsewhere"));
}

#[test]
fn each_retry_has_one_failure_limit() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    // Only the first task of each round can end, and only once the whole round is submitted.
    let task = "'while ! rmdir go; do sleep 0.02; done; false {}'";
    run(&fixture, &format!("submit --in-place --max-fails 0 --array 1-4 {task}"), 0);
    for _ in 0..3 {
        std::fs::create_dir(fixture.work().join("go")).unwrap();

        run(&fixture, "wait .", 1);

        run(&fixture, "retry .", 0);
    }
}

#[test]
fn a_discarded_row_stays_dismissed_until_it_is_submitted_again() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let submit = "submit test {} = good ::: good bad";
    run(&fixture, submit, 0);
    assert!(run(&fixture, "wait .", 1).stderr.contains("`muster wait --discard 2`"));

    run(&fixture, "wait --discard failed", 0);
    run(&fixture, "wait .", 1);
    run(&fixture, "wait --discard 2", 0);

    for line in ["wait .", "wait all", "retry .", "retry"] {
        assert_eq!(run(&fixture, line, 0).stdout, "", "{line}");
    }
    assert!(run(&fixture, "status", 0).stdout.contains("failed none open"));
    run(&fixture, "wait 2", 1);
    run(&fixture, submit, 0);
    run(&fixture, "wait .", 1);
}

#[test]
fn deleted_outputs_are_named_but_not_restored() {
    for options in ["", "--in-place"] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        run(&fixture, &format!("submit {options} --output {{}}.out touch {{}}.out ::: a b"), 0);
        assert_eq!(run(&fixture, "wait .", 0).stderr, "");
        fs::remove_file(fixture.work().join("b.out")).expect("an output");

        let stderr = run(&fixture, "wait .", 0).stderr;

        assert!(
            stderr.contains("missing: b.out;") && stderr.contains("--resume-changed"),
            "{stderr}"
        );
        assert!(!fixture.work().join("b.out").exists());
    }
}

#[test]
fn a_task_keeps_its_own_status_unless_its_retry_is_selected_too() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    fixture.write("job", "exit 1");
    run(&fixture, "submit --wait sh job", 1);
    fixture.write("job", "true");
    run(&fixture, "submit --wait --resume-failed sh job", 0);

    for (line, status) in [("wait 1", 1), ("wait 1-2", 0), ("wait .", 0), ("wait all", 0)] {
        run(&fixture, line, status);
    }
}

#[test]
fn retry_finishes_a_run_that_was_stopped_before_it_had_submitted_everything() {
    let fixture = Fixture::new();
    // This master is so small that the run submits its tasks in parts.
    let mut master =
        Daemon::listening(&fixture, "master", "master --project p --max-open-tasks 30");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    fixture.write("job", "sleep 0.2; exit 1");
    run(&fixture, "run --on p --max-fails 0 --array 1-31 --output-on-success {}.out sh job {}", 8);
    let submitted = fixture.status("")["tasks"]["submitted"].as_u64().expect("a count");
    assert!(submitted < 31, "{submitted}");
    fixture.write("job", "echo $1 > $1.out");
    // Keep the queue short: only the tasks that the master has never seen are left for `.`.
    run(&fixture, &format!("retry 1-{submitted}"), 0);
    assert!(run(&fixture, "wait .", 5).stderr.contains("never submitted"));
    run(&fixture, "wait all", 5);

    run(&fixture, "retry .", 0);

    run(&fixture, "wait .", 0);
    (1..=31).for_each(|task| assert_eq!(fixture.read(&format!("{task}.out")), format!("{task}\n")));
}

#[test]
fn retry_runs_neither_an_abandoned_step_nor_one_whose_predecessor_stays_failed() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    fixture.write("first", "exit 1");
    run(&fixture, "submit --in-place --output x sh first", 0);
    for word in ["old", "new"] {
        run(
            &fixture,
            &format!("submit --in-place --after 1 --output y 'echo {word} | tee y >> ledger'"),
            0,
        );
    }
    run(&fixture, "wait .", 1);
    assert!(run(&fixture, "retry here", 1).stderr.contains("a predecessor has not succeeded"));
    fixture.write("first", "touch x");

    run(&fixture, "retry .", 0);

    run(&fixture, "wait .", 0);
    assert_eq!(fixture.read("ledger"), "new\n");
}

#[test]
fn retry_accepts_a_named_step_whose_predecessor_it_adds() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    fixture.write("first", "exit 1");
    run(&fixture, "submit --in-place --output x sh first", 0);
    run(&fixture, "submit --in-place --after 1 --output y cp x y", 0);
    run(&fixture, "submit --in-place --after 2 --output z cp y z", 0);
    run(&fixture, "wait .", 1);
    fixture.write("first", "echo right > x");

    let retry = run(&fixture, "retry 1,3", 0);

    assert!(!retry.stderr.contains("skipped"), "{retry:?}");
    run(&fixture, "wait .", 0);
    assert_eq!(fixture.read("z"), "right\n");
}

#[test]
fn a_step_follows_the_predecessor_that_a_resume_has_submitted_again() {
    for waits in [false, true] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        let first = "submit --resume-failed --output-on-success x sh first";
        fixture.write("first", "exit 1");
        run(&fixture, first, 0);
        run(&fixture, "submit --after . --output y cp x y", 0);
        run(&fixture, "wait .", 1);
        fixture.write("first", "echo made > x");
        run(&fixture, first, 0);
        if waits {
            run(&fixture, "wait .", 1);
        }

        run(&fixture, "retry .", 0);

        run(&fixture, "wait .", 0);
        assert_eq!(fixture.read("y"), "made\n");
    }
}

#[test]
fn wait_all_in_a_study_leaves_the_results_of_another_study_there() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(&fixture, "submit --wait true", 0);
    fixture.write("other/notes", "");
    let mut submit = fixture.muster("submit --output r touch r");
    submit.current_dir(fixture.work().join("other"));
    run_to_end(submit, SOON).ended_with(0);

    run(&fixture, "wait", 0);

    assert_eq!(["r", "other/r"].map(|name| fixture.work().join(name).exists()), [false, true]);
}

#[test]
fn runs_counts_results_that_are_not_downloaded_and_the_rows_that_a_resume_has_kept() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(&fixture, "submit --wait test {} = a ::: a b", 1);
    run(&fixture, "submit --resume test {} = a ::: a b c", 1);
    until_true("the tasks end", SOON, || fixture.status("")["tasks"]["accounted"] == 3);

    let last = run(&fixture, "runs last --json", 0).json();

    assert_eq!(
        (&last["state"], &last["tasks"], &last["failed"]),
        (&"ended".into(), &1.into(), &1.into())
    );
    assert_eq!([&last["rows"]["total"], &last["rows"]["failed"]], [3, 2]);
    assert_eq!(run(&fixture, "retry --run last", 0).stdout, "4-5\n");
}

#[test]
fn an_update_and_a_hold_reach_the_tasks_that_a_run_submits_later() {
    let fixture = Fixture::new();
    let mut master = Daemon::listening(&fixture, "master", "master --project p --max-open-tasks 8");
    let running =
        Running::start(fixture.muster("run --on p --memory 20M --array 1-16 'echo $MEMORY # {}'"));
    master.address();
    until_true("a part is submitted", SOON, || fixture.status("")["tasks"]["submitted"] != 0);
    run(&fixture, "update . --memory 30M --hold", 0);
    master.kill_and_start();
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 2);
    // Let the first task run, which makes room for a later one.
    let submitted = fixture.status("")["tasks"]["submitted"].clone();
    run(&fixture, "update 1-2 --release", 0);
    until_true("a later part is submitted", SOON, || {
        let tasks = fixture.status("")["tasks"].clone();
        tasks["submitted"] != submitted && tasks["accounted"] == 2
    });

    let listed = run(&fixture, "status --tasks held --json", 0).json_lines();
    assert!(listed.iter().all(|task| task["phase"] == "held"), "{listed:?}");
    assert!(
        listed.last().is_some_and(|task| task["task"].as_u64() > submitted.as_u64()),
        "{listed:?}"
    );
    run(&fixture, "update held --release", 0);

    assert_eq!(running.finish(SOON).ended_with(0).stdout, "30\n".repeat(16));
}

#[test]
fn resumes_and_retries_inherit_an_update_unless_they_change_that_option() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let task = "'echo $MEMORY; false'";
    run(&fixture, &format!("submit --memory 20M {task}"), 0);
    run(&fixture, "update . --memory 30M", 0);
    run(&fixture, "cancel .", 0);
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);

    let memory_after = |line: &str| {
        run(&fixture, line, 0);
        run(&fixture, "wait .", 1).stdout
    };
    let resume = |memory| memory_after(&format!("submit --resume-failed --memory {memory} {task}"));

    assert_eq!(memory_after("retry ."), "30\n");
    assert_eq!(["20M", "20M", "40M", "40M"].map(resume), ["30\n", "30\n", "40\n", "40\n"]);
}

#[test]
fn the_on_done_command_runs_once_after_resumes_and_retries() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let ledger = fixture.work().join("ledger").display().to_string();
    let submit = |samples| {
        let line = format!(
            "submit --resume --on-done 'echo done >> {ledger}' 'echo {{}} >> {ledger}' ::: {samples}"
        );
        run(&fixture, &line, 0).stderr.contains("--on-done command")
    };
    // Only a resume with new tasks replaces the task.
    assert_eq!(["a", "a", "a a"].map(submit), [true, false, true]);
    run(&fixture, "cancel .", 0);
    run(&fixture, "retry .", 0);
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 2);

    run(&fixture, "wait .", 0);

    assert!(!submit("a a"));
    assert_eq!(fixture.read("ledger"), "a\na\ndone\n");
}

#[test]
fn the_failure_limit_is_named_after_a_restart_of_the_master() {
    let fixture = Fixture::new();
    let [_worker, mut master] = start_project(&fixture);
    run(&fixture, "submit --max-fails 0 -j 1 --array 1-9 '[ {} -gt 1 ] && sleep 600'", 0);
    until_true("the tasks end", SOON, || fixture.status("")["tasks"]["accounted"] == 9);

    master.kill_and_start();

    assert!(run(&fixture, "wait .", 1).stderr.contains("(--max-fails)"));
}

#[test]
fn a_resume_that_keeps_the_older_results_settles_a_cancelled_repeat() {
    let fixture = Fixture::new();
    let [mut worker, _master] = start_project(&fixture);
    run(&fixture, "submit --wait --output r touch r", 0);
    worker.stop();
    run(&fixture, "submit --output r touch r", 0);
    run(&fixture, "cancel .", 0);
    run(&fixture, "wait .", 5);

    assert_eq!(run(&fixture, "submit --resume-changed --output r touch r", 0).stdout, "");

    run(&fixture, "wait .", 0);
    assert_eq!(run(&fixture, "retry .", 0).stdout, "");
}

/// Starts a worker, and the master of project `p`.
fn start_project(fixture: &Fixture) -> [Daemon<'_>; 2] {
    let mut master = Daemon::master(fixture, "p");
    [Daemon::worker(fixture, "w", &master.address(), 2), master]
}

fn run(fixture: &Fixture, line: &str, status: i32) -> RunResult {
    fixture.run(line, SOON).ended_with(status)
}
