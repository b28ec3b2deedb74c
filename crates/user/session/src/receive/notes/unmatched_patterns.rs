//! Warns of `--output` patterns, such as `*.png`, that have matched no file in any task.
//!
//! A pattern may contain placeholders for the task's arguments, as in `{}/*.png`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use muster_proto::RelPath;
use muster_proto::os_text::local_path;
use muster_proto::os_text::printable;
use muster_proto::outcome::RunResult;
use muster_store::glob::{PathPattern, SEARCH_STEPS_MAX};
use muster_study::records::submitted_tasks::OutputPatterns;

/// The output patterns of tasks that were submitted together, as long as no file has matched them.
#[derive(Debug, Default)]
pub struct UnmatchedPatterns {
    patterns: Vec<PendingPattern>,
    /// The working directory, if the tasks use `--in-place`. These tasks return no files, so the
    /// directory is searched at the end instead.
    in_place: Option<PathBuf>,
}

#[derive(Debug)]
struct PendingPattern {
    /// The pattern as the user wrote it, including placeholders.
    text: String,
    /// Whether the pattern applies to failed tasks instead of successful tasks.
    is_for_failures: bool,
    /// `text` with its placeholders filled in, once for each task to which the pattern applied.
    expansions: BTreeSet<String>,
}

impl UnmatchedPatterns {
    /// Starts with all patterns unmatched.
    pub fn new(outputs: &OutputPatterns) -> UnmatchedPatterns {
        let lists = [(&outputs.on_success, false), (&outputs.on_failure, true)];
        let patterns = lists.into_iter().flat_map(|(texts, is_for_failures)| {
            texts.iter().map(move |text| PendingPattern {
                text: text.clone(),
                is_for_failures,
                expansions: BTreeSet::new(),
            })
        });
        UnmatchedPatterns {
            patterns: patterns.collect(),
            in_place: outputs.in_place.as_deref().map(local_path),
        }
    }

    /// Removes the patterns that a task's outputs match. `packed_entries` are the names in its
    /// archives. The task's arguments are unknown, so placeholders match any text.
    pub fn add(&mut self, ran: &RunResult, packed_entries: &[RelPath]) {
        self.add_filled(ran, packed_entries, widen_placeholders);
    }

    /// Like `add`, for a task with known arguments. `fill` expands a pattern's placeholders.
    pub fn add_filled(
        &mut self,
        ran: &RunResult,
        packed_entries: &[RelPath],
        fill: impl Fn(&str) -> String,
    ) {
        let names = ran
            .outputs
            .iter()
            .filter(|output| output.is_written_file())
            .map(|output| &output.name)
            .chain(packed_entries);
        self.patterns.retain_mut(|pattern| {
            let expanded = fill(&pattern.text);
            let parsed = PathPattern::new(&expanded);
            if pattern.is_for_failures == ran.result.is_err() {
                let is_below_limit = pattern.expansions.len() < EXPANSIONS_MAX;
                pattern.expansions.insert(if is_below_limit {
                    expanded
                } else {
                    widen_placeholders(&pattern.text)
                });
            }
            !names.clone().any(|name| parsed.covers(name.as_str()))
        });
    }

    /// Returns a warning for each pattern without a match.
    pub fn warnings(&self) -> Vec<String> {
        let unmatched = self.patterns.iter().filter(|pattern| self.is_unmatched(pattern));
        let unmatched = unmatched.map(|pattern| {
            format!("the output pattern '{}' matched nothing in any task", printable(&pattern.text))
        });
        unmatched.collect()
    }

    /// Whether a pattern that matched no returned file deserves a warning. It must have applied to
    /// some task and, with `--in-place`, must match nothing in the working directory either.
    fn is_unmatched(&self, pattern: &PendingPattern) -> bool {
        let mut steps_left = SEARCH_STEPS_MAX;
        !pattern.expansions.is_empty()
            && self.in_place.as_ref().is_none_or(|dir| {
                pattern
                    .expansions
                    .iter()
                    .all(|text| PathPattern::new(text).matches_nothing_in(dir, &mut steps_left))
            })
    }
}

/// Replaces each placeholder with wildcards that match any argument, including a path. For example,
/// `out/r{}_*.txt` becomes `out/**/*_*.txt`.
fn widen_placeholders(pattern: &str) -> String {
    let mut widened = String::new();
    let mut rest = pattern;
    while let Some((before, after)) = rest.split_once('{')
        && let Some((_, after)) = after.split_once('}')
    {
        widened += before;
        widened.truncate(widened.rfind('/').map_or(0, |slash| slash + 1));
        // Before a slash, also match zero directories, because the value may be `.`.
        widened += if after.starts_with('/') { "**" } else { "**/*" };
        rest = after.trim_start_matches('*');
    }
    widened + rest
}

/// Maximum number of expansions stored per pattern. Further ones are replaced by a wildcard
/// pattern.
const EXPANSIONS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_argument_matches_any_path() {
        for (pattern, matching, non_matching) in [
            ("{//}/*.txt", "a.txt", "a.dat"),
            ("out/r{}_*.txt", "out/rd/a_1.txt", "in/ra_1.txt"),
            ("{1}-{2}/*/x", "a-b/c/x", "a-b/c/y"),
        ] {
            let widened = PathPattern::new(&widen_placeholders(pattern));
            assert!(widened.covers(matching) && !widened.covers(non_matching), "{pattern}");
        }
    }
}
