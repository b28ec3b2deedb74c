//! Measures Muster's task throughput with `muster bench dispatch`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{Workload, capture_stdout, run_quietly};
use crate::cargo;

/// Builds the release binary.
pub fn prepare() -> Result<()> {
    run_quietly(&mut cargo::command(&[
        "build",
        "--release",
        "--quiet",
        "--package",
        "muster",
    ]))
}

/// Runs the benchmark and returns tasks per second. Without a `program`, it uses null tasks, which
/// start no process.
pub fn measure(workload: &Workload, program: Option<&Path>) -> Result<f64> {
    let tasks = match program {
        Some(_) => workload.tasks,
        // Use more null tasks, because a short run would finish before the first full batch.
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

/// The minimum number of null tasks, which takes about a second.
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
    report["tasks_per_s"]
        .as_f64()
        .context("muster bench dispatch printed no tasks_per_s")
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
