//! The directory through which `muster run --all-nodes` directs its workers.
//!
//! The workers are started by a batch system's launcher, such as `srun` or `pbsdsh`. No launcher
//! stops its processes gracefully, and `pbsdsh` does not pass on the environment. `muster run`
//! therefore writes its instructions to a private directory shared by all nodes, where `muster
//! __node-worker` reads them.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::{env, io};

use muster_node::pools::is_job_variable;
use muster_session::FileError;
use muster_study::dirs;
use serde::{Deserialize, Serialize};

use crate::host_capacity::HostCapacity;

/// What each node needs to start its worker.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodePlan {
    /// The foreman's addresses, separated by commas.
    pub parent: String,
    /// The foreman's site.
    pub site: String,
    /// Whether the workers get `--pin`.
    pub is_pinned: bool,
    /// The command's environment, without the variables that the batch system sets on each node.
    pub environment: Vec<(OsString, OsString)>,
}

impl NodePlan {
    /// Creates a plan with this process's environment.
    pub fn new(parent: String, site: String) -> NodePlan {
        let is_common = |name: &OsString| name.to_str().is_none_or(is_same_on_all_nodes);
        let environment = env::vars_os().filter(|(name, _)| is_common(name)).collect();
        NodePlan { parent, site, is_pinned: false, environment }
    }
}

/// Whether an environment variable has the same value on every node of the job.
pub fn is_same_on_all_nodes(name: &str) -> bool {
    // Slurm needs no entries here, because it sets all its variables on each node itself.
    const JOB_WIDE_PREFIXES: &str =
        "PBS_O_ PBS_JOBID PBS_JOBNAME PBS_ARRAY SGE_O_ SGE_TASK_ JOB_ID JOB_NAME";
    !is_job_variable(name) || JOB_WIDE_PREFIXES.split(' ').any(|prefix| name.starts_with(prefix))
}

/// The shared directory that holds the plan, the keys and one file per node.
#[derive(Debug)]
pub struct PlanDir(pub PathBuf);

impl PlanDir {
    /// Writes a plan, and copies the keys of the command's federation.
    pub fn write(&self, plan: &NodePlan, keys: &Path) -> Result<(), FileError> {
        let write = || {
            dirs::create_private(&self.keys())?;
            for entry in fs::read_dir(keys)? {
                let entry = entry?;
                if entry.file_type()?.is_file() {
                    fs::copy(entry.path(), self.keys().join(entry.file_name()))?;
                }
            }
            fs::create_dir(self.0.join(NODES))?;
            fs::write(self.0.join(PLAN), serde_json::to_vec(plan)?)
        };
        write().map_err(|source| FileError::new(&self.0, source))
    }

    pub fn read(&self) -> Result<NodePlan, FileError> {
        let path = self.0.join(PLAN);
        let plan = fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?));
        plan.map_err(|source| FileError::new(&path, source))
    }

    pub fn keys(&self) -> PathBuf {
        self.0.join("keys")
    }

    /// Claims a node for this process and records the node's capacity. Returns false if another
    /// process was first, because a launcher may start several processes on one node.
    pub fn claim(
        &self,
        node: &str,
        measure: impl FnOnce() -> HostCapacity,
    ) -> Result<bool, FileError> {
        let path = self.0.join(NODES).join(node);
        let written = File::create_new(&path)
            .and_then(|file| serde_json::to_writer(file, &measure()).map_err(io::Error::from));
        match written {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(source) => Err(FileError::new(&path, source)),
        }
    }

    /// Returns the capacities that the nodes have recorded so far.
    pub fn capacities(&self) -> Vec<HostCapacity> {
        let entries = fs::read_dir(self.0.join(NODES)).into_iter().flatten().flatten();
        let read = |path| serde_json::from_slice(&fs::read(path).ok()?).ok();
        entries.filter_map(|entry| read(entry.path())).collect()
    }

    /// Tells the nodes to stop their workers. It truncates the plan instead of creating a stop
    /// file, because NFS shows a change at the next `open`, but a new file only much later.
    pub fn stop(&self) {
        // If this fails, the workers still exit once they lose their foreman.
        File::create(self.0.join(PLAN)).ok();
    }

    /// Whether the workers have been told to stop.
    pub fn is_stopped(&self) -> bool {
        match File::open(self.0.join(PLAN)).and_then(|file| file.metadata()) {
            Ok(plan) => plan.len() == 0,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }
}

const PLAN: &str = "plan.json";
const NODES: &str = "nodes";
