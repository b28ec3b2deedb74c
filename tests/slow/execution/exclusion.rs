//! Tests that `--exclude` keeps tasks off the named hosts, workers and sites.

use std::collections::BTreeSet;

use crate::fixture::RunResult;
use crate::hosts::Hosts;
use crate::wait::{SOON, until_true};

#[test]
fn tasks_stay_away_from_an_excluded_site_and_from_a_worker_behind_a_foreman() {
    let hosts = Hosts::new();
    let host = hosts.host("owner");
    let master = host.start("p", "master --project p");
    let foremen = ["north", "south"].map(|site| {
        let line = format!("foreman --site {site} --parent {}", master.address);
        (site, host.start(site, line))
    });
    let _workers = [(0, "node1"), (0, "node2"), (1, "node3")].map(|(site_index, name)| {
        let (site, foreman) = &foremen[site_index];
        let options = format!("--site {site} --name {name} --cores 1");
        host.start(name, format!("worker {} {options}", foreman.address))
    });
    until_true("all workers are connected", SOON, || {
        host.run("workers").stdout.matches("node").count() >= 3
    });
    let run = |options: &str| {
        let line = format!("run --on p --json --array 1-12 {options} -- true");
        host.run(line).ended_with(0)
    };

    assert_eq!(workers_of(&run("--exclude north")), ["node3"]);
    assert_eq!(workers_of(&run("--exclude south --exclude node1")), ["node2"]);
    let with_range = run("--exclude node[2-3]");
    assert_eq!(workers_of(&with_range), ["node1"]);
    assert!(!with_range.stderr.contains("warning"), "{with_range:?}");
    let misspelt = run("--exclude nroth");
    assert!(misspelt.stderr.contains("did you mean north?"), "{misspelt:?}");
    // With both sites excluded, the task cannot start, and `muster explain` must say why.
    host.output("submit --exclude north,south -- true");
    until_true("the reason is given", SOON, || {
        host.run("explain last").stdout.contains("--exclude")
    });
}

#[test]
fn a_local_run_is_refused_if_it_excludes_all_its_workers() {
    let hosts = Hosts::new();
    let host = hosts.host("owner");
    let name = rustix::system::uname();

    // Exclude this host, or both of the local sites that `--sites 2` creates. Error MU0501 means
    // that no local worker can run the task.
    for names in [&*name.nodename().to_string_lossy(), "site-a,site-b"] {
        let result = host.run(format!("run --sites 2 --exclude {names} -- true"));
        assert!(result.stderr.contains("MU0501"), "{result:?}");
    }
    let result = host.run("run --sites 2 --exclude site-a --json --array 1-6 -- true");
    let outcomes = result.ended_with(0).json_lines();
    assert!(outcomes.len() == 6 && outcomes.iter().all(|outcome| outcome["site"] == "site-b"));
}

#[test]
fn changing_exclusions_on_resume_keeps_results() {
    let hosts = Hosts::new();
    let host = hosts.host("owner");
    host.output("run echo ::: a");

    // Task `a` does not run again, so only `b` prints.
    assert_eq!(host.output("run --resume --exclude far echo ::: a b"), "b\n");
}

fn workers_of(result: &RunResult) -> Vec<String> {
    let outcomes = result.json_lines();
    let names = outcomes.iter().map(|outcome| outcome["worker"].as_str().unwrap());
    Vec::from_iter(BTreeSet::from_iter(names.map(str::to_owned)))
}
