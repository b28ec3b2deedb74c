//! Tests workers: the environment, inputs and limits that they give tasks, how tasks are matched to
//! them, and how they shut down.

use std::fs;
use std::process::Command;

use rustix::process::Signal;

use muster_host::clock::Clock;
use muster_proto::Span;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running, sh};
use crate::wait::{LONG, SOON, until_true};

#[test]
fn a_task_sees_the_workers_environment_without_secrets_of_muster() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    // The value `swordfish` marks the variables that a task must not see.
    let variables = [
        ("SLURM_JOB_ID", "17"),
        ("MUSTER_FAKE_TOKEN", "swordfish"),
        ("PMI_RANK", "swordfish"),
        ("PMIX_RANK", "swordfish"),
        ("SLURM_STEP_ID", "swordfish"),
    ];
    let _worker = Daemon::worker_with(&fixture, "w1", &master.address(), 2, &variables);
    let script = "env; cat /proc/self/cmdline /proc/$PPID/environ 2>/dev/null | tr '\\0' '\\n'; ls /proc/self/fd";
    let line =
        format!("submit --project p --wait --json --cores 2 --env 'GIVEN=it is' -- {}", sh(script));
    let result = fixture.run(line, SOON).ended_with(0);
    let outcome = result.last_json();
    let output = outcome["stdout"].as_str().expect("text");
    for hidden in ["swordfish", "MUSTER_KEYS", "MUSTER_STATE"] {
        assert!(!output.contains(hidden), "{hidden} is not for tasks: {output}");
    }
    for expected in [
        "MUSTER_TASK_ID=1",
        "MUSTER_ATTEMPT=1.",
        "MUSTER_CORES=2",
        "CORES=2",
        "OMP_NUM_THREADS=2",
        "GIVEN=it is",
        "MUSTER_SANDBOX=/",
        "WORK_QUEUE_SANDBOX=/",
        "MUSTER_SITE=home",
        "SLURM_JOB_ID=17",
    ] {
        assert!(
            output.lines().any(|line| line.starts_with(expected)),
            "{expected} is missing: {output}"
        );
    }
    // Expect four descriptors: the three standard streams, and the directory that `ls` reads.
    let descriptors = output.lines().filter(|line| line.parse::<u32>().is_ok()).count();
    assert_eq!(descriptors, 4, "nothing else is open: {output}");
}

#[test]
fn terminal_and_batch_signals_stop_a_worker_gracefully() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    for signal in [Signal::HUP, Signal::USR1, Signal::USR2, Signal::XCPU] {
        let result = fixture.run("submit --project p --wait -- true", SOON);
        result.ended_with(0);
        let status = worker.stop_with(signal);
        assert!(status.success(), "{signal:?}: {status}");
        worker.start();
    }
}

#[test]
fn a_task_that_changes_its_input_does_not_affect_the_next() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    fixture.write("shared.txt", "original\n");
    let submit = |script: &str| {
        let result = fixture.run(
            format!(
                "submit --project p --wait --json --input shared.txt --output-dir out -- {}",
                sh(script)
            ),
            SOON,
        );
        result.last_json()["stdout"].as_str().expect("text").to_owned()
    };
    assert_eq!(submit("cat shared.txt"), "original\n");
    // The attempt to change the input may fail; the next task must see the original.
    let changes = [
        "echo damaged >> shared.txt; true",
        "chmod 666 shared.txt; echo damaged > shared.txt; true",
        "f=$(readlink -f shared.txt); chmod 666 \"$f\"; echo damaged >> \"$f\"; true",
        "dd if=/dev/zero of=shared.txt bs=1 count=4 conv=notrunc; truncate -s 0 shared.txt; true",
        "cp -p shared.txt k; printf X | dd of=shared.txt bs=1 conv=notrunc; touch -r k shared.txt; true",
    ];
    let output = changes.map(|change| {
        submit(change);
        (change, submit("cat shared.txt"))
    });
    assert_eq!(output, changes.map(|change| (change, "original\n".to_owned())));
    assert_eq!(fixture.read("shared.txt"), "original\n", "the user's own file is unchanged");
}

#[test]
fn tasks_that_run_together_have_gpus_of_their_own() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let job_variables = [("CUDA_VISIBLE_DEVICES", "4,GPU-7")];
    let _worker = Daemon::worker_with(&fixture, "w1", &master.address(), 2, &job_variables);
    // Each task waits for the other task's file, so that both run at the same time.
    let barrier_dir = fixture.work().display().to_string();
    let script = format!(
        "touch {barrier_dir}/{{}}; until [ -e {barrier_dir}/1 ] && [ -e {barrier_dir}/2 ]; do sleep 0.01; done; echo $CUDA_VISIBLE_DEVICES"
    );
    let line = format!("submit --project p --wait --gpus 1 --array 1-2 -- {}", sh(&script));
    let result = fixture.run(line, SOON).ended_with(0);
    let mut output: Vec<&str> = result
        .stdout
        .lines()
        // Skip the line with the task ids.
        .skip(1)
        .collect();
    output.sort_unstable();
    assert_eq!(output, ["4", "GPU-7"], "{result:?}");
}

/// The task sleeps for the worker's whole time limit, but starts later than the worker. The task
/// can therefore only finish if the worker exceeds its limit.
#[test]
fn a_worker_leaves_within_its_time_limit() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let log = fixture.path("task.log");
    let script = format!("exec >> {}; echo started; sleep 20; echo finished", log.display());
    let submit = format!("submit --project p -- {}", sh(&script));
    fixture.run(submit, SOON).ended_with(0);
    let clock = Clock::start();
    let started = clock.now();

    let line = format!("worker {} --time-limit 20s", master.address());
    fixture.run(line, SOON).ended_with(0);

    assert_eq!(fs::read_to_string(log).unwrap(), "started\n");
    // With a short time limit, the worker reserves the last tenth (2 s) for shutting down.
    assert!(clock.now() >= started + Span::secs(18), "the worker exited too early");
}

#[test]
fn executable_named_work_queue_worker_runs_a_worker() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let copy = fixture.path("work_queue_worker");
    fs::copy(Fixture::binary(), &copy).expect("the executable is copied");
    // Use the argument syntax of Work Queue's worker, which takes `HOST PORT`.
    let line = format!("-t 24h --wall-time 1h {}", address.replace(':', " "));
    let template = fixture.muster(line);
    let mut command = Command::new(copy);
    command.args(template.get_args()).current_dir(fixture.work());
    command.envs(template.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let _worker = Running::start(command);
    let result = fixture.run("submit --project p --wait -- echo here", SOON);
    assert!(result.ended_with(0).stdout.contains("here"));
}

/// A task that exceeds its memory limit is killed without affecting other tasks (guarantee W3).
#[test]
fn memory_limit_kills_only_the_offending_task() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let _worker = Daemon::worker(&fixture, "w", &address, 4);
    let line = format!("run --master {address} --quiet -- {} ::: a b c", sh("sleep 2; echo {}"));
    let neighbours = Running::start(fixture.muster(line));
    // `tail` holds 300 MB in memory. The task is killed at 50 MiB, and its retry at 100 MiB.
    let memory_hog = "head -c 300000000 /dev/zero | tail -c 300000000 | (read x; sleep 2000)";
    let line = format!("run --master {address} --memory 50M -- {}", sh(memory_hog));
    let ended = fixture.run(line, LONG);
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert!(ended.stderr.contains("100 MiB"), "{ended:?}");
    let failed = fixture.run(format!("status --master {address} --tasks failed --json"), SOON);
    assert_eq!(failed.json()["attempts"], 2, "the second attempt had twice the memory");
    let others = neighbours.finish(LONG).ended_with(0);
    assert_eq!(others.stdout.lines().count(), 3);
}

#[test]
fn the_status_says_why_a_task_fits_no_worker() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let _worker = Daemon::worker(&fixture, "small", &address, 2);
    let submit = format!("submit --master {address} --cores 64 -- echo {{}} ::: 1 2");
    fixture.run(submit, SOON).ended_with(0);
    let status = |options: &str| fixture.run(format!("status --master {address} {options}"), SOON);

    let reason = "no worker is large enough: the task asks for cores=64";
    until_true("the reason is shown", SOON, || {
        let line = format!("wait   2 tasks such as t1: {reason}");
        status("").stdout.contains(&line)
    });

    assert_eq!(status("--tasks").stdout.matches(reason).count(), 2);
    assert_eq!(status("--json").json_lines()[0]["queues"][0]["kind"], "nothing_fits");
    assert_eq!(status("--tasks 2 --json").json_lines()[0]["wait"]["kind"], "nothing_fits");
    // `muster wait` prints the reason only once for both tasks.
    let waited = fixture.run(format!("wait --master {address} --timeout 12s 1-2"), LONG);
    assert_eq!(waited.stderr.matches(reason).count(), 1, "{waited:?}");
}

#[test]
fn tasks_wait_for_a_worker_with_their_features() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let mut foreman = Daemon::foreman(&fixture, "campus", std::slice::from_ref(&address));
    let _plain = Daemon::worker(&fixture, "plain", &foreman.address(), 2);
    let line = format!("run --master {address} --json --feature matlab -- echo {{}} ::: 1 2 3 4");
    let run = Running::start(fixture.muster(line));
    let explain = || { fixture.run(format!("explain --master {address} 4"), SOON) }.stdout;
    let missing = "has all features that the task needs: matlab";
    until_true("the reason is known", SOON, || explain().contains(missing));
    let line = format!("worker {} --name licensed --feature matlab", foreman.address());
    let _licensed = Running::start(fixture.muster(line));
    let result = run.finish(LONG).ended_with(0);
    let by_licensed = result.stdout.matches("\"worker\":\"licensed\"").count();
    assert_eq!(by_licensed, 4, "{result:?}");
}

/// The first run of task 11 hangs, and its speculative copy on the other worker finishes at once.
#[test]
fn a_slow_task_runs_a_second_time_elsewhere() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let _workers = ["a", "b"].map(|name| Daemon::worker(&fixture, name, &address, 1));
    let first_run_marker = fixture.path("once");
    let script =
        format!("test {{}} = 11 && mkdir {} && sleep 2000; echo {{}}", first_run_marker.display());
    let line = format!(
        "run --master {address} --speculate -- {} ::: 1 2 3 4 5 6 7 8 9 10 11",
        sh(&script)
    );
    let result = fixture.run(line, SOON).ended_with(0);
    assert!(result.stdout.lines().any(|line| line == "11"), "{result:?}");
    let done = fixture.run(format!("status --master {address} --tasks done --json"), SOON);
    let slow = done.json_lines().into_iter().find(|task| task["task"] == 11);
    // Expect one attempt, because a speculative copy is part of the original attempt.
    assert_eq!(slow.expect("task 11 is done")["attempts"], 1);
    assert!(first_run_marker.exists(), "the slow run has started");
}
