//! `muster demo`: starts a temporary federation on this host, and runs one of the examples
//! in `crates/apps/demo` on it.

use std::fs;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use muster_demo::record::Record;
use muster_demo::run::Run;
use muster_demo::tasks::DemoTasks;
use muster_demo::{Exchange, ensemble, federation, page, summary};
use muster_embedded::embedded::{EmbeddedFederation, FederationPlan};
use muster_host::clock::Clock;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_session::FileError;
use muster_session::scratch::{Cleanup, command_scratch};

use crate::error::InvalidOptions;
use crate::runtime::{Interrupt, runtime};

/// Run an example project on this computer, and write a report
#[derive(Args, Debug)]
pub struct DemoArgs {
    /// Name of the example, or `list`
    #[arg(default_value = "replica-exchange")]
    name: DemoName,
    /// Number of sites of replica-exchange, each with a foreman
    #[arg(long, default_value_t = SITES, value_parser = clap::value_parser!(u32).range(1..=PROCESSES_MAX))]
    sites: u32,
    /// Total number of workers of replica-exchange, each with one CPU core
    #[arg(long, default_value_t = WORKERS, value_parser = clap::value_parser!(u32).range(1..=PROCESSES_MAX))]
    workers: u32,
    /// Number of rounds of replica-exchange; each round runs one task per temperature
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
    /// Two projects on three shared sites, while workers come and go and processes are killed
    Federation,
}

/// Runs an example, or lists the examples. Failed tasks are reported through the exit code.
pub fn demo(args: &DemoArgs) -> Result<ExitCode, CommandError> {
    match args.name {
        DemoName::List => {
            println!("replica-exchange  ubiquitin at eight temperatures that trade replicas");
            println!(
                "federation        two projects on three shared sites, with a catalog and faults"
            );
            Ok(ExitCode::Success)
        }
        DemoName::ReplicaExchange => runtime()?.block_on(replica_exchange(args)),
        DemoName::Federation => runtime()?.block_on(whole_federation(args)),
    }
}

async fn whole_federation(args: &DemoArgs) -> Result<ExitCode, CommandError> {
    if (args.sites, args.workers, args.rounds) != (SITES, WORKERS, ensemble::ROUNDS) {
        let reason = "--sites, --workers and --rounds apply only to the demo replica-exchange; \
                      federation follows a fixed script";
        return Err(InvalidOptions(reason.to_owned()).into());
    }
    let mut interrupt = Interrupt::listen()?;
    create_dir(&args.output_dir)?;
    let federation_dir = command_scratch(Cleanup::Remove)?;
    let options = federation::Options {
        seed: args.seed,
        work_dir: federation_dir.path(),
        output_dir: &args.output_dir,
    };
    let exit = federation::run(options, interrupt.received()).await;
    if matches!(exit, Ok(ExitCode::Failed) | Err(_)) {
        keep_logs(federation_dir.path(), &args.output_dir)?;
    }
    exit
}

async fn replica_exchange(args: &DemoArgs) -> Result<ExitCode, CommandError> {
    let dir = create_dir(&args.output_dir)?;
    let exchange = ensemble::exchange(args.seed);
    print_introduction(args, &exchange);
    let mut interrupt = Interrupt::listen()?;
    let clock = Clock::start();
    let federation_dir = command_scratch(Cleanup::Remove)?;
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
    let mut run = Run::new(clock, federation.client(), exchange, args.rounds, record);
    let final_states_dir = dir.join("final");
    let is_interrupted = tokio::select! {
        ending = run.run(&tasks, &final_states_dir) => ending.map(|()| false)?,
        () = interrupt.received() => true,
    };
    let (exchange, mut record) = run.into_parts();
    record.finish(clock.now());
    let exit = if is_interrupted {
        eprintln!("interrupted: {}", summary::progress(&exchange, &record, args.rounds));
        ExitCode::Interrupted
    } else {
        report(args, &exchange, &record, &dir)?
    };
    federation.stop().await;
    if exit == ExitCode::Failed {
        keep_logs(federation_dir.path(), &args.output_dir)?;
    }
    Ok(exit)
}

fn print_introduction(args: &DemoArgs, exchange: &Exchange) {
    let temperatures = exchange.plan().ladder.temperatures().len();
    let sites = args.sites;
    let workers = args.workers;
    let rounds = args.rounds;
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
    dir: &Path,
) -> Result<ExitCode, CommandError> {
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

/// Copies the logs of a federation that has failed to `output_dir/logs`.
fn keep_logs(federation_dir: &Path, output_dir: &Path) -> Result<(), FileError> {
    let logs = output_dir.join("logs");
    create_dir(&logs)?;
    // The directory is missing if no process has started.
    for entry in fs::read_dir(federation_dir.join("state")).into_iter().flatten().flatten() {
        if entry.path().extension().is_some_and(|extension| extension == "log") {
            let copy = logs.join(entry.file_name());
            fs::copy(entry.path(), &copy).map_err(|error| FileError::new(&copy, error))?;
        }
    }
    eprintln!("logs of the federation: {}", logs.display());
    Ok(())
}

const SITES: u32 = 2;
const WORKERS: u32 = 4;

/// Limit on `--sites` and `--workers`, so that one host can run all the processes.
const PROCESSES_MAX: i64 = 256;
