//! Reports *discarded* files, and suggests `--output` patterns that would download them.
//!
//! A worker discards the files that a task wrote but that no output option names. It lists them in
//! the task's result with `DropReason::Unnamed`.
//!
//! The user is warned at once about the first task with discarded files (`warn_of_discarded`). A
//! note in the final summary covers all tasks (`describe`).

use std::collections::BTreeMap;

use muster_describe::syntax::Syntax;
use muster_proto::outcome::{DropReason, RunResult};

use super::Occurrences;

/// The discarded files of one command's tasks.
#[derive(Debug, Default)]
pub(super) struct DiscardedFiles {
    files: Occurrences,
    /// The suggested patterns, as a map from (directory depth, file pattern) to directories. For
    /// example, `out/*/*.csv` is the entry `(2, "*.csv") => ["out", "*"]`.
    patterns: BTreeMap<(usize, String), Vec<String>>,
    /// Whether several tasks write a file with the same name.
    has_same_name: bool,
    /// Whether a later task needed a pattern that the first task did not, for example `*.png` in
    /// addition to `*.csv`. The warning about the first task was then incomplete.
    has_later_patterns: bool,
}

/// Returns the warning for the first task whose files were discarded.
///
/// `returns_whole_directory` is set if the task had `--output .`. Files are then discarded only if
/// they match an exclusion pattern, such as one from `--exclude-input`.
///
/// The task's `arguments` make the suggestion fit other tasks too: with the argument `mouse`, the
/// file `mouse/a.csv` yields the pattern `*/*.csv`.
pub fn warn_of_discarded(
    run_result: &RunResult,
    syntax: Syntax,
    returns_whole_directory: bool,
    arguments: &[String],
) -> Option<String> {
    let names = Vec::from_iter(
        run_result.dropped_names(DropReason::Unnamed).map(|name| name.as_str().to_owned()),
    );
    let top_level_name = names.first()?.split('/').next()?.to_owned();
    let remedy = match syntax {
        _ if returns_whole_directory => format!(
            "Their paths are excluded; to keep them, name them, as in {}",
            syntax.option("output", &[top_level_name])
        ),
        Syntax::Python => r#"To keep all files, use in_place=True or output=".""#.to_owned(),
        Syntax::CommandLine => {
            let mut discarded = DiscardedFiles::default();
            discarded.add(run_result);
            discarded.generalize(arguments);
            format!(
                "To keep all files, use --in-place or --output .\n   To keep only these, {}",
                discarded.remedy(syntax)
            )
        }
    };
    Some(format!(
        "files that a task wrote in its sandbox were discarded: {}. {remedy}",
        muster_describe::syntax::format_list(&names)
    ))
}

impl DiscardedFiles {
    pub(super) fn add(&mut self, run_result: &RunResult) {
        let discarded = run_result.dropped_names(DropReason::Unnamed);
        let names: Vec<String> = discarded.map(|name| name.as_str().to_owned()).collect();
        if names.is_empty() {
            return;
        }
        let patterns_before = self.patterns.len();
        names.iter().for_each(|name| self.widen_patterns(name));
        self.has_later_patterns |= self.files.tasks > 0 && self.patterns.len() > patterns_before;
        self.has_same_name |= names.iter().any(|name| self.files.names.contains(name));
        self.files.add(names);
    }

    /// Replaces directory names that probably depend on the task's arguments with `*`, so that the
    /// patterns match other tasks too.
    fn generalize(&mut self, arguments: &[String]) {
        let is_separator = |letter: char| !letter.is_alphanumeric();
        let argument_tokens =
            Vec::from_iter(arguments.iter().flat_map(|argument| argument.split(is_separator)));
        let varies = |name: &str| {
            name.contains(char::is_numeric)
                || name
                    .split(is_separator)
                    .any(|word| !word.is_empty() && argument_tokens.contains(&word))
        };
        // If no file name seems to depend on the arguments, other tasks will write the same names.
        self.has_same_name =
            !arguments.is_empty() && !self.files.names.iter().any(|name| varies(name));
        for directory in self.patterns.values_mut().flatten().filter(|directory| varies(directory))
        {
            "*".clone_into(directory);
        }
    }

    /// Makes the patterns match `name` too, by adding a pattern or replacing directories with `*`.
    fn widen_patterns(&mut self, name: &str) {
        let is_plain = |text: &str| {
            text.chars().all(|character| character.is_alphanumeric() || " _-.".contains(character))
        };
        let (directory, base) = name.rsplit_once('/').unwrap_or(("", name));
        let extension = base.rsplit_once('.').map(|(_, extension)| extension);
        // Ignore numeric extensions, which tend to differ from task to task.
        let extension = extension
            .filter(|extension| is_plain(extension) && extension.starts_with(char::is_alphabetic));
        let file_pattern = extension.map_or("*".to_owned(), |extension| format!("*.{extension}"));
        let directories = directory.split('/').filter(|part| !part.is_empty());
        let mut parts: Vec<String> =
            directories.map(|part| if is_plain(part) { part } else { "*" }.to_owned()).collect();
        let mut key = (parts.len(), file_pattern);
        if self.patterns.len() >= PATTERNS_MAX && !self.patterns.contains_key(&key) {
            (key, parts) = ((0, "*".to_owned()), Vec::new());
        }
        let existing = self.patterns.entry(key).or_insert_with(|| parts.clone());
        for (existing, _) in
            existing.iter_mut().zip(&parts).filter(|(existing, part)| existing != part)
        {
            "*".clone_into(existing);
        }
    }

    /// Returns a note for the summary, unless [`warn_of_discarded`] has already said everything.
    pub(super) fn describe(&self, syntax: Syntax) -> Option<String> {
        // Always return the note for Python, because it becomes a `UserWarning`, the only form that
        // a script can catch.
        (self.has_later_patterns || syntax == Syntax::Python && self.files.tasks > 0).then(|| {
            format!(
                "{} wrote undeclared files: {}; to keep all of them, {}",
                self.files.tasks(),
                self.files.names(),
                self.remedy(syntax)
            )
        })
    }

    fn remedy(&self, syntax: Syntax) -> String {
        let join = |((_, file_pattern), parts): (&(usize, String), &Vec<String>)| {
            String::from_iter(parts.iter().map(|part| format!("{part}/"))) + file_pattern
        };
        let mut patterns: Vec<String> = self.patterns.iter().map(join).collect();
        if patterns.iter().any(|pattern| pattern == "*") {
            patterns = vec!["*".to_owned()];
        }
        // Suggest separate output directories only for the CLI, because Python's `map` already
        // creates one per task.
        let needs_separate_dirs = self.has_same_name && syntax == Syntax::CommandLine;
        let directories = if needs_separate_dirs { " --output-dir 'run{#}'" } else { "" };
        format!("add {}{directories}", syntax.option("output", &patterns))
    }
}

/// Maximum number of patterns in one hint. Beyond this, the hint suggests `*`.
const PATTERNS_MAX: usize = 4;
