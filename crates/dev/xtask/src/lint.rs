//! `cargo xtask lint`: runs the static checks, quickest first.

use std::process::{Command, ExitCode};

use anyhow::{Result, ensure};

use crate::python::Environment;
use crate::steps::{EarlyEnd, StepRunner};
use crate::{cargo, suite};

/// The Python linters, plus NumPy, which is needed to type-check the examples.
const PYTHON_PACKAGES: [&str; 3] = ["mypy", "numpy", "ruff"];

/// Runs rustfmt, `tidy`, ruff, mypy and Clippy, and lists the checks that have failed.
pub fn run() -> Result<ExitCode> {
    for (component, subcommand) in [("rustfmt", "fmt"), ("clippy", "clippy")] {
        ensure!(
            cargo::succeeds(&[subcommand, "--version"]),
            "{component} is missing: install it with `rustup component add {component}`."
        );
    }
    suite::require_python()?;
    let mut steps = StepRunner::default();
    let result = run_steps(&mut steps);
    steps.print_times();
    steps.finish(result)
}

fn run_steps(steps: &mut StepRunner) -> Result<(), EarlyEnd> {
    steps.check("rustfmt", &mut cargo::command(&["fmt", "--all", "--check"]));
    steps.check("tidy", &mut cargo::command(&["xtask", "tidy"]));
    let python = lint_python(steps);
    steps.continue_after(python);

    steps.check("clippy", &mut clippy(&["--all-targets"]));
    // `--all-targets` leaves out the targets that a plain `cargo test` does not run.
    steps.run("clippy: slow and soak tests", &mut clippy(&["--test", "slow", "--test", "soak"]))
}

fn clippy(targets: &[&str]) -> Command {
    let mut command = cargo::command(&["clippy", "--workspace", "--keep-going"]);
    command.args(targets).args(["--", "-D", "warnings"]);
    command
}

fn lint_python(steps: &mut StepRunner) -> Result<(), EarlyEnd> {
    let environment = Environment::open("lint")?;
    steps.run("pip: linters", &mut environment.pip_install_pinned(&PYTHON_PACKAGES))?;
    let arguments = ["-m", "ruff", "check", "--quiet"];
    steps.check("ruff", environment.python().args(arguments));
    let mut mypy = environment.python();
    mypy.current_dir(cargo::root().join("crates/python"));
    steps.check("mypy: packages", mypy.args(["-m", "mypy", "python"]));
    let arguments = ["-m", "mypy", "--config-file", "integrations/mypy.ini"];
    steps.check("mypy: plug-ins", environment.python().args(arguments));
    Ok(())
}
