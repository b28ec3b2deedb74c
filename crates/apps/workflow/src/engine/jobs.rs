//! Runs the jobs of a workflow, locally or on workers.
//!
//! The caller receives job completions and signals as [`WorkflowJobEvent`]s on one channel.

mod batch_workers;
mod blocks;
mod calls;
mod local;
mod local_sandbox;
mod manager;
mod signals;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_proto::task::InPlace;
use muster_proto::{Resources, Span, TaskId};
use muster_session::queue::QueueFailed;

pub use batch_workers::OPTIONS_RESOURCE;
pub use blocks::{BlockEvent, Blocks, Compute};
pub use calls::ChildProcesses;
pub use local::LocalJobs;
pub use local_sandbox::move_path;
pub use manager::{MasterQueue, WorkflowMaster};
pub use signals::send_interrupts;

/// A shell command with its files.
#[derive(Clone, Debug, Default)]
pub struct WorkflowJob {
    /// An identifier chosen by the caller.
    pub number: u64,
    /// The shell command line.
    pub command: String,
    /// Environment variables to add to this process's environment.
    pub environment: Arc<[(String, String)]>,
    pub inputs: Vec<JobFile>,
    /// The files that the job must create.
    pub outputs: Vec<JobFile>,
    /// The sandbox names of the outputs that are kept at the worker's site, instead of being
    /// downloaded, if the job succeeds.
    pub outputs_kept_at_site: Vec<String>,
    /// Whether the job writes files other than its outputs.
    pub has_side_effects: bool,
    /// Whether the job gets a sandbox even when it runs locally.
    pub needs_local_sandbox: bool,
    /// The user's directory, if a worker runs the job there instead of in a sandbox.
    pub in_place: Option<InPlace>,
    /// Batch system options, if the job needs its own allocation from a batch system such as Slurm.
    pub batch_options: Option<String>,
    pub resources: Resources,
    /// The wall time limit.
    pub wall_max: Option<Span>,
    /// How many times a failed job is retried on workers.
    pub retries: u16,
    /// Groups jobs with similar run times and resource usage.
    pub category: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobFile {
    /// The local path or contents.
    pub source: JobSource,
    /// The name in the job's sandbox.
    pub sandbox_name: String,
}

impl WorkflowJob {
    /// Creates a one-core job that prints one block to standard output.
    pub fn of_block(command: String, inputs: Vec<JobFile>, category: &str) -> WorkflowJob {
        WorkflowJob {
            command,
            inputs,
            resources: Resources { cores_milli: 1_000, ..Resources::default() },
            retries: 1,
            category: category.to_owned(),
            ..WorkflowJob::default()
        }
    }
}

impl JobFile {
    /// Creates a file that is stored at `local` on this host.
    pub fn path(local: &Path, sandbox_name: &str) -> JobFile {
        JobFile { source: JobSource::Path(local.to_owned()), sandbox_name: sandbox_name.to_owned() }
    }

    /// Creates an input from bytes in memory.
    pub fn bytes(contents: impl Into<Arc<[u8]>>, sandbox_name: &str) -> JobFile {
        JobFile { source: JobSource::Bytes(contents.into()), sandbox_name: sandbox_name.to_owned() }
    }
}

/// Where a job's file is stored or comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobSource {
    Path(PathBuf),
    /// In memory. Only for inputs.
    Bytes(Arc<[u8]>),
    /// An output of the job with this `number`. The producer and the consumer use the same sandbox
    /// name for the file. Only for inputs of jobs that run on workers.
    OutputOf(u64),
}

/// An event that a workflow's main loop waits for.
#[derive(Debug)]
pub enum WorkflowJobEvent {
    Ended(JobEnd),
    /// The process received SIGINT or SIGTERM.
    Interrupted,
    /// The connection to the master has failed permanently.
    MasterFailed(QueueFailed),
}

/// Why a job has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skipped {
    /// A job that produces one of the inputs failed.
    Dependency,
    /// The job ran, but the master already delivered its outcome to an earlier run of the workflow.
    Delivered,
}

/// A job that has ended.
#[derive(Debug, Default)]
pub struct JobEnd {
    /// The `number` of the `WorkflowJob`.
    pub number: u64,
    /// The job's task ID, if it was submitted to a master. The master keeps the result until the
    /// caller acknowledges this ID.
    pub task: Option<TaskId>,
    /// Why the job failed, or `None` if it succeeded.
    pub failure: Option<String>,
    pub skipped: Option<Skipped>,
    /// Whether the job's command exited with a nonzero status.
    pub has_error_status: bool,
    /// Whether the job failed because its outputs are too many or too large.
    pub has_too_much_output: bool,
    /// Whether the job failed because an input was unavailable.
    pub lacks_input: bool,
    /// Whether the job failed because an output could not be downloaded.
    pub lacks_output: bool,
    /// The checksum of the outputs that stay at the job's site, if any.
    pub site_checksum: Option<String>,
    /// The downloaded outputs that could not have their names.
    pub renamed: Vec<muster_session::places::RenamedResult>,
    pub is_cancelled: bool,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
    /// The job's run time.
    pub wall: Span,
}
