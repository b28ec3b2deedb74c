//! Finds the files of this host that tasks use, and takes their fingerprints.
//!
//! This covers uploaded files, and also files that the command or `--input` names without uploading
//! them, because the task runs in place or the path is absolute.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::env;

use muster_executor::glob::ExcludedPaths;
use muster_proto::limits::BATCH_MAX;
use muster_proto::task::OutputLocation;

use super::task_identities::short_digest;
use super::{Ensemble, PlannedInput};
use crate::describe::arguments::{CommandWord, PlaceholderText, Row};
use crate::describe::command_files::{
    CommandFiles, Declarations, LocalEntries, SentFiles, parts_of,
};
use crate::describe::sandbox_path::{is_pattern, local_path};
use crate::parallel_files;
use crate::receive::notes::Syntax;
use crate::records::fingerprint::{self, Directories, FileSet, InputState, Listing};
use crate::records::run_record::short_contents;
use crate::records::run_record::{RunStart, text_of};

/// Takes the fingerprints of an ensemble's inputs. It reads each file once.
#[derive(Debug)]
pub struct TaskVersions {
    /// The directories that were read.
    pub directories: Directories,
    start: RunStart,
    /// Finds the files that a command in place names.
    files: CommandFiles,
    /// Fingerprints by path, as far as they are cached.
    known: HashMap<String, u64>,
}

/// The path of each input by its name, and whether it is sent.
pub(crate) type Sources = BTreeMap<String, (String, bool)>;

impl TaskVersions {
    /// Prepares for the run that begins with `start`.
    pub fn new(start: &RunStart) -> TaskVersions {
        TaskVersions {
            directories: Directories::new(),
            start: start.clone(),
            files: CommandFiles::new(LocalEntries::of_current_dir(), Syntax::CommandLine),
            known: HashMap::new(),
        }
    }

    /// Returns the files of the task at `at`, or the shared files if `at` is `None`. Inputs at
    /// sites still need [`Ensemble::add_site_digests`].
    pub fn read(&mut self, ensemble: &Ensemble, at: Option<u64>) -> FileSet {
        let mut set = self.find(ensemble, at);
        self.add_fingerprints(ensemble, &mut set);
        if at.is_none() {
            for (name, value) in ensemble.exported_values() {
                let (path, fingerprint) = (name.clone(), short_digest(&value.as_encoded_bytes()));
                set.inputs.insert(
                    name,
                    InputState {
                        path,
                        fingerprint,
                        ..InputState::default()
                    },
                );
            }
        }
        set
    }

    /// Returns the files of several tasks, and reads several files at once. Their digests are added to
    /// `digests`, so that the upload need not hash them again.
    pub(crate) fn read_rows(
        &mut self,
        ensemble: &Ensemble,
        rows: &[u64],
        digests: &mut fingerprint::HashedFiles,
    ) -> Vec<FileSet> {
        let mut sets = parallel_files::map_rows(rows, |at| self.find(ensemble, Some(*at)));
        if self.known.len() >= KNOWN_MAX {
            self.known.clear();
        }
        let paths = sets
            .iter()
            .flat_map(|set| set.inputs.values())
            .map(|input| &input.path);
        let unknown = Vec::from_iter(BTreeSet::from_iter(
            paths.filter(|path| !self.known.contains_key(*path)),
        ));
        let hashed = parallel_files::map(&unknown, |path| {
            fingerprint::hash_small(&self.start.locate(path))
        });
        for (path, hashed) in unknown.into_iter().zip(hashed) {
            if let Some((stamp, digest)) = hashed {
                self.known.insert(path.clone(), short_contents(digest));
                digests.insert(local_path(path), (stamp, digest));
            }
        }
        sets.iter_mut()
            .for_each(|set| self.add_fingerprints(ensemble, set));
        sets
    }

    fn add_fingerprints(&mut self, ensemble: &Ensemble, set: &mut FileSet) {
        for state in set.inputs.values_mut() {
            state.fingerprint = self.fingerprint(state, &ensemble.excluded_paths);
        }
    }

    /// Returns the files like [`TaskVersions::read`], without their fingerprints.
    fn find(&self, ensemble: &Ensemble, at: Option<u64>) -> FileSet {
        let row = ensemble.row_at(at);
        let mut set = FileSet::default();
        let mut add = |name: String, path: &str, is_in_place, is_declared| {
            let path = self.start.recorded_text(path);
            set.inputs.insert(
                name,
                InputState {
                    path,
                    fingerprint: 0,
                    is_in_place,
                    is_declared,
                },
            );
        };
        let after_cd = at
            .and_then(|at| ensemble.files_above_entered_directory(at))
            .unwrap_or_default();
        for word in ensemble
            .words_used_in_place(row.as_ref())
            .into_iter()
            .chain(after_cd)
        {
            if !local_path(&word).exists() {
                set.named.push(self.start.recorded_text(&word));
            } else if !self.contains_run(&word) {
                add(word.clone(), &word, true, false);
            }
        }
        for (name, (path, is_sent)) in self.sources(ensemble, at) {
            add(name, &path, !is_sent, false);
        }
        let empty = Row::empty();
        let filled = row.as_ref().unwrap_or(&empty);
        for option in ensemble
            .inputs_in_place
            .iter()
            .filter(|option| option.has_placeholders() == at.is_some())
        {
            for PlannedInput { source, .. } in option.plan(filled, filled) {
                add(source.clone(), &source, true, true);
            }
        }
        for output in ensemble.in_place().iter().flat_map(|_| &ensemble.outputs) {
            if output.name.has_placeholders() == at.is_some() {
                set.named.push(
                    self.start
                        .recorded_text(&output.name.fill_with(filled, super::escape_pattern)),
                );
            }
        }
        set
    }

    /// Returns the input paths that all tasks share or that the first tasks read, without opening
    /// them.
    pub(crate) fn input_paths(&self, ensemble: &Ensemble) -> BTreeSet<String> {
        let tasks = (0..ensemble.task_count().min(super::CHECKED_ROWS_MAX)).map(Some);
        let paths_of = |at: &Option<u64>| {
            Vec::from_iter(
                self.sources(ensemble, *at)
                    .into_values()
                    .map(|(path, _)| path),
            )
        };
        let tasks = Vec::from_iter(tasks.chain([None]));
        tasks
            .chunks(BATCH_MAX)
            .flat_map(|tasks| parallel_files::map_rows(tasks, paths_of))
            .flatten()
            .collect()
    }

    /// Returns the inputs that are sent, and the single files that the command names in place.
    pub(crate) fn sources(&self, ensemble: &Ensemble, at: Option<u64>) -> Sources {
        let (pattern, row) = (&ensemble.command_pattern, ensemble.row_at(at));
        let declared = Declarations {
            outputs: &|| ensemble.declared_outputs(),
            inputs: &SentFiles::default,
        };
        let sent = |inputs: Vec<PlannedInput>| {
            inputs
                .into_iter()
                .map(|input| (input.name, (input.source, true)))
        };
        let staying = |path: String| (path.clone(), (path, false));
        let is_file = |path: &String| local_path(path).is_file();
        let mut sources: Sources = match (ensemble.in_place(), &row) {
            (None, None) => sent(ensemble.shared_plan()).collect(),
            (None, Some(row)) => sent(ensemble.own_plan(row)).collect(),
            (Some(_), None) => self
                .files
                .shared(pattern, &declared)
                .into_iter()
                .map(|file| staying(file.path))
                .collect(),
            (Some(_), Some(row)) => {
                let named = self
                    .files
                    .own(pattern, row, row, &declared)
                    .into_iter()
                    .map(|file| file.path);
                named
                    .chain(row.values.iter().cloned())
                    .filter(is_file)
                    .map(staying)
                    .collect()
            }
        };
        sources.extend(
            ensemble
                .absolute_words(row.as_ref())
                .filter(is_file)
                .map(staying),
        );
        sources
    }

    /// Returns whether a directory contains the run itself, as `.`, `/tmp` and the home directory do.
    fn contains_run(&self, word: &str) -> bool {
        let path = local_path(word);
        let inside = [
            local_path(&self.start.directory),
            env::temp_dir(),
            "/tmp".into(),
            env::home_dir().unwrap_or_default(),
        ];
        path.is_dir()
            && path
                .canonicalize()
                .is_ok_and(|path| inside.iter().any(|inner| inner.starts_with(&path)))
    }

    fn fingerprint(&mut self, input: &InputState, excluded: &ExcludedPaths) -> u64 {
        if let Some(known) = self.known.get(&input.path) {
            return *known;
        }
        let path = self.start.locate(&input.path);
        let fingerprint = match path.metadata() {
            // A URL, or a file that is not here yet.
            Err(_) => short_digest(&input.path),
            Ok(found) if found.is_dir() => self.read_directory(input, excluded),
            Ok(found) => fingerprint::of_file(&path, &found, None),
        };
        if self.known.len() >= KNOWN_MAX {
            self.known.clear();
        }
        self.known.insert(input.path.clone(), fingerprint);
        fingerprint
    }

    fn read_directory(&mut self, input: &InputState, excluded: &ExcludedPaths) -> u64 {
        let path = self.start.locate(&input.path);
        let is_only_named = input.is_in_place && !input.is_declared;
        let below = fingerprint::files_below(
            &path,
            if is_only_named {
                fingerprint::NAMED_ENTRIES_MAX
            } else {
                usize::MAX
            },
            &|name| excluded.leaves_out(&input.path, name),
        );
        if below.is_cut {
            return fingerprint::UNCOMPARED;
        }
        let listing = Listing::from_iter(below.files.into_iter().map(|(name, found)| {
            let path = path.join(local_path(&name));
            if found.is_dir() {
                // A symbolic link to a directory is fingerprinted by its target path.
                return (name, short_digest(&path.read_link().ok()));
            }
            (name, fingerprint::of_file(&path, &found, None))
        }));
        let fingerprint = short_digest(&listing);
        self.directories.insert(fingerprint, listing);
        fingerprint
    }
}

impl Ensemble {
    /// Gives the inputs at sites their fingerprints, once the sites have been asked.
    pub fn add_site_digests(&self, files: &mut FileSet) {
        let digests = self.site_digests();
        for input in files.inputs.values_mut().filter(|_| !digests.is_empty()) {
            if let Some(digest) = digests
                .get(&input.path)
                .or_else(|| digests.get(&format!("{}/", input.path)))
            {
                input.fingerprint = short_digest(&digest.0);
            }
        }
    }

    /// Returns whether a path is among the declared outputs, or matches one.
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

    fn row_at(&self, at: Option<u64>) -> Option<Row> {
        at.map(|at| self.sources.row(at).unwrap_or_else(Row::empty))
    }

    fn words_of(&self, row: Option<&Row>) -> Vec<CommandWord> {
        let pattern = &self.command_pattern;
        row.map_or_else(|| pattern.shared_words(), |row| pattern.own_words(row))
    }

    /// Returns the absolute paths in the command, also after `=`. Arguments are left out.
    fn absolute_words(&self, row: Option<&Row>) -> impl Iterator<Item = String> {
        let words = self.words_of(row).into_iter().map(|word| word.text);
        let words = words.filter(move |text| row.is_none_or(|row| !row.values.contains(text)));
        let paths = words.map(|text| {
            text.split_once("=/")
                .map_or_else(|| text.clone(), |(_, path)| format!("/{path}"))
        });
        paths.filter(|path| path.starts_with('/') && !is_kernel_path(path))
    }

    /// Returns the absolute paths of files such as `../solve` in `cd case && ../solve`, in place.
    fn files_above_entered_directory(&self, at: u64) -> Option<Vec<String>> {
        self.in_place()?;
        let (directory, words) = self.entered_directory(at)?;
        let resolve = |word: &str| {
            let path = local_path(&directory).join(local_path(word));
            let path = path.parent()?.canonicalize().ok()?.join(path.file_name()?);
            (!path.is_dir()).then(|| text_of(path))
        };
        let above = words
            .iter()
            .filter_map(|word| word.rsplit('=').next())
            .filter(|word| {
                word.starts_with("../") && !is_pattern(word) && !self.redirects(at, ">>", word)
            });
        Some(above.filter_map(resolve).collect())
    }

    /// Returns the words that can be paths of this host for the task itself.
    fn words_used_in_place(&self, row: Option<&Row>) -> BTreeSet<String> {
        let mut words = BTreeSet::from_iter(self.absolute_words(row));
        if self.in_place().is_some() {
            words.extend(row.iter().flat_map(|row| row.values.clone()));
            for word in self.words_of(row) {
                words.extend(
                    parts_of(&word.text)
                        .chain([word.text.as_str()])
                        .map(str::to_owned),
                );
            }
        }
        words.retain(|word| {
            (1..PATH_BYTES_MAX).contains(&word.len())
                && !word.starts_with('-')
                && !is_pattern(word)
                && !is_kernel_path(word)
        });
        words
    }
}

/// Whether a path is in a kernel file system, whose contents change constantly.
fn is_kernel_path(path: &str) -> bool {
    ["/proc", "/sys", "/dev"]
        .iter()
        .any(|top| local_path(path).starts_with(top))
        && !path.starts_with("/dev/shm/")
}

/// The most fingerprints to cache.
const KNOWN_MAX: usize = 100_000;
/// A longer argument is a script or data, not a path.
const PATH_BYTES_MAX: usize = 1_024;
