//! The event log's in-memory index: the position of each finished task's line (eight bytes per
//! task), and the times at which tasks were submitted.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use muster_proto::TaskId;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::outcome::{Failure, OWN_OUTPUT};

/// Line positions of finished tasks, submit times, and the new ids of retried tasks.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// Line positions in chunks, keyed by task id divided by `CHUNK_TASKS`.
    ended: BTreeMap<u64, Box<[LinePosition; CHUNK_TASKS]>>,
    /// The ranges of tasks that were submitted at about the same time. Maps the first task to
    /// `(last task, submit time in Unix milliseconds)`.
    submits: BTreeMap<TaskId, (TaskId, u64)>,
    /// Maps each retried task to its new id.
    retried: BTreeMap<TaskId, TaskId>,
    /// The tasks that were logged as done, and the outputs that they have lost since.
    pub lost_outputs: BTreeMap<TaskId, muster_proto::RelPath>,
}

/// A line's position in the file. Zero `bytes` means that there is no line.
#[derive(Clone, Copy, Debug, Default)]
struct LinePosition {
    start: u32,
    bytes: u32,
}

impl Index {
    /// Records the position of a finished task's line. Ignores positions beyond 4 GiB, which is far
    /// above the log's size limit.
    pub(super) fn add_ended(&mut self, task: TaskId, line: &Range<u64>) {
        let position = (u32::try_from(line.start), u32::try_from(line.end - line.start));
        if let (Ok(start), Ok(bytes)) = position {
            let chunk = self.ended.entry(task.0 / CHUNK_TASKS as u64);
            let chunk = chunk.or_insert_with(|| Box::new([LinePosition::default(); CHUNK_TASKS]));
            chunk[index_in_chunk(task)] = LinePosition { start, bytes };
        }
    }

    /// Forgets the lines at or after the offset `start`.
    pub(super) fn remove_from(&mut self, start: u64) {
        for line in self.ended.values_mut().flat_map(|chunk| chunk.iter_mut()) {
            if u64::from(line.start) >= start {
                *line = LinePosition::default();
            }
        }
    }

    /// Returns the line positions of the finished tasks in `tasks`, ordered by id.
    pub(super) fn ended(
        &self,
        tasks: RangeInclusive<TaskId>,
    ) -> impl Iterator<Item = (TaskId, Range<u64>)> {
        let chunks = tasks.start().0 / CHUNK_TASKS as u64..=tasks.end().0 / CHUNK_TASKS as u64;
        let lines = self.ended.range(chunks).flat_map(|(number, chunk)| {
            let first = number * CHUNK_TASKS as u64;
            let tasks = (0..CHUNK_TASKS as u64).map(move |offset| TaskId(first + offset));
            tasks.zip(chunk.iter())
        });
        lines.filter(move |(task, line)| line.bytes > 0 && tasks.contains(task)).map(
            |(task, line)| {
                let start = u64::from(line.start);
                (task, start..start + u64::from(line.bytes))
            },
        )
    }

    pub(super) fn add_submit(&mut self, first: TaskId, count: u64, at_ms: Option<u64>) {
        let last = TaskId((first.0 + count).saturating_sub(1));
        let Some(at_ms) = at_ms.filter(|_| count > 0) else {
            return;
        };
        // Merge consecutive submissions to keep the index small, because a program may submit its
        // tasks one at a time.
        if let Some((_, (previous_last, previous_ms))) = self.submits.last_key_value()
            && previous_last.0 + 1 == first.0
            && at_ms.abs_diff(*previous_ms) < MERGE_WINDOW_MS
            && let Some(mut previous) = self.submits.last_entry()
        {
            previous.get_mut().0 = last;
            return;
        }
        self.submits.insert(first, (last, at_ms));
    }

    /// Records retries, given as (old id, new id). A retry counts as a submission of the new id.
    pub(super) fn add_retried(&mut self, tasks: &[(TaskId, TaskId)], at_ms: Option<u64>) {
        self.retried.extend(tasks.iter().copied());
        for (_, new_id) in tasks {
            if self.submitted_ms(*new_id).is_none() {
                self.add_submit(*new_id, 1, at_ms);
            }
        }
    }

    fn submitted_ms(&self, task: TaskId) -> Option<u64> {
        let (_, (last, at_ms)) = self.submits.range(..=task).next_back()?;
        (task <= *last).then_some(*at_ms)
    }

    /// Clears `run_ended_ms` if it implies that the task started before it was submitted, which
    /// means that the worker's clock is wrong. Also clears it if the submit time is unknown.
    pub(super) fn without_impossible_end_time(&self, mut record: TaskRecord) -> TaskRecord {
        let earliest_end_ms =
            |submitted_ms: u64| submitted_ms.saturating_add(record.wall.0 / 1_000);
        let is_possible = |ended_ms: &u64| {
            let submitted_ms = self.submitted_ms(record.task);
            submitted_ms.is_some_and(|submitted_ms| {
                // Allow for the imprecise times of merged submissions.
                earliest_end_ms(submitted_ms) <= ended_ms.saturating_add(MERGE_WINDOW_MS)
            })
        };
        record.run_ended_ms = record.run_ended_ms.filter(is_possible);
        record
    }

    /// Fills in a record's submit time, retry id and lost output.
    pub(super) fn fill_in_record(&self, mut record: TaskRecord) -> TaskRecord {
        if let Some(output) = self.lost_outputs.get(&record.task) {
            record.state = TaskState::Failed;
            record.failure = Some(Failure::OutputGone(OWN_OUTPUT, output.clone()));
        }
        TaskRecord {
            submitted_ms: self.submitted_ms(record.task),
            retried_as: self.retried.get(&record.task).copied(),
            ..record
        }
    }
}

/// Consecutive submits within this time share one index entry.
const MERGE_WINDOW_MS: u64 = 100;
/// Line positions per chunk.
const CHUNK_TASKS: usize = 256;

fn index_in_chunk(task: TaskId) -> usize {
    (task.0 % CHUNK_TASKS as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_time_implying_a_start_before_submission_is_cleared() {
        let mut index = Index::default();
        // The task is submitted at 50 s and runs for 3 s, so it cannot end before 53 s.
        index.add_submit(TaskId(1), 1, Some(50_000));
        let checked_end_time = |run_ended_ms| {
            let line = format!(
                r#"{{"task":1,"state":"done","wall":3000000,"run_ended_ms":{run_ended_ms}}}"#
            );
            let record = serde_json::from_str(&line).expect("a record");
            index.without_impossible_end_time(record).run_ended_ms
        };

        assert_eq!([checked_end_time(53_000), checked_end_time(51_000)], [Some(53_000), None]);
    }

    #[test]
    fn lookup_is_sorted_by_task_regardless_of_insertion_order() {
        let mut index = Index::default();
        for (start, task) in (0..).zip([700, 3, 255, 256, u64::MAX]) {
            index.add_ended(TaskId(task), &(start..start + 1));
        }
        // Returns (task id, offset of its line). Here the offset is the order of insertion.
        let lookup = |tasks: RangeInclusive<u64>| {
            let lines = index.ended(TaskId(*tasks.start())..=TaskId(*tasks.end()));
            lines.map(|(task, line)| (task.0, line.start)).collect::<Vec<_>>()
        };
        assert_eq!(lookup(0..=u64::MAX), [(3, 1), (255, 2), (256, 3), (700, 0), (u64::MAX, 4)]);
        assert_eq!(lookup(4..=256), [(255, 2), (256, 3)]);
        assert_eq!(lookup(701..=9_999), []);
    }
}
