//! Finds the tasks that stand for the predecessors of retried tasks now, and points dependencies
//! to them.

use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::wire::KnownState;
use muster_study::dependency::TaskDependency;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::study::{History, Standings};

use super::NewNumbers;
use crate::studies::load_standings;
use crate::{Client, to_ranges};

/// What has become of some predecessors.
#[derive(Debug, Default)]
pub struct Predecessors {
    /// The predecessors whose results are in the user's directory: a later try has delivered them,
    /// or the user has edited them.
    pub replaced: TaskSet,
    /// The predecessors with a later try that the master does not know as their retry.
    pub links: NewNumbers,
    /// The predecessors that have not succeeded, each with the task whose retry would repair it.
    pub unsuccessful: Vec<(TaskId, Option<TaskId>)>,
}

impl Predecessors {
    /// Looks up `tasks`, and adds their studies to `standings`.
    ///
    /// # Errors
    /// Fails if a record cannot be read, or the master cannot be reached.
    pub async fn find(
        client: &Client,
        tasks: &TaskSet,
        standings: &mut Standings,
        records: &mut RecordedTasks,
    ) -> Result<Predecessors, CommandError> {
        load_standings(standings, client, tasks, History::Whole).await?;
        let mut changed = find_unsuccessful(client, tasks).await?;
        changed.extend(standings.superseded.intersection(tasks).ranges());
        let retries = client.find_retries(&changed).await?;
        let mut found = Predecessors::default();
        let mut latest_tasks = Vec::new();
        for task in changed.tasks() {
            let retry = retries.get(&task).copied();
            let Some(successor) = standings.successor(task).filter(|successor| {
                // The master knows a later try if another computer has retried the task.
                successor.task.is_none_or(|latest| retry < Some(latest))
            }) else {
                latest_tasks.push((task, retry.unwrap_or(task)));
                continue;
            };
            match (successor.state, successor.task) {
                (KnownState::Done, _) if !successor.is_pending => drop(found.replaced.insert(task)),
                (_, Some(latest)) if latest > task => {
                    found.links.insert(task, latest);
                    latest_tasks.push((task, latest));
                }
                (_, _) => found.unsuccessful.push((task, None)),
            }
        }
        let latest = TaskSet::of(latest_tasks.iter().map(|(_, latest)| *latest));
        let unsuccessful = find_unsuccessful(client, &latest).await?;
        latest_tasks.retain(|(_, latest)| unsuccessful.contains(*latest));
        found
            .unsuccessful
            .extend(latest_tasks.into_iter().map(|(task, latest)| (task, Some(latest))));
        for task in tasks.difference(&changed).tasks() {
            if records
                .find(&client.known_numbering(), task)?
                .is_some_and(|recorded| recorded.has_edited_output())
            {
                found.replaced.insert(task);
            }
        }
        Ok(found)
    }
}

async fn find_unsuccessful(client: &Client, tasks: &TaskSet) -> Result<TaskSet, CommandError> {
    let mut states = client.task_states(tasks).await?;
    states.retain(|entry| matches!(entry.state, KnownState::Failed | KnownState::Cancelled));
    Ok(states.iter().map(|entry| entry.range).collect())
}

/// Replaces each task in `dependencies` with its latest retry. `retries` holds retries that the
/// master does not know about yet. Tasks in `skipped` are not replaced.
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
    to_look_up.extend(retries.values().map(|retry| (*retry, *retry)));
    for (task, retry) in client.find_retries(&to_look_up).await? {
        retries.entry(task).or_insert(retry);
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
