//! The dependencies of a run's tasks on their predecessors.

use muster_proto::TaskId;
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::task_set::{TaskRange, TaskSet};
use serde::{Deserialize, Serialize};

/// A dependency of an ensemble's tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskDependency {
    /// Every task has this dependency.
    Common(Dependency),
    /// The nth task of the ensemble waits for the nth task in these ranges (`--after-each`).
    Each(Vec<TaskRange>),
}

/// How the tasks of a run wait for a named step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepWait {
    /// `--after @NAME` or `{@NAME}`.
    Succeeded,
    /// `--after-end @NAME`.
    Ended,
    /// `--after-each @NAME`.
    Each,
    /// Without an option: each row waits for the rows whose files it names.
    Files,
}

/// Stands for a predecessor that has succeeded without a task at the master.
pub const FINISHED_ELSEWHERE: TaskId = TaskId(0);

impl StepWait {
    /// Returns the dependencies on `tasks`, which are in the order of their rows.
    pub fn on(self, tasks: &[TaskId]) -> Vec<TaskDependency> {
        let kind = match self {
            StepWait::Succeeded => DependencyKind::Succeeded,
            StepWait::Ended => DependencyKind::Ended,
            StepWait::Each | StepWait::Files => {
                let ranges = tasks.chunk_by(|one, next| one.0 + 1 == next.0 && one.0 > 0);
                let ranges = ranges.map(|range| (range[0], range[range.len() - 1]));
                return vec![TaskDependency::Each(ranges.collect())];
            }
        };
        let tasks = TaskSet::of(tasks.iter().copied().filter(|task| *task != FINISHED_ELSEWHERE));
        let common =
            tasks.ranges().map(|(first, last)| Dependency { first, last, kind: kind.clone() });
        common.map(TaskDependency::Common).collect()
    }
}

impl TaskDependency {
    /// Returns the predecessors, in the user's order.
    pub fn ranges(&self) -> Vec<TaskRange> {
        match self {
            TaskDependency::Common(common) => vec![(common.first, common.last)],
            TaskDependency::Each(ranges) => ranges.clone(),
        }
    }

    /// Returns the tasks that must succeed.
    pub fn required_predecessors(&self) -> Vec<TaskRange> {
        match self {
            TaskDependency::Common(common) if common.kind == DependencyKind::Succeeded => {
                vec![(common.first, common.last)]
            }
            TaskDependency::Common(_) => Vec::new(),
            TaskDependency::Each(ranges) => ranges.clone(),
        }
    }

    /// Returns the dependency of the ensemble's task `number`, counted from 1.
    pub fn of_task(&self, number: u64) -> Option<Dependency> {
        match self {
            TaskDependency::Common(dependency) => Some(dependency.clone()),
            TaskDependency::Each(ranges) => {
                let mut predecessor_ids = ranges.iter().flat_map(|(first, last)| first.0..=last.0);
                let task =
                    TaskId(predecessor_ids.nth(usize::try_from(number.checked_sub(1)?).ok()?)?);
                Some(Dependency { first: task, last: task, kind: DependencyKind::Succeeded })
            }
        }
    }
}

/// Counts the predecessors that all tasks require.
pub fn count_common(dependencies: &[TaskDependency]) -> u64 {
    let common = dependencies.iter().filter(|one| matches!(one, TaskDependency::Common(_)));
    TaskSet::from_iter(common.flat_map(TaskDependency::required_predecessors)).len()
}
