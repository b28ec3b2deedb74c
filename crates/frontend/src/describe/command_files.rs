//! Finds the local files that a command names, so that they can be uploaded to its sandbox.
//!
//! A file name can be a whole argument, the text after an `=`, an item of a comma-separated list,
//! or a wildcard in a script. The commands and Python's `map` share these rules. This module warns
//! about files that are named but not uploaded. `notes` reports files that turn out to be missing
//! when tasks run.

mod declared_outputs;
mod listings;
mod local_entries;
mod missing_names;
mod sent_files;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use muster_proto::RelPath;

use crate::describe::arguments::{CommandPattern, CommandWord, Row};
use crate::describe::input_pattern::is_input_pattern;
use crate::describe::sandbox_name::{relative_name, sandbox_name_of};
use crate::receive::notes::{Syntax, shown};

pub use declared_outputs::DeclaredOutputs;
pub(crate) use listings::Listings;
pub use local_entries::{LocalEntries, LocalEntry};
pub use sent_files::SentFiles;
pub(crate) use sent_files::{normalize, with_directories};

/// A file or directory to upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedFile {
    /// The path on this host.
    pub path: String,
    /// The name by which the command finds it in the sandbox.
    pub name: RelPath,
}

/// The files that options declare for a task. Both sets are computed lazily.
pub struct Declarations<'a> {
    /// Returns the outputs of all tasks.
    pub outputs: &'a dyn Fn() -> &'a DeclaredOutputs,
    /// Returns the inputs that options give to this task.
    pub inputs: &'a dyn Fn() -> SentFiles,
}

/// Finds the files that commands name.
#[derive(Debug)]
pub struct CommandFiles {
    entries: LocalEntries,
    listings: Listings,
    syntax: Syntax,
    warnings: Mutex<Warnings>,
    has_looked_for_patterns: AtomicBool,
}

#[derive(Debug, Default)]
struct Warnings {
    given: BTreeSet<String>,
    pending: Vec<String>,
}

impl CommandFiles {
    /// Finds files among `entries`. Warnings name options in `syntax`.
    pub fn new(entries: LocalEntries, syntax: Syntax) -> CommandFiles {
        CommandFiles {
            entries,
            listings: Listings::below("."),
            syntax,
            warnings: Mutex::default(),
            has_looked_for_patterns: AtomicBool::new(false),
        }
    }

    /// Returns the filter that decides which paths are uploaded.
    pub fn entries(&self) -> &LocalEntries {
        &self.entries
    }

    /// Returns the files that the words without placeholders name.
    pub fn shared(&self, command: &CommandPattern, declared: &Declarations<'_>) -> Vec<NamedFile> {
        let words = command.shared_words();
        let mut search = self.search(declared);
        // After `cd`, a star means the files of another directory.
        let changes_directory = words.iter().any(|word| word.text == "cd");
        for word in words.iter().filter(|_| self.entries.sends_files()) {
            if !word.pattern.as_deref().is_some_and(is_bare_star) {
                search.add_word(word, word);
            } else if !changes_directory {
                search.warn_of_all_files("* matches");
            }
        }
        if self.entries.sends_files() && !changes_directory && searches_here(command, &words) {
            search.warn_of_all_files(". has");
        }
        search.found
    }

    /// Returns the files that the words with placeholders name, except the arguments themselves.
    /// In `sandbox_row`, arguments from other directories have their names in the sandbox.
    pub fn own(
        &self,
        command: &CommandPattern,
        row: &Row,
        sandbox_row: &Row,
        declared: &Declarations<'_>,
    ) -> Vec<NamedFile> {
        if !self.entries.sends_files() {
            return Vec::new();
        }
        let mut search = self.search(declared);
        let is_large = |argument: &&String| self.entries.find(argument) == LocalEntry::Large;
        row.values
            .iter()
            .filter(is_large)
            .for_each(|directory| search.warn_of_directory(directory));
        if row != sandbox_row && command.loses_directory(row, sandbox_row) {
            self.warn(format!(
                "a file from another directory is placed at the top of the sandbox, so {{//}} and \
                 dirname do not give its directory: use {{= s:/[^/]*$:: =}} or add {}",
                self.syntax.in_place()
            ));
        }
        let words = command.own_words(sandbox_row);
        if command.has_no_script() {
            let words = words
                .iter()
                .filter(|word| !sandbox_row.values.contains(&word.text));
            words.for_each(|word| search.warn_of_plain_wildcard(&word.text));
        }
        let given = (row != sandbox_row).then(|| command.own_words(row));
        let given = given.filter(|given| given.len() == words.len());
        for (given, word) in given.as_ref().unwrap_or(&words).iter().zip(&words) {
            search.add_word_of_row(given, word, sandbox_row);
        }
        // Check only the first task, because each check may scan the files of all tasks.
        if !self.has_looked_for_patterns.swap(true, Ordering::Relaxed) {
            let patterns = command.unknown_patterns(row);
            patterns
                .iter()
                .for_each(|pattern| search.warn_of_unknown(pattern, row));
        }
        search.found
    }

    /// Returns the paths that the text of an input names: itself, and what it matches as a pattern.
    pub fn expand(&self, input: &str) -> Vec<String> {
        let matches = is_input_pattern(input).then(|| self.listings.matches(input));
        [vec![input.to_owned()], matches.unwrap_or_default()].concat()
    }

    /// Returns the warnings that have come up since the last call.
    pub fn take_warnings(&self) -> Vec<String> {
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut warnings.pending)
    }

    fn search<'a, 'd>(&'a self, declared: &'a Declarations<'d>) -> Search<'a, 'd> {
        let (files, found) = (self, Vec::new());
        Search {
            files,
            declared,
            found,
        }
    }

    /// Adds a warning, unless it was given before.
    pub(crate) fn warn(&self, warning: String) {
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        if warnings.given.len() < WARNINGS_MAX && warnings.given.insert(warning.clone()) {
            warnings.pending.push(warning);
        }
    }
}

/// The search for the files of one task.
struct Search<'a, 'd> {
    files: &'a CommandFiles,
    declared: &'a Declarations<'d>,
    found: Vec<NamedFile>,
}

impl Search<'_, '_> {
    fn add_word_of_row(&mut self, given: &CommandWord, word: &CommandWord, sandbox_row: &Row) {
        if word.pattern.is_none() && sandbox_row.values.contains(&word.text) {
            self.add_parts(&given.text, &word.text);
        } else {
            self.add_word(given, word);
        }
    }

    /// Adds what a word names. `given` is the same word with the arguments as the user gave them.
    fn add_word(&mut self, given: &CommandWord, word: &CommandWord) {
        let exists = || self.files.entries.contains(&word.text);
        if word.is_overwritten && exists() && (self.declared.outputs)().covers(&word.text) {
            // The existing file is the result of an earlier run.
            return;
        }
        if let Some((given, pattern)) = given.pattern.as_ref().zip(word.pattern.as_ref()) {
            self.add_matches(given, pattern);
        }
        self.add_path(&given.text, &word.text);
        self.add_parts(&given.text, &word.text);
    }

    /// Adds the files in `--config=FILE`, `if=FILE` and `FILE,FILE`.
    fn add_parts(&mut self, given: &str, word: &str) {
        for (given, part) in parts_of(given).zip(parts_of(word)) {
            // Earlier releases send the value of an option even if it is an output.
            let is_value = word.starts_with('-') && word.ends_with(part);
            let exists = || self.files.entries.find(given) != LocalEntry::None;
            if is_value || exists() && !(self.declared.outputs)().has_name(part) {
                self.add_path(given, part);
            }
        }
    }

    fn add_path(&mut self, given: &str, word: &str) {
        // An absolute path means the same at the worker.
        if word.starts_with('/') {
            return;
        }
        // A file whose name is derived from an argument, such as a paired file, is in the
        // argument's directory.
        let is_beside = given != word
            && self.files.entries.find(given) != LocalEntry::None
            && !(self.declared.outputs)().has_name(word);
        let path = if is_beside { given } else { word };
        match self.files.entries.find(path) {
            LocalEntry::Uploaded => self.push(path, word),
            LocalEntry::Large => self.warn_of_directory(path),
            LocalEntry::None => {}
        }
    }

    fn add_matches(&mut self, given: &str, pattern: &str) {
        if pattern.starts_with('/') {
            return;
        }
        let (given_base, base) = (listings::base_of(given), listings::base_of(pattern));
        let name_of =
            |path: &str| format!("{base}{}", path.strip_prefix(&given_base).unwrap_or(path));
        let mut paths = self.files.listings.matches(given);
        paths.retain(|path| !(self.declared.outputs)().is_result_of(pattern, &name_of(path)));
        if local_entries::is_within_limit(&paths) {
            for path in paths
                .iter()
                .filter(|path| self.files.entries.contains(path))
            {
                self.push(path, &name_of(path));
            }
        } else if self.lacks_any(&paths) {
            let (limit, syntax) = (local_entries::describe_limit(), self.files.syntax);
            self.files.warn(format!(
                "the files that {} matches are {limit}, so they are not sent: add {} or {}",
                shown(given),
                syntax.input(given),
                syntax.in_place()
            ));
        }
    }

    fn push(&mut self, path: &str, word: &str) {
        let name = relative_name(word).or_else(|| sandbox_name_of(word).ok());
        let path = path.to_owned();
        self.found.extend(name.map(|name| NamedFile { path, name }));
    }

    fn warn_of_directory(&self, path: &str) {
        let syntax = self.files.syntax;
        if !(self.declared.inputs)().overlaps(path) && !(self.declared.outputs)().has_name(path) {
            self.files.warn(format!(
                "{} has {}, so it is not uploaded automatically: add {} or {}",
                shown(path),
                local_entries::describe_limit(),
                syntax.input(path),
                syntax.in_place()
            ));
        }
    }

    /// Warns of a name that only the task can compute, if its `pattern` matches files that are not
    /// uploaded.
    fn warn_of_unknown(&self, pattern: &str, row: &Row) {
        let mut paths = self.files.listings.matches(pattern);
        let inputs = (self.declared.inputs)();
        if pattern.starts_with('/') || paths.iter().any(|path| inputs.covers(path)) {
            return;
        }
        let found = self.found.iter().map(|file| &file.path);
        let sent: SentFiles = found.chain(&row.values).collect();
        paths.retain(|path| !sent.covers(path) && !(self.declared.outputs)().covers(path));
        if let Some(path) = paths.first() {
            let syntax = self.files.syntax;
            self.files.warn(format!(
                "the command computes a name like {}, and such files are not sent: add {} or {}",
                shown(path),
                syntax.input(pattern),
                syntax.in_place()
            ));
        }
    }

    /// Warns of a word that GNU parallel would give to a shell, and that matches files of this host.
    fn warn_of_plain_wildcard(&self, word: &str) {
        // In `a.*` and `[0-9]*`, the star belongs to a regular expression.
        let is_wildcard = word.contains('*') && !word.contains(".*") && !word.contains("]*");
        if !is_wildcard || word.starts_with('/') || self.files.entries.contains(word) {
            return;
        }
        let mut paths = self.files.listings.matches(word);
        paths.retain(|path| !(self.declared.outputs)().covers(path));
        if self.lacks_any(&paths) {
            self.files.warn(
                "no shell expands the * unless the command is one quoted string, and the files that it \
                 matches are not sent: quote the whole command as one argument, or send them as inputs"
                    .to_owned(),
            );
        }
    }

    /// Warns of a word that stands for all files. `subject` is the word with its verb.
    fn warn_of_all_files(&self, subject: &str) {
        let mut paths = self.files.listings.matches("*");
        paths.retain(|path| !(self.declared.outputs)().has_name(path));
        let syntax = self.files.syntax;
        if self.lacks_any(&paths) {
            self.files.warn(format!(
                "{subject} only the files that are sent, not all of this directory: add {} or {}",
                syntax.input("*"),
                syntax.in_place()
            ));
        }
    }

    fn lacks_any(&self, paths: &[String]) -> bool {
        let inputs = (self.declared.inputs)();
        !paths.iter().all(|path| inputs.covers(path))
    }
}

/// Returns the text after each of a word's first two `=` signs, and the items of a trailing
/// comma-separated list.
pub(crate) fn parts_of(word: &str) -> impl Iterator<Item = &str> {
    let equals = word.match_indices('=').take(2);
    let values = equals.map(|(at, _)| &word[at + 1..]);
    let last = word.split_once('=').map_or(word, |(_, value)| value);
    // Commas in a script or a sentence do not make a list.
    let is_list = last.contains(',') && !last.contains(", ") && !last.contains('\n');
    values.chain(last.split(',').filter(move |_| is_list))
}

/// Whether a program that reads whole directories gets `.` as one of its first arguments.
fn searches_here(command: &CommandPattern, words: &[CommandWord]) -> bool {
    let first = command.first_word();
    let texts = words.iter().map(|word| word.text.as_str());
    let texts = Vec::from_iter([first.as_str()].into_iter().chain(texts));
    (0..texts.len()).any(|at| {
        let mut arguments = texts[at + 1..].iter().take(4);
        let is_recursive =
            |argument: &&str| argument.starts_with('-') && argument.contains(['r', 'R']);
        let reads_directories = match texts[at] {
            "find" | "ls" | "du" | "tree" | "rg" => true,
            "grep" => arguments.clone().any(is_recursive),
            _ => false,
        };
        reads_directories && arguments.any(|argument| matches!(*argument, "." | "./"))
    })
}

fn is_bare_star(pattern: &str) -> bool {
    matches!(
        pattern.trim_start_matches("./").trim_end_matches('/'),
        "*" | "**"
    )
}

/// The most warnings for one command.
const WARNINGS_MAX: usize = 10;
