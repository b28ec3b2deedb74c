//! Downloads the outputs of a queue's tasks to the paths that the program chose.

use std::collections::HashMap;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use muster_executor::glob::{PathPattern, SEARCH_STEPS_MAX, SearchError};
use muster_proto::os_text;
use muster_proto::outcome::{Outcome, OutcomeKind, ReturnedFile, RunResult};
use muster_proto::task::OutputLocation;
use muster_proto::{RelPath, TaskId};
use muster_transfer::store_handle::blocking;

use super::outcome::{DownloadedFiles, EndedTask, OutputDestination, ReturnedOutput, TaskRecord};
use crate::describe::sandbox_path::{is_pattern, local_path};
use crate::receive::download::{DownloadList, result_file};
use crate::receive::unpack_results::unpack_results;
use crate::{Client, ClientError, ResultFile, StreamContents};

/// Downloads the files of outcomes.
#[derive(Debug)]
pub(super) struct Downloader {
    /// The directory for long standard streams.
    streams_dir: PathBuf,
    /// The task whose output was last written to each path: its number, and the time of that.
    written: Mutex<HashMap<PathBuf, (u64, u64)>>,
}

/// An outcome and what the queue knows of its task.
pub(super) struct OutcomeToDownload {
    pub(super) record: TaskRecord,
    pub(super) destinations: Vec<OutputDestination>,
    pub(super) outcome: Outcome,
}

impl Downloader {
    pub(super) fn new(streams_dir: PathBuf) -> Downloader {
        Downloader {
            streams_dir,
            written: Mutex::default(),
        }
    }

    /// Downloads the files of outcomes. If a task's files cannot be written here, its ended task has the error.
    ///
    /// # Errors
    /// The master cannot be reached or refuses.
    pub(super) async fn download(
        &self,
        client: &Client,
        outcomes: Vec<OutcomeToDownload>,
    ) -> Result<Vec<EndedTask>, ClientError> {
        let mut all = DownloadList::default();
        let mut plans = Vec::with_capacity(outcomes.len());
        for task in &outcomes {
            let (list, files) = match &task.outcome.kind {
                OutcomeKind::Ran { ran, .. } => self.plan(&task.outcome, ran, &task.destinations),
                OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => Default::default(),
            };
            all.extend(&list);
            plans.push((list, files));
        }
        // If the files of all tasks fail together, each task is tried alone to find those with an error.
        let has_failed = all.download(client).await.is_err();
        let mut ended = Vec::with_capacity(outcomes.len());
        for (task, (list, mut files)) in outcomes.into_iter().zip(plans) {
            if has_failed && let Err(error) = list.download(client).await {
                match error {
                    ClientError::File { .. }
                    | ClientError::ContentMissing { .. }
                    | ClientError::Transfer(_) => files.error = Some(error.to_string()),
                    ClientError::Unreachable { .. }
                    | ClientError::Refused { .. }
                    | ClientError::NotValidToday { .. }
                    | ClientError::OtherProject { .. }
                    | ClientError::Version { .. }
                    | ClientError::NotAllowed(_)
                    | ClientError::TasksLost { .. }
                    | ClientError::ResultTaken { .. }
                    | ClientError::SubmitRefused(_)
                    | ClientError::TooLarge { .. }
                    | ClientError::EarlierRelease { .. }
                    | ClientError::InputChanged { .. } => return Err(error),
                }
            }
            if let Some(pack) = files.pack.take() {
                unpack(&pack, task.outcome.task, &task.destinations, &mut files);
            }
            // The program may read the streams after the queue and its directory are gone.
            for stream in [&mut files.stdout, &mut files.stderr] {
                if matches!(stream, StreamContents::File(_)) {
                    let downloaded = std::mem::take(stream);
                    match blocking(move || Ok(downloaded.into_spooled())).await {
                        Ok(spooled) => *stream = spooled,
                        Err(error) => files.error = Some(error.to_string()),
                    }
                }
            }
            let mut task = EndedTask::with_outcome(task.record, &task.outcome, files);
            let replaced = self.note_written(&task);
            let warnings = [task.warning.take(), client.take_restore_warning(), replaced];
            task.warning = warnings
                .into_iter()
                .flatten()
                .reduce(|all, next| all + "; " + &next);
            ended.push(task);
        }
        Ok(ended)
    }

    /// Notes the outputs of a task. Returns a warning if one has replaced that of a task which was
    /// open at the same time.
    fn note_written(&self, task: &EndedTask) -> Option<String> {
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        if written.len() > WRITTEN_MAX {
            written.clear();
        }
        let (record, mut warning) = (&task.record, None);
        for path in task
            .downloaded
            .outputs
            .iter()
            .filter_map(|it| it.path.as_ref())
        {
            let other = written.insert(path.clone(), (record.number, record.finished_ms));
            if let Some((other, _)) =
                other.filter(|it| it.0 != record.number && it.1 > record.submitted_ms)
            {
                warning.get_or_insert_with(|| {
                    format!(
                        "its output {} has replaced that of task {other}; give each task its own output directory",
                        path.display()
                    )
                });
            }
        }
        warning
    }

    /// Returns the files to download for one outcome, and their description after the download.
    fn plan(
        &self,
        outcome: &Outcome,
        ran: &RunResult,
        destinations: &[OutputDestination],
    ) -> (DownloadList, DownloadedFiles) {
        let mut list = DownloadList::default();
        let mut files = DownloadedFiles::default();
        let names = destinations.iter().map(|wanted| &wanted.name);
        files.unmatched = names.filter(|name| is_pattern(name)).cloned().collect();
        if destinations.iter().any(|wanted| wanted.path.is_none()) {
            files.site_layout = site_layout(ran);
        }
        let mut is_returned = vec![false; destinations.len()];
        for output in ran
            .outputs
            .iter()
            .filter(|output| output.location.is_kept() && !output.location.is_unchanged())
        {
            if output.location == OutputLocation::Packed {
                files.pack = list.add_pack(outcome.task, output.file, &self.streams_dir);
                continue;
            }
            let name = output.name.as_str();
            files.note_returned(name);
            // A name may be declared twice: to stay at its site, and to come here after a failure.
            let covering = (0..destinations.len()).filter(|at| destinations[*at].covers(name));
            let declared = first_preferred(covering, |at| {
                destinations[*at].path.is_none() == output.location.is_at_site()
            });
            if let Some(index) = declared {
                is_returned[index] = true;
            }
            let path = declared.and_then(|index| destinations[index].path_of(name));
            match path.as_deref().map(|path| download_target(path, output)) {
                Some(Some((dir, target))) => list.add(dir, target),
                Some(None) => files.error = Some(format!("{name} cannot be a file's name")),
                None => {}
            }
            if output.location.is_at_site() {
                let reference = output.file.reference();
                files.site_outputs.push((name.to_owned(), reference));
            }
            files.outputs.push(ReturnedOutput {
                name: name.to_owned(),
                path,
                bytes: output.file.bytes,
            });
        }
        let special = ran
            .outputs
            .iter()
            .filter(|it| it.location == OutputLocation::Special);
        files.left_out = special.map(|it| it.name.to_string()).collect();
        if files.pack.is_none() {
            let missing = destinations.iter().zip(is_returned);
            let missing = missing.filter(|(wanted, is_returned)| wanted.required && !is_returned);
            files.missing = missing.map(|(wanted, _)| wanted.name.clone()).collect();
        }
        let dir = &self.streams_dir;
        files.stdout = list.add_stream(outcome.task, "stdout", &ran.stdout, dir);
        files.stderr = list.add_stream(outcome.task, "stderr", &ran.stderr, dir);
        (list, files)
    }
}

/// Returns the first of `indices` that is preferred, or else the first.
fn first_preferred(
    mut indices: impl Iterator<Item = usize>,
    is_preferred: impl Fn(&usize) -> bool,
) -> Option<usize> {
    let first = indices.next()?;
    Some(
        [first]
            .into_iter()
            .chain(indices)
            .find(is_preferred)
            .unwrap_or(first),
    )
}

/// Unpacks the archive of a task's outputs to the paths that the program chose.
fn unpack(
    pack: &Path,
    task: TaskId,
    destinations: &[OutputDestination],
    files: &mut DownloadedFiles,
) {
    let locate = |name: &RelPath| {
        files.note_returned(name.as_str());
        let covers = |wanted: &&OutputDestination| wanted.covers(name.as_str());
        let path = destinations.iter().find(covers)?.path_of(name.as_str())?;
        let last = RelPath::of_bytes(path.file_name()?.as_encoded_bytes()).ok()?;
        Some((path.parent()?.to_owned(), last))
    };
    match unpack_results(pack, task, &Arc::default(), locate) {
        Ok(unpacked) => {
            let outputs = unpacked.into_iter().map(|file| ReturnedOutput {
                name: file.name.as_str().to_owned(),
                path: Some(file.path),
                bytes: file.bytes,
            });
            files.outputs.extend(outputs);
        }
        Err(error) => files.error = Some(error.to_string()),
    }
    // What stays is removed with the directory.
    drop(std::fs::remove_file(pack));
}

impl DownloadedFiles {
    fn note_returned(&mut self, name: &str) {
        self.unmatched
            .retain(|pattern| !PathPattern::new(pattern).covers(name));
    }
}

impl OutputDestination {
    /// Finds the matches of this pattern in the directory `dir` of this host. Returns their paths
    /// and their destinations.
    ///
    /// # Errors
    /// The directory cannot be searched completely.
    pub fn find_matches(&self, dir: &Path) -> io::Result<Vec<(PathBuf, PathBuf)>> {
        let pattern = PathPattern::new(&self.name);
        let (mut matches, mut steps_left) = (Vec::new(), SEARCH_STEPS_MAX);
        let searched = pattern.search_directory(dir, &mut steps_left, |path| {
            let name = format!("{}/{}", pattern.base(), os_text::encode(&path));
            let name = name.trim_start_matches('/');
            matches.extend(
                self.path_of(name)
                    .map(|path| (dir.join(local_path(name)), path)),
            );
            ControlFlow::Continue(())
        });
        match searched {
            Ok(()) => Ok(matches),
            Err(SearchError::Io(error)) => Err(error),
            Err(SearchError::TooLarge) => {
                Err(io::Error::other("the directory is too large to search"))
            }
        }
    }

    /// Returns whether the returned file `name` belongs to this output.
    fn covers(&self, name: &str) -> bool {
        self.strip_name(name).is_some()
            || (is_pattern(&self.name) && PathPattern::new(&self.name).covers(name))
    }

    /// Returns the path of the returned file `name`: the given path for a file, and below it for a
    /// directory. The path of a pattern stands for the directory before the first wildcard, unless
    /// it ends with the pattern itself.
    fn path_of(&self, name: &str) -> Option<PathBuf> {
        let path = self.path.as_deref()?;
        let below = |dir: &str| {
            Some(
                local_path(name)
                    .strip_prefix(local_path(dir))
                    .ok()?
                    .to_owned(),
            )
        };
        if is_pattern(&self.name) {
            let base = PathPattern::new(&self.name).base();
            let wildcards = local_path(self.name.get(base.len()..)?.trim_start_matches('/'));
            if path.ends_with(&wildcards) {
                let top = path.ancestors().nth(wildcards.components().count())?;
                return Some(top.join(below(&base)?));
            }
            // A directory such as `run[1]` may have matched by its own text.
            let (dir, last) = split_path(&self.name);
            if is_pattern(last) || self.strip_name(name).is_none() {
                return Some(path.join(below(dir).or_else(|| below(&base))?));
            }
        }
        match self.strip_name(name) {
            Some("") | None => Some(path.to_owned()),
            Some(rest) => Some(path.join(local_path(rest))),
        }
    }

    /// Returns the part of `name` below this output; empty if it is the output itself.
    fn strip_name<'a>(&self, name: &'a str) -> Option<&'a str> {
        let rest = name.strip_prefix(&self.name)?;
        if rest.is_empty() {
            return Some(rest);
        }
        rest.strip_prefix('/')
    }
}

/// Splits a name into its directory, which may be empty, and its last component.
fn split_path(name: &str) -> (&str, &str) {
    name.rsplit_once('/').unwrap_or(("", name))
}

/// Returns the directory of a download and its target there; `None` if the path has no valid file name.
fn download_target<'a>(path: &'a Path, file: &ReturnedFile) -> Option<(&'a Path, ResultFile)> {
    let name = RelPath::of_bytes(path.file_name()?.as_encoded_bytes()).ok()?;
    // As the result of no particular task, it replaces any other.
    Some((path.parent()?, result_file(TaskId(0), file, name)))
}

/// Paths whose last task is known.
const WRITTEN_MAX: usize = 100_000;

/// See [`DownloadedFiles::site_layout`].
fn site_layout(ran: &RunResult) -> Vec<String> {
    let programs = ran
        .outputs
        .iter()
        .filter(|it| it.location.is_at_site() && it.executable);
    let packs = ran.outputs.iter().filter(|it| it.location.is_pack());
    programs
        .map(|it| it.name.to_string())
        .chain(packs.map(|it| it.file.reference()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_keep_their_paths_from_the_first_wildcard_on() {
        for (declared, path, returned, wanted) in [
            ("out/*/stats", "/to", "out/a/stats", "/to/a/stats"),
            (
                "out/*/stats",
                "/to/out/*/stats",
                "out/a/stats",
                "/to/out/a/stats",
            ),
            ("**/*.txt", "/to/**/*.txt", "a.txt", "/to/a.txt"),
            ("d/*.txt", "/to", "d/a.txt", "/to/a.txt"),
            ("run[1]/*.txt", "/to", "run[1]/a.txt", "/to/a.txt"),
            ("run[1]/x", "/to/y", "run[1]/x", "/to/y"),
        ] {
            let destination = OutputDestination {
                name: declared.to_owned(),
                path: Some(path.into()),
                required: false,
            };
            assert!(destination.covers(returned) && !destination.covers("d/other"));
            assert_eq!(destination.path_of(returned), Some(wanted.into()));
        }
    }
}
