//! The output names and patterns that a run's tasks declare.
//!
//! An existing file that a command mentions is not always an input. If the file matches a declared
//! output, it may be left over from an earlier run.

use std::collections::{HashMap, HashSet};

use muster_store::glob::{PathPattern, is_pattern};
use muster_study::paths::{normalize, with_directories};

/// Names and patterns of outputs.
#[derive(Debug, Default)]
pub struct DeclaredOutputs {
    names: HashSet<String>,
    /// The patterns, keyed by their literal prefix.
    patterns: HashMap<String, Vec<String>>,
}

impl DeclaredOutputs {
    /// Adds a name or a pattern.
    pub fn add(&mut self, text: &str) {
        if !is_pattern(text) {
            self.names.insert(normalize(text));
            return;
        }
        let parts = text.split('/').filter(|part| !matches!(*part, "" | "."));
        let pattern = Vec::from_iter(parts).join("/");
        let prefix = normalize(pattern.split(['*', '?', '[']).next().unwrap_or_default());
        let same_prefix = self.patterns.entry(prefix).or_default();
        if !same_prefix.contains(&pattern) {
            same_prefix.push(pattern);
        }
    }

    /// Whether an output has exactly this name.
    pub fn has_name(&self, path: &str) -> bool {
        self.names.contains(&normalize(path))
    }

    /// Whether an output names or matches `path`. Patterns that match everything are ignored.
    pub fn covers(&self, path: &str) -> bool {
        self.outputs_covering(path).iter().any(|output| !output.trim_matches(['*', '/']).is_empty())
    }

    /// Returns whether `path` is a result of the tasks rather than an input. `glob` is the pattern
    /// in the command that matched `path`.
    ///
    /// Output patterns that are broader than the glob are ignored. For example, if the command
    /// reads `s1_L*.fq` and declares the output `*.fq`, then `s1_L1.fq` is still an input.
    pub(super) fn is_result_of(&self, glob: &str, path: &str) -> bool {
        let glob = glob.trim_start_matches("./");
        let is_broader = |output: &&str| *output != glob && PathPattern::new(output).covers(glob);
        self.has_name(path) || !self.outputs_covering(path).iter().all(is_broader)
    }

    /// Returns the outputs that equal `path`, match it, or are one of its ancestors.
    fn outputs_covering(&self, path: &str) -> Vec<&str> {
        let path = normalize(path);
        let names = with_directories(&path).filter_map(|ancestor| self.names.get(ancestor));
        let prefix_lengths = path.char_indices().map(|(offset, _)| offset).chain([path.len()]);
        let patterns = prefix_lengths.filter_map(|end| self.patterns.get(&path[..end])).flatten();
        let patterns = patterns.filter(|pattern| PathPattern::new(pattern).covers(&path));
        names.chain(patterns).map(String::as_str).collect()
    }
}
