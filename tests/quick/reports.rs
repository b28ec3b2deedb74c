//! Tests the web dashboard, metrics, reports and event log against real daemons.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use muster_testkit::require_program;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running, run_to_end, sh};
use crate::pages::{Pages, TOKEN, get};
use crate::wait::{LONG, SOON, until_true};

#[test]
fn the_pages_of_a_project_show_workers_that_leave_and_tasks_that_fail() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut worker = Daemon::worker(&fixture, "w1", &master.address(), 2);
    let script = sh("echo '<i>lost</i>' >&2; exit 3");
    fixture.run(format!("submit --wait --project p -- {script}"), LONG).ended_with(1);
    let pages = Pages::serve(fixture.muster("web --project p"));
    let address = pages.address.clone();
    until_true("the worker is listed", SOON, || get(&address, "/").contains("home/w1"));
    let metrics = get(&address, "/metrics");
    assert!(
        metrics.contains("muster_slots{project=\"p\",site=\"home\",name=\"w1\"} 2"),
        "{metrics}"
    );
    scrape_by_prometheus(&fixture, &address);
    let task = get(&address, "/task?id=1");
    assert!(task.contains("&lt;i&gt;lost&lt;/i&gt;") && task.contains("exit code 3"), "{task}");
    assert!(get(&address, "/tasks?state=failed").contains("/task?id=1"));
    // Search for `w1 <i>lost`, and then for `"><b>`, which the page must escape.
    assert!(get(&address, "/tasks?words=w1+%3Ci%3Elost").contains("/task?id=1"));
    let no_matches = get(&address, "/tasks?words=%22%3E%3Cb%3E");
    assert!(!no_matches.contains("/task?id=1") && !no_matches.contains("<b>"));
    worker.kill();
    until_true("the page shows that the worker is silent", SOON, || {
        get(&address, "/").contains("home/w1: no answer for ")
    });
    worker.start();
    until_true("the worker answers again", SOON, || !get(&address, "/").contains("no answer for "));
    worker.stop();
    until_true("the page shows no workers", SOON, || {
        get(&address, "/").contains("No worker or site is connected")
    });
}

#[test]
fn killed_masters_history_is_found_in_a_custom_state_dir() {
    let fixture = Fixture::new();
    // `Daemon` gives the master a non-default state directory.
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 2);
    fixture.run("submit --wait --project p -- true", LONG).ended_with(0);
    master.kill();
    let events = fixture.run("events p", SOON).ended_with(0).stdout;
    assert!(events.contains("slots_changed"), "{events}");
    let report = fixture.run("report p", SOON).ended_with(0).stdout;
    // `= assigned` labels the total in the report's table of attempts.
    assert!(report.contains("= assigned"), "{report}");
}

/// Checks that a real Prometheus can scrape the metrics. Skipped if Prometheus is not installed.
fn scrape_by_prometheus(fixture: &Fixture, address: &str) {
    if !require_program("scraping", "prometheus") {
        return;
    }
    let config = format!(
        "global: {{ scrape_interval: 1s }}\nscrape_configs:\n- job_name: muster\n  authorization: {{ credentials: {TOKEN} }}\n  static_configs: [{{ targets: ['{address}'] }}]\n"
    );
    fixture.write("prometheus.yml", config);
    let listen = muster_testkit::reserve_address();
    let mut prometheus = Command::new("prometheus");
    prometheus.arg(format!("--config.file={}", fixture.path("work/prometheus.yml").display()));
    prometheus.arg(format!("--storage.tsdb.path={}", fixture.path("prometheus").display()));
    prometheus.arg(format!("--web.listen-address={listen}"));
    let _prometheus = Running::start(prometheus);
    until_true("Prometheus has scraped the worker's slots", SOON, || {
        TcpStream::connect(&listen).is_ok()
            && get(&listen, "/api/v1/query?query=muster_slots").contains("\"w1\"")
    });
}

#[test]
fn a_run_leaves_a_report_whose_attempts_add_up() {
    let fixture = Fixture::new();
    let script = sh("[ {} != 3 ] || exit 1");
    let line = format!(
        "run --retries 1 --report r.html --on-done 'echo $MUSTER_EXIT > done' -- {script} ::: 1 2 3 4"
    );
    fixture.run(line, LONG).ended_with(1);
    assert!(fixture.read("r.html").contains("4 of 4 tasks have ended, 3 of them successfully."));
    assert_eq!(fixture.read("done"), "1\n");
    let report = fixture.run("report last", SOON).ended_with(0).stdout;
    // Each pair is a row's label and its number of attempts. Task 3 is retried once, so the four
    // tasks make five attempts in total (`= assigned`). Only its last attempt counts as `failed`.
    for row in [["results", "3"], ["failed", "1"], ["= assigned", "5"]] {
        let found = report.lines().any(|line| {
            line.contains(row[0]) && line.split_whitespace().any(|cell| cell == row[1])
        });
        assert!(found, "{row:?} in {report}");
    }
    let events = fixture.run("events last", SOON).ended_with(0).json_lines();
    let is_slot_change = |event: &serde_json::Value| event["event"] == "slots_changed";
    assert!(events.iter().any(is_slot_change));
    let scenario =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/first-steps/desktops.toml");
    fixture
        .run(format!("report last -o p.html --predicted {}", scenario.display()), LONG)
        .ended_with(0);
    assert!(fixture.read("p.html").contains("tasks done, predicted"));
    fixture.run("timeline last -o t.json", SOON).ended_with(0);
    assert!(fixture.read("t.json").contains("traceEvents"));
}

#[test]
fn on_done_task_runs_after_the_other_tasks() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 2);
    let done = fixture.path("last");
    let script = sh("sleep 0.3; exit {}");
    let command = format!("echo yes > {}", done.display());
    let args = ["submit", "--project", "p", "--on-done", &command, "--array", "0-1", "--"];
    let args: Vec<String> = args
        .map(str::to_owned)
        .into_iter()
        .chain(shlex::split(&script).expect("the quotes are balanced"))
        .collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    run_to_end(fixture.muster(&args), SOON).ended_with(0);
    until_true("the --on-done command has run", LONG, || done.exists());
    // The wait fails because one of the two tasks ran `exit 1`.
    fixture.run("wait last --project p", LONG).ended_with(1);
}

#[test]
fn usage_reports_tasks_by_person_and_program() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "campus", &[master.address()]);
    let _worker = Daemon::worker(&fixture, "w1", &foreman.address(), 2);
    fixture.run("submit --wait --project p --array 1-5 -- true # {}", LONG).ended_with(0);
    let dir = foreman.state_dir();
    let line = format!("usage --by site,person,project,program --csv {}", dir.display());
    // The row has the four `--by` columns (the program is `true`), then 5 tasks and 0 failures.
    until_true("the log is written", SOON, || {
        let stdout = fixture.run(line.as_str(), SOON).ended_with(0).stdout;
        stdout.lines().nth(1).is_some_and(|row| row.starts_with("campus,owner,p,true,5,0,"))
    });
}

#[test]
fn a_master_knows_the_pools_of_its_sites() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "campus", &[master.address()]);
    // The worker's name marks it as a member of the pool `gpu`.
    let mut worker = Daemon::worker(&fixture, "muster-gpu-00beef-1", &foreman.address(), 2);
    until_true("the status has the pool", SOON, || {
        let status = fixture.run("status --project p --json", SOON).json_lines();
        let pool = &status[0]["pools"][0];
        pool["site"] == "campus" && pool["name"] == "gpu" && pool["size"]["slots"] == 2
    });
    worker.stop();
    until_true("the event log shows an empty pool", SOON, || {
        let events = fixture.run("events p", SOON).json_lines();
        events.iter().any(|event| event["pool"] == "gpu" && event["workers"] == 0)
    });
}

#[test]
fn events_follow_survives_log_rotation() {
    let fixture = Fixture::new();
    fixture.write("log", "1\n2\n");
    let mut events = fixture.muster("events --follow log");
    events.stdout(fs::File::create(fixture.path("work/seen")).expect("a file"));
    let _events = Running::start_without_capture(events);
    until_true("muster events prints the log", SOON, || fixture.read("seen") == "1\n2\n");
    // The new log repeats line 2 of the old log.
    fixture.write("new", "2\n3\n");
    fs::rename(fixture.path("work/new"), fixture.path("work/log")).expect("the log is replaced");
    until_true("each line is printed once", SOON, || fixture.read("seen") == "1\n2\n3\n");
}
