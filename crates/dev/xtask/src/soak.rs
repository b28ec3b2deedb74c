//! `cargo xtask soak`: long-running tests. By default, it runs the test targets named `soak` and
//! the simulator with many seeds, and then repeats the end-to-end tests with longer fault
//! injection. Subcommands run individual scenarios.

use std::process::{Command, ExitCode};

use anyhow::Result;

use crate::runner::Runner;
use crate::rust_tests::{FaultLength, RustTests};
use crate::steps::{EarlyEnd, StepRunner};
use crate::test_build::{Profile, TestBuild};
use crate::{cargo, parse_numeric_options, python, suite};

/// An end-to-end test that has a long version.
pub struct LongVersion {
    /// The value of `MUSTER_SOAK` that selects the long version.
    name: &'static str,
    /// The test target, and a filter for the test's name.
    selection: [&'static str; 2],
    success_message: &'static str,
}

pub const YEAR: LongVersion = LongVersion {
    name: "year",
    selection: ["soak", "year::p7_"],
    success_message: "400 days have passed",
};
pub const PARALLEL: LongVersion = LongVersion {
    name: "parallel",
    selection: ["slow", "like_parallel::"],
    success_message: "no difference is silent",
};
pub const OBJECTS: LongVersion = LongVersion {
    name: "objects",
    selection: ["slow", "site_storage::x12_objects"],
    success_message: "every object is right",
};
pub const CAMPUSES: LongVersion = LongVersion {
    name: "campuses",
    selection: ["slow", "far_campuses::c11_"],
    success_message: "every result is right",
};
const RESUME: LongVersion = LongVersion {
    name: "resume",
    selection: ["slow", "_model::u2_"],
    success_message: "the commands follow the model",
};

/// Runs until something fails or all rounds are done.
pub fn run(options: &[&str]) -> Result<ExitCode> {
    let [seeds, rounds] = parse_numeric_options(options, [("--seeds", 20_000), ("--rounds", 20)])?;
    run_optimised(|steps, runner| {
        run_all(steps, runner, seeds, rounds)?;
        Ok(format!("soaked: {seeds} seeds and {rounds} rounds of process tests without a failure"))
    })
}

/// Runs the long version of one end-to-end test.
pub fn run_test(test: &LongVersion) -> Result<ExitCode> {
    run_optimised(|steps, runner| run_long_version(steps, runner, test))
}

/// Runs 500 random operation sequences in each model-based client test. These tests cover resuming,
/// waiting, retrying, task keys and studies.
pub fn run_models() -> Result<ExitCode> {
    let pytest_arguments = ["crates/python/tests/slow/test_keys_model.py", "--sequences=500"];
    run_optimised(|steps, runner| {
        let commands = run_long_version(steps, runner, &RESUME)?;
        Ok([commands, python::test_selection(steps, runner, &pytest_arguments)?].join("\n"))
    })
}

/// Runs the Folding@Work example workload on real batch systems, with injected faults. Needs root
/// to start the batch systems and to run each host as a different user.
pub fn run_folding() -> Result<ExitCode> {
    run_optimised(|steps, runner| {
        python::run_folding(steps, runner)?;
        Ok("both campaigns are right".to_owned())
    })
}

/// Runs the long multi-site scenario in `tests/network/unattended.py` with a release build.
pub fn run_campaign(options: &[&str]) -> Result<ExitCode> {
    let [seed] = parse_numeric_options(options, [("--seed", 1)])?;
    let mut campaign = Command::new("unshare");
    campaign
        .args(["--mount", "python3", "-B", "tests/network/unattended.py"])
        .arg(cargo::release_binary()?)
        .arg(seed.to_string());
    let mut steps = StepRunner::default();
    let result = steps
        .run("build: release", &mut cargo::command(&["build", "--release"]))
        .and_then(|()| steps.run("campaign", &mut campaign));
    steps.print_times();
    steps.finish(result.map(|()| println!("\nevery output is right")))
}

/// Makes the optimised build of the slow tests, and then calls `run`.
fn run_optimised(
    run: impl FnOnce(&mut StepRunner, &Runner) -> Result<String, EarlyEnd>,
) -> Result<ExitCode> {
    suite::run_steps(TestBuild::for_suite(Profile::Optimised), |steps, runner| {
        suite::build_artifacts(steps, runner.build)?;
        run(steps, runner)
    })
}

/// Keeps root privileges, because `tests/soak/year.rs` runs each host as a different user.
fn run_long_version(
    steps: &mut StepRunner,
    runner: &Runner,
    test: &LongVersion,
) -> Result<String, EarlyEnd> {
    let mut command = runner.build.cargo(&["test", "--profile", runner.build.profile.name()]);
    command.args(["--workspace", "--test"]).args(test.selection).args(["--", "--nocapture"]);
    runner.set_variables(command.env("MUSTER_SOAK", test.name));
    steps.run(test.name, &mut command)?;
    Ok(test.success_message.to_owned())
}

fn run_all(
    steps: &mut StepRunner,
    runner: &Runner,
    seeds: u64,
    rounds: u64,
) -> Result<(), EarlyEnd> {
    RustTests::new("soak tests", &["--workspace", "--test", "soak"]).run(steps, runner)?;
    for (profile, divisor) in PROFILES {
        run_chaos(steps, profile, seeds / divisor)?;
    }
    // This script installs batch systems, so it needs root on a dedicated host.
    let mut check = Command::new("python3");
    runner.set_variables(check.arg("tests/batch/check.py"));
    steps.run("workers on batch systems", &mut check)?;
    let mut pods = Command::new("python3");
    runner.set_variables(pods.arg("tests/batch/kubernetes_node.py"));
    steps.run("workers on Kubernetes", &mut pods)?;
    let packages = ["--package", suite::END_TO_END_PACKAGE, "--package", suite::PYTHON_EXTENSION];
    let selection = [packages, ["--test", "quick", "--test", "slow"]].concat();
    let tests = RustTests { name: "tests", selection: &selection, fault_length: FaultLength::Long };
    for round in 1..=rounds {
        println!("round {round} of {rounds}: {}", tests.run(steps, runner)?);
    }
    Ok(())
}

/// Runs an optimised simulator with random faults from `profile`, once for each of `seeds` seeds.
/// For the `default` profile with enough seeds, also checks that every two compatible features of
/// Muster were used together by at least one task.
fn run_chaos(steps: &mut StepRunner, profile: &str, seeds: u64) -> Result<(), EarlyEnd> {
    let mut command = cargo::command(&["run", "--profile", Profile::Optimised.name()]);
    command.args(["--package", "muster-chaos", "--example", "chaos", "--"]);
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
const PROFILES: [(&str, u64); 12] = [
    ("default", 1),
    ("pairs", 10),
    ("crashes", 10),
    ("network", 10),
    ("disks", 10),
    ("away", 10),
    ("nodes", 10),
    ("large", 100),
    ("fair", 100),
    ("sites", 10),
    ("catalog", 10),
    ("standby", 1),
];

/// The number of seeds needed to cover the rarest pairs of features.
const ALL_PAIRS_SEEDS_MIN: u64 = 20_000;
