//! Tells the user why a result has got another name.

use std::fmt;
use std::path::{Path, PathBuf};

use muster_proto::TaskId;
use muster_proto::text::escape::escape_control;

/// A result that was saved under a different name.
#[derive(Clone, Debug)]
pub struct RenamedResult {
    pub task: TaskId,
    pub requested_path: PathBuf,
    /// The actual path.
    pub path: PathBuf,
    pub reason: RenameReason,
}

/// The reason why a result was saved under a different name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameReason {
    /// The given task was unfinished at the same time, and has returned different contents. This is
    /// the only reason that makes a command fail.
    Conflict(TaskId),
    /// The existing file has changed since the task was submitted.
    Edited,
    /// The existing file is the result of a later task.
    LaterTask,
    /// The task was submitted from another directory, and the existing file did not come from
    /// there.
    OtherDirectory,
    /// The task has failed or was cancelled.
    Unsuccessful,
}

impl RenamedResult {
    pub fn is_conflict(&self) -> bool {
        matches!(self.reason, RenameReason::Conflict(_))
    }

    /// Returns the actual path as messages show it.
    pub fn shown_path(&self) -> String {
        display_path(&self.path)
    }
}

impl fmt::Display for RenamedResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let task = self.task.0;
        let path = display_path(&self.requested_path);
        match self.reason {
            RenameReason::Conflict(TaskId(other)) => {
                write!(f, "tasks {other} and {task} both returned {path}, with different contents")
            }
            RenameReason::Edited => {
                write!(f, "{path} was changed here after task {task} was submitted")
            }
            RenameReason::LaterTask => write!(f, "{path} is the result of a later task"),
            RenameReason::OtherDirectory => {
                write!(f, "{path} exists here, and task {task} was submitted in another directory")
            }
            RenameReason::Unsuccessful => {
                write!(f, "{path} is not replaced, because task {task} did not succeed")
            }
        }?;
        write!(f, "; the file of task {task} is saved as {}", self.shown_path())
    }
}

/// Returns a path for a message.
pub fn display_path(path: &Path) -> String {
    escape_control(&path.strip_prefix("./").unwrap_or(path).to_string_lossy())
}
