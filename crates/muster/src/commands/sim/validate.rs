//! `muster sim validate`: measures the simulator's error on this host.
//!
//! Each workload runs twice: on real processes, and in the simulator, which is first calibrated for
//! this host. Both runs have the same tasks, run times and files, and lose the same workers at the
//! same times. Their makespans (total run times) are then compared.
//!
//! The simulation knows nothing of the real run. The exception is `LimitCase::Replay`, whose
//! scenario is built from the real run's event log.
//!
//! Workloads come in three groups. A `WorkloadKind` is a basic workload of sleeping tasks. A
//! `LimitCase` tests a limit of the simulator, such as a saturated master or a full network link. A
//! `SiteCase` is a scenario file that drives both the real run and the simulation.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser};
use muster_embedded::embedded::site_name;
use muster_experiments::many_workers::ManyWorkers;
use muster_experiments::reports::validation::{RunSummary, ValidationResult, host_table};
use muster_experiments::role_costs::measure_slow_master;
use muster_experiments::{
    SimError, calibrate, real_run, simulate_scenario, site_run, workload_files,
};
use muster_host::clock::Clock;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_session::FileError;
use muster_session::scratch::{Cleanup, Scratch, command_scratch};
use muster_sim::replay::WorkerChoice;
use muster_sim::scenario::{ParsedJob, Scenario};
use muster_sim::validation::limit_cases::{LimitCase, MANY_WORKERS, real_tasks};
use muster_sim::validation::site_cases::SiteCase;
use muster_sim::validation::{HostParameters, Model, Workload, WorkloadKind};
use serde_json::json;

use super::from::{read_log, scenario_of};
use crate::error::{JsonError, SystemError};
use crate::output::print;
use crate::runtime::runtime;

/// Measure the simulator's error by running and simulating the same workloads; exit with status 1
/// if a makespan differs by more than 10 %, or 25 % when a CPU is saturated
#[derive(Args, Debug)]
pub struct ValidateArgs {
    /// Workload to run; may be repeated [default: all]
    #[arg(long, value_parser = workload_names())]
    workload: Vec<String>,
    /// Number of tasks per workload [default: enough to run for 5 to 50 seconds]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=TASKS_MAX))]
    tasks: Option<u32>,
    /// Random seed for generating the run times and for the simulation
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Write the scenarios, run times and real results to this directory
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Print each workload as a line of JSON
    #[arg(long)]
    json: bool,
}

/// Returns the values of `--workload`.
fn workload_names() -> PossibleValuesParser {
    let descriptions = [
        "sleeps of random lengths: scheduling, and the cost of starting a task",
        "short sleeps with inputs and outputs: files, caches, bandwidth",
        "sleeps while workers are killed and restarted: lost attempts and retries",
    ];
    let basic_workloads = WorkloadKind::ALL.map(WorkloadKind::name).into_iter().zip(descriptions);
    let all = basic_workloads.chain(LimitCase::ALL.map(|(_, name, help)| (name, help)));
    let all = all.chain(SiteCase::ALL.map(|case| (case.name, case.description)));
    PossibleValuesParser::new(all.map(|(name, help)| PossibleValue::new(name).help(help)))
}

/// Runs and simulates the workloads, and prints both results.
pub fn run(args: &ValidateArgs) -> Result<ExitCode, CommandError> {
    if let Some(dir) = &args.keep {
        fs::create_dir_all(dir).map_err(|error| FileError::new(dir, error))?;
    }
    let scratch = command_scratch(Cleanup::Remove)?;
    let runtime = runtime()?;
    eprintln!("muster: measuring this machine");
    let host = runtime.block_on(calibrate::measure(scratch.path(), true))?;
    if !args.json {
        print(&(host_table(&host).plain() + "\n"))?;
    }
    let mut all_within_tolerance = true;
    let is_chosen =
        |name: &str| args.workload.is_empty() || args.workload.iter().any(|chosen| chosen == name);
    let mut report = |result: ValidationResult| {
        all_within_tolerance &= result.is_within_tolerance();
        print(&if args.json { json_line(&result, &host)? } else { result.text() + "\n" })
    };
    for kind in WorkloadKind::ALL.into_iter().filter(|kind| is_chosen(kind.name())) {
        let workload = Workload::new(kind, args.tasks, args.seed);
        eprintln!("muster: {}: {}", kind.name(), workload.description());
        report(runtime.block_on(validate_basic_workload(args, &scratch, &workload, &host))?)?;
    }
    let mut slow_master = None;
    for (case, name, description) in LimitCase::ALL.into_iter().filter(|case| is_chosen(case.1)) {
        // The cases with `MANY_WORKERS` slow the master down until its CPU is saturated. Only these
        // cases specify a number of foremen. The simulator needs the costs of the slowed master, so
        // measure them once.
        if case.foremen().is_some() && slow_master.is_none() {
            eprintln!("muster: measuring the costs of a master");
            slow_master = Some(runtime.block_on(measure_slow_master(scratch.path()))?);
        }
        eprintln!("muster: {name}: {description}");
        let dir = scratch.path().join(name);
        let layers = case.layers(args.tasks, args.seed);
        let real = runtime.block_on(run_limit_case(case, &dir, &layers))?;
        let scenario_toml = if case == LimitCase::Replay {
            let log = dir.join(real_run::SITE_EVENT_LOG);
            scenario_of(&read_log(&log)?, &log, WorkerChoice::default())?.text
        } else {
            case.to_toml(&layers, &host, case.foremen().and(slow_master))
        };
        report(ValidationResult {
            is_saturated: case.foremen().is_some(),
            ..compare(args, name, description, &scenario_toml, real)?
        })?;
    }
    for case in SiteCase::ALL.iter().filter(|case| is_chosen(case.name)) {
        eprintln!("muster: {}: {}", case.name, case.description);
        let scenario_toml = case.to_toml(args.tasks, args.seed);
        let dir = scratch.path().join(case.name);
        let real = runtime.block_on(site_run::run(&parse(case.name, &scenario_toml)?, &dir));
        report(compare(
            args,
            case.name,
            case.description,
            &scenario_toml,
            real.map_err(SystemError)?,
        )?)?;
    }
    Ok(if all_within_tolerance { ExitCode::Success } else { ExitCode::Failed })
}

/// Simulates the scenario of a real run, and saves the scenario and the real results for `--keep`.
fn compare(
    args: &ValidateArgs,
    name: &str,
    description: &str,
    scenario: &str,
    real: RunSummary,
) -> Result<ValidationResult, CommandError> {
    if let Some(dir) = &args.keep {
        let results = serde_json::to_string_pretty(&real).map_err(JsonError)? + "\n";
        for (extension, text) in [("toml", scenario), ("json", &results)] {
            let path = dir.join(name).with_extension(extension);
            fs::write(&path, text).map_err(|error| FileError::new(&path, error))?;
        }
    }
    crate::output::warn_if_unoptimised();
    let simulated = simulate_scenario(name, &parse(name, scenario)?, args.seed, &[], true);
    Ok(ValidationResult {
        workload: name.to_owned(),
        description: description.to_owned(),
        real,
        simulated: RunSummary::of_simulation(&simulated),
        simulating_s: simulated.wall_s,
        is_saturated: false,
    })
}

fn parse(name: &str, scenario: &str) -> Result<Scenario, SimError> {
    Scenario::parse(scenario).map_err(|bad| SimError::Scenario { path: name.to_owned(), bad })
}

/// Runs a case's tasks on real processes, with their state in `dir`. `layers` holds the tasks in
/// batches, in the order in which they are submitted.
async fn run_limit_case(
    case: LimitCase,
    dir: &Path,
    layers: &[Vec<ParsedJob>],
) -> Result<RunSummary, CommandError> {
    fs::create_dir_all(dir).map_err(SystemError)?;
    let mut inputs = Vec::new();
    let layers = real_tasks(layers, |digest, contents| {
        let path = dir.join(digest.to_string());
        inputs.push((digest, path.clone()));
        fs::write(path, contents).map_err(SystemError)
    })?;
    let Some(foremen) = case.foremen() else {
        return real_run::run_at_site(dir, case.link(), "validation", &layers, &inputs).await;
    };
    let mut federation = ManyWorkers::start(dir, foremen).await?;
    federation.start_workers(MANY_WORKERS).await?;
    // Give the workers time to open their file transfer connections, which they do last.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    federation.slow_master_down().map_err(SystemError)?;
    let summary = real_run::run_layers(&federation.client, "validation", &layers).await?;
    // Omit per-link statistics, because the simulation reports only a total over all foremen.
    Ok(RunSummary { links: Vec::new(), ..summary })
}

async fn validate_basic_workload(
    args: &ValidateArgs,
    scratch: &Scratch,
    workload: &Workload,
    host: &HostParameters,
) -> Result<ValidationResult, CommandError> {
    let dir = scratch.path().join(workload.kind.name());
    let staged = workload_files::stage(workload, &dir.join("inputs"))?;
    let real = real_run::run(workload, &staged, &dir).await?;
    let model = Model::new(workload, host, site_name);
    if let Some(keep) = &args.keep {
        for (name, text) in model.files() {
            let path = keep.join(name);
            fs::write(&path, text).map_err(|error| FileError::new(&path, error))?;
        }
    }
    let clock = Clock::start();
    let start = clock.now();
    let report = model.run(&staged.tasks, args.seed);
    let report =
        report.map_err(|bad| SimError::Scenario { path: workload.kind.name().to_owned(), bad })?;
    Ok(ValidationResult {
        workload: workload.kind.name().to_owned(),
        description: workload.description(),
        real,
        simulated: RunSummary::of_simulation(&report),
        is_saturated: false,
        simulating_s: clock.now().since(start).as_secs_f64(),
    })
}

/// Returns a result as a line of JSON with the schema `muster.sim.validate/1`.
fn json_line(result: &ValidationResult, host: &HostParameters) -> Result<String, CommandError> {
    let check_json = |value: serde_json::Result<serde_json::Value>| value.map_err(JsonError);
    let line = json!({
        "schema": "muster.sim.validate/1",
        "workload": result.workload,
        "machine": check_json(serde_json::to_value(host))?,
        "real": check_json(serde_json::to_value(&result.real))?,
        "simulated": check_json(serde_json::to_value(&result.simulated))?,
        "ratio": result.ratio(),
        "error_max": result.error_max(),
        "is_near": result.is_within_tolerance(),
    });
    Ok(format!("{line}\n"))
}

/// Upper limit for `--tasks`. More tasks would take a day to run.
const TASKS_MAX: i64 = 1_000_000;
