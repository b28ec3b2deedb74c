//! Runs Rust tests with nextest, or with `cargo test` if nextest is not installed.

use crate::runner::Runner;
use crate::steps::{EarlyEnd, ReportStream, StepRunner};
use crate::{cargo, failures};

/// A step that runs Rust tests.
pub struct RustTests<'a> {
    pub name: &'a str,
    /// Cargo's options for packages and targets, and the test name filters.
    pub selection: &'a [&'a str],
    pub fault_length: FaultLength,
}

/// How long the fault injection tests run.
#[derive(Clone, Copy)]
pub enum FaultLength {
    /// A few seconds per test.
    Short,
    /// A few minutes per test.
    Long,
}

impl<'a> RustTests<'a> {
    pub fn new(name: &'a str, selection: &'a [&'a str]) -> Self {
        RustTests { name, selection, fault_length: FaultLength::Short }
    }

    /// Runs the tests, and returns a summary.
    pub fn run(&self, steps: &mut StepRunner, runner: &Runner) -> Result<String, EarlyEnd> {
        let nextest = cargo::has_nextest();
        let mut command = runner.cargo(if nextest {
            &["nextest", "run", "--color=never"]
        } else {
            &["test", "--no-fail-fast"]
        });
        command.arg(if nextest { "--cargo-profile" } else { "--profile" });
        command.arg(runner.build.profile.name()).args(self.selection);
        match self.fault_length {
            FaultLength::Short => command.env_remove("MUSTER_SOAK"),
            FaultLength::Long => command.env("MUSTER_SOAK", "1"),
        };
        let stream = if nextest { ReportStream::Stderr } else { ReportStream::Stdout };
        let lines = steps.run_tests(self.name, &mut command, stream, |report| {
            failures::find_rust_tests(runner.build, self.selection, report)
        })?;
        let summary = if nextest { nextest_summary(&lines) } else { harness_summary(&lines) };
        Ok(summary)
    }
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
    let passed = count("passed");
    let failed = count("failed");
    let ignored = count("ignored");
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
