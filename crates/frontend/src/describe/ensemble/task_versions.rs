//! The version of each task: a digest of the files of this host that it reads.
//!
//! Those are the files that go along, and those that its command names where they are: in place, or
//! by an absolute path. One of the latter that changes during the run is taken for an output.
//!
//! A small file counts by its contents. A large one counts by its length and time, because a task
//! in place would otherwise be the only reason to read it here.

use crate::records::earlier_runs::EarlierRuns;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;

use muster_proto::sort::IndexSort as _;
use muster_proto::task::OutputLocation;

use super::task_identities::short_digest;
use super::{Ensemble, PlannedInput};
use crate::describe::arguments::{CommandWord, PlaceholderText, Row};
use crate::describe::command_files::{
    CommandFiles, Declarations, LocalEntries, NamedFile, SentFiles,
};
use crate::describe::directory_entries::entries_below;
use crate::describe::sandbox_path::{is_pattern, local_path};
use crate::receive::notes::Syntax;
use crate::receive::result_places::FileTime;
use crate::records::run_record::TaskEntry;

/// Computes the versions of an ensemble's tasks. It looks at each file once.
#[derive(Debug)]
pub struct TaskVersions {
    /// Finds the files that a command in place names.
    files: CommandFiles,
    shared: Option<SharedFiles>,
    /// The states of other files, as far as they are cached.
    known: HashMap<String, FileState>,
}

/// The files of all tasks.
#[derive(Debug)]
struct SharedFiles {
    /// The one that has changed last comes first.
    files: Vec<UsedFile>,
    /// The digest of each, by its name, and the sum of these.
    digests: HashMap<String, u64>,
    sum: u64,
}

#[derive(Clone, Debug)]
struct UsedFile {
    name: String,
    goes_along: bool,
    state: FileState,
}

#[derive(Clone, Copy, Debug, Default)]
struct FileState {
    digest: u64,
    changed: FileTime,
}

/// The path of each file by its name, and whether it goes along.
type Sources = BTreeMap<String, (String, bool)>;

impl Default for TaskVersions {
    fn default() -> TaskVersions {
        TaskVersions {
            files: CommandFiles::new(LocalEntries::of_current_dir(), Syntax::CommandLine),
            shared: None,
            known: HashMap::new(),
        }
    }
}

impl TaskVersions {
    /// Returns whether the task at `at` has the version with which it has ended as `entry`.
    pub fn is_current(
        &mut self,
        ensemble: &Ensemble,
        at: u64,
        entry: &TaskEntry,
        earlier: &EarlierRuns,
    ) -> bool {
        let own = self.own(ensemble, &row_at(ensemble, at));
        if let Some(since) = entry.inputs_at {
            let recent = self
                .shared(ensemble)
                .files
                .iter()
                .take_while(|it| it.state.changed > since);
            let passed = recent
                .chain(&own)
                .filter(|it| earlier.was_passed(entry, &it.name, it.state.changed));
            let mut entry = entry.clone();
            entry
                .delivered
                .extend(passed.map(|it| (it.name.clone(), 0)));
            // What has changed after the last delivery of its run was not written by the run.
            let recent = self
                .shared(ensemble)
                .files
                .iter()
                .take_while(|it| it.state.changed > since);
            let is_edited = recent.chain(&own).any(|it| {
                !it.goes_along
                    && earlier.has_ended_before(&entry, it.state.changed)
                    && !ensemble.writes(at, &it.name)
            });
            self.complete(ensemble, at, &mut entry, since);
            return !is_edited && entry.version.is_some();
        }
        entry.version == Some(self.shared(ensemble).version(&own, entry))
    }

    /// Adds its version to the `entry` of the task at `at`, whose run began at `since`.
    pub fn complete(
        &mut self,
        ensemble: &Ensemble,
        at: u64,
        entry: &mut TaskEntry,
        since: FileTime,
    ) {
        let row = row_at(ensemble, at);
        let own = self.own(ensemble, &row);
        let is_recent = |file: &&UsedFile| file.state.changed > since;
        let written = own.iter().filter(is_recent).filter(|file| !file.goes_along);
        let mut written =
            BTreeMap::from_iter(written.map(|file| (file.name.clone(), file.state.digest)));
        for name in ensemble
            .in_place()
            .iter()
            .flat_map(|_| ensemble.output_names(&row))
        {
            if let Ok(found) = local_path(&name).metadata() {
                let digest =
                    |name: &String| found.is_file().then(|| file_state(name, &found).digest);
                written
                    .entry(name)
                    .or_insert_with_key(|name| digest(name).unwrap_or_default());
            }
        }
        if ensemble.sources.is_empty() {
            // A single task shares no log with others.
            let recent = self.shared(ensemble).files.iter().take_while(is_recent);
            let staying =
                recent.filter(|it| ensemble.in_place().is_some() && ensemble.overwrites(&it.name));
            written.extend(staying.map(|it| (it.name.clone(), it.state.digest)));
        }
        entry.delivered.extend(written);
        let is_input =
            |file: &&UsedFile| !entry.delivered.iter().any(|(path, _)| *path == file.name);
        let shared = self.shared(ensemble);
        let recent = shared.files.iter().take_while(is_recent).filter(is_input);
        // A file that tasks share and change is a log, unless it is their program.
        let (edited, logs): (Vec<&UsedFile>, Vec<_>) =
            recent.partition(|it| it.goes_along || ensemble.executes(&it.name));
        let is_steady =
            edited.is_empty() && !own.iter().filter(is_recent).any(|file| is_input(&file));
        entry.logs = logs.into_iter().map(|file| file.name.clone()).collect();
        entry.version = is_steady.then(|| shared.version(&own, entry));
    }

    /// Returns whether a file of all tasks, or an argument of the first ones, has changed after `since`.
    pub fn has_changed(&mut self, ensemble: &Ensemble, since: FileTime) -> bool {
        let rows = (0..super::CHECKED_ROWS_MAX).map_while(|at| ensemble.sources.row(at));
        let mut arguments = rows
            .flat_map(|row| row.values)
            .flat_map(|it| local_path(&it).metadata());
        self.shared(ensemble)
            .files
            .first()
            .is_some_and(|it| it.state.changed > since)
            || arguments.any(|it| it.is_file() && (it.ctime(), it.ctime_nsec()) > since)
    }

    /// Returns the paths that all tasks or the first ones read. It opens none of them.
    pub(crate) fn input_paths(&self, ensemble: &Ensemble) -> BTreeSet<String> {
        let rows = (0..super::CHECKED_ROWS_MAX).map_while(|at| ensemble.sources.row(at));
        let own = rows.flat_map(|row| self.own_sources(ensemble, &row));
        own.chain(shared_sources(&self.files, ensemble))
            .map(|(_, (path, _))| path)
            .collect()
    }

    fn own_sources(&self, ensemble: &Ensemble, row: &Row) -> Sources {
        let pattern = &ensemble.command_pattern;
        let mut sources = match ensemble.in_place() {
            None => sent(ensemble.own_plan(row)),
            Some(_) => {
                let named = find_named(ensemble, |declared| {
                    self.files.own(pattern, row, row, declared)
                });
                staying(named.chain(row.values.iter().cloned()))
            }
        };
        let words = pattern.own_words(row).into_iter();
        sources.extend(absolute(words.filter(|it| !row.values.contains(&it.text))));
        sources
    }

    fn own(&mut self, ensemble: &Ensemble, row: &Row) -> Vec<UsedFile> {
        let sources = self.own_sources(ensemble, row);
        if self.known.len() >= KNOWN_MAX {
            self.known.clear();
        }
        let to_file = |(name, (path, goes_along))| {
            let state = *self
                .known
                .entry(path)
                .or_insert_with_key(|path| read_state(ensemble, path));
            UsedFile {
                name,
                goes_along,
                state,
            }
        };
        sources.into_iter().map(to_file).collect()
    }

    fn shared(&mut self, ensemble: &Ensemble) -> &SharedFiles {
        self.shared.get_or_insert_with(|| {
            let sources = shared_sources(&self.files, ensemble);
            let to_file = |(name, (path, goes_along)): (String, (String, bool))| {
                let state = read_state(ensemble, &path);
                UsedFile {
                    name,
                    goes_along,
                    state,
                }
            };
            let mut files = Vec::from_iter(sources.into_iter().map(to_file));
            files.extend(
                ensemble
                    .exported_values()
                    .into_iter()
                    .map(|(name, value)| UsedFile {
                        name,
                        goes_along: true,
                        state: FileState {
                            digest: short_digest(&value.as_encoded_bytes()),
                            ..FileState::default()
                        },
                    }),
            );
            files.index_sort_by_key(|file| Reverse(file.state.changed));
            SharedFiles {
                digests: files
                    .iter()
                    .map(|file| (file.name.clone(), file.digest()))
                    .collect(),
                sum: files
                    .iter()
                    .map(UsedFile::digest)
                    .fold(0, u64::wrapping_add),
                files,
            }
        })
    }
}

impl Ensemble {
    /// Returns whether a path is among the declared outputs.
    pub(crate) fn may_return(&self, path: &str) -> bool {
        self.declared_outputs().covers(path)
    }

    /// Returns whether an output that the task at `at` must have returned is not in its place.
    pub fn lacks_output(&self, at: u64, output_dir: &PlaceholderText) -> bool {
        self.results_of(at, OutputLocation::Master)
            .into_iter()
            .any(|name| {
                let directory = self
                    .in_place()
                    .map_or_else(|| self.fill(output_dir, at), |_| ".".to_owned());
                !is_pattern(&name) && !local_path(&directory).join(local_path(&name)).exists()
            })
    }
}

impl SharedFiles {
    /// Returns the version of a task, without the files that it has written by its `entry`. It is a
    /// sum, so that its cost does not grow with the shared files.
    fn version(&self, own: &[UsedFile], entry: &TaskEntry) -> u64 {
        let written = BTreeSet::from_iter(
            entry
                .delivered
                .iter()
                .map(|(path, _)| path)
                .chain(&entry.logs),
        );
        let shared = written.iter().filter_map(|name| self.digests.get(*name));
        let shared = shared.fold(self.sum, |sum, digest| sum.wrapping_sub(*digest));
        let own = own.iter().filter(|file| !written.contains(&file.name));
        own.map(UsedFile::digest).fold(shared, u64::wrapping_add)
    }
}

impl UsedFile {
    fn digest(&self) -> u64 {
        short_digest(&(&self.name, self.state.digest))
    }
}

fn shared_sources(files: &CommandFiles, ensemble: &Ensemble) -> Sources {
    let pattern = &ensemble.command_pattern;
    let mut sources = match ensemble.in_place() {
        None => sent(ensemble.shared_plan()),
        // Only those directories are found that are small enough to go along.
        Some(_) => find_named(ensemble, |declared| files.shared(pattern, declared))
            .map(|path| (path.clone(), (path, false)))
            .collect(),
    };
    sources.extend(absolute(pattern.shared_words().into_iter()));
    sources
}

fn row_at(ensemble: &Ensemble, at: u64) -> Row {
    ensemble.sources.row(at).unwrap_or_else(Row::empty)
}

fn find_named(
    ensemble: &Ensemble,
    find: impl FnOnce(&Declarations<'_>) -> Vec<NamedFile>,
) -> std::vec::IntoIter<String> {
    let declared = Declarations {
        outputs: &|| ensemble.declared_outputs(),
        inputs: &SentFiles::default,
    };
    Vec::from_iter(find(&declared).into_iter().map(|file| file.path)).into_iter()
}

fn sent(inputs: Vec<PlannedInput>) -> Sources {
    inputs
        .into_iter()
        .map(|it| (it.name, (it.source, true)))
        .collect()
}

fn staying(paths: impl Iterator<Item = String>) -> Sources {
    let files = paths.filter(|path| local_path(path).is_file());
    files.map(|path| (path.clone(), (path, false))).collect()
}

/// Returns the files that words name by absolute paths, also behind `=`.
fn absolute(words: impl Iterator<Item = CommandWord>) -> Sources {
    let path_of = |word: CommandWord| match word.text.split_once("=/") {
        Some((_, path)) => format!("/{path}"),
        None => word.text,
    };
    // The contents of these differ from one moment to the next.
    let is_of_kernel = |path: &str| {
        ["/proc/", "/sys/", "/dev/std", "/dev/fd/"]
            .iter()
            .any(|it| path.starts_with(it))
    };
    staying(
        words
            .map(path_of)
            .filter(|path| path.starts_with('/') && !is_of_kernel(path)),
    )
}

fn combine(states: &[(String, FileState)]) -> FileState {
    FileState {
        digest: short_digest(&BTreeSet::from_iter(
            states.iter().map(|(name, state)| (name, state.digest)),
        )),
        changed: states
            .iter()
            .map(|(_, it)| it.changed)
            .max()
            .unwrap_or_default(),
    }
}

/// Returns the state of a file, or of the files in a directory except outputs. What is not here
/// counts by its digest at a site, or else by its text.
fn read_state(ensemble: &Ensemble, source: &str) -> FileState {
    match fs::metadata(local_path(source)) {
        Ok(found) if found.is_dir() => {}
        Ok(found) => return file_state(source, &found),
        Err(_) => {
            return FileState {
                digest: (ensemble.site_digests().get(source))
                    .map_or_else(|| short_digest(&source), |it| short_digest(&it.0)),
                ..FileState::default()
            };
        }
    }
    let directory = source.trim_end_matches('/');
    let entries = entries_below(directory, |path| !ensemble.declared_outputs().covers(path));
    let files = entries.into_iter().filter(|(_, found)| !found.is_dir());
    // A link counts by the file that it leads to.
    let states = files.filter_map(|(path, _)| {
        let state = file_state(&path, &local_path(&path).metadata().ok()?);
        Some((path[directory.len()..].to_owned(), state))
    });
    combine(&Vec::from_iter(states))
}

fn file_state(path: &str, found: &Metadata) -> FileState {
    let is_small = found.is_file() && found.len() <= CONTENTS_BYTES_MAX;
    let contents = is_small.then(|| fs::read(local_path(path)).ok()).flatten();
    FileState {
        digest: match contents {
            Some(bytes) => short_digest(blake3::hash(&bytes).as_bytes()),
            None => short_digest(&(found.len(), found.mtime(), found.mtime_nsec())),
        },
        changed: (found.ctime(), found.ctime_nsec()),
    }
}

/// The length up to which a file counts by its contents.
const CONTENTS_BYTES_MAX: u64 = 1 << 20;
/// States that are cached.
const KNOWN_MAX: usize = 100_000;
