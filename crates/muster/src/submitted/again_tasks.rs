//! What `muster retry` tells `muster submit --again`.

use std::collections::BTreeMap;

use muster_frontend::describe::ensemble::TaskDependency;
use muster_frontend::{Client, TaskRange, to_ranges};
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::task_record::TaskRecord;
use muster_proto::task_set::{TaskSet, tasks_of};

use crate::task_list::TaskFilter;

/// Tasks of one submit that run again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgainTasks {
    /// The tasks.
    pub tasks: TaskSet,
    /// Other tasks that this retry has submitted, with their new numbers. The master does not know
    /// these pairs yet.
    pub replaced: BTreeMap<TaskId, TaskId>,
    /// Whether the master has kept them, and only gets their files anew.
    pub are_kept: bool,
}

/// Ranges of tasks, and runs of pairs: the first task, its new number, their count. Then `are_kept`.
type Argument = (Vec<TaskRange>, Vec<(u64, u64, u64)>, bool);

impl AgainTasks {
    /// Returns the value of the option.
    pub fn to_argument(&self) -> String {
        let mut runs: Vec<(u64, u64, u64)> = Vec::new();
        for (task, new) in &self.replaced {
            match runs.last_mut() {
                Some((first, to, count)) if (*first + *count, *to + *count) == (task.0, new.0) => {
                    *count += 1
                }
                Some(_) | None => runs.push((task.0, new.0, 1)),
            }
        }
        let argument: Argument = (self.tasks.ranges().collect(), runs, self.are_kept);
        serde_json::to_string(&argument).expect("numbers have a form in JSON")
    }

    /// Parses the value of the option.
    ///
    /// # Errors
    /// `retry` has not written it.
    pub fn parse(text: &str) -> Result<AgainTasks, serde_json::Error> {
        let (ranges, runs, are_kept): Argument = serde_json::from_str(text)?;
        let pairs =
            |(task, new, count)| (0..count).map(move |n| (TaskId(task + n), TaskId(new + n)));
        Ok(AgainTasks {
            are_kept,
            tasks: ranges.into_iter().collect(),
            replaced: runs.into_iter().flat_map(pairs).collect(),
        })
    }

    /// Whether these cannot be the tasks' dependencies, because some are not older than they are.
    /// `last` and `all` mean other tasks now than at a submit of an earlier release.
    pub fn precede_any(&self, dependencies: &[TaskDependency]) -> bool {
        let is_later = |last: TaskId| self.tasks.ranges().next().is_some_and(|it| it.0 <= last);
        dependencies.iter().any(|dependency| match dependency {
            TaskDependency::Common(it) => is_later(it.last),
            TaskDependency::Each(ranges) => ranges.iter().any(|it| is_later(it.1)),
        })
    }

    /// Makes dependencies name the latest runs of their tasks.
    ///
    /// # Errors
    /// The master cannot be reached.
    pub async fn redirect(
        &self,
        client: &Client,
        dependencies: Vec<TaskDependency>,
    ) -> Result<Vec<TaskDependency>, CommandError> {
        let mut open = TaskSet::default();
        for dependency in &dependencies {
            match dependency {
                TaskDependency::Common(it) => open.insert_range((it.first, it.last)),
                TaskDependency::Each(ranges) => open.extend(ranges.iter().copied()),
            }
        }
        let mut later = self.replaced.clone();
        while !open.is_empty() {
            let listed = TaskFilter::of(std::mem::take(&mut open).ranges().collect());
            let add = |record: &TaskRecord| {
                if let Some(new) = record.retried_as.filter(|new| *new > record.task) {
                    later.entry(record.task).or_insert(new);
                    open.insert(new);
                }
                Ok(())
            };
            listed.for_each(client, add).await?;
        }
        let latest = |mut task: TaskId| {
            while let Some(new) = later.get(&task).filter(|new| **new > task) {
                task = *new;
            }
            task
        };
        let mut redirected = Vec::new();
        for dependency in dependencies {
            match dependency {
                // The failure has happened, whatever a later run does.
                TaskDependency::Common(it) if it.kind == DependencyKind::Failed => {
                    redirected.push(TaskDependency::Common(it))
                }
                TaskDependency::Common(it) => {
                    let tasks = tasks_of((it.first, it.last)).map(latest);
                    let tasks: TaskSet = tasks.map(|task| (task, task)).collect();
                    redirected.extend(tasks.ranges().map(|(first, last)| {
                        TaskDependency::Common(Dependency {
                            first,
                            last,
                            kind: it.kind.clone(),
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
}
