//! `cargo xtask test`: the quick tests, the slow tests, or the tests of one crate.
//!
//! A single `dev` build of the workspace produces the tests, the `muster` executable and the Python
//! extension. End-to-end tests find the executable through `MUSTER_BIN`, and pip packages the
//! extension without rebuilding it.

use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result, bail};

use crate::cargo;
use crate::failures::{self, Failure};
use crate::python;
use crate::runner::Runner;
use crate::slow_tests::TestSelection;
use crate::steps::{EarlyEnd, ReportStream, StepRunner};
use crate::tidy::dependencies::PackageGraph;

/// The package with the end-to-end tests.
pub const END_TO_END_PACKAGE: &str = "muster-tests";
/// A name filter for the end-to-end smoke tests, which run tasks on each federation topology in a
/// few seconds. `cargo xtask test CRATE` adds them if the crate is linked into `muster`.
const SMOKE_TESTS: &str = "topologies::";
/// The Python extension's package, which has no Rust tests. Selecting it along with another package
/// enables the same dependency features as a workspace build, which avoids a rebuild.
pub const PYTHON_EXTENSION: &str = "muster-python";
/// The package whose slow tests are CPU-bound, and therefore run in [`OPTIMISED_PROFILE`].
pub const SIMULATOR: &str = "muster-sim";
/// The Cargo profile with optimisation and debug assertions.
pub const OPTIMISED_PROFILE: &str = "optimised";

/// Runs the quick tests, the slow tests or the named crate's tests, and then prints a summary.
pub fn run(names: &[&str]) -> Result<ExitCode> {
    require_python()?;
    match names {
        [] => run_steps(run_quick_tests),
        ["--slow"] => run_steps(run_slow_tests),
        ["--long"] => run_steps(run_long_tests),
        [name] => run_steps(|steps, runner| test_crate(steps, runner, name)),
        _ => bail!("name one crate, --slow, --long, or nothing"),
    }
}

/// Runs the Rust tests chosen by the given cargo options and test name filters.
pub fn run_rust_tests(cargo_args: &[&str]) -> Result<ExitCode> {
    run_steps(|steps, runner| {
        let mut cargo_args = cargo_args.to_vec();
        // Skip building `muster` for the optimised profile. Only the simulator's tests use that
        // profile, and they do not run the binary.
        if !cargo_args.contains(&OPTIMISED_PROFILE) {
            build_binary(steps)?;
            if !cargo_args.contains(&"--workspace") && !cargo_args.contains(&PYTHON_EXTENSION) {
                cargo_args.splice(..0, ["--package", PYTHON_EXTENSION]);
            }
        }
        run_tests(steps, &cargo_args, runner, FaultTestLength::Short)
    })
}

/// Runs pytest with the arguments in `selection`.
pub fn run_pytest(selection: &[&str]) -> Result<ExitCode> {
    run_steps(|steps, runner| {
        build_artifacts(steps)?;
        python::test_selection(steps, runner, selection)
    })
}

/// Runs the integration tests for third-party workflow systems.
pub fn run_integrations(options: &[&str]) -> Result<ExitCode> {
    run_steps(|steps, runner| {
        build_artifacts(steps)?;
        python::test_integrations(steps, runner, options)
    })
}

fn run_steps(
    run: impl FnOnce(&mut StepRunner, &Runner) -> Result<String, EarlyEnd>,
) -> Result<ExitCode> {
    let runner = Runner::new()?;
    let mut steps = StepRunner::default();
    let result = run(&mut steps, &runner);
    finish(steps, &runner, result)
}

/// Prints the step timings, skipped cases, summary and failures. Returns the exit code.
pub fn finish(
    mut steps: StepRunner,
    runner: &Runner,
    result: Result<String, EarlyEnd>,
) -> Result<ExitCode> {
    steps.print_times();
    for case in runner.report_skips()? {
        steps.add_failure(Failure::of_this_command(&format!("skipped: {case}")));
    }
    steps.finish(result.map(|summary| println!("\n{summary}")))
}

/// How long the fault injection tests run.
#[derive(Clone, Copy)]
pub enum FaultTestLength {
    /// A few seconds per test.
    Short,
    /// A few minutes per test.
    Long,
}

/// Builds the `muster` binary that the tests run.
pub fn build_binary(steps: &mut StepRunner) -> Result<(), EarlyEnd> {
    // `--examples` is only there to make cargo resolve features as it does for a test build.
    let args = ["build", "--workspace", "--bin", "muster", "--examples"];
    steps.run("build: muster", &mut cargo::command(&args))
}

/// Builds the `muster` binary, the Python extension and the C libraries.
pub fn build_artifacts(steps: &mut StepRunner) -> Result<(), EarlyEnd> {
    let args = ["build", "--workspace", "--lib", "--bins", "--examples"];
    steps.run("build", &mut cargo::command(&args))
}

/// Runs the tests chosen by the given cargo options and test name filters, and returns a summary.
pub fn run_tests(
    steps: &mut StepRunner,
    cargo_args: &[&str],
    runner: &Runner,
    fault_test_length: FaultTestLength,
) -> Result<String, EarlyEnd> {
    let nextest = cargo::has_nextest();
    let mut command = runner.cargo(if nextest {
        &["nextest", "run", "--color=never", "--tests"]
    } else {
        &["test", "--no-fail-fast", "--tests"]
    });
    command.args(cargo_args);
    match fault_test_length {
        FaultTestLength::Short => command.env_remove("MUSTER_SOAK"),
        FaultTestLength::Long => command.env("MUSTER_SOAK", "1"),
    };
    let find_failures = |report: &[String]| failures::find_rust_tests(cargo_args, report);
    if nextest {
        let lines = steps.run_tests("tests", &mut command, ReportStream::Stderr, find_failures)?;
        Ok(nextest_summary(&lines))
    } else {
        let lines = steps.run_tests("tests", &mut command, ReportStream::Stdout, find_failures)?;
        Ok(harness_summary(&lines))
    }
}

fn run_quick_tests(steps: &mut StepRunner, runner: &Runner) -> Result<String, EarlyEnd> {
    let summary = test_workspace(steps, runner, &[], TestSelection::Quick)?;
    Ok(format!(
        "{summary}\n`cargo xtask test --slow` runs the tests of .config/slow-tests.txt, and `cargo xtask lint` the linters."
    ))
}

fn run_slow_tests(steps: &mut StepRunner, runner: &Runner) -> Result<String, EarlyEnd> {
    let simulations = test_simulator(steps, runner, TestSelection::Slow);
    let simulations = steps.continue_after(simulations).unwrap_or_default();
    let options = ["--exclude", SIMULATOR];
    let summary = test_workspace(steps, runner, &options, TestSelection::Slow);
    let summary = steps.continue_after(summary).unwrap_or_default();
    let args = ["test", "--workspace", "--doc", "--quiet", "--no-fail-fast"];
    steps.check("doc tests", &mut cargo::command(&args));
    let mut doc = cargo::command(&["doc", "--workspace", "--no-deps", "--keep-going"]);
    steps.check("cargo doc", doc.env("RUSTDOCFLAGS", "-D warnings"));
    let mut book = Command::new("mdbook");
    steps.check("mdbook", book.arg("build").current_dir(cargo::root()));
    Ok(format!("{summary}\n{simulations}"))
}

/// Runs the tests in `.config/long-tests.txt`.
pub fn run_long_tests(steps: &mut StepRunner, runner: &Runner) -> Result<String, EarlyEnd> {
    let simulations = test_simulator(steps, runner, TestSelection::Long);
    let simulations = steps.continue_after(simulations).unwrap_or_default();
    let options = ["--exclude", SIMULATOR];
    let summary = test_workspace(steps, runner, &options, TestSelection::Long)?;
    Ok([summary, simulations].join("\n"))
}

fn test_workspace(
    steps: &mut StepRunner,
    runner: &Runner,
    cargo_options: &[&str],
    selection: TestSelection,
) -> Result<String, EarlyEnd> {
    let args = ["build", "--workspace", "--lib", "--bins", "--tests"];
    steps.run("build", cargo::command(&args).arg("--keep-going"))?;
    let args = [&["--workspace"], cargo_options, &selection.rust_arguments()].concat();
    let rust = run_tests(steps, &args, runner, FaultTestLength::Short);
    let rust = steps.continue_after(rust).unwrap_or_default();
    let python = python::test_suites(steps, runner, &python::SUITES, selection)?;
    Ok(format!("{python}\n{rust}"))
}

/// Builds the simulator's tests with optimisation, and runs them.
fn test_simulator(
    steps: &mut StepRunner,
    runner: &Runner,
    selection: TestSelection,
) -> Result<String, EarlyEnd> {
    let option = if cargo::has_nextest() { "--cargo-profile" } else { "--profile" };
    let mut arguments = vec![option, OPTIMISED_PROFILE, "--package", SIMULATOR, "--lib"];
    arguments.extend(selection.rust_arguments());
    run_tests(steps, &arguments, runner, FaultTestLength::Short)
}

fn test_crate(steps: &mut StepRunner, runner: &Runner, name: &str) -> Result<String, EarlyEnd> {
    let graph = PackageGraph::read(&cargo::metadata()?)?;
    let package = graph.member(name).with_context(|| {
        format!("{name} is no crate of this workspace: name one as in `ls crates`, or `tests`")
    })?;
    let is_linked_into_muster = graph.links("muster", package);
    let mut summaries = Vec::new();
    if package == SIMULATOR {
        summaries.push(test_simulator(steps, runner, TestSelection::All)?);
    } else if package != PYTHON_EXTENSION {
        if !is_linked_into_muster {
            // The tests of a package outside `muster`, such as the end-to-end tests, may run it.
            build_binary(steps)?;
        }
        let selection = ["--package", package, "--package", PYTHON_EXTENSION];
        summaries.push(run_tests(steps, &selection, runner, FaultTestLength::Short)?);
    }
    let mut suites = python::SUITES.into_iter();
    if let Some(suite) = suites.find(|suite| suite.package == Some(package)) {
        build_artifacts(steps)?;
        summaries.push(python::test_suites(steps, runner, &[suite], TestSelection::All)?);
    } else if is_linked_into_muster {
        build_binary(steps)?;
        let selection =
            ["--package", END_TO_END_PACKAGE, "--package", PYTHON_EXTENSION, SMOKE_TESTS];
        summaries.push(run_tests(steps, &selection, runner, FaultTestLength::Short)?);
    }
    Ok(summaries.join("\n"))
}

/// Fails with advice if Python is not installed.
pub fn require_python() -> Result<()> {
    let python = Command::new("python3").arg("--version").output();
    if !python.is_ok_and(|output| output.status.success()) {
        bail!("python3 is missing: install Python 3, and add it to PATH.");
    }
    Ok(())
}

/// Returns nextest's summary line.
fn nextest_summary(lines: &[String]) -> String {
    let summary = lines.iter().rev().find(|line| line.trim_start().starts_with("Summary ["));
    summary.map_or_else(|| "nextest printed no summary.".to_owned(), |line| line.trim().to_owned())
}

/// Returns each test binary's result line from plain `cargo test` output, followed by the totals.
fn harness_summary(lines: &[String]) -> String {
    let results: Vec<&str> =
        lines.iter().map(String::as_str).filter(|line| line.starts_with("test result: ")).collect();
    let count =
        |label: &str| -> u64 { results.iter().filter_map(|line| parse_count(line, label)).sum() };
    let (passed, failed, ignored) = (count("passed"), count("failed"), count("ignored"));
    let run = passed + failed;
    let binaries = results.len();
    format!(
        "{}\nSummary: {run} tests run in {binaries} binaries: {passed} passed, {failed} failed, {ignored} ignored",
        results.join("\n")
    )
}

fn parse_count(line: &str, label: &str) -> Option<u64> {
    let words: Vec<&str> = line.split([' ', ';', '.']).filter(|word| !word.is_empty()).collect();
    let index = words.iter().position(|word| *word == label)?;
    words.get(index.checked_sub(1)?)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str) -> Vec<String> {
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn the_results_of_all_test_binaries_are_added_up() {
        let report = lines(
            "running 2 tests\n\
             test result: ok. 2 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s\n\
             running 41 tests\n\
             test result: ok. 40 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.02s",
        );
        assert_eq!(
            harness_summary(&report),
            "test result: ok. 2 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s\n\
             test result: ok. 40 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.02s\n\
             Summary: 42 tests run in 2 binaries: 42 passed, 0 failed, 1 ignored"
        );
    }

    #[test]
    fn extracts_nextest_summary_line() {
        let report =
            lines("  PASS a\n------\n     Summary [   0.012s] 3 tests run: 3 passed, 0 skipped");
        assert_eq!(
            nextest_summary(&report),
            "Summary [   0.012s] 3 tests run: 3 passed, 0 skipped"
        );
    }
}
