//! `muster sim from`: derives a simulator scenario from a real run's event log.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;

use clap::Args;
use muster_experiments::SimError;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_session::FileError;
use muster_sim::replay::{LoggedRun, RunScenario, WorkerChoice};

use crate::args::EventSource;
use crate::output::print;

/// Print a scenario that simulates the tasks, files, dependencies and workers of a real run
#[derive(Args, Debug)]
pub struct FromArgs {
    #[command(flatten)]
    source: EventSource,
}

/// Prints the scenario to standard output, and the assumptions behind it to standard error.
pub fn run(args: &FromArgs) -> Result<ExitCode, CommandError> {
    let log = args.source.log()?;
    let scenario = scenario_of(&read_log(log.path())?, log.path(), WorkerChoice::default())?;
    for line in &scenario.assumptions {
        eprintln!("muster: {line}");
    }
    print(&scenario.text)
}

/// Reads an event log.
pub fn read_log(path: &Path) -> Result<LoggedRun, FileError> {
    let mut run = LoggedRun::default();
    let to_file_error = |source| FileError::new(path, source);
    for line in BufReader::new(File::open(path).map_err(to_file_error)?).split(b'\n') {
        run.add_line(&line.map_err(to_file_error)?);
    }
    Ok(run)
}

/// Builds a scenario from `run`. `path` is used only in error messages.
pub fn scenario_of(
    run: &LoggedRun,
    path: &Path,
    choice: WorkerChoice,
) -> Result<RunScenario, SimError> {
    run.scenario(choice).map_err(|why| SimError::Replay { path: path.to_owned(), why })
}
