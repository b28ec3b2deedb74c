//! Finds the local files that a command mentions, so that they can be uploaded to its sandbox.
//!
//! A file name can be a whole argument, the text after an `=`, an item of a comma-separated list,
//! or a glob in a script. The CLI and Python's `map` share these rules. This module warns about
//! files that are mentioned but not uploaded. Files that turn out to be missing when tasks run are
//! reported by `receive::notes`.
//!
//! A file from another directory is renamed in the sandbox: `../data/a.bam` becomes `a.bam`. Many
//! functions therefore take both forms, `original` as typed and `word` as the task sees it.

mod declared_outputs;
mod listings;
mod local_entries;
mod missing_names;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use muster_history::sent_files::SentFiles;
use muster_proto::RelPath;

use crate::arguments::{CommandPattern, CommandWord, Row};
use crate::input_pattern::is_input_pattern;
use crate::sandbox_name::{outside_relative_name, sandbox_name_of};
use crate::syntax::{Syntax, printable};

pub use declared_outputs::DeclaredOutputs;
pub use listings::Listings;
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
    syntax: Syntax,
    warnings: Mutex<Warnings>,
    has_checked_runtime_names: AtomicBool,
}

#[derive(Debug, Default)]
struct Warnings {
    seen: BTreeSet<String>,
    pending: Vec<String>,
}

impl CommandFiles {
    /// Creates a finder. `entries` decides which paths are uploaded. `syntax` decides whether
    /// warnings suggest command-line options or library arguments.
    pub fn new(entries: LocalEntries, syntax: Syntax) -> CommandFiles {
        CommandFiles {
            entries,
            listings: Listings::below("."),
            syntax,
            warnings: Mutex::default(),
            has_checked_runtime_names: AtomicBool::new(false),
        }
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
        // A bare `*` or `.` gets a warning instead of uploading the whole current directory. Omit
        // the warning if the command uses `cd`, because it may then mean another directory.
        let changes_directory = words.iter().any(|word| word.text == "cd");
        for word in words.iter().filter(|_| self.entries.uploads_files()) {
            if !word.pattern.as_deref().is_some_and(is_bare_star) {
                search.add_word(word, word);
            } else if !changes_directory {
                search.warn_of_all_files("* matches");
            }
        }
        if self.entries.uploads_files()
            && !changes_directory
            && scans_current_directory(command, &words)
        {
            search.warn_of_all_files(". has");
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
        row.values
            .iter()
            .filter(is_large)
            .for_each(|directory| search.warn_of_large_directory(directory));
        if row != sandbox_row && command.loses_directory(row, sandbox_row) {
            self.warn(format!(
                "a file from another directory is placed at the top of the sandbox, so {{//}} and \
                 dirname do not give its directory: use {{= s:/[^/]*$:: =}} or add {}",
                self.syntax.in_place()
            ));
        }
        let words = command.row_words(sandbox_row);
        if command.has_no_script() {
            let words = words.iter().filter(|word| !sandbox_row.values.contains(&word.text));
            words.for_each(|word| search.warn_of_unexpanded_glob(&word.text));
        }
        let original_words = (row != sandbox_row).then(|| command.row_words(row));
        // The original words can be paired with the sandbox words only if their counts match.
        let original_words = original_words.filter(|originals| originals.len() == words.len());
        for (original, word) in original_words.as_ref().unwrap_or(&words).iter().zip(&words) {
            search.add_word_of_row(original, word, sandbox_row);
        }
        // Warn about file names that are known only at run time, such as `$dir/a.fq`. Check only
        // the first task, because each check may scan the files of all tasks.
        if !self.has_checked_runtime_names.swap(true, Ordering::Relaxed) {
            let patterns = command.unknown_patterns(row);
            patterns.iter().for_each(|pattern| search.warn_of_runtime_name(pattern, row));
        }
        search.found
    }

    /// Returns `input` itself, followed by its matches if it is a glob.
    pub fn expand(&self, input: &str) -> Vec<String> {
        let matches = is_input_pattern(input).then(|| self.listings.matches(input));
        [vec![input.to_owned()], matches.unwrap_or_default()].concat()
    }

    /// Returns the warnings added since the last call.
    pub fn take_warnings(&self) -> Vec<String> {
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut warnings.pending)
    }

    fn search<'a, 'd>(&'a self, declarations: &'a Declarations<'d>) -> Search<'a, 'd> {
        Search { finder: self, declarations, found: Vec::new() }
    }

    /// Adds a warning, unless it is a duplicate.
    pub(crate) fn warn(&self, warning: String) {
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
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
            // Declared outputs are not uploaded. The exception is `--option=FILE`, for
            // compatibility with earlier releases.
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
            LocalEntry::Large => self.warn_of_large_directory(path),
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
        if local_entries::is_within_limit(&paths) {
            for path in paths.iter().filter(|path| self.finder.entries.contains(path)) {
                self.push(path, &name_of(path));
            }
        } else if self.has_undeclared_path(&paths) {
            let limit = local_entries::describe_limit();
            let syntax = self.finder.syntax;
            self.finder.warn(format!(
                "the files that {} matches are {limit}, so they are not sent: add {} or {}",
                printable(original),
                syntax.input(original),
                syntax.in_place()
            ));
        }
    }

    fn push(&mut self, path: &str, word: &str) {
        let name = outside_relative_name(word).or_else(|| sandbox_name_of(word).ok());
        let path = path.to_owned();
        self.found.extend(name.map(|name| NamedFile { path, name }));
    }

    fn warn_of_large_directory(&self, path: &str) {
        let syntax = self.finder.syntax;
        if !(self.declarations.inputs)().overlaps(path)
            && !(self.declarations.outputs)().has_name(path)
        {
            self.finder.warn(format!(
                "{} has {}, so it is not uploaded automatically: add {} or {}",
                printable(path),
                local_entries::describe_limit(),
                syntax.input(path),
                syntax.in_place()
            ));
        }
    }

    /// Warns if a name that is computed at run time, approximated by `pattern`, matches files that
    /// are not uploaded.
    fn warn_of_runtime_name(&self, pattern: &str, row: &Row) {
        let mut paths = self.finder.listings.matches(pattern);
        let inputs = (self.declarations.inputs)();
        if pattern.starts_with('/') || paths.iter().any(|path| inputs.covers(path)) {
            return;
        }
        let found = self.found.iter().map(|file| &file.path);
        let uploads: SentFiles = found.chain(&row.values).collect();
        paths.retain(|path| !uploads.covers(path) && !(self.declarations.outputs)().covers(path));
        if let Some(path) = paths.first() {
            let syntax = self.finder.syntax;
            self.finder.warn(format!(
                "the command computes a name like {}, and such files are not sent: add {} or {}",
                printable(path),
                syntax.input(pattern),
                syntax.in_place()
            ));
        }
    }

    /// Warns about a glob that matches local files but is not expanded, because the command runs
    /// without a shell. GNU parallel would expand it.
    fn warn_of_unexpanded_glob(&self, word: &str) {
        // In `a.*` and `[0-9]*`, the star belongs to a regular expression.
        let is_wildcard = word.contains('*') && !word.contains(".*") && !word.contains("]*");
        if !is_wildcard || word.starts_with('/') || self.finder.entries.contains(word) {
            return;
        }
        let mut paths = self.finder.listings.matches(word);
        paths.retain(|path| !(self.declarations.outputs)().covers(path));
        if self.has_undeclared_path(&paths) {
            self.finder.warn(
                "no shell expands the * unless the command is one quoted string, and the files that it \
                 matches are not sent: quote the whole command as one argument, or send them as inputs"
                    .to_owned(),
            );
        }
    }

    /// Warns that `*` or `.` covers only the uploaded files. `subject` is the start of the message,
    /// such as "* matches".
    fn warn_of_all_files(&self, subject: &str) {
        let mut paths = self.finder.listings.matches("*");
        paths.retain(|path| !(self.declarations.outputs)().has_name(path));
        let syntax = self.finder.syntax;
        if self.has_undeclared_path(&paths) {
            self.finder.warn(format!(
                "{subject} only the files that are sent, not all of this directory: add {} or {}",
                syntax.input("*"),
                syntax.in_place()
            ));
        }
    }

    fn has_undeclared_path(&self, paths: &[String]) -> bool {
        let inputs = (self.declarations.inputs)();
        !paths.iter().all(|path| inputs.covers(path))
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

/// Returns whether the command passes `.` to a program that scans directories, such as `find`.
fn scans_current_directory(command: &CommandPattern, words: &[CommandWord]) -> bool {
    let first = command.first_word();
    let texts = words.iter().map(|word| word.text.as_str());
    let texts = Vec::from_iter([first.as_str()].into_iter().chain(texts));
    (0..texts.len()).any(|index| {
        // Treat the next four words as this program's arguments.
        let mut arguments = texts[index + 1..].iter().take(4);
        let is_recursive =
            |argument: &&str| argument.starts_with('-') && argument.contains(['r', 'R']);
        let reads_directories = match texts[index] {
            "find" | "ls" | "du" | "tree" | "rg" => true,
            "grep" => arguments.clone().any(is_recursive),
            _ => false,
        };
        reads_directories && arguments.any(|argument| matches!(*argument, "." | "./"))
    })
}

fn is_bare_star(pattern: &str) -> bool {
    matches!(pattern.trim_start_matches("./").trim_end_matches('/'), "*" | "**")
}

/// Maximum number of warnings per command.
const WARNINGS_MAX: usize = 10;
