//! Command-line options for a pool.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use muster_host::clock::wall_ms;
use muster_node::pools::{pool_variables, run_command};
use muster_plan::task_options::values::{parse_name, parse_resource};
use muster_pool::{BatchSystem, Definition};
use muster_proto::diagnostic::CommandError;
use muster_proto::nodes::NODES_MAX;
use muster_proto::text::quantity::{parse_cores, parse_memory, parse_span};
use muster_proto::{Resources, Span};
use muster_session::FileError;

use crate::notice::{Notice, notify};
use crate::options::counted::counted_resources;
use crate::options::kubernetes::{KubernetesOptions, with_absolute_kubeconfig};
use crate::options::overlay::OverlayName;
use crate::options::people::PersonArgs;
use crate::options::program::ProgramOptions;
use crate::task_protection::ProtectionArgs;

/// Options that describe the jobs and workers of a pool.
#[derive(Args, Debug)]
pub struct PoolOptions {
    /// Maximum number of workers, including workers waiting in the batch queue. A local or ssh pool
    /// defaults to one worker per host. A pool of multi-node jobs defaults to the value of --nodes.
    /// Other pools default to 10
    #[arg(long, value_name = "N")]
    max_workers: Option<u32>,
    /// Number of nodes per Slurm or PBS job. Each node runs a worker, and the job ends when all its
    /// workers are idle
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    nodes: Option<u32>,
    /// Maximum number of nodes of a task with --nodes; 1 refuses such tasks. Each node of their jobs
    /// counts as a worker [default: --max-workers]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    max_task_nodes: Option<u32>,
    /// Minimum number of workers, kept running even when no tasks are waiting
    #[arg(long, value_name = "N", default_value_t = 0)]
    min_workers: u32,
    /// Until the first worker has connected, keep at most this many jobs in the batch queue
    #[arg(long, value_name = "N", default_value_t = 2)]
    backlog: u32,
    /// Cancel a job that has not started within this time, so that other pools can be tried
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = parse_span)]
    max_queue_time: Span,
    /// Time limit of each job
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    time_limit: Option<Span>,
    /// Stop a worker after it has been idle for this long [default: 5m, or 1m in a pod, and up to one further hour
    /// while the worker holds results that it cannot deliver]
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    idle_timeout: Option<Span>,
    /// CPU cores per worker [default: as many as a waiting task needs; all cores in a local, ssh or
    /// ec2 pool, or with --nodes]
    #[arg(long, value_parser = parse_cores)]
    cores: Option<u32>,
    /// Memory per worker [default: as much as waiting tasks request; all memory in a local, ssh or
    /// ec2 pool; in a pod, 1 GiB per core if they request none]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    memory: Option<u64>,
    /// GPUs per worker [default: as many as a waiting task needs; all GPUs in a local, ssh or ec2
    /// pool]
    #[arg(long, value_name = "N")]
    gpus: Option<u32>,
    /// Feature that the workers offer to tasks, for example a licence; may be repeated
    #[arg(long = "feature", value_name = "NAME", value_parser = parse_name)]
    features: Vec<String>,
    /// Amount of a counted resource that each worker has; may be repeated
    #[arg(long, value_name = "NAME=N", value_parser = parse_resource)]
    resource: Vec<(String, u32)>,
    /// Disk space per worker [default: 100 GiB; with HTCondor or Kubernetes, as much as waiting tasks request]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    disk: Option<u64>,
    /// Pin each task to its own CPUs
    #[arg(long)]
    pin: bool,
    /// Never ask the batch system for memory
    #[arg(long, conflicts_with = "memory")]
    no_memory: bool,
    /// Shell command to run before each worker starts, for example `module load gcc`. It runs in a
    /// bash login shell. If it fails, the job ends
    #[arg(long, value_name = "COMMAND")]
    prolog: Option<String>,
    /// Shell command to run after each worker exits
    #[arg(long, value_name = "COMMAND")]
    epilog: Option<String>,
    /// Wrapper command for each worker, for example `apptainer exec img.sif`
    #[arg(long, value_name = "COMMAND")]
    wrap: Option<String>,
    /// Directory for the muster executable, job scripts and job output; it must be visible to the
    /// compute nodes [default: the foreman's state directory]
    #[arg(long, value_name = "DIR")]
    job_dir: Option<PathBuf>,
    /// Directory on the compute nodes for caches and sandboxes. It may contain the job's
    /// environment variables, as in '/local/$SLURM_JOB_ID' [default: MUSTER_SCRATCH, otherwise the
    /// node's local disk]
    #[arg(long, value_name = "DIR", value_parser = parse_scratch)]
    scratch: Option<String>,
    /// Comma-separated addresses that workers use to reach the foreman [default: the addresses of
    /// the foreman's host]
    #[arg(long, value_name = "HOST[:PORT]")]
    address: Option<String>,
    /// When to let tasks share one copy of large inputs. Sharing uses a user namespace, in which
    /// setuid programs fail [default: `always` with `muster up`, otherwise `auto`]
    #[arg(long, value_name = "WHEN", value_enum)]
    overlay: Option<OverlayName>,
    #[command(flatten)]
    pub program: ProgramOptions,
    #[command(flatten)]
    kubernetes: KubernetesOptions,
    #[command(flatten)]
    person: PersonArgs,
    #[command(flatten)]
    protection: ProtectionArgs,
    /// Options for sbatch, qsub, condor_submit, `aws ec2 run-instances`, kubectl or ssh
    #[arg(last = true, value_name = "OPTION")]
    options: Vec<String>,
}

impl PoolOptions {
    /// Returns a new pool with these options. `keys` is the directory of the federation's keys.
    pub fn definition(
        &self,
        name: &str,
        system: BatchSystem,
        keys: &Path,
    ) -> Result<Definition, CommandError> {
        let host_count = system.hosts().map(|hosts| hosts.len() as u32);
        // The pool's id is the low 24 bits of the current time, in hexadecimal.
        let defaults = Definition::new(name, &format!("{:06x}", wall_ms() & 0xff_ffff), system);
        let to_ms = |span: Span| span.0 / 1_000;
        let options = if let BatchSystem::Kubernetes(_) = defaults.system {
            with_absolute_kubeconfig(&self.options)
        } else {
            self.options.clone()
        };
        let defaults = Definition { options, ..defaults };
        let nodes = self.nodes.or_else(|| defaults.nodes_in_options());
        let mut definition = Definition {
            nodes,
            // True if the node count came from the options after `--` rather than from `--nodes`.
            has_nodes_of_options: nodes != self.nodes,
            max_task_nodes: self.max_task_nodes,
            min_workers: self.min_workers,
            max_workers: self
                .max_workers
                .or(host_count)
                .or(nodes.filter(|nodes| *nodes > 1))
                .unwrap_or(defaults.max_workers),
            backlog: self.backlog,
            queue_time_ms: to_ms(self.max_queue_time),
            time_limit_ms: self.time_limit.map(to_ms),
            idle_ms: self.idle_timeout.map_or(defaults.idle_ms, to_ms),
            // Distinguishes an explicit `--idle-timeout` from the default that it equals.
            // Other values need no flag, because `idle_ms` shows that the user chose them.
            has_idle_timeout: self.idle_timeout.map(to_ms) == Some(defaults.idle_ms),
            // The unit is thousandths of a core. Round up to whole cores.
            cores_milli: self.cores.map(|cores| cores.div_ceil(1_000) * 1_000),
            memory_bytes: self.memory,
            gpus: self.gpus,
            disk_bytes: self.disk,
            counted: counted_resources(&self.resource)?,
            no_memory: self.no_memory,
            worker_options: Vec::from_iter(self.pin.then(|| "--pin".to_owned())),
            prolog: self.prolog.clone(),
            features: self.features.clone(),
            epilog: self.epilog.clone(),
            wrap: self.wrap.clone(),
            environment: pool_variables(&defaults.system),
            job_dir: self.job_dir()?,
            scratch: self.scratch.clone().or_else(|| {
                muster_study::dirs::scratch_from_env()?.into_os_string().into_string().ok()
            }),
            parent: self.address.clone(),
            protection: self.protection.to_options(),
            overlay: self.overlay.and_then(OverlayName::worker_option),
            person: self.person.person(keys)?,
            ..defaults
        };
        definition.node_size = node_size(&definition);
        if let Some(option) = definition.oversized_option() {
            notify(&Notice::LargerThanJob { option });
        }
        Ok(definition)
    }

    /// Returns the system of a Kubernetes pool.
    pub fn kubernetes(&self) -> Result<BatchSystem, CommandError> {
        self.kubernetes.clone().system(self.program.url()?, &self.options)
    }

    /// Rejects the options of other systems than `system`, which is `None` if there is no pool.
    pub fn check_system(&self, system: Option<&BatchSystem>) -> Result<(), String> {
        let kubernetes_option = self.kubernetes.to_arguments().into_iter().next();
        match (system, kubernetes_option) {
            (Some(BatchSystem::Kubernetes(_)), _) | (Some(BatchSystem::Ec2(_)), None) => Ok(()),
            (_, Some(option)) => Err(format!(
                "only a Kubernetes pool takes {}; choose it with `--pool kubernetes` or `pool add kubernetes`",
                option.split('=').next().unwrap_or_default()
            )),
            _ if self.program.is_given() => {
                Err("only ec2 and kubernetes take --program-url and --program-sha256".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Rejects options that conflict with each other or that the batch system does not support.
    pub fn check(&self, definition: &Definition) -> Result<(), String> {
        let system = &definition.system;
        let max_workers = definition.max_workers;
        if definition.name.len() > NAME_BYTES_MAX {
            Err(format!("the name of a pool may have at most {NAME_BYTES_MAX} letters"))
        } else if self.min_workers > max_workers {
            Err(format!("--min-workers is more than --max-workers, which is {max_workers}"))
        } else if self.nodes.is_some() && system.node_variable().is_none() {
            Err("only slurm and pbs take --nodes".to_owned())
        } else if definition.nodes > Some(max_workers) {
            Err(format!(
                "each node has a worker, so --max-workers ({max_workers}) must be at least --nodes ({})",
                definition.workers_per_job()
            ))
        } else {
            definition.check_options()
        }
    }

    /// Returns whether `--overlay` was given.
    pub fn has_overlay(&self) -> bool {
        self.overlay.is_some()
    }

    /// Returns whether options for the batch system were given after `--`.
    pub fn has_batch_options(&self) -> bool {
        !self.options.is_empty()
    }

    fn job_dir(&self) -> Result<Option<String>, FileError> {
        let Some(dir) = &self.job_dir else {
            return Ok(None);
        };
        let dir = fs::canonicalize(dir).map_err(|source| FileError::new(dir, source))?;
        Ok(Some(dir.to_string_lossy().into_owned()))
    }
}

/// Queries the size of a compute node. Some batch systems allocate a whole node only if the job
/// asks for all of the node's resources.
fn node_size(definition: &Definition) -> Option<Resources> {
    let output = run_command(&definition.node_size_command()?, &definition.environment);
    let size = output.result().ok().and_then(Definition::smallest_node);
    if size.is_none() {
        notify(&Notice::NoNodeSizes);
    }
    size
}

/// Makes the path absolute, unless it starts with a variable. The directory is not checked, because
/// it only has to exist on the compute nodes.
fn parse_scratch(text: &str) -> std::io::Result<String> {
    Ok(if text.starts_with('$') {
        text.to_owned()
    } else {
        std::path::absolute(text)?.to_string_lossy().into_owned()
    })
}

/// The maximum length of a pool's name. Worker names append an identifier and a number to it.
const NAME_BYTES_MAX: usize = 32;
