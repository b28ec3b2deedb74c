//! Measures Work Queue's task throughput. It is driven through `makeflow`, because Debian's package
//! has no Python binding.
//!
//! The workload has one Makeflow rule per task. A rule must declare an output, so each task creates
//! an empty file. Each task requests one core, because a task without a request gets a whole
//! worker.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::files::recreate_dir;
use super::server::{NetworkNamespace, ObservedProcess};
use super::{Workload, run_quietly};
use crate::clock::Stopwatch;

/// The Debian packages to install. `openmpi-bin` is needed because `makeflow` initialises MPI even
/// when it does not use it.
const PACKAGES: [&str; 2] = ["coop-computing-tools", "openmpi-bin"];

/// Installs the packages if they are missing and this user is root.
pub fn prepare() -> Result<()> {
    let is_installed = |tool: &str| {
        let result = Command::new(tool)
            .arg("--version")
            // Keep Open MPI from looking for ssh.
            .env("OMPI_MCA_plm", "isolated")
            .output();
        result.is_ok_and(|output| output.status.success())
    };
    if is_installed("makeflow") && is_installed("work_queue_worker") {
        return Ok(());
    }
    let user = Command::new("id").arg("-u").output().context("id cannot be started")?;
    ensure!(
        user.stdout.trim_ascii() == b"0",
        "install {} first: only root can",
        PACKAGES.join(" and ")
    );
    let mut install = Command::new("apt-get");
    install.args(["install", "--yes", "--no-install-recommends"]).args(PACKAGES);
    run_quietly(install.env("DEBIAN_FRONTEND", "noninteractive"))
        .context("apt-get could not install it")
}

/// Returns the throughput in tasks per second, timed from when the worker connects until `makeflow`
/// has every result.
pub fn measure(workload: &Workload, program: &Path) -> Result<f64> {
    let folder = workload.scratch.join("work-queue");
    recreate_dir(&folder)?;
    fs::write(folder.join("flow.mf"), makeflow_rules(workload.tasks, program))?;
    let makeflow = [
        "makeflow",
        "-T",
        "wq",
        "-p",
        "0",
        "--work-queue-preferred-connection",
        "by_ip",
        "flow.mf",
    ];
    let namespace = NetworkNamespace::new()?;
    let mut manager = namespace.start(&folder, &makeflow)?;
    let port = manager.wait_for_output("listening for workers on port ")?;
    let cores = workload.workers.to_string();
    let args =
        ["work_queue_worker", "--cores", &cores, "--single-shot", "-s", ".", "127.0.0.1", &port];
    let mut worker = namespace.start(&folder, &args)?;
    worker.wait_for_output("connected to manager")?;
    let stopwatch = Stopwatch::start();
    manager.finish().context("makeflow")?;
    let elapsed = stopwatch.elapsed();
    drop(worker);
    Ok(workload.tasks as f64 / elapsed.as_secs_f64())
}

/// Starts a foreman that connects to the manager at `port`. Returns the process and the foreman's
/// listening port.
pub fn start_foreman(
    namespace: &NetworkNamespace,
    folder: &Path,
    port: &str,
) -> Result<(ObservedProcess, String)> {
    let args = [
        "work_queue_worker",
        "--foreman",
        "-Z",
        "port",
        "--single-shot",
        "-s",
        ".",
        "127.0.0.1",
        port,
    ];
    let mut foreman = namespace.start(folder, &args)?;
    let port = foreman.wait_for_output("listening on port ")?;
    Ok((foreman, port))
}

fn makeflow_rules(tasks: u64, program: &Path) -> String {
    let program = program.display();
    let mut text = "CORES=1\nMEMORY=10\nDISK=10\n".to_owned();
    for task in 0..tasks {
        let _ = write!(text, "out.{task}:\n\t{program} > out.{task}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_task_becomes_a_single_core_rule() {
        let rules = makeflow_rules(2, Path::new("/bin/true"));
        assert_eq!(
            rules,
            "CORES=1\nMEMORY=10\nDISK=10\nout.0:\n\t/bin/true > out.0\nout.1:\n\t/bin/true > out.1\n"
        );
    }
}
