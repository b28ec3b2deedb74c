//! Finds the local files that a command mentions, so that they can be uploaded to its sandbox.
//!
//! A file name can be a whole argument, the text after an `=`, an item of a comma-separated list,
//! or a glob in a script. Commands, maps and libraries share these rules.
//!
//! A file from another directory is renamed in the sandbox: `../data/a.bam` becomes `a.bam`. Many
//! functions therefore take both forms, `original` as typed and `word` as the task sees it.

mod declared_outputs;
mod listings;
mod local_entries;
mod missing_names;

use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock};

use muster_proto::RelPath;
use muster_proto::os_text::local_path;
use muster_proto::os_text::printable;
use muster_proto::sync::Locked as _;
use muster_store::glob::ExcludedPaths;
use muster_study::sent_files::SentFiles;

use crate::arguments::{CommandPattern, CommandWord, Row};
use crate::sandbox_name::{outside_relative_name, sandbox_name_of};

pub use declared_outputs::DeclaredOutputs;
pub use listings::Listings;
pub(crate) use local_entries::DirectorySize;
pub use local_entries::{LocalEntries, LocalEntry};

/// A file or directory to upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedFile {
    /// The path on this host.
    pub path: String,
    /// The name by which the command finds it in the sandbox.
    pub name: RelPath,
}

/// The inputs and outputs that the user declared with options. Both are computed lazily.
pub struct Declarations<'a> {
    /// Returns the outputs of all tasks.
    pub outputs: &'a dyn Fn() -> &'a DeclaredOutputs,
    /// Returns the declared inputs of this task.
    pub inputs: &'a dyn Fn() -> SentFiles,
}

/// Finds the files that commands name.
#[derive(Debug)]
pub struct CommandFiles {
    entries: LocalEntries,
    listings: Listings,
    excluded: ExcludedPaths,
    /// Whether a bare `*` names all entries. If not, it matches only what the task gets anyway.
    pub(crate) expands_bare_star: bool,
    warnings: Mutex<Warnings>,
    /// The first named directory or pattern that is too large to upload.
    too_large: OnceLock<String>,
}

#[derive(Debug, Default)]
struct Warnings {
    seen: BTreeSet<String>,
    pending: Vec<String>,
}

/// The command names a directory or pattern that is too large to upload without `--input`.
#[derive(Debug, thiserror::Error)]
#[error(
    "the command names {}, which has {}; declare it with --input to send it all the same, or with \
     --exclude-input if the tasks do not read it, or use --in-place",
    printable(.0),
    DirectorySize::limit()
)]
pub struct TooLarge(String);

impl CommandFiles {
    /// Creates a finder. `entries` decides which paths are uploaded. A directory that is too large
    /// is no error if it is `excluded`.
    pub fn new(entries: LocalEntries, excluded: ExcludedPaths) -> CommandFiles {
        CommandFiles {
            entries,
            listings: Listings::below("."),
            excluded,
            expands_bare_star: false,
            warnings: Mutex::default(),
            too_large: OnceLock::new(),
        }
    }

    /// Forgets what has been read of directories, because their entries have changed.
    pub(crate) fn forget_listings(&mut self) {
        self.listings = Listings::below(".");
    }

    /// Checks that every file that has been searched for so far can be uploaded.
    ///
    /// # Errors
    /// Fails if the command names a directory or pattern that is too large.
    pub fn check_sizes(&self) -> Result<(), TooLarge> {
        self.too_large.get().map_or(Ok(()), |path| Err(TooLarge(path.clone())))
    }

    /// Returns the filter that decides which paths are uploaded.
    pub fn entries(&self) -> &LocalEntries {
        &self.entries
    }

    /// Returns the files that all tasks share, which are named by words without placeholders.
    pub fn shared_files(
        &self,
        command: &CommandPattern,
        declarations: &Declarations<'_>,
    ) -> Vec<NamedFile> {
        let words = command.shared_words();
        let mut search = self.search(declarations);
        // After `cd`, a bare `*` may mean another directory.
        let expands_star = self.expands_bare_star && words.iter().all(|word| word.text != "cd");
        for word in words.iter().filter(|_| self.entries.uploads_files()) {
            if expands_star || !word.pattern.as_deref().is_some_and(is_bare_star) {
                search.add_word(word, word);
            }
        }
        search.found
    }

    /// Returns the files that the command names only for `row`. For example, `{}.bai` names such a
    /// file. The arguments themselves are not returned.
    ///
    /// `sandbox_row` is the same row with paths as the task sees them.
    pub fn files_of_row(
        &self,
        command: &CommandPattern,
        row: &Row,
        sandbox_row: &Row,
        declarations: &Declarations<'_>,
    ) -> Vec<NamedFile> {
        if !self.entries.uploads_files() {
            return Vec::new();
        }
        let mut search = self.search(declarations);
        let is_large = |argument: &&String| self.entries.find(argument) == LocalEntry::Large;
        row.values.iter().filter(is_large).for_each(|directory| search.add_too_large(directory));
        let words = command.row_words(sandbox_row);
        let original_words = (row != sandbox_row).then(|| command.row_words(row));
        // The original words can be paired with the sandbox words only if their counts match.
        let original_words = original_words.filter(|originals| originals.len() == words.len());
        for (original, word) in original_words.as_ref().unwrap_or(&words).iter().zip(&words) {
            search.add_word_of_row(original, word, sandbox_row);
        }
        search.found
    }

    /// Returns the warnings added since the last call.
    pub fn take_warnings(&self) -> Vec<String> {
        let mut warnings = self.warnings.locked();
        std::mem::take(&mut warnings.pending)
    }

    fn search<'a, 'd>(&'a self, declarations: &'a Declarations<'d>) -> Search<'a, 'd> {
        Search { finder: self, declarations, found: Vec::new() }
    }

    /// Adds a warning, unless it is a duplicate.
    pub(crate) fn warn(&self, warning: String) {
        let mut warnings = self.warnings.locked();
        if warnings.seen.len() < WARNINGS_MAX && warnings.seen.insert(warning.clone()) {
            warnings.pending.push(warning);
        }
    }
}

/// The search for the files of one task.
struct Search<'a, 'd> {
    finder: &'a CommandFiles,
    declarations: &'a Declarations<'d>,
    found: Vec<NamedFile>,
}

impl Search<'_, '_> {
    /// Like `add_word`, but does not add a file that is itself one of the task's arguments.
    fn add_word_of_row(&mut self, original: &CommandWord, word: &CommandWord, sandbox_row: &Row) {
        if word.pattern.is_none() && sandbox_row.values.contains(&word.text) {
            self.add_parts(&original.text, &word.text);
        } else {
            self.add_word(original, word);
        }
    }

    /// Adds the files that `word` names. `original` is the same word with the paths as the user typed
    /// them.
    fn add_word(&mut self, original: &CommandWord, word: &CommandWord) {
        let exists = || self.finder.entries.contains(&word.text);
        if word.is_overwritten() && exists() && (self.declarations.outputs)().covers(&word.text) {
            // The file follows `>` and is a declared output, so the local copy is an old result.
            return;
        }
        if let Some((original_pattern, pattern)) =
            original.pattern.as_ref().zip(word.pattern.as_ref())
        {
            self.add_matches(original_pattern, pattern);
        }
        self.add_path(&original.text, &word.text);
        self.add_parts(&original.text, &word.text);
    }

    /// Adds the files in `--config=FILE`, `if=FILE` and `FILE,FILE`.
    fn add_parts(&mut self, original: &str, word: &str) {
        for (original_part, part) in parts_of(original).zip(parts_of(word)) {
            // Declared outputs are not uploaded. The exception is `--option=FILE`, which counts
            // as `--option FILE`, because the program may read the file before it writes it.
            let is_option_value = word.starts_with('-') && word.ends_with(part);
            let exists = || self.finder.entries.find(original_part) != LocalEntry::None;
            if is_option_value || exists() && !(self.declarations.outputs)().has_name(part) {
                self.add_path(original_part, part);
            }
        }
    }

    fn add_path(&mut self, original: &str, word: &str) {
        // Absolute paths are not uploaded, because the task opens them on the worker.
        if word.starts_with('/') {
            return;
        }
        // With the argument `../data/a.bam`, the task sees `{}.bai` as `a.bam.bai`, but the file to
        // upload is `../data/a.bam.bai`.
        let is_next_to_argument = original != word
            && self.finder.entries.find(original) != LocalEntry::None
            && !(self.declarations.outputs)().has_name(word);
        let path = if is_next_to_argument { original } else { word };
        match self.finder.entries.find(path) {
            LocalEntry::Uploaded => self.push(path, word),
            LocalEntry::Large => self.add_too_large(path),
            LocalEntry::None => {}
        }
    }

    /// Adds the files that the glob `original` matches. `pattern` is that glob as the task sees it,
    /// and gives the files their directory in the sandbox.
    fn add_matches(&mut self, original: &str, pattern: &str) {
        if pattern.starts_with('/') {
            return;
        }
        let original_base = listings::base_of(original);
        let base = listings::base_of(pattern);
        let name_of =
            |path: &str| format!("{base}{}", path.strip_prefix(&original_base).unwrap_or(path));
        let mut paths = self.finder.listings.matches(original);
        paths.retain(|path| !(self.declarations.outputs)().is_result_of(pattern, &name_of(path)));
        if local_entries::is_within_limit(paths.iter().map(local_path)) {
            for path in paths.iter().filter(|path| self.finder.entries.contains(path)) {
                self.push(path, &name_of(path));
            }
        } else {
            let inputs = (self.declarations.inputs)();
            if !paths.iter().all(|path| inputs.covers(path) || self.finder.excluded.covers(path)) {
                self.finder.too_large.get_or_init(|| original.to_owned());
            }
        }
    }

    fn push(&mut self, path: &str, word: &str) {
        let name = outside_relative_name(word).or_else(|| sandbox_name_of(word).ok());
        let path = path.to_owned();
        self.found.extend(name.map(|name| NamedFile { path, name }));
    }

    /// Notes a named directory that is too large, unless an option says what to do with it. A task
    /// opens an absolute path on its worker.
    fn add_too_large(&self, path: &str) {
        let is_settled = path.starts_with('/')
            || self.finder.excluded.covers(path)
            || (self.declarations.inputs)().overlaps(path)
            || (self.declarations.outputs)().has_name(path);
        if !is_settled {
            self.finder.too_large.get_or_init(|| path.to_owned());
        }
    }
}

/// Returns the parts of a word that may be file names: the text after each of the first two `=`
/// signs, and the items of a comma-separated list. `--in=a,b` gives `a,b`, `a` and `b`.
pub(crate) fn parts_of(word: &str) -> impl Iterator<Item = &str> {
    let equals = word.match_indices('=').take(2);
    let values = equals.map(|(index, _)| &word[index + 1..]);
    let last = word.split_once('=').map_or(word, |(_, value)| value);
    // Commas in a script or a sentence do not make a list.
    let is_list = last.contains(',') && !last.contains(", ") && !last.contains('\n');
    values.chain(last.split(',').filter(move |_| is_list))
}

fn is_bare_star(pattern: &str) -> bool {
    matches!(pattern.trim_start_matches("./").trim_end_matches('/'), "*" | "**")
}

/// Maximum number of warnings per command.
const WARNINGS_MAX: usize = 10;
