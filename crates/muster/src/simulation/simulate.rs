//! Runs a simulation, prints its start and end, and measures its time.

use std::convert::Infallible;
use std::sync::OnceLock;

use muster_report::simulation;
use muster_sim::run::{RunOptions, RunReport, run};
use muster_sim::scenario::{Override, Scenario};
use muster_transport::clock::Clock;

/// Simulates a scenario. The report lists each task if `lists_tasks`.
pub fn simulate_scenario(
    name: &str,
    scenario: &Scenario,
    seed: u64,
    set: &[Override],
    lists_tasks: bool,
) -> RunReport {
    let asked = RunOptions {
        name: name.to_owned(),
        seed,
        set: set
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect(),
        stopwatch: Some(stopwatch_ns),
        lists_tasks,
    };
    let Ok(report) = measured(&asked, || Ok::<_, Infallible>(run(scenario, &asked)));
    report
}

/// Calls `simulate`, prints its start and end, and adds its time to the report.
///
/// # Errors
/// Those of `simulate`.
pub fn measured<E>(
    asked: &RunOptions,
    simulate: impl FnOnce() -> Result<RunReport, E>,
) -> Result<RunReport, E> {
    let with: String = asked.set.iter().map(|set| format!(" {set}")).collect();
    eprintln!(
        "muster: simulating {}, seed {}{with}",
        asked.name, asked.seed
    );
    let clock = Clock::start();
    let started = clock.now();
    let mut report = simulate()?;
    report.wall_s = clock.now().since(started).as_secs_f64();
    report.event_us = report.wall_s * 1e6 / report.events.max(1) as f64;
    eprintln!("muster: {}", simulation::completion(&report));
    Ok(report)
}

/// Returns the clock's time in nanoseconds. The clock counts microseconds; the rounding errors of many inputs cancel out.
fn stopwatch_ns() -> u64 {
    static CLOCK: OnceLock<Clock> = OnceLock::new();
    CLOCK.get_or_init(Clock::start).now().0.saturating_mul(1000)
}
