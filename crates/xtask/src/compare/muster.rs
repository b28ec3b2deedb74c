//! Measures the task rate of `muster submit`, `muster run` and `muster bench dispatch`.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::files::recreate_dir;
use super::server::{Process, wait_until};
use super::{Workload, capture_stdout, run_quietly};
use crate::cargo;
use crate::clock::Stopwatch;

/// Builds the release binary.
pub fn prepare() -> Result<()> {
    run_quietly(&mut cargo::command(&["build", "--release", "--quiet", "--package", "muster"]))
}

/// Times `muster submit --wait` with a running master and one worker, the layout that the
/// comparison also uses for HyperQueue.
pub fn measure_submit(workload: &Workload, program: &Path) -> Result<f64> {
    let home = workload.scratch.join("muster-submit");
    recreate_dir(&home)?;
    let start = |arguments: &str| {
        Process::start(
            command_in(&home, workload, arguments).stdout(Stdio::null()).stderr(Stdio::null()),
        )
    };
    let _master = start("master --project compare --listen 127.0.0.1:0 --port-file port")?;
    let read_port = || Ok(std::fs::read_to_string(home.join("port")).ok());
    let port = wait_until("the master starts", Duration::from_secs(30), read_port)?;
    let _worker = start(&format!("worker 127.0.0.1:{} --cores {}", port.trim(), workload.workers))?;
    let run_tasks = |count: u64| {
        let arguments = format!("submit --wait --array 1-{count} --");
        run_quietly(command_in(&home, workload, &arguments).arg(program))
    };
    // Run a few tasks first, so that the worker is connected before the clock starts.
    run_tasks(workload.workers)?;
    let watch = Stopwatch::start();
    run_tasks(workload.tasks)?;
    Ok(workload.tasks as f64 / watch.elapsed().as_secs_f64())
}

/// Times `muster run`, including the start and shutdown of its temporary daemons.
pub fn measure_run(workload: &Workload, program: &Path) -> Result<f64> {
    let home = workload.scratch.join("muster-run");
    recreate_dir(&home)?;
    let arguments = format!("run -j {} --array 1-{} --", workload.workers, workload.tasks);
    let watch = Stopwatch::start();
    run_quietly(command_in(&home, workload, &arguments).arg(program))?;
    Ok(workload.tasks as f64 / watch.elapsed().as_secs_f64())
}

/// Returns a `muster` command that keeps its keys and state in `home`, away from the user's projects.
fn command_in(home: &Path, workload: &Workload, arguments: &str) -> Command {
    let mut command = Command::new(&workload.muster);
    command
        .args(arguments.split(' '))
        .current_dir(home)
        .env_clear()
        .env("HOME", home)
        .env("PATH", "/usr/bin:/bin");
    command
}

/// Runs `muster bench dispatch` and returns tasks per second. Without a `program`, it uses null
/// tasks, which start no process.
pub fn measure(workload: &Workload, program: Option<&Path>) -> Result<f64> {
    let tasks = match program {
        Some(_) => workload.tasks,
        // Null tasks are so fast that a small run would end before dispatch reaches its full
        // batch size.
        None => workload.tasks.max(NULL_TASKS_MIN),
    };
    let mut command = Command::new(&workload.muster);
    command.args(["bench", "dispatch", "--json"]);
    command.args(["--tasks", &tasks.to_string()]);
    command.args(["--workers", &workload.workers.to_string()]);
    match program {
        Some(program) => command.arg("--program").arg(program),
        None => command.arg("--null"),
    };
    parse_rate(&capture_stdout(&mut command)?)
}

/// The minimum number of null tasks. Running this many takes about a second.
const NULL_TASKS_MIN: u64 = 200_000;

/// Returns `tasks_per_s` from the output of the benchmark.
fn parse_rate(stdout: &str) -> Result<f64> {
    let report: Value =
        serde_json::from_str(stdout.trim()).context("muster bench dispatch printed no JSON")?;
    ensure!(
        report["schema"] == "muster.bench.dispatch/1",
        "this xtask does not know the schema {}",
        report["schema"]
    );
    report["tasks_per_s"].as_f64().context("muster bench dispatch printed no tasks_per_s")
}

#[cfg(test)]
mod tests {
    use super::parse_rate;

    #[test]
    fn rate_is_parsed_from_bench_json() {
        let stdout = r#"{"schema":"muster.bench.dispatch/1","tasks":2000,"seconds":1.0,"tasks_per_s":2000.5}"#;
        assert_eq!(parse_rate(stdout).unwrap(), 2000.5);
        assert!(parse_rate(r#"{"schema":"muster.bench.dispatch/2","tasks_per_s":1.0}"#).is_err());
        assert!(parse_rate("2000").is_err());
    }
}
