//! Measures HyperQueue's task throughput with its `hq` command, using a server, one worker and a
//! task array.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use super::files::recreate_dir;
use super::server::NetworkNamespace;
use super::{Workload, run_quietly};
use crate::clock::Stopwatch;

/// Checks that `hq` is installed.
pub fn prepare() -> Result<()> {
    run_quietly(Command::new("hq").arg("--version")).context("put HyperQueue's `hq` into PATH")
}

/// Runs the workload on one worker with as many cores as Muster has workers. Returns tasks per
/// second.
pub fn measure(workload: &Workload, program: &Path) -> Result<f64> {
    let folder = workload.scratch.join("hyperqueue-server");
    recreate_dir(&folder)?;
    let namespace = NetworkNamespace::new()?;
    let hq = |arguments: &[&str]| {
        namespace.start(&folder, &[&["hq", "--server-dir=."], arguments].concat())
    };
    let mut server = hq(&["server", "start", "--host=127.0.0.1"])?;
    server.wait_for_output("Worker port")?;
    let _worker = hq(&["worker", "start", "--cpus", &workload.workers.to_string()])?;
    let run_tasks = |count: u64| {
        let array = format!("--array=1-{count}");
        let program = program.to_string_lossy();
        hq(&["submit", "--wait", "--stdout=none", "--stderr=none", &array, &program])?.finish()
    };
    // Run a few untimed tasks first, to wait until the worker has connected.
    run_tasks(workload.workers)?;
    let stopwatch = Stopwatch::start();
    run_tasks(workload.tasks)?;
    Ok(workload.tasks as f64 / stopwatch.elapsed().as_secs_f64())
}
