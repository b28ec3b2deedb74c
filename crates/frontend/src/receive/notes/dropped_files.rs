//! Reports files that tasks wrote but did not declare as outputs, and suggests patterns that would
//! download them.

use std::collections::BTreeMap;

use muster_proto::outcome::{DropReason, RunResult};

use super::{Occurrences, Syntax};

/// The files that are gone with their sandboxes.
#[derive(Debug, Default)]
pub(super) struct DroppedFiles {
    files: Occurrences,
    /// The components of a pattern for each depth and extension.
    patterns: BTreeMap<(usize, String), Vec<String>>,
    /// Whether two tasks have written a file of one name.
    has_same_name: bool,
    /// Whether a later task has written a kind of file that the first warning did not cover.
    has_other_kinds: bool,
}

/// Returns the warning for the first task whose files were discarded. `is_whole` says that it had
/// the output `.`, so that these files are excluded ones. The task's `arguments` show which parts
/// of the paths will differ for the other tasks.
pub fn warn_of_discarded(
    ran: &RunResult,
    syntax: Syntax,
    is_whole: bool,
    arguments: &[String],
) -> Option<String> {
    let names = Vec::from_iter(
        ran.dropped_names(DropReason::Unnamed)
            .map(|name| name.as_str().to_owned()),
    );
    let top = names.first()?.split('/').next()?.to_owned();
    let remedy = match syntax {
        _ if is_whole => format!(
            "Their paths are excluded; to keep them, name them, as in {}",
            syntax.option("output", &[top])
        ),
        Syntax::Python => r#"To keep all files, use in_place=True or output=".""#.to_owned(),
        Syntax::CommandLine => {
            let mut dropped = DroppedFiles::default();
            dropped.add(ran);
            dropped.generalize(arguments);
            format!(
                "To keep all files, use --in-place or --output .\n   To keep only these, {}",
                dropped.remedy(syntax)
            )
        }
    };
    Some(format!(
        "files that a task wrote in its sandbox were discarded: {}. {remedy}",
        super::list(&names)
    ))
}

impl DroppedFiles {
    pub(super) fn add(&mut self, ran: &RunResult) {
        let unnamed = ran.dropped_names(DropReason::Unnamed);
        let names: Vec<String> = unnamed.map(|name| name.as_str().to_owned()).collect();
        if names.is_empty() {
            return;
        }
        let kinds = self.patterns.len();
        names.iter().for_each(|name| self.widen_patterns(name));
        self.has_other_kinds |= self.files.tasks > 0 && self.patterns.len() > kinds;
        self.has_same_name |= names.iter().any(|name| self.files.names.contains(name));
        self.files.add(names);
    }

    /// Makes the patterns of one task fit the tasks with other arguments.
    fn generalize(&mut self, arguments: &[String]) {
        let is_separator = |letter: char| !letter.is_alphanumeric();
        let given = Vec::from_iter(
            arguments
                .iter()
                .flat_map(|argument| argument.split(is_separator)),
        );
        let varies = |name: &str| {
            name.contains(char::is_numeric)
                || name
                    .split(is_separator)
                    .any(|word| !word.is_empty() && given.contains(&word))
        };
        self.has_same_name =
            !arguments.is_empty() && !self.files.names.iter().any(|name| varies(name));
        for directory in self
            .patterns
            .values_mut()
            .flatten()
            .filter(|directory| varies(directory))
        {
            "*".clone_into(directory);
        }
    }

    fn widen_patterns(&mut self, name: &str) {
        let is_plain = |text: &str| {
            text.chars()
                .all(|character| character.is_alphanumeric() || " _-.".contains(character))
        };
        let (directory, base) = name.rsplit_once('/').unwrap_or(("", name));
        let extension = base.rsplit_once('.').map(|(_, extension)| extension);
        // An extension with a number differs from task to task.
        let extension = extension
            .filter(|extension| is_plain(extension) && extension.starts_with(char::is_alphabetic));
        let last = extension.map_or("*".to_owned(), |extension| format!("*.{extension}"));
        let directories = directory.split('/').filter(|part| !part.is_empty());
        let mut parts: Vec<String> = directories
            .map(|part| if is_plain(part) { part } else { "*" }.to_owned())
            .collect();
        let mut key = (parts.len(), last);
        if self.patterns.len() >= PATTERNS_MAX && !self.patterns.contains_key(&key) {
            (key, parts) = ((0, "*".to_owned()), Vec::new());
        }
        let known = self.patterns.entry(key).or_insert_with(|| parts.clone());
        for (known, _) in known
            .iter_mut()
            .zip(&parts)
            .filter(|(known, part)| known != part)
        {
            "*".clone_into(known);
        }
    }

    /// Returns a note for the summary, unless [`warn_of_discarded`] has already said everything.
    pub(super) fn describe(&self, syntax: Syntax) -> Option<String> {
        // A script can only catch the summary, which Python issues as a `UserWarning`.
        (self.has_other_kinds || syntax == Syntax::Python && self.files.tasks > 0).then(|| {
            format!(
                "{} wrote undeclared files: {}; to keep all of them, {}",
                self.files.tasks(),
                self.files.names(),
                self.remedy(syntax)
            )
        })
    }

    fn remedy(&self, syntax: Syntax) -> String {
        let join = |((_, last), parts): (&(usize, String), &Vec<String>)| {
            String::from_iter(parts.iter().map(|part| format!("{part}/"))) + last
        };
        let mut patterns: Vec<String> = self.patterns.iter().map(join).collect();
        if patterns.iter().any(|pattern| pattern == "*") {
            patterns = vec!["*".to_owned()];
        }
        // Python's `map` gives each task a directory by itself.
        let is_apart = self.has_same_name && syntax == Syntax::CommandLine;
        let directories = if is_apart {
            " --output-dir 'run{#}'"
        } else {
            ""
        };
        format!("add {}{directories}", syntax.option("output", &patterns))
    }
}

/// The most patterns in one hint. Beyond this, the hint suggests `*`.
const PATTERNS_MAX: usize = 4;
