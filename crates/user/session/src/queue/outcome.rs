//! What an application gets back from its queue when a task ends: the outcome and the downloaded
//! files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_plan::destinations::{OutputDestination, find_declared, split_file_name};
use muster_proto::os_text::text_of;
use muster_proto::outcome::{DropReason, Failure, Outcome, OutcomeKind, ResourceUsage, RunResult};
use muster_proto::{AttemptNo, RelPath, Span};
use muster_study::dirs;
use muster_study::records::run_record::{PlannedTask, RunStart, TaskEntry};

use super::TaskError;
use super::task_origin::StateAtSubmit;
use crate::StreamContents;
use crate::places::RenamedResult;
use crate::receive::download::{TaskStreams, single_files};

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
    pub(super) at_submit: StateAtSubmit,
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
    /// The names of all entries that came packed in an archive.
    pub packed_entries: Vec<RelPath>,
    pub stdout: StreamContents,
    pub stderr: StreamContents,
    /// The outputs that could not have their names. `outputs` has their actual paths.
    pub renamed: Vec<RenamedResult>,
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

    /// Rebuilds the result of task `number` from a successful task in an earlier run's record.
    pub fn from_record(
        number: u64,
        start: &RunStart,
        planned: &PlannedTask,
        entry: TaskEntry,
    ) -> EndedTask {
        let mut task = EndedTask { worker: entry.worker, ..EndedTask::default() };
        (task.record.number, task.record.finished_ms) = (number, entry.delivered_ms);
        (task.usage.wall, task.usage.cpu) =
            (Span(entry.wall_ms * 1_000), Span(entry.cpu_ms * 1_000));
        task.usage.rss_bytes_max = entry.memory_bytes;
        let files = &mut task.downloaded;
        if let Some(location) = &entry.streams {
            let state = dirs::state().unwrap_or_default();
            for (index, contents) in [&mut files.stdout, &mut files.stderr].into_iter().enumerate()
            {
                let stored = location.locate(&state, index);
                let bytes =
                    stored.as_ref().map_or(0, |stored| stored.range.end - stored.range.start);
                // The file was deleted, or an earlier release stored only a tail.
                if bytes < location.written[index] {
                    task.warning.get_or_insert_with(|| {
                        "what it printed in the earlier run is no longer stored in full; run it \
                         without a resume to get the whole text"
                            .to_owned()
                    });
                }
                *contents = stored.map(StreamContents::Stored).unwrap_or_default();
            }
        }
        // Pairs of output name and local path. The empty name stands for the task's whole
        // directory, whose files go to the output directory `planned.place`.
        let destinations = planned
            .renamed_outputs
            .iter()
            .map(|(name, path)| (name.as_str(), path))
            .chain([("", &planned.place)]);
        let outputs = entry.touched.iter().filter(|_| !start.is_in_place).filter_map(|file| {
            let path = start.locate(&file.path);
            // Recover the name that the task gave the file. If the output `plots` was
            // downloaded to `results/1`, then `results/1/a.png` was `plots/a.png`.
            let name = destinations.clone().find_map(|(name, location)| {
                Some(
                    Path::new(name)
                        .components()
                        .chain(path.strip_prefix(start.locate(location)).ok()?.components())
                        .collect::<PathBuf>(),
                )
            })?;
            let bytes = path.metadata().ok().filter(std::fs::Metadata::is_file)?.len();
            Some(ReturnedOutput { name: text_of(name), path: Some(path), bytes })
        });
        files.outputs = outputs.collect();
        task
    }

    /// Creates the result of a task that failed before it was submitted.
    pub fn not_submitted(record: QueueTaskRecord, error: TaskError) -> EndedTask {
        EndedTask { record, error: Some(error), ..EndedTask::default() }
    }
}

/// Matches a task's returned files against the outputs that the application declared.
pub(super) fn list_files(
    run_result: &RunResult,
    declared_outputs: &[OutputDestination],
    streams: TaskStreams,
) -> DownloadedFiles {
    let special_files = run_result.dropped_names(DropReason::Special);
    let mut files = DownloadedFiles {
        packed_entries: streams.packed_entries,
        left_out: special_files.map(ToString::to_string).collect(),
        stdout: streams.stdout,
        stderr: streams.stderr,
        ..DownloadedFiles::default()
    };
    if declared_outputs.iter().any(|destination| destination.path.is_none()) {
        files.site_layout = site_layout(run_result);
    }
    let mut is_returned = vec![false; declared_outputs.len()];
    for output in single_files(run_result) {
        let name = output.name.as_str().to_owned();
        let index = find_declared(declared_outputs, &name, output.location)
            .inspect(|index| is_returned[*index] = true);
        let path = index.and_then(|index| declared_outputs[index].path_of(&name));
        if path.as_deref().is_some_and(|path| split_file_name(path).is_none()) {
            files.error = Some(format!("{name} cannot be a file's name"));
        }
        if output.location.is_at_site() {
            files.site_outputs.push((name.clone(), output.file.reference()));
        }
        let bytes = output.file.bytes;
        files.outputs.push(ReturnedOutput { name, path, bytes });
    }
    // Add the outputs that came packed in an archive.
    files.outputs.extend(streams.packed.into_iter().map(|file| ReturnedOutput {
        name: file.name.as_str().to_owned(),
        path: Some(file.path),
        bytes: file.bytes,
    }));
    if files.packed_entries.is_empty() {
        let missing = declared_outputs.iter().zip(is_returned);
        let missing =
            missing.filter(|(destination, is_returned)| destination.required && !is_returned);
        files.missing = missing.map(|(destination, _)| destination.name.clone()).collect();
    }
    files
}

/// Describes the layout of the outputs that stay at a site, so that they can be recreated. The list
/// has the names of the executable files, followed by a reference to each archive of symbolic links
/// and empty directories.
fn site_layout(run_result: &RunResult) -> Vec<String> {
    let executables = run_result
        .outputs
        .iter()
        .filter(|output| output.location.is_at_site() && output.executable);
    let archives = run_result.outputs.iter().filter(|output| output.is_archive());
    executables
        .map(|program| program.name.to_string())
        .chain(archives.map(|archive| archive.file.reference()))
        .collect()
}
