//! `cargo xtask test`: the quick tests or the slow tests, of the workspace or of one crate.
//!
//! A test's location gives its [`Tier`]. One build of the workspace produces a tier's tests, the
//! `muster` executable and the Python extension. End-to-end tests find the executable through
//! `MUSTER_BIN`, and pip packages the extension without rebuilding it.

use std::process::{Command, ExitCode};
use std::thread;

use anyhow::{Context as _, Result, bail};

use crate::failures::Failure;
use crate::runner::Runner;
use crate::rust_tests::RustTests;
use crate::steps::{EarlyEnd, StepRunner};
use crate::test_build::{OPTIMISED_OPTION, Profile, TestBuild};
use crate::tidy::dependencies::PackageGraph;
use crate::{cargo, python};

/// The package with the end-to-end tests.
pub const END_TO_END_PACKAGE: &str = "muster-tests";
/// The Python extension's package, which has no Rust tests. Selecting it along with another package
/// enables the same dependency features as a workspace build, which avoids a rebuild.
pub const PYTHON_EXTENSION: &str = "muster-python";
/// The module of the end-to-end tests whose results depend on getting CPU time promptly.
const ALONE_MODULE: &str = "alone::";

/// The tests that one command runs. The tests in targets named `soak` belong to `cargo xtask soak`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// The tests that a plain `cargo test` runs, and the quick pytest suites.
    Quick,
    /// The test targets named `slow`, and the slow pytest suites.
    Slow,
}

impl Tier {
    fn profile(self) -> Profile {
        match self {
            Tier::Quick => Profile::Dev,
            Tier::Slow => Profile::Optimised,
        }
    }
}

/// Runs the tests that the arguments of `cargo xtask test` select, and then prints a summary.
pub fn run(arguments: &[&str]) -> Result<ExitCode> {
    require_python()?;
    let tier = if arguments.contains(&"--slow") { Tier::Slow } else { Tier::Quick };
    match arguments {
        [] => run_steps(TestBuild::for_suite(tier.profile()), run_quick_tests),
        ["--slow"] => run_steps(TestBuild::for_suite(tier.profile()), run_slow_tests),
        [name] | [name, "--slow"] | ["--slow", name] if !name.starts_with('-') => {
            let build = TestBuild::for_selection(tier.profile());
            run_steps(build, |steps, runner| test_crate(steps, runner, name, tier))
        }
        _ => bail!("usage: cargo xtask test [CRATE] [--slow]"),
    }
}

/// Runs the Rust tests chosen by the given cargo options and test name filters.
pub fn run_rust_tests(arguments: &[&str]) -> Result<ExitCode> {
    let (build, selection) = split_build_option(arguments);
    run_steps(build, |steps, runner| {
        build_binary(steps, build)?;
        let mut selection = selection.to_vec();
        if !selection.contains(&"--workspace") && !selection.contains(&PYTHON_EXTENSION) {
            selection.splice(..0, ["--package", PYTHON_EXTENSION]);
        }
        RustTests::new("tests", &selection).run(steps, runner)
    })
}

/// Runs pytest with the given arguments.
pub fn run_pytest(arguments: &[&str]) -> Result<ExitCode> {
    let (build, selection) = split_build_option(arguments);
    run_steps(build, |steps, runner| {
        build_artifacts(steps, build)?;
        python::test_selection(steps, runner, selection)
    })
}

/// Runs the integration tests for third-party workflow systems.
pub fn run_integrations(options: &[&str]) -> Result<ExitCode> {
    run_steps(TestBuild::for_suite(Profile::Dev), |steps, runner| {
        build_artifacts(steps, runner.build)?;
        python::test_integrations(steps, runner, options)
    })
}

/// Calls `run`, and then prints the costs, the skipped cases, the summary that `run` returns, and
/// the failures. Returns the exit code.
pub fn run_steps(
    build: TestBuild,
    run: impl FnOnce(&mut StepRunner, &Runner) -> Result<String, EarlyEnd>,
) -> Result<ExitCode> {
    let runner = Runner::new(build)?;
    let mut steps = StepRunner::default();
    let result = run(&mut steps, &runner);
    runner.report_costs()?;
    steps.print_times();
    for case in runner.report_skips()? {
        steps.add_failure(Failure::of_this_command(&format!("skipped: {case}")));
    }
    steps.finish(result.map(|summary| println!("\n{summary}")))
}

/// Builds the `muster` binary that the tests run.
pub fn build_binary(steps: &mut StepRunner, build: TestBuild) -> Result<(), EarlyEnd> {
    build_targets(steps, build, &["--bin", "muster"])
}

/// Builds the `muster` binary, the Python extension and the C libraries.
pub fn build_artifacts(steps: &mut StepRunner, build: TestBuild) -> Result<(), EarlyEnd> {
    build_targets(steps, build, &["--lib", "--bin", "muster"])
}

/// Fails with advice if Python is not installed.
pub fn require_python() -> Result<()> {
    let python = Command::new("python3").arg("--version").output();
    if !python.is_ok_and(|output| output.status.success()) {
        bail!("python3 is missing: install Python 3, and add it to PATH.");
    }
    Ok(())
}

fn build_targets(
    steps: &mut StepRunner,
    build: TestBuild,
    targets: &[&str],
) -> Result<(), EarlyEnd> {
    let mut command = build.cargo(&["build", "--workspace", "--profile", build.profile.name()]);
    // An example makes cargo resolve features as it does for a test build.
    steps.run("build", command.args(targets).args(["--example", "chaos"]))
}

fn split_build_option<'a>(arguments: &'a [&'a str]) -> (TestBuild, &'a [&'a str]) {
    match arguments {
        [OPTIMISED_OPTION, rest @ ..] => (TestBuild::for_selection(Profile::Optimised), rest),
        _ => (TestBuild::for_selection(Profile::Dev), arguments),
    }
}

fn run_quick_tests(steps: &mut StepRunner, runner: &Runner) -> Result<String, EarlyEnd> {
    let build = ["build", "--workspace", "--lib", "--bins", "--tests", "--keep-going"];
    steps.run("build", &mut runner.build.cargo(&build))?;
    let summary = steps.run_side_by_side(&[
        &|steps| python::test_suites(steps, runner, &python::suites(Tier::Quick, None)),
        &|steps| RustTests::new("tests", &["--workspace", "--tests"]).run(steps, runner),
    ]);
    Ok(format!(
        "{summary}\n`cargo xtask test --slow` runs the slow tests, and `cargo xtask lint` the linters."
    ))
}

fn run_slow_tests(steps: &mut StepRunner, runner: &Runner) -> Result<String, EarlyEnd> {
    let suites = python::suites(Tier::Slow, None);
    // The slow tests need large Python packages, so install them during the build.
    thread::scope(|scope| {
        scope.spawn(|| python::prefetch_dependencies(&suites));
        steps.run("build", &mut runner.build.cargo(&["build-slow"]))
    })?;
    let targets = ["--workspace", "--test", "slow"];
    let alone = run_alone_tests(steps, runner, &targets);
    let others = [&targets[..], &["--", "--skip", ALONE_MODULE]].concat();
    let summary = steps.run_side_by_side(&[
        &|steps| python::test_suites(steps, runner, &suites),
        &|steps| RustTests::new("tests", &others).run(steps, runner),
        &check_documentation,
    ]);
    Ok(format!("{summary}\n{alone}"))
}

/// Runs the tests in [`ALONE_MODULE`] one at a time, and returns a summary if they pass.
fn run_alone_tests(steps: &mut StepRunner, runner: &Runner, targets: &[&str]) -> String {
    let filter = if cargo::has_nextest() {
        ["--test-threads=1", "--", ALONE_MODULE]
    } else {
        ["--", "--test-threads=1", ALONE_MODULE]
    };
    let result = RustTests::new("tests: alone", &[targets, &filter].concat()).run(steps, runner);
    steps.continue_after(result).unwrap_or_default()
}

fn check_documentation(steps: &mut StepRunner) -> Result<String, EarlyEnd> {
    let mut doc = cargo::command(&["doc", "--workspace", "--no-deps", "--keep-going"]);
    steps.check("cargo doc", doc.env("RUSTDOCFLAGS", "-D warnings"));
    let args = ["test", "--workspace", "--doc", "--quiet", "--no-fail-fast"];
    steps.check("doc tests", &mut cargo::command(&args));
    steps.check("mdbook", Command::new("mdbook").arg("build").current_dir(cargo::root()));
    Ok(String::new())
}

fn test_crate(
    steps: &mut StepRunner,
    runner: &Runner,
    name: &str,
    tier: Tier,
) -> Result<String, EarlyEnd> {
    let metadata = cargo::metadata()?;
    let graph = PackageGraph::read(&metadata)?;
    let package = graph.member(name).with_context(|| {
        format!("{name} is no crate of this workspace: name the folder of a crate, or `tests`")
    })?;
    let has_rust_tests = match tier {
        Tier::Quick => package != PYTHON_EXTENSION,
        Tier::Slow => cargo::has_target(&metadata, package, "slow"),
    };
    let suites = python::suites(tier, Some(package));
    if !has_rust_tests && suites.is_empty() {
        return Ok(format!("{name} has no slow tests."));
    }
    if !suites.is_empty() {
        build_artifacts(steps, runner.build)?;
    } else if !graph.links("muster", package) {
        // The tests of a package outside `muster`, such as the end-to-end tests, may run it.
        build_binary(steps, runner.build)?;
    }
    let mut summaries = Vec::new();
    if has_rust_tests {
        let mut selection = vec!["--package", package, "--package", PYTHON_EXTENSION];
        selection.extend(match tier {
            Tier::Quick => &["--tests"][..],
            Tier::Slow => &["--test", "slow"],
        });
        if tier == Tier::Slow && package == END_TO_END_PACKAGE {
            summaries.push(run_alone_tests(steps, runner, &selection));
            selection.extend(["--", "--skip", ALONE_MODULE]);
        }
        let result = RustTests::new("tests", &selection).run(steps, runner);
        summaries.extend(steps.continue_after(result));
    }
    if !suites.is_empty() {
        summaries.push(python::test_suites(steps, runner, &suites)?);
    }
    Ok(summaries.join("\n"))
}
