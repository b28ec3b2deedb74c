//! Fingerprints the local files that tasks use, so that a resumed run can tell which tasks are out
//! of date.
//!
//! This covers uploaded files, and also files that are used in place (without a copy). A file is
//! used in place if its path is absolute, or if the task runs in the user's directory.
//!
//! Throughout this file, a `position` or `row` of `None` selects the files that all tasks share.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::env;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Mutex;

use muster_proto::os_text::local_path;
use muster_proto::os_text::text_of;
use muster_proto::sync::Locked as _;
use muster_proto::task::OutputLocation;
use muster_proto::text::script::Redirection;
use muster_store::glob::{ExcludedPaths, PathPattern, is_pattern};
use muster_study::digest::{short_digest, truncate_digest};
use muster_study::file_time::FileTime;
use muster_study::fingerprint;
use muster_study::fingerprint::{Directories, FileSet, InputState, Listing};
use muster_study::records::run_record::RunStart;
use muster_study::sent_files::SentFiles;

use super::{Ensemble, PlannedInput};
use crate::arguments::{CommandWord, PlaceholderText, Row};
use crate::command_files::{CommandFiles, Declarations, LocalEntries, parts_of};
use crate::parallel_files;

/// Fingerprints the inputs of a run's tasks, reading each file once.
#[derive(Debug)]
pub struct Fingerprinter {
    /// The listings of the input directories read so far.
    pub directories: Directories,
    start: RunStart,
    /// Finds the files that an in-place command names.
    file_finder: CommandFiles,
    /// Cache of fingerprints by path.
    cache: HashMap<String, u64>,
}

/// Maps each input's name to `(path, is_uploaded)`.
pub(crate) type Sources = BTreeMap<String, (String, bool)>;

impl Fingerprinter {
    /// Creates a fingerprinter for the run that `start` describes.
    pub fn new(start: &RunStart) -> Fingerprinter {
        Fingerprinter {
            directories: Directories::new(),
            start: start.clone(),
            file_finder: CommandFiles::new(
                LocalEntries::of_current_dir(),
                ExcludedPaths::default(),
            ),
            cache: HashMap::new(),
        }
    }

    /// Returns the fingerprinted files of the task at `position`, or the shared files if `position`
    /// is `None`. Inputs in a site's storage get their fingerprints later, from
    /// [`Ensemble::add_site_digests`].
    pub fn read(&mut self, ensemble: &Ensemble, position: Option<u64>) -> FileSet {
        let mut file_set = self.find(ensemble, position);
        self.add_fingerprints(ensemble, &mut file_set);
        if position.is_none() {
            // Environment variables and shell functions that the command uses are inputs too.
            for (name, value) in ensemble.exported_values() {
                let path = name.clone();
                let fingerprint = short_digest(&value.as_encoded_bytes());
                file_set
                    .inputs
                    .insert(name, InputState { path, fingerprint, ..InputState::default() });
            }
            let programs = ensemble.programs_in_path().into_iter();
            file_set.programs =
                programs.map(|(name, path)| (name, fingerprint_program(&path))).collect();
        }
        file_set
    }

    /// Like `read` for several tasks, hashing files in parallel. Adds the files' digests to
    /// `digests`, so that the upload need not hash them again.
    pub fn read_rows(
        &mut self,
        ensemble: &Ensemble,
        positions: &[u64],
        digests: &mut fingerprint::HashedFiles,
    ) -> Vec<FileSet> {
        let mut file_sets =
            parallel_files::map_rows(positions, |position| self.find(ensemble, Some(*position)));
        if self.cache.len() >= CACHED_FINGERPRINTS_MAX {
            self.cache.clear();
        }
        let paths =
            file_sets.iter().flat_map(|file_set| file_set.inputs.values()).map(|input| &input.path);
        let uncached_paths = Vec::from_iter(BTreeSet::from_iter(
            paths.filter(|path| !self.cache.contains_key(*path)),
        ));
        let hash_results = parallel_files::map(&uncached_paths, |path| {
            fingerprint::hash_small(&self.start.locate(path))
        });
        for (path, result) in uncached_paths.into_iter().zip(hash_results) {
            if let Some((stamp, digest)) = result {
                self.cache.insert(path.clone(), truncate_digest(digest));
                digests.insert(local_path(path), (stamp, digest));
            }
        }
        file_sets.iter_mut().for_each(|file_set| self.add_fingerprints(ensemble, file_set));
        file_sets
    }

    fn add_fingerprints(&mut self, ensemble: &Ensemble, file_set: &mut FileSet) {
        for state in file_set.inputs.values_mut() {
            state.fingerprint = self.fingerprint(state, &ensemble.excluded_paths);
        }
    }

    /// Like [`Fingerprinter::read`], but leaves the fingerprints zero.
    fn find(&self, ensemble: &Ensemble, position: Option<u64>) -> FileSet {
        let row = ensemble.row_at(position);
        let mut file_set = FileSet::default();
        let mut add = |name: String, path: &str, is_in_place, is_declared| {
            let path = self.start.recorded_text(path);
            file_set
                .inputs
                .insert(name, InputState { path, fingerprint: 0, is_in_place, is_declared });
        };
        let after_cd = position
            .and_then(|position| ensemble.files_above_entered_directory(position))
            .unwrap_or_default();
        for word in ensemble.words_used_in_place(row.as_ref()).into_iter().chain(after_cd) {
            // A missing path has no fingerprint, so record only its name.
            if !local_path(&word).exists() {
                file_set.named.push(self.start.recorded_text(&word));
            } else if !self.encloses_work_dirs(&word) {
                // Used in place, and not declared with `--input`.
                add(word.clone(), &word, true, false);
            }
        }
        for (name, (path, is_uploaded)) in self.sources(ensemble, position) {
            add(name, &path, !is_uploaded, false);
        }
        let empty = Row::empty();
        let row_or_empty = row.as_ref().unwrap_or(&empty);
        for option in ensemble
            .inputs_in_place
            .iter()
            .filter(|option| option.has_placeholders() == position.is_some())
        {
            for PlannedInput { source, .. } in option.plan(row_or_empty, row_or_empty) {
                // Used in place, and declared with `--input`.
                add(source.clone(), &source, true, true);
            }
        }
        for output in ensemble.in_place().iter().flat_map(|_| &ensemble.outputs) {
            if output.name.has_placeholders() == position.is_some() {
                file_set
                    .named
                    .push(self.start.recorded_text(
                        &output.name.fill_with(row_or_empty, super::escape_pattern),
                    ));
            }
        }
        file_set
    }

    /// Returns the uploaded inputs, and the files that the command uses in place.
    pub fn sources(&self, ensemble: &Ensemble, position: Option<u64>) -> Sources {
        let pattern = &ensemble.command_pattern;
        let row = ensemble.row_at(position);
        let declarations =
            Declarations { outputs: &|| ensemble.declared_outputs(), inputs: &SentFiles::default };
        let as_uploaded = |inputs: Vec<PlannedInput>| {
            inputs.into_iter().map(|input| (input.name, (input.source, true)))
        };
        let as_in_place = |path: String| (path.clone(), (path, false));
        let is_file = |path: &String| local_path(path).is_file();
        let mut sources: Sources = match (ensemble.in_place(), &row) {
            (None, None) => as_uploaded(ensemble.shared_plan()).collect(),
            (None, Some(row)) => as_uploaded(ensemble.row_plan(row)).collect(),
            (Some(_), None) => self
                .file_finder
                .shared_files(pattern, &declarations)
                .into_iter()
                .map(|file| as_in_place(file.path))
                .collect(),
            (Some(_), Some(row)) => {
                let named_paths = self
                    .file_finder
                    .files_of_row(pattern, row, row, &declarations)
                    .into_iter()
                    .map(|file| file.path);
                named_paths
                    .chain(row.values.iter().cloned())
                    .filter(is_file)
                    .map(as_in_place)
                    .collect()
            }
        };
        sources.extend(ensemble.absolute_words(row.as_ref()).filter(is_file).map(as_in_place));
        sources
    }

    /// Returns whether `word` is a directory that contains the working, temporary or home
    /// directory. Such a directory is not treated as an input.
    fn encloses_work_dirs(&self, word: &str) -> bool {
        let path = local_path(word);
        let work_dirs = [
            local_path(&self.start.directory),
            env::temp_dir(),
            "/tmp".into(),
            env::home_dir().unwrap_or_default(),
        ];
        path.is_dir()
            && path
                .canonicalize()
                .is_ok_and(|path| work_dirs.iter().any(|inner| inner.starts_with(&path)))
    }

    fn fingerprint(&mut self, input: &InputState, excluded: &ExcludedPaths) -> u64 {
        if let Some(cached) = self.cache.get(&input.path) {
            return *cached;
        }
        let path = self.start.locate(&input.path);
        let fingerprint = match path.metadata() {
            // Fingerprint only the path, because this is a URL or a file that does not exist yet.
            Err(_) => short_digest(&input.path),
            Ok(metadata) if metadata.is_dir() => self.read_directory(input, excluded),
            Ok(metadata) => fingerprint::of_file(&path, &metadata, None),
        };
        if self.cache.len() >= CACHED_FINGERPRINTS_MAX {
            self.cache.clear();
        }
        self.cache.insert(input.path.clone(), fingerprint);
        fingerprint
    }

    fn read_directory(&mut self, input: &InputState, excluded: &ExcludedPaths) -> u64 {
        let path = self.start.locate(&input.path);
        // Limit the scan of a directory that the command mentions but no `--input` declares.
        let is_only_named = input.is_in_place && !input.is_declared;
        let scan = fingerprint::files_below(
            &path,
            if is_only_named { fingerprint::NAMED_ENTRIES_MAX } else { usize::MAX },
            &|name| excluded.excludes_entry(&input.path, name),
        );
        if scan.is_truncated {
            return fingerprint::UNCOMPARED;
        }
        let listing = Listing::from_iter(scan.files.into_iter().map(|(name, metadata)| {
            let path = path.join(local_path(&name));
            if metadata.is_dir() {
                // A symbolic link to a directory is fingerprinted by its target path.
                return (name, short_digest(&path.read_link().ok()));
            }
            (name, fingerprint::of_file(&path, &metadata, None))
        }));
        let fingerprint = short_digest(&listing);
        self.directories.insert(fingerprint, listing);
        fingerprint
    }
}

impl Ensemble {
    /// Sets the fingerprints of the inputs in site storage. Call this after the sites have been
    /// queried.
    pub fn add_site_digests(&self, files: &mut FileSet) {
        let digests = self.site_digests();
        for input in files.inputs.values_mut().filter(|_| !digests.is_empty()) {
            if let Some(digest) =
                digests.get(&input.path).or_else(|| digests.get(&format!("{}/", input.path)))
            {
                input.fingerprint = short_digest(&digest.0);
            }
        }
    }

    /// Returns whether a path is among the declared outputs, or matches one.
    pub fn is_declared_output(&self, path: &str) -> bool {
        self.declared_outputs().covers(path)
    }

    /// Returns a named output of the task at `position` that is missing locally.
    pub fn missing_output(&self, position: u64, output_dir: &PlaceholderText) -> Option<String> {
        self.results_of(position, OutputLocation::Master).into_iter().find(|name| {
            let directory =
                self.in_place().map_or_else(|| self.fill(output_dir, position), |_| ".".to_owned());
            !is_pattern(name) && !local_path(&directory).join(local_path(name)).exists()
        })
    }

    /// Returns the wildcards in the command and the inputs of the task at `position`.
    pub fn wildcards(&self, position: u64) -> Vec<PathPattern> {
        let row = self.sources.row(position).unwrap_or_else(Row::empty);
        let inputs =
            self.inputs.iter().chain(&self.inputs_in_place).filter_map(|input| input.as_word(&row));
        let words = self.command_pattern.all_words(&row).into_iter().chain(inputs);
        words
            .filter_map(|word| Some(PathPattern::new(word.pattern?.trim_start_matches("./"))))
            .collect()
    }

    fn row_at(&self, position: Option<u64>) -> Option<Row> {
        position.map(|position| self.sources.row(position).unwrap_or_else(Row::empty))
    }

    pub(super) fn words_of(&self, row: Option<&Row>) -> Vec<CommandWord> {
        let pattern = &self.command_pattern;
        row.map_or_else(|| pattern.shared_words(), |row| pattern.row_words(row))
    }

    /// Returns the absolute paths in the command, including those after `=`, but not the row's own
    /// values.
    fn absolute_words(&self, row: Option<&Row>) -> impl Iterator<Item = String> {
        let words = self.words_of(row).into_iter().map(|word| word.text);
        let words = words.filter(move |text| row.is_none_or(|row| !row.values.contains(text)));
        let paths = words.map(|text| {
            text.split_once("=/").map_or_else(|| text.clone(), |(_, path)| format!("/{path}"))
        });
        paths.filter(|path| path.starts_with('/') && !is_kernel_path(path))
    }

    /// For an in-place command such as `cd case && ../solve`, resolves words like `../solve` to
    /// absolute paths.
    fn files_above_entered_directory(&self, position: u64) -> Option<Vec<String>> {
        self.in_place()?;
        let (directory, words) = self.entered_directory(position)?;
        let resolve = |word: &str| {
            let path = local_path(&directory).join(local_path(word));
            let path = path.parent()?.canonicalize().ok()?.join(path.file_name()?);
            (!path.is_dir()).then(|| text_of(path))
        };
        let words = words.iter().filter(|word| word.redirection != Some(Redirection::Append));
        let paths = words.filter_map(|word| word.text.rsplit('=').next());
        let parent_paths = paths.filter(|path| path.starts_with("../") && !is_pattern(path));
        Some(parent_paths.filter_map(resolve).collect())
    }

    /// Returns the command's words that the task may open as local paths.
    fn words_used_in_place(&self, row: Option<&Row>) -> BTreeSet<String> {
        let mut words = BTreeSet::from_iter(self.absolute_words(row));
        if self.in_place().is_some() {
            words.extend(row.iter().flat_map(|row| row.values.clone()));
            for word in self.words_of(row) {
                words.extend(parts_of(&word.text).chain([word.text.as_str()]).map(str::to_owned));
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

/// Fingerprints a program. A retry of thousands of steps reads each program only once.
fn fingerprint_program(path: &Path) -> u64 {
    static KNOWN: Mutex<BTreeMap<(u64, u64, FileTime), u64>> = Mutex::new(BTreeMap::new());
    let Ok(file) = path.metadata() else {
        return fingerprint::MISSING;
    };
    let key = (file.dev(), file.ino(), (file.ctime(), file.ctime_nsec()));
    *KNOWN.locked().entry(key).or_insert_with(|| fingerprint::of_file(path, &file, None))
}

/// Whether a path is in a kernel file system, whose contents change constantly.
fn is_kernel_path(path: &str) -> bool {
    ["/proc", "/sys", "/dev"].iter().any(|mount_point| local_path(path).starts_with(mount_point))
        && !path.starts_with("/dev/shm/")
}

/// Maximum number of cached fingerprints.
const CACHED_FINGERPRINTS_MAX: usize = 100_000;
/// Maximum length of a path. A longer argument is assumed to be a script or data.
const PATH_BYTES_MAX: usize = 1_024;
