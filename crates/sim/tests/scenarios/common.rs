//! Helpers for the tests that simulate a scenario and check its report. In a report, `assigned`
//! counts attempts, and `received` counts successful results.

use muster_sim::run::{RunOptions, RunReport, run};
use muster_sim::scenario::Scenario;

/// `at_once` is the initial number of workers. The pool comes last, so appended keys apply to it.
pub const TWO_WORKERS: &str = r#"
about = "Ten tasks of a minute on two workers."
[[master]]
name = "m"
link = { latency = "0s" }
[[work]]
category = "c"
tasks = 10
run = "1min"
[[pool]]
name = "p"
kind = "sge"
machines = 2
at_once = 2
"#;

pub fn simulate(text: &str, seed: u64) -> RunReport {
    let scenario = match Scenario::parse(text) {
        Ok(scenario) => scenario,
        Err(error) => panic!("{error}"),
    };
    let options = RunOptions { seed, ..RunOptions::default() };
    run(&scenario, &options)
}

/// Runs a scenario with space-separated `KEY=VALUE` overrides. The report lists every task.
pub fn simulate_with_overrides(text: &str, overrides: &str) -> RunReport {
    let pairs = overrides.split(' ').filter_map(|change| change.split_once('='));
    let owned_pairs = Vec::from_iter(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let scenario = Scenario::load(text, &owned_pairs, &mut |_| Err(String::new())).unwrap();
    run(&scenario, &RunOptions { lists_tasks: true, ..RunOptions::default() })
}

#[track_caller]
pub fn assert_near(actual: f64, expected: f64, tolerance: f64) {
    assert!((actual / expected - 1.0).abs() <= tolerance, "{actual}, not {expected}");
}

/// Asserts that every assigned attempt is counted as either received or lost.
pub fn assert_attempts_add_up(report: &RunReport) {
    let lost: u64 = report.losses.values().sum();
    assert_eq!(
        report.received + lost,
        report.assigned,
        "received plus lost attempts equal assigned attempts: {:?}",
        report.losses
    );
}

pub fn simulate_with_files(text: &str, files: &[(&str, &str)]) -> RunReport {
    let mut read = |name: &str| {
        let found = files.iter().find(|(file_name, _)| *file_name == name);
        let text = found.map(|(_, text)| (*text).to_owned());
        text.ok_or_else(|| "there is none".to_owned())
    };
    let scenario = Scenario::load(text, &[], &mut read).expect("the scenario is valid");
    let options = RunOptions { lists_tasks: true, ..RunOptions::default() };
    run(&scenario, &options)
}
