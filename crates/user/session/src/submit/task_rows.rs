//! Maps the id of each submitted task back to the row of arguments that the task was made from.
//!
//! For example, `muster run echo ::: a b c` has rows 0 to 2, which may get task ids 5, 6 and 20.

use muster_proto::TaskId;
use muster_proto::task_set::{TaskRange, TaskSet};

use crate::submit::submit_ensemble::SubmittedPart;

/// A run-length encoded map from task id to row.
#[derive(Debug, Default)]
pub struct TaskRows {
    /// Sorted by first task.
    ranges: Vec<RowRange>,
    submitted: u64,
}

/// Consecutive tasks that map to consecutive rows.
#[derive(Debug)]
struct RowRange {
    first_task: TaskId,
    first_row: u64,
    count: u64,
    /// How many of the tasks have ended.
    ended: u64,
}

impl TaskRows {
    /// Adds submitted tasks.
    pub fn add(&mut self, submitted: SubmittedPart) {
        // A row whose input files cannot be read fails without becoming a task. It still counts
        // towards the total.
        self.submitted += submitted.unreadable.len() as u64;
        let mut row = submitted.first_row;
        for (first, last) in submitted.ranges {
            let count = last.0 - first.0 + 1;
            let next_index = self.ranges.partition_point(|range| range.first_task < first);
            match next_index.checked_sub(1).map(|previous| &mut self.ranges[previous]) {
                Some(range) if range.is_followed_by(first, row) => range.count += count,
                Some(_) | None => self.ranges.insert(
                    next_index,
                    RowRange { first_task: first, first_row: row, count, ended: 0 },
                ),
            }
            row += count;
            self.submitted += count;
        }
    }

    /// Returns the row of a task, counted from 0.
    pub fn row(&self, task: TaskId) -> Option<u64> {
        let next_index = self.ranges.partition_point(|range| range.first_task <= task);
        let range = self.ranges.get(next_index.checked_sub(1)?)?;
        let offset = task.0 - range.first_task.0;
        (offset < range.count).then(|| range.first_row + offset)
    }

    /// Marks a task as ended. Call this only once per task. A range is dropped when all its tasks
    /// have ended.
    pub fn mark_ended(&mut self, task: TaskId) {
        let next_index = self.ranges.partition_point(|range| range.first_task <= task);
        if let Some(index) = next_index.checked_sub(1) {
            self.ranges[index].ended += 1;
            if self.ranges[index].ended == self.ranges[index].count {
                self.ranges.remove(index);
            }
        }
    }

    /// Returns the id ranges that are still tracked, merging adjacent ones.
    pub fn ranges(&self) -> Vec<TaskRange> {
        let range =
            |range: &RowRange| (range.first_task, TaskId(range.first_task.0 + range.count - 1));
        TaskSet::from_iter(self.ranges.iter().map(range)).ranges().collect()
    }

    /// Returns the number of submitted rows, including rows with unreadable files.
    pub fn submitted(&self) -> u64 {
        self.submitted
    }
}

impl RowRange {
    fn is_followed_by(&self, task: TaskId, row: u64) -> bool {
        self.first_task.0 + self.count == task.0 && self.first_row + self.count == row
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_ids_with_gaps_map_to_rows() {
        let mut rows = TaskRows::default();
        let range = |first, last| (TaskId(first), TaskId(last));
        rows.add(SubmittedPart {
            first_row: 0,
            ranges: vec![range(5, 7)],
            ..SubmittedPart::default()
        });
        rows.add(SubmittedPart {
            first_row: 3,
            ranges: vec![range(8, 8), range(20, 21)],
            ..SubmittedPart::default()
        });
        let row_of = |task| rows.row(TaskId(task));
        assert_eq!((row_of(4), row_of(5), row_of(8), row_of(9)), (None, Some(0), Some(3), None));
        assert_eq!((row_of(20), row_of(21), row_of(22)), (Some(4), Some(5), None));
        assert_eq!(rows.ranges(), [range(5, 8), range(20, 21)]);
        for task in [21, 5, 20] {
            rows.mark_ended(TaskId(task));
        }
        // Task 5 is still listed, because the rest of its range has not ended.
        assert_eq!(rows.ranges(), [range(5, 8)]);
        assert_eq!(rows.submitted(), 6);
    }
}
