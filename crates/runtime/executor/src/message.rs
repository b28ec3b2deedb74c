//! Messages between a worker and its slot supervisors.
//!
//! Both sides are the same executable, so frames are not versioned. A frame is a four-byte
//! little-endian length followed by a postcard value.

mod file_bytes;
mod logged_execution;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use muster_proto::limits::{OUTPUT_BYTES_MAX, SANDBOX_FILES_MAX, TAIL_BYTES_MAX};
use muster_proto::outcome::{
    ArchiveFault, CapturedStream, DroppedFile, Interruption, LowerLimit, OutputModes, Resource,
    ReturnedFile,
};
use muster_proto::task::{
    Argv, Checkpoint, DirectInput, InPlace, InputFile, MadeInput, OutputFile,
};
use muster_proto::{Digest, RelPath, Span};
use muster_store::content::EntryLocation;
use rustix::fs::Mode;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The maximum frame length. It is four times the size of the largest task, because an execution
/// may list each of the task's inputs up to three times.
pub const FRAME_BYTES_MAX: usize = 4 * muster_proto::limits::TASK_FRAME_BYTES_MAX;
/// The maximum number of executions queued in a supervisor. Sending more is a protocol error.
pub const EXECUTIONS_QUEUED_MAX: usize = 1_024;

/// A request from a worker to a slot supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToSupervisor {
    /// Sets the shared settings for all following executions, until the next `Shared` message.
    Shared(Arc<SharedSpec>),
    /// Start this execution when all earlier executions have ended. Each execution is answered by
    /// one [`FinishedExecution`]. Answers arrive in order, except for executions that `Cancel` or
    /// `Recall` removes from the queue.
    Execute(Box<ExecutionSpec>),
    /// Terminate this execution, or drop it if it has not started. Ignored if it has already ended.
    Cancel {
        execution_id: u64,
        /// An upper bound on the execution's grace period.
        grace_max: Span,
    },
    /// Terminate this execution with [`ExitReason::Stopped`] and collect its outputs, or drop it if
    /// it has not started. Ignored if it has already ended.
    Stop { execution_id: u64 },
    /// Take this execution back from the queue. It finishes with [`ExitReason::Recalled`]. Ignored
    /// if it has started.
    Recall { execution_id: u64 },
    /// Delete the cached input copies that no execution is using, because the disk is full.
    DropIdleCopies,
    /// Raise the time limit of this execution. A shorter limit is ignored.
    Extend {
        execution_id: u64,
        /// The new limit, or `None` for no limit.
        wall_max: Option<Span>,
    },
}

/// A message from a slot supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromSupervisor {
    /// The supervisor is ready. [`super::ForkServer::start_supervisor`] consumes this first message.
    Ready(Confinement),
    /// The supervisor failed to start or cannot continue, for the given reason. It then closes the
    /// socket, and all its processes are killed.
    Refused(String),
    /// The contents of small output files, for the worker to store. They belong to the next
    /// `Finished` message.
    SmallOutputs(#[serde(with = "file_bytes")] Vec<(Digest, Vec<u8>)>),
    /// An execution has ended and all its processes are dead.
    Finished(Box<FinishedExecution>),
    /// The total size in bytes of the input copies that the slot keeps for later executions.
    CopiesKept(u64),
}

/// How a task's processes are isolated, strongest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Confinement {
    /// A mount namespace; needs the privilege to create one. Where the kernel offers it, a task can
    /// signal its own processes only.
    MountNamespace,
    /// A mount namespace inside a user namespace that maps only the worker's user and group.
    UserNamespace,
    /// No namespace. The supervisor only adopts the task's orphaned processes as their subreaper,
    /// which it also does in the other cases.
    Subreaper,
}

/// One execution of a command in the sandbox of a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutionSpec {
    /// The ID assigned by the worker, unique among unfinished executions.
    pub execution_id: u64,
    /// The settings shared with other executions. They are sent separately, in
    /// `ToSupervisor::Shared`.
    #[serde(skip)]
    pub shared: Arc<SharedSpec>,
    /// The program and its arguments, or empty to use `SharedSpec::argv`. A program without a slash
    /// is looked up in the `PATH` from `environment`. A relative path with a slash is relative to
    /// the sandbox.
    pub argv: Argv,
    /// The call's arguments, if this execution is a call to a function server. A running server
    /// with the same program and environment is reused.
    pub call: Option<Argv>,
    /// Variables added to the shared environment. `MUSTER_SANDBOX`, `WORK_QUEUE_SANDBOX` and
    /// `TMPDIR` are set afterwards, and point into the slot.
    pub environment: Vec<(String, String)>,
    /// The user's variables for this execution, added to the shared ones. They override all others.
    pub user_environment: Vec<(String, String)>,
    /// The packed environment or image in which the program runs.
    pub software: Option<InputFile>,
    /// Files placed from the content store before the program starts.
    pub inputs: Vec<InputFile>,
    /// The location of each small input in the worker's store. The store packs many small files
    /// into one segment file.
    pub small_inputs: Vec<(Digest, EntryLocation)>,
    /// The maximum total size of the outputs returned in [`FromSupervisor::SmallOutputs`].
    pub small_output_bytes_max: u64,
    /// Inputs that bypass the content store. They are moved into the sandbox from
    /// `SharedSpec::direct_dir`.
    pub direct_inputs: Vec<DirectInput>,
    /// Inputs produced by other tasks. They take precedence over archive entries in `inputs` with
    /// the same names.
    pub made_inputs: Vec<MadeInput>,
    /// The checkpoint settings, if the task uses checkpoints.
    pub checkpoint: Option<Box<CheckpointSpec>>,
    /// Files collected into the content store after the program has exited.
    pub outputs: Vec<OutputFile>,
    /// The disk space limit in bytes, excluding inputs.
    pub disk_bytes_max: Option<u64>,
    /// The memory limit in bytes, for all of the execution's processes together.
    pub memory_bytes_max: Option<u64>,
    /// The maximum number of files and directories in the sandbox.
    pub files_max: u64,
    /// The wall time limit.
    pub wall_max: Option<Span>,
    /// The grace period between SIGTERM and SIGKILL.
    pub grace: Span,
    /// Up to three paths, relative to the working directory, to open as standard input, output and
    /// error. By default, input is empty and output is captured.
    pub streams: Vec<String>,
    /// Set if the execution uses the user's directory instead of a sandbox.
    pub in_place: Option<InPlaceSpec>,
    /// Patterns for the paths that are excluded from `--output .`.
    pub excluded_paths: Vec<String>,
    /// The maximum number of bytes from the end of each stream to include in the result.
    pub tail_bytes_max: usize,
    /// The size limit for each of standard output and standard error.
    pub stream_bytes_max: u64,
    /// The size limit for all output files together.
    pub output_bytes_max: u64,
}

/// An execution's checkpoint settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointSpec {
    /// The checkpoint from which the execution continues; empty for a task's first execution.
    pub previous: Checkpoint,
    /// The time after which the execution is stopped with [`ExitReason::Stopped`].
    pub stop_after: Option<Span>,
}

/// Settings that many executions share, kept separately because they are comparatively large.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedSpec {
    /// The program and its arguments, if they are the same for all executions, as for calls to a
    /// function server.
    pub argv: Argv,
    /// The environment variables that all executions have in common.
    pub environment: Vec<(String, String)>,
    /// The user's variables that all executions have in common.
    pub user_environment: Vec<(String, String)>,
    /// How long to keep the sandbox of a failed execution.
    pub keep_failed: Option<Span>,
    /// Whether `sh -c` commands run in bash, if bash is installed.
    pub prefers_bash: bool,
    /// The executions' umask. The supervisor fills in the worker's umask if the task has none.
    pub umask: Option<u16>,
    /// The cores that each execution requests, in thousandths.
    pub cores_milli: u32,
    /// The CPUs that the executions may use. An empty list allows all CPUs.
    pub processors: Vec<u32>,
    /// The directory through which files are exchanged with a `muster` command on this host,
    /// bypassing the content store.
    pub direct_dir: Option<Vec<u8>>,
    /// The executions' file access restrictions, if any.
    pub file_access: Option<Arc<crate::file_access::FileAccess>>,
    /// The untrusted people behind the executions. They share nothing in a slot with other people.
    pub guests: Vec<String>,
}

/// The settings of an execution in the user's directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InPlaceSpec {
    pub attempt_no: muster_proto::AttemptNo,
    /// The user's directory and resource limits.
    pub place: InPlace,
    /// A name for the task, the same for all its executions.
    pub task: String,
    /// Whether the worker could not read the task's variables, which only its own account can.
    pub lacks_variables: bool,
}

impl ExecutionSpec {
    /// Creates an execution of `argv` with an empty environment, no files, no time limit, no
    /// grace period, and all other limits at their maximum.
    pub fn new(execution_id: u64, argv: Argv) -> Self {
        Self {
            execution_id,
            shared: Arc::default(),
            argv,
            call: None,
            environment: Vec::new(),
            user_environment: Vec::new(),
            software: None,
            inputs: Vec::new(),
            small_inputs: Vec::new(),
            small_output_bytes_max: 0,
            direct_inputs: Vec::new(),
            made_inputs: Vec::new(),
            checkpoint: None,
            outputs: Vec::new(),
            disk_bytes_max: None,
            memory_bytes_max: None,
            files_max: SANDBOX_FILES_MAX,
            wall_max: None,
            grace: Span::ZERO,
            streams: Vec::new(),
            in_place: None,
            excluded_paths: Vec::new(),
            tail_bytes_max: TAIL_BYTES_MAX,
            stream_bytes_max: OUTPUT_BYTES_MAX,
            output_bytes_max: OUTPUT_BYTES_MAX,
        }
    }
}

impl ExecutionSpec {
    /// The program and its arguments.
    pub(super) fn program(&self) -> &Argv {
        if self.argv.is_empty() { &self.shared.argv } else { &self.argv }
    }

    pub(super) fn umask(&self) -> Mode {
        Mode::from_raw_mode(self.shared.umask.unwrap_or(0o022).into())
    }

    /// Returns the directory for direct inputs and outputs.
    pub(super) fn direct_dir(&self) -> Option<&Path> {
        let bytes = self.shared.direct_dir.as_deref()?;
        Some(Path::new(OsStr::from_bytes(bytes)))
    }

    /// Returns the environment, excluding the sandbox variables and the user's variables.
    pub(super) fn variables(&self) -> impl Iterator<Item = &(String, String)> {
        self.shared.environment.iter().chain(&self.environment)
    }

    /// Returns the variables that the user has set.
    pub(super) fn user_variables(&self) -> impl Iterator<Item = &(String, String)> {
        let shared = self.shared.user_environment.iter();
        shared.chain(&self.user_environment)
    }
}

/// The result and resource usage of an execution.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "logged_execution::LoggedExecution")]
pub struct FinishedExecution {
    pub execution_id: u64,
    pub reason: ExitReason,
    /// Wall time from the start of the program to its end.
    pub wall: Span,
    /// User CPU time of the program and of the processes that it left behind.
    pub user: Span,
    /// System CPU time of the same processes.
    pub system: Span,
    /// The highest measured memory use of all processes together, in bytes. It is at least the
    /// supervisor's own use, about 3 MiB.
    pub rss_bytes_max: u64,
    /// Bytes that the execution's processes read from files, pipes and sockets.
    pub read_bytes: u64,
    /// Bytes that the execution's processes wrote.
    pub written_bytes: u64,
    /// The peak disk usage excluding inputs, or 0 if it was not measured.
    pub disk_bytes: u64,
    pub stdout: CapturedStream,
    pub stderr: CapturedStream,
    /// The collected outputs in declaration order, sorted by name within a pattern or directory.
    pub outputs: Vec<ReturnedFile>,
    /// The outputs that cannot be returned, such as pipes.
    pub dropped_files: Vec<DroppedFile>,
    /// The resource limits that are lower on the worker's host than in the user's shell. Set only
    /// for an execution in the user's directory.
    pub lower_limits: Vec<LowerLimit>,
    /// The outputs that are required but absent, or that exist but could not be collected.
    pub missing: Vec<MissingOutput>,
    /// Inputs that the program overwrote although they were read-only. They have been removed from
    /// the store.
    pub corrupted_inputs: Vec<Digest>,
    /// The state for the task's next execution, if this execution uses checkpoints and was
    /// interrupted.
    pub interruption: Option<Box<Interruption>>,
    /// Whether the shell command ran in bash instead of `sh`.
    pub ran_in_bash: bool,
    /// The names of some processes that outlived the program, and were killed.
    pub killed_processes: Vec<String>,
    /// The default if there are no outputs, which keeps the result small.
    pub output_modes: OutputModes,
}

impl FinishedExecution {
    /// Returns whether the program failed or outputs are missing. Cancellation is not a failure.
    pub(super) fn has_failed(&self) -> bool {
        let was_stopped = matches!(
            self.reason,
            ExitReason::Cancelled | ExitReason::Recalled | ExitReason::Stopped
        );
        let will_resume = self.interruption.is_some() && self.reason != ExitReason::TimedOut;
        !was_stopped
            && !will_resume
            && (self.reason != ExitReason::Exited(0) || !self.missing.is_empty())
    }

    /// Returns the result of an execution whose program did not start.
    pub(super) fn not_started(execution_id: u64, reason: ExitReason) -> Self {
        Self {
            execution_id,
            reason,
            wall: Span::ZERO,
            user: Span::ZERO,
            system: Span::ZERO,
            rss_bytes_max: 0,
            read_bytes: 0,
            written_bytes: 0,
            disk_bytes: 0,
            stdout: CapturedStream::default(),
            stderr: CapturedStream::default(),
            outputs: Vec::new(),
            dropped_files: Vec::new(),
            lower_limits: Vec::new(),
            missing: Vec::new(),
            corrupted_inputs: Vec::new(),
            interruption: None,
            ran_in_bash: false,
            killed_processes: Vec::new(),
            output_modes: OutputModes::default(),
        }
    }
}

/// The reason why an execution finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExitReason {
    /// The program exited with this code.
    Exited(i32),
    /// This signal killed the program.
    Signalled(i32),
    /// The execution exceeded its time limit.
    TimedOut,
    /// The execution was cancelled, so its outputs are not collected.
    Cancelled,
    /// The program was asked to exit. The outputs are the files that it saved.
    Stopped,
    /// The execution was recalled before it started.
    Recalled,
    /// The program does not exist.
    NotFound,
    /// The program exists but is not executable, or has an unknown format.
    NotExecutable,
    /// Starting the program failed with this `errno`.
    CannotStart(i32),
    /// The script's interpreter does not exist. Holds the shebang line without `#!`.
    NoInterpreter(String),
    /// This host does not see the user's directory.
    NoDirectory,
    /// An input could not be placed.
    StagingFailed {
        name: RelPath,
        /// The error, for the log.
        reason: String,
    },
    /// An output or a stream exists but could not be stored.
    CollectingFailed {
        /// The output or stream.
        name: String,
        /// The error, for the log.
        reason: String,
    },
    /// The disk had no space for the execution's inputs or outputs.
    NoSpace,
    /// Like [`ExitReason::NoSpace`], but the disk is nearly full even without the execution's
    /// files.
    DiskFull,
    /// The execution was in the user's directory, whose disk or quota was full when the execution
    /// ended.
    DirectoryFull,
    /// Another execution may have written to the user's directory at the same time.
    Overlapped,
    /// A stream exceeded `stream_bytes_max`, the outputs exceeded `output_bytes_max`, or there were
    /// too many outputs.
    TooMuchOutput,
    /// The execution exceeded a resource limit.
    Exhausted { resource: Resource, measured: u64, limit: u64 },
    /// An input archive cannot be unpacked.
    BadArchive { name: RelPath, fault: ArchiveFault },
    /// This input is unavailable, for example because an earlier task did not produce it.
    InputMissing(RelPath),
    /// The execution's function server cannot run on this host.
    ServerRefused,
    /// The program exited with status 0, although its confinement denied it this existing path.
    Denied(String),
}

/// An output that was not collected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingOutput {
    /// The output's name, as declared or as found.
    pub name: String,
    pub reason: MissingReason,
}

/// The reason why an output was not collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MissingReason {
    /// No file has this name.
    Absent,
    /// The file existed before, and the task did not write it.
    Unchanged,
    /// The path contains a symbolic link or a mount point; neither is followed.
    Link,
    /// The output is a FIFO, a socket or a device.
    SpecialFile,
    /// The task removed its own permission to read the output.
    Unreadable,
    /// The output has a name that cannot be transferred.
    BadName,
    /// The file is above the working directory, from where nothing is returned.
    Outside,
}

/// Appends `message` to `out` as a frame.
///
/// # Panics
/// Panics if the frame exceeds [`FRAME_BYTES_MAX`], which the limits on its fields rule out.
pub fn encode<T: Serialize>(message: &T, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    muster_proto::tagged::append(message, out);
    let length = out.len() - start - HEADER_BYTES;
    assert!(length <= FRAME_BYTES_MAX, "a frame of {length} bytes for a slot supervisor");
    out[start..start + HEADER_BYTES].copy_from_slice(&(length as u32).to_le_bytes());
}

/// Decodes messages from bytes that arrive in pieces.
#[derive(Debug, Default)]
pub struct Decoder {
    bytes: Vec<u8>,
    read_offset: usize,
}

/// A frame could not be decoded, so the connection is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid message on the socket of a slot supervisor")]
pub struct MalformedFrame;

impl Decoder {
    /// Appends bytes that were read from the connection.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.read_offset);
        self.read_offset = 0;
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the next message, if it has arrived completely.
    ///
    /// # Errors
    /// Fails if the frame is too long, or not exactly one message.
    pub fn next_message<T: DeserializeOwned>(&mut self) -> Result<Option<T>, MalformedFrame> {
        let Some((header, rest)) =
            self.bytes[self.read_offset..].split_first_chunk::<HEADER_BYTES>()
        else {
            return Ok(None);
        };
        let length = u32::from_le_bytes(*header) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(MalformedFrame);
        }
        let Some(payload) = rest.get(..length) else {
            return Ok(None);
        };
        let (message, trailing) = postcard::take_from_bytes(payload).map_err(|_| MalformedFrame)?;
        if !trailing.is_empty() {
            return Err(MalformedFrame);
        }
        self.read_offset += HEADER_BYTES + length;
        Ok(Some(message))
    }
}

const HEADER_BYTES: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_decoded_from_chunks_of_any_size() {
        let argv = Argv::new(&["echo", "a b"]).expect("the arguments are valid");
        let messages = [
            ToSupervisor::Execute(Box::new(ExecutionSpec::new(7, argv))),
            ToSupervisor::Cancel { execution_id: 7, grace_max: Span::ZERO },
            ToSupervisor::Cancel { execution_id: u64::MAX, grace_max: Span(u64::MAX) },
            ToSupervisor::DropIdleCopies,
        ];
        let mut bytes = Vec::new();
        for message in &messages {
            encode(message, &mut bytes);
        }
        for size in [1, 3, 10, bytes.len()] {
            let mut decoder = Decoder::default();
            let mut decoded = Vec::new();
            for chunk in bytes.chunks(size) {
                decoder.push(chunk);
                while let Some(message) =
                    decoder.next_message::<ToSupervisor>().expect("the frame decodes")
                {
                    decoded.push(message);
                }
            }
            assert_eq!(decoded, messages, "in pieces of {size}");
        }
    }

    #[test]
    fn malformed_frames_are_rejected() {
        for malformed_frame in [
            // In order: too long, an unknown variant, a truncated `Execute`, a `Cancel` with a
            // trailing byte, and an empty frame.
            &[255, 255, 255, 255][..],
            &[1, 0, 0, 0, 9][..],
            &[4, 0, 0, 0, 1, 7, 0, 0][..],
            &[4, 0, 0, 0, 2, 7, 0, 0][..],
            &[0, 0, 0, 0][..],
        ] {
            let mut decoder = Decoder::default();
            decoder.push(malformed_frame);
            assert_eq!(
                decoder.next_message::<ToSupervisor>(),
                Err(MalformedFrame),
                "{malformed_frame:?}"
            );
        }
    }
}
