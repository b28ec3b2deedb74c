//! `muster sim replay`: reports a real run from its master's journal, and simulates it under other policies.
//!
//! The tasks are those of the journal, with their files and measured run times. What a journal does not record is
//! assumed, and the assumptions are printed: submit times, the number of workers over time, their cores, the links.

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use clap::Args;
use muster_master::MasterEvent;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::machine::Record;
use muster_proto::task::Algorithm;
use muster_report::escape::escape_lines;
use muster_report::recorded_run::{RunStatistics, policy_table};
use muster_sim::replay::{AssumedWorkers, JournaledRun, NotReplayable, simulate};
use muster_sim::run::RunOptions;
use muster_sim::scenario::{Override, sweep};
use muster_store::journal;
use serde_json::json;

use crate::args::journal_dir;
use crate::error::{JsonError, RecordError};
use crate::output::print;
use crate::simulation::SimError;
use crate::simulation::measured;

/// Report a real run from its journal, and simulate it under other policies
#[derive(Args, Debug)]
pub struct ReplayArgs {
    /// State directory of a master, or the directory that `run --keep` has printed
    journal: PathBuf,
    /// Scheduling algorithm to simulate; may be repeated [default: all]
    #[arg(long, value_name = "ALGORITHM")]
    algorithm: Vec<String>,
    /// Override to simulate, one for each value: fast_abort, retries, or any key of a scenario
    #[arg(long, value_name = "KEY=VALUE[,VALUE...]")]
    set: Vec<String>,
    /// Workers of each site [default: as many as appear in the outcomes]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    workers_per_site: Option<u32>,
    /// Cores of each worker [default: as many as a task needs]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    cores: Option<u32>,
    /// Seed of all random numbers
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Print lines of JSON: the statistics of the run, then each simulation
    #[arg(long)]
    json: bool,
}

/// Prints the statistics of the run, and simulates it under each policy.
pub fn run_time(args: &ReplayArgs) -> Result<ExitCode, CommandError> {
    let settings = settings(args)?;
    let run_time = read_journal(&journal_dir(&args.journal))?;
    let statistics = RunStatistics::of(&run_time);
    let workers = AssumedWorkers::of(&run_time, args.workers_per_site, args.cores);
    print(&if args.json {
        statistics_line(&statistics, &run_time)
    } else {
        escape_lines(&(NO_TIMES.to_owned() + &statistics.text() + &assumptions(&workers, args)))
    })?;
    let mut reports = Vec::new();
    for set in &settings {
        let asked = RunOptions {
            name: args.journal.display().to_string(),
            seed: args.seed,
            set: set
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect(),
            stopwatch: None,
            lists_tasks: false,
        };
        let report = measured(&asked, || simulate(&run_time, &workers, set, &asked))
            .map_err(SimError::Set)?;
        if args.json {
            let line = serde_json::to_string(&report).map_err(JsonError)?;
            print(&(line + "\n"))?;
        }
        reports.push(report);
    }
    if !args.json {
        print(&escape_lines(&policy_table(&reports).plain()))?;
    }
    Ok(ExitCode::Success)
}

/// Returns the overrides of each simulation. The first has none.
fn settings(args: &ReplayArgs) -> Result<Vec<Vec<Override>>, SimError> {
    let mut algorithms = args.algorithm.clone();
    if args.algorithm.is_empty() && args.set.is_empty() {
        algorithms = Algorithm::ALL.map(|(_, name)| name.to_owned()).into();
    }
    let mut specs = args.set.clone();
    if !algorithms.is_empty() {
        specs.push(format!("algorithm={}", algorithms.join(",")));
    }
    let changed = sweep(&specs).map_err(SimError::Set)?;
    Ok(std::iter::once(Vec::new()).chain(changed).collect())
}

/// Returns the statistics as a line of JSON with the schema `muster.sim.replay/1`.
fn statistics_line(statistics: &RunStatistics, run_time: &JournaledRun) -> String {
    let line = json!({
        "schema": "muster.sim.replay/1",
        "master": run_time.master.0,
        "facts": statistics,
    });
    format!("{line}\n")
}

fn assumptions(workers: &AssumedWorkers, args: &ReplayArgs) -> String {
    let sites = workers.sites.iter();
    let sites: Vec<String> = sites
        .map(|(site, workers)| format!("{site} (workers: {workers})"))
        .collect();
    let cores = match args.cores {
        Some(_) => "from --cores".to_owned(),
        None => "as many as a task needs; --cores N if they had more".to_owned(),
    };
    format!(
        "Simulated sites: {}; cores of each worker: {} ({cores}).\n\
         Workers are present from the start and never lost, on links of 20 ms and 1 Gbit/s.\n\
         All tasks are submitted at once. Each takes as long as it did, or else the mean of its \
         category.\n\
         A task that failed fails at each attempt. Cancelled tasks are left out.\n\n",
        sites.join(", "),
        workers.cores,
    )
}

/// Reads the journal of a master in `dir`.
fn read_journal(dir: &Path) -> Result<JournaledRun, CommandError> {
    let not_replayable = |why| SimError::Replay {
        path: dir.to_owned(),
        why,
    };
    let mut run_time = JournaledRun::default();
    for record in journal::read(dir)? {
        let (lsn, bytes) = record?;
        let event = MasterEvent::decode(&bytes);
        let is_masters = matches!(event, Ok(MasterEvent::Opened(_))) || run_time.starts > 0;
        if !is_masters {
            return Err(not_replayable(NotReplayable::Foreman).into());
        }
        run_time.apply(event.map_err(|source| RecordError {
            path: dir.to_owned(),
            record: lsn.0,
            source,
        })?);
    }
    run_time.check_replayable().map_err(not_replayable)?;
    Ok(run_time)
}

const NO_TIMES: &str = "\
A journal has no times of day: not when tasks were submitted, nor when they ended, so there is no real makespan here.
Lengths are those that workers measured of runs that count; attempts that were lost or failed before are only numbers.\n
";
