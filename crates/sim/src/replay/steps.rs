//! Infers the workflow steps of a real run, so that a replay can keep their order. A new step
//! begins with a submit that arrives after all earlier tasks have finished.

use std::collections::BTreeMap;

use muster_proto::TaskId;
use muster_proto::logs::task_record::{TaskRecord, TaskState};

/// Maps the first task of each step to the tasks that the step waits for.
///
/// A step waits for the successful tasks of the previous step. If there are too many for
/// `DEPENDENCIES_MAX`, it waits only for those that finished last.
#[derive(Debug)]
pub(super) struct Steps(BTreeMap<TaskId, Vec<TaskId>>);

impl Steps {
    /// Finds the steps. `tasks` must be ordered by task ID, each with its submit time in ms.
    pub fn find<'a>(tasks: impl ExactSizeIterator<Item = (&'a TaskRecord, Option<u64>)>) -> Steps {
        let dependencies_per_task = (DEPENDENCIES_MAX / tasks.len().max(1)).max(1);
        // `successes` holds `(end time, task)` for the successful tasks of the current step.
        let mut steps = BTreeMap::new();
        let mut successes = Vec::new();
        let mut last_end_ms = 0;
        for (record, submitted_ms) in tasks {
            if submitted_ms.is_some_and(|ms| ms >= last_end_ms) {
                successes.sort_unstable();
                let last_finished = successes.drain(..).rev().take(dependencies_per_task);
                steps.insert(record.task, last_finished.map(|(_, task)| task).collect());
            }
            last_end_ms = record.ended_ms.unwrap_or(u64::MAX).max(last_end_ms);
            successes.extend(
                (record.state == TaskState::Done).then_some((record.ended_ms, record.task)),
            );
        }
        Steps(steps)
    }

    /// Returns the tasks from the previous step that `task` should wait for.
    pub fn before(&self, task: TaskId) -> &[TaskId] {
        self.0.range(..=task).next_back().map_or(&[], |(_, tasks)| tasks)
    }
}

/// The maximum number of dependencies between steps in one scenario. Without a limit, their number
/// would be quadratic in the number of tasks.
const DEPENDENCIES_MAX: usize = 250_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_begins_when_no_task_is_open() {
        // `(submit time, end time)` of tasks 1 to 6. The steps are {1, 2, 3}, {4, 5} and {6}.
        let times = [(10, 50), (10, 20), (30, 40), (55, 70), (55, 60), (90, 95)];
        let tasks = Vec::from_iter((1..).zip(times).map(|(task, (submitted, ended))| {
            let mut record =
                TaskRecord::waiting(TaskId(task), &muster_proto::task::Argv::default());
            (record.state, record.ended_ms) = (TaskState::Done, Some(ended));
            (record, Some(submitted))
        }));
        let steps = Steps::find(tasks.iter().map(|task| (&task.0, task.1)));
        assert_eq!(steps.before(TaskId(3)), []);
        // The task that finished last is listed first.
        assert_eq!(steps.before(TaskId(5)), [1, 3, 2].map(TaskId));
        assert_eq!(steps.before(TaskId(6)), [4, 5].map(TaskId));
    }
}
