//! Lists the skipped test cases, and decides whether they fail the run.
//!
//! `muster_testkit` and the pytest plug-in `tests/pytest/skip_log.py` append to the test log. A
//! line has four tab-separated fields: event, test, case and reason. The events are `skipped`,
//! `ran`, `needs-root` and `needs-user` (the case needs an unprivileged user). The log also has the
//! lines of [`costs::EVENT`].

use std::collections::{BTreeMap, BTreeSet};
use std::{env, fs};

use anyhow::{Context as _, Result, bail};

use crate::{cargo, costs};

/// The environment variable that holds the log's path.
pub const LOG_VARIABLE: &str = "MUSTER_SKIP_LOG";
/// The file that lists the cases that may be skipped in CI.
const ALLOWED_FILE: &str = ".config/allowed-skips.txt";

/// A parsed skip log.
#[derive(Default)]
pub struct SkipLog {
    /// The reason for each skipped case, keyed by `TEST` or `TEST (CASE)`.
    reasons: BTreeMap<String, String>,
    /// The tests that asked for root.
    pub tests_needing_root: BTreeSet<String>,
}

/// Which skips are allowed.
pub enum SkipPolicy {
    /// All skips are allowed, as on a developer's machine.
    Any,
    /// Only the named skips are allowed, as in CI.
    Listed(BTreeSet<String>),
}

/// The list of skipped cases that is printed at the end of a run.
pub struct SkipReport {
    /// The lines to print.
    pub text: String,
    /// The skipped cases that the policy does not accept.
    pub rejected: Vec<String>,
}

impl SkipLog {
    /// Parses a log. A test may run twice, as an unprivileged user and as root. A case that needs
    /// one of these users counts as skipped only if it ran neither time.
    pub fn parse(text: &str) -> Result<Self> {
        let mut log = Self::default();
        let mut wrong_user = BTreeMap::new();
        let mut ran = BTreeSet::new();
        for line in text.lines() {
            let [event, test, case, reason] = line.split('\t').collect::<Vec<_>>()[..] else {
                bail!("the skip log has a malformed line: {line}");
            };
            let name = if case.is_empty() { test.to_owned() } else { format!("{test} ({case})") };
            match event {
                "skipped" => {
                    log.reasons.insert(name, reason.to_owned());
                }
                "needs-root" => {
                    log.tests_needing_root.insert(test.to_owned());
                    wrong_user.insert(name, reason.to_owned());
                }
                "needs-user" => {
                    wrong_user.insert(name, reason.to_owned());
                }
                "ran" => {
                    ran.insert(name);
                }
                costs::EVENT => {}
                _ => bail!("the skip log has an unknown event: {line}"),
            }
        }
        wrong_user.retain(|name, _| !ran.contains(name));
        log.reasons.extend(wrong_user);
        Ok(log)
    }

    /// Lists the skipped cases, and marks the cases that the policy does not allow.
    pub fn report(&self, policy: &SkipPolicy) -> SkipReport {
        let mut text = format!("skipped test cases: {}\n", self.reasons.len());
        for (name, reason) in &self.reasons {
            let label = if policy.accepts(name) { "SKIP" } else { "FAIL" };
            text += &format!("  {label} {name}: {reason}\n");
        }
        let rejected =
            Vec::from_iter(self.reasons.keys().filter(|name| !policy.accepts(name)).cloned());
        if !rejected.is_empty() {
            text += &format!(
                "With CI=true a skip is a failure. Provide what the test needs (.ci/install-packages), or list it in {ALLOWED_FILE}.\n"
            );
        }
        SkipReport { text, rejected }
    }
}

impl SkipPolicy {
    /// Returns the allowlist policy if `CI=true`, and `Any` otherwise.
    pub fn from_environment() -> Result<Self> {
        if !env::var("CI").is_ok_and(|value| value == "true") {
            return Ok(Self::Any);
        }
        let list = fs::read_to_string(cargo::root().join(ALLOWED_FILE)).context(ALLOWED_FILE)?;
        Self::parse(&list)
    }

    /// Reads lines of the form `NAME # REASON`.
    fn parse(list: &str) -> Result<Self> {
        let entries =
            list.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let names = entries.map(|line| match line.split_once(" # ") {
            Some((name, _reason)) => Ok(name.trim().to_owned()),
            None => bail!("{ALLOWED_FILE} gives no reason for {line}"),
        });
        names.collect::<Result<_>>().map(Self::Listed)
    }

    fn accepts(&self, name: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Listed(names) => names.contains(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_counts_as_skipped_unless_rerun_as_required_user() {
        // Both cases of test `a` also ran as the right user. Test `b` never ran as root. Test `c`
        // began, but then skipped for another reason.
        let log = "needs-root\ta\tone\tno root\nran\ta\tone\t\n\
                   ran\ta\ttwo\t\nneeds-user\ta\ttwo\tno user\n\
                   needs-root\tb\tone\tno root\n\
                   ran\tc\tone\t\nskipped\tc\tone\tno mounts\n";
        let report = SkipLog::parse(log).unwrap().report(&SkipPolicy::Any);
        assert_eq!(
            report.text,
            "skipped test cases: 2\n  SKIP b (one): no root\n  SKIP c (one): no mounts\n"
        );
        assert!(report.rejected.is_empty());
    }

    #[test]
    fn allowlist_accepts_only_listed_cases() {
        let policy =
            SkipPolicy::parse("# A comment.\n\na (one) # Why.\nb.py::t[x] # Why.").unwrap();
        for (line, is_allowed) in [
            ("skipped\ta\tone\twhy", true),
            ("skipped\tb.py::t[x]\t\twhy", true),
            ("skipped\ta\ttwo\twhy", false),
            ("needs-root\tc\tone\twhy", false),
        ] {
            let report = SkipLog::parse(line).unwrap().report(&policy);
            assert_eq!(report.rejected.is_empty(), is_allowed, "{line}");
            assert_eq!(report.text.contains("FAIL"), !is_allowed, "{line}");
        }
    }

    #[test]
    fn entries_without_a_reason_and_damaged_lines_are_errors() {
        assert!(SkipPolicy::parse("a (one)").is_err());
        assert!(SkipPolicy::parse("a (one) # ").is_err());
        assert!(SkipLog::parse("skipped\ta").is_err());
        assert!(SkipLog::parse("lost\ta\tb\tc").is_err());
    }
}
