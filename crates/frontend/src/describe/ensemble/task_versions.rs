//! The version of each task: a digest of the files of this host that it reads.
//!
//! A small file counts by its contents. A large one counts by its length and time, because a task
//! in place would otherwise be the only reason to read it here.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;

use muster_proto::os_text;

use super::Ensemble;
use super::task_identities::short_digest;
use crate::describe::arguments::Row;
use crate::describe::command_files::{CommandFiles, Declarations, LocalEntries, SentFiles};
use crate::describe::sandbox_path::{is_pattern, local_path};
use crate::receive::notes::Syntax;
use crate::receive::result_places::FileTime;
use crate::records::run_record::TaskEntry;

/// Computes the versions of an ensemble's tasks.
#[derive(Debug)]
pub struct TaskVersions {
    /// Finds the files that a command in place names.
    files: CommandFiles,
    /// The states of the inputs of all tasks, as they were first seen.
    shared: Option<Vec<(String, FileState)>>,
    /// The states of other inputs, as far as they are cached.
    known: HashMap<String, FileState>,
}

#[derive(Clone, Copy, Debug, Default)]
struct FileState {
    digest: u64,
    changed: FileTime,
}

impl TaskVersions {
    /// Prepares the versions of the tasks of one ensemble.
    pub fn new() -> TaskVersions {
        TaskVersions {
            files: CommandFiles::new(LocalEntries::of_current_dir(), Syntax::CommandLine),
            shared: None,
            known: HashMap::new(),
        }
    }

    /// Returns whether the task at `at` has the version with which it has ended as `entry`.
    pub fn is_current(&mut self, ensemble: &Ensemble, at: u64, entry: &TaskEntry) -> bool {
        let states = match ensemble.in_place() {
            None => self.inputs(ensemble, at, entry),
            Some(_) => Vec::from_iter(
                entry
                    .read
                    .iter()
                    .map(|it| (it.clone(), self.state(ensemble, it))),
            ),
        };
        entry.version == Some(digest_of(&states))
    }

    /// Adds its version to the `entry` of the task at `at`, whose run began at `since`. For a task
    /// in place, the files that its command names are inputs unless they have changed since.
    pub fn complete(
        &mut self,
        ensemble: &Ensemble,
        at: u64,
        entry: &mut TaskEntry,
        since: FileTime,
    ) {
        if ensemble.in_place().is_none() {
            let states = self.inputs(ensemble, at, entry);
            let is_steady = states.iter().all(|(_, state)| state.changed <= since);
            entry.version = is_steady.then(|| digest_of(&states));
            return;
        }
        let row = ensemble.sources.row(at).unwrap_or_else(Row::empty);
        let declared = Declarations {
            outputs: &|| ensemble.declared_outputs(),
            inputs: &SentFiles::default,
        };
        let pattern = &ensemble.command_pattern;
        let files = self.files.own(pattern, (&row, &row), &declared).into_iter();
        let own = BTreeSet::from_iter(files.map(|it| it.path).chain(row.values.iter().cloned()));
        let own = own.into_iter().filter(|it| local_path(it).is_file());
        let own = own
            .map(|path| (read_state(ensemble, &path), path))
            .map(|(state, path)| (path, state));
        let (mut read, written): (Vec<_>, Vec<_>) = own.partition(|(_, it)| it.changed <= since);
        // A file that tasks share and change is a log, unless it is their program.
        let shared = self.shared(ensemble).iter().cloned();
        let is_program = |path: &str| {
            local_path(path)
                .metadata()
                .is_ok_and(|it| it.mode() & 0o111 != 0)
        };
        let (steady, changed): (Vec<_>, Vec<_>) = shared.partition(|(_, it)| it.changed <= since);
        read.extend(steady);
        let outputs = ensemble.output_names(&row).into_iter();
        let outputs = outputs.filter(|it| !is_pattern(it) && local_path(it).exists());
        entry.version = (!changed.iter().any(|it| is_program(&it.0))).then(|| digest_of(&read));
        entry.read = read.into_iter().map(|(path, _)| path).collect();
        let written = BTreeSet::from_iter(written.into_iter().map(|(path, _)| path).chain(outputs));
        let digest = |path: &str| {
            let found = local_path(path).metadata().ok().filter(Metadata::is_file);
            found.map_or(0, |found| file_state(path, &found).digest)
        };
        entry.delivered = Vec::from_iter(written.iter().map(|path| (path.clone(), digest(path))));
    }

    /// Returns the states of the inputs of a task in a sandbox, by their names. A file that its
    /// command names as an output is none.
    fn inputs(
        &mut self,
        ensemble: &Ensemble,
        at: u64,
        entry: &TaskEntry,
    ) -> Vec<(String, FileState)> {
        let row = ensemble.sources.row(at).unwrap_or_else(Row::empty);
        let is_input = |name: &str| !entry.delivered.iter().any(|(path, _)| path == name);
        let own = ensemble
            .own_plan(&row)
            .into_iter()
            .filter(|it| is_input(&it.name));
        let mut states = Vec::from_iter(own.map(|it| (it.name, self.state(ensemble, &it.source))));
        states.extend(
            self.shared(ensemble)
                .iter()
                .filter(|it| is_input(&it.0))
                .cloned(),
        );
        states
    }

    fn shared(&mut self, ensemble: &Ensemble) -> &[(String, FileState)] {
        self.shared.get_or_insert_with(|| {
            if ensemble.in_place().is_none() {
                let inputs = ensemble.shared_plan().into_iter();
                let states =
                    Vec::from_iter(inputs.map(|it| (it.name, read_state(ensemble, &it.source))));
                return match states.len() {
                    ..=SHARED_MAX => states,
                    _ => vec![(String::new(), combine(&states))],
                };
            }
            let declared = Declarations {
                outputs: &|| ensemble.declared_outputs(),
                inputs: &SentFiles::default,
            };
            let files = self
                .files
                .shared(&ensemble.command_pattern, &declared)
                .into_iter();
            let paths = files
                .map(|it| it.path)
                .filter(|it| local_path(it).is_file());
            let paths = paths.take(SHARED_MAX);
            Vec::from_iter(paths.map(|path| (path.clone(), read_state(ensemble, &path))))
        })
    }

    fn state(&mut self, ensemble: &Ensemble, path: &str) -> FileState {
        if self.known.len() >= KNOWN_MAX {
            self.known.clear();
        }
        let known = self.known.entry(path.to_owned());
        *known.or_insert_with(|| read_state(ensemble, path))
    }
}

impl Default for TaskVersions {
    fn default() -> TaskVersions {
        TaskVersions::new()
    }
}

fn digest_of(states: &[(String, FileState)]) -> u64 {
    short_digest(&BTreeSet::from_iter(
        states.iter().map(|(name, state)| (name, state.digest)),
    ))
}

fn combine(states: &[(String, FileState)]) -> FileState {
    FileState {
        digest: digest_of(states),
        changed: states
            .iter()
            .map(|(_, it)| it.changed)
            .max()
            .unwrap_or_default(),
    }
}

/// Returns the state of a file, or of the files in a directory except outputs. What is not here,
/// such as a URL, counts by its text.
fn read_state(ensemble: &Ensemble, source: &str) -> FileState {
    match fs::metadata(local_path(source)) {
        Ok(found) if found.is_dir() => {}
        Ok(found) => return file_state(source, &found),
        Err(_) => {
            return FileState {
                digest: short_digest(&source),
                ..FileState::default()
            };
        }
    }
    let (mut states, mut pending) = (Vec::new(), vec![source.trim_end_matches('/').to_owned()]);
    let length = pending[0].len();
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(local_path(&directory))
            .into_iter()
            .flatten()
            .flatten()
        {
            let path = format!(
                "{directory}/{}",
                os_text::encode(entry.file_name().as_encoded_bytes())
            );
            if ensemble.declared_outputs().covers(&path) {
                continue;
            }
            if entry.file_type().is_ok_and(|it| it.is_dir()) {
                pending.push(path);
            } else if let Ok(found) = fs::metadata(entry.path()) {
                states.push((path[length..].to_owned(), file_state(&path, &found)));
            }
        }
    }
    combine(&states)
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
/// Inputs of all tasks that are looked at for each task. In a sandbox, more count as one; in
/// place, later ones do not count.
const SHARED_MAX: usize = 32;
/// States that are cached.
const KNOWN_MAX: usize = 100_000;
