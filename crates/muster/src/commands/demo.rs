//! `muster demo`: starts a temporary master, foremen and workers on this host, and runs the example
//! in `examples/replica-exchange` on them.

use std::fs;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use muster_demo::record::Record;
use muster_demo::rounds::{Ending, Rounds};
use muster_demo::tasks::DemoTasks;
use muster_demo::{Exchange, ensemble, page, summary};
use muster_frontend::FileError;
use muster_frontend::local::embedded::{EmbeddedFederation, FederationPlan};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_transport::clock::Clock;
use tempfile::TempDir;

use crate::runtime::{Interrupt, runtime};

/// Run an example project on this computer, and write a report
#[derive(Args, Debug)]
pub struct DemoArgs {
    /// Name of the example, or `list`
    #[arg(default_value = "replica-exchange")]
    name: DemoName,
    /// Number of sites, each with a foreman
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=PROCESSES_MAX))]
    sites: u32,
    /// Total number of workers, each with one CPU core
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=PROCESSES_MAX))]
    workers: u32,
    /// Number of rounds; each round runs one task per temperature
    #[arg(long, default_value_t = ensemble::ROUNDS, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seed for the random number generator
    #[arg(long, default_value_t = ensemble::SEED)]
    seed: u64,
    /// Directory for the report and the final states
    #[arg(long, value_name = "DIR", default_value = "muster-demo")]
    output_dir: PathBuf,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum DemoName {
    /// List the examples
    List,
    /// Ubiquitin at eight temperatures that exchange replicas
    ReplicaExchange,
}

/// Runs an example, or lists the examples. Failed tasks are reported through the exit code.
pub fn demo(args: &DemoArgs) -> Result<ExitCode, CommandError> {
    match args.name {
        DemoName::List => {
            println!("replica-exchange  ubiquitin at eight temperatures that trade replicas");
            Ok(ExitCode::Success)
        }
        DemoName::ReplicaExchange => runtime()?.block_on(replica_exchange(args)),
    }
}

async fn replica_exchange(args: &DemoArgs) -> Result<ExitCode, CommandError> {
    let dir = create_dir(&args.output_dir)?;
    let exchange = ensemble::exchange(args.seed);
    print_introduction(args, &exchange);
    let mut interrupt = Interrupt::listen()?;
    let clock = Clock::start();
    let federation_dir = create_federation_dir(&dir)?;
    let tasks = DemoTasks::new(federation_dir.path())?;
    let mut record = Record::new(&exchange, args.workers);
    let federation = EmbeddedFederation::start(FederationPlan {
        sites: args.sites,
        workers: args.workers,
        cores_per_worker: 1,
        memory_per_worker: None,
        is_pinned: false,
        has_event_log: false,
        dir: federation_dir.path().join("state"),
    })
    .await?;
    record.add_event(clock.now(), "master and sites are up");
    let mut rounds = Rounds::new(clock, federation.client(), &tasks, exchange, record);
    let final_states_dir = dir.join("final");
    let ending = tokio::select! {
        ending = rounds.run(args.rounds, &final_states_dir) => ending?,
        () = interrupt.received() => Ending::Interrupted,
    };
    let (exchange, mut record) = rounds.into_parts();
    record.finish(clock.now());
    let exit = report(args, &exchange, &record, ending, &dir)?;
    federation.stop().await;
    if exit == ExitCode::Failed {
        eprintln!("logs of the federation: {}", federation_dir.keep().display());
    }
    Ok(exit)
}

fn print_introduction(args: &DemoArgs, exchange: &Exchange) {
    let temperatures = exchange.plan().ladder.temperatures().len();
    let (sites, workers, rounds) = (args.sites, args.workers, args.rounds);
    println!(
        "Replica exchange of ubiquitin (76 residues, Go model): {rounds} rounds at {temperatures} temperatures, each task runs an external program;"
    );
    println!(
        "after each round neighbouring temperatures try to trade replicas. Federation: 1 master, {sites} sites, {workers} workers."
    );
}

/// Prints the results and writes the HTML report.
fn report(
    args: &DemoArgs,
    exchange: &Exchange,
    record: &Record,
    ending: Ending,
    dir: &Path,
) -> Result<ExitCode, CommandError> {
    if ending == Ending::Interrupted {
        eprintln!("interrupted: {}", summary::progress(exchange, record, args.rounds));
        return Ok(ExitCode::Interrupted);
    }
    let checks = summary::checks(exchange, record);
    let report = dir.join("report.html");
    fs::write(&report, page::page(exchange, record, &checks))
        .map_err(|error| FileError::new(&report, error))?;
    println!();
    println!("{}", summary::energies(exchange, record).plain());
    println!("{}", summary::pairs(exchange).plain());
    println!("{}", summary::counts(record));
    for (check, sentence) in &checks {
        println!("{}: {sentence}", check.word());
    }
    println!("report: {}", args.output_dir.join("report.html").display());
    Ok(if summary::has_failed(&checks) { ExitCode::Failed } else { ExitCode::Success })
}

/// Creates a directory and returns its absolute path.
fn create_dir(dir: &Path) -> Result<PathBuf, FileError> {
    let absolute = fs::create_dir_all(dir).and_then(|()| dir.canonicalize());
    absolute.map_err(|error| FileError::new(dir, error))
}

/// Creates a new directory for the federation. It is removed unless the run fails.
fn create_federation_dir(dir: &Path) -> Result<TempDir, FileError> {
    let federation_dir = tempfile::Builder::new().prefix("federation-").tempdir_in(dir);
    federation_dir.map_err(|error| FileError::new(dir, error))
}

/// Limit on `--sites` and `--workers`, so that one host can run all the processes.
const PROCESSES_MAX: i64 = 256;
