//! The dependencies of a run's tasks on their predecessors.

use muster_proto::TaskId;
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::task_set::TaskRange;
use serde::{Deserialize, Serialize};

/// A dependency of an ensemble's tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskDependency {
    /// Every task has this dependency.
    Common(Dependency),
    /// The nth task of the ensemble waits for the nth task in these ranges (`--after-each`).
    Each(Vec<TaskRange>),
}

impl TaskDependency {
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
