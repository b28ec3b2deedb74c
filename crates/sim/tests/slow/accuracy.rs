//! Compares the simulator with real runs. `measured/README.md` says how they were recorded.

use muster_sim::validation::mean_completion_times_s;
use serde_json::Value;

use crate::common::simulate_with_overrides;

macro_rules! recorded {
    ($($name:literal),*) => {
        [$((
            $name,
            include_str!(concat!("../../measured/", $name, ".toml")),
            include_str!(concat!("../../measured/", $name, ".json")),
        )),*]
    };
}

/// The name, the scenario and the results of each real run.
const RUNS: [(&str, &str, &str); 10] = recorded!(
    "memory",
    "sorted",
    "wide",
    "people",
    "urgent",
    "sites",
    "pool",
    "sized-pool",
    "link",
    "graph"
);

#[test]
fn simulated_times_are_within_a_tenth_of_the_measured_times() {
    let errors = Vec::from_iter(RUNS.iter().flat_map(|(name, ..)| prediction_errors(name, "")));
    assert!(errors.is_empty(), "{errors:#?}");
}

#[test]
fn the_comparison_rejects_a_wrong_model() {
    // Each override makes the scenario differ from the real run, so its times must be wrong.
    for (name, change) in [
        ("memory", "pool.pool1.memory=1TB"),
        ("people", "submitter=none"),
        ("urgent", "priority=0"),
        ("pool", "queue=0s"),
        ("sized-pool", "size_jobs=false"),
        ("link", "bandwidth=1Gbit/s"),
    ] {
        assert!(!prediction_errors(name, change).is_empty(), "{name} with {change}");
    }
}

/// Simulates a run, and describes each time that differs from the real time by more than 10 %.
fn prediction_errors(name: &str, overrides: &str) -> Vec<String> {
    let (_, scenario, results) = RUNS.iter().find(|run| run.0 == name).unwrap();
    let real: Value = serde_json::from_str(results).unwrap();
    let report = simulate_with_overrides(scenario, overrides);
    assert_eq!(real["results"], report.received, "{name}");
    let simulated_ends_s = mean_completion_times_s(
        report.tasks.iter().map(|task| (&*task.category, task.submitted_s..task.ended_s)),
    );
    let real_ends_s = real["mean_ends_s"].as_object().unwrap().iter();
    real_ends_s
        .map(|(category, real)| (&**category, simulated_ends_s[category], real))
        .chain([("makespan", report.makespan_s, &real["makespan_s"])])
        .map(|(metric, simulated, real)| (metric, simulated, real.as_f64().unwrap()))
        .filter(|(_, simulated, real)| (simulated / real - 1.0).abs() > 0.1)
        .map(|(metric, simulated, real)| {
            format!("{name}, {metric}: {simulated:.1} s instead of {real:.1} s")
        })
        .collect()
}
