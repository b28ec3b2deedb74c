//! Tests that `run`, `submit`, `wait` and `retry` work together when a user corrects and repeats
//! steps (guarantee U2). Randomized tests are in `step_model`.
//!
//! The selector `last` means the tasks of the latest `muster submit`. The selector `here` means the
//! tasks of the latest `submit` or `run --on` in the current directory.

use std::fs;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running};
use crate::wait::{SOON, until_true};

/// Starts the master of project `p`, and a worker.
fn start_project(fixture: &Fixture) -> [Daemon<'_>; 2] {
    let mut master = Daemon::master(fixture, "p");
    [Daemon::worker(fixture, "w", &master.address(), 2), master]
}

#[test]
fn unsaved_result_is_saved_later_without_rerunning() {
    for (start, recovery) in [
        ("run", "run --resume TASK"),
        ("run --on p", "run --on p --resume TASK"),
        ("submit --wait", "wait"),
        ("run --on p", "retry"),
    ] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        fixture.write(
            "s",
            format!("echo >> {}; echo made | tee a b", fixture.work().join("ledger").display()),
        );
        // A directory at `out/b` prevents the output `b` from being saved.
        fixture.write("out/b/in the way", "");
        let task = "--output-dir out --output a --output b sh s";

        let failed = fixture.run(format!("{start} {task}"), SOON).ended_with(1);
        fs::remove_dir_all(fixture.work().join("out/b")).expect("a directory");
        fixture.run(recovery.replace("TASK", task), SOON).ended_with(0);
        fixture.run(format!("run --resume-changed {task}"), SOON).ended_with(0);

        assert!(failed.stderr.contains("could not be saved"), "{failed:?}");
        assert_eq!(
            ["out/a", "out/b", "ledger"].map(|name| fixture.read(name)),
            // The single line in `ledger` shows that the task ran once.
            ["made\n", "made\n", "\n"],
            "{recovery}"
        );
    }
}

#[test]
fn a_script_of_submits_repeats_only_the_changed_chain() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let script = || {
        [
            "submit --resume-changed --output {}.1 'cat {} > {}.1' ::: a b",
            "submit --resume-changed --after-each here --output {}.2 'cat {}.1 > {}.2' ::: a b",
            "wait all",
        ]
        .map(|line| fixture.run(line, SOON).ended_with(0).stdout)
        .concat()
    };
    fixture.write("a", "a");
    fixture.write("b", "b");
    // Each submit prints the numbers of its new tasks, so an unchanged repeat prints nothing.
    assert_eq!([script(), script()], ["1-2\n3-4\n", ""]);

    fixture.write("b", "new");

    assert_eq!([script(), script()], ["5\n6\n", ""]);
    assert_eq!([fixture.read("a.2"), fixture.read("b.2")], ["a", "new"]);
}

#[test]
fn last_selector_explains_itself_and_commands_are_shown_with_bash() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    fixture.run("submit 'cat <(echo hi); exit 3'", SOON).ended_with(0);
    let before_run = fixture.run("wait last", SOON).ended_with(1).stderr;
    let json = fixture.run("run --on p --json true", SOON).json();

    // `last` still means the failed submit, although the `run` is newer, so `wait` points this out.
    let after_run = fixture.run("wait last", SOON).ended_with(1).stderr;
    fixture.run("wait here", SOON).ended_with(0);

    assert!(before_run.contains("bash -c") && !before_run.contains("`last`"), "{before_run}");
    assert!(after_run.contains("`last` is task 1 of `muster submit"), "{after_run}");
    // The first task of the `run` is the master's second task.
    assert_eq!([&json["task"], &json["task_at_master"]], [1, 2]);
    for view in ["explain 1", "status --tasks 1", "runs 1"] {
        assert!(fixture.run(view, SOON).stdout.contains("bash -c"), "{view}");
    }
}

#[test]
fn a_resume_applies_its_limit_to_the_tasks_that_still_wait() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    // `mkdir` fails if two tasks run at the same time.
    let task = "--in-place 'mkdir lock && sleep 0.1 && rmdir lock && echo {}' ::: 1 2 3";
    for options in ["-j 3", "-j 1 --resume"] {
        fixture.run(format!("submit {options} {task}"), SOON).ended_with(0);
    }
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 3);

    assert_eq!(fixture.run("wait all", SOON).ended_with(0).stdout, "1\n2\n3\n");
}

#[test]
fn in_place_resume_reruns_for_edited_inputs_and_warns_of_other_changes() {
    let fixture = Fixture::new();
    let line = "run --resume-changed --in-place --output out/ sh s ::: deck";
    fixture.write(
        "s",
        "mkdir -p out; cat $1 module > out/x; touch began; until [ -e go ]; do sleep 0.05; done",
    );
    fixture.write("deck", "1");
    fixture.write("module", "m");
    let first = Running::start(fixture.muster(line));
    until_true("the task runs", SOON, || fixture.work().join("began").exists());
    // Edit the input after the task has read it, so that the next resume must rerun the task.
    fixture.write("deck", "2");
    fixture.write("go", "");
    first.finish(SOON).ended_with(0);

    fixture.run(line, SOON).ended_with(0);
    assert_eq!(fixture.read("out/x"), "2m");
    assert_eq!(fixture.run(line, SOON).stderr, " 0 rows to run, 1 kept\n all tasks are done\n");
    // The command does not name `module`, so a change to that file only causes a warning.
    fixture.write("module", "n");
    assert!(fixture.run(line, SOON).stderr.contains("warning: module: changed or deleted since"));
}

#[test]
fn oversized_environment_variable_is_reported() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let mut command = fixture.muster("run --on p --env SEARCH_PATH true");
    command.env("SEARCH_PATH", "x".repeat(33_000));

    let refused = Running::start(command).finish(SOON);

    assert!(refused.code != Some(0) && refused.stderr.contains("SEARCH_PATH"), "{refused:?}");
}

#[test]
fn here_selector_includes_tasks_that_a_resume_skipped() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let script = || {
        [
            "run --on p --resume-changed --output {}.1 'cat {} > {}.1' ::: a b",
            "submit --resume-changed --after-each here --output {}.2 'cat {}.1 > {}.2' ::: a b",
            "wait all",
        ]
        .map(|line| fixture.run(line, SOON).ended_with(0).stdout)
        .concat()
    };
    fixture.write("a", "a");
    fixture.write("b", "b");
    // Only `submit` prints the numbers of its new tasks. Tasks 1, 2 and 5 belong to `run`.
    assert_eq!([script(), script()], ["3-4\n", ""]);

    fixture.write("a", "new");

    assert_eq!([script(), script()], ["6\n", ""]);
    assert_eq!([fixture.read("a.2"), fixture.read("b.2")], ["new", "b"]);
}

#[test]
fn explain_accepts_the_task_names_that_a_resumed_run_has_reported() {
    let fixture = Fixture::new();
    let line = "run --resume-failed 'echo {} >&2; test {} = good' ::: good second third";
    fixture.run(line, SOON).ended_with(1);

    let report = fixture.run(line, SOON).ended_with(1).stderr;
    // The resume ran only `second` and `third`, as `t1` and `t2`. A plain `2` still means the
    // second argument.
    let [by_name, by_position] =
        ["t2", "2"].map(|task| fixture.run(format!("explain {task}"), SOON).ended_with(0));

    assert!(
        report.lines().any(|line| line.starts_with(" t2 ") && line.contains("third")),
        "{report}"
    );
    assert!(by_name.stdout.contains("third"), "{by_name:?}");
    assert!(
        by_position.stdout.contains("second") && by_position.stderr.contains("write t2"),
        "{by_position:?}"
    );
}

#[test]
fn a_resume_drops_the_appended_lines_of_a_try_but_not_those_of_the_user() {
    for (options, script, header) in [
        ("", "echo line >> {}.out", ""),
        ("--in-place", "echo line >>{}.out", ""),
        ("--in-place", "echo line >>{}.out", "header\n"),
        ("", "echo line > {}.out", ""),
        ("", "rm -f {}.out; echo line >> {}.out", ""),
    ] {
        let fixture = Fixture::new();
        let command = format!("{options} --output {{}}.out '{script}; grep good in' ::: a");
        let warns = !header.is_empty();
        if warns {
            fixture.write("a.out", header);
        }
        fixture.write("in", "bad");
        fixture.run(format!("run {command}"), SOON).ended_with(1);
        fixture.write("in", "good");

        let [rerun, repeat] = [(); 2]
            .map(|()| fixture.run(format!("run --resume-changed {command}"), SOON).ended_with(0));

        let expected = if warns { "header\nline\nline\n" } else { "line\n" };
        assert_eq!(fixture.read("a.out"), expected, "{command}");
        assert_eq!(rerun.stderr.contains("appends"), warns, "{rerun:?}");
        assert!(!repeat.stderr.contains("warning"), "{repeat:?}");
    }
}

#[test]
fn a_retry_does_not_append_to_the_output_of_its_failed_try() {
    for options in ["--in-place", ""] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        fixture.write("in", "bad");
        let task = "--output out 'echo line >> out; grep good in'";
        fixture.run(format!("submit --wait {options} {task}"), SOON).ended_with(1);
        fixture.write("in", "good");

        fixture.run("retry", SOON).ended_with(0);
        fixture.run("wait", SOON).ended_with(0);

        assert_eq!(fixture.read("out"), "line\n", "{options}");
    }
}

#[test]
fn wait_and_retry_mention_the_tasks_that_max_fails_has_cancelled() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    // Tasks 3 to 20 cannot finish before the master cancels them.
    let tasks = "--array 1-20 '[ {} -gt 2 ] && sleep 600'";
    fixture.run(format!("submit --max-fails 1 {tasks}"), SOON).ended_with(0);
    let limited = fixture.run("wait", SOON).ended_with(1);
    fixture.run("submit sleep 600", SOON).ended_with(0);
    fixture.run("cancel 21", SOON).ended_with(0);
    let cancelled_by_user = fixture.run("wait 21", SOON);
    let retry = fixture.run("retry", SOON).ended_with(0);

    assert!(limited.stderr.contains("(--max-fails)"), "{limited:?}");
    assert!(!cancelled_by_user.stderr.contains("--max-fails"), "{cancelled_by_user:?}");
    assert!(retry.stderr.contains("18 unsuccessful but not selected"), "{retry:?}");
}

#[test]
fn waiting_for_a_retry_names_the_other_results_that_are_not_downloaded() {
    for (first_wait, warns) in [("wait 2", true), ("wait here", false)] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        fixture.write("a", "good");
        fixture.write("b", "bad");
        let tasks = "--output {}.out 'grep good {} > {}.out' ::: a b";
        fixture.run(format!("submit {tasks}"), SOON).ended_with(0);
        fixture.run(first_wait, SOON).ended_with(1);
        fixture.write("b", "good");
        fixture.run("retry", SOON).ended_with(0);

        let retry_only = fixture.run("wait here", SOON).ended_with(0);
        fixture.run("wait 1", SOON).ended_with(0);
        let complete = fixture.run("wait here", SOON).ended_with(0);

        let has_warning = retry_only.stderr.contains("`muster wait 1` downloads");
        assert_eq!(has_warning, warns, "{retry_only:?}");
        assert!(!complete.stderr.contains("warning"), "{complete:?}");
        assert_eq!(fixture.read("a.out") + &fixture.read("b.out"), "good\ngood\n");
    }
}

#[test]
fn submit_reports_failed_predecessors_and_suggests_projects() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    fixture.run("submit --wait test {} = a ::: a b", SOON).ended_with(1);

    let [after_each, after_end] = ["--after-each", "--after-end"]
        .map(|option| fixture.run(format!("submit {option} 1-2 true ::: a b"), SOON).ended_with(0));
    let typo = fixture.run("submit --project q true", SOON).ended_with(3);

    assert!(
        after_each.stderr.contains("already failed or were cancelled (task 2)"),
        "{after_each:?}"
    );
    assert!(!after_end.stderr.contains("warning"), "{after_end:?}");
    assert!(typo.stderr.contains("projects on this host: p"), "{typo:?}");
}

#[test]
fn a_retry_also_runs_the_rows_that_had_another_version_of_a_shared_input() {
    for front_end in ["submit --wait", "run --on p"] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture);
        fixture.write("model", "a");
        fixture.run(format!("{front_end} grep {{}} model ::: a b"), SOON).ended_with(1);

        // `grep b model` has failed. Retry it with the same file, and then with a corrected file.
        let has_repeated = [("a", 1), ("a b", 0)].map(|(model, status)| {
            fixture.write("model", model);
            let retry = fixture.run("retry", SOON).ended_with(0);
            fixture.run("wait last", SOON).ended_with(status);
            retry.stderr.contains("(1 failed, 1 outdated); model has changed")
        });

        assert_eq!(has_repeated, [false, true], "{front_end}");
    }
}

#[test]
fn explain_points_to_a_failed_local_run_while_a_project_is_running() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);

    let has_hint =
        [("submit --wait false", 1), ("run false", 1), ("run true", 0)].map(|(line, status)| {
            fixture.run(line, SOON).ended_with(status);
            fixture.run("explain t1", SOON).stderr.contains("add --run last")
        });

    assert_eq!(has_hint, [false, true, false]);
}
