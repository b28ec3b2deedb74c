//! `muster bench wide-area`: measures and simulates workloads at a site behind a slow network link.
//! A *shape* is one of the built-in workloads, for example a chain of dependent tasks.
//!
//! Each measurement has a new master, foreman and workers on this host. A UDP proxy between master
//! and foreman delays and limits their packets.

use std::fs;
use std::path::Path;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use muster_host::output::write_stdout;
use muster_node::runtime::{SystemError, runtime};
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_report::text_table::{Align, TextTable};
use muster_session::FileError;
use muster_session::scratch::{Cleanup, command_scratch};
use muster_sim::validation::HostParameters;
use muster_sim::validation::wide_area::{WideAreaLink, WorkShape, predict_seconds};
use serde::Serialize;

use super::median;
use crate::{SimError, calibrate, real_run};

/// Options of `bench wide-area`.
#[derive(Args, Debug)]
pub struct WideAreaArgs {
    /// Workload to measure; may be repeated [default: all]
    #[arg(long, value_parser = PossibleValuesParser::new(WorkShape::ALL.map(WorkShape::name)).try_map(parse_shape))]
    shape: Vec<WorkShape>,
    /// Simulated one-way delay of packets in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 50, value_parser = clap::value_parser!(u64).range(0..=1_000))]
    delay: u64,
    /// Simulated bandwidth in megabits per second
    #[arg(long, value_name = "MBIT", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    rate: u64,
    /// Number of rounds; the result is the median
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Print each workload as a line of JSON
    #[arg(long)]
    json: bool,
}

/// The results for one workload, with the JSON schema `muster.bench.wide-area/1`.
#[derive(Debug, Serialize)]
struct WideAreaResults {
    schema: &'static str,
    shape: &'static str,
    /// From the first submit to the last outcome, median of the rounds.
    seconds: f64,
    /// The theoretical lower bound for this workload, given the link's delay and bandwidth.
    least_seconds: f64,
    /// `seconds` relative to `least_seconds`.
    ratio: f64,
    /// The simulator's prediction of `seconds`.
    simulated_seconds: f64,
}

/// Runs the benchmark and prints the results.
pub fn run(args: &WideAreaArgs) -> Result<(), CommandError> {
    let scratch = command_scratch(Cleanup::Remove)?;
    let runtime = runtime()?;
    let link = WideAreaLink {
        round_trip: Span::millis(2 * args.delay),
        // 1 Mbit/s is 125 000 bytes per second.
        bytes_per_s: args.rate * 125_000,
    };
    eprintln!("muster: measuring this machine");
    let host = runtime.block_on(measure_host(scratch.path(), args.rounds))?;
    let mut table =
        TextTable::new([Align::Left, Align::Right, Align::Right, Align::Right, Align::Right]);
    table.row([&"work", &"time", &"least", &"ratio", &"simulated"]);
    let is_chosen = |shape: &WorkShape| args.shape.is_empty() || args.shape.contains(shape);
    for shape in WorkShape::ALL.into_iter().filter(is_chosen) {
        eprintln!("muster: {}: {}", shape.name(), shape.description());
        let mut inputs = Vec::new();
        let work = shape.work(&host, |digest, contents| {
            let path = scratch.path().join(digest.to_string());
            fs::write(&path, contents).map_err(|error| FileError::new(&path, error))?;
            inputs.push((digest, path));
            Ok::<_, FileError>(())
        })?;
        // A layer is a group of tasks that are submitted together. The real run needs only the
        // tasks themselves, without the data for the simulator.
        let layers = Vec::from_iter(
            work.iter().map(|layer| Vec::from_iter(layer.tasks.iter().map(|task| task.0.clone()))),
        );
        let mut times = Vec::new();
        for _ in 0..args.rounds {
            let dir = tempfile::tempdir_in(scratch.path()).map_err(SystemError)?;
            let run = real_run::run_at_site(dir.path(), Some(link), shape.name(), &layers, &inputs);
            times.push(runtime.block_on(run)?.makespan_s);
        }
        let seconds = median(times);
        let least_seconds = shape.makespan_lower_bound(link).as_secs_f64();
        let path = shape.name().to_owned();
        let simulated = predict_seconds(&work, &host, link);
        let results = WideAreaResults {
            schema: "muster.bench.wide-area/1",
            shape: shape.name(),
            seconds,
            least_seconds,
            ratio: seconds / least_seconds,
            simulated_seconds: simulated.map_err(|bad| SimError::Scenario { path, bad })?,
        };
        if args.json {
            write_stdout(format!("{}\n", serde_json::json!(results))).map_err(SystemError)?;
        }
        let [time, lower_bound, simulated] = [seconds, least_seconds, results.simulated_seconds]
            .map(|seconds| format!("{seconds:.2} s"));
        let ratio = format!("{:.2}", results.ratio);
        table.row([&shape.description(), &time, &lower_bound, &ratio, &simulated]);
    }
    if !args.json {
        write_stdout(table.to_string()).map_err(SystemError)?;
    }
    Ok(())
}

/// Calibrates the simulator for this host. Keeps the best value of each parameter over several
/// rounds, because background load can only make a measurement worse.
async fn measure_host(dir: &Path, rounds: u32) -> Result<HostParameters, CommandError> {
    // `false` skips the measurement of worker restarts.
    let mut best = calibrate::measure(dir, false).await?;
    for round in 1..rounds.min(CALIBRATIONS_MAX) {
        let next = calibrate::measure(&dir.join(format!("round-{round}")), false).await?;
        best.fsync_us = best.fsync_us.min(next.fsync_us);
        best.latency_us = best.latency_us.min(next.latency_us);
        best.bytes_per_s = best.bytes_per_s.max(next.bytes_per_s);
        best.start_us = best.start_us.min(next.start_us);
        best.script_us = best.script_us.min(next.script_us);
    }
    Ok(best)
}

fn parse_shape(name: String) -> Result<WorkShape, String> {
    let mut shapes = WorkShape::ALL.into_iter();
    shapes.find(|shape| shape.name() == name).ok_or(name)
}

/// Maximum number of calibration rounds. Each takes about five seconds.
const CALIBRATIONS_MAX: u32 = 3;
