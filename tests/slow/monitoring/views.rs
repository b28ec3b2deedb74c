//! Tests the monitoring views: `status`, `workers`, the dashboard and the reports. An observer
//! reads the views. The tests compare them with marker files that the tasks write.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::fixture::{Running, sh};
use crate::hosts::{Host, Hosts, Process};
use crate::pages::Pages;
use crate::wait::{LONG, SOON, sleep_for, until, until_true};

/// Project `p` with the site `campus`, the site `lab` nested under `campus`, and an observer.
struct Federation<'a> {
    owner: Host<'a>,
    observer: Host<'a>,
    master: Process<'a>,
    campus: Process<'a>,
    lab: Process<'a>,
    _others: Vec<Process<'a>>,
}

fn start(hosts: &Hosts) -> Federation<'_> {
    let (owner, catalog) = hosts.owner_with_catalog();
    let master = owner.start_registered("p");
    let campus = owner.start("campus", "foreman --site campus");
    let lab = owner.start("lab", format!("foreman --site lab --parent {}", campus.address));
    let worker = |site: &str, foreman: &Process<'_>, cores: u32| {
        let line =
            format!("worker {} --site {site} --name w-{site} --cores {cores}", foreman.address);
        owner.start(&format!("w-{site}"), line)
    };
    let workers = [worker("campus", &campus, 5), worker("lab", &lab, 6)];
    let observer = hosts.host("observer");
    owner.invite(&observer, "--role observer --name olga");
    until_true("both workers are connected", LONG, || {
        owner.run("workers --project p").stdout.matches("w-").count() == 2
    });
    let _others = [catalog].into_iter().chain(workers).collect();
    Federation { owner, observer, master, campus, lab, _others }
}

/// Submits tasks that block until the file `go` exists. Each task has a marker file in `running/`
/// while it runs.
fn submit_gated(owner: &Host<'_>, options: &str) {
    let home = owner.home.display();
    fs::create_dir_all(owner.home.join("running")).unwrap();
    let marker = format!("{home}/running/$MUSTER_TASK_ID");
    let script = format!(
        "touch {marker}; echo begun {{}}; until [ -e {home}/go ]; do sleep 0.1; done; rm {marker}"
    );
    owner.output(format!("submit --project p {options} -- {}", sh(&script)));
}

fn running_task_ids(owner: &Host<'_>) -> BTreeSet<u64> {
    let markers = fs::read_dir(owner.home.join("running")).unwrap().flatten();
    markers.map(|marker| marker.file_name().to_str().unwrap().parse().unwrap()).collect()
}

/// Submits 2 four-core tasks and 20 one-core tasks, and returns the ids of the 5 that run. The
/// worker at `campus` runs two tasks (4 + 1 cores), and the worker at `lab` runs three (4 + 1 + 1).
/// The other 17 tasks are queued.
fn fill_workers(federation: &Federation<'_>) -> BTreeSet<u64> {
    let owner = &federation.owner;
    submit_gated(owner, "--cores 4 --array 1-2");
    until_true("the wide tasks run", LONG, || running_task_ids(owner).len() == 2);
    submit_gated(owner, "--array 1-20");
    until_true("all cores are used", LONG, || running_task_ids(owner).len() == 5);
    until_true("the master counts five running tasks", SOON, || {
        owner.status("p").unwrap()["phases"]["running"] == 5
    });
    running_task_ids(owner)
}

#[test]
fn each_view_counts_the_tasks_that_run_behind_a_nested_foreman() {
    let hosts = Hosts::new();
    let federation = start(&hosts);
    let owner = &federation.owner;
    let observer = &federation.observer;
    let running = fill_workers(&federation);
    // Add a task that waits for the last of the 22 tasks.
    owner.output("submit --project p --after 22 true");

    let text = observer.output("status --project p");
    assert!(
        text.contains("1 waiting for tasks, 17 queued, 0 staging, 5 running, 0 done, 0 failed"),
        "{text}"
    );
    let listed = observer.run("status --project p --tasks phase=running --json").json_lines();
    assert_eq!(
        BTreeSet::from_iter(listed.iter().map(|task| task["task"].as_u64().unwrap())),
        running
    );
    for task in &listed {
        assert_eq!(task["host"], format!("w-{}", task["site"].as_str().unwrap()), "{task}");
        assert!(task["seconds"].as_f64() > Some(0.0), "{task}");
    }
    assert_eq!(observer.run("status --project p --tasks queued --json").json_lines().len(), 17);
    let workers = observer.run("workers --project p --json").ended_with(0).json();
    let summarize = |worker: &Value| {
        json!([worker["site"], worker["worker"], worker["used"]["cores"], worker["running"]])
    };
    let workers = Vec::from_iter(workers["workers"].as_array().unwrap().iter().map(summarize));
    assert_eq!(workers, [json!(["campus", "w-campus", 5.0, 2]), json!(["lab", "w-lab", 6.0, 3])]);
    check_pages(&Pages::serve(observer.muster("web --project p")));
}

/// Checks the pages and metrics of project `p` while 5 tasks are running on all 11 cores. Another
/// 18 tasks are waiting: 17 in the queue, and one for its predecessor.
fn check_pages(pages: &Pages) {
    let metrics = pages.get("/metrics");
    for line in [
        r#"muster_tasks{project="p",state="running"} 5"#,
        r#"muster_tasks{project="p",state="waiting"} 18"#,
        r#"muster_tasks_by_phase{project="p",phase="queued"} 17"#,
        r#"muster_site_running_tasks{project="p",site="lab"} 3"#,
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} in {metrics}");
    }
    let overview = pages.get("/");
    assert!(
        overview.contains(r#"aria-label="5 running""#) && overview.contains("11 of 11"),
        "{overview}"
    );
    // Each of the three submits has a progress bar.
    assert_eq!(overview.matches(r#"role="progressbar""#).count(), 3);
    assert!(pages.get("/tasks?state=running&site=lab").contains("3 tasks, starting"));
    // `submit=3` selects the submit that begins with task 3.
    assert!(pages.get("/tasks?state=open&submit=3").contains("20 tasks, starting"));
    assert!(pages.get("/workers").contains("w-lab"));
    until_true("the page of a task has its output", SOON, || {
        pages.get("/task?id=2").contains("begun 2\n")
    });
}

#[test]
fn an_observer_gets_events_history_and_failures_also_after_a_restart() {
    let hosts = Hosts::new();
    let mut federation = start(&hosts);
    // Tasks 1 to 3 fail, and the other nine succeed.
    let script = sh("sleep 0.5; [ {} -gt 3 ] || { echo no file {} >&2; exit 3; }");
    federation
        .owner
        .run(format!("submit --project p --wait --array 1-12 -- {script}"))
        .ended_with(1);
    let followed = federation.observer.home.join("followed");
    let mut follow = federation.observer.muster("events --project p --follow");
    follow.stdout(fs::File::create(&followed).unwrap());
    let _follow = Running::start_without_capture(follow);
    until_true("events --follow prints the final counts", SOON, || {
        fs::read_to_string(&followed).unwrap().contains(r#""done":9"#)
    });
    federation.master.kill();
    federation.master.start();
    let owner = &federation.owner;
    let observer = &federation.observer;
    owner.output("submit --project p --wait true");

    let pages = Pages::serve(observer.muster("web"));

    // Without `--project`, the pages of each project are under `/p/PROJECT/`.
    let overview = pages.get("/p/p/");
    for expected in ["exit code 3", "like=", "lab", "running, by site", r#"aria-label="3 failed""#]
    {
        assert!(overview.contains(expected), "{expected} in {overview}");
    }
    // A browser has the token in the path, so an absolute link would lose the token.
    for page in [&overview, &pages.get("/federation")] {
        assert!(!page.contains(r#"="/"#) && !page.contains("set-cookie"), "{page}");
    }
    assert!(pages.get("/p/p/tasks?state=failed&like=2").contains("3 tasks, starting"));
    let log = owner.master_dir("p").join("events.jsonl");
    until_true("each line is printed once", LONG, || {
        let log = fs::read_to_string(&log).unwrap();
        let printed = observer.output("events p");
        log == printed && log == fs::read_to_string(&followed).unwrap()
    });
    observer.output("timeline p -o trace.json");
    let trace = fs::read_to_string(observer.home.join("trace.json")).unwrap();
    // The trace has one duration event (phase `X`) for each of the 13 tasks.
    assert_eq!(trace.matches(r#""ph":"X""#).count(), 13);
    assert!(observer.output("report p").contains("no file"));
}

#[test]
fn a_silent_site_is_a_warning_and_its_tasks_are_not_counted_as_running() {
    let hosts = Hosts::new();
    let federation = start(&hosts);
    let observer = &federation.observer;
    fill_workers(&federation);
    let pages = Pages::serve(observer.muster("web --project p"));
    let page = until("the catalog is shown", SOON, || {
        Some(pages.get("/federation")).filter(|page| page.contains("leader"))
    });
    // The list of warnings is still empty.
    assert!(page.contains("<p>None.</p>") && page.contains("1 worker, 6 of 6 cores"), "{page}");

    federation.campus.signal(Signal::STOP);

    until_true("the page warns", SOON, || pages.get("/federation").contains("no answer for "));
    let workers = observer.run("workers --project p").ended_with(3);
    assert!(workers.stderr.contains("no answer from campus"), "{workers:?}");
    let phases = until("the link is lost", LONG, || {
        Some(observer.status("p")?["phases"].clone()).filter(|phases| phases["running"] == 0)
    });
    assert!(phases["unreachable"].as_u64() >= Some(5), "{phases}");
    let workers = observer.run("workers --project p").ended_with(3);
    assert!(workers.stderr.contains("its link is lost"), "{workers:?}");
    until_true("the page shows the silent site", SOON, || {
        let page = pages.get("/federation");
        page.contains(">link silent<") && page.matches(r#"<p class="alert">"#).count() == 1
    });
    federation.campus.signal(Signal::CONT);
    until_true("the tasks count as running again", LONG, || {
        observer.status("p").unwrap()["phases"]["running"] == 5
    });
}

#[test]
fn a_nested_site_has_its_own_workers_and_is_named_when_it_is_silent() {
    let hosts = Hosts::new();
    let federation = start(&hosts);
    let observer = &federation.observer;
    fill_workers(&federation);
    until_true("each site has one worker", SOON, || {
        let status = observer.status("p").unwrap();
        let pools = status["pools"].as_array().unwrap().iter();
        pools
            .map(|pool| json!([pool["site"], pool["size"]["workers"]]))
            .eq([json!(["campus", 1]), json!(["lab", 1])])
    });

    let listed = observer.run("workers --project p --site lab --json").json();
    assert_eq!(listed["workers"][0]["release"], env!("CARGO_PKG_VERSION"));

    federation.lab.signal(Signal::STOP);

    let workers = observer.run("workers --project p --csv").ended_with(3);
    assert!(workers.stderr.contains("no answer from lab/"), "{workers:?}");
    // The worker at `campus` is still listed, with 5 of its 5 cores in use.
    assert!(
        workers.stdout.contains("w-campus,campus,") && workers.stdout.contains(",,,5,5,"),
        "{workers:?}"
    );
    let count = |phase: &str| {
        let line = format!("status --project p --tasks phase={phase} --json");
        observer.run(line).json_lines().len()
    };
    assert_eq!(count("running"), 2);
    assert!(count("unreachable") >= 3);
}

#[test]
fn speculative_copy_does_not_distort_task_counts() {
    let hosts = Hosts::new();
    let (owner, _catalog) = hosts.owner_with_catalog();
    let master = owner.start_registered("p");
    // Both workers connect to the master, so that one scheduler sees all run times of the category.
    let _workers = ["a", "b"].map(|name| {
        let line = format!("worker {} --name {name} --cores 1", master.address);
        owner.start(name, line)
    });
    let owner = &owner;
    // After twelve quick tasks, the blocked task 13 looks slow and gets a speculative copy.
    owner.output("submit --project p --wait --category c --speculate --array 1-12 -- true");
    submit_gated(owner, "--category c --speculate");
    until_true("task 13 runs on both workers", LONG, || {
        let workers = owner.run("workers --project p --json").stdout;
        workers.matches("\"task\":13").count() == 2
    });

    // Tasks 14 to 16 stay queued, because no worker has a GPU.
    owner.output("submit --project p --gpus 1 --array 1-3 -- true");

    let status = owner.status("p").unwrap();
    let phases = &status["phases"];
    assert_eq!([&phases["running"], &phases["queued"]], [1, 3]);
    assert!(owner.output("explain 14 --project p").contains("the task asks for cores=1 gpus=1"));
    until_true("the report names the open tasks", SOON, || {
        owner.run("report p").stderr.contains("4 tasks are open")
    });
}

#[test]
fn cancellations_are_not_losses_and_retries_count_as_submitted() {
    let hosts = Hosts::new();
    let federation = start(&hosts);
    let owner = &federation.owner;
    fill_workers(&federation);

    owner.output("cancel all --project p");
    owner.output("retry cancelled --project p");
    owner.output("cancel all --project p");

    assert_eq!(owner.status("p").unwrap()["losses"], json!({}));
    assert!(!owner.output("events p").contains("attempt_repeated"));
    // The report counts the 22 original tasks and 20 retries, because two pairs are the same work.
    let page = owner.home.join("report.html");
    until_true("the report has all tasks", SOON, || {
        owner.output(format!("report p -o {}", page.display()));
        fs::read_to_string(&page).unwrap().contains("42 of 42 tasks have ended")
    });
}

#[test]
fn a_paused_pool_is_part_of_the_state_of_its_site() {
    let hosts = Hosts::new();
    let federation = start(&hosts);
    let owner = &federation.owner;
    let pages = Pages::serve(federation.observer.muster("web --project p"));
    owner.output("pool add local --name spare --site lab --max-workers 1");

    owner.output("pool pause spare --site lab");

    let state = "linked through campus, pool spare paused";
    let is_shown = || pages.get("/federation").contains(state);
    until_true("the page shows the state", LONG, is_shown);
    assert!(owner.output("status --project p").contains(state));
    assert!(!pages.get("/federation").contains("alert"));
    assert!(!owner.run("net check --all").stdout.contains("starts no workers"));
    owner.output("pool resume spare --site lab");
    until_true("the state changes back", LONG, || !is_shown());
}

#[test]
fn the_silent_master_of_another_project_is_no_problem() {
    let hosts = Hosts::new();
    let federation = start(&hosts);
    let owner = &federation.owner;
    let other_master = owner.start_registered("q");
    until_true("the site serves both projects", LONG, || {
        owner.output("status --project q").contains("campus")
    });

    other_master.signal(Signal::STOP);

    // A link counts as silent after 3 s without an answer, and is lost after 12 s.
    for _ in 0..16 {
        sleep_for(Duration::from_millis(500));
        let problems = owner.status("p").unwrap()["problems"].to_string();
        assert!(!problems.contains("home/q"), "{problems}");
    }
    other_master.signal(Signal::CONT);
}

#[test]
fn a_killed_master_is_named_by_wait_and_status() {
    let hosts = Hosts::new();
    let (owner, _catalog) = hosts.owner_with_catalog();
    let mut master = owner.start_registered("p");
    owner.output("submit --project p true");
    let log = owner.home.join("wait.log");
    let mut wait = owner.muster("wait --project p all");
    wait.stderr(fs::File::create(&log).unwrap());
    let _wait = Running::start_without_capture(wait);
    let has_printed = |text: &str| fs::read_to_string(&log).unwrap().contains(text);
    until_true("the command is connected", SOON, || has_printed("no worker"));

    master.kill();

    until_true("the command reports it", SOON, || has_printed("the master does not answer"));
    until_true("the catalog forgets it", SOON, || !owner.output("projects").contains("\np "));
    let status = owner.run("status --project p");
    assert!(!status.stderr.contains("MU0710"), "{status:?}");
}

#[test]
fn a_dead_replica_is_on_the_first_page_that_is_loaded() {
    let hosts = Hosts::new();
    let (owner, first) = hosts.owner_with_catalog();
    let join = |name: &str| {
        owner.start(name, format!("catalog start --name {name} --join {}", first.address))
    };
    let _second = join("second");
    let mut third = join("third");
    until_true("all replicas vote", LONG, || {
        owner.run("catalog status").stdout.matches("voter").count() == 2
    });
    let healthy = Pages::serve(owner.muster("web")).get("/federation");
    assert!(healthy.contains("third") && !healthy.contains("alert"), "{healthy}");

    third.kill();

    let page = Pages::serve(owner.muster("web")).get("/federation");
    assert!(page.contains("Replica third of the catalog does not answer"), "{page}");
}

#[test]
fn the_first_job_of_a_pool_is_no_problem() {
    let hosts = Hosts::new();
    let (owner, _catalog) = hosts.owner_with_catalog();
    let _master = owner.start_registered("p");
    let _foreman = owner.start("campus", "foreman --site campus");
    // The batch system accepts job 17, and never starts it.
    owner.output(
        "pool add command --site campus --max-workers 1 --list 'echo 17' --cancel 'true {id}' \
         --submit 'sh -c \"echo 17\" {script}'",
    );
    owner.output("submit --project p true");

    until_true("the task waits for the pool", LONG, || {
        owner.output("explain 1 --project p").contains("a pool starts one")
    });
    let status = owner.output("status --project p");
    assert!(!status.contains("warning") && !status.contains("budget"), "{status}");
    let overview = Pages::serve(owner.muster("web --project p")).get("/");
    assert!(overview.contains("campus") && !overview.contains("alert"), "{overview}");
}

#[test]
fn cached_files_are_shown_with_their_names() {
    let hosts = Hosts::new();
    let federation = start(&hosts);
    let owner = &federation.owner;
    owner.write("genome.fa", &"ACGT".repeat(100_000));

    owner.output(
        "submit --project p --wait --array 1-4 --input genome.fa -- test -s genome.fa -a {}",
    );

    assert!(owner.output("status --project p --json").contains("genome.fa"));
    let files = Pages::serve(owner.muster("web --project p")).get("/files");
    assert!(files.contains("genome.fa"), "{files}");
}

/// Tests guarantee F6 in `docs/reference/guarantees.md`.
#[test]
fn f6_project_sees_only_the_count_of_other_projects_tasks() {
    let hosts = Hosts::new();
    let federation = start(&hosts);
    let _other = federation.owner.start_registered("q");
    fill_workers(&federation);

    let workers = until("project q sees both workers", LONG, || {
        let listed = federation.observer.run("workers --project q --json").json();
        Some(listed["workers"].as_array()?.clone()).filter(|workers| workers.len() == 2)
    });

    assert!(workers.iter().all(|worker| worker["tasks"] == json!([])), "{workers:?}");
    // Index 1 is `lab`, which runs three tasks of project `p`.
    assert_eq!(workers[1]["tasks_of_other_projects"], 3);
    assert_eq!(federation.observer.status("q").unwrap()["activity"][1]["running"], 0);
}
