//! Checks that each built-in scenario produces the results that its description states.
//!
//! The last argument of `assert_near` is the relative tolerance.

use muster_sim::run::{RunOptions, RunReport, run};
use muster_sim::scenario::{Scenario, shipped};

use crate::common::*;
use crate::description::{HOUR, stated_result};

#[test]
fn cluster_pools_matches_description() {
    let report = simulate_with_overrides(shipped("cluster-pools").unwrap(), "");
    assert!(report.is_complete && report.pool_times.len() == 2);
    assert!(report.pool_times.iter().all(|time| time.used_h > time.idle_h + time.lost_h));
}

#[test]
fn scaled_down_folding_wide_matches_description() {
    let text = shipped("folding-wide").unwrap();
    let report = simulate_with_overrides(text, "tasks=12214 machines=500 at_once=500");
    assert_near(report.assigned as f64 / 12_214.0, stated_result(text, "assignments"), 0.1);
    assert_near(report.done.p95_s, stated_result(text, "days") * 24.0 * HOUR, 0.1);
    assert!(report.makespan_s > report.done.p95_s + 48.0 * HOUR);
}

#[test]
fn scaled_down_million_matches_description() {
    let text = shipped("million").unwrap();
    let report = simulate_with_overrides(text, "count=1 tasks=10000");
    assert_near(report.done.p95_s, stated_result(text, "hours") * HOUR, 0.05);
    assert_eq!(report.assigned, report.received);
}

#[test]
fn replica_exchange_matches_description() {
    check_replica_exchange("replica-exchange");
}

#[test]
fn replica_exchange_with_foremen_matches_description() {
    let report = check_replica_exchange("replica-exchange-foremen");
    let shared_input = report.files.iter().find(|file| file.bytes == 10 << 20).unwrap();
    assert_eq!(shared_input.to_foremen, 3);
}

fn check_replica_exchange(name: &str) -> RunReport {
    let text = shipped(name).unwrap();
    let report = simulate_with_overrides(text, "");
    assert_near(report.makespan_s, stated_result(text, "hours") * HOUR, 0.1);
    assert!(report.goodput > 1.0 - stated_result(text, "%") / 100.0);
    // `(hours since the start, running workers)`.
    for (hours, expected) in [(0.9, 100.0), (1.9, 250.0), (3.4, 400.0), (4.4, 300.0), (5.5, 150.0)]
    {
        let point = report.timeline.iter().find(|point| point.at_s as f64 >= hours * HOUR).unwrap();
        assert_near(point.workers.iter().sum::<u32>().into(), expected, 0.05);
    }
    report
}

#[test]
fn the_published_figures_of_a_month_are_reproduced() {
    check_month("folding-at-work", 0.02);
}

#[test]
fn the_published_figures_of_a_month_are_reproduced_with_foremen() {
    let name = "folding-at-work-foremen";
    let report = check_month(name, stated_result(shipped(name).unwrap(), "%") / 100.0);
    assert!(report.links.iter().any(|link| link.lower == "campus"), "{:?}", report.links);
}

/// The expected values describe one month of protein folding on a real campus grid. The scenario's
/// description names their source.
fn check_month(name: &str, tolerance: f64) -> RunReport {
    let scenario = Scenario::parse(shipped(name).unwrap()).unwrap();
    let report = run(&scenario, &RunOptions { seed: 1, ..RunOptions::default() });

    assert_near(report.assigned as f64, 283_830.0, tolerance);
    assert_near(report.received as f64, 122_141.0, tolerance);
    assert_near(report.execution_minutes.mean, 125.0, tolerance);
    assert_near(report.execution_minutes.sd, 87.0, tolerance);
    assert_near(report.workers as f64, 5_000.0, tolerance);
    assert_near(report.machines as f64, 370.0, tolerance);
    assert_attempts_add_up(&report);
    report
}
