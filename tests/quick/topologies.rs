//! Tests federation topologies: no foreman, several masters sharing one foreman, and nested
//! foremen.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, sh};
use crate::wait::SOON;

#[test]
fn a_worker_works_directly_under_a_master() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 2);
    assert_eq!(run_tasks(&fixture, "p", 40), BTreeSet::from(["home".to_owned()]));
}

#[test]
fn several_masters_share_one_foreman_and_get_their_own_results() {
    let fixture = Fixture::new();
    let projects = ["red", "green", "blue"];
    let mut masters = projects.map(|project| Daemon::master(&fixture, project));
    let addresses: Vec<String> = masters.iter_mut().map(Daemon::address).collect();
    let mut foreman = Daemon::foreman(&fixture, "campus", &addresses);
    let _workers = ["w1", "w2"].map(|name| Daemon::worker(&fixture, name, &foreman.address(), 1));
    for project in projects {
        submit(&fixture, project, 40);
    }
    for project in projects {
        assert_eq!(assert_results(&fixture, project, 40), BTreeSet::from(["campus".to_owned()]));
    }
}

#[test]
fn a_foreman_works_under_a_foreman() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut upper = Daemon::foreman(&fixture, "campus", &[master.address()]);
    let mut lower = Daemon::foreman(&fixture, "cluster", &[upper.address()]);
    let _worker = Daemon::worker(&fixture, "w1", &lower.address(), 2);
    assert_eq!(run_tasks(&fixture, "p", 40).len(), 1);
}

fn run_tasks(fixture: &Fixture, project: &str, tasks: u64) -> BTreeSet<String> {
    submit(fixture, project, tasks);
    assert_results(fixture, project, tasks)
}

fn submit(fixture: &Fixture, project: &str, tasks: u64) {
    fixture.write("input.txt", "all tasks have it\n");
    let script = sh(&format!("cat input.txt; echo {project} {{}} | tee out.{project}.{{}}"));
    let files = format!("--input input.txt --output out.{project}.{{}}");
    let line = format!("submit --project {project} --array 1-{tasks} {files} -- {script}");
    fixture.run(line, SOON).ended_with(0);
}

/// Waits for the tasks, checks their results, and returns the sites that ran them.
fn assert_results(fixture: &Fixture, project: &str, tasks: u64) -> BTreeSet<String> {
    let outcomes =
        fixture.run(format!("wait --project {project} --json"), SOON).ended_with(0).json_lines();
    let numbers: Vec<u64> =
        outcomes.iter().filter_map(|outcome| outcome["task"].as_u64()).collect();
    assert_eq!(numbers.len() as u64, tasks, "one outcome per task");
    assert_eq!(BTreeSet::from_iter(numbers), (1..=tasks).collect());
    for outcome in &outcomes {
        let task = &outcome["task"];
        assert_eq!(
            outcome["stdout"],
            Value::from(format!("all tasks have it\n{project} {task}\n"))
        );
        assert_eq!(fixture.read(&format!("out.{project}.{task}")), format!("{project} {task}\n"));
    }
    outcomes.iter().map(|outcome| outcome["site"].as_str().expect("a site").to_owned()).collect()
}
