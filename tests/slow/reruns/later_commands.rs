//! Tests the commands that refer back to an earlier `muster run` or `muster submit`: `logs`,
//! `explain`, `retry` and `submit --after`. They use the record of that command, which is kept on
//! the user's computer.

use std::fs;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, run_to_end};
use crate::wait::{SOON, until_true};

#[test]
fn logs_and_explain_show_a_task_after_its_delivery() {
    let fixture = Fixture::new();
    fixture.run("run 'echo out {}; echo err {} >&2; test {} = a' ::: a b", SOON).ended_with(1);
    assert_eq!(fixture.run("logs 2 --stderr", SOON).ended_with(0).stdout, "err b\n");
    assert!(fixture.run("explain 2", SOON).ended_with(0).stdout.contains("task 2 of run 1"));

    // Run 2 goes to a project, whose task numbers start at 1 again.
    let _daemons = start_project(&fixture, "");
    fixture.run("submit --output x 'seq 100000; touch x'", SOON).ended_with(0);
    fixture.run("wait all", SOON).ended_with(0);

    let logs = fixture.run("logs 1", SOON).ended_with(0);
    assert_eq!((logs.stdout.len(), logs.stderr.as_str()), (588_895, ""));
    let explained = fixture.run("explain 1", SOON).ended_with(0).stdout;
    assert!(
        explained.contains("of run 2, delivered") && explained.contains(" to x\n"),
        "{explained}"
    );
    assert_eq!(fixture.run("logs --run 1 1", SOON).ended_with(0).stdout, "out a\n");
}

#[test]
fn a_step_reads_the_outputs_of_its_predecessors_and_not_older_files() {
    for (producer, consumer, expected) in [
        ("--output {}.mid 'echo {} > {}.mid'", "--after-each last 'cat {}.mid' ::: a b", "a\nb\n"),
        ("--output {}.mid 'echo {} > {}.mid'", "--after last 'cat *.mid'", "a\nb\n"),
        ("--output {}.mid 'echo {} > {}.mid'", "--after last dd status=none if=b.mid", "b\n"),
        ("--output d/{} 'mkdir -p d; echo {} > d/{}'", "--after last grep -rh . d", "a\nb\n"),
        (
            "--output-dir d --output {} 'echo {} > {}'",
            "--after-each last cat d/{} ::: a b",
            "a\nb\n",
        ),
        ("--output '*.new' 'echo {} > {}.new'", "--after-each last cat {}.new ::: a b", "a\nb\n"),
    ] {
        let fixture = Fixture::new();
        for name in ["a.mid", "b.mid", "d/a", "d/b"] {
            fixture.write(name, "old\n");
        }
        let _daemons = start_project(&fixture, "");
        fixture.run(format!("submit {producer} ::: a b"), SOON).ended_with(0);
        fixture.run(format!("submit {consumer}"), SOON).ended_with(0);

        let stdout = fixture.run("wait last", SOON).ended_with(0).stdout;

        let mut lines = Vec::from_iter(stdout.split_inclusive('\n'));
        lines.sort_unstable();
        assert_eq!(lines.concat(), expected, "{consumer}");
    }
}

#[test]
fn a_later_task_reads_the_local_copy_of_a_delivered_output() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture, "");
    fixture.run("submit --output x 'echo made > x'", SOON).ended_with(0);
    // An in-place task would look for `x` in the user's directory, where it has not arrived yet.
    let refused = fixture.run("submit --in-place --after 1 cat x", SOON).ended_with(2);
    assert!(refused.stderr.contains("x is an output of t1"), "{refused:?}");
    fixture.run("wait 1", SOON).ended_with(0);
    fixture.write("x", "edited");

    let result = fixture.run("run --on p --after 1 cat x", SOON).ended_with(0);

    assert_eq!(result.stdout, "edited");
}

#[test]
fn rerun_gets_all_checkpoint_files_or_none() {
    // The failed run leaves `state` and `trace`. The command mentions one of them, and the rerun
    // gets both. If `trace` was deleted, the rerun gets neither and starts again from step 1.
    for (mentioned_file, is_trace_deleted) in [("state", false), ("trace", false), ("state", true)]
    {
        let fixture = Fixture::new();
        write_steps(&fixture, "exit 1");
        let line = format!("run --checkpoint state --output trace sh steps {mentioned_file}");
        fixture.run(line.clone(), SOON).ended_with(1);
        fixture.write("repaired", "");
        if is_trace_deleted {
            fs::remove_file(fixture.work().join("trace")).expect("a file");
        }

        let result = fixture.run(line, SOON).ended_with(0);

        assert_eq!(fixture.read("trace"), "1\n2\n3\n4\n", "{mentioned_file}");
        assert_eq!(result.stderr.contains("state is not sent"), is_trace_deleted);
    }
}

#[test]
fn a_retry_takes_other_options_and_continues_from_the_checkpoint() {
    for (limit_option, selection) in [("--time-limit 1", "failed"), ("", "cancelled")] {
        let fixture = Fixture::new();
        let _daemons = start_project(&fixture, "");
        // Exit status 85 asks for a restart from the checkpoint.
        write_steps(&fixture, "trap 'exit 85' TERM; sleep 600 & wait");
        fixture
            .run(format!("submit {limit_option} --checkpoint state --output trace sh steps"), SOON)
            .ended_with(0);
        let ledger = || fs::read_to_string(fixture.path("ledger")).unwrap_or_default();
        if limit_option.is_empty() {
            until_true("two steps have run", SOON, || ledger() == "1\n2\n");
            fixture.run("cancel 1", SOON).ended_with(0);
        }
        assert_ne!(fixture.run("wait 1", SOON).code, Some(0));
        // The script sources this file, so the retry would exceed the old limit of one second.
        fixture.write("repaired", "sleep 2");

        fixture.run(format!("retry {selection} --continue --time-limit 1m"), SOON).ended_with(0);

        fixture.run("wait last", SOON).ended_with(0);
        assert_eq!([fixture.read("trace"), ledger()], ["1\n2\n3\n4\n"; 2], "{selection}");
    }
}

#[test]
fn a_replaced_row_is_retried_only_by_its_number() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture, "");
    let repaired = fixture.work().join("repaired");
    let line = |rate| {
        format!("run --on p --output fit 'test -e {} && echo {rate} > fit'", repaired.display())
    };
    fixture.run(line(1), SOON).ended_with(1);
    fixture.write("repaired", "");
    fixture.run(line(2), SOON).ended_with(0);

    let skipped = fixture.run("retry", SOON).ended_with(0);
    assert!(
        skipped.stdout.is_empty() && skipped.stderr.contains("dismissed or replaced"),
        "{skipped:?}"
    );
    assert_eq!(fixture.read("fit"), "2\n");
    // Naming task 1 forces the retry, as task 3, which then owns the file.
    assert_eq!(fixture.run("retry 1", SOON).ended_with(0).stdout, "3\n");
    fixture.run("wait last", SOON).ended_with(0);

    assert_eq!(fixture.read("fit"), "1\n");
}

#[test]
fn master_keeps_inputs_needed_to_retry_a_dependent_task() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture, "--output-cache 1K");
    // Task 3 needs `a` from task 1, which does not succeed, and `b` from task 2. The master must
    // keep `b` for the retry, although its 9,999 lines exceed the 1 KiB output cache.
    fixture.write("first", "exit 1");
    let go = fixture.work().join("go");
    for line in [
        "--output a sh first".to_owned(),
        format!("--output b 'until [ -e {} ]; do sleep 0.05; done; seq 9999 > b'", go.display()),
        "--after 1-2 'cat a b | wc -l'".to_owned(),
    ] {
        fixture.run(format!("submit {line}"), SOON).ended_with(0);
    }
    fixture.run("cancel 1", SOON);
    fixture.write("go", "");
    assert_ne!(fixture.run("wait all", SOON).code, Some(0));
    fixture.write("first", "echo > a");

    fixture.run("retry 1", SOON).ended_with(0);

    assert_eq!(fixture.run("wait last", SOON).ended_with(0).stdout, "10000\n");
}

#[test]
fn a_retry_names_the_file_that_it_cannot_read_again() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture, "");
    fixture.write("table", "");
    fixture.run("submit --wait --input table false", SOON).ended_with(1);
    fs::remove_file(fixture.work().join("table")).expect("a file");

    let retried = fixture.run("retry", SOON).ended_with(0);

    assert!(retried.stderr.contains("table: missing"), "{retried:?}");
}

#[test]
fn status_reports_a_stopped_project_and_its_waiting_tasks() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    master.address();
    fixture.run("submit echo ::: a b c", SOON).ended_with(0);
    master.stop();
    let state = fixture.path("other-state");
    fs::create_dir_all(state.join("masters")).expect("a directory");
    fs::rename(master.state_dir(), state.join("masters/p")).expect("a directory");

    for line in ["status", "status --on p"] {
        let mut command = fixture.muster(line);
        command.env("MUSTER_STATE", &state);
        let stderr = run_to_end(command, SOON).stderr;
        assert!(stderr.contains("p (3 waiting tasks)"), "{stderr}");
        assert!(stderr.contains("muster master --project p"), "{stderr}");
    }
}

fn start_project<'a>(fixture: &'a Fixture, options: &str) -> [Daemon<'a>; 2] {
    let mut master = Daemon::listening(fixture, "master", format!("master --project p {options}"));
    [Daemon::worker(fixture, "w", &master.address(), 2), master]
}

/// Writes the script `steps`, which counts to four. Each step saves its number in `state`, and
/// appends it to `trace` and to `ledger`, a file outside the sandbox. After step two the script
/// runs the command `stop`, unless the file `repaired` exists.
fn write_steps(fixture: &Fixture, stop: &str) {
    let ledger = fixture.path("ledger");
    let repaired = fixture.work().join("repaired");
    let ledger = ledger.display();
    let repaired = repaired.display();
    let script = format!(
        "n=$(cat state || echo 0)\n[ -e {repaired} ] && . {repaired}\nwhile [ $n -lt 4 ]; do\n\
         n=$((n + 1)); echo $n >> trace; echo $n > state; echo $n >> {ledger}\n\
         if [ $n = 2 -a ! -e {repaired} ]; then {stop}; fi\ndone\n"
    );
    fixture.write("steps", script);
}
