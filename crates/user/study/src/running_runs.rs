//! Finds the user's active `muster run` commands on this host, so that other commands can query
//! their masters.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::dirs;

/// An active `muster run` that has started its own master and workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningRun {
    /// The name by which commands refer to the run: `run-` and its process id.
    pub name: String,
    /// The key directory of the run's federation.
    pub keys: PathBuf,
    /// The address of the run's master.
    pub address: SocketAddr,
    /// Whether the run was started in the current directory.
    pub is_here: bool,
}

/// Lists the user's active runs on this host, sorted by name.
pub fn running_runs() -> Vec<RunningRun> {
    let runs = dirs::command_dirs().filter_map(|dir| find_run(&dir));
    let mut runs: Vec<RunningRun> = runs.collect();
    runs.sort_by(|a, b| a.name.cmp(&b.name));
    runs
}

/// Returns the run that owns the scratch directory `dir` (named `TIME-PID-N`), if its process is
/// alive.
fn find_run(dir: &Path) -> Option<RunningRun> {
    let mut parts = dir.file_name()?.to_str()?.split('-');
    let pid: u32 = parts.nth(1)?.parse().ok()?;
    let federation = dir.join("federation");
    let port = fs::read_to_string(federation.join("master.port")).ok()?;
    let process = Path::new("/proc").join(pid.to_string());
    process.exists().then_some(RunningRun {
        is_here: fs::read_link(process.join("cwd")).ok() == std::env::current_dir().ok(),
        name: format!("run-{pid}"),
        keys: federation.join("keys"),
        address: SocketAddr::from(([127, 0, 0, 1], port.trim().parse().ok()?)),
    })
}
