//! `muster sim validate`: measures the simulator's error on this host.
//!
//! Each of three workloads runs on a federation of real processes, and in the simulator with parameters measured before.
//! Both have the same tasks, run times and files, and lose the same workers at the same times. The simulation uses no
//! result of the real run.

use std::fs;
use std::path::PathBuf;

use clap::builder::PossibleValue;
use clap::{Args, ValueEnum};
use muster_frontend::FileError;
use muster_frontend::local::embedded::site_name;
use muster_frontend::local::scratch::Scratch;
use muster_frontend::local::scratch::{Cleanup, command_scratch};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::validation::{RunSummary, ValidationResult, host_table};
use muster_sim::validation::{HostParameters, Model, Workload, WorkloadKind};
use muster_transport::clock::Clock;
use serde_json::json;

use crate::error::JsonError;
use crate::output::print;
use crate::runtime::runtime;
use crate::simulation::{SimError, calibrate, real_run, workload_files};

/// Measure the simulator's error: run workloads for real and simulated; exit code 1 if a makespan is off by more than
/// 10 %
#[derive(Args, Debug)]
pub struct ValidateArgs {
    /// Workload to run; may be repeated [default: all]
    #[arg(long, value_enum)]
    workload: Vec<WorkloadName>,
    /// Number of tasks of each workload [default: as many as take 5 to 10 seconds]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=TASKS_MAX))]
    tasks: Option<u32>,
    /// Seed of the run times and of the simulation
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Write the scenarios and run times to this directory
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Print each workload as a line of JSON
    #[arg(long)]
    json: bool,
}

/// The value of `--workload`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct WorkloadName(WorkloadKind);

impl ValueEnum for WorkloadName {
    fn value_variants<'a>() -> &'a [WorkloadName] {
        &[
            WorkloadName(WorkloadKind::Sleeps),
            WorkloadName(WorkloadKind::Files),
            WorkloadName(WorkloadKind::Churn),
        ]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let help = match self.0 {
            WorkloadKind::Sleeps => {
                "Sleeps of random lengths: scheduling, and the cost of starting a task"
            }
            WorkloadKind::Files => "Short sleeps with inputs and outputs: files, caches, bandwidth",
            WorkloadKind::Churn => {
                "Sleeps while workers are killed and restarted: lost attempts and retries"
            }
        };
        Some(PossibleValue::new(self.0.name()).help(help))
    }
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
    let mut is_near = true;
    for kind in WorkloadKind::ALL {
        if !args.workload.is_empty() && !args.workload.contains(&WorkloadName(kind)) {
            continue;
        }
        let workload = Workload::new(kind, args.tasks, args.seed);
        eprintln!("muster: {}: {}", kind.name(), workload.description());
        let result = runtime.block_on(both(args, &scratch, &workload, &host))?;
        print(&if args.json {
            line(&result, &host)?
        } else {
            result.text() + "\n"
        })?;
        is_near &= result.is_near();
    }
    Ok(if is_near {
        ExitCode::Success
    } else {
        ExitCode::Failed
    })
}

async fn both(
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
    let begun = clock.now();
    let report = model.run(&staged.tasks, args.seed);
    let report = report.map_err(|bad| SimError::Scenario {
        path: workload.kind.name().to_owned(),
        bad,
    })?;
    Ok(ValidationResult {
        workload: workload.kind.name().to_owned(),
        description: workload.description(),
        real,
        simulated: RunSummary::of_simulation(&report),
        simulating_s: clock.now().since(begun).as_secs_f64(),
    })
}

/// Returns a result as a line of JSON with the schema `muster.sim.validate/1`.
fn line(result: &ValidationResult, host: &HostParameters) -> Result<String, CommandError> {
    let of = |value: serde_json::Result<serde_json::Value>| value.map_err(JsonError);
    let line = json!({
        "schema": "muster.sim.validate/1",
        "workload": result.workload,
        "machine": of(serde_json::to_value(host))?,
        "real": of(serde_json::to_value(&result.real))?,
        "simulated": of(serde_json::to_value(&result.simulated))?,
        "ratio": result.ratio(),
        "is_near": result.is_near(),
    });
    Ok(format!("{line}\n"))
}

/// More tasks would take a day.
const TASKS_MAX: i64 = 1_000_000;
