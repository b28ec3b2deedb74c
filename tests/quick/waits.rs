//! Tests `muster wait`: which results it collects, where it puts them, and that it exits with
//! status 0 only if every selected task succeeded (guarantee M12).
//!
//! The last argument of the helper `run` is the expected exit status: 1 for a failure, 2 for a
//! usage error, and 4 for a timeout.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, Running};
use crate::wait::{LONG, SOON, until_true};

#[test]
fn numbers_that_name_no_task_are_an_error_and_ranges_skip_them() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(&fixture, "submit --after all --wait true", 0);
    // Only task 1 exists. MU0311 is the error for an invalid selection of tasks.
    for line in ["wait 2", "wait 1 9", "wait 5-9", "wait @none", "retry 9"] {
        assert!(run(&fixture, line, 2).stderr.contains("MU0311"), "{line}");
    }
    for line in
        ["wait 1-9", "wait 1-9:2", "wait failed", "retry failed", "cancel 1", "wait --discard 9"]
    {
        run(&fixture, line, 0);
    }
}

#[test]
fn a_failure_is_reported_and_retried_without_the_event_log() {
    let fixture = Fixture::new();
    let (mut master, _worker) = start_project(&fixture);
    fixture.write("job", "exit 3");
    run(&fixture, "submit --wait sh job", 1);
    assert!(master.stop().success());
    // Replace the event log with one that does not mention the task.
    let log = master.state_dir().join("events.jsonl");
    fs::write(log, "{\"event\":\"later\",\"lsn\":1000}\n").expect("the event log is overwritten");
    master.start();
    for line in ["wait 1", "wait last", "wait failed"] {
        assert!(run(&fixture, line, 1).stderr.contains("task 1: failed"), "{line}");
    }
    fixture.write("job", "echo corrected");
    // `retry` prints the number of the new task.
    assert_eq!(run(&fixture, "retry", 0).stdout, "2\n");
    assert_eq!(run(&fixture, "wait last", 0).stdout, "corrected\n");
}

#[test]
fn a_failure_collected_by_a_killed_wait_fails_the_next_wait() {
    let fixture = Fixture::new();
    let (mut master, _worker) = start_project(&fixture);
    run(&fixture, "submit false", 0);
    // This task keeps the first wait running, because no worker has the feature `late` yet.
    run(&fixture, "submit --feature late true", 0);
    let killed = Running::start(fixture.muster("wait all"));
    until_true("the first wait has collected the failure", LONG, || {
        fixture.status("")["tasks"]["delivered"] == 1
    });
    drop(killed);
    let _late =
        Daemon::mute(&fixture, "late", format!("worker {} --feature late", master.address()));
    run(&fixture, "wait all", 1);
    // After a new submit, the reported failure no longer counts.
    run(&fixture, "submit true", 0);
    run(&fixture, "wait all", 0);
}

#[test]
fn people_wait_for_the_tasks_of_others_and_take_only_their_own_results() {
    let fixture = Fixture::new();
    let (mut master, _worker) = start_project(&fixture);
    let address = master.address();
    let keys = fixture.path("carol");
    let invite = format!("key invite --address {address} --role submitter --name carol");
    fixture.write("token", run(&fixture, &invite, 0).stdout);
    run(&fixture, &format!("join --keys {} --token-file token", keys.display()), 0);
    let carol = format!("--master {address} --keys {}", keys.display());
    run(&fixture, &format!("submit {carol} echo ::: first second"), 0);
    run(&fixture, "submit 'echo owner; false'", 0);
    // Tasks 1 and 2 are Carol's, and task 3 is the owner's. Only the owner may collect other
    // people's results, with `--everyone`. Carol gets the permission error MU0317.
    let wait_for_carol = run(&fixture, "wait 1-2", 0);
    assert!(
        wait_for_carol.stdout.is_empty() && wait_for_carol.stderr.contains("tasks 1-2: done"),
        "{wait_for_carol:?}"
    );
    assert_eq!(run(&fixture, &format!("wait {carol} 3"), 1).stdout, "");
    assert!(run(&fixture, &format!("wait {carol} --everyone 3"), 1).stderr.contains("MU0317"));
    assert_eq!(run(&fixture, "wait all", 1).stdout, "owner\n");
    run(&fixture, "wait all --discard", 0);
    assert_eq!(run(&fixture, &format!("wait {carol} 1"), 0).stdout, "first\n");
    assert_eq!(run(&fixture, "wait all --everyone", 0).stdout, "second\n");
    // Tasks 4 and 5 never start, because no worker has the feature `none`. The owner cancels both.
    run(&fixture, "submit --feature none true", 0);
    run(&fixture, &format!("wait {carol} 4 --timeout 1"), 4);
    run(&fixture, &format!("submit {carol} --feature none true"), 0);
    let cancelled = run(&fixture, "cancel all", 0);
    assert!(
        cancelled.stderr.contains("other people: task 5") && cancelled.stdout == "2\n",
        "{cancelled:?}"
    );
}

#[test]
fn outputs_go_to_the_directory_of_their_submit_unless_the_wait_names_one() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(&fixture, "submit --output-dir one --output r 'echo 1 > r'", 0);
    run(&fixture, "submit --output-dir 'each/{}' --output r 'echo {} > r' ::: 2 3 4", 0);
    run(&fixture, "submit --output r 'echo 5 > r'", 0);
    run(&fixture, "wait 4 --output-dir named", 0);
    let mut elsewhere = fixture.muster("wait all");
    elsewhere.current_dir(fixture.path("tmp"));
    Running::start(elsewhere).finish(LONG).ended_with(0);
    let files = ["one/r", "each/2/r", "each/3/r", "named/r", "../tmp/r"];
    assert_eq!(files.map(|name| fixture.read(name)).concat(), "1\n2\n3\n4\n5\n");
}

#[test]
fn a_task_that_the_master_runs_again_keeps_its_output_directory() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    fixture.write("job", format!("cp {} r", fixture.work().join("late").display()));
    run(&fixture, "submit --wait --output-dir out --output r --input job sh job", 1);
    // The task failed because `late` is missing. With the script deleted, the retry has to use the
    // master's copy.
    fs::remove_file(fixture.work().join("job")).expect("the local script is deleted");
    fixture.write("late", "result");
    run(&fixture, "retry", 0);
    run(&fixture, "wait last", 0);
    assert_eq!(fixture.read("out/r"), "result");
}

#[test]
fn a_submit_beyond_the_limit_of_open_tasks_queues_nothing() {
    let fixture = Fixture::new();
    let _master = Daemon::listening(&fixture, "master", "master --project p --max-open-tasks 100");
    for count in ["101", "1000000000"] {
        let refused = fixture.run(format!("submit --array 1-{count} echo"), SOON).ended_with(1);
        assert!(refused.stderr.contains("limit of 100 open tasks"), "{refused:?}");
    }
    assert_eq!(run(&fixture, "submit --array 1-100 echo", 0).stdout, "1-100\n");
}

#[test]
fn a_later_wait_warns_of_a_pattern_that_has_matched_nothing() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(
        &fixture,
        "submit --output '*.dat' --output '*.none' 'test {} = a || touch {}.dat' ::: a b",
        0,
    );
    let stderr = run(&fixture, "wait last", 0).stderr;
    assert!(stderr.contains("'*.none' matched nothing") && !stderr.contains("*.dat"), "{stderr}");
}

#[test]
fn run_reports_a_result_collected_by_another_wait() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut running = Running::start(fixture.muster("run --on p --joblog log echo result"));
    until_true("the task is submitted", SOON, || fixture.status("")["tasks"]["submitted"] == 1);
    let process = Pid::from_child(running.child());
    kill_process(process, Signal::STOP).expect("the run is paused");
    master.kill_and_start();
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    assert_eq!(run(&fixture, "wait all", 0).stdout, "result\n");
    kill_process(process, Signal::CONT).expect("the run goes on");
    // MU0320 says that another command has taken the result.
    assert!(running.finish(LONG).ended_with(1).stderr.contains("MU0320"));
    assert_eq!(run(&fixture, "run --on p --joblog log --resume echo result", 0).stdout, "result\n");
}

#[test]
fn last_is_the_same_by_project_name_and_by_address() {
    let fixture = Fixture::new();
    let (mut master, _worker) = start_project(&fixture);
    run(&fixture, "submit true", 0);
    run(&fixture, &format!("submit --master {} false", master.address()), 0);
    run(&fixture, "wait all", 1);
    run(&fixture, "wait last", 1);
    run(&fixture, &format!("wait all --master {}", master.address()), 1);
}

#[test]
fn equal_failures_are_reported_once_with_their_count_and_numbers() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let tasks = "--array 1-30 'echo {}; echo no licence >&2; exit 3'";
    run(&fixture, &format!("submit {tasks}"), 0);

    for line in ["wait last", &format!("run {tasks}")] {
        let result = run(&fixture, line, 1);

        let report = " 30 tasks failed in the same way (tasks 1-30).";
        for text in [report, "exit code 3", "| no licence"] {
            assert_eq!(result.stderr.matches(text).count(), 1, "{text}: {result:?}");
        }
        let task_lines = result.stderr.lines().filter(|line| *line == "no licence");
        assert_eq!((result.stdout.lines().count(), task_lines.count()), (30, 30));
    }
}

#[test]
fn the_status_leaves_out_failures_that_a_retry_has_repeated() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    fixture.write("step.sh", "echo bad header >&2; false");
    run(&fixture, "submit --wait sh step.sh ::: 1 2 3", 1);
    // The retries are tasks 4 to 6, and only task 6 fails.
    fixture.write("step.sh", "[ $1 != 3 ] || { echo disk quota >&2; false; }");
    run(&fixture, "retry", 0);
    run(&fixture, "wait last", 1);

    let status = run(&fixture, "status", 0).stdout;

    assert!(status.contains("t6: ended with exit code 1: disk quota"), "{status}");
    assert!(!status.contains("bad header"), "{status}");
}

#[test]
fn unsaved_output_fails_every_wait() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    // The output directory cannot be created, because its parent is a regular file.
    fixture.write("file", "");
    run(&fixture, "submit --wait --output-dir file/dir --output r touch r", 1);
    assert!(run(&fixture, "wait last", 1).stderr.contains("file/dir"));
}

#[test]
fn a_retry_keeps_an_input_that_is_gone_and_runs_a_dependent_task_once() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let ready = fixture.work().join("ready");
    fixture.write("data", "12345");
    run(&fixture, &format!("submit sh -c 'test -e {} && cat $0 | wc -c' data", ready.display()), 0);
    run(&fixture, "submit --after last echo after", 0);
    run(&fixture, "wait all", 1);
    // The rename both removes the five-byte input and creates the file that task 1 was missing.
    fs::rename(fixture.work().join("data"), ready).expect("the input is moved");
    assert_eq!(run(&fixture, "retry", 0).stdout, "3-4\n");
    assert_eq!(run(&fixture, "wait all", 0).stdout, "5\nafter\n");
}

#[test]
fn a_wait_keeps_its_timeout_when_the_master_is_gone() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    fixture
        .run("submit --project p --output 'o{}' 'sleep {}; touch o{}' ::: 0 600", SOON)
        .ended_with(0);
    let waiting = Running::start(fixture.muster("wait --project p --timeout 8s last"));
    until_true("the wait has its first result", SOON, || fixture.work().join("o0").exists());
    master.stop();
    waiting.finish(SOON).ended_with(4);
}

pub fn start_project(fixture: &Fixture) -> (Daemon<'_>, Daemon<'_>) {
    let mut master = Daemon::master(fixture, "p");
    let worker = Daemon::worker(fixture, "w", &master.address(), 2);
    (master, worker)
}

pub fn run(fixture: &Fixture, line: &str, code: i32) -> RunResult {
    fixture.run(line, LONG).ended_with(code)
}

#[test]
fn wait_prints_failures_last_and_status_explains_a_stopped_project() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "lab");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    run(&fixture, "submit --on lab --array 1-9 'echo line >&2; test {} != 2'", 0);

    let stderr = run(&fixture, "wait --on lab", 1).stderr;

    let last = Vec::from_iter(stderr.lines().rev().take(3));
    assert!(last[0].starts_with(" 8 ok, 1 failed") && last[2].contains("test 2 != 2"), "{stderr}");
    // A directory with the project's name must not confuse `report`.
    fixture.write("lab/notes", "");
    run(&fixture, "report lab", 0);

    let fixture = Fixture::new();
    let text = "export MUSTER_STATE=$PWD/state
        $MUSTER master --project lab --listen 127.0.0.1:0 2> /dev/null &
        until $MUSTER status > /dev/null 2>&1; do sleep 0.05; done
        kill $!; wait; $MUSTER status";
    let result = crate::fixture::run_to_end(crate::fixture::script(&fixture, text), SOON);
    assert!(
        result.stderr.contains("`muster master --project lab` starts the master"),
        "{result:?}"
    );
}

#[test]
fn submits_of_several_directories_get_their_own_outputs() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let run_in = |dir: &str, line: &str| {
        fixture.write(&format!("{dir}/notes"), "");
        let mut command = fixture.muster(line);
        command.current_dir(fixture.work().join(dir));
        Running::start(command).finish(LONG).ended_with(0).stderr
    };
    // If one wait collects submits from several directories, each output goes to its submit's
    // directory. If all come from one directory, the outputs go where the wait runs.
    run_in("a", "submit --output r 'echo a > r'");
    run_in("b", "submit --output r 'echo b > r'");
    run_in("b", "wait");
    run_in("a", "submit --output r 'echo alone > r'");
    let origin = fixture.work().join("a").display().to_string();
    assert!(run_in("c", "wait").contains(&origin));

    assert_eq!(["a/r", "b/r", "c/r"].map(|name| fixture.read(name)), ["a\n", "b\n", "alone\n"]);
}

#[test]
fn time_options_of_sbatch_point_to_time_limit() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    for line in ["submit --timeout 1h true", "submit --time 1h true", "run --time=1h true"] {
        assert!(run(&fixture, line, 2).stderr.contains("--time-limit"), "{line}");
    }
    assert_eq!(run(&fixture, "submit --wait --timeout 1h true", 0).stdout, "1\n");
}
