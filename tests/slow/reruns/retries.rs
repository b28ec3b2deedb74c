//! Tests `muster retry` and automatic retries: which environment, files and resources a retried
//! task gets.
//!
//! `muster retry` submits new tasks and prints their numbers, for example `5-8`.

use crate::daemon::Daemon;
use crate::fixture::{Fixture, run_to_end, sh};
use crate::wait::{SOON, until_true};

#[test]
fn retry_keeps_the_original_environment() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let with_seed = |seed: &str, line: String| {
        let mut command = fixture.muster(line);
        command.env("SEED", seed);
        run_to_end(command, SOON)
    };
    let script =
        sh(&format!("test -e {} && echo $SEED", fixture.work().join("repaired").display()));
    for (seed, options) in
        [("1", "--env SEED"), ("2", "--env-all"), ("3", "--in-place"), ("4", "--env SEED")]
    {
        with_seed(seed, format!("submit {options} -- {script}")).ended_with(0);
    }
    // Task 4 is cancelled before it runs. The other tasks fail because `repaired` is missing.
    fixture.run("cancel 4", SOON).ended_with(0);
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    fixture.run("wait all", SOON).ended_with(1);
    fixture.write("repaired", "");

    assert_eq!(with_seed("9", "retry 1-4".to_owned()).ended_with(0).stdout, "5-8\n");

    let outputs =
        (5..=8).map(|task| fixture.run(format!("wait {task}"), SOON).ended_with(0).stdout);
    assert_eq!(outputs.collect::<String>(), "1\n2\n3\n4\n");
}

#[test]
fn a_retry_runs_each_dependent_once_with_corrected_files_and_prints_all_numbers() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 2);
    fixture.write("first", "exit 1");
    fixture.write("second", "echo wrong");
    for line in ["--output x sh first", "--input-from 1:x sh second", "--after all echo third"] {
        fixture.run(format!("submit {line}"), SOON).ended_with(0);
    }
    fixture.run("wait all", SOON).ended_with(1);
    fixture.write("first", "echo made > x");
    fixture.write("second", "cat x");

    assert_eq!(fixture.run("retry 1", SOON).ended_with(0).stdout, "4-6\n");

    assert_eq!(fixture.run("wait last", SOON).ended_with(0).stdout, "made\nthird\n");
    assert_eq!(fixture.run("submit true", SOON).stdout, "7\n", "no other task was added");
}

#[test]
fn retry_reuses_a_predecessors_output_unless_it_is_retried_too() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    fixture.write("make", "echo bad > x");
    fixture.run("submit --output x sh make", SOON).ended_with(0);
    fixture
        .run(format!("submit --input-from 1:x -- {}", sh("cat x; grep -q good x")), SOON)
        .ended_with(0);
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 2);
    fixture.run("wait all", SOON).ended_with(1);
    fixture.write("x", "local\n");

    // Task 3, the retry of the failed task 2, reads the `x` from task 1 and not the user's file.
    fixture.run("retry", SOON).ended_with(0);
    assert_eq!(fixture.run("wait last", SOON).ended_with(1).stdout, "bad\n");
    // When both tasks are retried, the reader gets the new `x`.
    fixture.write("make", "echo good > x");
    assert_eq!(fixture.run("retry 1 3", SOON).ended_with(0).stdout, "4-5\n");
    assert_eq!(fixture.run("wait 5", SOON).ended_with(0).stdout, "good\n");
}

#[test]
fn retry_ignores_the_failed_attempts_checkpoint() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    // Counts to three in the file `$1`. After 1 and 2 it exits with status 85, which tells Muster
    // to take a checkpoint and restart the task.
    let steps =
        "n=$(($(cat $1 2>/dev/null || echo 0) + 1)); echo $n > $1; echo $n; [ $n = 3 ] || exit 85";
    fixture.write("steps", format!("{steps}; exit 1"));
    fixture.run("submit --wait --checkpoint state sh steps state", SOON).ended_with(1);
    assert_eq!(fixture.read("state"), "3\n");
    fixture.write("steps", steps);

    fixture.run("retry", SOON).ended_with(0);

    assert_eq!(fixture.run("wait last", SOON).ended_with(0).stdout, "1\n2\n3\n");
}

#[test]
fn retry_count_survives_a_master_restart() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    let work = fixture.work();
    let script = format!(
        // Each attempt appends one byte to `runs` and fails. The second attempt first creates
        // `second`, and blocks until `go` exists.
        "cd {}; echo >> runs; [ -e first ] && touch second && until [ -e go ]; do sleep 0.05; done; touch first; exit 3",
        work.display()
    );
    fixture.run(format!("submit --retries 1 -- {}", sh(&script)), SOON).ended_with(0);
    until_true("the second attempt runs", SOON, || work.join("second").exists());

    master.kill_and_start();
    fixture.write("go", "");

    assert_eq!(fixture.run("wait --json last", SOON).ended_with(1).json()["attempts"], 2);
    assert_eq!(fixture.read("runs").len(), 2);
}

#[test]
fn out_of_memory_retry_is_capped_at_the_eligible_workers_size() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "a", &[master.address()]);
    let address = foreman.address();
    let _large = Daemon::spawn_with_state(
        &fixture,
        "large",
        format!("worker {address} --name large --memory 1G"),
    );
    let _small = Daemon::spawn_with_state(
        &fixture,
        "small",
        format!("worker {address} --name small --memory 75M --feature licence"),
    );
    // The task uses 60 MB, and `$MEMORY` is its limit in MB. If the limit is too low, the task
    // holds its memory until it is killed, because the worker may enforce limits only by polling.
    let script = sh(
        "dd if=/dev/zero bs=60M count=1 2>/dev/null | sleep $((MEMORY < 60 ? 600 : 1)); echo $MEMORY",
    );

    let result =
        fixture.run(format!("submit --wait --feature licence --memory 40M -- {script}"), SOON);

    // The first line is the task's number. The second is the retry's memory limit: 75 MB, which is
    // all that the only worker with `licence` has.
    assert_eq!(result.ended_with(0).stdout, "1\n75\n");
}

#[test]
fn retry_reads_corrected_script_but_not_failed_output() {
    for options in ["", "--output res", "--output '*'", "--input res --output res"] {
        let fixture = Fixture::new();
        let mut master = Daemon::master(&fixture, "p");
        let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
        if options.contains("--input") {
            fixture.write("res", "");
        }
        fixture.write("s", "echo failed; exit 1");
        fixture.run(format!("submit --wait {options} 'sh s >> res'"), SOON).ended_with(1);
        fixture.write("s", "echo corrected");

        fixture.run("retry", SOON).ended_with(0);

        fixture.run("wait last", SOON).ended_with(0);
        assert_eq!(fixture.read("res"), "corrected\n", "{options}");
    }
}

#[test]
fn second_retry_repeats_the_latest_retry_and_its_dependents() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    fixture.write("first", "exit 1");
    fixture.write("second", "echo old");
    fixture.run("submit sh first", SOON).ended_with(0);
    fixture.run("submit --wait --after 1 sh second", SOON).ended_with(1);
    fixture.run("retry 1", SOON).ended_with(0);
    fixture.run("wait 3-4", SOON).ended_with(1);
    fixture.write("first", "true");
    fixture.write("second", "echo new");

    assert_eq!(fixture.run("retry 1", SOON).ended_with(0).stdout, "5-6\n");

    assert_eq!(fixture.run("wait 5-6", SOON).ended_with(0).stdout, "new\n");
    assert_eq!(fixture.run("retry", SOON).ended_with(0).stdout, "");
}

#[test]
fn retry_separates_corrections_from_failed_output_in_one_directory() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    std::fs::create_dir(fixture.work().join("run")).unwrap();
    fixture.write("run/log", "start\n");
    fixture.write("run/script", "echo step >> run/log; exit 1");
    fixture.run("submit --wait --input run --output run sh run/script", SOON).ended_with(1);
    fixture.write("run/script", "echo step >> run/log");

    fixture.run("retry", SOON).ended_with(0);

    fixture.run("wait last", SOON).ended_with(0);
    // The retry got the corrected script but the original log, so `step` appears only once.
    assert_eq!(fixture.read("run/log"), "start\nstep\n");
}
