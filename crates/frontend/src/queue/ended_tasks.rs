//! Turns the outcomes that a master reports into the `EndedTask` values that an application gets
//! from its queue. This includes downloading the tasks' files.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_describe::destinations::{
    Destinations, OutputDestination, find_declared, split_file_name,
};
use muster_proto::TaskId;
use muster_proto::outcome::{DropReason, Outcome, OutcomeKind, RunResult};
use muster_store::glob::{PathPattern, is_pattern};
use muster_transfer::store_handle::blocking;

use super::QueueState;
use super::outcome::{DownloadedFiles, EndedTask, ReturnedOutput};
use super::task_error::TaskError;
use crate::places::{ResultPlaces, UnplacedResult};
use crate::receive::download::{TaskStreams, download, single_files};
use crate::{Client, ClientError, StreamContents};

/// Receives the outcomes of one queue.
#[derive(Debug)]
pub(super) struct OutcomeReceiver {
    /// The directory for large stdout and stderr contents.
    streams_dir: PathBuf,
    /// Maps each output path to its last writer.
    last_writers: Mutex<HashMap<PathBuf, LastWriter>>,
    /// The paths for which an overwrite warning was already given.
    warned_paths: Mutex<BTreeSet<PathBuf>>,
    /// The tasks whose results could not be saved, and therefore stay at the master.
    unsaved: Mutex<BTreeSet<TaskId>>,
}

/// The task that last wrote an output path.
#[derive(Clone, Copy, Debug)]
struct LastWriter {
    number: u64,
    finished_ms: u64,
}

impl OutcomeReceiver {
    pub(super) fn new(streams_dir: PathBuf) -> OutcomeReceiver {
        OutcomeReceiver {
            streams_dir,
            last_writers: Mutex::default(),
            warned_paths: Mutex::default(),
            unsaved: Mutex::default(),
        }
    }

    /// Returns the tasks whose results could not be saved. Their outcomes must not be acknowledged,
    /// so that the master keeps the results.
    pub(super) fn unsaved(&self) -> MutexGuard<'_, BTreeSet<TaskId>> {
        self.unsaved.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns an error message that says why a result could not be saved and where it is kept.
    ///
    /// `fallback_dir` is one of:
    ///
    /// - `Some(Some(dir))`: the result was saved to `dir` instead.
    /// - `Some(None)`: only the master has the result. The task is added to `unsaved`.
    /// - `None`: no fallback is known, for example because the task was not submitted through
    ///   Python's `muster.map`.
    fn note_unsaved(
        &self,
        result: &UnplacedResult,
        fallback_dir: Option<&Option<PathBuf>>,
    ) -> String {
        let cause = format!("{}: {}", result.path.display(), result.error);
        match fallback_dir {
            Some(Some(dir)) => format!("{cause}; the result is kept in {}", dir.display()),
            Some(None) => {
                self.unsaved().insert(result.task);
                format!(
                    "{cause}; the master keeps the result, and `muster wait {}` tries again",
                    result.task.0
                )
            }
            None => cause,
        }
    }

    /// Downloads the files of `outcomes`. A file that cannot be written is reported as an error of
    /// its `EndedTask`.
    ///
    /// # Errors
    /// Fails if the master cannot be reached or refuses the request.
    pub(super) async fn receive(
        &self,
        client: &Client,
        state: &QueueState,
        mut outcomes: Vec<Outcome>,
    ) -> Result<Vec<EndedTask>, ClientError> {
        let (mut records, mut declared_outputs) = (Vec::new(), BTreeMap::<_, Arc<[_]>>::new());
        outcomes.retain(|outcome| {
            let Some((record, destinations)) = state.end_task(outcome.task) else {
                return false;
            };
            records.push(record);
            declared_outputs.insert(outcome.task, destinations.into());
            true
        });
        let places = Arc::new(ResultPlaces::default());
        let destinations = |task| Destinations::Declared(Arc::clone(&declared_outputs[&task]));
        let all_streams =
            download(client, &self.streams_dir, &places, &outcomes, destinations).await?;
        let mut write_failures = BTreeMap::<_, Vec<_>>::new();
        for result in places.take_unplaced() {
            write_failures.entry(result.task).or_default().push(result);
        }
        let numbered_outcomes =
            records.iter().map(|record| record.number).zip(outcomes.iter().zip(&all_streams));
        let fallback_dirs =
            state.map_rows.add_results(client, numbered_outcomes, &places, &write_failures).await;
        let mut ended_tasks = Vec::with_capacity(outcomes.len());
        for ((outcome, record), streams) in outcomes.iter().zip(records).zip(all_streams) {
            let mut files = match &outcome.kind {
                OutcomeKind::Ran { ran: run_result, .. } => {
                    list_files(run_result, &declared_outputs[&outcome.task], streams)
                }
                OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => DownloadedFiles::default(),
            };
            self.unsaved().remove(&outcome.task);
            if let Some(failures) = write_failures.get(&outcome.task) {
                files.error =
                    Some(self.note_unsaved(&failures[0], fallback_dirs.get(&outcome.task)));
            }
            detach_streams(&mut files).await;
            state.notes.add(record.number, outcome);
            let mut task = EndedTask::with_outcome(record, outcome, files);
            if let Some(producer) = client.find_diverged(outcome.task, &task.record.producers) {
                task.error.get_or_insert(TaskError::InputUnreadable(format!(
                    "after a restore, the output of {producer} differs from the results that this script has received; submit the task again"
                )));
            }
            let overwrite_warning = self.note_written(&task);
            let warnings = [task.warning.take(), client.take_restore_warning(), overwrite_warning];
            task.warning = warnings.into_iter().flatten().reduce(|all, next| all + "; " + &next);
            ended_tasks.push(task);
        }
        if !state.has_open_tasks() {
            state.notes.summarize(false);
        }
        Ok(ended_tasks)
    }

    /// Records a task's output paths. Returns a warning if the task overwrote the output of a
    /// concurrent task.
    fn note_written(&self, task: &EndedTask) -> Option<String> {
        let mut last_writers = self.last_writers.lock().unwrap_or_else(PoisonError::into_inner);
        let mut warned_paths = self.warned_paths.lock().unwrap_or_else(PoisonError::into_inner);
        if last_writers.len() > LAST_WRITERS_MAX {
            warned_paths.clear();
            last_writers.clear();
        }
        let (record, mut warning) = (&task.record, None);
        for path in task.downloaded.outputs.iter().filter_map(|output| output.path.as_ref()) {
            let writer = LastWriter { number: record.number, finished_ms: record.finished_ms };
            let previous = last_writers.insert(path.clone(), writer);
            // The previous writer was concurrent if it finished after this task was submitted.
            if let Some(LastWriter { number: previous_writer, finished_ms }) = previous
                && previous_writer != record.number
                && finished_ms > record.submitted_ms
                && warned_paths.insert(path.clone())
            {
                warning.get_or_insert_with(|| {
                    format!(
                        "its output {} has overwritten the output of task {previous_writer}; give each task its \
                         own output directory (output_dir), or only the last file of this name is kept",
                        path.display()
                    )
                });
            }
        }
        warning
    }
}

/// Matches a task's returned files against the outputs that the application declared.
fn list_files(
    run_result: &RunResult,
    declared_outputs: &[OutputDestination],
    streams: TaskStreams,
) -> DownloadedFiles {
    let names = declared_outputs.iter().map(|destination| &destination.name);
    let special_files = run_result.dropped_names(DropReason::Special);
    let mut files = DownloadedFiles {
        unmatched: names
            .filter(|name| is_pattern(name) && *name != muster_proto::task::WHOLE_DIRECTORY)
            .cloned()
            .collect(),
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
        files.note_returned(&name);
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
    for name in &streams.packed_entries {
        files.note_returned(name.as_str());
    }
    files.outputs.extend(streams.packed.into_iter().map(|file| ReturnedOutput {
        name: file.name.as_str().to_owned(),
        path: Some(file.path),
        bytes: file.bytes,
    }));
    if streams.packed_entries.is_empty() {
        let missing = declared_outputs.iter().zip(is_returned);
        let missing =
            missing.filter(|(destination, is_returned)| destination.required && !is_returned);
        files.missing = missing.map(|(destination, _)| destination.name.clone()).collect();
    }
    files
}

impl DownloadedFiles {
    /// Removes the output patterns that match the returned file `name` from `unmatched`.
    fn note_returned(&mut self, name: &str) {
        self.unmatched.retain(|pattern| !PathPattern::new(pattern).covers(name));
    }
}

/// Maximum number of paths whose last writer is remembered.
const LAST_WRITERS_MAX: usize = 100_000;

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

/// Detaches stdout and stderr from the queue's directory, because the application may read them
/// after the directory has been removed.
async fn detach_streams(files: &mut DownloadedFiles) {
    for stream in [&mut files.stdout, &mut files.stderr] {
        if matches!(stream, StreamContents::File(_)) {
            let downloaded = std::mem::take(stream);
            match blocking(move || Ok(downloaded.into_spooled())).await {
                Ok(spooled) => *stream = spooled,
                Err(error) => files.error = Some(error.to_string()),
            }
        }
    }
}
