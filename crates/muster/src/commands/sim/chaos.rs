//! `muster sim chaos`: injects random faults into simulated federations, and checks Muster's
//! guarantees, for example that each task has exactly one outcome. Each random seed yields one
//! federation and its faults.

use std::ops::Range;

use clap::Args;
use muster_chaos::federation::{ChaosReport, Profile, describe_seed, run_seeds};
use muster_host::clock::Clock;
use muster_proto::diagnostic::{CommandError, ExitCode};
use serde_json::json;

use crate::error::JsonError;
use crate::output::print;

/// Inject random faults into simulated federations; exit with status 1 if a guarantee is violated
#[derive(Args, Debug)]
pub struct ChaosArgs {
    /// Number of seeds
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Kind of federations and faults: default, pairs, crashes, network, disks, files, large, fair, sites, away, updates, nodes, catalog or standby
    #[arg(long, value_name = "NAME", default_value = "default", value_parser = parse_profile)]
    profile: Profile,
    /// Print the parameters of each seed before it runs
    #[arg(long, short)]
    verbose: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn parse_profile(name: &str) -> Result<Profile, String> {
    Profile::named(name).map_err(|error| error.to_string())
}

/// Runs all seeds. Exits with status 1 if any guarantee was violated.
pub fn run(args: &ChaosArgs) -> Result<ExitCode, CommandError> {
    crate::output::warn_if_unoptimised();
    let clock = Clock::start();
    let start = clock.now();
    let seeds = args.first..args.first.saturating_add(args.seeds);
    let report =
        if args.json { run_seeds(seeds, &args.profile) } else { run_and_print(seeds, args)? };
    let wall_s = clock.now().since(start).as_secs_f64();
    print(&if args.json { as_json(&report, wall_s)? } else { summary(&report, wall_s) })?;
    Ok(if report.failures.is_empty() { ExitCode::Success } else { ExitCode::Failed })
}

/// Runs one seed at a time, and prints each violation as soon as it is found.
fn run_and_print(seeds: Range<u64>, args: &ChaosArgs) -> Result<ChaosReport, CommandError> {
    let mut report = ChaosReport::default();
    for seed in seeds {
        if args.verbose || args.seeds == 1 {
            print(&format!("seed {seed}: {}\n", describe_seed(seed, &args.profile)))?;
        }
        let seed_report = run_seeds(seed..seed.saturating_add(1), &args.profile);
        for failure in &seed_report.failures {
            print(&format!("{failure}\n"))?;
        }
        report.merge(seed_report);
    }
    Ok(report)
}

fn as_json(report: &ChaosReport, wall_s: f64) -> Result<String, CommandError> {
    let failures = serde_json::to_value(&report.failures).map_err(JsonError)?;
    let line = json!({
        "schema": ChaosReport::SCHEMA,
        "seeds": report.seeds,
        "failures": failures,
        "wall_s": wall_s,
    });
    Ok(format!("{line}\n"))
}

fn summary(report: &ChaosReport, wall_s: f64) -> String {
    let mut text = format!(
        "{} seeds, {} broke a guarantee; {} events, {} tasks, {} runs, {wall_s:.1} s\n",
        report.seeds,
        report.failures.len(),
        report.events,
        report.tasks,
        report.runs
    );
    if let Some(share) = report.share {
        text += &format!(
            "the smallest share of a master at a shared foreman was {:.2} of an even share; the longest wait for a start was {}\n",
            share.least_share, share.longest_wait
        );
    }
    text
}
