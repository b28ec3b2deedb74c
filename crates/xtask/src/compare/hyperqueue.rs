//! Measures HyperQueue through its Python package, which has no `hq` command but can start a local
//! server with one worker.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::{Workload, output_of, succeed};

/// The version that was measured when this was written.
const PACKAGE: &str = "hyperqueue==0.27.0";

/// Submits one job of N programs to a cluster of its own and prints tasks per second.
///
/// The client asks for the end once a second only, which is too coarse a clock: a last task of lower priority, which
/// begins when all others have, writes down the time.
const SCRIPT: &str = "
import sys, tempfile, time
from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig
tasks, cores, program = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
with tempfile.TemporaryDirectory() as folder, LocalCluster(folder, WorkerConfig(cores=cores)) as cluster:
    client, job = cluster.client(), Job()
    for _ in range(tasks):
        job.program([program], stdout=None, stderr=None)
    job.program(['/bin/sh', '-c', 'date +%s.%N > ' + folder + '/ended'], stdout=None, stderr=None, priority=-1)
    begun = time.time()
    client.wait_for_jobs([client.submit(job)])
    with open(folder + '/ended') as ended:
        print('rate', tasks / (float(ended.read()) - begun))
";

/// Makes a virtual environment below the target directory and installs the package into it, once.
pub fn prepare(workload: &Workload) -> Result<()> {
    if !python(workload).exists() {
        succeed(
            Command::new("python3")
                .args(["-m", "venv"])
                .arg(environment(workload)),
        )?;
    }
    let install = [
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        PACKAGE,
    ];
    succeed(Command::new(python(workload)).args(install))
        .context("its package cannot be installed with pip")
}

/// Runs the workload on one worker with as many cores as Muster has workers.
pub fn measure(workload: &Workload, program: &Path) -> Result<f64> {
    let mut command = Command::new(python(workload));
    command
        .args([
            "-c",
            SCRIPT,
            &workload.tasks.to_string(),
            &workload.workers.to_string(),
        ])
        .arg(program);
    let printed = output_of(&mut command)?;
    let rate = printed
        .lines()
        .find_map(|line| line.strip_prefix("rate "))
        .context("it printed no rate")?;
    Ok(rate.parse()?)
}

fn environment(workload: &Workload) -> PathBuf {
    workload.scratch.join("hyperqueue")
}

fn python(workload: &Workload) -> PathBuf {
    environment(workload).join("bin/python")
}
