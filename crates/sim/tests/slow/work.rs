//! Tests task graphs, checkpoints, speculation and placement against independently computed
//! results.

use std::sync::Arc;

use muster_proto::rng::Rng;
use muster_sim::run::{Candidate, PlacementPolicy, RunOptions, RunReport, run};
use muster_sim::scenario::Scenario;
use serde_json::json;

use crate::common::*;

/// The base scenario. It ends inside a `[[work]]` table, to which tests append their keys.
const SITES: &str = r#"
costs = "measured"
[[master]]
name = "m"
[[site]]
name = "s"
count = 2
[[pool]]
name = "p"
site = "s"
total_workers = 40
[[work]]
category = "c"
at = "10s"
"#;

/// A task's run time in seconds, and its predecessors.
type GraphTask = (u64, Vec<u64>);

/// Writes a graph as CSV, in reverse order, with the predecessors in `column`. Each task writes a
/// file named like the task, so `column` may be `after` or `inputs`.
fn as_table(graph: &[GraphTask], column: &str) -> String {
    let rows = graph.iter().enumerate().map(|(n, (seconds, predecessors))| {
        let predecessors =
            Vec::from_iter(predecessors.iter().map(|task| format!("n{task}"))).join(" ");
        format!("n{n},{seconds},{predecessors},n{n}=1kB\n")
    });
    format!("id,run_time,{column},outputs\n") + &rows.rev().collect::<String>()
}

/// Writes a graph in the JSON workflow format `WfFormat`.
fn as_wfformat(graph: &[GraphTask]) -> String {
    let mut tasks = Vec::new();
    let mut runs = Vec::new();
    for (n, (seconds, predecessors)) in graph.iter().enumerate() {
        let id = n.to_string();
        let parents = Vec::from_iter(predecessors.iter().map(u64::to_string));
        tasks.push(json!({"id": id, "name": "step", "parents": parents}));
        runs.push(json!({"id": id, "runtimeInSeconds": seconds}));
    }
    json!({"workflow": {"specification": {"tasks": tasks}, "execution": {"tasks": runs}}})
        .to_string()
}

#[test]
fn graph_makespan_is_critical_path_or_serial_time() {
    for seed in 0..12 {
        let mut rng = Rng::new(seed);
        let mut graph = Vec::new();
        let mut earliest_ends_s = Vec::<u64>::new();
        for n in 0..20 {
            let predecessors = Vec::from_iter((0..n).filter(|_| rng.below(6) == 0));
            let seconds = rng.between(300, 3_000);
            earliest_ends_s.push(
                seconds
                    + predecessors
                        .iter()
                        .map(|task| earliest_ends_s[*task as usize])
                        .max()
                        .unwrap_or(0),
            );
            graph.push((seconds, predecessors));
        }
        let critical_path = earliest_ends_s.into_iter().max().unwrap();
        let serial_s = graph.iter().map(|step| step.0).sum();
        let text = format!("{SITES}from = 'graph'\nsite_outputs = {}", seed % 2 == 0);
        for list in [as_table(&graph, "after"), as_table(&graph, "inputs"), as_wfformat(&graph)] {
            // With the scenario's 40 workers, none of the 20 tasks waits for a worker. With the 40
            // replaced by 1, the tasks run one after another.
            for (workers, expected_s) in [("40", critical_path), ("1", serial_s)] {
                let report = simulate_with_files(&text.replace("40", workers), &[("graph", &list)]);
                assert_eq!(report.received, 20, "{list}");
                assert_near(report.makespan_s, expected_s as f64, 0.01);
            }
        }
    }
}

#[test]
fn a_graph_with_a_cycle_or_an_unknown_task_is_refused() {
    for (rows, expected_text) in [("a,1,b\nb,1,a", "wait for each other"), ("a,1,gone", "gone")] {
        let error = Scenario::parse(&format!("{SITES}list = '''\nid,run_time,after\n{rows}'''"))
            .unwrap_err();
        assert!(error.to_string().contains(expected_text), "{error}");
    }
}

#[test]
fn a_task_reads_a_file_whose_writer_has_ended_before_its_submit() {
    let run_rows = |rows: &str| {
        simulate_with_files(
            &format!("{SITES}list = '''\nsubmit,run_time,inputs,outputs\n{rows}'''"),
            &[],
        )
    };
    // The first task writes the 10-byte file `f`. The second is submitted at 500 s, reads `f` and
    // runs for 100 s.
    assert_near(run_rows("0,100,,f=10\n500,100,f,").makespan_s, 600.0, 0.01);
    // A task writes `f0`. Each of 300 further tasks reads `f0` and the previous task's output.
    let chain_rows =
        String::from_iter((0..300).map(|n| format!("0,0.001,f0 f{n},f{}=10\n", n + 1)));
    assert_eq!(run_rows(&format!("0,0.001,,f0=10\n{chain_rows}")).received, 301);
}

#[test]
fn after_key_waits_for_named_category() {
    let text = format!("{SITES}[[work]]\ncategory = 'd'\nafter = 'c'");
    // The tasks of `c` run for an hour, and then the tasks of `d` for another hour.
    assert_near(simulate_with_overrides(&text, "tasks=3 run=1h").makespan_s, 7_200.0, 0.01);
}

#[test]
fn only_checkpoints_finish_tasks_that_outlast_their_workers() {
    // Tasks need 5 h, but workers are stopped every 2 h (and restarted for 9 days).
    let long_tasks = "tasks=4 run=5h total_workers=4 walltime=2h stays=9d span=1d";
    assert_eq!(simulate_with_overrides(SITES, long_tasks).received, 0);
    for checkpoint_keys in ["checkpoint_every=7min", "checkpoint=1MB notice=5min"] {
        let report = simulate_with_overrides(SITES, &format!("{long_tasks} {checkpoint_keys}"));
        assert_eq!(report.received, 4, "{checkpoint_keys}");
        assert_near(report.done.p99_s, 5.2 * 3_600.0, 0.05);
        assert_attempts_add_up(&report);
    }
}

#[test]
fn speculation_replaces_runs_that_hang() {
    let hanging = "tasks=200 run=1min hangs=0.03 span=1h";
    assert!(!simulate_with_overrides(SITES, hanging).is_complete);
    assert!(simulate_with_overrides(SITES, &format!("{hanging} speculate=3")).is_complete);
}

fn results_from_site(report: &RunReport, site: &str) -> u64 {
    report
        .groups
        .iter()
        .filter(|group| group.by == "site" && group.name == site)
        .map(|group| group.received)
        .sum()
}

#[derive(Debug)]
struct PreferSite(&'static str);

impl PlacementPolicy for PreferSite {
    fn cost(&self, candidate: &Candidate<'_>) -> f64 {
        f64::from(candidate.site != self.0)
    }
}

#[test]
fn a_preference_or_a_policy_chooses_the_site() {
    // Two sites, `s` and `t`, each with enough workers for all 15 tasks.
    let text = format!("{SITES}tasks = 15\nrun = '1min'\n[[site]]\nname = 't'\n[[pool]]\nname = 'q'\nsite = 't'\ntotal_workers = 20").replace("count = 2", "");
    for site in ["s", "t"] {
        assert_eq!(
            results_from_site(&simulate_with_overrides(&text, &format!("prefer=['{site}']")), site),
            15
        );
        let options =
            RunOptions { placement: Some(Arc::new(PreferSite(site))), ..RunOptions::default() };
        assert_eq!(results_from_site(&run(&Scenario::parse(&text).unwrap(), &options), site), 15);
    }
}
