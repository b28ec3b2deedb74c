//! The messages between a worker's state machine and its task runner.

use muster_proto::outcome::AttemptEnd;
use std::sync::Arc;

use muster_proto::task::{Argv, Checkpoint, InPlace, InputFile, MadeInput, OutputFile, Template};
use muster_proto::wire::{OutputChunk, OutputSource, OutputUnavailable};
use muster_proto::{AttemptId, Digest, LinkId, Resources, Span, Time};

/// Identifies an execution. Unique within the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExecutionId(pub u64);

/// A command to the task runner.
#[derive(Debug)]
pub enum RunnerCommand {
    /// Start an execution, or queue it behind another. Answered by [`RunnerEvent::Ended`].
    Start(Box<StartExecution>),
    /// Withdraw a queued execution unless it has started.
    Recall(ExecutionId),
    /// Tell an execution to exit, and kill the execution if it does not exit in time. The timeout
    /// is the execution's grace time or the given span, whichever is shorter.
    /// [`RunnerEvent::Ended`] still follows.
    Kill(ExecutionId, Span),
    /// Tell an execution to exit, and return what it has saved. It is killed after its grace time.
    /// An execution that has not started is reported as lost.
    Stop(ExecutionId),
    /// Raise the time limit of an execution, or remove it. A shorter limit is ignored.
    Extend(ExecutionId, Option<Span>),
    /// Delete everything that is kept for later executions, because the disk is full.
    FreeSpace,
    /// Read what an execution has written so far. Answered by [`RunnerEvent::OutputRead`].
    ReadOutput(Box<OutputRead>),
}

/// An event from the task runner or the daemon.
#[derive(Debug)]
pub enum RunnerEvent {
    /// An execution has ended, and all its processes are gone.
    Ended {
        execution: ExecutionId,
        /// How the execution ended, or `None` if it was recalled before it started. A killed
        /// execution is reported as lost. The state machine fills in the worker's name.
        end: Option<AttemptEnd>,
        /// Inputs that were missing or damaged, and are not in the store any more.
        missing_inputs: Vec<Digest>,
    },
    /// A slot keeps copies of inputs for later executions.
    CopiesKept {
        slot: u32,
        /// The total size of the slot's copies.
        bytes: u64,
    },
    /// The data that was read from an execution's slot. Another execution may have taken the slot
    /// by now.
    OutputRead(Box<OutputRead>, Result<OutputChunk, OutputUnavailable>),
    /// Whether the daemon wants to move the worker to another parent as soon as it is idle.
    ChangingParent(bool),
    /// The batch system has postponed the end of the job, so the worker exits at this time instead.
    EndMoved(Time),
    /// The worker's job of several nodes must run no further task. The end of the current execution
    /// follows.
    JobUnusable,
}

/// An attempt for the task runner to start.
#[derive(Clone, Debug)]
pub struct StartExecution {
    pub execution: ExecutionId,
    /// The execution behind which this execution is queued. When that execution ends, this
    /// execution starts in the same slot without another command.
    pub after: Option<ExecutionId>,
    pub attempt: AttemptId,
    /// Program and arguments.
    pub argv: Argv,
    /// The call's arguments, if the program is a function server; see
    /// [`muster_proto::task::Command::Call`].
    pub call: Option<Argv>,
    /// The task's template, which adds to the environment variables that every task gets.
    pub template: Arc<Template>,
    /// The files to place in the sandbox. All are in the store.
    pub inputs: Vec<InputFile>,
    /// The files to place in the sandbox from the template's `direct_dir` instead of the store.
    pub direct_inputs: Vec<muster_proto::task::DirectInput>,
    /// The inputs that other tasks produced. Their unpacked files are also listed in `inputs`.
    pub made_inputs: Vec<MadeInput>,
    /// Set if the task has checkpoints.
    pub checkpoint: Option<Box<CheckpointSettings>>,
    /// The task's software environment, which is also in the store.
    pub software: Option<InputFile>,
    /// Files to collect.
    pub outputs: Vec<OutputFile>,
    /// The resources reserved for the execution, on all its nodes together.
    pub resources: Resources,
    /// The task's GPUs, as indices into the worker's list of GPUs.
    pub gpus: Vec<u32>,
    /// The CPUs to which the task is pinned, or an empty list for an unpinned task.
    pub cpus: Vec<u32>,
    /// The wall-time limit.
    pub wall_max: Option<Span>,
    /// How long the execution may take to exit after it is signalled.
    pub grace: Span,
    /// The paths to open as the task's standard streams.
    pub streams: Vec<String>,
    /// The user's directory to run in, or `None` to run in a sandbox.
    pub in_place: Option<InPlace>,
    /// The patterns of paths that `--output .` leaves out.
    pub excluded_paths: Vec<String>,
}

/// The checkpoint settings of an attempt.
#[derive(Clone, Debug)]
pub struct CheckpointSettings {
    /// The checkpoint to resume from. Empty for the first attempt.
    pub previous: Checkpoint,
    /// The run time after which the execution is stopped, as if by [`RunnerCommand::Stop`].
    pub stop_after: Option<Span>,
}

/// A parent's request for the live output of an attempt.
#[derive(Clone, Debug)]
pub struct OutputRead {
    /// The execution to read from. No other execution is queued in its slot.
    pub execution: ExecutionId,
    pub attempt: AttemptId,
    /// The stream or file to read.
    pub source: OutputSource,
    /// The offset of the first byte.
    pub from: u64,
    /// The parent's link.
    pub(crate) link: LinkId,
    /// The parent's request number.
    pub(crate) request: u64,
}
