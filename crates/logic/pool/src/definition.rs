//! The user's configuration of a pool.

use std::collections::BTreeMap;

use muster_proto::Resources;
use muster_proto::counted::Counted;
use serde::{Deserialize, Serialize};

use crate::systems::{CommandSettings, KubernetesSettings};

/// A pool as its user has defined it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools, reason = "they are separate options")]
pub struct Definition {
    pub name: String,
    /// Distinguishes this pool's jobs from the jobs of an earlier pool with the same name.
    pub id: String,
    /// Where the pool's workers run.
    pub system: BatchSystem,
    /// If set, the workers run only this person's tasks.
    #[serde(default)]
    pub person: Option<String>,
    /// The names in the federation of the account that runs the pool, whose workers trust them. The
    /// pool's driver sets them from its keys.
    #[serde(skip, default = "only_owner")]
    pub account_people: Vec<String>,
    /// `muster worker` options that say whom to trust, and which files confined tasks can access.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub protection: Vec<String>,
    /// The `muster worker` option that controls overlay mounts. `None` uses the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlay: Option<String>,
    /// Additional `muster worker` options, such as `--pin`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub worker_options: Vec<String>,
    /// The workers' features: labels that a task can require.
    #[serde(default)]
    pub features: Vec<String>,
    /// Countable resources, such as licences, that each worker offers.
    #[serde(default, skip_serializing_if = "Counted::is_empty")]
    pub counted: Counted,
    /// Number of nodes per job, for multi-node jobs that start one worker on each node.
    #[serde(default)]
    pub nodes: Option<u32>,
    /// Whether `nodes` was read from `options`, such as Slurm's `-N 2`. If so, those options also
    /// specify the cores.
    #[serde(default)]
    pub has_nodes_of_options: bool,
    /// The resources to request on each node, for batch systems that need an explicit size for a
    /// whole node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_size: Option<Resources>,
    /// The most nodes that one task may span, if that is less than `max_workers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_task_nodes: Option<u32>,
    /// The minimum number of workers, kept even if no tasks wait.
    pub min_workers: u32,
    /// The maximum number of workers, counting queued jobs and jobs in an unknown state. A worker
    /// that owns several nodes counts once for each.
    pub max_workers: u32,
    /// Maximum number of queued jobs until the first worker has connected.
    pub backlog: u32,
    /// How long a job may stay queued before it is cancelled.
    pub queue_time_ms: u64,
    /// The wall-time limit of each job.
    pub time_limit_ms: Option<u64>,
    /// Whether every job asks for a wall time based on its tasks' time limit. If false, a job asks
    /// only when the batch system's default is too short. Ignored if `time_limit_ms` is set.
    #[serde(default)]
    pub asks_for_time: bool,
    /// How long a worker stays without a task before it exits.
    pub idle_ms: u64,
    /// Whether the user set `idle_ms` explicitly. This distinguishes the default from a chosen
    /// value that happens to equal it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_idle_timeout: bool,
    /// Cores per worker, in thousandths. Defaults to what a waiting task needs, or to all of the
    /// host's cores.
    pub cores_milli: Option<u32>,
    /// Memory per worker. Defaults to what the waiting tasks request.
    pub memory_bytes: Option<u64>,
    /// GPUs per worker. Defaults to what a waiting task needs.
    pub gpus: Option<u32>,
    /// Disk space per worker.
    #[serde(default)]
    pub disk_bytes: Option<u64>,
    /// Whether to leave memory out of job requests.
    pub no_memory: bool,
    /// A shell command to run before the worker starts.
    pub prolog: Option<String>,
    /// Whether a failed prolog ends the job. Otherwise the job only warns.
    #[serde(default)]
    pub checks_prolog: bool,
    /// A shell command to run after the worker exits.
    pub epilog: Option<String>,
    /// A command that wraps the worker, for example a container runtime.
    pub wrap: Option<String>,
    /// Options for the command that submits a job.
    pub options: Vec<String>,
    /// Variables that the batch system's commands need, saved from the shell that defined the pool.
    pub environment: BTreeMap<String, String>,
    /// A directory for job scripts and output that compute nodes can access. Defaults to the pool's
    /// directory.
    pub job_dir: Option<String>,
    /// The directory for workers' caches and sandboxes. It may refer to the job's environment
    /// variables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scratch: Option<String>,
    /// The address at which workers find the foreman.
    pub parent: Option<String>,
    /// The state that the user has requested.
    pub desired: Desired,
    /// How many times the user has resumed the pool.
    pub resumed: u32,
}

pub(crate) fn only_owner() -> Vec<String> {
    vec![muster_proto::served_people::OWNER.to_owned()]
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
    /// The host on which the pool itself runs.
    Local,
    /// Any other batch system, driven by shell commands with `{}` placeholders.
    Command(CommandSettings),
    Kubernetes(Box<KubernetesSettings>),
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

/// A URL of the `muster` executable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramUrl {
    pub url: String,
    /// The executable's SHA-256, in hexadecimal.
    pub sha256: String,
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
            idle_ms: system.default_idle_ms(),
            system,
            person: None,
            account_people: only_owner(),
            protection: Vec::new(),
            overlay: None,
            worker_options: Vec::new(),
            features: Vec::new(),
            counted: Counted::NONE,
            nodes: None,
            has_nodes_of_options: false,
            node_size: None,
            max_task_nodes: None,
            min_workers: 0,
            max_workers: MAX_WORKERS,
            backlog: 2,
            queue_time_ms: 86_400_000,
            time_limit_ms: None,
            asks_for_time: false,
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

    /// Returns how long an EC2 instance survives without a foreman, even if it is running tasks.
    pub(crate) fn parent_timeout_ms(&self) -> u64 {
        self.idle_ms.saturating_mul(3).max(PARENT_TIMEOUT_MIN_MS)
    }

    /// Returns whether the user set the idle timeout. A stored definition may lack
    /// `has_idle_timeout`, so a non-default `idle_ms` counts too.
    pub fn has_own_idle_timeout(&self) -> bool {
        self.has_idle_timeout || self.idle_ms != self.system.default_idle_ms()
    }

    /// Returns the prefix of the pool's job names.
    pub fn job_prefix(&self) -> String {
        format!("muster-{}-{}-", self.name, self.id)
    }

    /// Returns a job's name, which is also its worker's name. `muster_proto::wire::pool_of_worker`
    /// parses this format.
    pub fn job_name(&self, number: u64) -> String {
        format!("{}{number}", self.job_prefix())
    }

    /// Extracts the job number from `name`, or returns `None` if the job belongs to another pool.
    pub fn job_number(&self, name: &str) -> Option<u64> {
        name.strip_prefix(&self.job_prefix())?.parse().ok()
    }
}

impl BatchSystem {
    /// Returns whether jobs download the executable from the foreman.
    pub fn fetches_from_foreman(&self) -> bool {
        matches!(self, BatchSystem::Kubernetes(settings) if settings.program.is_none())
    }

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
/// Lower bound for `parent_timeout_ms`, long enough for a foreman to restart.
const PARENT_TIMEOUT_MIN_MS: u64 = 30_000;
/// The default for `idle_ms` in most batch systems.
pub const IDLE_DEFAULT_MS: u64 = 300_000;
