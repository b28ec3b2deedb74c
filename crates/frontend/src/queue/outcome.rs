//! What an application gets back from its queue when a task ends: the outcome and the downloaded
//! files.

use std::path::PathBuf;
use std::sync::Arc;

use muster_proto::AttemptNo;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind, ResourceUsage, RunResult};

use super::TaskError;
use crate::StreamContents;

/// A task that has ended.
#[derive(Debug, Default)]
pub struct EndedTask {
    pub record: QueueTaskRecord,
    /// The task's id at the master; 0 if it was never submitted.
    pub task: u64,
    /// `None` if the task succeeded.
    pub error: Option<TaskError>,
    pub worker: String,
    pub site: String,
    pub attempts: u32,
    /// The attempt that ran, if one did.
    pub attempt_no: Option<AttemptNo>,
    pub usage: ResourceUsage,
    /// A warning for the user, which even a successful task may have.
    pub warning: Option<String>,
    /// The result of the attempt that ran, if one did.
    pub ran: Option<Arc<RunResult>>,
    pub downloaded: DownloadedFiles,
}

/// A queue's record of a task, without its outcome.
#[derive(Debug, Default)]
pub struct QueueTaskRecord {
    /// The task's number in the queue.
    pub number: u64,
    /// The submit time in milliseconds since 1970. It is 0 if the task was submitted before the
    /// application was restarted.
    pub submitted_ms: u64,
    /// When the outcome arrived, in milliseconds since 1970.
    pub finished_ms: u64,
    /// Data that the application attached to the task. It survives a restart of the application.
    pub note: Option<String>,
    /// The tasks whose outputs this task received as inputs.
    pub producers: Vec<muster_proto::TaskId>,
}

/// The downloaded files of a task.
#[derive(Debug, Default)]
pub struct DownloadedFiles {
    pub outputs: Vec<ReturnedOutput>,
    /// The outputs that are kept at their site, each as a name and a reference that other tasks can
    /// use as an input.
    pub site_outputs: Vec<(String, String)>,
    /// What is needed to recreate the layout of `site_outputs`. The list first has the names of all
    /// executable outputs, and then references to the archives that hold symbolic links and empty
    /// directories.
    pub site_layout: Vec<String>,
    /// Declared outputs that were not returned.
    pub missing: Vec<String>,
    /// Outputs that were skipped because they are sockets, pipes, devices or links that point
    /// outside the task's directory.
    pub left_out: Vec<String>,
    /// Output patterns that matched no returned file.
    pub unmatched: Vec<String>,
    pub stdout: StreamContents,
    pub stderr: StreamContents,
    /// Whether `[stdout, stderr]` are truncated, which can happen if they were restored from a run
    /// record.
    pub truncated_streams: [bool; 2],
    /// The download error, if any.
    pub error: Option<String>,
}

/// An output that was returned.
#[derive(Clone, Debug)]
pub struct ReturnedOutput {
    /// The name in the sandbox.
    pub name: String,
    /// The local path, if the output was downloaded.
    pub path: Option<PathBuf>,
    pub bytes: u64,
}

/// An output that was written to the storage of a site.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredOutput {
    /// The output's name in the sandbox.
    pub name: String,
    /// The location as `SITE:DATA/PATH`, which later tasks can use as an input.
    pub place: String,
    pub bytes: u64,
    /// The BLAKE3 digest of the file's contents.
    pub digest: String,
}

impl EndedTask {
    /// Returns the outputs that were written to sites' storage.
    pub fn stored_outputs(&self) -> impl Iterator<Item = StoredOutput> {
        let stored = self.ran.iter().flat_map(|ran| ran.stored());
        stored.map(|(output, place)| StoredOutput {
            name: output.name.as_str().to_owned(),
            place: place.to_string(),
            bytes: output.file.bytes,
            digest: output.file.digest.to_string(),
        })
    }

    /// Whether the task was submitted before the application was restarted.
    pub fn is_from_before_restart(&self) -> bool {
        self.record.submitted_ms == 0
    }

    /// Returns the failure that the master recorded. Returns `None` on success and for local
    /// errors, such as a failed download.
    pub fn failure(&self) -> Option<&Failure> {
        let Some(TaskError::Failed(failure)) = &self.error else {
            return None;
        };
        Some(failure)
    }

    /// Returns the one-word status that the Python and C libraries show.
    pub fn status_word(&self) -> &'static str {
        self.error.as_ref().map_or("done", TaskError::word)
    }

    /// Creates an ended task from the master's outcome.
    pub fn with_outcome(
        record: QueueTaskRecord,
        outcome: &Outcome,
        mut downloaded: DownloadedFiles,
    ) -> EndedTask {
        let failure = match &outcome.kind {
            OutcomeKind::Ran { ran, .. } => ran.result.clone().err(),
            OutcomeKind::GivenUp(failure) => Some(failure.clone()),
            OutcomeKind::Cancelled => Some(Failure::Cancelled),
        };
        let mut error = failure.map(TaskError::Failed);
        if let Some(cause) = downloaded.error.take() {
            let code = error.as_ref().map_or(0, TaskError::code);
            error = Some(TaskError::NotDownloaded { cause, code });
        }
        let (ran, attempt_no) = match &outcome.kind {
            OutcomeKind::Ran { ran, attempt_no } => (Some(Arc::clone(ran)), Some(*attempt_no)),
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => (None, None),
        };
        let worker = ran.as_ref().map(|ran| ran.worker.clone()).unwrap_or_default();
        let usage = ran.as_ref().map(|ran| ran.measured).unwrap_or_default();
        EndedTask {
            record,
            task: outcome.task.0,
            error,
            worker,
            site: outcome.site.to_string(),
            attempts: outcome.attempts,
            attempt_no,
            usage,
            ran,
            warning: outcome.mixed_input.as_ref().map(ToString::to_string),
            downloaded,
        }
    }

    /// Creates the result of a task that failed before it was submitted.
    pub fn not_submitted(record: QueueTaskRecord, error: TaskError) -> EndedTask {
        EndedTask { record, error: Some(error), ..EndedTask::default() }
    }
}
