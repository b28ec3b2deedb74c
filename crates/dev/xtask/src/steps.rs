//! Runs commands (steps), times them, and collects their failures.

use std::io::{BufRead as _, BufReader, Read};
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::clock::Stopwatch;
use crate::costs::{self, Cost};
use crate::failures::{self, Failure};

/// A run of named steps. Each step is announced and timed, and any failure fails the run.
#[derive(Default)]
pub struct StepRunner {
    times: Vec<(String, Cost)>,
    failures: Vec<Failure>,
}

/// A sequence of steps that can run beside others. It returns a summary.
pub type Lane<'a> = &'a (dyn Fn(&mut StepRunner) -> Result<String, EarlyEnd> + Sync);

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
        let run = || Ok(costs::wait_for_child(command.spawn().context("it cannot be started")?)?);
        if self.run_timed(name, run) {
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
            Ok(costs::wait_for_child(child)?)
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

    /// Runs all lanes at once, and returns the summaries of those that have passed. A failure ends
    /// only its own lane.
    pub fn run_side_by_side(&mut self, lanes: &[Lane<'_>]) -> String {
        let run = |lane: Lane<'_>| {
            let mut steps = StepRunner::default();
            let result = lane(&mut steps);
            (steps.continue_after(result), steps)
        };
        let mut summaries = Vec::new();
        thread::scope(|scope| {
            for thread in Vec::from_iter(lanes.iter().map(|lane| scope.spawn(|| run(*lane)))) {
                let (summary, steps) = thread.join().expect("a lane does not panic");
                summaries.extend(summary.filter(|summary| !summary.is_empty()));
                self.times.extend(steps.times);
                self.failures.extend(steps.failures);
            }
        });
        summaries.join("\n")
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

    /// Prints the wall time and the CPU time of each step.
    pub fn print_times(&self) {
        println!("\n{}  step", costs::COLUMNS);
        for (name, cost) in &self.times {
            println!("{cost}  {name}");
        }
    }

    /// Announces and times a step. `run` returns the exit status and the CPU time. Returns whether
    /// the step has succeeded.
    fn run_timed(
        &mut self,
        name: &str,
        run: impl FnOnce() -> Result<(ExitStatus, Duration)>,
    ) -> bool {
        println!("== {name}");
        let stopwatch = Stopwatch::start();
        let result = run();
        let cpu = result.as_ref().map_or(Duration::ZERO, |(_, cpu)| *cpu);
        let cost = Cost { wall: stopwatch.elapsed(), cpu };
        println!("== {name}: {:.1} s", cost.wall.as_secs_f64());
        self.times.push((name.to_owned(), cost));
        let reason = match result {
            Ok((status, _)) if status.success() => return true,
            Ok((status, _)) => status.to_string(),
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
    fn lanes_run_at_once_and_keep_their_failures() {
        let directory = tempfile::tempdir().unwrap();
        let in_directory = |script: &str| {
            let mut command = Command::new("timeout");
            command.args(["60", "sh", "-c", script]).current_dir(&directory);
            command
        };
        let mut steps = StepRunner::default();
        steps.check("pipe", &mut in_directory("mkfifo pipe"));

        // Opening either end of the pipe blocks until the other lane opens the other end.
        let summary = steps.run_side_by_side(&[
            &|steps| steps.run("reads", &mut in_directory("cat pipe")).map(|()| "read".to_owned()),
            &|steps| {
                steps.run("fails", &mut in_directory("> pipe; false")).map(|()| "no".to_owned())
            },
        ]);

        assert_eq!(summary, "read");
        assert_eq!(Vec::from_iter(steps.failures.iter().map(|failure| &failure.name)), ["fails"]);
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
