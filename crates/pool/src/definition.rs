//! What a user has said about a pool.

use std::collections::BTreeMap;

use muster_proto::features::{LIBRARY, PROCESSOR};
use serde::{Deserialize, Serialize};

/// A pool as its user has defined it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// The name.
    pub name: String,
    /// Distinguishes its jobs from those of an earlier pool with the same name.
    pub id: String,
    /// Where its workers run.
    pub system: BatchSystem,
    /// The person whose tasks they run, if not those of all.
    #[serde(default)]
    pub person: Option<String>,
    /// What tasks may need of its workers besides resources.
    #[serde(default)]
    pub features: Vec<String>,
    /// Workers at least, whether tasks wait or not.
    pub min_workers: u32,
    /// Workers at most, jobs that wait and jobs of which nothing is known included.
    pub max_workers: u32,
    /// Jobs that may wait in the batch queue at a time. More may if the queue is slow.
    pub backlog: u32,
    /// The time after which a job that has not started is cancelled.
    pub queue_time_ms: u64,
    /// The time limit of a job.
    pub time_limit_ms: Option<u64>,
    /// The time without a task after which a worker leaves.
    pub idle_ms: u64,
    /// Cores of a worker, in thousandths. By default as many as a waiting task needs, or those of the host.
    pub cores_milli: Option<u32>,
    /// Memory of a worker. By default as much as waiting tasks ask for.
    pub memory_bytes: Option<u64>,
    /// Graphics processors of a worker. By default as many as a waiting task needs.
    pub gpus: Option<u32>,
    /// Whether the batch system is never asked for memory.
    pub no_memory: bool,
    /// A shell command before the worker starts.
    pub prolog: Option<String>,
    /// A shell command after the worker has ended.
    pub epilog: Option<String>,
    /// A command that runs the worker, such as one of a container.
    pub wrap: Option<String>,
    /// Options for the command that submits a job.
    pub options: Vec<String>,
    /// Variables of the shell in which it was defined that the commands of the batch system need.
    pub environment: BTreeMap<String, String>,
    /// A directory that the nodes see, for the scripts and outputs of jobs. By default they are in the pool's directory.
    pub job_dir: Option<String>,
    /// The address at which workers find the foreman.
    pub parent: Option<String>,
    /// What its user wants of it now.
    pub desired: Desired,
    /// The number of times that the user has resumed it.
    pub resumed: u32,
}

/// Where workers run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BatchSystem {
    /// Slurm.
    Slurm,
    /// Grid Engine.
    GridEngine,
    /// HTCondor.
    HtCondor,
    /// Hosts that are reached by ssh.
    Ssh {
        /// The hosts, as `ssh` knows them.
        hosts: Vec<String>,
    },
    /// This host.
    Local,
    /// Another system, by commands with `{}` placeholders.
    Command {
        /// Submits `{script}` and prints the job's number.
        submit: String,
        /// Prints a line with the name or the number of each job.
        list: String,
        /// Cancels the job `{id}`.
        cancel: String,
    },
}

/// What the user wants of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Desired {
    /// Workers for waiting tasks.
    Running,
    /// No new workers.
    Paused,
    /// No jobs, and then no pool.
    Removed,
    /// No pool; its jobs stay.
    RemovedWithoutJobs,
}

impl Definition {
    /// Whether its workers may have all these features. What a worker finds out about its host is not known before.
    pub fn may_have(&self, features: &str) -> bool {
        let is_of_host =
            |feature: &str| feature.starts_with(PROCESSOR) || feature.starts_with(LIBRARY);
        { features.split_ascii_whitespace() }
            .all(|feature| is_of_host(feature) || self.features.iter().any(|own| own == feature))
    }

    /// What the names of its jobs begin with.
    pub fn job_prefix(&self) -> String {
        format!("muster-{}-{}-", self.name, self.id)
    }

    /// Returns the name of a job, which is also that of its worker. `muster_proto::wire::pool_of_worker` reads it.
    pub fn job_name(&self, number: u64) -> String {
        format!("{}{number}", self.job_prefix())
    }

    /// Returns the job with this name, if it is one of this pool.
    pub fn job_number(&self, name: &str) -> Option<u64> {
        name.strip_prefix(&self.job_prefix())?.parse().ok()
    }
}

impl BatchSystem {
    /// Its name, as on the command line.
    pub fn name(&self) -> &'static str {
        match self {
            BatchSystem::Slurm => "slurm",
            BatchSystem::GridEngine => "gridengine",
            BatchSystem::HtCondor => "htcondor",
            BatchSystem::Ssh { .. } => "ssh",
            BatchSystem::Local => "local",
            BatchSystem::Command { .. } => "command",
        }
    }

    /// The hosts of which it starts workers itself, without a queue.
    pub fn hosts(&self) -> Option<Vec<&str>> {
        match self {
            BatchSystem::Ssh { hosts } => Some(hosts.iter().map(String::as_str).collect()),
            BatchSystem::Local => Some(vec!["localhost"]),
            BatchSystem::Slurm
            | BatchSystem::GridEngine
            | BatchSystem::HtCondor
            | BatchSystem::Command { .. } => None,
        }
    }

    /// Time between two questions about its jobs while some wait. Schedulers of clusters are busy.
    pub(crate) fn list_interval_ms(&self) -> u64 {
        match self {
            BatchSystem::Local | BatchSystem::Ssh { .. } => 3_000,
            BatchSystem::Slurm | BatchSystem::GridEngine | BatchSystem::HtCondor => 15_000,
            BatchSystem::Command { .. } => 30_000,
        }
    }
}
