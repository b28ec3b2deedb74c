//! `cargo xtask soak`: long-running tests. By default, it runs the simulator with many seeds, and
//! then repeats the end-to-end tests with longer fault injection. Subcommands run individual
//! scenarios.

use std::process::{Command, ExitCode};

use anyhow::Result;

use crate::runner::Runner;
use crate::steps::{EarlyEnd, StepRunner};
use crate::suite::{self, FaultTestLength};
use crate::{cargo, parse_numeric_options, python};

/// Runs until something fails or all rounds are done.
pub fn run(options: &[&str]) -> Result<ExitCode> {
    let [seeds, rounds] = parse_numeric_options(options, [("--seeds", 20_000), ("--rounds", 20)])?;
    let runner = Runner::new()?;
    let mut steps = StepRunner::default();
    let result = run_steps(&mut steps, &runner, seeds, rounds);
    let summary =
        format!("soaked: {seeds} seeds and {rounds} rounds of process tests without a failure");
    suite::finish(steps, &runner, result.map(|()| summary))
}

/// Runs one end-to-end test with `MUSTER_SOAK` set to `name`, which selects the test's long
/// version. Root privileges are kept, because `tests/src/year.rs` runs each host as a different
/// user.
pub fn run_test(name: &'static str, test: &str, summary: &str) -> Result<ExitCode> {
    let runner = Runner::new()?;
    let mut steps = StepRunner::default();
    let mut command = cargo::command(&["test", "--workspace", "--lib", test, "--", "--nocapture"]);
    runner.set_variables(command.env("MUSTER_SOAK", name));
    let result = suite::build_binary(&mut steps).and_then(|()| steps.run(name, &mut command));
    suite::finish(steps, &runner, result.map(|()| summary.to_owned()))
}

/// Runs 500 random operation sequences in each model-based client test. These tests cover resuming,
/// waiting, retrying, task keys and studies.
pub fn run_models() -> Result<ExitCode> {
    let runner = Runner::new()?;
    let mut steps = StepRunner::default();
    let mut command = cargo::command(&["test", "--workspace", "--lib", "_model::u2_"]);
    runner.set_variables(command.env("MUSTER_SOAK", "resume"));
    let pytest_arguments = [
        "crates/python/tests/test_keys_model.py",
        "crates/python/tests/test_reruns_model.py",
        "--sequences=500",
    ];
    let result = suite::build_artifacts(&mut steps)
        .and_then(|()| steps.run("resume", &mut command))
        .and_then(|()| python::test_selection(&mut steps, &runner, &pytest_arguments));
    suite::finish(steps, &runner, result)
}

/// Runs the Folding@Work example workload on real batch systems, with injected faults. Needs root
/// to start the batch systems and to run each host as a different user.
pub fn run_folding() -> Result<ExitCode> {
    let runner = Runner::new()?;
    let mut steps = StepRunner::default();
    let result =
        suite::build_artifacts(&mut steps).and_then(|()| python::run_folding(&mut steps, &runner));
    suite::finish(steps, &runner, result.map(|()| "both campaigns are right".to_owned()))
}

/// Runs the long multi-site scenario in `tests/network/unattended.py` with a release build.
pub fn run_campaign(options: &[&str]) -> Result<ExitCode> {
    let [seed] = parse_numeric_options(options, [("--seed", 1)])?;
    let (runner, mut steps) = (Runner::new()?, StepRunner::default());
    let mut campaign = Command::new("unshare");
    campaign
        .args(["--mount", "python3", "-B", "tests/network/unattended.py"])
        .arg(cargo::release_binary()?)
        .arg(seed.to_string());
    let result = steps
        .run("build: release", &mut cargo::command(&["build", "--release"]))
        .and_then(|()| steps.run("campaign", &mut campaign));
    suite::finish(steps, &runner, result.map(|()| "every output is right".to_owned()))
}

fn run_steps(
    steps: &mut StepRunner,
    runner: &Runner,
    seeds: u64,
    rounds: u64,
) -> Result<(), EarlyEnd> {
    suite::run_long_tests(steps, runner)?;
    for (profile, divisor) in PROFILES {
        run_chaos(steps, profile, seeds / divisor)?;
    }
    // This script installs batch systems, so it needs root on a dedicated host.
    steps.run("workers on batch systems", Command::new("python3").arg("tests/batch/check.py"))?;
    for round in 1..=rounds {
        let summary =
            suite::run_tests(steps, &["--package", "muster-tests"], runner, FaultTestLength::Long)?;
        println!("round {round} of {rounds}: {summary}");
    }
    Ok(())
}

/// Runs an optimised simulator with random faults from `profile`, once for each of `seeds` seeds.
/// For the `default` profile with enough seeds, also checks that every two compatible features of
/// Muster were used together by at least one task.
fn run_chaos(steps: &mut StepRunner, profile: &str, seeds: u64) -> Result<(), EarlyEnd> {
    let mut command = cargo::command(&["run", "--profile", suite::OPTIMISED_PROFILE]);
    command.args(["--package", suite::SIMULATOR, "--example", "chaos", "--"]);
    // The seeds start at 0.
    command.args(["0", &seeds.to_string(), profile]);
    if profile == "default" && seeds >= ALL_PAIRS_SEEDS_MIN {
        command.arg("--all-pairs");
    }
    steps.run(&format!("chaos: {profile}"), &mut command)
}

/// The simulator's fault profiles as `(name, divisor)`. With `--seeds 20000`, a profile with the
/// divisor 10 runs 2,000 seeds. The divisor is 10 if `default` already includes the profile's
/// faults, and 100 if one seed takes a hundred times as long.
const PROFILES: [(&str, u64); 11] = [
    ("default", 1),
    ("pairs", 10),
    ("crashes", 10),
    ("network", 10),
    ("disks", 10),
    ("away", 10),
    ("large", 100),
    ("fair", 100),
    ("sites", 10),
    ("catalog", 10),
    ("standby", 1),
];

/// The number of seeds needed to cover the rarest pairs of features.
const ALL_PAIRS_SEEDS_MIN: u64 = 20_000;
