//! Decides whether a result may replace an existing file.
//!
//! 1. A file is replaced only if it is unchanged since the task was submitted, or is an earlier
//!    task's unchanged result.
//! 2. The file of an unsuccessful or an earlier task never replaces a successful or a later task's
//!    result.
//! 3. If tasks that were unfinished at the same time return different contents for one path, and
//!    neither replaces or waits for the other, every version is kept and the command fails.
//!
//! A task is unfinished until its result is delivered, because other tasks cannot see its files
//! before then.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_proto::TaskId;
use muster_proto::task_set::TaskRange;
use muster_study::records::deliveries::{Delivery, ResultSource};

use super::RenameReason;
use super::origin::TaskOrigin;

/// A result whose path is taken by an existing file.
pub(super) struct Collision<'a> {
    /// The absolute path.
    pub path: &'a Path,
    pub origin: &'a TaskOrigin,
    /// The truncated digest of the result.
    pub digest: u64,
    /// The truncated digest of the existing file, if it can be read.
    pub contents: Option<u64>,
    /// Whether the file was written after the result's task was submitted.
    pub is_changed: bool,
    /// The results that are known to have been returned for this path.
    pub versions: &'a [&'a Delivery],
    /// The direct predecessors of the tasks that this process has delivered.
    pub predecessors: &'a BTreeMap<TaskId, Vec<TaskRange>>,
}

/// What happens to the existing file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Replace,
    /// Keep the file, and save the result under another name.
    Keep(RenameReason),
    /// Rename the file, which this task has returned, to make way for the result.
    MoveAside(TaskId),
}

impl Collision<'_> {
    pub fn decide(&self) -> Verdict {
        let new = &*self.origin.source;
        let holder = self.holder();
        let directory = |source: &ResultSource| source.row.as_ref().map(|row| row.directory);
        if self.contents == Some(self.digest) {
            return Verdict::Replace;
        }
        if self.origin.is_from_elsewhere
            && holder.is_none_or(|holder| directory(&holder.source) != directory(new))
        {
            return Verdict::Keep(RenameReason::OtherDirectory);
        }
        if let Some(rival) = self.find_rival() {
            return Verdict::Keep(RenameReason::Conflict(rival));
        }
        let Some(holder) = holder else {
            // A file without a record may be a good result, or the user's only copy.
            return match (self.is_changed, new.has_succeeded) {
                (true, _) => Verdict::Keep(RenameReason::Edited),
                (false, false) => Verdict::Keep(RenameReason::Unsuccessful),
                (false, true) => Verdict::Replace,
            };
        };
        let old = &*holder.source;
        let overlaps = self.overlaps(holder);
        if old.has_succeeded && !new.has_succeeded {
            Verdict::Keep(RenameReason::Unsuccessful)
        } else if new.is_earlier_than(old) && (old.has_succeeded || overlaps) {
            Verdict::Keep(RenameReason::LaterTask)
        } else if !overlaps
            || new.task == old.task && new.is_same_row(old)
            || self.waits_for(new, old)
            || !old.has_succeeded && new.is_repeat_of(old, self.path)
        {
            Verdict::Replace
        } else if new.has_succeeded {
            Verdict::MoveAside(old.task)
        } else {
            Verdict::Keep(RenameReason::Unsuccessful)
        }
    }

    /// Returns the result that the existing file is. Contents are compared, so that `chmod` or
    /// `touch` does not make a file count as edited.
    fn holder(&self) -> Option<&Delivery> {
        let equal = self.versions.iter().filter(|version| Some(version.digest) == self.contents);
        equal.copied().max_by_key(|version| (version.source.has_succeeded, version.at_ms))
    }

    /// Returns a successful task that the result conflicts with by rule 3.
    fn find_rival(&self) -> Option<TaskId> {
        let new = &*self.origin.source;
        let is_rival = |version: &&&Delivery| {
            let old = &*version.source;
            // The rows of one run count as concurrent in every try, so a retry cannot hide a conflict.
            let is_sibling = Some(version.digest) == self.contents && new.is_same_run(old);
            old.has_succeeded
                && version.digest != self.digest
                && (is_sibling || self.overlaps(version))
                && !new.is_repeat_of(old, self.path)
                && !self.waits_for(new, old)
                && !self.waits_for(old, new)
        };
        let rival = self.versions.iter().find(is_rival).filter(|_| new.has_succeeded)?;
        Some(rival.source.task)
    }

    /// Returns whether `version` arrived while the result's task was unfinished.
    fn overlaps(&self, version: &Delivery) -> bool {
        self.is_changed && version.at_ms >= self.origin.source.submitted_ms
    }

    /// Returns whether `later` waits for `earlier`, directly or through other tasks.
    fn waits_for(&self, later: &ResultSource, earlier: &ResultSource) -> bool {
        let mut pending = later.predecessors.clone();
        let mut visited = BTreeSet::new();
        while let Some((first, last)) = pending.pop() {
            if (first..=last).contains(&earlier.task) {
                return true;
            }
            // A task's predecessors have lower ids than the task.
            if earlier.task < first && first <= last && visited.insert((first, last)) {
                pending
                    .extend(self.predecessors.range(first..=last).flat_map(|(_, ranges)| ranges));
            }
        }
        later.is_later_step_of(earlier)
    }
}
