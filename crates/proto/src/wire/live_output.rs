//! Output of running tasks.

use serde::{Deserialize, Serialize};

use crate::ids::{AttemptNo, MasterId, TaskId};
use crate::path::RelPath;

/// Requests part of a running task's output. The request is forwarded to the task's worker, and the
/// reply takes the same route back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOutput {
    /// The number of the request, chosen by the sender and used once on a link; the reply repeats it.
    pub ask: u64,
    /// The master of the task. Users leave it out: they ask the master itself.
    pub master: Option<MasterId>,
    /// The task.
    pub task: TaskId,
    /// The stream or file.
    pub source: OutputSource,
    /// From this byte on; from the end if there are fewer.
    pub from: u64,
}

/// The stream or file that a task writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutputSource {
    /// To its standard output.
    Stdout,
    /// To its standard error.
    Stderr,
    /// To a file of its sandbox.
    File(RelPath),
}

/// The answer to a [`ReadOutput`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOutputReply {
    /// The number of the request.
    pub ask: u64,
    /// The output, or the reason why there is none.
    pub seen: Result<OutputChunk, OutputUnavailable>,
}

/// A part of what a task has written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputChunk {
    /// The attempt that wrote it; the next one writes from the beginning.
    #[serde(rename = "round")]
    pub attempt_no: AttemptNo,
    /// The position of the part.
    pub at: u64,
    /// The part, at most [`OUTPUT_CHUNK_BYTES_MAX`](crate::limits::OUTPUT_CHUNK_BYTES_MAX) bytes; empty at the end.
    pub bytes: Vec<u8>,
}

/// The reason why there is nothing to be seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutputUnavailable {
    /// It does not run, or has only begun: worth asking again.
    Waiting,
    /// It has run: its outcome says what it wrote, or will.
    Ended,
    /// There is no such task.
    Unknown,
    /// It has no file of that name that can be read: none yet, or a directory, a link, a pipe.
    NoFile,
}

/// Asks for the outcome of one task of any person, without taking it. Replaces the link's watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follow {
    /// The task.
    pub task: TaskId,
}
