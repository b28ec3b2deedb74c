//! Runs a sequence of commands (steps), times them, and collects their failures.

use std::io::{BufRead as _, BufReader, Read};
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::clock::Stopwatch;
use crate::failures::{self, Failure};

/// A run of named steps. Each step is announced and timed, and any failure fails the run.
#[derive(Default)]
pub struct StepRunner {
    times: Vec<(String, Duration)>,
    failures: Vec<Failure>,
}

/// Why a sequence of steps stopped early.
pub enum EarlyEnd {
    /// A step failed. The failure is already recorded in the `StepRunner`.
    Failed,
    /// An error occurred while setting up a step.
    Broken(anyhow::Error),
}

impl From<anyhow::Error> for EarlyEnd {
    fn from(error: anyhow::Error) -> Self {
        Self::Broken(error)
    }
}

/// The stream on which a step prints its test report.
#[derive(Clone, Copy)]
pub enum ReportStream {
    Stdout,
    Stderr,
}

impl StepRunner {
    /// Runs a step that later steps depend on, for example a build.
    pub fn run(&mut self, name: &str, command: &mut Command) -> Result<(), EarlyEnd> {
        if self.run_timed(name, || command.status().context("it cannot be started")) {
            return Ok(());
        }
        self.add_failure(Failure::of_step(name, command));
        Err(EarlyEnd::Failed)
    }

    /// Runs a step that no other step depends on, for example a linter.
    pub fn check(&mut self, name: &str, command: &mut Command) {
        let result = self.run(name, command);
        self.continue_after(result);
    }

    /// Runs tests, printing their report and returning its lines. If the step fails,
    /// `find_failures` extracts the failed tests from the report.
    pub fn run_tests(
        &mut self,
        name: &str,
        command: &mut Command,
        report: ReportStream,
        find_failures: impl FnOnce(&[String]) -> Vec<Failure>,
    ) -> Result<Vec<String>, EarlyEnd> {
        let mut lines = Vec::new();
        let has_passed = self.run_timed(name, || {
            match report {
                ReportStream::Stdout => command.stdout(Stdio::piped()),
                ReportStream::Stderr => command.stderr(Stdio::piped()),
            };
            let mut child = command.spawn().context("it cannot be started")?;
            if let Some(stream) = child.stdout.take() {
                lines = echo_lines(stream)?;
            }
            if let Some(stream) = child.stderr.take() {
                lines = echo_lines(stream)?;
            }
            Ok(child.wait()?)
        });
        if has_passed {
            return Ok(lines);
        }
        let failed_tests = find_failures(&lines);
        if failed_tests.is_empty() {
            self.add_failure(Failure::of_this_command(name));
        }
        self.failures.extend(failed_tests);
        Err(EarlyEnd::Failed)
    }

    /// Records any error in `result`, so that the caller can continue with other steps. The run
    /// still fails at the end.
    pub fn continue_after<T>(&mut self, result: Result<T, EarlyEnd>) -> Option<T> {
        if let Err(EarlyEnd::Broken(error)) = &result {
            self.add_failure(Failure::of_this_command(&format!("{error:#}")));
        }
        result.ok()
    }

    /// Records a failure for the final report.
    pub fn add_failure(&mut self, failure: Failure) {
        self.failures.push(failure);
    }

    /// Prints all failures, including any error in `result`, and returns the run's exit code.
    pub fn finish(mut self, result: Result<(), EarlyEnd>) -> Result<ExitCode> {
        self.continue_after(result);
        if self.failures.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        failures::report(&self.failures)?;
        Ok(ExitCode::FAILURE)
    }

    /// Prints the wall time of each step, and the total.
    pub fn print_times(&self) {
        println!("\nwall time:");
        for (name, elapsed) in &self.times {
            println!("  {:>7.1} s  {name}", elapsed.as_secs_f64());
        }
        let total: Duration = self.times.iter().map(|(_, elapsed)| *elapsed).sum();
        println!("  {:>7.1} s  all steps", total.as_secs_f64());
    }

    /// Announces and times a step. Returns whether the step has succeeded.
    fn run_timed(&mut self, name: &str, run: impl FnOnce() -> Result<ExitStatus>) -> bool {
        println!("== {name}");
        let stopwatch = Stopwatch::start();
        let status = run();
        let elapsed = stopwatch.elapsed();
        println!("== {name}: {:.1} s", elapsed.as_secs_f64());
        self.times.push((name.to_owned(), elapsed));
        let reason = match status {
            Ok(status) if status.success() => return true,
            Ok(status) => status.to_string(),
            Err(error) => format!("{error:#}"),
        };
        eprintln!("xtask: the step \"{name}\" failed ({reason}).");
        false
    }
}

/// Returns the exit code of a process, or 1 if a signal ended it.
pub fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    ExitCode::from(code.unwrap_or(1))
}

fn echo_lines(stream: impl Read) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for line in BufReader::new(stream).split(b'\n') {
        let line = String::from_utf8_lossy(&line.context("the report of a step cannot be read")?)
            .into_owned();
        println!("{line}");
        lines.push(line);
    }
    Ok(lines)
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn every_kind_of_failure_is_recorded_once() {
        let mut steps = StepRunner::default();

        steps.check("fails", &mut shell("exit 7"));
        steps.check("passes", &mut shell("exit 0"));
        steps.check("missing", &mut Command::new("/no/such/program"));
        let mut crash = shell("kill -9 $$");
        let result = steps.run_tests("crashes", &mut crash, ReportStream::Stdout, |_| Vec::new());
        steps.continue_after(result);
        steps.continue_after::<()>(Err(anyhow::anyhow!("unprepared").into()));

        let names = Vec::from_iter(steps.failures.iter().map(|failure| &failure.name));
        assert_eq!(names, ["fails", "missing", "crashes", "unprepared"]);
    }

    #[test]
    fn run_tests_captures_stdout_or_stderr() {
        for (script, stream) in [
            ("echo one; echo two", ReportStream::Stdout),
            ("(echo one; echo two) >&2", ReportStream::Stderr),
        ] {
            let mut steps = StepRunner::default();
            let report = steps.run_tests("tests", &mut shell(script), stream, |_| Vec::new());
            assert!(report.is_ok_and(|lines| lines == ["one", "two"]));
        }
    }
}
