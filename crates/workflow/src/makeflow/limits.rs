//! Size limits for workflows, high enough for a million rules. `docs/reference/makeflow.md` lists
//! them.

use super::error::Problem;

/// An upper limit on one quantity in a workflow.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    pub max: u64,
    /// What is counted, as it follows the number in a message.
    unit: &'static str,
}

impl Limit {
    const fn new(max: u64, unit: &'static str) -> Limit {
        Limit { max, unit }
    }

    /// Checks an amount.
    ///
    /// # Errors
    /// Fails if the value exceeds the limit. The message names the limit.
    pub fn check(self, amount: impl TryInto<u64>) -> Result<(), Problem> {
        if amount.try_into().is_ok_and(|amount| amount <= self.max) {
            return Ok(());
        }
        Err(Problem {
            message: self.message(),
            is_over_limit: true,
        })
    }

    /// Returns the message for an amount above the limit.
    pub fn message(self) -> String {
        format!("this exceeds the limit of {} {}", self.max, self.unit)
    }
}

/// The nesting depth of workflows. Each level is a process.
pub const WORKFLOW_DEPTH: Limit = Limit::new(64, "levels of nested workflows");
/// The length of a file that is read.
pub const FILE_BYTES: Limit = Limit::new(1 << 30, "bytes in a workflow's file");
/// The length of a computed text: a million file names of 128 bytes.
pub(super) const TEXT_BYTES: Limit =
    Limit::new(128 << 20, "bytes in one text or expanded variable");

/// What variables add to the rules and to other variables: 1 KiB for each of a million rules.
pub(super) const EXPANDED_BYTES: Limit = Limit::new(1 << 30, "bytes of variable expansion");
/// Like `EXPANDED_BYTES`, but including overwritten values. `A=$(A) x` copies `A` each time.
pub(super) const COPIED_BYTES: Limit = Limit::new(64 << 30, "bytes copied by variable expansion");
/// The inputs or outputs of one rule in Make syntax.
pub(super) const RULE_FILES: Limit = Limit::new(5_000_000, "files in one list");

/// The depth of a syntax tree, and of a value. Both are read and dropped by recursion.
pub(super) const JX_DEPTH: Limit = Limit::new(128, "levels of nested JX expressions or values");
/// The recursion of the evaluator, through loops and fetched files. Fits a stack of 2 MiB.
pub(super) const JX_RECURSION: Limit = Limit::new(1_000, "levels of nested JX evaluation");
/// Files that fetch each other.
pub(super) const JX_FETCH_DEPTH: Limit = Limit::new(64, "levels of nested fetch()");
/// The length of a list or range.
pub(super) const JX_ITEMS: Limit = Limit::new(10_000_000, "items in a JX list");
/// The estimated size of one value, and of all live values. A rule takes 500 to 1 000 bytes.
pub(super) const JX_BYTES: Limit = Limit::new(1_536 << 20, "bytes of JX values");
/// Evaluated expressions and copied items: a matter of seconds.
pub(super) const JX_STEPS: Limit = Limit::new(200_000_000, "steps of JX evaluation");
