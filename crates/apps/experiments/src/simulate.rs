//! Runs and times simulations on all cores, and reports their progress on standard error.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{OnceLock, mpsc};

use crate::reports::simulation;
use muster_host::clock::Clock;
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_report::amounts::{count, seconds};
use muster_sim::run::{Progress, RunOptions, RunReport, run_with_progress};
use muster_sim::scenario::{Override, Scenario};

/// A scenario, and the `key=value` overrides that were applied when its file was read.
#[derive(Debug)]
pub struct Simulation {
    /// The name shown in reports.
    pub name: String,
    pub scenario: Scenario,
    pub overrides: Vec<Override>,
}

/// The seeds to run each simulation with, and whether reports include a row per task.
#[derive(Clone, Copy, Debug)]
pub struct Repeats {
    pub first_seed: u64,
    pub seeds: u64,
    pub lists_tasks: bool,
}

impl Repeats {
    /// Creates settings for reports without per-task rows.
    pub fn new(first_seed: u64, seeds: u64) -> Repeats {
        Repeats { first_seed, seeds, lists_tasks: false }
    }
}

/// Runs each simulation with each seed, and returns the reports grouped by simulation.
///
/// `on_report` is called with each report in the same order, as soon as possible. Per-task rows are
/// dropped after that call, because a parameter sweep has too many to keep.
///
/// # Errors
/// Returns the first error from `on_report`.
pub fn simulate_all(
    simulations: &[Simulation],
    repeats: Repeats,
    mut on_report: impl FnMut(&RunReport) -> Result<(), CommandError>,
) -> Result<Vec<Vec<RunReport>>, CommandError> {
    let seeds = repeats.seeds as usize;
    let next_run_index = &AtomicUsize::new(0);
    let bytes_max = simulations
        .iter()
        .map(|simulation| expected_bytes(&simulation.scenario, repeats))
        .max()
        .unwrap_or(0);
    // Use one thread per core, or fewer if the simulations would exceed half of the memory.
    let threads = (muster_host::machine::memory_bytes() / 2 / bytes_max.max(1))
        .clamp(1, muster_host::machine::cores().max(1).into());
    std::thread::scope(|scope| {
        let (sender, receiver) = mpsc::channel();
        for sender in vec![sender; threads as usize] {
            scope.spawn(move || {
                loop {
                    // With 3 seeds, runs 0 to 2 belong to the first simulation, 3 to 5 to the
                    // second, and so on.
                    let run_index = next_run_index.fetch_add(1, Ordering::Relaxed);
                    let Some(simulation) = simulations.get(run_index / seeds) else {
                        return;
                    };
                    let seed = repeats.first_seed.wrapping_add((run_index % seeds) as u64);
                    if sender
                        .send((
                            run_index,
                            simulate_scenario(
                                &simulation.name,
                                &simulation.scenario,
                                seed,
                                &simulation.overrides,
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
        // Threads finish in any order, so hold each report until all earlier reports have arrived.
        let mut reports = vec![Vec::new(); simulations.len()];
        let mut out_of_order = BTreeMap::new();
        let mut next_to_report = 0;
        for (run_index, report) in receiver {
            out_of_order.insert(run_index, report);
            while let Some(mut report) = out_of_order.remove(&next_to_report) {
                on_report(&report)?;
                report.tasks = Vec::new();
                reports[next_to_report / seeds].push(report);
                next_to_report += 1;
            }
        }
        Ok(reports)
    })
}

/// Estimates a simulation's memory use: 8,000 bytes per worker plus a fixed amount per task. The
/// numbers are extrapolated from the `million` scenario.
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
    overrides: &[Override],
    lists_tasks: bool,
) -> RunReport {
    let options = RunOptions {
        name: name.to_owned(),
        seed,
        overrides: overrides.iter().map(|(key, value)| format!("{key}={value}")).collect(),
        stopwatch: Some(stopwatch_ns),
        lists_tasks,
        placement: None,
    };
    // The name of a sweep's simulation already has its overrides.
    let unnamed_overrides = options.overrides.iter().filter(|text| !name.contains(text.as_str()));
    let overrides_text: String = unnamed_overrides.map(|text| format!(" {text}")).collect();
    let title = format!("{name}, seed {seed}{overrides_text}");
    eprintln!("muster: simulating {title}");
    let clock = Clock::start();
    let started = clock.now();
    let mut next_line_at = started + PROGRESS_INTERVAL_MIN;
    let mut report = run_with_progress(scenario, &options, &mut |progress| {
        let now = clock.now();
        if now >= next_line_at {
            eprintln!("muster: {title}: {}", describe_progress(scenario, progress));
            // Lengthen the interval, so that an hour takes only a few dozen lines.
            next_line_at = now + PROGRESS_INTERVAL_MIN.max(Span(now.since(started).0 / 5));
        }
    });
    report.wall_s = clock.now().since(started).as_secs_f64();
    report.event_us = report.wall_s * 1e6 / report.events.max(1) as f64;
    eprintln!("muster: {title}: {}", simulation::completion(&report));
    report
}

fn describe_progress(scenario: &Scenario, progress: Progress) -> String {
    let planned = scenario.span.map(|span| format!(" of {}", seconds(span.0.as_secs_f64())));
    format!(
        "{}{} simulated, {} of {} tasks ended",
        seconds(progress.simulated.as_secs_f64()),
        planned.unwrap_or_default(),
        count(progress.tasks_ended),
        count(progress.tasks)
    )
}

/// The shortest time between two lines of progress.
const PROGRESS_INTERVAL_MIN: Span = Span::secs(2);

/// Returns monotonic time in nanoseconds. The resolution is one microsecond, but rounding errors
/// cancel out over many measurements.
fn stopwatch_ns() -> u64 {
    static CLOCK: OnceLock<Clock> = OnceLock::new();
    CLOCK.get_or_init(Clock::start).now().0.saturating_mul(1000)
}
