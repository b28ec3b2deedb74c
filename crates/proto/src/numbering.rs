//! Tracks which task numbers a master has issued, so that a number never refers to two different
//! tasks (guarantee M11).
//!
//! Suppose that a master is backed up after task 100, issues tasks 101 to 150, and is then
//! restored. The restored master must not issue 101 again, so it skips a block of numbers. Each
//! number is also recorded with the incarnation that issued it.
//!
//! A task's number and incarnation form its [`TaskIdentity`]. If two copies of a master agree on
//! one identity, they also agree on all earlier tasks. For example, if both say that incarnation A
//! issued task 90, both have inherited A's state, which by then already held tasks 1 to 89.

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, Incarnation, MasterId, TaskId};
use crate::limits::ISSUED_RANGES_MAX;
use crate::task_set::TaskRange;

/// The task numbers that a master has used. Part of the wire and journal formats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Numbering {
    pub master: MasterId,
    /// The incarnation that issues the next numbers.
    pub incarnation: Incarnation,
    /// The greatest number that was issued or skipped.
    pub last_used: TaskId,
    /// The issued numbers, in order.
    pub issued: Vec<IssuedRange>,
}

/// Consecutive task numbers that one incarnation has issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedRange {
    pub first: TaskId,
    pub last: TaskId,
    pub incarnation: Incarnation,
    /// The master's epoch when the range began. No attempt of these tasks has a lower epoch.
    pub epoch: Epoch,
}

/// Identifies a task unambiguously, even after a restore or when a project name is reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskIdentity {
    pub task: TaskId,
    /// The incarnation that issued the number.
    pub incarnation: Incarnation,
}

impl From<MasterId> for Incarnation {
    /// Uses the master's id as a placeholder where no incarnation was recorded.
    fn from(master: MasterId) -> Incarnation {
        Incarnation(master.0)
    }
}

impl Numbering {
    /// Returns the numbering of a master that has `count` tasks and has recorded no incarnation.
    pub fn consecutive(master: MasterId, count: u64) -> Numbering {
        let mut numbering =
            Numbering { master, incarnation: master.into(), ..Numbering::default() };
        numbering.issue_up_to(TaskId(count), Epoch(0));
        numbering
    }

    /// Returns the number that the next task gets.
    pub fn next_task(&self) -> TaskId {
        TaskId(self.last_used.0.saturating_add(1))
    }

    /// Returns the greatest issued number that does not exceed `task`.
    pub fn last_up_to(&self, task: TaskId) -> Option<TaskId> {
        self.range_at_or_before(task).map(|range| range.last.min(task))
    }

    /// Returns the greatest issued number.
    pub fn last_task(&self) -> Option<TaskId> {
        self.issued.last().map(|range| range.last)
    }

    /// Returns the range in which a number was issued. O(log n).
    pub fn range_of(&self, task: TaskId) -> Option<&IssuedRange> {
        self.range_at_or_before(task).filter(|range| task <= range.last)
    }

    /// Whether a number names a task.
    pub fn is_issued(&self, task: TaskId) -> bool {
        self.range_of(task).is_some()
    }

    /// Returns whether a number was skipped after a restore, because the original master may have
    /// issued it after the backup.
    pub fn is_skipped(&self, task: TaskId) -> bool {
        (TaskId(1)..=self.last_used).contains(&task) && !self.is_issued(task)
    }

    /// Returns the greatest number issued before the master was last restored from a backup.
    pub fn last_before_restore(&self) -> Option<TaskId> {
        let mut ends = self.issued.iter().rev().map(|range| range.last);
        ends.find(|last| self.is_skipped(TaskId(last.0.saturating_add(1))))
    }

    /// Returns the identity of the task with this number.
    pub fn identify(&self, task: TaskId) -> Option<TaskIdentity> {
        let incarnation = self.range_of(task)?.incarnation;
        Some(TaskIdentity { task, incarnation })
    }

    /// Whether this task number was issued by the incarnation in `identity`.
    pub fn contains(&self, identity: TaskIdentity) -> bool {
        self.identify(identity.task) == Some(identity)
    }

    /// Returns the issued parts of a range, in order.
    pub fn issued_in(&self, (first, last): TaskRange) -> impl Iterator<Item = IssuedRange> {
        let start_index = self.issued.partition_point(|range| range.last < first);
        let parts = self.issued[start_index..].iter().map(move |range| IssuedRange {
            first: range.first.max(first),
            last: range.last.min(last),
            ..*range
        });
        parts.take_while(|part| part.first <= part.last)
    }

    /// Issues the unused numbers up to `last`.
    pub fn issue_up_to(&mut self, last: TaskId, epoch: Epoch) {
        if last <= self.last_used {
            return;
        }
        let first = self.next_task();
        let incarnation = self.incarnation;
        match self.issued.last_mut() {
            Some(range) if (range.last, range.incarnation) == (self.last_used, incarnation) => {
                range.last = last;
            }
            Some(_) | None => self.issued.push(IssuedRange { first, last, incarnation, epoch }),
        }
        self.last_used = last;
        if self.issued.len() > ISSUED_RANGES_MAX {
            self.merge_oldest();
        }
    }

    /// Returns whether the ranges are sorted, disjoint and within the limits.
    pub(crate) fn is_valid(&self) -> bool {
        let is_used =
            |range: &IssuedRange| range.first <= range.last && range.last <= self.last_used;
        self.issued.len() <= ISSUED_RANGES_MAX
            && self.issued.iter().all(is_used)
            && self.issued.is_sorted_by(|previous, next| previous.last < next.first)
    }

    /// Returns the last range that begins at `task` or before.
    fn range_at_or_before(&self, task: TaskId) -> Option<&IssuedRange> {
        let end_index = self.issued.partition_point(|range| range.first <= task);
        self.issued[..end_index].last()
    }

    /// Merges the oldest two ranges that have no gap between them, and forgets their incarnations.
    ///
    /// Such a pair always exists. Only restores leave gaps, and each gap is so large that the task
    /// numbers would run out before there were `ISSUED_RANGES_MAX` gaps.
    fn merge_oldest(&mut self) {
        let are_adjacent = |pair: &[IssuedRange]| pair[0].last.0 + 1 == pair[1].first.0;
        if let Some(index) = self.issued.windows(2).position(are_adjacent) {
            self.issued[index].last = self.issued.remove(index + 1).last;
            self.issued[index].incarnation = self.master.into();
        }
    }
}

impl IssuedRange {
    pub fn range(self) -> TaskRange {
        (self.first, self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_incarnations_are_forgotten_and_their_numbers_stay_issued() {
        // Tasks 1 to 3 are issued, and a restore skips 4 to 100.
        let mut numbering = Numbering::consecutive(MasterId(7), 3);
        numbering.last_used = TaskId(100);
        // Incarnation n then issues only task n, until there are too many ranges to keep.
        let numbers = 101..=200 + ISSUED_RANGES_MAX as u64;
        for task_number in numbers.clone() {
            numbering.incarnation = Incarnation(task_number);
            numbering.issue_up_to(TaskId(task_number), Epoch(1));
        }
        let knows_identity = |number| {
            let task = TaskId(number);
            let incarnation = Incarnation(number);
            numbering.contains(TaskIdentity { task, incarnation })
        };
        assert!(numbering.is_valid() && knows_identity(*numbers.end()) && !knows_identity(101));
        assert!(numbers.map(TaskId).all(|task| numbering.is_issued(task)));
        assert!(numbering.is_skipped(TaskId(4)) && numbering.is_skipped(TaskId(100)));
        assert_eq!(numbering.last_up_to(TaskId(100)), Some(TaskId(3)));
    }
}
