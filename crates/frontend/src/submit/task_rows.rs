//! Maps the ids of submitted tasks to rows of the ensemble.

use muster_proto::TaskId;

use crate::TaskRange;
use crate::submit::submit_ensemble::SubmittedPart;

/// The rows of submitted tasks.
#[derive(Debug, Default)]
pub struct TaskRows {
    /// Sorted by task.
    runs: Vec<Run>,
    submitted: u64,
}

/// Consecutive tasks that map to consecutive rows: a "run" as in run-length encoding.
#[derive(Debug)]
struct Run {
    first_task: TaskId,
    first_row: u64,
    count: u64,
    /// How many of the tasks have ended.
    ended: u64,
}

impl TaskRows {
    /// Adds submitted tasks.
    pub fn add(&mut self, submitted: SubmittedPart) {
        // Unreadable rows count as submitted, because they already have their outcome.
        self.submitted += submitted.unreadable.len() as u64;
        let mut row = submitted.at;
        for (first, last) in submitted.ranges {
            let count = last.0 - first.0 + 1;
            let after = self.runs.partition_point(|run| run.first_task < first);
            match after.checked_sub(1).map(|before| &mut self.runs[before]) {
                Some(run) if run.is_followed_by(first, row) => run.count += count,
                Some(_) | None => self.runs.insert(
                    after,
                    Run {
                        first_task: first,
                        first_row: row,
                        count,
                        ended: 0,
                    },
                ),
            }
            row += count;
            self.submitted += count;
        }
    }

    /// Returns the row of a task, counted from 0.
    pub fn row(&self, task: TaskId) -> Option<u64> {
        let after = self.runs.partition_point(|run| run.first_task <= task);
        let run = self.runs.get(after.checked_sub(1)?)?;
        let offset = task.0 - run.first_task.0;
        (offset < run.count).then(|| run.first_row + offset)
    }

    /// Notes, once, that a task has ended. Consecutive tasks are forgotten when all of them have.
    pub fn mark_ended(&mut self, task: TaskId) {
        let after = self.runs.partition_point(|run| run.first_task <= task);
        if let Some(at) = after.checked_sub(1) {
            self.runs[at].ended += 1;
            if self.runs[at].ended == self.runs[at].count {
                self.runs.remove(at);
            }
        }
    }

    /// Returns the ranges of all submitted tasks. Adjacent ones are merged.
    pub fn ranges(&self) -> Vec<TaskRange> {
        let mut ranges: Vec<TaskRange> = Vec::new();
        for run in &self.runs {
            let last = TaskId(run.first_task.0 + run.count - 1);
            match ranges.last_mut() {
                Some((_, before)) if before.0 + 1 == run.first_task.0 => *before = last,
                Some(_) | None => ranges.push((run.first_task, last)),
            }
        }
        ranges
    }

    /// Returns the number of submitted tasks.
    pub fn submitted(&self) -> u64 {
        self.submitted
    }
}

impl Run {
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
            at: 0,
            ranges: vec![range(5, 7)],
            ..SubmittedPart::default()
        });
        rows.add(SubmittedPart {
            at: 3,
            ranges: vec![range(8, 8), range(20, 21)],
            ..SubmittedPart::default()
        });
        let found = |task| rows.row(TaskId(task));
        assert_eq!(
            (found(4), found(5), found(8), found(9)),
            (None, Some(0), Some(3), None)
        );
        assert_eq!((found(20), found(21), found(22)), (Some(4), Some(5), None));
        assert_eq!(rows.ranges(), [range(5, 8), range(20, 21)]);
        for task in [21, 5, 20] {
            rows.mark_ended(TaskId(task));
        }
        assert_eq!(rows.ranges(), [range(5, 8)]);
        assert_eq!(rows.submitted(), 6);
    }
}
