//! Runs the jobs of a workflow, locally or on workers. A job is a shell command with its files.
//!
//! The caller receives job completions and signals as [`WorkflowJobEvent`]s on one channel.

mod batch_workers;
mod blocks;
mod calls;
mod local;
mod manager;
mod signals;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_frontend::queue::QueueFailed;
use muster_proto::task::InPlace;
use muster_proto::{Resources, Span, TaskId};

pub use batch_workers::OPTIONS_RESOURCE;
pub use blocks::{BlockEvent, Blocks, Compute};
pub use calls::Calls;
pub use local::{LocalJobs, move_path};
pub use manager::{JobManager, ManagerPlace, write_port};
pub use signals::send_interrupts;

/// A shell command with its files.
#[derive(Clone, Debug, Default)]
pub struct WorkflowJob {
    /// The caller's number.
    pub number: u64,
    /// The command, for a shell.
    pub command: String,
    /// Environment variables to add to this process's environment.
    pub environment: Arc<[(String, String)]>,
    /// The files that it reads.
    pub inputs: Vec<JobFile>,
    /// The files that it must make.
    pub outputs: Vec<JobFile>,
    /// The sandbox names of the outputs that stay at the site if the job succeeds.
    pub staying: Vec<String>,
    /// Whether it writes files that are not among its outputs.
    pub has_side_effects: bool,
    /// Whether it runs in a directory of its own even on this host.
    pub is_apart: bool,
    /// The user's directory, if it runs there at a worker.
    pub in_place: Option<InPlace>,
    /// Options for the batch system, if it needs a batch job of its own with these.
    pub batch_options: Option<String>,
    /// What it occupies.
    pub resources: Resources,
    /// The time after which it is ended.
    pub wall_max: Option<Span>,
    /// The number of times that it is tried again at workers.
    pub retries: u16,
    /// Jobs of one category are alike.
    pub category: String,
}

/// A file of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobFile {
    /// Its path on this host, or what it contains.
    pub here: JobSource,
    /// Its name where the job runs.
    pub there: String,
}

impl WorkflowJob {
    /// A job that computes a part of a result and prints it.
    pub fn of_block(command: String, inputs: Vec<JobFile>, category: &str) -> WorkflowJob {
        WorkflowJob {
            command,
            inputs,
            resources: Resources {
                cores_milli: 1_000,
                ..Resources::default()
            },
            retries: 1,
            category: category.to_owned(),
            ..WorkflowJob::default()
        }
    }
}

impl JobFile {
    /// A file of this host.
    pub fn path(here: &Path, there: &str) -> JobFile {
        JobFile {
            here: JobSource::Path(here.to_owned()),
            there: there.to_owned(),
        }
    }

    /// An input in memory.
    pub fn bytes(here: impl Into<Arc<[u8]>>, there: &str) -> JobFile {
        JobFile {
            here: JobSource::Bytes(here.into()),
            there: there.to_owned(),
        }
    }
}

/// Where a job's file is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobSource {
    /// At this path.
    Path(PathBuf),
    /// In memory. Only for inputs.
    Bytes(Arc<[u8]>),
    /// Nowhere yet: this job makes it, under the same name. Only for inputs at workers.
    Made(u64),
}

/// What happens to jobs.
#[derive(Debug)]
pub enum WorkflowJobEvent {
    /// One has ended.
    Ended(JobEnd),
    /// The user interrupts the command.
    Interrupted,
    /// Workers cannot be reached any more.
    ManagerFailed(QueueFailed),
}

/// Why a job has not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skipped {
    /// One failed whose file it needs.
    Dependency,
    /// It has, but an earlier process received its outcome.
    Delivered,
}

/// A job that has ended.
#[derive(Debug, Default)]
pub struct JobEnd {
    /// The caller's number.
    pub number: u64,
    /// Its number at the master, which keeps its result until that is accepted.
    pub task: Option<TaskId>,
    /// Why it did not succeed, if so.
    pub failure: Option<String>,
    /// Whether it has not run.
    pub skipped: Option<Skipped>,
    /// Whether it has failed because its outputs are too many or too large.
    pub has_too_much_output: bool,
    /// Whether it has failed because one of its inputs could not be had.
    pub lacks_input: bool,
    /// Whether it has failed because one of its outputs could not be brought here.
    pub lacks_output: bool,
    /// The checksum of the outputs that stay at its site, if any do.
    pub site_checksum: Option<String>,
    /// Whether it was cancelled.
    pub is_cancelled: bool,
    /// What it wrote to standard output.
    pub stdout: Vec<u8>,
    /// What it wrote to standard error.
    pub stderr: Vec<u8>,
    /// How long it ran.
    pub wall: Span,
}
