//! Lists the failed steps and tests of an xtask run, each with a command that reproduces it.

use std::env;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::cargo;
use crate::test_build::TestBuild;

/// The environment variable that names the file in which `.ci/run` collects failures from all its
/// stages. Each line has a name and a command, separated by a tab.
const LOG_VARIABLE: &str = "XTASK_FAILURE_LOG";

/// A step or a test that has failed.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    pub name: String,
    /// The shell command that reruns the step or test from the workspace root.
    pub command: String,
}

impl Failure {
    /// Describes a failed step that ran `command`.
    pub fn of_step(name: &str, command: &Command) -> Failure {
        let root = cargo::root();
        let relative = |path: &Path| {
            let path = path.strip_prefix(&root).unwrap_or(path);
            path.display().to_string()
        };
        let directory = command.get_current_dir().filter(|path| *path != root);
        let mut args = Vec::from_iter(directory.map(|path| format!("--chdir={}", relative(path))));
        for (variable, value) in command.get_envs() {
            // Omit `PATH` and `VIRTUAL_ENV`, because a virtual environment's interpreter finds its
            // packages without them.
            if let Some(value) = value
                && variable != "PATH"
                && variable != "VIRTUAL_ENV"
            {
                args.push(format!("{}={}", variable.display(), value.display()));
            }
        }
        if !args.is_empty() {
            args.insert(0, "env".to_owned());
        }
        let program = Path::new(command.get_program());
        args.push(if program.ends_with("cargo") {
            "cargo".to_owned()
        } else {
            program.display().to_string()
        });
        args.extend(command.get_args().map(|arg| arg.display().to_string()));
        Failure::new(name, args.iter().map(String::as_str))
    }

    /// Returns a failure that is reproduced by rerunning the current `cargo xtask` command.
    pub fn of_this_command(name: &str) -> Failure {
        let arguments = Vec::from_iter(env::args().skip(1));
        Failure::new(
            name,
            ["cargo", "xtask"].into_iter().chain(arguments.iter().map(String::as_str)),
        )
    }

    fn new<'a>(name: &str, args: impl IntoIterator<Item = &'a str>) -> Failure {
        Failure {
            name: name.replace(['\t', '\n'], " "),
            command: shlex::try_join(args).expect("arguments contain no NUL"),
        }
    }
}

/// Extracts the failed tests from nextest or `cargo test` output. `selection` holds the arguments
/// that selected the tests.
pub fn find_rust_tests(build: TestBuild, selection: &[&str], report: &[String]) -> Vec<Failure> {
    let is_summary = |line: &String| line.trim_start().starts_with("Summary [");
    let names: Vec<&str> = match report.iter().rposition(is_summary) {
        Some(summary) => {
            report[summary + 1..].iter().filter_map(|line| parse_nextest_failure(line)).collect()
        }
        None => report
            .iter()
            .filter_map(|line| line.strip_prefix("---- ")?.strip_suffix(" stdout ----"))
            .collect(),
    };
    let options = selection.split(|arg| *arg == "--").next();
    let options = options.unwrap_or_default();
    let failure = |name| {
        let arguments = [&build.xtask_words("rust-tests"), options, &["--", "--exact", name]];
        Failure::new(name, arguments.concat())
    };
    names.into_iter().map(failure).collect()
}

/// Extracts the test name from a line such as `FAIL [ 0.1s] (3/9) muster-node::driver
/// links::closes`.
fn parse_nextest_failure(line: &str) -> Option<&str> {
    let (status, rest) = line.trim().split_once(" [")?;
    let is_failure = ["FAIL", "TIMEOUT", "SIG", "ABORT", "XFAIL"]
        .iter()
        .any(|prefix| status.starts_with(prefix));
    let name = rest.split_once("s] ")?.1.rsplit(' ').next()?;
    is_failure.then_some(name)
}

/// Extracts the failed tests and import errors from pytest's output.
pub fn find_python_tests(build: TestBuild, report: &[String]) -> Vec<Failure> {
    let summary = report.iter().skip_while(|line| !line.contains("= short test summary info ="));
    let failure = |line: &String| {
        let entry = line.strip_prefix("FAILED ").or(line.strip_prefix("ERROR "))?;
        // Cut off the message, which follows " - ". That separator may also occur inside a test's
        // `[parameters]`.
        let mut name = entry.split(" - ").next()?;
        if name.contains('[') {
            name = entry.find("] - ").map_or(entry, |end| &entry[..=end]);
        }
        Some(Failure::new(name, build.xtask_words("pytest").into_iter().chain([name])))
    };
    summary.filter_map(failure).collect()
}

/// Prints the failures. Under `.ci/run`, also appends them to its failure log.
pub fn report(failures: &[Failure]) -> Result<()> {
    println!("\nfailures, and the commands that repeat them:");
    for Failure { name, command } in failures {
        println!("  {name}\n      {command}");
    }
    if let Some(path) = env::var_os(LOG_VARIABLE) {
        let log = OpenOptions::new().append(true).open(path);
        let mut log = log.context(LOG_VARIABLE)?;
        for Failure { name, command } in failures {
            writeln!(log, "{name}\t{command}")?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_build::Profile;

    #[test]
    fn each_failed_rust_test_gets_a_rerun_command() {
        let nextest = "        FAIL [   0.010s] (1/4) muster-node::driver a::fails
     Summary [   3.000s] 4 tests run: 1 passed, 2 failed, 1 timed out
        SLOW [ 130.000s] (2/4) muster-node::driver a::slow
        FAIL [   0.010s] (1/4) muster-node::driver a::fails
    test a::fails ... FAILED
     SIGSEGV [   0.010s] muster-store crashes
     TIMEOUT [1200.000s] (4/4) muster-tests hangs";
        let cargo = "test a::slow ... ok\n---- a::fails stdout ----\n\
                     ---- crashes stdout ----\n---- hangs stdout ----";

        let build = TestBuild::for_suite(Profile::Optimised);
        let start = "env 'CARGO_INCREMENTAL=0' cargo xtask rust-tests --optimised";

        for report in [nextest, cargo] {
            let failures =
                find_rust_tests(build, &["--workspace", "--", "--skip", "b"], &lines(report));

            assert_eq!(
                commands(failures),
                ["a::fails", "crashes", "hangs"]
                    .map(|name| format!("{start} --workspace -- --exact {name}"))
            );
        }
    }

    #[test]
    fn failed_python_tests_keep_their_parameters() {
        let report = "ERROR in a log\n=== short test summary info ===\n\
                      FAILED a.py::plain - assert [1] - [2]\n\
                      FAILED a.py::sum[1 - 2] - assert 0\nERROR b.py\n2 failed";

        assert_eq!(
            commands(find_python_tests(TestBuild::INCREMENTAL, &lines(report))),
            ["a.py::plain", "'a.py::sum[1 - 2]'", "b.py"]
                .map(|name| format!("cargo xtask pytest {name}"))
        );
    }

    #[test]
    fn rerun_command_preserves_directory_environment_and_arguments() {
        let mut step = Command::new("sh");
        step.args(["-c", "echo $FLAGS; pwd -P"])
            .env("FLAGS", "-D 'warnings'")
            .current_dir(cargo::root().join("crates"));

        let mut rerun = Command::new("sh");
        rerun.args(["-c", &Failure::of_step("step", &step).command]).current_dir(cargo::root());

        assert_eq!(rerun.output().unwrap(), step.output().unwrap());
    }

    fn lines(text: &str) -> Vec<String> {
        text.lines().map(str::to_owned).collect()
    }

    fn commands(failures: Vec<Failure>) -> Vec<String> {
        Vec::from_iter(failures.into_iter().map(|failure| failure.command))
    }
}
