//! Retries tasks from the master's copies: tasks without a record, and tasks that continue from a
//! checkpoint at the master.

use std::collections::BTreeMap;

use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::outcome::Failure;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::{KnownState, OptionChanges};
use muster_study::records::submitted_tasks::{
    RunPart, SubmitDescription, SubmitRecorder, SubmittedTasks, add_to_run,
};

use crate::Client;

/// Maps retried tasks to their new numbers.
pub type NewNumbers = BTreeMap<TaskId, TaskId>;

/// Returns the tasks that failed because they depend on `tasks`, directly or indirectly, and that have
/// not been retried.
///
/// # Errors
/// Fails if the master cannot be reached.
pub async fn find_failed_dependents(
    client: &Client,
    tasks: &TaskSet,
) -> Result<TaskSet, CommandError> {
    let Some((first, _)) = tasks.ranges().next() else {
        return Ok(TaskSet::default());
    };
    let later = TaskSet::from_iter([(first, client.numbering().await?.last_used)]);
    let mut states = client.task_states(&later.difference(tasks)).await?;
    states.retain(|entry| entry.state == KnownState::Failed);
    let mut dependents = TaskSet::default();
    // One pass is enough, because a dependent has a higher number than its predecessors.
    let add = |record: TaskRecord| {
        if let Some(Failure::Dependency(task) | Failure::OutputGone(task, _)) = record.failure
            && record.retried_as.is_none()
            && (tasks.contains(task) || dependents.contains(task))
        {
            dependents.insert(record.task);
        }
    };
    client.visit_tasks(&states.iter().map(|entry| entry.range).collect(), add).await?;
    Ok(dependents)
}

/// Asks the master `name` to run `tasks` again, and records each new task like the one that it repeats.
/// `changes` apply to the tasks in `to_change`. The result lacks the tasks that the master no longer has.
///
/// # Errors
/// Fails if the master cannot be reached or refuses, or a record cannot be written.
pub async fn retry_at_master(
    client: &Client,
    name: &str,
    tasks: &TaskSet,
    to_change: &TaskSet,
    changes: OptionChanges,
) -> Result<NewNumbers, CommandError> {
    if tasks.is_empty() {
        return Ok(NewNumbers::new());
    }
    let last_used = client.numbering().await?.last_used;
    let mut recorder = SubmitRecorder::begin(client.master_id(), name, client.address())?;
    recorder.hold_results();
    let requests = Vec::from_iter(tasks.tasks().map(|task| (task, None)));
    let retried = NewNumbers::from_iter(client.retry_changed(&requests, to_change, changes).await?);
    let index = SubmittedTasks::read(client.master_id())?;
    let numbering = client.known_numbering();
    // The master also answers for a task that was retried earlier.
    let pairs = Vec::from_iter(retried.iter().filter(|(_, new)| **new > last_used));
    let mut runs = BTreeMap::<RunPart, Vec<_>>::new();
    for (task, new) in &pairs {
        if let Some((run, number)) = index.place_in_run(&numbering, **task) {
            runs.entry(run).or_default().push((**new, number));
        }
    }
    runs.into_iter().try_for_each(|(run, tasks)| add_to_run(&numbering, run, tasks))?;
    let origin = |task: &TaskId| {
        (
            index.description(&numbering, *task).map(|(first, _)| first),
            index.output_dir(&numbering, *task),
        )
    };
    let groups =
        pairs.chunk_by(|one, next| one.1.0 + 1 == next.1.0 && origin(one.0) == origin(next.0));
    for group in groups {
        let (task, first) = group[0];
        let (_, last) = group[group.len() - 1];
        let foreign =
            || SubmitDescription { is_foreign_retry: true, ..SubmitDescription::default() };
        recorder.describe(
            index.description(&numbering, *task).map_or_else(foreign, |(_, found)| found.clone()),
        );
        let dir = index.output_dir(&numbering, *task);
        recorder.add(&numbering, (*first, *last), |_| dir.clone())?;
    }
    Ok(retried)
}
