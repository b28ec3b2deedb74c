//! Downloads the outputs of tasks and their long standard streams.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_proto::diagnostic::CommandError;
use muster_proto::outcome::{CapturedStream, Outcome, OutcomeKind, ReturnedFile};
use muster_proto::task::{FileRef, OutputLocation};
use muster_proto::{RelPath, TaskId, os_text};
use muster_transfer::store_handle::blocking;
use muster_transport::clock::wall_ms;

use crate::connect::client::write_files::path_of;
use crate::receive::result_places::ResultPlaces;
use crate::receive::unpack_results::unpack_results;
use crate::records::dirs;
use crate::{Client, ClientError, DownloadTarget, ResultFile, StreamContents};

/// The standard streams of a task.
#[derive(Debug, Default)]
pub struct TaskStreams {
    /// Standard output.
    pub stdout: StreamContents,
    /// Standard error.
    pub stderr: StreamContents,
    /// The names of outputs that came in an archive.
    pub packed: Vec<String>,
    /// All entries of that archive, links and directories included.
    pub packed_entries: Vec<RelPath>,
}

/// Downloads the outputs of `outcomes` to the directories that `output_dir` returns, as `places` allows, and long streams to
/// `streams_dir`.
///
/// When it returns, all files are written or noted in `places`, and the outcomes can be marked as delivered.
///
/// # Errors
/// A stream cannot be written, or the master cannot be reached or refuses.
pub async fn download(
    client: &Client,
    streams_dir: &Path,
    places: &Arc<ResultPlaces>,
    outcomes: &[Outcome],
    output_dir: impl Fn(TaskId) -> PathBuf,
) -> Result<Vec<TaskStreams>, ClientError> {
    let mut streams_list = DownloadList::default();
    let mut results: BTreeMap<PathBuf, Vec<ResultFile>> = BTreeMap::new();
    let mut packs = Vec::new();
    let mut streams = Vec::with_capacity(outcomes.len());
    for (at, outcome) in outcomes.iter().enumerate() {
        let OutcomeKind::Ran { ran, .. } = &outcome.kind else {
            streams.push(TaskStreams::default());
            continue;
        };
        note_lower_limits(places, &ran.worker, &ran.outputs);
        note_special_files(places, &ran.outputs);
        let mut dir = None;
        for output in &ran.outputs {
            let mut dir = || dir.get_or_insert_with(|| output_dir(outcome.task)).clone();
            match output.location {
                OutputLocation::Master | OutputLocation::Attributed(_) => {
                    let file = result_file(outcome.task, output, output.name.clone());
                    results.entry(dir()).or_default().push(file);
                }
                OutputLocation::Packed => {
                    let pack = streams_list.add_pack(outcome.task, output.file, streams_dir);
                    packs.extend(pack.map(|pack| (at, outcome.task, pack, dir())));
                }
                OutputLocation::Site
                | OutputLocation::AttributedAtSite(_)
                | OutputLocation::Unnamed
                | OutputLocation::Special
                | OutputLocation::LowerLimit
                | OutputLocation::Unchanged(_)
                | OutputLocation::UnchangedPack => {}
            }
        }
        streams.push(TaskStreams {
            stdout: streams_list.add_stream(outcome.task, "stdout", &ran.stdout, streams_dir),
            stderr: streams_list.add_stream(outcome.task, "stderr", &ran.stderr, streams_dir),
            ..TaskStreams::default()
        });
    }
    streams_list.download(client).await?;
    for (dir, files) in &results {
        client.get_results(dir, places, files).await?;
    }
    for (at, task, pack, dir) in packs {
        let (places, path) = (Arc::clone(places), pack.clone());
        let unpack = move || {
            let mut entries = Vec::new();
            let locate = |name: &RelPath| {
                entries.push(name.clone());
                Some((dir.clone(), name.clone()))
            };
            unpack_results(&path, task, &places, locate).map(|unpacked| (unpacked, entries))
        };
        let (unpacked, entries) = blocking(unpack).await.map_err(|source| ClientError::File {
            path: pack.clone(),
            source: Arc::new(source),
        })?;
        // What stays is removed with the directory.
        drop(std::fs::remove_file(pack));
        let names = unpacked.iter().map(|file| file.name.as_str());
        streams[at].packed_entries = entries;
        streams[at].packed = names
            .map(|name| os_text::display(name).into_owned())
            .collect();
    }
    Ok(streams)
}

/// Results that could not be placed where they belong.
#[derive(Clone, Debug, Default)]
pub struct KeptResults {
    /// The directory in which they are kept instead.
    pub dir: PathBuf,
    /// Their number.
    pub count: u32,
    /// The first, where it should be, and why it is not.
    pub first: Option<(PathBuf, String)>,
    /// Results that could not be kept either.
    pub lost: Vec<(PathBuf, String)>,
}

/// Downloads the results that could not be placed to a directory in the user's state directory, each below its task's name.
///
/// # Errors
/// There is no state directory, or the master cannot be reached or refuses.
pub async fn keep_unplaced(
    client: &Client,
    places: &ResultPlaces,
) -> Result<KeptResults, CommandError> {
    let unplaced = places.notes().unplaced;
    let Some(first) = unplaced.first() else {
        return Ok(KeptResults::default());
    };
    let dir = dirs::state()?.join("results").join(wall_ms().to_string());
    let kept = Arc::new(ResultPlaces::default());
    for result in &unplaced {
        let dir = dir.join(result.task.to_string());
        let files = std::slice::from_ref(&result.file);
        client.get_results(&dir, &kept, files).await?;
    }
    let lost = kept.notes().unplaced.into_iter();
    let lost: Vec<_> = lost.map(|result| (result.path, result.error)).collect();
    Ok(KeptResults {
        dir,
        count: (unplaced.len() - lost.len()) as u32,
        first: Some((first.path.clone(), first.error.clone())),
        lost,
    })
}

/// Returns the file that an output is written to as `name`, with its permissions and time.
pub(crate) fn result_file(task: TaskId, output: &ReturnedFile, name: RelPath) -> ResultFile {
    let attributes = if let OutputLocation::Attributed(attributes) = output.location {
        Some(attributes)
    } else {
        None
    };
    ResultFile {
        target: DownloadTarget {
            name,
            file: output.file,
            executable: output.executable,
        },
        task,
        attributes,
    }
}

/// Notes the limits of a worker that are lower than those of the user.
fn note_lower_limits(places: &ResultPlaces, worker: &str, outputs: &[ReturnedFile]) {
    let lower = |output: &&ReturnedFile| output.location == OutputLocation::LowerLimit;
    for limit in outputs.iter().filter(lower) {
        places.note(|notes| {
            let limit = (worker.to_owned(), limit.name.to_string(), limit.file.bytes);
            notes.lower_limits.insert(limit);
        });
    }
}

/// Notes the sockets, pipes and devices among a task's outputs, which are not brought back.
fn note_special_files(places: &ResultPlaces, outputs: &[ReturnedFile]) {
    for special in outputs
        .iter()
        .filter(|it| it.location == OutputLocation::Special)
    {
        places.note(|notes| {
            if notes.left_out.len() < NAMES_NOTED_MAX {
                let name = os_text::display(special.name.as_str());
                notes.left_out.push(name.into_owned());
            }
        });
    }
}

/// Files to download, by target directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct DownloadList(BTreeMap<PathBuf, Vec<ResultFile>>);

impl DownloadList {
    /// Adds a file that goes below `dir`.
    pub(crate) fn add(&mut self, dir: &Path, file: ResultFile) {
        self.0.entry(dir.to_owned()).or_default().push(file);
    }

    /// Adds the file of a stream, if it has one, and returns the stream's contents. They can be read after the download.
    ///
    /// `name` tells the streams of one task apart.
    pub(crate) fn add_stream(
        &mut self,
        task: TaskId,
        name: &str,
        stream: &CapturedStream,
        dir: &Path,
    ) -> StreamContents {
        let bytes = stream.bytes;
        let file = stream.file.map(|digest| FileRef { digest, bytes });
        let path = file.and_then(|file| self.add_file(dir, &format!("{task}.{name}"), file));
        path.map_or_else(
            || StreamContents::Memory(stream.tail.clone()),
            StreamContents::File,
        )
    }

    /// Adds the archive of a task's outputs, and returns its path.
    pub(crate) fn add_pack(&mut self, task: TaskId, pack: FileRef, dir: &Path) -> Option<PathBuf> {
        self.add_file(dir, &format!("{task}.outputs"), pack)
    }

    fn add_file(&mut self, dir: &Path, name: &str, file: FileRef) -> Option<PathBuf> {
        let name = RelPath::new(name).ok()?;
        let path = dir.join(path_of(&name));
        let target = DownloadTarget {
            name,
            file,
            executable: false,
        };
        self.add(dir, ResultFile::plain(&target));
        Some(path)
    }

    /// Adds all files of another list.
    pub(crate) fn extend(&mut self, other: &DownloadList) {
        for (dir, targets) in &other.0 {
            let all = self.0.entry(dir.clone()).or_default();
            all.extend(targets.iter().cloned());
        }
    }

    /// Downloads all files.
    pub(crate) async fn download(&self, client: &Client) -> Result<(), ClientError> {
        for (dir, targets) in &self.0 {
            client.replace_files(dir, targets).await?;
        }
        Ok(())
    }
}

/// Names of files that are noted for the user.
const NAMES_NOTED_MAX: usize = 20;
