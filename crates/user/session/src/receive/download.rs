//! Downloads task outputs, and any stdout or stderr that was too large to arrive with the outcome.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::places::UnplacedCause;
use muster_plan::destinations::Destinations;
use muster_proto::outcome::{
    CapturedStream, DropReason, Outcome, OutputModes, ReturnedFile, RunResult,
};
use muster_proto::task::FileRef;
use muster_proto::{RelPath, TaskId, os_text};
use muster_store::Durability;
use muster_transfer::store_handle::blocking;

use crate::connect::client::write_files::path_of;
use crate::places::{ResultFile, ResultPlaces, UnplacedResult, WorkerUlimit};
use crate::receive::unpack_results::{Unpacked, UnpackedFile, unpack_results};
use crate::{Client, ClientError, DownloadTarget, StreamContents};

/// A task's stdout and stderr, and those of its outputs that arrived packed into one archive.
#[derive(Debug, Default)]
pub struct TaskStreams {
    pub stdout: StreamContents,
    pub stderr: StreamContents,
    /// The outputs that came in an archive.
    pub packed: Vec<UnpackedFile>,
    /// All entries of that archive, links and directories included.
    pub packed_entries: Vec<RelPath>,
}

/// Downloads the outputs of `outcomes` to their `destinations`, and large streams to `streams_dir`.
/// `places` decides which existing files may be overwritten, and collects notes for the user.
///
/// If an output cannot be written, or the master has lost it, it is noted as unplaced and the other
/// downloads continue.
///
/// # Errors
/// Fails if the master cannot be reached or refuses the request. A failed transfer is an error only
/// for a CLI command; for a library client, the file is noted as unplaced.
pub async fn download(
    client: &Client,
    streams_dir: &Path,
    places: &Arc<ResultPlaces>,
    outcomes: &[Outcome],
    destinations: impl Fn(TaskId) -> Destinations,
) -> Result<Vec<TaskStreams>, ClientError> {
    let mut results: BTreeMap<PathBuf, Vec<ResultFile>> = BTreeMap::new();
    let mut temp_files = Vec::new();
    for (task, run_result) in
        outcomes.iter().filter_map(|outcome| Some((outcome.task, outcome.run_result()?)))
    {
        note_lower_limits(places, run_result);
        note_special_files(places, run_result);
        temp_files.extend(temporary_files(task, run_result).into_iter().flatten());
        let task_destinations = LazyCell::new(|| destinations(task));
        for output in single_files(run_result) {
            if let Some((dir, name)) = task_destinations.locate(&output.name, output.location) {
                results.entry(dir).or_default().push(result_file(
                    task,
                    output,
                    run_result.output_modes,
                    name,
                    places,
                ));
            }
        }
    }
    // Streams and archives go to `streams_dir`, where existing files need no protection.
    let temporary_places = Arc::new(ResultPlaces::default());
    if !temp_files.is_empty() {
        client
            .get_results(streams_dir, &temporary_places, &temp_files, Durability::Unsynced)
            .await?;
    }
    let failures = temporary_places.take_unplaced();
    if let Some(result) = failures
        .iter()
        .find(|result| places.stops_at_errors && result.cause == UnplacedCause::NotWritten)
    {
        return Err(ClientError::File {
            path: result.path.clone(),
            source: Arc::new(std::io::Error::other(result.error.clone())),
        });
    }
    for (dir, files) in &results {
        client.get_results(dir, places, files, client.durability()).await?;
    }
    let with_downloaded_path = |file: Option<ResultFile>| {
        let path = streams_dir.join(path_of(&file.as_ref()?.target.name));
        file.filter(|_| failures.iter().all(|result| result.path != path)).map(|file| (file, path))
    };
    let mut all_streams = Vec::with_capacity(outcomes.len());
    for outcome in outcomes {
        let mut streams = TaskStreams::default();
        if let Some(run_result) = outcome.run_result() {
            let task = outcome.task;
            let [stdout, stderr, archive_file] =
                temporary_files(task, run_result).map(with_downloaded_path);
            if let Some((archive_file, path)) = archive_file {
                let durability = client.durability();
                streams = unpack(archive_file, path, places, destinations(task), durability).await;
            }
            streams.stdout = stream_contents(&run_result.stdout, stdout.map(|(_, path)| path));
            streams.stderr = stream_contents(&run_result.stderr, stderr.map(|(_, path)| path));
        }
        all_streams.push(streams);
    }
    places.note(|notes| notes.unplaced.extend(failures));
    Ok(all_streams)
}

/// Iterates over the output files that a task wrote, except those packed into its archive.
pub(crate) fn single_files(run_result: &RunResult) -> impl Iterator<Item = &ReturnedFile> {
    run_result.outputs.iter().filter(|output| output.is_written_file())
}

/// Returns the temporary files for a task's stdout, stderr and output archive, where these exist.
fn temporary_files(task: TaskId, run_result: &RunResult) -> [Option<ResultFile>; 3] {
    let stream_file =
        |stream: &CapturedStream| stream.file.map(|digest| FileRef { digest, bytes: stream.bytes });
    let archive =
        run_result.outputs.iter().find(|output| output.is_archive() && output.is_for_user());
    let files = [
        ("stdout", stream_file(&run_result.stdout)),
        ("stderr", stream_file(&run_result.stderr)),
        ("outputs.tar", archive.map(|archive| archive.file)),
    ];
    files.map(|(name, file)| {
        let target = DownloadTarget {
            file: file?,
            name: RelPath::new(&format!("{task}.{name}")).ok()?,
            executable: false,
        };
        Some(ResultFile {
            target,
            task,
            attributes: None,
            modes: run_result.output_modes,
            direct_path: None,
        })
    })
}

fn stream_contents(stream: &CapturedStream, file: Option<PathBuf>) -> StreamContents {
    file.map_or_else(|| StreamContents::Memory(stream.tail.clone()), StreamContents::File)
}

/// Unpacks the output archive at `path`, and removes it.
async fn unpack(
    archive_file: ResultFile,
    path: PathBuf,
    places: &Arc<ResultPlaces>,
    destinations: Destinations,
    durability: Durability,
) -> TaskStreams {
    let archive = path.clone();
    let shared_places = Arc::clone(places);
    let task = archive_file.task;
    let modes = archive_file.modes;
    let unpacked = blocking(move || {
        unpack_results(&archive, task, modes, &shared_places, &destinations, durability)
    })
    .await;
    // Ignore errors, because a leftover archive is removed with its directory.
    drop(std::fs::remove_file(&path));
    let unpacked = unpacked
        .unwrap_or_else(|error| Unpacked { failure: Some((path, error)), ..Unpacked::default() });
    if let Some((path, error)) = unpacked.failure {
        // Report the whole archive as unwritten, because the master does not store its entries
        // separately.
        let result = UnplacedResult {
            task,
            path,
            file: archive_file,
            cause: UnplacedCause::NotWritten,
            error: error.to_string(),
        };
        places.note(|notes| notes.unplaced.push(result));
    }
    TaskStreams {
        packed: unpacked.files,
        packed_entries: unpacked.entries,
        ..TaskStreams::default()
    }
}

/// Describes how to write `output` under `name`, with its permissions and modification time.
fn result_file(
    task: TaskId,
    output: &ReturnedFile,
    modes: OutputModes,
    name: RelPath,
    places: &ResultPlaces,
) -> ResultFile {
    ResultFile {
        target: DownloadTarget { name, file: output.file, executable: output.executable },
        task,
        attributes: output.attributes,
        modes,
        direct_path: output.direct_number.and_then(|number| places.direct_path(number.get())),
    }
}

/// Records the worker's resource limits (`ulimit`) that were lower than the user's.
fn note_lower_limits(places: &ResultPlaces, run_result: &RunResult) {
    for limit in &run_result.lower_limits {
        places.note(|notes| {
            let limit = WorkerUlimit {
                worker: run_result.worker.clone(),
                limit: limit.kind.to_string(),
                value: limit.value,
            };
            notes.lower_limits.insert(limit);
        });
    }
}

/// Records the sockets, pipes and devices among a task's outputs, which are not downloaded.
fn note_special_files(places: &ResultPlaces, run_result: &RunResult) {
    for special in run_result.dropped_names(DropReason::Special) {
        places.note(|notes| {
            if notes.left_out.len() < NAMES_NOTED_MAX {
                let name = os_text::display(special.as_str());
                notes.left_out.push(name.into_owned());
            }
        });
    }
}

/// Maximum number of skipped file names recorded for the user.
const NAMES_NOTED_MAX: usize = 20;
