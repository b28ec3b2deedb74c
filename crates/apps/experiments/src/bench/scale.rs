//! `muster bench scale`: measures a real master and real foremen with thousands of workers.

use std::path::Path;

use clap::Args;
use muster_host::output::write_stdout;
use muster_node::runtime::SystemError;
use muster_node::runtime::runtime;
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_report::amounts;
use muster_report::table::Table;
use muster_session::scratch::{Cleanup, command_scratch};
use muster_sim::scenario::Costs;
use serde::Serialize;

use crate::role_costs::{CostMeter, RoleCosts};

/// Options of `bench scale`.
#[derive(Args, Debug)]
pub struct ScaleArgs {
    /// Number of workers, each with one CPU core
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..=12_000))]
    workers: u32,
    /// Numbers of foremen to measure; with 0, the workers connect directly to the master
    #[arg(long, value_name = "N[,N...]", value_delimiter = ',', default_value = "0,8", value_parser = clap::value_parser!(u32).range(0..=100))]
    foremen: Vec<u32>,
    /// Time that each task waits
    #[arg(long, default_value = "30", value_parser = parse_seconds)]
    seconds: f64,
    /// Print each measurement as a line of JSON
    #[arg(long)]
    json: bool,
}

/// The results of a run, with the JSON schema `muster.bench.scale/1`.
#[derive(Debug, Serialize)]
struct ScaleResults {
    schema: &'static str,
    workers: u32,
    foremen: u32,
    task_s: f64,
    /// Seconds from starting the workers until all are connected.
    connect_s: f64,
    /// Slot utilisation, from 0 to 1.
    slots_busy: f64,
    /// Seconds from the restart of a killed foreman until all its workers have reconnected.
    back_after_foreman_s: Option<f64>,
    back_after_master_s: f64,
    master: RoleCosts,
    /// Summed over all foremen. Likewise, `worker` is summed over all workers.
    foreman: RoleCosts,
    worker: RoleCosts,
    /// Cost parameters for a simulator scenario. Measured only without foremen.
    costs: Option<Costs>,
}

/// Runs the benchmark and prints the results.
pub fn run(args: &ScaleArgs) -> Result<(), CommandError> {
    let scratch = command_scratch(Cleanup::Remove)?;
    let runtime = runtime()?;
    for &foremen in &args.foremen {
        let results = runtime.block_on(measure(scratch.path(), args, foremen))?;
        write_stdout(if args.json {
            format!("{}\n", serde_json::json!(results))
        } else {
            format_results(&results)
        })
        .map_err(SystemError)?;
    }
    Ok(())
}

async fn measure(dir: &Path, args: &ScaleArgs, foremen: u32) -> Result<ScaleResults, CommandError> {
    eprintln!("muster: connecting {} workers below {foremen} foremen", args.workers);
    let mut meter = CostMeter::start(dir, foremen, args.workers).await?;
    eprintln!("muster: running tasks of {} s", args.seconds);
    let slots_busy = meter.measure_tasks(Span((args.seconds * 1e6) as u64)).await?;
    meter.measure_bursts().await?;
    meter.measure_files().await?;
    let costs = (foremen == 0).then(|| meter.costs()).transpose()?;
    meter.occupy_workers().await?;
    eprintln!("muster: killing and starting parents");
    let [master, foreman, worker] = meter.roles;
    Ok(ScaleResults {
        schema: "muster.bench.scale/1",
        workers: args.workers,
        foremen,
        task_s: args.seconds,
        connect_s: meter.connect_s,
        slots_busy,
        // `restart` takes 0 for the master, and 1 for the first foreman.
        back_after_foreman_s: if foremen > 0 {
            Some(meter.federation.restart(1).await?)
        } else {
            None
        },
        back_after_master_s: meter.federation.restart(0).await?,
        master,
        foreman,
        worker,
        costs,
    })
}

fn format_results(results: &ScaleResults) -> String {
    let caption = format!(
        "{} workers below {} foremen, tasks of {} s: {:.3} of the slots busy",
        results.workers, results.foremen, results.task_s, results.slots_busy
    );
    let mut table = Table::new(caption, ["", "master", "all foremen", "all workers"]);
    let mut add_row = |name: &str, metric: fn(&RoleCosts) -> f64| {
        table.push(
            [name.to_owned()].into_iter().chain(
                [&results.master, &results.foreman, &results.worker]
                    .map(|role| amounts::number(metric(role))),
            ),
        );
    };
    add_row("CPU time during these tasks (s)", |role| role.seconds);
    add_row("  for a new worker (us)", |role| role.handshake_us);
    add_row("  for an idle worker in a second (us)", |role| role.connection_us);
    add_row("  for one of these tasks (us)", |role| role.task_us);
    add_row("  for a task when all end at once (us)", |role| role.burst_task_us);
    add_row("  for a task of a large batch (us)", |role| role.batch_task_us);
    add_row("  for a small input (us)", |role| role.file_us);
    add_row("  for a byte of a large input (ns)", |role| role.byte_ns);
    add_row("memory for an idle worker (kB)", |role| role.idle_worker_bytes / 1e3);
    add_row("  for a busy worker (kB)", |role| role.busy_worker_bytes / 1e3);
    add_row("  for a waiting task (kB)", |role| role.waiting_task_bytes / 1e3);
    let mut text = table.plain();
    for (event, seconds) in [
        ("their start", Some(results.connect_s)),
        ("a killed foreman's restart", results.back_after_foreman_s),
        ("a killed master's restart", Some(results.back_after_master_s)),
    ] {
        text.extend(
            seconds
                .map(|seconds| format!("all workers are connected {seconds:.1} s after {event}\n")),
        );
    }
    text.extend(results.costs.map(|costs| format!("for a scenario: {}", costs.to_toml())));
    text + "\n"
}

fn parse_seconds(text: &str) -> Result<f64, &'static str> {
    let seconds = text.trim_end_matches('s').parse().ok();
    seconds
        .filter(|seconds| (0.01..=3_600.0).contains(seconds))
        .ok_or("write seconds from 0.01 to 3600")
}
