//! `cargo xtask lint`: the checks that read the sources without running them, quickest first.

use std::process::{Command, ExitCode};

use anyhow::{Result, ensure};

use crate::python::Environment;
use crate::steps::{EarlyEnd, StepRunner};
use crate::{cargo, suite};

/// The Python linters, and NumPy for the types of the examples.
const PYTHON_PACKAGES: [&str; 3] = ["mypy", "numpy", "ruff"];

/// Runs rustfmt, `tidy`, ruff, mypy and Clippy, and stops at the first that fails.
pub fn run() -> Result<ExitCode> {
    for (component, subcommand) in [("rustfmt", "fmt"), ("clippy", "clippy")] {
        ensure!(
            cargo::answers(&[subcommand, "--version"]),
            "{component} is missing: install it with `rustup component add {component}`."
        );
    }
    suite::require_python()?;
    let mut steps = StepRunner::default();
    let result = run_steps(&mut steps);
    steps.print_times();
    result.map_or_else(EarlyEnd::ended, |()| Ok(ExitCode::SUCCESS))
}

fn run_steps(steps: &mut StepRunner) -> Result<(), EarlyEnd> {
    steps.run("rustfmt", &mut cargo::command(&["fmt", "--all", "--check"]))?;
    steps.run("tidy", Command::new("/proc/self/exe").arg("tidy"))?;

    let environment = Environment::open("lint")?;
    environment.install_pinned(steps, &PYTHON_PACKAGES)?;
    steps.run(
        "ruff",
        environment
            .python()
            .args(["-m", "ruff", "check", "--quiet"]),
    )?;
    let mut mypy = environment.python();
    mypy.current_dir(cargo::root().join("crates/python"));
    steps.run("mypy: packages", mypy.args(["-m", "mypy", "python"]))?;
    let arguments = ["-m", "mypy", "--config-file", "integrations/mypy.ini"];
    steps.run("mypy: plug-ins", environment.python().args(arguments))?;

    let mut clippy = cargo::command(&["clippy", "--workspace", "--all-targets"]);
    steps.run(
        "clippy",
        clippy.args(["--keep-going", "--", "-D", "warnings"]),
    )
}
