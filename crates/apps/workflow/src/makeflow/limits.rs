//! Size limits for Makeflow workflows and their expression language JX. They are high enough for a
//! million rules. `docs/guides/makeflow.md` lists them.

use super::error::Problem;

/// An upper limit on one quantity in a workflow.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    pub max: u64,
    /// The text that follows the number in an error message, such as "files in one list".
    unit: &'static str,
}

impl Limit {
    const fn new(max: u64, unit: &'static str) -> Limit {
        Limit { max, unit }
    }

    /// Checks `amount` against the limit.
    ///
    /// # Errors
    /// Fails if the value exceeds the limit. The message names the limit.
    pub fn check(self, amount: impl TryInto<u64>) -> Result<(), Problem> {
        if amount.try_into().is_ok_and(|amount| amount <= self.max) {
            return Ok(());
        }
        Err(Problem { message: self.message(), is_over_limit: true })
    }

    /// Returns the message for an amount above the limit.
    pub fn message(self) -> String {
        format!("this exceeds the limit of {} {}", self.max, self.unit)
    }
}

/// Maximum nesting depth of workflows. Each level runs as a process.
pub const WORKFLOW_DEPTH: Limit = Limit::new(64, "levels of nested workflows");
/// Maximum size of a workflow file, or of a file that it reads.
pub const FILE_BYTES: Limit = Limit::new(1 << 30, "bytes in a workflow's file");
/// Maximum length of a computed string: enough for a million file names of 128 bytes.
pub(super) const TEXT_BYTES: Limit =
    Limit::new(128 << 20, "bytes in one text or expanded variable");

/// Maximum total size of expanded variables: 1 KiB for each of a million rules.
pub(super) const EXPANDED_BYTES: Limit = Limit::new(1 << 30, "bytes of variable expansion");
/// Like `EXPANDED_BYTES`, but also counts values that were later overwritten. For example, each
/// `A=$(A) x` copies `A`.
pub(super) const COPIED_BYTES: Limit = Limit::new(64 << 30, "bytes copied by variable expansion");
/// Maximum number of inputs, or of outputs, of one rule in Make syntax.
pub(super) const RULE_FILES: Limit = Limit::new(5_000_000, "files in one list");

/// Maximum depth of a syntax tree or value, because both are traversed and dropped recursively.
pub(super) const JX_DEPTH: Limit = Limit::new(128, "levels of nested JX expressions or values");
/// Maximum recursion depth of the evaluator, including loops and fetched files. This fits in a 2
/// MiB stack.
pub(super) const JX_RECURSION: Limit = Limit::new(1_000, "levels of nested JX evaluation");
/// Maximum depth of nested `fetch()` calls.
pub(super) const JX_FETCH_DEPTH: Limit = Limit::new(64, "levels of nested fetch()");
/// Maximum length of a list or range.
pub(super) const JX_ITEMS: Limit = Limit::new(10_000_000, "items in a JX list");
/// Maximum estimated memory of one value, and of all live values together. A rule takes 500 to 1000
/// bytes.
pub(super) const JX_BYTES: Limit = Limit::new(1_536 << 20, "bytes of JX values");
/// Maximum number of evaluated expressions and copied items. This limits an evaluation to seconds.
pub(super) const JX_STEPS: Limit = Limit::new(200_000_000, "steps of JX evaluation");
