//! Updates the dependencies of retried tasks to point to the latest retries of their predecessors.

use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::task_set::{TaskSet, tasks_of};

use super::NewNumbers;
use crate::describe::ensemble::TaskDependency;
use crate::run::delivery::list_tasks;
use crate::{Client, to_ranges};

/// Replaces each task in `dependencies` with its latest retry. `retries` holds retries that the
/// master does not know about yet. Tasks in `skipped` are not replaced.
///
/// # Errors
/// Fails if the master cannot be reached.
pub async fn redirect(
    client: &Client,
    dependencies: Vec<TaskDependency>,
    mut retries: NewNumbers,
    skipped: &TaskSet,
) -> Result<Vec<TaskDependency>, CommandError> {
    let mut to_look_up = TaskSet::default();
    for dependency in &dependencies {
        match dependency {
            TaskDependency::Common(common) => to_look_up.insert_range((common.first, common.last)),
            TaskDependency::Each(ranges) => to_look_up.extend(ranges.iter().copied()),
        }
    }
    while !to_look_up.is_empty() {
        for record in list_tasks(client, &std::mem::take(&mut to_look_up)).await?.values() {
            if let Some(new) = record.retried_as.filter(|new| *new > record.task) {
                retries.entry(record.task).or_insert(new);
                to_look_up.insert(new);
            }
        }
    }
    let latest_retry = |mut task: TaskId| {
        while let Some(new) =
            retries.get(&task).filter(|new| **new > task && !skipped.contains(task))
        {
            task = *new;
        }
        task
    };
    let mut redirected = Vec::new();
    for dependency in dependencies {
        match dependency {
            // Keep a dependency on a failure unchanged, because a retry does not undo that failure.
            TaskDependency::Common(common) if common.kind == DependencyKind::Failed => {
                redirected.push(TaskDependency::Common(common))
            }
            TaskDependency::Common(common) => {
                let tasks = tasks_of((common.first, common.last)).map(latest_retry);
                let tasks: TaskSet = tasks.map(|task| (task, task)).collect();
                redirected.extend(tasks.ranges().map(|(first, last)| {
                    TaskDependency::Common(Dependency { first, last, kind: common.kind.clone() })
                }));
            }
            TaskDependency::Each(ranges) => {
                let tasks = ranges.into_iter().flat_map(tasks_of).map(latest_retry);
                redirected.push(TaskDependency::Each(to_ranges(tasks)));
            }
        }
    }
    Ok(redirected)
}
