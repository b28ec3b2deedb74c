//! `cargo xtask compare`: benchmarks the task throughput of Muster, similar systems and a plain
//! spawn loop.
//!
//! The systems take turns over three rounds, so that other load on the machine affects them
//! equally, and the table shows the medians. Two programs serve as tasks: `/bin/true`, which spends
//! most of its time initialising the C library, and `examples/null-task`, which is so small that
//! the scheduler's overhead dominates.
//!
//! Systems that are not installed are skipped with a message. All servers listen on loopback, and
//! are stopped by PID. `--files` benchmarks file transfers instead; see `files`. `--python` runs
//! the Python benchmark.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use anyhow::{Context as _, Result, anyhow, bail, ensure};

use crate::{cargo, parse_numeric_options};

mod bare;
mod files;
mod hyperqueue;
mod muster;
mod server;
mod table;
mod taskvine;
mod work_queue;

const ROUNDS: usize = 3;

/// The benchmark parameters, which are the same for all systems.
struct Workload {
    tasks: u64,
    workers: u64,
    /// The systems' scratch directory, under the target directory.
    scratch: PathBuf,
    muster: PathBuf,
}

/// A system that runs tasks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum System {
    /// A plain spawn loop without a scheduler.
    Bare,
    MusterSubmit,
    MusterRun,
    /// Muster's built-in benchmark, `muster bench dispatch`.
    Muster,
    /// The same benchmark with tasks that start no process.
    MusterNull,
    WorkQueue,
    HyperQueue,
    TaskVine,
}

impl System {
    const ALL: [Self; 8] = [
        Self::Bare,
        Self::MusterSubmit,
        Self::MusterRun,
        Self::Muster,
        Self::MusterNull,
        Self::WorkQueue,
        Self::HyperQueue,
        Self::TaskVine,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Bare => "bare posix_spawn loop",
            Self::MusterSubmit => "muster submit --wait",
            Self::MusterRun => "muster run",
            Self::Muster => "muster bench dispatch",
            Self::MusterNull => "Muster, no process",
            Self::WorkQueue => "Work Queue, direct",

            Self::HyperQueue => "HyperQueue, direct",
            Self::TaskVine => "TaskVine, direct",
        }
    }

    /// Builds, installs or locates the system.
    ///
    /// # Errors
    /// Fails if the system is not available on this machine.
    fn prepare(self) -> Result<()> {
        match self {
            Self::Bare => Ok(()),
            Self::MusterSubmit | Self::MusterRun | Self::Muster | Self::MusterNull => {
                muster::prepare()
            }
            Self::WorkQueue => work_queue::prepare(),
            Self::HyperQueue => hyperqueue::prepare(),
            Self::TaskVine => taskvine::prepare(),
        }
    }

    /// Runs the workload once and returns the throughput in tasks per second.
    fn measure(self, workload: &Workload, program: &Path) -> Result<f64> {
        match self {
            Self::Bare => bare::measure(workload, program),
            Self::MusterSubmit => muster::measure_submit(workload, program),
            Self::MusterRun => muster::measure_run(workload, program),
            Self::Muster => muster::measure(workload, Some(program)),
            Self::MusterNull => muster::measure(workload, None),
            Self::WorkQueue => work_queue::measure(workload, program),
            Self::HyperQueue => hyperqueue::measure(workload, program),
            Self::TaskVine => taskvine::measure(workload, program),
        }
    }
}

/// One table row: a system, a task program, and the rate measured in each round.
struct Entry {
    system: System,
    program: PathBuf,
    rates: Vec<f64>,
}

/// Prepares the systems, runs all rounds and prints the table.
pub fn run(options: &[&str]) -> Result<ExitCode> {
    if let ["--files", options @ ..] = options {
        return files::run(options);
    }
    if let ["--python", options @ ..] = options {
        return python(options);
    }
    let [tasks, workers] = parse_numeric_options(options, [("--tasks", 2000), ("--workers", 2)])?;
    let muster = cargo::release_binary()?;
    let workload = Workload { tasks, workers, scratch: scratch(&muster)?, muster };
    let programs = programs(&workload);
    let mut entries = Vec::new();
    for system in System::ALL {
        match system.prepare() {
            Ok(()) if system == System::MusterNull => {
                entries.push((system, PathBuf::from("(none)")))
            }
            Ok(()) => entries.extend(programs.iter().map(|program| (system, program.clone()))),
            Err(error) => report_skipped(system, &error),
        }
    }
    let entry = |(system, program)| Entry { system, program, rates: Vec::new() };
    let mut entries: Vec<Entry> = entries.into_iter().map(entry).collect();
    for round in 1..=ROUNDS {
        eprintln!("round {round} of {ROUNDS}");
        entries.retain_mut(|entry| match entry.system.measure(&workload, &entry.program) {
            Ok(rate) => {
                entry.rates.push(rate);
                true
            }
            Err(error) => {
                report_skipped(entry.system, &error);
                false
            }
        });
    }
    print!("{}", table::format_table(&workload, &entries));
    Ok(ExitCode::SUCCESS)
}

/// Runs the Python benchmark, which prints its own results.
fn python(options: &[&str]) -> Result<ExitCode> {
    let status = cargo::command(&["build", "--release", "--package", "muster"]).status()?;
    if !status.success() {
        bail!("muster cannot be built");
    }
    if crate::python::compare(&cargo::release_binary()?, options)? {
        Ok(ExitCode::SUCCESS)
    } else {
        Ok(ExitCode::FAILURE)
    }
}

/// Creates the systems' scratch directory under the target directory.
fn scratch(muster: &Path) -> Result<PathBuf> {
    let target = muster.ancestors().nth(2);
    let scratch = target.context("there is no target directory")?.join("compare");
    fs::create_dir_all(&scratch)
        .with_context(|| format!("{} cannot be made", scratch.display()))?;
    Ok(scratch)
}

fn report_skipped(system: System, error: &anyhow::Error) {
    eprintln!("skipped {}: {error:#}", system.name());
}

/// Returns the programs to run: `/bin/true`, and the static null task if it builds on this machine.
fn programs(workload: &Workload) -> Vec<PathBuf> {
    let mut programs = vec![PathBuf::from("/bin/true")];
    match build_null_task(workload) {
        Ok(null_program) => programs.push(null_program),
        Err(error) => eprintln!("skipped the static task: {error:#}"),
    }
    programs
}

fn build_null_task(workload: &Workload) -> Result<PathBuf> {
    let null_program = workload.scratch.join("null");
    let source = cargo::root().join("examples/null-task/null.rs");
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let mut command = Command::new(rustc);
    command.args([
        "--edition",
        "2024",
        "-C",
        "opt-level=z",
        "-C",
        "panic=abort",
        "-C",
        "relocation-model=static",
    ]);
    command
        .args(["-C", "link-args=-nostartfiles -nostdlib -static", "-o"])
        .arg(&null_program)
        .arg(source);
    run_quietly(&mut command)?;
    Ok(null_program)
}

/// Runs a command and discards its output. Fails unless it exits successfully.
fn run_quietly(command: &mut Command) -> Result<()> {
    capture_stdout(command).map(drop)
}

/// Runs a command and returns its standard output. On failure, the error includes the last line of
/// its standard error.
fn capture_stdout(command: &mut Command) -> Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("{name} cannot be started"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let last_line = stderr.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("no message");
    bail!("{name} failed ({}): {last_line}", output.status)
}

/// Calls `run_one` for each number in `0..count`, on `threads` threads.
fn in_parallel(
    threads: usize,
    count: u64,
    run_one: impl Fn(u64) -> Result<()> + Sync,
) -> Result<()> {
    let next = AtomicU64::new(0);
    let run_until_done = || -> Result<()> {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                return Ok(());
            }
            run_one(number)?;
        }
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(run_until_done)).collect();
        let mut results = threads.into_iter().map(|thread| thread.join());
        results.try_for_each(|result| result.unwrap_or_else(|_| Err(anyhow!("a thread panicked"))))
    })
}

/// Runs a command to completion without capturing its output.
fn run_program(command: &mut Command) -> Result<()> {
    let name = command.get_program().to_string_lossy().into_owned();
    let status = command.stdin(Stdio::null()).status();
    let status = status.with_context(|| format!("{name} cannot be started"))?;
    ensure!(status.success(), "{name} failed ({status})");
    Ok(())
}
