//! A set of task ids, which stays compact because tasks finish roughly in the order of their
//! numbers.

use std::collections::BTreeMap;

use crate::ids::TaskId;

/// An inclusive range of tasks.
pub type TaskRange = (TaskId, TaskId);

/// A set of task ids, stored as ranges. Memory use depends on the number of gaps, not the number of
/// tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskSet {
    /// Maps the first task of each range to the last. Ranges neither overlap nor adjoin.
    ranges: BTreeMap<u64, u64>,
}

impl TaskSet {
    /// Returns whether `task` is in the set. O(log n).
    pub fn contains(&self, task: TaskId) -> bool {
        let preceding = self.ranges.range(..=task.0).next_back();
        preceding.is_some_and(|(_, last)| task.0 <= *last)
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub fn range_count(&self) -> usize {
        self.ranges.len()
    }

    /// Adds `task`. Returns `false` if it was already present. O(log n).
    pub fn insert(&mut self, task: TaskId) -> bool {
        let is_new = !self.contains(task);
        if is_new {
            self.insert_range((task, task));
        }
        is_new
    }

    /// Adds the tasks of a range. A reversed range is empty.
    pub fn insert_range(&mut self, (TaskId(first), TaskId(mut last)): TaskRange) {
        if first > last {
            return;
        }
        // Merge every range that overlaps or adjoins the new range, from right to left.
        while let Some((&begin, end)) = self.ranges.range_mut(..=last.saturating_add(1)).next_back()
            && end.saturating_add(1) >= first
        {
            if begin <= first {
                *end = last.max(*end);
                return;
            }
            last = last.max(*end);
            self.ranges.remove(&begin);
        }
        self.ranges.insert(first, last);
    }

    /// Removes a task. Returns whether it was there.
    pub fn remove(&mut self, TaskId(task): TaskId) -> bool {
        let preceding = self.ranges.range(..=task).next_back();
        let Some((&first, &last)) = preceding.filter(|(_, last)| task <= **last) else {
            return false;
        };
        if first < task {
            self.ranges.insert(first, task - 1);
        } else {
            self.ranges.remove(&first);
        }
        if task < last {
            self.ranges.insert(task + 1, last);
        }
        true
    }

    /// Removes and returns the first range.
    pub fn pop_first(&mut self) -> Option<TaskRange> {
        let (first, last) = self.ranges.pop_first()?;
        Some((TaskId(first), TaskId(last)))
    }

    /// Returns the ranges, in order.
    pub fn ranges(&self) -> impl DoubleEndedIterator<Item = TaskRange> {
        let ranges = self.ranges.iter();
        ranges.map(|(first, last)| (TaskId(*first), TaskId(*last)))
    }

    /// Returns the parts of a range that are in the set, in order.
    pub fn present_in(&self, (first, last): TaskRange) -> impl Iterator<Item = TaskRange> {
        let preceding = self.ranges.range(..first.0).next_back();
        let ranges = preceding.into_iter().chain(self.ranges.range(first.0..));
        ranges
            .take_while(move |(begin, _)| **begin <= last.0)
            .map(move |(begin, end)| (first.max(TaskId(*begin)), last.min(TaskId(*end))))
            .filter(|(first, last)| first <= last)
    }

    /// Returns the parts of a range that are not in the set, in order.
    pub fn absent_in(&self, (first, last): TaskRange) -> Vec<TaskRange> {
        let mut absent = Vec::new();
        let mut next = Some(first);
        for (begin, end) in self.present_in((first, last)) {
            let gap = next.filter(|next| *next < begin);
            absent.extend(gap.map(|next| (next, TaskId(begin.0 - 1))));
            next = end.0.checked_add(1).map(TaskId);
        }
        absent.extend(next.filter(|next| *next <= last).map(|next| (next, last)));
        absent
    }

    /// Iterates over the tasks in order.
    pub fn tasks(&self) -> impl Iterator<Item = TaskId> {
        self.ranges().flat_map(tasks_of)
    }

    /// Returns the number of tasks.
    pub fn len(&self) -> u64 {
        self.ranges().map(|(first, last)| last.0 - first.0 + 1).sum()
    }

    /// Returns the tasks that are also in `other`.
    #[must_use]
    pub fn intersection(&self, other: &TaskSet) -> TaskSet {
        self.ranges().flat_map(|range| other.present_in(range)).collect()
    }

    /// Returns the tasks that are not in `other`.
    #[must_use]
    pub fn difference(&self, other: &TaskSet) -> TaskSet {
        self.ranges().flat_map(|range| other.absent_in(range)).collect()
    }

    /// Names the tasks for a message, as [`describe_tasks`] does.
    pub fn describe(&self) -> String {
        describe_tasks(&Vec::from_iter(self.ranges()))
    }

    /// Formats the tasks as a selector, as [`format_ranges`] does.
    pub fn to_selector(&self) -> String {
        format_ranges(&Vec::from_iter(self.ranges()))
    }

    /// Collects single tasks. `collect` takes ranges instead.
    pub fn of(tasks: impl IntoIterator<Item = TaskId>) -> TaskSet {
        tasks.into_iter().map(|task| (task, task)).collect()
    }
}

impl Extend<TaskRange> for TaskSet {
    fn extend<I: IntoIterator<Item = TaskRange>>(&mut self, ranges: I) {
        for range in ranges {
            self.insert_range(range);
        }
    }
}

impl FromIterator<TaskRange> for TaskSet {
    fn from_iter<I: IntoIterator<Item = TaskRange>>(ranges: I) -> TaskSet {
        let mut set = TaskSet::default();
        set.extend(ranges);
        set
    }
}

/// Returns the tasks of a range, in order.
pub fn tasks_of((first, last): TaskRange) -> impl Iterator<Item = TaskId> {
    (first.0..=last.0).map(TaskId)
}

/// Formats ranges in the command line's syntax, such as `1-3,7`.
pub fn format_ranges(ranges: &[TaskRange]) -> String {
    let text = |(first, last): &TaskRange| {
        if first == last { first.0.to_string() } else { format!("{}-{}", first.0, last.0) }
    };
    Vec::from_iter(ranges.iter().map(text)).join(",")
}

/// Describes tasks in a message, such as `task 5` or `tasks 1-3,7`. A long list is truncated.
pub fn describe_tasks(ranges: &[TaskRange]) -> String {
    let (listed, others) = ranges.split_at(ranges.len().min(RANGES_NAMED_MAX));
    let others: u64 = others.iter().map(|(first, last)| last.0 - first.0 + 1).sum();
    match (listed, others) {
        ([(first, last)], _) if first == last => format!("task {}", first.0),
        (_, 0) => format!("tasks {}", format_ranges(listed)),
        (_, _) => format!("tasks {} and {others} more", format_ranges(listed)),
    }
}

/// Maximum number of ranges that one message lists.
const RANGES_NAMED_MAX: usize = 20;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::rng::Rng;

    #[test]
    fn range_queries_match_a_plain_set() {
        let mut rng = Rng::new(1);
        let mut random_range = |length| {
            let first = rng.between(2, 100);
            // Subtracting 2 makes some ranges reversed, and therefore empty.
            (TaskId(first), TaskId(first + rng.below(length) - 2))
        };
        for _ in 0..500 {
            let added: Vec<TaskRange> = (0..10).map(|_| random_range(15)).collect();
            let model: BTreeSet<TaskId> = added.iter().copied().flat_map(tasks_of).collect();
            let set = TaskSet::from_iter(added);
            let query = random_range(60);
            let (present, absent): (Vec<_>, Vec<_>) =
                tasks_of(query).partition(|task| model.contains(task));
            assert!(set.present_in(query).flat_map(tasks_of).eq(present));
            assert!(set.absent_in(query).into_iter().flat_map(tasks_of).eq(absent));
            // Each range is separated from the next range by a gap.
            assert!(set.ranges().is_sorted_by(|a, b| a.1.0 + 1 < b.0.0));
        }
    }

    #[test]
    fn tasks_in_any_order_become_one_range() {
        let mut set = TaskSet::default();
        // 7 is coprime to 100, so the loop visits each number from 0 to 99 once.
        for n in 0..100 {
            assert!(set.insert(TaskId(n * 7 % 100)));
            assert!(!set.insert(TaskId(n * 7 % 100)));
        }
        assert_eq!(set.ranges, BTreeMap::from([(0, 99)]));
        assert!(set.insert(TaskId(u64::MAX)));
        assert!(set.contains(TaskId(u64::MAX)) && !set.contains(TaskId(100)));
    }
}
