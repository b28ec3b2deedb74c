//! Runs test programs without root privileges where possible, and collects their skipped cases and
//! their costs.
//!
//! All Rust test binaries and pytest are started through the wrapper `xtask run-test`. Under root,
//! the wrapper runs the test program as an unprivileged user. The tests that called
//! `muster_testkit::require_root` are then run again as root.

use std::env;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, ExitStatus};
use std::time::Duration;

use anyhow::{Context as _, Result};
use tempfile::TempDir;

use self::unprivileged::Toolchains;
use crate::clock::Stopwatch;
use crate::costs::{self, Cost};
use crate::skips::{self, SkipLog};
use crate::suite::END_TO_END_PACKAGE;
use crate::test_build::{Artifacts, TestBuild};
use crate::{cargo, steps};

mod mounts;
pub mod unprivileged;

/// The subcommand that runs one test program.
pub const SUBCOMMAND: &str = "run-test";

/// The setup shared by all test programs in one xtask invocation.
pub struct Runner {
    pub build: TestBuild,
    /// The `muster` binary and the Python extension under test.
    pub artifacts: Artifacts,
    /// Holds the skip log and a copy of the xtask binary. The copy is needed because a build may
    /// replace the original.
    directory: TempDir,
    /// The target triple of this host.
    host: String,
    /// The toolchain paths for the unprivileged user. `None` if tests run as the current user.
    toolchains: Option<Toolchains>,
}

impl Runner {
    /// Creates the runner. If xtask runs as root and cannot switch to an unprivileged user, the
    /// unprivileged test cases are recorded as skipped.
    pub fn new(build: TestBuild) -> Result<Self> {
        let mut runner = Self {
            build,
            artifacts: build.profile.artifacts()?,
            directory: TempDir::with_prefix_in("runner-", cargo::target()?)?,
            host: cargo::host()?,
            toolchains: None,
        };
        fs::copy("/proc/self/exe", runner.xtask_path())?;
        fs::write(runner.skip_log_path(), "")?;
        if rustix::process::geteuid().is_root() {
            let toolchains = Toolchains::find()?;
            match unprivileged::probe(&toolchains) {
                Ok(()) => runner.toolchains = Some(toolchains),
                Err(error) => {
                    eprintln!("xtask: the tests run as root: {error:#}");
                    runner.record_skip("all tests", "as an unprivileged user", &error)?;
                }
            }
        }
        Ok(runner)
    }

    /// Returns a cargo command that starts its test binaries through the runner.
    pub fn cargo(&self, arguments: &[&str]) -> Command {
        // Format the runner command as a JSON array, which is also valid TOML.
        let runner_command = serde_json::json!([self.xtask_path().to_string_lossy(), SUBCOMMAND]);
        let mut command = self.build.cargo(arguments);
        command.args(["--config", &format!("target.{}.runner={runner_command}", self.host)]);
        self.set_variables(&mut command);
        command
    }

    /// Returns a command that starts `program` through the runner.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(self.xtask_path());
        command.arg(SUBCOMMAND).arg(program).current_dir(cargo::root());
        cargo::remove_package_variables(&mut command);
        self.set_variables(&mut command);
        command
    }

    /// Adds tests that cannot run on this host to the list of skipped cases.
    pub fn record_skip(&self, tests: &str, case: &str, reason: &anyhow::Error) -> Result<()> {
        let reason = format!("{reason:#}").replace(['\t', '\n'], " ");
        let mut log = OpenOptions::new().append(true).open(self.skip_log_path())?;
        Ok(writeln!(log, "skipped\t{tests}\t{case}\t{reason}")?)
    }

    /// Prints the most expensive tests.
    pub fn report_costs(&self) -> Result<()> {
        print!("{}", costs::report(&fs::read_to_string(self.skip_log_path())?)?);
        Ok(())
    }

    /// Prints the skipped cases. Returns the skips that the policy does not allow.
    pub fn report_skips(&self) -> Result<Vec<String>> {
        let log = SkipLog::parse(&fs::read_to_string(self.skip_log_path())?)?;
        let report = log.report(&skips::SkipPolicy::from_environment()?);
        print!("\n{}", report.text);
        Ok(report.rejected)
    }

    /// Sets the environment variables that locate the `muster` executable, the skip log and the
    /// toolchains.
    pub fn set_variables(&self, command: &mut Command) {
        command.env("MUSTER_BIN", &self.artifacts.muster);
        command.env(skips::LOG_VARIABLE, self.skip_log_path());
        if let Some(toolchains) = &self.toolchains {
            toolchains.pass_to(command);
        }
    }

    fn xtask_path(&self) -> PathBuf {
        self.directory.path().join("xtask")
    }

    fn skip_log_path(&self) -> PathBuf {
        self.directory.path().join("skips")
    }
}

/// `xtask run-test PROGRAM ARGUMENT...`: runs one test program.
pub fn run_test(program: &str, arguments: &[&str]) -> Result<ExitCode> {
    let log = env::var_os(skips::LOG_VARIABLE).context("no skip log is set")?;
    let package = env::var("CARGO_PKG_NAME").unwrap_or_default();
    let new_command = || {
        let mut command = Command::new(program);
        // Without nextest, `.cargo/config.toml` runs a binary's tests one at a time. The end-to-end
        // tests can share a process, and they mostly wait.
        if package == END_TO_END_PACKAGE {
            command.env("RUST_TEST_THREADS", "8");
        }
        command
    };
    // Do not switch users for xtask's own tests, because they run cargo, which needs the files of
    // the user who built the workspace.
    let toolchains = Toolchains::inherited().filter(|_| package != env!("CARGO_PKG_NAME"));
    // Adopt the daemons that the tests detach, so that their CPU time counts.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    let stopwatch = Stopwatch::start();
    let (status, cpu) = match toolchains {
        Some(toolchains) => run_as_both_users(&toolchains, new_command, arguments, log.as_ref())?,
        None => costs::wait_for_child_and_orphans(new_command().args(arguments).spawn()?)?,
    };
    // nextest starts the program for each test. pytest's plug-in records its tests itself.
    if let Ok(test) = env::var("NEXTEST_TEST_NAME") {
        let line = Cost { wall: stopwatch.elapsed(), cpu }.log_line(&format!("{package} {test}"));
        OpenOptions::new().append(true).open(log)?.write_all(line.as_bytes())?;
    }
    if status.code().is_none() {
        eprintln!("xtask: {program} ended with {status}");
    }
    Ok(steps::exit_code(status))
}

/// Runs a test binary without privileges, and then reruns as root the tests that need root.
/// Returns the first failure, and the CPU time of both runs.
fn run_as_both_users(
    toolchains: &Toolchains,
    new_command: impl Fn() -> Command,
    arguments: &[&str],
    shared_log: &Path,
) -> Result<(ExitStatus, Duration)> {
    let account = unprivileged::Account::create()?;
    let user_log = account.create_file("skips")?;
    let mut command = new_command();
    command.args(arguments).env(skips::LOG_VARIABLE, &user_log);
    let (status, cpu) =
        costs::wait_for_child_and_orphans(account.spawn(&mut command, toolchains)?)?;

    let lines = fs::read_to_string(user_log)?;
    let mut shared_log = OpenOptions::new().append(true).open(shared_log)?;
    shared_log.write_all(lines.as_bytes())?;
    let tests = SkipLog::parse(&lines)?.tests_needing_root;
    if tests.is_empty() {
        return Ok((status, cpu));
    }
    eprintln!("Again as root:");
    // Redirect to stderr, because the summary would count these tests twice if their results
    // appeared on stdout again.
    let child = new_command().arg("--exact").args(tests).stdout(io::stderr()).spawn()?;
    let (root_status, root_cpu) = costs::wait_for_child_and_orphans(child)?;
    Ok((if status.success() { root_status } else { status }, cpu + root_cpu))
}

#[cfg(test)]
mod tests;
