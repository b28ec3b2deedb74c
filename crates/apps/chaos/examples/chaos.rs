//! Runs chaos tests, which are simulations with random faults: `chaos [FIRST_SEED [END_SEED
//! [PROFILE [--all-pairs]]]]`. The end seed is exclusive.
//!
//! With `--all-pairs`, the command also checks that the seeds have tested Muster's features in
//! combination. It fails unless every two compatible features were both used by at least one task.

use std::process::ExitCode;

use muster_chaos::checkers::Scope;
use muster_chaos::federation::{ChaosReport, Profile, describe_seed, run_seeds};

fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let number = |index: usize| args.get(index).map(|arg| arg.parse::<u64>()).transpose();
    let first = number(0)?.unwrap_or(0);
    let end = number(1)?.unwrap_or(first + 1);
    let profile = Profile::named(args.get(2).map_or("default", String::as_str))?;
    if end == first + 1 {
        println!("{}", describe_seed(first, &profile));
    }
    let mut report = ChaosReport::default();
    for seed in first..end {
        let seed_report = run_seeds(seed..seed + 1, &profile);
        seed_report.failures.iter().for_each(|failure| println!("{failure}"));
        report.merge(seed_report);
    }
    let failed: Vec<u64> = report.failures.iter().map(|failure| failure.seed).collect();
    println!(
        "{} seeds, {} tasks, {} runs, {} repeats, {} events; failed: {failed:?}",
        report.seeds, report.tasks, report.runs, report.recomputed, report.events
    );
    // The worst fairness measured while several masters competed for the same workers.
    if let Some(share) = report.share {
        println!("{share:?}");
    }
    let mut missing = Vec::new();
    if args.get(3).is_some_and(|arg| arg == "--all-pairs") {
        missing.extend(report.coverage.missing(Scope::Task).iter().map(ToString::to_string));
        println!("{} pair(s) not reached: {}", missing.len(), missing.join(" "));
    }
    Ok(if failed.is_empty() && missing.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
