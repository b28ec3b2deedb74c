//! Tests that interrupted tasks resume from their checkpoints.
//!
//! With `--checkpoint`, Muster takes a snapshot of a task's files when the program exits with
//! status 85 or is stopped with SIGTERM. The next attempt starts from that snapshot.
//!
//! Several tests cancel a task, after which `muster wait` exits with status 5.

use rustix::process::{Pid, Signal, kill_process};

use crate::daemon::Daemon;
use crate::fixture::{Fixture, sh};
use crate::wait::{SOON, until_true};

/// Counts to four in the file `state`, and appends each number to `log`. Exits with status 85 after
/// each number except the last.
const COUNT_TO_FOUR: &str = "n=$(cat state 2>/dev/null || echo 0); n=$((n + 1)); echo $n > state; echo $n >> log; [ $n -ge 4 ] || exit 85";

#[test]
fn exit_status_85_restarts_the_task_with_its_files() {
    let fixture = Fixture::new();
    let line = format!("run --quiet --checkpoint state --output log -- {}", sh(COUNT_TO_FOUR));
    fixture.run(line, SOON).ended_with(0);
    assert_eq!(fixture.read("log"), "1\n2\n3\n4\n");
    assert!(!fixture.work().join("state").exists(), "the checkpoint file is not downloaded");
}

#[test]
fn task_resumes_on_another_worker_after_shutdown() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let mut first_worker = Daemon::worker(&fixture, "w1", &address, 1);
    let started = fixture.work().join("started");
    let script = format!(
        "if [ -e step.chk ]; then echo resumed at $(cat step.chk); exit 0; fi; \
         trap 'echo 7 > step.chk; exit 1' TERM; touch {}; while :; do sleep 0.05; done",
        started.display()
    );
    let line = format!("submit --project p --checkpoint '*.chk' -- {}", sh(&script));
    fixture.run(line, SOON).ended_with(0);
    until_true("the task runs", SOON, || started.exists());
    assert!(first_worker.stop().success());
    let _second = Daemon::worker(&fixture, "w2", &address, 1);
    let ended = fixture.run("wait --project p last", SOON).ended_with(0);
    assert!(ended.stdout.contains("resumed at 7"), "{ended:?}");
    let history = fixture.run("explain --project p 1", SOON).stdout;
    assert!(history.contains("was interrupted"), "{history}");
}

/// A script prefix that sets `n` to the number of this attempt, and saves it in `state`.
const COUNT_ATTEMPTS: &str = "n=$(($(cat state 2>/dev/null || echo 0) + 1)); echo $n > state";

#[test]
fn outputs_and_streams_survive_interruptions() {
    let fixture = Fixture::new();
    let script = format!(
        "{COUNT_ATTEMPTS}; echo $n > part$n; echo $n >> good; mkdir -p many/empty; for i in $(seq 150); do echo $n > many/$n.$i; done; \
         seq $((n * 1000)) $((n * 1000 + 999)); echo e$n >&2; [ $n = 3 ] || exit 85"
    );
    let line = format!(
        "run --quiet --checkpoint state --output 'part*' --output many/ --output-on-success good -- {}",
        sh(&script)
    );

    let result = fixture.run(line, SOON).ended_with(0);

    assert_eq!(result.stdout, (1000..4000).map(|n| n.to_string() + "\n").collect::<String>());
    assert!(result.stderr.contains("e1\ne2\ne3\n"), "{}", result.stderr);
    assert_eq!(
        ["part1", "part2", "part3", "good"].map(|name| fixture.read(name)),
        ["1\n", "2\n", "3\n", "1\n2\n3\n"]
    );
    assert_eq!(
        std::fs::read_dir(fixture.work().join("many")).unwrap().count(),
        // 150 files from each of the three attempts, and the directory `empty`.
        451
    );
    assert_eq!(fixture.read("many/1.150"), "1\n");
}

#[test]
fn checkpoint_overrides_inputs_and_keeps_deletions() {
    let fixture = Fixture::new();
    std::fs::create_dir_all(fixture.work().join("case/todo")).unwrap();
    (0..300).for_each(|n| fixture.write(&format!("case/f{n}"), ""));
    ["case/todo/a", "case/todo/b", "case/todo/c", "case/step"]
        .iter()
        .for_each(|name| fixture.write(name, ""));
    // Each attempt deletes one file from `todo` and appends its name to `step`. When `todo` is
    // empty, the task prints `step` and finishes.
    let script = "f=$(ls case/todo | head -n 1); [ -n \"$f\" ] || exec cat case/step; rm case/todo/$f; echo $f >> case/step; exit 85";
    let line = format!(
        "run --quiet --input case --checkpoint case/step --checkpoint case/todo -- {}",
        sh(script)
    );

    assert_eq!(fixture.run(line, SOON).ended_with(0).stdout, "a\nb\nc\n");
}

#[test]
fn snapshot_includes_a_renamed_input() {
    let fixture = Fixture::new();
    fixture.write("packed", "data\n");
    let script = format!(
        "set -e; [ -e state ] || mv packed unpacked; {COUNT_ATTEMPTS}; cat *packed; [ $n = 2 ] || exit 85"
    );
    let line = format!("run --quiet --input packed --checkpoint state -- {}", sh(&script));

    // Each attempt prints one line. If `packed` came back, the second attempt would print two.
    assert_eq!(fixture.run(line, SOON).ended_with(0).stdout, "data\ndata\n");
}

#[test]
fn unchanged_input_does_not_count_as_output_after_resume() {
    let fixture = Fixture::new();
    fixture.write("result", "yesterday\n");
    let script = format!("{COUNT_ATTEMPTS}; [ $n = 2 ] || exit 85");
    let line = format!("run --input result --checkpoint state --output result -- {}", sh(&script));

    let result = fixture.run(line, SOON).ended_with(1);

    assert!(result.stderr.contains("did not write its output result"), "{result:?}");
}

#[test]
fn code_85_without_a_new_checkpoint_fails_and_names_the_pattern() {
    let fixture = Fixture::new();
    let starts = fixture.work().join("starts");
    // Each start appends one byte to `starts`, and writes the same checkpoint again.
    let script = format!("echo >> {}; echo same > a.chk; exit 85", starts.display());

    let result =
        fixture.run(format!("run --checkpoint '*.chk' -- {}", sh(&script)), SOON).ended_with(1);

    assert!(result.stderr.contains("checkpoint *.chk"), "{result:?}");
    assert_eq!(
        fixture.read("starts").len(),
        7,
        "one start that saves, one that does not, and five retries"
    );
}

#[test]
fn a_save_that_needs_sigkill_leaves_the_previous_snapshot() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut first_worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    let marker = fixture.work().join("mark");
    let script = format!(
        // Attempt 1 saves normally. Attempt 2 corrupts `state` and ignores SIGTERM. Attempt 3 must
        // start from the snapshot of attempt 1, and therefore prints 2.
        "{COUNT_ATTEMPTS}; echo $n; [ $n = 1 ] && exit 85; [ -e {0} ] && exit; trap '' TERM; echo torn > state; touch {0}; sleep 2000",
        marker.display()
    );
    fixture
        .run(format!("submit --checkpoint state --grace 0.2 -- {}", sh(&script)), SOON)
        .ended_with(0);
    until_true("the task has half written its state", SOON, || marker.exists());

    assert!(first_worker.stop().success());
    let _second = Daemon::worker(&fixture, "w2", &master.address(), 1);

    assert_eq!(fixture.run("wait last", SOON).ended_with(0).stdout, "1\n2\n");
}

#[test]
fn worker_shutdown_waits_for_a_slow_save_in_a_child_process() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut first_worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    let marker = fixture.work().join("mark");
    let program = format!(
        "[ -e state ] && exec cat state; trap 'sleep 11; echo saved > state; exit' TERM; touch {}; while :; do sleep 0.05; done",
        marker.display()
    );
    fixture.write("program", program);
    fixture
        .run(
            format!(
                "submit --checkpoint state --grace 1m -- {}",
                // `; true` keeps the outer shell alive, so that the program is its child.
                sh("sh program; true")
            ),
            SOON,
        )
        .ended_with(0);
    until_true("the task runs", SOON, || marker.exists());

    assert!(first_worker.stop().success());
    let _second = Daemon::worker(&fixture, "w2", &master.address(), 1);

    assert_eq!(fixture.run("wait last", SOON).ended_with(0).stdout, "saved\n");
}

#[test]
fn task_resumes_if_sigterm_reaches_it_before_its_worker() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut first_worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    let script = format!(
        "[ -e state ] && exec echo second; trap 'echo > state; exit 0' TERM; echo first; sleep 1; echo $$ > {}; while :; do sleep 0.01; done",
        fixture.work().join("pid").display()
    );
    fixture.run(format!("submit --checkpoint state -- {}", sh(&script)), SOON).ended_with(0);
    let read = || std::fs::read_to_string(fixture.work().join("pid")).ok()?.trim().parse().ok();
    let pid = Pid::from_raw(crate::wait::until("the task runs", SOON, read)).unwrap();

    // The task saves its state and exits with status 0, which must not be taken for success.
    kill_process(pid, Signal::TERM).unwrap();
    until_true("the task has exited", SOON, || rustix::process::test_kill_process(pid).is_err());
    assert!(first_worker.stop().success());
    let _second = Daemon::worker(&fixture, "w2", &master.address(), 1);

    assert_eq!(fixture.run("wait last", SOON).ended_with(0).stdout, "first\nsecond\n");
}

#[test]
fn a_run_warns_if_the_end_of_a_job_has_killed_the_pipeline_of_an_in_place_task() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut first_worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    fixture.write(
        "program",
        "[ -e state ] && exit; trap '' PIPE; trap 'touch state; echo lost; exit' TERM; sleep 2; \
         cut -d' ' -f5 /proc/$$/stat > group; while :; do sleep 0.01; done",
    );
    let script = sh("trap : TERM; sh program | tee -a log");
    fixture.run(format!("submit --in-place --checkpoint state -- {script}"), SOON).ended_with(0);
    let read = || std::fs::read_to_string(fixture.work().join("group")).ok()?.trim().parse().ok();
    let group = Pid::from_raw(crate::wait::until("the task runs", SOON, read)).unwrap();

    rustix::process::kill_process_group(group, Signal::TERM).unwrap();
    until_true("the task has exited", SOON, || rustix::process::test_kill_process(group).is_err());
    assert!(first_worker.stop().success());
    let _second = Daemon::worker(&fixture, "w2", &master.address(), 1);

    let printed = fixture.run("wait last", SOON).ended_with(0).stderr;
    assert!(printed.contains("output may be missing for 1 task"), "{printed}");
}

/// A script that prints the number of its attempt and finishes in the third. Attempts 1 and 2
/// announce their start by creating `$MARKS/1` or `$MARKS/2`, run until SIGTERM, and then save
/// their state.
const SAVE_ON_SIGTERM: &str = "n=$(($(cat state 2>/dev/null || echo 0) + 1)); echo $n; [ $n = 3 ] && exit; \
    trap 'echo $n > state; exit 0' TERM; touch $MARKS/$n; while :; do sleep 0.01; done";

#[test]
fn periodic_checkpoint_survives_a_worker_crash() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "a", &[master.address()]);
    let mut worker = Daemon::worker(&fixture, "w1", &foreman.address(), 1);
    let work = fixture.work();
    let line = format!(
        "submit --checkpoint state --checkpoint-every 2 --env MARKS={} -- {}",
        work.display(),
        sh(SAVE_ON_SIGTERM)
    );
    fixture.run(line, SOON).ended_with(0);
    until_true("the second attempt runs", SOON, || work.join("2").exists());
    std::fs::remove_file(work.join("1")).unwrap();

    master.kill_and_start();
    worker.kill_and_start();

    assert_eq!(fixture.run("wait last", crate::wait::LONG).ended_with(0).stdout, "1\n2\n3\n");
    assert!(!work.join("1").exists(), "the first attempt is not repeated");
}

#[test]
fn a_time_limit_keeps_the_checkpoint_while_retries_are_left() {
    let fixture = Fixture::new();
    let run = |retries| {
        let options = format!(
            "--checkpoint state --time-limit 1 --retries {retries} --env MARKS={}",
            fixture.work().display()
        );
        fixture.run(format!("run --quiet {options} -- {}", sh(SAVE_ON_SIGTERM)), SOON)
    };

    // Attempts 1 and 2 run into the time limit, so the task needs two retries.
    assert_eq!(run(2).ended_with(0).stdout, "1\n2\n3\n");
    assert!(run(1).ended_with(1).stderr.contains("--time-limit"));
    assert_eq!(fixture.read("state"), "2\n", "the failed task returns its state");
}

#[test]
fn a_program_that_never_saves_ends_despite_periodic_stops() {
    let fixture = Fixture::new();
    let line = format!(
        "run --quiet --checkpoint state --checkpoint-every 0.2 -- {}",
        sh("echo a; sleep 1; echo b")
    );

    assert_eq!(fixture.run(line, SOON).ended_with(0).stdout, "a\nb\n");
}

#[test]
fn task_resumes_after_site_stop_but_not_after_cancel() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut upper = Daemon::foreman(&fixture, "a", &[master.address()]);
    let mut lower = Daemon::foreman(&fixture, "b", &[upper.address()]);
    let _below = Daemon::worker(&fixture, "w1", &lower.address(), 1);
    let work = fixture.work();
    let line = format!(
        "submit --checkpoint state --env MARKS={} -- {}",
        work.display(),
        sh(SAVE_ON_SIGTERM)
    );
    fixture.run(line, SOON).ended_with(0);
    until_true("the task runs", SOON, || work.join("1").exists());
    let _elsewhere = Daemon::worker(&fixture, "w2", &master.address(), 1);

    fixture
        .run(format!("site stop --now --state-dir {}", upper.state_dir().display()), SOON)
        .ended_with(0);
    until_true("the task resumes on w2", SOON, || work.join("2").exists());
    fixture.run("cancel last", SOON).ended_with(0);

    let ended = fixture.run("wait last", SOON).ended_with(5);
    assert_eq!(ended.stdout, "1\n2\n");
    assert!(ended.stderr.contains("was cancelled"), "{ended:?}");
}

#[test]
fn resumed_task_has_an_identical_directory() {
    // Lists the directory with link targets, modes and sizes, except for the checkpoint file `st`.
    let describe = "find . -name st -prune -o -type l -printf '%p %l\\n' -o -type f -printf '%p %m %n %s %b\\n' -o -printf '%p %m\\n' | sort";
    // Each case has Muster's options, and the commands that run before and after the checkpoint.
    // The inputs are `f` and `todo/`, and every case produces a result file `r`.
    for (options, before, after) in [
        (
            "--input todo --output r",
            "cat todo/a > r; rm todo/a; echo x > log",
            "cat todo/* log >> r",
        ),
        ("--input f --output r", "echo more >> f", "cat f > r"),
        ("--input f --output r", "gzip f", "gunzip f.gz; cat f > r"),
        ("--output a --output r", "echo 1 > a; ln a r", "echo 2 >> a"),
        ("--input f --output f --output r", "ln -s f r", "echo more >> f"),
        ("--output later --output r", "ln -s later r", "echo more > later"),
        ("--output r --output o", "truncate -s 20M o; echo x >> o", "touch r"),
        (
            "--output r --output d",
            "mkdir -p d/e; echo > d/e/x; ln -s /none d/l; chmod 750 d",
            "touch r",
        ),
        ("--output r --output 'o/*/s'", "mkdir -p o/1 o/2; touch o/1/s", "touch o/2/s r"),
    ] {
        // Run once without interruption (`true 85` does nothing), and once with a checkpoint.
        let listings = ["true 85", "exit 85"].map(|end| {
            let fixture = Fixture::new();
            std::fs::create_dir(fixture.work().join("todo")).unwrap();
            for name in ["f", "todo/a", "todo/b"] {
                fixture.write(name, format!("{name}\n"));
            }
            fixture.write(
                "s",
                format!(
                    "set -e; [ -e st ] || {{ {before}; touch st; {end}; }}; {after}; cat \
                     r; {describe}"
                ),
            );
            let line = format!("run --quiet --checkpoint st {options} -- sh s");
            fixture.run(line, SOON).ended_with(0).stdout
        });
        assert_eq!(listings[0], listings[1], "{before}");
    }
}

#[test]
fn stopping_worker_uploads_its_snapshot_to_a_restarted_master() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    let work = fixture.work();
    let line = format!(
        "submit --checkpoint state --grace 1m --env MARKS={} -- {}",
        work.display(),
        sh(SAVE_ON_SIGTERM)
    );
    fixture.run(line, SOON).ended_with(0);
    until_true("the task runs", SOON, || work.join("1").exists());

    master.kill();
    worker.signal(Signal::TERM);
    until_true("the worker shuts down", SOON, || worker.log().contains("shutting down"));
    master.start();

    assert!(worker.stop().success());
    // The user gets the snapshot although no worker is connected.
    fixture.run("cancel last", SOON).ended_with(0);
    assert_eq!(fixture.run("wait last", SOON).ended_with(5).stdout, "1\n");
    assert_eq!(fixture.read("state"), "1\n");
}

#[test]
fn cancel_returns_last_complete_checkpoint_and_logs_are_not_repeated() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let started_marker = fixture.work().join("up");
    let script = format!(
        "{COUNT_ATTEMPTS}; echo $n; [ $n = 3 ] || {{ sleep 0.5; exit 85; }}; trap '' TERM; touch {}; sleep 2000",
        started_marker.display()
    );
    fixture
        .run(format!("submit --checkpoint state --grace 1s -- {}", sh(&script)), SOON)
        .ended_with(0);
    let follower = crate::fixture::Running::start(fixture.muster("logs --follow 1"));
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    until_true("the third attempt runs", SOON, || started_marker.exists());

    fixture.run("cancel 1", SOON).ended_with(0);

    assert_eq!(follower.finish(SOON).ended_with(0).stdout, "1\n2\n3\n");
    fixture.run("wait 1", SOON).ended_with(5);
    // Attempt 3 ignored SIGTERM and was killed, so the checkpoint is that of attempt 2.
    assert_eq!(fixture.read("state"), "2\n");
}

#[test]
fn long_task_waits_for_a_worker_with_enough_time() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "a", &[master.address()]);
    let _short = Daemon::mute(
        &fixture,
        "worker-short",
        format!("worker {} --time-limit 10m", foreman.address()),
    );
    fixture.run("submit --wait true", SOON).ended_with(0);

    fixture.run("submit --time-limit 1h true", SOON).ended_with(0);

    until_true("the reason is named", SOON, || {
        fixture.run("explain 2", SOON).stdout.contains("their time")
    });
    let _long = Daemon::worker(&fixture, "w", &master.address(), 1);
    fixture.run("wait 2", SOON).ended_with(0);
}

#[test]
fn pipeline_loses_no_output_at_a_checkpoint() {
    let fixture = Fixture::new();
    fixture.write(
        "program",
        "n=$(cat state 2>/dev/null || echo 0); trap 'stop=1' TERM; while [ $n \
         -lt 6 ] && [ -z \"$stop\" ]; do sleep 0.4; n=$((n + 1)); echo $n > \
         state; echo $n; done",
    );
    let script = sh("mkfifo p; gzip -c < p >> log.gz & sh program | tee -a log > p; wait");

    fixture
        .run(
            format!(
                "run --quiet --input program --checkpoint state --checkpoint-every 1s \
                 --output log --output log.gz -- {script}"
            ),
            SOON,
        )
        .ended_with(0);

    assert_eq!(fixture.read("log"), "1\n2\n3\n4\n5\n6\n");
    assert_eq!(fixture.run("run --quiet -- zcat log.gz", SOON).stdout, fixture.read("log"));
}

#[test]
fn a_signal_to_all_processes_of_a_pipeline_leaves_the_previous_snapshot() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    let marker = fixture.work().join("mark");
    // The program's output is piped through `cat` into `log`. On SIGTERM, the first attempt saves
    // `state` and prints "line", which is lost because `cat` is killed too. Muster must discard
    // that `state`: only then does the second attempt print "line" again.
    //
    // The first attempt writes the targets for the signal to `marker`: the PID of its supervisor
    // (the task's parent process), and its own process group.
    let program = format!(
        "[ -e state ] && exit; [ -e {0} ] && exec echo line; touch {0}; trap '' PIPE; trap 'touch state; echo line; exit' TERM; \
         sleep 2; echo $1 -$(cut -d' ' -f5 /proc/$$/stat) > {0}; sleep 2000",
        marker.display()
    );
    fixture.write("program", program);
    let script = sh("sh program $PPID | cat >> log");
    let line = format!("submit --input program --checkpoint state --output log -- {script}");
    fixture.run(line, SOON).ended_with(0);

    // Imitate a batch system, which signals both the task's supervisor and its process group. The
    // test sends the signal, because the task is not allowed to.
    let processes = || std::fs::read_to_string(&marker).unwrap_or_default();
    until_true("the task has named its processes", SOON, || processes().ends_with('\n'));
    let mut kill = std::process::Command::new("sh");
    let killed = kill.args(["-c", &format!("kill -TERM {}", processes())]).status();
    assert!(killed.expect("a shell").success());
    fixture.run("wait all", SOON).ended_with(0);

    assert_eq!(fixture.read("log"), "line\n");
}

#[test]
fn the_targets_of_links_and_read_only_directories_are_in_the_snapshot() {
    let fixture = Fixture::new();
    // The checkpoint is a chain of links: `latest` -> `stepN` -> `saved/N`. Each attempt also
    // leaves a read-only directory `out/N`, and the first leaves an unreadable file.
    let script = "n=$(($(cat latest 2>/dev/null || echo 0) + 1)); mkdir -p saved; echo $n > saved/$n; \
                  ln -sfn saved/$n step$n; ln -sfn step$n latest; \
                  mkdir -p out/$n; echo $n > out/$n/x; chmod 555 out/$n; chmod 755 out/1/x; [ $n = 1 ] && chmod 0 out/1/x; [ $n = 3 ] || exit 85";

    fixture
        .run(format!("run --quiet --checkpoint latest --output out -- {}", sh(script)), SOON)
        .ended_with(0);

    assert_eq!([1, 2, 3].map(|n| fixture.read(&format!("out/{n}/x"))).concat(), "1\n2\n3\n");
}

#[test]
fn resumed_task_sums_its_run_times_and_counts_once() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "a", &[master.address()]);
    let _worker = Daemon::worker(&fixture, "w", &foreman.address(), 1);
    let script = format!("{COUNT_ATTEMPTS}; [ $n = 3 ] && exit; sleep 0.5; exit 85");

    let result =
        fixture.run(format!("submit --wait --json --checkpoint state -- {}", sh(&script)), SOON);

    assert!(result.ended_with(0).last_json()["seconds"].as_f64() >= Some(1.0));
    assert!(foreman.stop().success());
    let usage = fixture
        .run(format!("usage --by site --csv {}", foreman.state_dir().display()), SOON)
        .ended_with(0)
        .stdout;
    // Site `a` counts the three attempts as one task.
    assert!(usage.contains("\na,1,0,"), "{usage}");
}

#[test]
fn task_that_modifies_a_parent_directory_input_fails_instead_of_resuming() {
    let fixture = Fixture::new();
    std::fs::write(fixture.path("above"), "0\n").unwrap();
    let script = format!("{COUNT_ATTEMPTS}; echo $n >> ../above; [ $n = 3 ] || exit 85");

    let result = fixture
        .run(format!("run --quiet --checkpoint state --input ../above -- {}", sh(&script)), SOON);

    assert!(result.ended_with(1).stderr.contains("state"));
}
