//! Runs the Python tests, and the other developer commands that are written in Python.
//!
//! A `StepRunner` runs and times named steps. A `Runner` starts test programs, without root
//! privileges where possible.

mod environment;
mod requirements;
mod suites;

use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result, ensure};

pub use self::environment::Environment;
use self::suites::Suite;
pub use self::suites::suites;
use crate::runner::Runner;
use crate::steps::{EarlyEnd, ReportStream, StepRunner, exit_code};
use crate::{cargo, failures};

/// The Python packages, relative to the workspace root.
const PACKAGES: [&str; 2] = ["./crates/python", "./crates/python/compat"];

/// Runs `suites` one after another, and returns a summary line for each suite.
///
/// The tests are listed as skipped if pytest cannot be installed, for example on a host without
/// `venv` or without access to PyPI.
pub fn test_suites(
    steps: &mut StepRunner,
    runner: &Runner,
    suites: &[&Suite],
) -> Result<String, EarlyEnd> {
    let environment = match install_dependencies_of(suites) {
        Ok(environment) => environment,
        Err(reason) => {
            for suite in suites {
                runner.record_skip(suite.path, "all Python tests", &reason)?;
            }
            return Ok(format!("python: SKIPPED: {reason:#}"));
        }
    };
    install_muster(steps, runner, &environment)?;
    let mut summaries = Vec::new();
    for suite in suites {
        let arguments = [&["--numprocesses", suite.processes], &suite.arguments()[..]].concat();
        let summary = run_pytest(steps, runner, suite.name, &environment, &arguments);
        summaries.extend(steps.continue_after(summary));
    }
    Ok(summaries.join("\n"))
}

/// Installs what `suites` need ahead of time. [`test_suites`] tries again, and reports a failure.
pub fn prefetch_dependencies(suites: &[&Suite]) {
    let _reported_later = install_dependencies_of(suites);
}

/// Runs pytest with the arguments in `selection`.
pub fn test_selection(
    steps: &mut StepRunner,
    runner: &Runner,
    selection: &[&str],
) -> Result<String, EarlyEnd> {
    let environment = install_dependencies("test", selection)?;
    install_muster(steps, runner, &environment)?;
    run_pytest(steps, runner, "pytest", &environment, selection)
}

/// Runs the Folding@Work example workload on real batch systems.
pub fn run_folding(steps: &mut StepRunner, runner: &Runner) -> Result<(), EarlyEnd> {
    let environment = install_dependencies("test", &["crates/python/tests/slow/test_folding.py"])?;
    install_muster(steps, runner, &environment)?;
    let mut script = environment.python();
    script.args(["-u", "tests/batch/folding.py"]);
    steps.run("folding", script.env("MUSTER_BIN", &runner.artifacts.muster))
}

/// Installs third-party workflow systems with Muster's plug-ins, and runs the integration tests.
pub fn test_integrations(
    steps: &mut StepRunner,
    runner: &Runner,
    options: &[&str],
) -> Result<String, EarlyEnd> {
    let arguments = [&["integrations/tests"], options].concat();
    let environment = install_dependencies("integrations", &arguments)?;
    install_muster(steps, runner, &environment)?;
    let requirements = ["--requirement", "integrations/tests/requirements.txt"];
    steps.run("pip: workflow systems", environment.pip_install().args(requirements))?;
    run_pytest(steps, runner, "integrations", &environment, &arguments)
}

fn install_dependencies_of(suites: &[&Suite]) -> Result<Environment> {
    install_dependencies("test", &Vec::from_iter(suites.iter().flat_map(|suite| suite.arguments())))
}

/// Opens the virtual environment `name`, and installs the PyPI packages that `tests` need.
fn install_dependencies(name: &str, tests: &[&str]) -> Result<Environment> {
    println!("== pip: dependencies");
    let environment = Environment::open(name)?;
    let mut pip = environment.pip_install_pinned(&requirements::needed_by(tests));
    ensure!(pip.status()?.success(), "pip cannot install the packages that the tests need");
    Ok(environment)
}

/// Installs Muster's Python packages, reusing the binary and the extension that Cargo has built.
fn install_muster(
    steps: &mut StepRunner,
    runner: &Runner,
    environment: &Environment,
) -> Result<(), EarlyEnd> {
    let mut pip = environment.pip_install();
    pip.arg("--no-build-isolation")
        .args(PACKAGES)
        .env("MUSTER_BIN", &runner.artifacts.muster)
        .env("MUSTER_EXTENSION", &runner.artifacts.extension);
    steps.run("pip: muster", &mut pip)
}

fn run_pytest(
    steps: &mut StepRunner,
    runner: &Runner,
    name: &'static str,
    environment: &Environment,
    arguments: &[&str],
) -> Result<String, EarlyEnd> {
    let plugins = cargo::root().join("tests/pytest");
    let mut pytest = if suites::needs_root(arguments) {
        let mut python = environment.python();
        runner.set_variables(&mut python);
        python
    } else {
        runner.command(&environment.interpreter())
    };
    pytest
        .args(["-m", "pytest", "-q", "--rootdir=.", "--color=no"])
        .arg("--continue-on-collection-errors")
        // Disable the cache, because the test user may be unable to write to the workspace.
        .args(["-p", "no:cacheprovider"])
        .args(["-p", "skip_log", "-p", "cost_log", "-o"])
        .arg(format!("pythonpath=\"{}\"", plugins.display()))
        .args(arguments);
    environment.activate(&mut pytest);
    let lines = steps.run_tests(name, &mut pytest, ReportStream::Stdout, |report| {
        failures::find_python_tests(runner.build, report)
    })?;
    Ok(pytest_summary(name, &lines))
}

/// Returns pytest's summary line, prefixed with `name`.
fn pytest_summary(name: &str, lines: &[String]) -> String {
    let last_line = lines.iter().rev().find(|line| !line.trim().is_empty());
    format!("{name}: {}", last_line.map_or("pytest printed nothing", |line| line.trim()))
}

/// Builds and tests archives and wheels for the CPU architectures in `architectures`, or for the
/// host's architecture if the list is empty.
pub fn release(architectures: &[&str]) -> Result<ExitCode> {
    let mut command = Command::new("python3");
    command.arg(cargo::root().join(PACKAGES[0]).join("build/release.py")).args(architectures);
    cargo::remove_package_variables(&mut command);
    let status = command.status().context("python3 cannot be started")?;
    Ok(exit_code(status))
}
