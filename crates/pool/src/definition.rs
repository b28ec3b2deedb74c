//! The user's configuration of a pool.

use std::collections::BTreeMap;

use muster_proto::Resources;
use muster_proto::counted::Counted;
use serde::{Deserialize, Serialize};

/// A pool as its user has defined it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools, reason = "they are separate options")]
pub struct Definition {
    pub name: String,
    /// Distinguishes this pool's jobs from the jobs of an earlier pool with the same name.
    pub id: String,
    /// Where its workers run.
    pub system: BatchSystem,
    /// If set, the workers run only this person's tasks.
    #[serde(default)]
    pub person: Option<String>,
    /// The options of `muster worker` that limit the files which tasks can reach.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub protection: Vec<String>,
    /// The option of `muster worker` that says when tasks get an overlay, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlay: Option<String>,
    /// Further options of `muster worker`, which a factory sets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub worker_options: Vec<String>,
    /// The features that the workers offer to tasks.
    #[serde(default)]
    pub features: Vec<String>,
    /// The counted resources of each worker.
    #[serde(default, skip_serializing_if = "Counted::is_empty")]
    pub counted: Counted,
    /// The nodes of each job, if a job starts a worker on each of its nodes.
    #[serde(default)]
    pub nodes: Option<u32>,
    /// Whether `nodes` comes from the batch system options, which then also specify the cores.
    #[serde(default)]
    pub has_nodes_of_options: bool,
    /// What a job asks for on each whole node, if the batch system needs to be told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_size: Option<Resources>,
    /// The minimum number of workers, kept even if no tasks wait.
    pub min_workers: u32,
    /// The maximum number of workers, counting queued jobs and jobs in an unknown state.
    pub max_workers: u32,
    /// Jobs that may wait in the batch queue until a worker has connected.
    pub backlog: u32,
    /// The time after which a job that has not started is cancelled.
    pub queue_time_ms: u64,
    /// The time limit of a job.
    pub time_limit_ms: Option<u64>,
    /// Without `time_limit_ms`, whether a job always requests its task's time limit. Otherwise it
    /// does so only if the default is too short.
    #[serde(default)]
    pub asks_for_time: bool,
    /// The time without a task after which a worker leaves.
    pub idle_ms: u64,
    /// Whether the user has explicitly set `idle_ms` to its default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_idle_timeout: bool,
    /// Cores of a worker, in thousandths. By default as many as a waiting task needs, or all cores
    /// of the host.
    pub cores_milli: Option<u32>,
    /// Memory of a worker. By default as much as waiting tasks ask for.
    pub memory_bytes: Option<u64>,
    /// GPUs of a worker. By default as many as a waiting task needs.
    pub gpus: Option<u32>,
    /// Disk of a worker.
    #[serde(default)]
    pub disk_bytes: Option<u64>,
    /// Whether the batch system is never asked for memory.
    pub no_memory: bool,
    /// A shell command before the worker starts.
    pub prolog: Option<String>,
    /// Whether a failure of the prolog ends the job. Pools of wire version 8 only warn.
    #[serde(default)]
    pub checks_prolog: bool,
    /// A shell command after the worker has ended.
    pub epilog: Option<String>,
    /// A command that wraps the worker, for example a container runtime.
    pub wrap: Option<String>,
    /// Options for the command that submits a job.
    pub options: Vec<String>,
    /// Variables that the batch system's commands need, saved from the shell that defined the pool.
    pub environment: BTreeMap<String, String>,
    /// A directory that the nodes see, for the scripts and outputs of jobs. By default they are in the pool's directory.
    pub job_dir: Option<String>,
    /// The directory for the caches and sandboxes of its workers, which may name variables of the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scratch: Option<String>,
    /// The address at which workers find the foreman.
    pub parent: Option<String>,
    /// The state that the user has requested.
    pub desired: Desired,
    /// How often the user has resumed the pool.
    pub resumed: u32,
}

/// Where workers run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BatchSystem {
    Slurm,
    GridEngine,
    HtCondor,
    /// OpenPBS or PBS Professional.
    Pbs,
    /// Instances of Amazon EC2.
    Ec2(Ec2Settings),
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

/// The launch settings of EC2 instances, other than the options for `aws ec2 run-instances`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ec2Settings {
    /// The URL from which instances download the `muster` executable.
    pub program_url: String,
    /// The executable's SHA-256 hash, in hexadecimal.
    pub program_sha256: String,
    /// Whether to request spot instances.
    pub is_spot: bool,
    /// Tags of the instances and their volumes, in addition to the pool's own tags.
    pub tags: BTreeMap<String, String>,
}

/// The state that the user wants a pool to be in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Desired {
    /// Start workers for waiting tasks.
    Running,
    /// Start no new workers.
    Paused,
    /// Cancel all jobs, then delete the pool.
    Removed,
    /// Delete the pool, but leave its jobs running.
    RemovedWithoutJobs,
}

impl Definition {
    /// Returns a pool with the defaults of `muster pool add`.
    pub fn new(name: &str, id: &str, system: BatchSystem) -> Definition {
        Definition {
            name: name.to_owned(),
            id: id.to_owned(),
            system,
            person: None,
            protection: Vec::new(),
            overlay: None,
            worker_options: Vec::new(),
            features: Vec::new(),
            counted: Counted::NONE,
            nodes: None,
            has_nodes_of_options: false,
            node_size: None,
            min_workers: 0,
            max_workers: MAX_WORKERS,
            backlog: 2,
            queue_time_ms: 86_400_000,
            time_limit_ms: None,
            asks_for_time: false,
            idle_ms: IDLE_DEFAULT_MS,
            has_idle_timeout: false,
            cores_milli: None,
            memory_bytes: None,
            gpus: None,
            disk_bytes: None,
            no_memory: false,
            prolog: None,
            checks_prolog: true,
            epilog: None,
            wrap: None,
            options: Vec::new(),
            environment: BTreeMap::new(),
            job_dir: None,
            scratch: None,
            parent: None,
            desired: Desired::Running,
            resumed: 0,
        }
    }

    /// Returns the number of workers in each job.
    pub fn workers_per_job(&self) -> u32 {
        self.nodes.unwrap_or(1).max(1)
    }

    /// Returns the time without a foreman after which an instance ends, even if it runs tasks.
    pub(crate) fn parent_timeout_ms(&self) -> u64 {
        self.idle_ms.saturating_mul(3).max(PARENT_TIMEOUT_MIN_MS)
    }

    /// Whether the user has chosen the idle timeout. Pools of earlier releases record only its value.
    pub fn has_own_idle_timeout(&self) -> bool {
        self.has_idle_timeout || self.idle_ms != IDLE_DEFAULT_MS
    }

    /// Returns the prefix of the pool's job names.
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
    /// Returns the hosts on which the pool starts workers directly, without a batch queue.
    pub fn hosts(&self) -> Option<Vec<&str>> {
        if let BatchSystem::Ssh { hosts } = self {
            return Some(hosts.iter().map(String::as_str).collect());
        }
        (*self == BatchSystem::Local).then(|| vec!["localhost"])
    }
}

/// The default for `max_workers`, small enough not to disturb a shared cluster.
const MAX_WORKERS: u32 = 10;
/// Longer than the restart of a foreman.
const PARENT_TIMEOUT_MIN_MS: u64 = 30_000;
/// The idle timeout of a pool whose user has chosen none.
pub const IDLE_DEFAULT_MS: u64 = 300_000;
