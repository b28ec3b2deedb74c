//! `cargo xtask soak`: runs the simulator with many seeds, and then repeats the process tests with
//! long faults.

use std::process::{Command, ExitCode};

use anyhow::Result;

use crate::runner::Runner;
use crate::steps::{EarlyEnd, StepRunner};
use crate::suite::{self, Faults};
use crate::{cargo, numbers, python};

/// Runs until something fails or all rounds are done.
pub fn run(options: &[&str]) -> Result<ExitCode> {
    let [seeds, rounds] = numbers(options, [("--seeds", 20_000), ("--rounds", 20)])?;
    let runner = Runner::new()?;
    let mut steps = StepRunner::default();
    let ended = run_steps(&mut steps, &runner, seeds, rounds);
    let summary =
        format!("soaked: {seeds} seeds and {rounds} rounds of process tests without a failure");
    suite::finish(steps, &runner, ended.map(|()| summary))
}

/// Runs one process test with `MUSTER_SOAK` set to `name`, which selects its long version. Root
/// privileges are kept, because `tests/src/year.rs` runs each host as a different user.
pub fn run_test(name: &'static str, test: &str, summary: &str) -> Result<ExitCode> {
    let runner = Runner::new()?;
    let mut steps = StepRunner::default();
    let mut command = cargo::command(&["test", "--workspace", "--lib", test, "--", "--nocapture"]);
    runner.set_variables(command.env("MUSTER_SOAK", name));
    let ended = suite::build_binary(&mut steps).and_then(|()| steps.run(name, &mut command));
    suite::finish(steps, &runner, ended.map(|()| summary.to_owned()))
}

/// Runs 500 sequences of each client-side model test: resumes, waits and retries, keys and studies.
pub fn run_models() -> Result<ExitCode> {
    let runner = Runner::new()?;
    let mut steps = StepRunner::default();
    let mut command = cargo::command(&["test", "--workspace", "--lib", "_model::u2_"]);
    runner.set_variables(command.env("MUSTER_SOAK", "resume"));
    let keys = [
        "crates/python/tests/test_keys_model.py",
        "crates/python/tests/test_reruns_model.py",
        "--sequences=500",
    ];
    let ended = suite::build_artifacts(&mut steps)
        .and_then(|()| steps.run("resume", &mut command))
        .and_then(|()| python::test_selection(&mut steps, &runner, &keys));
    suite::finish(steps, &runner, ended)
}

/// Runs Folding@Work on real batch systems, with faults. Needs root to start the batch systems and
/// to run each host as a different user.
pub fn run_folding() -> Result<ExitCode> {
    let runner = Runner::new()?;
    let mut steps = StepRunner::default();
    let ended =
        suite::build_artifacts(&mut steps).and_then(|()| python::run_folding(&mut steps, &runner));
    suite::finish(
        steps,
        &runner,
        ended.map(|()| "both campaigns are right".to_owned()),
    )
}

/// Runs the unattended campaign of `tests/network/unattended.py` with a release build.
pub fn run_campaign(options: &[&str]) -> Result<ExitCode> {
    let [seed] = numbers(options, [("--seed", 1)])?;
    let (runner, mut steps) = (Runner::new()?, StepRunner::default());
    let mut campaign = Command::new("unshare");
    campaign
        .args(["--mount", "python3", "-B", "tests/network/unattended.py"])
        .arg(cargo::release_binary()?)
        .arg(seed.to_string());
    let ended = steps
        .run(
            "build: release",
            &mut cargo::command(&["build", "--release"]),
        )
        .and_then(|()| steps.run("campaign", &mut campaign));
    suite::finish(
        steps,
        &runner,
        ended.map(|()| "every output is right".to_owned()),
    )
}

fn run_steps(
    steps: &mut StepRunner,
    runner: &Runner,
    seeds: u64,
    rounds: u64,
) -> Result<(), EarlyEnd> {
    suite::build_binary(steps)?;
    for (profile, part) in PROFILES {
        run_chaos(steps, profile, seeds / part)?;
    }
    // This script installs batch systems, so it needs root on a dedicated host.
    steps.run(
        "workers on batch systems",
        Command::new("python3").arg("tests/batch/check.py"),
    )?;
    for round in 1..=rounds {
        let summary =
            suite::run_tests(steps, &["--package", "muster-tests"], runner, Faults::Long)?;
        println!("round {round} of {rounds}: {summary}");
    }
    Ok(())
}

/// Runs the simulator's chaos tests with `seeds` seeds of a profile, in an optimised build. With
/// enough seeds, the `default` profile must also cover each allowed pair of features on one task.
fn run_chaos(steps: &mut StepRunner, profile: &str, seeds: u64) -> Result<(), EarlyEnd> {
    let mut command = cargo::command(&["run", "--profile", suite::OPTIMISED_PROFILE]);
    command.args(["--package", suite::SIMULATOR, "--example", "chaos", "--"]);
    command.args(["0", &seeds.to_string(), profile]);
    if profile == "default" && seeds >= ALL_PAIRS_SEEDS_MIN {
        command.arg("--all-pairs");
    }
    steps.run(&format!("chaos: {profile}"), &mut command)
}

/// The chaos profiles, each with a divisor for the number of seeds. The divisor is 10 if `default`
/// already includes the profile's faults, and 100 if a seed costs a hundred times as much.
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
