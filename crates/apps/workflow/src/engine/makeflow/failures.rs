//! Groups rules that fail in the same way, so that a typo in 500 rules is reported once.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use muster_proto::logs::task_record::without_numbers;

/// A hash of a failure's cause and standard error. It ignores the names of the rule's own files,
/// and any numbers in standard error, so that similar failures get the same pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FailurePattern(u64);

impl FailurePattern {
    /// Computes the pattern. `files` are the inputs and outputs of the rule that failed.
    pub fn new(cause: &str, stderr: &[u8], files: &BTreeSet<&str>) -> FailurePattern {
        let is_kept = |word: &&str| !files.contains(word.trim_matches(PUNCTUATION));
        let mut hasher = DefaultHasher::new();
        for word in cause.split_whitespace().filter(is_kept) {
            word.hash(&mut hasher);
        }
        let stderr = String::from_utf8_lossy(stderr);
        for word in stderr.split_whitespace().filter(is_kept) {
            without_numbers(word).hash(&mut hasher);
        }
        FailurePattern(hasher.finish())
    }
}

/// The failed rules of one run, by pattern.
#[derive(Debug, Default)]
pub struct Failures {
    /// For each pattern, the one rule whose retries are reported.
    retried: BTreeMap<FailurePattern, u32>,
    /// The index of each pattern in `groups`.
    indices: BTreeMap<FailurePattern, usize>,
    groups: Vec<FailureGroup>,
}

/// Rules that failed permanently with the same pattern.
#[derive(Debug, PartialEq, Eq)]
pub struct FailureGroup {
    /// The cause of the first rule's failure.
    pub cause: String,
    /// The first rule that failed.
    pub first: u32,
    /// The other rules, in the order in which they failed.
    pub others: Vec<u32>,
}

impl Failures {
    /// Records an attempt that is retried. Returns whether to report it.
    pub fn add_retry(&mut self, pattern: FailurePattern, rule: u32) -> bool {
        *self.retried.entry(pattern).or_insert(rule) == rule
    }

    /// Records a rule's last attempt. Returns whether to report it.
    pub fn add(&mut self, pattern: FailurePattern, rule: u32, cause: &str) -> bool {
        if let Some(index) = self.indices.get(&pattern) {
            self.groups[*index].others.push(rule);
            return false;
        }
        self.indices.insert(pattern, self.groups.len());
        self.groups.push(FailureGroup { cause: cause.to_owned(), first: rule, others: Vec::new() });
        true
    }

    /// Returns the groups in the order in which they first failed.
    pub fn groups(&self) -> &[FailureGroup] {
        &self.groups
    }
}

/// Characters that commonly surround a file name in an error message.
const PUNCTUATION: [char; 8] = ['\'', '"', '`', '\u{2018}', '\u{2019}', ':', ',', ';'];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_ignores_rule_files_and_numbers_in_stderr() {
        assert_eq!(
            pattern("did not make a.out", "cat: 'a.in': line 7", "a"),
            pattern("did not make b.out", "cat: 'b.in': line 12", "b")
        );
    }

    #[test]
    fn pattern_depends_on_exit_code_and_message() {
        let first = pattern("ended with exit code 1", "no memory", "a");
        assert_ne!(first, pattern("ended with exit code 2", "no memory", "a"));
        assert_ne!(first, pattern("ended with exit code 1", "no disk", "a"));
    }

    #[test]
    fn only_the_first_rule_of_a_pattern_is_reported() {
        let typo = pattern("x", "", "a");
        let other = pattern("y", "", "a");
        let mut failures = Failures::default();

        // Rules 4 and 5 have the same typo, and rule 6 fails differently. Each call returns whether
        // to report the failure.
        let retries = [4, 5, 4].map(|rule| failures.add_retry(typo, rule));
        let ends = [(typo, 4), (other, 6), (typo, 5)];
        let ends = ends.map(|(pattern, rule)| failures.add(pattern, rule, "x"));

        assert_eq!(retries, [true, false, true]);
        assert_eq!(ends, [true, true, false]);
        let groups = failures.groups().iter();
        let groups: Vec<_> = groups.map(|group| (group.first, group.others.clone())).collect();
        assert_eq!(groups, [(4, vec![5]), (6, vec![])]);
    }

    /// Returns the pattern for a rule whose files are `{stem}.in` and `{stem}.out`.
    fn pattern(cause: &str, stderr: &str, stem: &str) -> FailurePattern {
        let input = format!("{stem}.in");
        let output = format!("{stem}.out");
        FailurePattern::new(cause, stderr.as_bytes(), &[&*input, &*output].into())
    }
}
