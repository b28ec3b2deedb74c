//! Benchmarks that run real Muster processes, and drivers that run scenarios in the simulator. The
//! commands `bench`, `sim` and `report --predicted` use this crate.

pub mod bench;
pub mod bench_commands;
pub mod calibrate;
pub mod cpu_time;
mod error;
pub mod makeflow_work;
pub mod many_workers;
pub mod real_run;
pub mod reports;
pub mod role_costs;
mod scenario_source;
mod simulate;
pub mod site_run;
pub mod workload_files;

use muster_proto::diagnostic::CommandError;
use muster_report::history::prediction::{PredictedProgress, Prediction};

pub use error::SimError;
pub use scenario_source::{ScenarioSource, shipped_scenario};
pub use simulate::{Repeats, Simulation, simulate_all, simulate_scenario};

/// Simulates a scenario, given by its name or path, with the seed 0.
///
/// # Errors
/// Fails if the scenario does not exist or is invalid.
pub fn predict(scenario: &str) -> Result<Prediction, CommandError> {
    let source = ScenarioSource::find(scenario)?;
    let scenario = source.scenario(&[])?;
    // Seed 0, no overrides, and no list of individual tasks in the report.
    let report = simulate_scenario(&source.name, &scenario, 0, &[], false);
    let timeline = report.timeline.iter().map(|point| PredictedProgress {
        at_s: point.at_s,
        running: point.running,
        received: point.received,
    });
    Ok(Prediction {
        assigned: report.assigned,
        received: report.received,
        run_time_mean_s: 60.0 * report.execution_minutes.mean,
        run_time_deviation_s: 60.0 * report.execution_minutes.sd,
        timeline: timeline.collect(),
    })
}
