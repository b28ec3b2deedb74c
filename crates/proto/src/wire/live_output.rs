//! Frames for reading a task's output while it runs.

use serde::{Deserialize, Serialize};

use crate::ids::{AttemptNo, MasterId, TaskId};
use crate::path::RelPath;

/// Requests part of a running task's output. The request is forwarded to the task's worker, and the
/// reply takes the same route back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOutput {
    /// An id that the asking side chooses and the reply echoes. It is unique on its link.
    pub ask: u64,
    /// The task's master. `None` in a user's request, which goes to that master directly.
    pub master: Option<MasterId>,
    /// The task whose output is read.
    pub task: TaskId,
    /// The stream or file.
    pub source: OutputSource,
    /// The byte offset to read from, clamped to the current end of the output.
    pub from: u64,
}

/// The stream or file that a task writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutputSource {
    /// The task's standard output.
    Stdout,
    /// The task's standard error.
    Stderr,
    /// A file in the task's sandbox.
    File(RelPath),
}

/// The answer to a [`ReadOutput`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOutputReply {
    /// The request's `ask` id.
    pub ask: u64,
    /// The output seen at the requested offset, or the reason why there is none.
    pub seen: Result<OutputChunk, OutputUnavailable>,
}

/// A part of what a task has written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputChunk {
    /// The attempt that wrote the bytes. A new attempt starts again at offset 0.
    #[serde(rename = "round")]
    pub attempt_no: AttemptNo,
    /// The byte offset of the chunk.
    pub at: u64,
    /// The data, at most [`OUTPUT_CHUNK_BYTES_MAX`](crate::limits::OUTPUT_CHUNK_BYTES_MAX) bytes.
    /// Empty at the end of the output.
    pub bytes: Vec<u8>,
}

/// The reason why a task's output cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutputUnavailable {
    /// The task is not running, or has only just started. A later request may succeed.
    Waiting,
    /// The task has finished, and its output is delivered with its outcome.
    Ended,
    /// There is no such task.
    Unknown,
    /// The file does not exist yet, or is not a readable regular file.
    NoFile,
}

/// Subscribes to the outcome of a task, regardless of its submitter, without marking it as
/// delivered. Replaces any subscription that a `Watch` frame made on the same link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follow {
    /// The task whose outcome is wanted.
    pub task: TaskId,
}
