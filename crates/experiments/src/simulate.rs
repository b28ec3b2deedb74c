//! Runs and times simulations on all cores, and reports when each starts and finishes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{OnceLock, mpsc};

use muster_node::host;
use muster_proto::diagnostic::CommandError;
use muster_sim::run::{RunOptions, RunReport, run};
use muster_sim::scenario::{Override, Scenario};
use muster_sim_report::simulation;
use muster_transport::clock::Clock;

/// A scenario with the overrides that it was read with.
#[derive(Debug)]
pub struct Simulation {
    /// The name shown in reports.
    pub name: String,
    pub scenario: Scenario,
    pub set: Vec<Override>,
}

/// How each of several simulations is run.
#[derive(Clone, Copy, Debug)]
pub struct Repeats {
    pub first_seed: u64,
    pub seeds: u64,
    pub lists_tasks: bool,
}

impl Repeats {
    /// Returns the settings for reports without a row for each task.
    pub fn new(first_seed: u64, seeds: u64) -> Repeats {
        Repeats {
            first_seed,
            seeds,
            lists_tasks: false,
        }
    }
}

/// Returns the reports of each simulation under each seed. `ended` gets each report in that order, as
/// soon as possible. Only `ended` sees the rows of the tasks, because a sweep has too many to keep.
///
/// # Errors
/// Returns the errors of `ended`.
pub fn simulate_all(
    all: &[Simulation],
    repeats: Repeats,
    mut ended: impl FnMut(&RunReport) -> Result<(), CommandError>,
) -> Result<Vec<Vec<RunReport>>, CommandError> {
    let (seeds, next) = (repeats.seeds as usize, &AtomicUsize::new(0));
    let bytes_max = all
        .iter()
        .map(|simulation| expected_bytes(&simulation.scenario, repeats))
        .max()
        .unwrap_or(0);
    let threads =
        (host::memory_bytes() / 2 / bytes_max.max(1)).clamp(1, host::cores().max(1).into());
    std::thread::scope(|scope| {
        let (sender, receiver) = mpsc::channel();
        for sender in vec![sender; threads as usize] {
            scope.spawn(move || {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    let Some(simulation) = all.get(number / seeds) else {
                        return;
                    };
                    let seed = repeats.first_seed.wrapping_add((number % seeds) as u64);
                    if sender
                        .send((
                            number,
                            simulate_scenario(
                                &simulation.name,
                                &simulation.scenario,
                                seed,
                                &simulation.set,
                                repeats.lists_tasks,
                            ),
                        ))
                        .is_err()
                    {
                        return;
                    }
                }
            });
        }
        let (mut reports, mut early, mut count) = (vec![Vec::new(); all.len()], BTreeMap::new(), 0);
        for (number, report) in receiver {
            early.insert(number, report);
            while let Some(mut report) = early.remove(&count) {
                ended(&report)?;
                report.tasks = Vec::new();
                reports[count / seeds].push(report);
                count += 1;
            }
        }
        Ok(reports)
    })
}

/// Estimates a simulation's memory use, extrapolating from the `million` scenario.
fn expected_bytes(scenario: &Scenario, repeats: Repeats) -> u64 {
    let task_bytes = if repeats.lists_tasks { 1_200 } else { 300 };
    8_000 * scenario.initial_workers()
        + task_bytes * scenario.work.iter().map(|work| work.tasks).sum::<u64>()
}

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
        placement: None,
    };
    let with: String = asked.set.iter().map(|set| format!(" {set}")).collect();
    eprintln!(
        "muster: simulating {}, seed {}{with}",
        asked.name, asked.seed
    );
    let clock = Clock::start();
    let started = clock.now();
    let mut report = run(scenario, &asked);
    report.wall_s = clock.now().since(started).as_secs_f64();
    report.event_us = report.wall_s * 1e6 / report.events.max(1) as f64;
    eprintln!("muster: {}", simulation::completion(&report));
    report
}

/// Returns the clock's time in nanoseconds. The clock counts microseconds; the rounding errors of many inputs cancel out.
fn stopwatch_ns() -> u64 {
    static CLOCK: OnceLock<Clock> = OnceLock::new();
    CLOCK.get_or_init(Clock::start).now().0.saturating_mul(1000)
}
