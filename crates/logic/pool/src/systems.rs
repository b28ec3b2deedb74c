//! Batch system support: builds each system's commands and parses their output.
//!
//! A new system needs a module that implements [`Handler`], a variant of [`BatchSystem`], and its
//! entries at the end of this file.

mod ec2;
mod end_causes;
mod gridengine;
mod handler;
mod hosts;
mod htcondor;
mod job_shape;
mod kubernetes;
mod options;
mod pbs;
mod pbs_nodes;
pub mod pbs_record;
mod slurm;
mod slurm_size;
mod templates;

pub(crate) use ec2::may_be_unlisted;
pub use ec2::sign_program_url;
pub use handler::{Delivery, DetectionHints, Handler, PROGRAM_PATH, SECRET_DIR};
pub use job_shape::JobShape;
pub use kubernetes::{KubernetesSettings, check_pod, default_pod};
pub use slurm::SRUN_ON_EACH_NODE;
pub use slurm_size::{SizeOption, SlurmSize};
pub use templates::CommandSettings;

use crate::{BatchSystem, Definition, Job, JobFiles};

/// A command to run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandLine {
    /// The program and its arguments.
    pub words: Vec<String>,
    pub input: CommandInput,
}

/// What a command reads from standard input.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CommandInput {
    #[default]
    Nothing,
    Text(String),
    /// The contents of the running `muster` executable, for copying it to another host.
    Program,
}

impl CommandLine {
    fn new<T: Into<String>>(args: impl IntoIterator<Item = T>) -> CommandLine {
        CommandLine {
            words: args.into_iter().map(Into::into).collect(),
            input: CommandInput::Nothing,
        }
    }

    fn with_input(self, input: CommandInput) -> CommandLine {
        CommandLine { input, ..self }
    }
}

/// A command that lists jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListCommand {
    pub line: CommandLine,
    /// The host whose processes are listed, for SSH and local pools.
    pub host: Option<String>,
    /// The cluster to query, unless it is the local cluster.
    pub cluster: Option<String>,
}

impl From<CommandLine> for ListCommand {
    fn from(line: CommandLine) -> ListCommand {
        ListCommand { line, host: None, cluster: None }
    }
}

/// Everything needed to submit a job.
#[derive(Clone, Copy, Debug)]
pub struct JobSubmission<'a> {
    pub definition: &'a Definition,
    pub job: &'a Job,
    pub files: &'a JobFiles,
    /// The text of the job script.
    pub script: &'a str,
    /// The worker's credentials, or a token to fetch them, for systems without a shared directory.
    pub identity: &'a str,
    /// Hosts on which the job must not start.
    pub excluded: &'a [String],
    /// The numbers of the pool's unfinished jobs, whose files must not be removed.
    pub unfinished: &'a [u64],
    pub program: &'a Program,
}

/// Describes the running `muster` executable.
#[derive(Clone, Debug, Default)]
pub struct Program {
    /// A short hash, which names the executable's copies.
    pub version: String,
    /// The CPU architecture, as `uname -m` prints it.
    pub machine: String,
    /// The SHA-256 in hexadecimal, if jobs download the executable from the foreman.
    pub sha256: Option<String>,
}

impl JobSubmission<'_> {
    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.files.directory)
    }

    /// The time limit in minutes, rounded up.
    fn time_limit_minutes(&self) -> Option<u64> {
        self.time_limit_seconds().map(|seconds| seconds.div_ceil(60))
    }

    fn time_limit_seconds(&self) -> Option<u64> {
        let limit = self.job.time_limit_ms.or(self.definition.time_limit_ms);
        limit.map(|limit| limit.div_ceil(1_000))
    }

    fn cores(&self) -> u32 {
        (self.job.shape.cores_milli / 1_000).max(1)
    }

    fn memory_mib(&self) -> Option<u64> {
        Some(self.job.shape.memory_bytes.div_ceil(1 << 20)).filter(|memory| *memory > 0)
    }
}

impl BatchSystem {
    /// The variants that carry no settings, in the order in which `muster up` tries to detect them.
    /// Grid Engine must come before PBS: both have a `qsub` command, so Grid Engine would otherwise
    /// be mistaken for PBS.
    pub const WITHOUT_SETTINGS: [BatchSystem; 5] = [
        BatchSystem::Slurm,
        BatchSystem::GridEngine,
        BatchSystem::Pbs,
        BatchSystem::HtCondor,
        BatchSystem::Local,
    ];

    /// Finds one of [`BatchSystem::WITHOUT_SETTINGS`] by its name or an alias.
    pub fn named(name: &str) -> Option<BatchSystem> {
        BatchSystem::WITHOUT_SETTINGS
            .into_iter()
            .find(|system| system.name() == name || system.aliases().contains(&name))
    }
}

/// Lets callers use the methods of `Handler` directly on a `BatchSystem`.
impl std::ops::Deref for BatchSystem {
    type Target = dyn Handler;

    fn deref(&self) -> &Self::Target {
        match self {
            BatchSystem::Slurm => &slurm::Slurm,
            BatchSystem::GridEngine => &gridengine::GridEngine,
            BatchSystem::HtCondor => &htcondor::HtCondor,
            BatchSystem::Pbs => &pbs::Pbs,
            BatchSystem::Ec2(settings) => settings,
            BatchSystem::Ssh { .. } => &hosts::Hosts { is_local: false },
            BatchSystem::Local => &hosts::Hosts { is_local: true },
            BatchSystem::Command(settings) => settings,
            BatchSystem::Kubernetes(settings) => &**settings,
        }
    }
}
