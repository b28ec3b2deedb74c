//! Measures TaskVine's task throughput through its Python library, from the conda-forge package
//! `ndcctools`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use super::files::recreate_dir;
use super::server::NetworkNamespace;
use super::{Workload, run_quietly};

/// The TaskVine manager script. It prints its port, runs one untimed task to wait for the worker,
/// and then runs the workload and prints the throughput.
const SCRIPT: &str = "
import shlex, sys, time
from ndcctools import taskvine
manager = taskvine.Manager(0)
print('manager port', manager.port, flush=True)
for count in 1, int(sys.argv[1]):
    began = time.perf_counter()
    for _ in range(count):
        manager.submit(taskvine.Task(shlex.quote(sys.argv[2]), cores=1))
    assert all(manager.wait(60).successful() for _ in range(count))
print('tasks per second', count / (time.perf_counter() - began), flush=True)
";

/// Checks that the library is installed.
pub fn prepare() -> Result<()> {
    run_quietly(Command::new("python3").args(["-c", "import ndcctools.taskvine"]))
        .context("activate an environment with conda-forge's `ndcctools`")
}

/// Runs the workload on one worker with as many cores as Muster has workers. Returns tasks per
/// second.
pub fn measure(workload: &Workload, program: &Path) -> Result<f64> {
    let folder = workload.scratch.join("taskvine");
    recreate_dir(&folder)?;
    let namespace = NetworkNamespace::new()?;
    let tasks = workload.tasks.to_string();
    let program = program.to_string_lossy();
    let mut manager = namespace.start(&folder, &["python3", "-c", SCRIPT, &tasks, &program])?;
    let port = manager.wait_for_output("manager port ")?;
    let cores = format!("--cores={}", workload.workers);
    let _worker = namespace.start(&folder, &["vine_worker", &cores, "127.0.0.1", &port])?;
    Ok(manager.wait_for_output("tasks per second ")?.parse()?)
}
