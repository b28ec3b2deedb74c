//! The settings of an emulated Slurm job, and their translation into Muster tasks.

use std::collections::BTreeMap;
use std::env;

use anyhow::{Result, ensure};
use muster_plan::task_options::host_list::{ExcludedNames, check_excluded};
use muster_proto::logs::task_record::BatchLimits;
use muster_proto::os_text::text_of;
use muster_proto::tagged::is_default;
use muster_proto::task::{Argv, BATCH_JOB_BYTES_MAX, Command, InPlace, Policy, Template};
use muster_proto::{Resources, Span};
use serde::{Deserialize, Serialize};

use crate::values::TimeLimitSignal;
use crate::{INTERNAL, batch};

/// The settings shared by the jobs of one `sbatch` call. They are stored as JSON in the master's
/// event log, so the field names must not change.
///
/// The stored sizes and limits are those at submission. A reader replaces them with the task's
/// current ones, through [`SbatchJob::set_resources`] or [`SbatchJob::set_limits`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SbatchJob {
    pub name: String,
    pub user: String,
    #[serde(skip_serializing_if = "is_default")]
    pub uid: u32,
    pub submit_host: String,
    /// The working directory.
    pub directory: String,
    /// The directory that holds the job's script. Empty for an `srun` that runs outside any job.
    pub spool: String,
    /// The path of the script that was submitted.
    #[serde(skip_serializing_if = "is_default")]
    pub command: String,
    #[serde(skip_serializing_if = "is_default")]
    pub output: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub error: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub input: Option<String>,
    /// Whether output files are appended to instead of truncated.
    #[serde(skip_serializing_if = "is_default")]
    pub appends: bool,
    /// The number of nodes, or 0 for one. The sizes below are those of each node.
    #[serde(skip_serializing_if = "is_default")]
    pub nodes: u32,
    /// The number of Slurm tasks (`--ntasks`), which are processes within one Muster task.
    #[serde(skip_serializing_if = "is_default")]
    pub tasks: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub cpus_per_task: Option<u32>,
    /// The minimum number of cores, from `--mincpus`.
    #[serde(skip_serializing_if = "is_default")]
    pub cores_min: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub gpus: u32,
    /// The memory limit, or 0 for no limit.
    #[serde(skip_serializing_if = "is_default")]
    pub memory_mib: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub limit_minutes: Option<u64>,
    /// The signal that warns the job of its time limit, from `--signal`.
    #[serde(skip_serializing_if = "is_default")]
    pub warning: Option<TimeLimitSignal>,
    #[serde(skip_serializing_if = "is_default")]
    pub nice: i32,
    #[serde(skip_serializing_if = "is_default")]
    pub is_never_requeued: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub dependency: Option<String>,
    /// Maximum number of array elements that may run at once.
    #[serde(skip_serializing_if = "is_default")]
    pub running_max: Option<u32>,
    /// A job's number is normally its Muster task's ID. A job that is requeued after it has ended
    /// becomes a new task, and keeps its original number here.
    #[serde(skip_serializing_if = "is_default")]
    pub number: Option<u64>,
    /// Options such as `account` and `comment`, by name. They are stored only for display, except
    /// that `exclude` is enforced.
    #[serde(skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
}

/// One element of a job array.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Element {
    /// The element's job number minus the array's job number.
    pub position: u64,
    /// The index from `--array`. With `--array=10,20`, index 20 has position 1.
    pub index: u32,
}

impl SbatchJob {
    pub fn cores(&self) -> u32 {
        self.tasks.unwrap_or(1).saturating_mul(self.cpus_per_task.unwrap_or(1)).max(self.cores_min)
    }

    pub fn node_count(&self) -> u32 {
        self.nodes.max(1)
    }

    /// Returns the cores of all nodes.
    pub fn total_cores(&self) -> u32 {
        self.cores().saturating_mul(self.node_count())
    }

    pub fn set_resources(&mut self, resources: Resources) {
        let cores = resources.cores_milli.div_ceil(1_000).max(1);
        if cores != self.cores() {
            self.tasks = self.tasks.map(|tasks| tasks.clamp(1, cores));
            self.cpus_per_task = self.cpus_per_task.map(|_| cores / self.tasks.unwrap_or(1));
            self.cores_min = cores;
        }
        self.gpus = resources.gpus;
        self.memory_mib = resources.memory_bytes >> 20;
    }

    pub fn set_limits(&mut self, limits: &BatchLimits) {
        self.set_resources(limits.resources);
        self.limit_minutes = limits.time_limit.map(|limit| limit.0.div_ceil(Span::secs(60).0));
        self.nice = limits.priority.saturating_neg();
        self.running_max = limits.running_max;
        // Keep the user's own spelling, such as `n[1-4]`, unless the list has changed.
        if self.excluded_names().unwrap_or_default() != limits.excluded {
            self.labels.insert("exclude".to_owned(), limits.excluded.join(","));
        }
    }

    /// Returns an option from `labels`. A missing option is empty, except that `partition` has a
    /// default.
    pub fn label(&self, name: &str) -> &str {
        let default = if name == "partition" { crate::CLUSTER } else { "" };
        self.labels.get(name).map_or(default, String::as_str)
    }

    fn excluded_names(&self) -> Result<Vec<String>, String> {
        parse_excluded(self.label("exclude"))
    }

    /// Returns the settings for the job's Muster task. An array has one task per element.
    pub fn template(&self, working_dir: InPlace) -> Result<Template> {
        let description = serde_json::to_string(self)?;
        ensure!(
            description.len() <= BATCH_JOB_BYTES_MAX,
            "the names, paths and comment of a job must fit in {BATCH_JOB_BYTES_MAX} bytes"
        );
        Ok(Template {
            command: Command::Exec(task_command(None)?),
            in_place: Some(working_dir),
            running_max: self.running_max,
            // A job that is requeued while it runs must keep its ID. Checkpointing lets a task
            // restart under the same ID.
            checkpoint: true,
            batch_job: Some(description),
            nodes: self.nodes,
            resources: Resources {
                gpus: self.gpus,
                memory_bytes: self.memory_mib.saturating_mul(1 << 20),
                ..Resources::cores(self.cores())
            },
            policy: Policy {
                priority: self.nice.saturating_neg(),
                wall_max: self.limit_minutes.map(|minutes| Span::secs(60 * minutes)),
                ..Policy::default()
            },
            excluded: self.excluded_names().unwrap_or_else(|reason| {
                eprintln!("warning: --exclude has no effect: {reason}");
                Vec::new()
            }),
            category: "sbatch".to_owned(),
            ..Template::default()
        })
    }
}

impl Element {
    /// Parses the element from the last two arguments of its task's command.
    pub fn of_command(arguments: &[String]) -> Option<Element> {
        let [position, index] = arguments.last_chunk()?;
        Some(Element { position: position.parse().ok()?, index: index.parse().ok()? })
    }
}

/// Expands a list of nodes to avoid. Fails for a file name or a very long list.
pub fn parse_excluded(list: &str) -> Result<Vec<String>, String> {
    if list.is_empty() {
        return Ok(Vec::new());
    }
    let ExcludedNames(names) = ExcludedNames::parse(list)?;
    check_excluded(&names).map_err(|error| error.to_string())?;
    Ok(names)
}

/// Returns the task command, which runs the `batch` wrapper around the job's script.
pub fn task_command(element: Option<Element>) -> Result<Argv> {
    let mut arguments =
        vec![text_of(env::current_exe()?), INTERNAL.to_owned(), batch::NAME.to_owned()];
    arguments.extend(
        element
            .iter()
            .flat_map(|element| [element.position.to_string(), element.index.to_string()]),
    );
    Ok(Argv::new(&arguments)?)
}
