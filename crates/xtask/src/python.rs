//! Installs the Python packages into virtual environments below the target directory, and runs things there.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result, bail};

use crate::cargo;
use crate::runner::Runner;
use crate::slow_tests::TestSelection;
use crate::steps::{EarlyEnd, ReportStream, StepRunner, exit_code};

/// The packages of this workspace, from its root.
const PACKAGES: [&str; 2] = ["crates/python", "crates/python/compat"];

/// The arguments of pip for the pinned packages that builds and tests need.
const TOOLS: [&str; 2] = ["--requirement", "tests/requirements.txt"];

/// The tests of the packages, of the C libraries, of Slurm's commands, and of the whole system.
pub const SUITES: [&str; 4] = [
    "crates/python/tests",
    "crates/capi/tests/test_installed.py",
    "integrations/tests/test_commands.py",
    "tests",
];

/// Tests at once. Most of them wait for processes.
const TESTS_AT_ONCE: &str = "4";

/// Installs the packages from what cargo has built, checks their types and runs their tests. Returns the line that sums these up.
pub fn test(
    steps: &mut StepRunner,
    runner: &Runner,
    selection: TestSelection,
) -> Result<String, EarlyEnd> {
    let venv = install(steps, runner, "test")?;
    steps.run(
        "python: linter",
        python(&venv).args(["-m", "ruff", "check", "--quiet"]),
    )?;
    let here = cargo::root().join(PACKAGES[0]);
    steps.run(
        "python: types",
        python(&venv)
            .args(["-m", "mypy", "python"])
            .current_dir(&here),
    )?;
    steps.run(
        "plug-ins: types",
        python(&venv).args(["-m", "mypy", "--config-file", "integrations/mypy.ini"]),
    )?;
    run_suite(
        steps,
        "python",
        runner,
        TESTS_AT_ONCE,
        selection.python_arguments(SUITES[0]),
    )
}

/// Installs the packages, and runs the tests that pytest's arguments select.
pub fn test_selection(
    steps: &mut StepRunner,
    runner: &Runner,
    selection: &[&str],
) -> Result<String, EarlyEnd> {
    let venv = install(steps, runner, "test")?;
    run_pytest(steps, "pytest", &venv, runner, selection)
}

/// Installs the packages, and runs a script that needs them.
pub fn run_script(steps: &mut StepRunner, runner: &Runner, words: &[&str]) -> Result<(), EarlyEnd> {
    let venv = install(steps, runner, "test")?;
    let mut command = python(&venv);
    steps.run(
        "script",
        command
            .args(words)
            .env("MUSTER_BIN", &runner.artifacts.muster),
    )
}

/// Installs the tools and what cargo has built into the environment of this name.
fn install(steps: &mut StepRunner, runner: &Runner, name: &str) -> Result<PathBuf, EarlyEnd> {
    let venv = environment(name)?;
    steps.run("python: tools", pip_install(&venv).args(TOOLS))?;
    steps.run(
        "python: install",
        pip_install(&venv)
            .arg("--no-build-isolation")
            .args(package_paths())
            .env("MUSTER_BIN", &runner.artifacts.muster)
            .env("MUSTER_EXTENSION", &runner.artifacts.extension),
    )?;
    Ok(venv)
}

/// Installs the C libraries from what cargo has built, and runs programs in C, Perl and Lua against them.
pub fn test_libraries(
    steps: &mut StepRunner,
    runner: &Runner,
    selection: TestSelection,
) -> Result<String, EarlyEnd> {
    run_suite(
        steps,
        "libraries",
        runner,
        "0",
        selection.python_arguments(SUITES[1]),
    )
}

/// Runs `sbatch` and the other commands against a master.
pub fn test_slurm_commands(
    steps: &mut StepRunner,
    runner: &Runner,
    selection: TestSelection,
) -> Result<String, EarlyEnd> {
    run_suite(
        steps,
        "slurm",
        runner,
        TESTS_AT_ONCE,
        selection.python_arguments(SUITES[2]),
    )
}

/// Runs the Python tests in `tests`: the pages in a browser, pools of EC2 and PBS, and the plug-in for skips.
pub fn test_system(
    steps: &mut StepRunner,
    runner: &Runner,
    selection: TestSelection,
) -> Result<String, EarlyEnd> {
    run_suite(
        steps,
        "system",
        runner,
        "2",
        selection.python_arguments(SUITES[3]),
    )
}

/// Installs the tools, and runs `tests` in so many further processes.
fn run_suite(
    steps: &mut StepRunner,
    name: &'static str,
    runner: &Runner,
    processes: &str,
    tests: Option<Vec<&str>>,
) -> Result<String, EarlyEnd> {
    let Some(tests) = tests else {
        return Ok(format!("{name}: none selected"));
    };
    let venv = environment("test")?;
    steps.run_once("python: tools", pip_install(&venv).args(TOOLS))?;
    let words = [&["--numprocesses", processes], &tests[..]].concat();
    run_pytest(steps, name, &venv, runner, &words)
}

/// Installs workflow systems and the plug-ins for them, and runs workflows.
pub fn test_integrations(
    steps: &mut StepRunner,
    runner: &Runner,
    options: &[&str],
) -> Result<String, EarlyEnd> {
    let venv = install(steps, runner, "integrations")?;
    let requirements = ["--requirement", "integrations/tests/requirements.txt"];
    steps.run(
        "integrations: install",
        pip_install(&venv).args(requirements),
    )?;
    run_pytest(
        steps,
        "integrations",
        &venv,
        runner,
        &[&["integrations/tests"], options].concat(),
    )
}

fn run_pytest(
    steps: &mut StepRunner,
    name: &'static str,
    venv: &Path,
    runner: &Runner,
    words: &[&str],
) -> Result<String, EarlyEnd> {
    let plugins = cargo::root().join("tests/pytest");
    let mut pytest = runner.command(&venv.join("bin/python"));
    pytest
        .args(["-m", "pytest", "-q", "--rootdir=."])
        // The user who runs the tests may be unable to write to the workspace.
        .args(["-p", "no:cacheprovider"])
        .args([
            "-p",
            "skip_log",
            "-o",
            &format!("pythonpath=\"{}\"", plugins.display()),
        ])
        .args(words)
        .env("VIRTUAL_ENV", venv);
    add_tools(&mut pytest, venv);
    Ok(summary(
        name,
        &steps.read(name, &mut pytest, ReportStream::Stdout)?,
    ))
}

/// Returns the line in which pytest sums up its run.
fn summary(name: &str, lines: &[String]) -> String {
    let last = lines.iter().rev().find(|line| !line.trim().is_empty());
    format!(
        "{name}: {}",
        last.map_or("pytest printed nothing", |line| line.trim())
    )
}

/// Builds and tests archives and wheels for these processors, by default for this host's.
pub fn release(processors: &[&str]) -> Result<ExitCode> {
    let mut command = Command::new("python3");
    command
        .arg(cargo::root().join(PACKAGES[0]).join("build/release.py"))
        .args(processors);
    cargo::plain(&mut command);
    let status = command.status().context("python3 cannot be started")?;
    Ok(exit_code(status))
}

/// Measures the packages beside others of their kind, as far as these can be installed. The extension is built as for a user.
pub fn compare(muster: &Path, options: &[&str]) -> Result<bool> {
    let venv = environment("compare")?;
    let installed = pip_install(&venv)
        .args(package_paths())
        .env("MUSTER_BIN", muster)
        .status()?;
    if !installed.success() {
        bail!("the Python packages cannot be installed");
    }
    for other in ["distributed", "parsl"] {
        let got = pip_install(&venv).arg(other).status()?;
        if !got.success() {
            eprintln!("{other} cannot be installed, and is left out.");
        }
    }
    let script = cargo::root().join(PACKAGES[0]).join("bench/compare.py");
    let status = python(&venv)
        .arg(script)
        .args(options)
        .env("MUSTER_BIN", muster)
        .status()?;
    Ok(status.success())
}

/// Makes a virtual environment below the target directory, unless it is there.
fn environment(name: &str) -> Result<PathBuf> {
    let venv = cargo::target()?.join("python").join(name);
    if !venv.join("bin/pip").exists() {
        let made = Command::new("python3")
            .args(["-m", "venv", "--clear"])
            .arg(&venv)
            .status()
            .context("python3 cannot be started")?;
        if !made.success() {
            bail!(
                "python3 makes no virtual environment: install its package, python3-venv, and run this again."
            );
        }
    }
    Ok(venv)
}

fn pip_install(venv: &Path) -> Command {
    let mut command = Command::new(venv.join("bin/pip"));
    command
        .args(["install", "--quiet", "--disable-pip-version-check"])
        .current_dir(cargo::root());
    cargo::plain(&mut command);
    add_tools(&mut command, venv);
    command
}

/// Lets a command start the tools of an environment by name.
fn add_tools(command: &mut Command, venv: &Path) {
    let others = std::env::var_os("PATH").unwrap_or_default();
    let tools = std::iter::once(venv.join("bin"));
    if let Ok(path) = std::env::join_paths(tools.chain(std::env::split_paths(&others))) {
        command.env("PATH", path);
    }
}

fn package_paths() -> [String; 2] {
    PACKAGES.map(|package| format!("./{package}"))
}

fn python(venv: &Path) -> Command {
    let mut command = Command::new(venv.join("bin/python"));
    command.current_dir(cargo::root());
    command
}
