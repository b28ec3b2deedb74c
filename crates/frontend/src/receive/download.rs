//! Downloads the outputs of tasks and their long standard streams.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_proto::outcome::{
    CapturedStream, DropReason, Outcome, OutcomeKind, ReturnedFile, RunResult,
};
use muster_proto::task::FileRef;
use muster_proto::{RelPath, TaskId, os_text};
use muster_store::Durability;
use muster_transfer::store_handle::blocking;

use crate::connect::client::write_files::path_of;
use crate::receive::destinations::Destinations;
use crate::receive::result_places::{ResultPlaces, UnplacedResult};
use crate::receive::unpack_results::{Unpacked, UnpackedFile, unpack_results};
use crate::{Client, ClientError, DownloadTarget, ResultFile, StreamContents};

/// The standard streams of a task.
#[derive(Debug, Default)]
pub struct TaskStreams {
    pub stdout: StreamContents,
    pub stderr: StreamContents,
    /// The outputs that came in an archive.
    pub packed: Vec<UnpackedFile>,
    /// All entries of that archive, links and directories included.
    pub packed_entries: Vec<RelPath>,
}

/// Downloads the outputs of `outcomes` to their `destinations`, as `places` allows, and long
/// streams to `streams_dir`.
///
/// An output that cannot be written is recorded in `places` and does not block other outputs. The
/// same applies to a file that the master has lost and, for a library client, to any file that does
/// not arrive.
///
/// # Errors
/// Fails if the master cannot be reached or refuses, or a file for a command does not arrive.
pub async fn download(
    client: &Client,
    streams_dir: &Path,
    places: &Arc<ResultPlaces>,
    outcomes: &[Outcome],
    destinations: impl Fn(TaskId) -> Destinations,
) -> Result<Vec<TaskStreams>, ClientError> {
    let mut results: BTreeMap<PathBuf, Vec<ResultFile>> = BTreeMap::new();
    let mut temporary = Vec::new();
    for (task, ran) in outcomes.iter().filter_map(run_of) {
        note_lower_limits(places, ran);
        note_special_files(places, ran);
        temporary.extend(temporary_files(task, ran).into_iter().flatten());
        let wanted = LazyCell::new(|| destinations(task));
        for output in single_files(ran) {
            if let Some((dir, name)) = wanted.locate(&output.name, output.location) {
                results
                    .entry(dir)
                    .or_default()
                    .push(result_file(task, output, name, places));
            }
        }
    }
    let temporary_places = Arc::new(ResultPlaces::default());
    if !temporary.is_empty() {
        client
            .get_results(
                streams_dir,
                &temporary_places,
                &temporary,
                Durability::Unsynced,
            )
            .await?;
    }
    let failed = temporary_places.take_unplaced();
    if let Some(result) = failed
        .iter()
        .find(|result| places.is_for_command() && !result.is_lost)
    {
        return Err(ClientError::File {
            path: result.path.clone(),
            source: Arc::new(std::io::Error::other(result.error.clone())),
        });
    }
    for (dir, files) in &results {
        client
            .get_results(dir, places, files, client.durability())
            .await?;
    }
    let arrived = |file: Option<ResultFile>| {
        let path = streams_dir.join(path_of(&file.as_ref()?.target.name));
        file.filter(|_| failed.iter().all(|result| result.path != path))
            .map(|file| (file, path))
    };
    let mut all = Vec::with_capacity(outcomes.len());
    for outcome in outcomes {
        let mut streams = TaskStreams::default();
        if let Some((task, ran)) = run_of(outcome) {
            let [stdout, stderr, pack] = temporary_files(task, ran).map(arrived);
            if let Some((pack, path)) = pack {
                streams = unpack(pack, path, places, destinations(task), client.durability()).await;
            }
            streams.stdout = stream_contents(&ran.stdout, stdout.map(|(_, path)| path));
            streams.stderr = stream_contents(&ran.stderr, stderr.map(|(_, path)| path));
        }
        all.push(streams);
    }
    places.note(|notes| notes.unplaced.extend(failed));
    Ok(all)
}

/// Iterates over the outputs that a task has written and that are in no archive.
pub(crate) fn single_files(ran: &RunResult) -> impl Iterator<Item = &ReturnedFile> {
    ran.outputs.iter().filter(|output| output.is_written_file())
}

fn run_of(outcome: &Outcome) -> Option<(TaskId, &RunResult)> {
    match &outcome.kind {
        OutcomeKind::Ran { ran, .. } => Some((outcome.task, ran)),
        OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => None,
    }
}

/// Returns the files of a task's standard output, its standard error and its archive of outputs.
fn temporary_files(task: TaskId, ran: &RunResult) -> [Option<ResultFile>; 3] {
    let of_stream = |stream: &CapturedStream| {
        stream.file.map(|digest| FileRef {
            digest,
            bytes: stream.bytes,
        })
    };
    let pack = ran
        .outputs
        .iter()
        .find(|output| output.is_archive() && output.is_for_user());
    let files = [
        ("stdout", of_stream(&ran.stdout)),
        ("stderr", of_stream(&ran.stderr)),
        ("outputs.tar", pack.map(|pack| pack.file)),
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
            direct_path: None,
        })
    })
}

fn stream_contents(stream: &CapturedStream, file: Option<PathBuf>) -> StreamContents {
    file.map_or_else(
        || StreamContents::Memory(stream.tail.clone()),
        StreamContents::File,
    )
}

/// Unpacks the archive of a task's outputs, which is at `path`, and removes it.
async fn unpack(
    pack: ResultFile,
    path: PathBuf,
    places: &Arc<ResultPlaces>,
    destinations: Destinations,
    durability: Durability,
) -> TaskStreams {
    let (archive, shared, task) = (path.clone(), Arc::clone(places), pack.task);
    let unpacked =
        blocking(move || unpack_results(&archive, task, &shared, &destinations, durability)).await;
    // An archive that stays is removed with its directory.
    drop(std::fs::remove_file(&path));
    let unpacked = unpacked.unwrap_or_else(|error| Unpacked {
        failure: Some((path, error)),
        ..Unpacked::default()
    });
    if let Some((path, error)) = unpacked.failure {
        // The master does not store entries separately, so the whole archive must be kept.
        let result = UnplacedResult {
            task,
            path,
            file: pack,
            is_lost: false,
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

/// Returns the file that an output is written to as `name`, with its permissions and time.
fn result_file(
    task: TaskId,
    output: &ReturnedFile,
    name: RelPath,
    places: &ResultPlaces,
) -> ResultFile {
    ResultFile {
        target: DownloadTarget {
            name,
            file: output.file,
            executable: output.executable,
        },
        task,
        attributes: output.attributes,
        direct_path: output
            .direct_number
            .and_then(|number| places.direct_path(number.get())),
    }
}

/// Records which of a worker's limits are lower than the user's limits.
fn note_lower_limits(places: &ResultPlaces, ran: &RunResult) {
    for limit in &ran.lower_limits {
        places.note(|notes| {
            let limit = (ran.worker.clone(), limit.kind.to_string(), limit.value);
            notes.lower_limits.insert(limit);
        });
    }
}

/// Records the sockets, pipes and devices among a task's outputs, which are not downloaded.
fn note_special_files(places: &ResultPlaces, ran: &RunResult) {
    for special in ran.dropped_names(DropReason::Special) {
        places.note(|notes| {
            if notes.left_out.len() < NAMES_NOTED_MAX {
                let name = os_text::display(special.as_str());
                notes.left_out.push(name.into_owned());
            }
        });
    }
}

/// The most file names to record for the user.
const NAMES_NOTED_MAX: usize = 20;
