//! Tests masters that lose tasks, because they are restored from an older copy or their project is
//! recreated. A task number must never be mistaken for a different task (guarantee M11), and a lost
//! task must never count as a success (guarantee M12). MU0319 is the error code for a lost task.
//!
//! An interrupted workflow leaves tasks at the master. When the workflow is started again, it
//! normally *adopts* those tasks instead of submitting them a second time.

use std::fs;
use std::process::Command;

use rustix::process::Signal;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, Running};
use crate::wait::{LONG, SOON, until_true};

#[test]
fn repeated_restores_never_return_an_old_tasks_result() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    back_up(&fixture, &mut master);
    let mut foreman = Daemon::foreman(&fixture, "campus", &[master.address()]);
    let _worker = Daemon::worker(&fixture, "w", &foreman.address(), 2);
    let mut task_numbers = Vec::new();
    for round in 1..=2 {
        let started_marker = fixture.path(&format!("began-{round}"));
        let script = format!(
            "touch {0}; while test -e {0}; do sleep 0.1; done; echo $WORD",
            started_marker.display()
        );
        task_numbers.push(submit(&fixture, &format!("--env WORD=old '{script}'")));
        until_true("the task runs", LONG, || started_marker.exists());
        // Pause the site, so that it reports the old task only after the new task is queued.
        foreman.signal(Signal::STOP);
        master = restore(&fixture, master, "--take-over");
        fs::remove_file(&started_marker).expect("the task ends");
        task_numbers.push(submit(&fixture, &format!("--env WORD=new{round} 'echo $WORD'")));
        foreman.signal(Signal::CONT);
        let waited = fixture.run("wait --project p last", LONG).ended_with(0);
        assert_eq!(waited.stdout, format!("new{round}\n"));
    }
    // Of the four tasks, only the one submitted after the second restore still exists.
    for lost in &task_numbers[..3] {
        // The numbers still fit in an `i32` after the restores.
        assert!(lost.parse::<i32>().is_ok());
        assert_lost(&fixture, &format!("wait --project p {lost}"));
    }
}

#[test]
fn m10_a_wait_across_a_restore_downloads_the_results_that_later_tasks_have_read() {
    for selector in ["1-3", ".", "all"] {
        let fixture = Fixture::new();
        let mut master = Daemon::master(&fixture, "p");
        let gate = fixture.path("gate");
        let held = format!("until test -e {}; do sleep 0.05; done", gate.display());
        submit(&fixture, "--sandbox --output a 'echo $SRANDOM > a'");
        submit(&fixture, "--sandbox --after 1 --output b cp a b");
        submit(&fixture, &format!("--sandbox --after 1 --output c '{held}; cp a c'"));
        back_up(&fixture, &mut master);
        let mut worker = Daemon::worker(&fixture, "w", &master.address(), 2);
        let wait = Running::start(fixture.muster(format!("wait --project p {selector}")));
        let read = |name: &str| fs::read_to_string(fixture.work().join(name)).ok();
        until_true("two results are delivered", LONG, || {
            let status = fixture.run("status --project p --json", SOON).ended_with(0).json();
            status["tasks"]["delivered"] == 2
        });
        let first = read("a");
        worker.kill();

        let mut master = restore(&fixture, master, "--take-over");
        fs::write(&gate, "").expect("the gate opens");
        let _worker = Daemon::worker(&fixture, "fresh", &master.address(), 2);
        wait.finish(LONG).ended_with(0);

        assert_ne!(read("a"), first, "{selector}");
        assert_eq!([read("b"), read("c")], [read("a"), read("a")], "{selector}");
        assert_eq!(read("a.t1"), None, "{selector}");
    }
}

#[test]
fn m10_a_workflow_across_a_restore_does_not_mix_results() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let gate = fixture.path("gate");
    let held = format!("until test -e {}; do sleep 0.05; done", gate.display());
    let random = "od -N8 /dev/urandom";
    let rules = format!("a:\n\t{random} > a\nb: a\n\t{random} > b\nc: b\n\t{held}; cp b c\n");
    fixture.write("Makeflow", &rules);
    let workflow = Running::start(fixture.muster("makeflow --on p -r 2"));
    let await_tasks = |state: &str, count: u64| {
        until_true(state, LONG, || {
            fixture.run("status --project p --json", SOON).ended_with(0).json()["tasks"][state]
                == count
        });
    };
    await_tasks("submitted", 3);
    back_up(&fixture, &mut master);
    let mut worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    await_tasks("delivered", 2);
    worker.kill();

    let mut master = restore(&fixture, master, "--take-over");
    fs::write(&gate, "").expect("the gate opens");
    let _worker = Daemon::worker(&fixture, "fresh", &master.address(), 1);
    let stopped = workflow.finish(LONG).ended_with(1);
    assert!(stopped.stderr.contains("after a restore"), "{}", stopped.stderr);

    fixture.run("makeflow --on p -r 2", LONG).ended_with(0);
    let read = |name: &str| fs::read_to_string(fixture.work().join(name)).expect("a result");
    assert_eq!(read("c"), read("b"));
}

#[test]
fn commands_report_the_tasks_that_a_restore_has_lost() {
    for option in ["--take-over", ""] {
        let fixture = Fixture::new();
        let mut master = Daemon::master(&fixture, "p");
        submit(&fixture, "echo kept");
        back_up(&fixture, &mut master);
        submit(&fixture, "echo ::: a b");
        let mut master = restore(&fixture, master, option);
        let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
        let all = fixture.run("wait --project p all", LONG).ended_with(1);
        assert!(all.stdout == "kept\n" && all.stderr.contains("lost tasks 2-3"), "{all:?}");
        for command in ["wait last", "wait 1-3", "wait 4", "logs 2", "retry last", "cancel last"] {
            assert_lost(&fixture, &format!("{command} --project p"));
        }
        assert_lost(&fixture, "submit --project p --after last true");
        assert!(fixture.run("wait @echo", SOON).ended_with(1).stderr.contains("lost tasks 2-3"));
        // Once the lost tasks are discarded, `all` no longer includes them.
        fixture.run("wait --project p --discard last", SOON).ended_with(0);
        submit(&fixture, "--after all echo new");
        assert_eq!(fixture.run("wait --project p all", LONG).ended_with(0).stdout, "new\n");
    }
}

#[test]
fn recreated_project_reports_former_tasks_as_lost() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let submitted = || fixture.status("--project p")["tasks"]["submitted"].clone();
    submit(&fixture, "echo old");
    let waiting = Running::start(fixture.muster("run --on p --joblog log echo old"));
    until_true("the run has submitted its task", SOON, || submitted() == 2);
    // Make sure that the master has acknowledged the run's task, which `muster run` would otherwise
    // resubmit after the kill. Submits are acknowledged in order, so one more submit is enough.
    submit(&fixture, "echo later");
    master.kill();
    fs::remove_dir_all(master.state_dir().join("journal")).expect("the project is deleted");
    fs::remove_file(master.state_dir().join("events.jsonl")).expect("the project is deleted");
    master.start();
    // The new project reuses the numbers 1 and 2. Its task 2 even has the same command as the run.
    run_on_other_computer(&fixture, &format!("submit --master {address} echo ::: new old"));
    let _worker = Daemon::worker(&fixture, "w", &address, 1);
    let result = waiting.finish(LONG).ended_with(1);
    assert!(result.stdout.is_empty() && result.stderr.contains("MU0319"), "{result:?}");
    assert_lost(&fixture, "wait --project p last");
    assert_lost(&fixture, "wait --project p 1");
    assert_lost(&fixture, &format!("wait --master {address} 1"));
    assert_lost(&fixture, "cancel --project p 1");
    fixture.run("run --on p --joblog log --resume echo old", LONG).ended_with(0);
    assert_eq!(submitted(), 3, "the resume does not adopt the unrelated task 2");
}

#[test]
fn a_workflow_adopts_no_task_whose_input_has_changed() {
    for is_restored in [false, true] {
        let fixture = Fixture::new();
        let mut master = Daemon::master(&fixture, "p");
        fixture.write("Makeflow", "b: a\n\tcat a > b\nc: b\n\tcat b > c\n");
        fixture.write("a", "old");
        interrupt_workflow(&fixture, 2);
        if is_restored {
            back_up(&fixture, &mut master);
            let _worker = Daemon::worker(&fixture, "first", &master.address(), 1);
            fixture.run("makeflow --on p", LONG).ended_with(0);
        }
        fixture.write("a", "new");
        if is_restored {
            // Delete the output to force a rerun, because an input edited within 10 ms of the
            // rule's end counts as unchanged.
            fs::remove_file(fixture.work().join("b")).expect("the output exists");
            master = restore(&fixture, master, "--take-over");
        }
        let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
        fixture.run("makeflow --on p", LONG).ended_with(0);
        assert_eq!(fixture.read("c"), "new");
        // Both rules were submitted twice, and all four tasks have an outcome (`accounted`).
        let tasks = &fixture.status("--project p")["tasks"];
        assert!(tasks["submitted"] == 4 && tasks["accounted"] == 4, "{tasks}");
    }
}

#[test]
fn a_workflow_cancels_the_tasks_from_before_a_clean() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    fixture.write("Makeflow", "b: a\n\tcat a > b\n");
    fixture.write("a", "old");
    interrupt_workflow(&fixture, 1);
    fixture.run("makeflow --clean", SOON).ended_with(0);
    fixture.write("a", "new");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    fixture.run("makeflow --on p", LONG).ended_with(0);
    fixture.run("wait --project p all", LONG);
    assert_eq!(fixture.read("b"), "new");
    fixture.run("makeflow --clean", SOON).ended_with(0);
    assert!(!fixture.work().join("Makeflow.makeflowlog").exists());
}

#[test]
fn workflow_adopts_no_task_whose_predecessor_was_rerun() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let rules = |word| format!("b:\n\techo {word} > b\nc: b\n\tcat b > c\n");
    fixture.write("Makeflow", rules("old"));
    interrupt_workflow(&fixture, 2);
    fixture.write("Makeflow", rules("new"));
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    fixture.run("makeflow --on p", LONG).ended_with(0);
    assert_eq!(fixture.read("c"), "new\n");
}

#[test]
fn slurm_commands_report_a_lost_job() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    back_up(&fixture, &mut master);
    fixture.run("__slurm sbatch --wrap true", SOON).ended_with(0);
    let _master = restore(&fixture, master, "--take-over");
    let all = fixture.run("wait all", SOON).ended_with(1);
    assert!(all.stderr.contains("lost task 1"), "{all:?}");
    for line in ["sacct -j 1", "squeue -j 1", "sbatch -d afterok:1 --wrap true"] {
        let result = fixture.run(format!("__slurm {line}"), SOON).ended_with(1);
        assert!(result.stderr.contains("task 1 is lost"), "{line}: {result:?}");
    }
}

#[test]
fn former_tasks_of_a_project_are_reported_after_a_new_submit() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    submit(&fixture, "echo ::: a b");
    fixture.run("__slurm sbatch --wrap true", SOON).ended_with(0);
    master.kill();
    fs::remove_dir_all(master.state_dir().join("journal")).expect("the project is deleted");
    fs::remove_file(master.state_dir().join("events.jsonl")).expect("the project is deleted");
    master.start();
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    submit(&fixture, "echo new");
    run_on_other_computer(&fixture, &format!("submit --master {} echo ::: c d", master.address()));
    // On this computer, 3 still means the former `sbatch` job, not the new project's task 3.
    assert_lost(&fixture, "wait --project p 3");
    let all = fixture.run("wait --project p all", LONG).ended_with(0);
    assert!(all.stderr.contains("tasks 1-2 of the former"), "{all:?}");
}

#[test]
fn a_range_that_spans_a_restore_gives_a_warning_on_another_computer() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    submit(&fixture, "true");
    back_up(&fixture, &mut master);
    let mut master = restore(&fixture, master, "");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    let last = submit(&fixture, "true");
    let result =
        run_on_other_computer(&fixture, &format!("wait --master {} 1-{last}", master.address()));
    assert!(result.stderr.contains("copy that ends with task 1;"), "{result:?}");
}

/// Runs a command with a separate state directory, as if on another computer. It must succeed.
fn run_on_other_computer(fixture: &Fixture, line: &str) -> RunResult {
    let mut command = fixture.muster(line);
    command.env("MUSTER_STATE", fixture.path("other-computer"));
    Running::start(command).finish(LONG).ended_with(0)
}

/// Starts the workflow, and kills it once its log lists `tasks` submitted tasks.
fn interrupt_workflow(fixture: &Fixture, tasks: usize) {
    let _running = Running::start(fixture.muster("makeflow --on p"));
    until_true("the tasks are in the log", SOON, || {
        let log = fs::read_to_string(fixture.work().join("Makeflow.makeflowlog"));
        log.is_ok_and(|log| log.matches("# TASK").count() == tasks)
    });
}

/// Submits tasks, and returns their numbers.
fn submit(fixture: &Fixture, line: &str) -> String {
    let submitted = fixture.run(format!("submit --project p {line}"), SOON);
    submitted.ended_with(0).stdout.trim().to_owned()
}

fn assert_lost(fixture: &Fixture, line: &str) {
    let result = fixture.run(line, SOON).ended_with(1);
    assert!(result.stdout.is_empty() && result.stderr.contains("MU0319"), "{line}: {result:?}");
}

fn back_up(fixture: &Fixture, master: &mut Daemon<'_>) {
    assert!(master.stop().success());
    let copied =
        Command::new("cp").arg("-a").args([master.state_dir(), fixture.path("backup")]).status();
    assert!(copied.expect("cp runs").success());
    master.start();
}

/// Replaces the master's state with the backup, and restarts it at the same address.
fn restore<'a>(fixture: &'a Fixture, mut master: Daemon<'a>, option: &str) -> Daemon<'a> {
    master.kill();
    fs::remove_dir_all(master.state_dir()).expect("the state is deleted");
    let copied =
        Command::new("cp").arg("-a").args([fixture.path("backup"), master.state_dir()]).status();
    assert!(copied.expect("cp runs").success());
    Daemon::listening(fixture, "master-p", format!("master --project p {option}"))
}
