//! The predecessors of tasks that are submitted again.

use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::task_set::{TaskSet, tasks_of};

use super::NewNumbers;
use crate::describe::ensemble::TaskDependency;
use crate::run::delivery::list_tasks;
use crate::{Client, to_ranges};

/// Makes dependencies name the latest runs of their tasks. The master does not know the pairs in
/// `later` yet. The `skipped` tasks keep their numbers.
///
/// # Errors
/// Fails if the master cannot be reached.
pub async fn redirect(
    client: &Client,
    dependencies: Vec<TaskDependency>,
    mut later: NewNumbers,
    skipped: &TaskSet,
) -> Result<Vec<TaskDependency>, CommandError> {
    let mut open = TaskSet::default();
    for dependency in &dependencies {
        match dependency {
            TaskDependency::Common(common) => open.insert_range((common.first, common.last)),
            TaskDependency::Each(ranges) => open.extend(ranges.iter().copied()),
        }
    }
    while !open.is_empty() {
        for record in list_tasks(client, &std::mem::take(&mut open))
            .await?
            .values()
        {
            if let Some(new) = record.retried_as.filter(|new| *new > record.task) {
                later.entry(record.task).or_insert(new);
                open.insert(new);
            }
        }
    }
    let latest = |mut task: TaskId| {
        while let Some(new) = later
            .get(&task)
            .filter(|new| **new > task && !skipped.contains(task))
        {
            task = *new;
        }
        task
    };
    let mut redirected = Vec::new();
    for dependency in dependencies {
        match dependency {
            // The failure has happened, whatever a later run does.
            TaskDependency::Common(common) if common.kind == DependencyKind::Failed => {
                redirected.push(TaskDependency::Common(common))
            }
            TaskDependency::Common(common) => {
                let tasks = tasks_of((common.first, common.last)).map(latest);
                let tasks: TaskSet = tasks.map(|task| (task, task)).collect();
                redirected.extend(tasks.ranges().map(|(first, last)| {
                    TaskDependency::Common(Dependency {
                        first,
                        last,
                        kind: common.kind.clone(),
                    })
                }));
            }
            TaskDependency::Each(ranges) => {
                let tasks = ranges.into_iter().flat_map(tasks_of).map(latest);
                redirected.push(TaskDependency::Each(to_ranges(tasks)));
            }
        }
    }
    Ok(redirected)
}
