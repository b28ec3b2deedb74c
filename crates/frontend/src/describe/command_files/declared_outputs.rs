//! The outputs that an ensemble's tasks declare. An existing file with a matching name may be the
//! result of an earlier run.

use std::collections::{HashMap, HashSet};

use muster_executor::glob::PathPattern;

use super::sent_files::{normalize, with_directories};
use crate::describe::sandbox_path::is_pattern;

/// Names and patterns of outputs.
#[derive(Debug, Default)]
pub struct DeclaredOutputs {
    names: HashSet<String>,
    /// The patterns, by their text before the first wildcard.
    patterns: HashMap<String, Vec<String>>,
    /// The directories above the outputs, and whether one of them has a wildcard.
    directories: HashSet<String>,
    has_pattern_directory: bool,
}

impl DeclaredOutputs {
    /// Adds a name or a pattern.
    pub fn add(&mut self, text: &str) {
        if let Some((directory, _)) = normalize(text).rsplit_once('/') {
            self.has_pattern_directory |= is_pattern(directory);
            self.directories
                .extend(with_directories(directory).map(str::to_owned));
        }
        if !is_pattern(text) {
            self.names.insert(normalize(text));
            return;
        }
        let parts = text.split('/').filter(|part| !matches!(*part, "" | "."));
        let pattern = Vec::from_iter(parts).join("/");
        let prefix = normalize(pattern.split(['*', '?', '[']).next().unwrap_or_default());
        let known = self.patterns.entry(prefix).or_default();
        if !known.contains(&pattern) {
            known.push(pattern);
        }
    }

    /// Whether an output has exactly this name.
    pub fn has_name(&self, path: &str) -> bool {
        self.names.contains(&normalize(path))
    }

    /// Returns whether an output may lie below a directory.
    pub(crate) fn may_be_below(&self, directory: &str) -> bool {
        self.directories.contains(directory) || self.has_pattern_directory
    }

    /// Whether an output names or matches `path`. Patterns that match everything are ignored.
    pub fn covers(&self, path: &str) -> bool {
        self.covering(path)
            .iter()
            .any(|output| !output.trim_matches(['*', '/']).is_empty())
    }

    /// Whether a `path` that the wildcard of a command matches is an output. An output that is
    /// broader than the wildcard, as `*.fq` is for `s1_L*.fq`, also matches the inputs.
    pub(super) fn is_result_of(&self, wildcard: &str, path: &str) -> bool {
        let wildcard = wildcard.trim_start_matches("./");
        let is_broader =
            |output: &&str| *output != wildcard && PathPattern::new(output).covers(wildcard);
        self.has_name(path) || !self.covering(path).iter().all(is_broader)
    }

    /// Returns the outputs that are `path`, match it, or are a directory above it.
    fn covering(&self, path: &str) -> Vec<&str> {
        let path = normalize(path);
        let names = with_directories(&path).filter_map(|ancestor| self.names.get(ancestor));
        let ends = path.char_indices().map(|(at, _)| at).chain([path.len()]);
        let patterns = ends
            .filter_map(|end| self.patterns.get(&path[..end]))
            .flatten();
        let patterns = patterns.filter(|pattern| PathPattern::new(pattern).covers(&path));
        names.chain(patterns).map(String::as_str).collect()
    }
}
