//! `muster sim replay`: reports a real run from its master's journal, and simulates it under other policies.
//!
//! The simulated scenario is built from the master's event log, as for `muster sim from`. Tasks
//! that appear only in the journal are then added.

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use clap::Args;
use muster_experiments::reports::recorded_run::{RunStatistics, policy_table};
use muster_experiments::{Repeats, SimError, Simulation, simulate_all};
use muster_master::MasterEvent;
use muster_migrate::{MigrateError, journal};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::task::Algorithm;
use muster_report::amounts;
use muster_report::escape::escape_lines;
use muster_sim::replay::{JournaledRun, LoggedRun, NotReplayable, WorkerChoice};
use muster_sim::scenario::{Override, Scenario, sweep};
use muster_study::dirs;
use serde_json::json;

use super::from::{read_log, scenario_of};
use crate::args::{LAST_RUN, default_state_dir, journal_dir};
use crate::output::print;

/// Summarize a real run from its journal, and simulate it with other scheduling policies
#[derive(Args, Debug)]
pub struct ReplayArgs {
    /// What to replay: a project on this host, `last` for the latest `muster run`, a master's state
    /// directory, or a directory kept by `muster run --keep`
    journal: PathBuf,
    /// Scheduling algorithm to simulate; may be repeated [default: all]
    #[arg(long, value_name = "ALGORITHM")]
    algorithm: Vec<String>,
    /// Override fast_abort, retries or any scenario key; each value is simulated separately
    #[arg(long, value_name = "KEY=VALUE[,VALUE...]")]
    set: Vec<String>,
    /// Workers per site [default: as in the real run]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    workers_per_site: Option<u32>,
    /// CPU cores per worker [default: as in the real run]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    cores: Option<u32>,
    /// Seed for the random number generator
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Print lines of JSON: the statistics of the run, then each simulation
    #[arg(long)]
    json: bool,
}

/// Prints the statistics of the run, and simulates it under each policy.
pub fn run(args: &ReplayArgs) -> Result<ExitCode, CommandError> {
    let settings = overrides_per_simulation(args)?;
    let (logged, journaled) = read_run(&args.journal)?;
    let choice = WorkerChoice { workers_per_site: args.workers_per_site, cores: args.cores };
    let scenario = scenario_of(&logged, &args.journal, choice)?;
    let statistics = RunStatistics::of(&journaled);
    print(&if args.json {
        let line = json!({"schema": "muster.sim.replay/1", "master": journaled.master.0, "facts": statistics, "real_seconds": scenario.makespan_s});
        format!("{line}\n")
    } else {
        let real = scenario
            .makespan_s
            .map_or_else(|| "unknown without an event log".to_owned(), amounts::seconds);
        escape_lines(&format!(
            "{}{}\nThe real makespan is {real}.\n\n",
            // `start_count` counts the master's starts. It is 0 for `last`, which has no journal.
            if journaled.start_count > 0 { statistics.text() } else { String::new() },
            scenario.assumptions.join("\n")
        ))
    })?;
    let mut simulations = Vec::new();
    for set in settings {
        let scenario =
            Scenario::load(
                &scenario.text,
                &set,
                &mut |_| Err("a replay reads no files".to_owned()),
            )
            .map_err(SimError::Set)?;
        simulations.push(Simulation {
            name: args.journal.display().to_string(),
            scenario,
            overrides: set,
        });
    }
    crate::output::warn_if_unoptimised();
    let reports = simulate_all(&simulations, Repeats::new(args.seed, 1), |report| {
        super::run::print_if_json(args.json.then_some(report))
    })?;
    if !args.json {
        print(&escape_lines(&policy_table(&reports.concat()).plain()))?;
    }
    Ok(ExitCode::Success)
}

/// Reads the event log and journal for `source`, which is a project name, `last` or a directory.
fn read_run(source: &Path) -> Result<(LoggedRun, JournaledRun), CommandError> {
    let project_dir = default_state_dir(&source.to_string_lossy()).ok();
    let project_dir = project_dir.filter(|dir| dir.is_dir() && !source.exists());
    let dir = journal_dir(project_dir.as_deref().unwrap_or(source));
    if dir == Path::new("last") && !dir.exists() {
        return Ok((read_log(&dirs::state()?.join(LAST_RUN))?, JournaledRun::default()));
    }
    let log = dir.join("../events.jsonl");
    let mut logged = if log.is_file() { read_log(&log)? } else { LoggedRun::default() };
    let journaled = read_journal(&dir, &logged)?;
    logged.add_journal(&journaled);
    Ok((logged, journaled))
}

/// Returns the overrides for each simulation, starting with the unchanged baseline.
fn overrides_per_simulation(args: &ReplayArgs) -> Result<Vec<Vec<Override>>, SimError> {
    let mut algorithms = args.algorithm.clone();
    if args.algorithm.is_empty() && args.set.is_empty() {
        algorithms = Algorithm::ALL.map(|(_, name)| name.to_owned()).into();
    }
    let mut specs = args.set.clone();
    if !algorithms.is_empty() {
        specs.push(format!("algorithm={}", algorithms.join(",")));
    }
    let overrides = sweep(&specs).map_err(SimError::Set)?;
    Ok(std::iter::once(Vec::new()).chain(overrides).collect())
}

/// Reads the journal of a master in `dir`.
fn read_journal(dir: &Path, logged: &LoggedRun) -> Result<JournaledRun, CommandError> {
    let not_replayable = |why| SimError::Replay { path: dir.to_owned(), why };
    let mut run = JournaledRun::default();
    let result = journal::read(dir, |_, event: &MasterEvent| {
        // A master's journal begins with an event that records the master's start.
        if run.start_count == 0
            && !matches!(event, MasterEvent::Opened(_) | MasterEvent::Restored(_))
        {
            return Err(None);
        }
        run.apply(event.clone());
        Ok(())
    });
    match result {
        Err(None | Some(MigrateError::Record { .. })) if run.start_count == 0 => {
            return Err(not_replayable(NotReplayable::Foreman).into());
        }
        Err(Some(error)) => return Err(error.into()),
        Err(None) | Ok(()) => {}
    }
    // Compaction may have removed all task outcomes from the journal. That is an error only if the
    // event log has no outcomes either.
    if !logged.has_runs() {
        run.check_replayable().map_err(not_replayable)?;
    }
    Ok(run)
}
