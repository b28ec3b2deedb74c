//! Masters that are restored from an older copy, and projects that are created again (M11, M12).

use std::fs;
use std::process::Command;

use rustix::process::Signal;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running};
use crate::wait::{LONG, SOON, until_true};

#[test]
fn each_take_over_from_one_copy_runs_its_own_tasks() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    back_up(&fixture, &mut master);
    let mut foreman = Daemon::foreman(&fixture, "campus", &[master.address()]);
    let _worker = Daemon::worker(&fixture, "w", &foreman.address(), 2);
    let mut numbers = Vec::new();
    for round in 1..=2 {
        let began = fixture.path(&format!("began-{round}"));
        let script = format!(
            "touch {0}; while test -e {0}; do sleep 0.1; done; echo $WORD",
            began.display()
        );
        numbers.push(submit(&fixture, &format!("--env WORD=old '{script}'")));
        until_true("the task runs", LONG, || began.exists());
        // The site comes back with the old task when the new one is queued.
        foreman.signal(Signal::STOP);
        master = restore(&fixture, master, "--take-over");
        fs::remove_file(&began).expect("the task ends");
        numbers.push(submit(
            &fixture,
            &format!("--env WORD=new{round} 'echo $WORD'"),
        ));
        foreman.signal(Signal::CONT);
        let waited = fixture.run("wait --project p last", LONG).ended_with(0);
        assert_eq!(waited.stdout, format!("new{round}\n"));
    }
    for lost in &numbers[..3] {
        assert!(lost.parse::<i32>().is_ok());
        assert_lost(&fixture, &format!("wait --project p {lost}"));
    }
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
        assert!(
            all.stdout == "kept\n" && all.stderr.contains("lost tasks 2-3"),
            "{all:?}"
        );
        for command in [
            "wait last",
            "wait 1-3",
            "wait 4",
            "logs 2",
            "retry last",
            "cancel last",
        ] {
            assert_lost(&fixture, &format!("{command} --project p"));
        }
        assert_lost(&fixture, "submit --project p --after last true");
        assert!(
            fixture
                .run("wait @echo", SOON)
                .ended_with(1)
                .stderr
                .contains("lost tasks 2-3")
        );
        fixture
            .run("wait --project p --discard last", SOON)
            .ended_with(0);
        submit(&fixture, "--after all echo new");
        assert_eq!(
            fixture
                .run("wait --project p all", LONG)
                .ended_with(0)
                .stdout,
            "new\n"
        );
    }
}

#[test]
fn a_project_that_is_created_again_gives_no_result_for_a_former_task() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let submitted = || fixture.status("--project p")["tasks"]["submitted"].clone();
    submit(&fixture, "echo old");
    let waiting = Running::start(fixture.muster("run --on p --joblog log echo old"));
    until_true("the run has noted its task", SOON, || {
        let noted = fs::read_dir(fixture.path("state/job-logs"));
        noted.is_ok_and(|mut files| files.next().is_some())
    });
    master.kill();
    fs::remove_dir_all(master.state_dir().join("journal")).expect("the project is deleted");
    fs::remove_file(master.state_dir().join("events.jsonl")).expect("the project is deleted");
    master.start();
    let mut elsewhere = fixture.muster(format!("submit --master {address} echo ::: new old"));
    elsewhere.env("MUSTER_STATE", fixture.path("other-computer"));
    Running::start(elsewhere).finish(SOON).ended_with(0);
    let _worker = Daemon::worker(&fixture, "w", &address, 1);
    let ran = waiting.finish(LONG).ended_with(1);
    assert!(
        ran.stdout.is_empty() && ran.stderr.contains("MU0319"),
        "{ran:?}"
    );
    assert_lost(&fixture, "wait --project p last");
    assert_lost(&fixture, "wait --project p 1");
    assert_lost(&fixture, &format!("wait --master {address} 1"));
    assert_lost(&fixture, "cancel --project p 1");
    fixture
        .run("run --on p --joblog log --resume echo old", LONG)
        .ended_with(0);
    assert_eq!(
        submitted(),
        3,
        "task 2 has the same command, and is not that of the run"
    );
}

/// Submits tasks, and returns their numbers.
fn submit(fixture: &Fixture, line: &str) -> String {
    let submitted = fixture.run(format!("submit --project p {line}"), SOON);
    submitted.ended_with(0).stdout.trim().to_owned()
}

fn assert_lost(fixture: &Fixture, line: &str) {
    let ran = fixture.run(line, SOON).ended_with(1);
    assert!(
        ran.stdout.is_empty() && ran.stderr.contains("MU0319"),
        "{line}: {ran:?}"
    );
}

fn back_up(fixture: &Fixture, master: &mut Daemon<'_>) {
    assert!(master.leave().success());
    let copied = Command::new("cp")
        .arg("-a")
        .args([master.state_dir(), fixture.path("backup")])
        .status();
    assert!(copied.expect("cp runs").success());
    master.start();
}

/// Replaces a master by one that starts from the backup, at the same address.
fn restore<'a>(fixture: &'a Fixture, mut master: Daemon<'a>, option: &str) -> Daemon<'a> {
    master.kill();
    fs::remove_dir_all(master.state_dir()).expect("the state is deleted");
    let copied = Command::new("cp")
        .arg("-a")
        .args([fixture.path("backup"), master.state_dir()])
        .status();
    assert!(copied.expect("cp runs").success());
    Daemon::listening(fixture, "master-p", format!("master --project p {option}"))
}
