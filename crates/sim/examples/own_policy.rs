//! Compares a custom placement policy with the default policy, on the same seeds.

use std::sync::Arc;

use muster_sim::run::{Candidate, PlacementPolicy, RunOptions, run};
use muster_sim::scenario::{InvalidScenario, Scenario};

/// Picks the worker or foreman that would finish a task first. A candidate without a measured run
/// time counts as infinitely fast, so that it gets tried.
#[derive(Debug)]
struct EarliestEnd;

impl PlacementPolicy for EarliestEnd {
    fn cost(&self, candidate: &Candidate<'_>) -> f64 {
        let run_s = candidate.run_time.map_or(0.0, |time| time.as_secs_f64());
        // Add the time to download the missing inputs, assuming 100 MB/s.
        run_s + candidate.missing_bytes as f64 / 100e6
    }
}

/// A policy only matters while several workers have free slots, so the scenario limits concurrency
/// with `jobs` to leave some slots idle.
const SCENARIO: &str = r#"
costs = "measured"
master = [{ name = "lab" }]
pool = [{ name = "desktops", total_workers = 40, speed = { mean = 1, sd = 0.4 } }]
work = [{ category = "fit", tasks = 500, run = "10min", jobs = 10, shared_inputs = ["1GB"] }]
"#;

fn main() -> Result<(), InvalidScenario> {
    let scenario = Scenario::parse(SCENARIO)?;
    for seed in 0..5 {
        let mut options = RunOptions { seed, ..RunOptions::default() };
        let default_s = run(&scenario, &options).makespan_s;
        options.placement = Some(Arc::new(EarliestEnd));
        let custom_s = run(&scenario, &options).makespan_s;
        println!("seed {seed}: {custom_s:.0} s, and {default_s:.0} s by default");
    }
    Ok(())
}
