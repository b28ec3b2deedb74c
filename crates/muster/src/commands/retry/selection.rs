//! Selects the tasks to retry.
//!
//! The selection starts with the tasks that the user names. It drops the tasks that are unfinished
//! or superseded by a later run, and adds the tasks that failed because they depend on a selected
//! task.
//!
//! Two kinds of records appear here. A `TaskRecord` is the master's description of one task.
//! `RecordedTasks` holds this computer's records of its `run` and `submit` commands.

use muster_frontend::records::superseded::{Superseded, find_resumed};
use muster_proto::task_set::tasks_of;
use muster_proto::text::escape::escape_control;
use std::collections::{BTreeMap, BTreeSet};

use muster_frontend::records::recorded_tasks::RecordedTasks;
use muster_frontend::run::retry::{NewNumbers, Records, prevented_by};
use muster_frontend::{Client, to_ranges};
use muster_proto::diagnostic::CommandError;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::submit::RowRun;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::KnownState;
use muster_proto::{Role, TaskId};

use crate::args::{TaskSelector, describe_tasks, existing_tasks, format_ranges};
use crate::task_list::TaskFilter;

/// The tasks to retry.
#[derive(Debug, Default)]
pub struct RetrySelection {
    pub tasks: Records,
    /// The entries of `tasks` that were added only because they depend on a selected task.
    pub failed_dependents: TaskSet,
    /// Whether the user selected the tasks by number.
    pub is_by_number: bool,
    /// Whether the selection may be incomplete. A task is left out if the master no longer has its
    /// record, or if it belongs to another person.
    pub is_incomplete: bool,
}

impl RetrySelection {
    /// Finds the tasks to retry, and prints a note about each group of skipped tasks. `text` is the
    /// user's selector, and `filter` is its parsed form.
    ///
    /// `submitted_again` lists tasks that this computer has already resubmitted, but that the
    /// master has not marked as retried.
    ///
    /// # Errors
    /// Fails if the selection is invalid, the master is unreachable, or a record is unreadable.
    pub async fn find(
        client: &Client,
        text: &str,
        filter: &TaskFilter,
        master_name: &str,
        submitted_again: &BTreeSet<TaskId>,
        records: &mut RecordedTasks,
    ) -> Result<RetrySelection, CommandError> {
        let numbering = client.numbering().await?;
        let selector = TaskSelector::parse(text).ok();
        let scope = match &selector {
            Some(_) => existing_tasks(text, master_name, &numbering)?,
            None => TaskSet::from_iter([(TaskId(1), numbering.last_used)]),
        };
        let mut selection = RetrySelection {
            is_by_number: matches!(selector, Some(TaskSelector::Ranges(_))),
            ..RetrySelection::default()
        };
        selection.fetch_records(client, filter, &scope).await?;
        if filter.state() == Some(TaskState::Failed)
            && let Some(newest_failed) = selection.tasks.keys().next_back()
        {
            note_cancelled_rest(client, *newest_failed, numbering.last_used).await?;
        }
        let tasks = &mut selection.tasks;
        // A selector such as `failed` leaves out the tasks that have already been retried.
        if filter.is_by_state() {
            tasks.retain(|task, record| {
                record.retried_as.is_none() && !submitted_again.contains(task)
            });
        }
        follow_retries(client, tasks).await?;
        let is_unfinished =
            |record: &&TaskRecord| matches!(record.state, TaskState::Waiting | TaskState::Running);
        let unfinished =
            Vec::from_iter(tasks.values().filter(is_unfinished).map(|record| record.task));
        tasks.retain(|_, record| !is_unfinished(&&*record));
        print_task_note(unfinished, "not retried, because still waiting or running");
        if !selection.is_by_number {
            remove_superseded(client, tasks, records).await?;
        }
        // The selector `failed` already includes the failed dependents.
        if filter.state() != Some(TaskState::Failed) && !tasks.is_empty() {
            selection.add_failed_dependents(client).await?;
        }
        Ok(selection)
    }

    /// Fetches the records of the selected tasks in `scope`.
    ///
    /// The master's event log may have dropped the records of old tasks, but its journal still has
    /// their states. This function compares the two, and reports the tasks that have no record.
    async fn fetch_records(
        &mut self,
        client: &Client,
        filter: &TaskFilter,
        scope: &TaskSet,
    ) -> Result<(), CommandError> {
        // `Role::User` has full rights. It may retry other people's tasks, but only by number.
        let includes_other_people = self.is_by_number && client.user().role == Role::User;
        let (mut others_tasks, mut tasks_without_record) = (TaskSet::default(), TaskSet::default());
        for entry in client.durable_states(scope).await?.unwrap_or_default() {
            // Decide from the state alone whether the filter could select these tasks. If so, they
            // count as missing until their records arrive below.
            let may_be_selected = match (filter.state(), entry.state) {
                (_, KnownState::Open) => false,
                // The filter names no task state, but for example numbers or a category.
                (None, _) => {
                    !filter.is_by_state()
                        && (filter.category().is_none() || entry.state != KnownState::Done)
                }
                (Some(_), KnownState::Forgotten)
                | (Some(TaskState::Done), KnownState::Done)
                | (Some(TaskState::Failed), KnownState::Failed)
                | (Some(TaskState::Cancelled), KnownState::Cancelled) => true,
                (Some(_), _) => false,
            };
            if !entry.is_own && !includes_other_people {
                others_tasks.insert_range(entry.range);
            } else if may_be_selected {
                tasks_without_record.insert_range(entry.range);
            }
        }
        let mut skipped_others = Vec::new();
        let add = |record: &TaskRecord| {
            // A partial record lacks details such as the category, so it counts as missing when the
            // user filters by category.
            if !record.is_partial || filter.category().is_none() {
                tasks_without_record.remove(record.task);
            }
            if filter.holds(record) && others_tasks.contains(record.task) {
                skipped_others.push(record.task);
            } else if filter.holds(record) {
                self.tasks.insert(record.task, record.clone());
            }
            Ok(())
        };
        filter.unfiltered().for_each(client, add).await?;
        self.is_incomplete =
            !tasks_without_record.is_empty() || self.is_by_number && !skipped_others.is_empty();
        print_task_note(skipped_others, "submitted by another person, so not retried");
        if !tasks_without_record.is_empty() {
            let tasks = describe_tasks(&Vec::from_iter(tasks_without_record.ranges()));
            eprintln!(
                " {tasks}: not retried, because the master no longer has the records; submit them \
                 again, or select others by their numbers"
            );
        }
        Ok(())
    }

    /// Adds the tasks that failed because they depend on a selected task.
    async fn add_failed_dependents(&mut self, client: &Client) -> Result<(), CommandError> {
        let first = self.tasks.keys().next().copied().unwrap_or_default();
        let add = |record: &TaskRecord| {
            if record.retried_as.is_none()
                && prevented_by(record)
                    .is_some_and(|predecessor| self.tasks.contains_key(&predecessor))
                && self.tasks.insert(record.task, record.clone()).is_none()
            {
                self.failed_dependents.insert(record.task);
            }
            Ok(())
        };
        TaskFilter::of(vec![(first, TaskId(u64::MAX))]).for_each(client, add).await
    }
}

/// Names the cancelled tasks at the end of the submit that `failed_task` belongs to. For example,
/// `--max-fails` has cancelled them, and retrying only the failures would leave results missing.
///
/// A retry appends its new tasks to the submit, so only the first retry prints this note.
async fn note_cancelled_rest(
    client: &Client,
    failed_task: TaskId,
    last_task: TaskId,
) -> Result<(), CommandError> {
    let Some(submit) = client.submit_in((failed_task, last_task)).await? else {
        return Ok(());
    };
    // The master returns a later submit if it has no record of the failed task's submit.
    if submit.runs.first().is_none_or(|run| run.first > failed_task) {
        return Ok(());
    }
    let newest_tasks = TaskSet::from_iter(submit.runs.last().map(RowRun::range));
    let states = client.durable_states(&newest_tasks).await?;
    let cancelled = Vec::from_iter(
        (states.iter().flatten())
            .filter(|entry| entry.state == KnownState::Cancelled)
            .map(|entry| entry.range),
    );
    if !cancelled.is_empty() {
        eprintln!(
            " {}: cancelled, and therefore not included; `muster retry cancelled` runs them",
            describe_tasks(&cancelled)
        );
    }
    Ok(())
}

fn print_task_note(tasks: impl IntoIterator<Item = TaskId>, message: &str) {
    let tasks = to_ranges(tasks);
    if !tasks.is_empty() {
        eprintln!(" {}: {message}", describe_tasks(&tasks));
    }
}

/// Removes the unsuccessful tasks that a later `muster run` or `muster submit` has superseded. The
/// later command either succeeded with the same command line or output, or resubmitted the tasks
/// because of a `--resume` option.
async fn remove_superseded(
    client: &Client,
    tasks: &mut Records,
    records: &mut RecordedTasks,
) -> Result<(), CommandError> {
    let unsuccessful = tasks.values().filter(|record| record.state != TaskState::Done);
    let unsuccessful = unsuccessful.map(|record| (record.task, record.task)).collect();
    let superseded = Superseded::find(client, &unsuccessful, records).await?;
    let resumed = find_resumed(client, &unsuccessful, records)?;
    tasks.retain(|task, _| !superseded.contains(*task) && !resumed.contains(*task));
    print_task_note(
        resumed.ranges().flat_map(tasks_of),
        "not retried, because a later run has already submitted the same work",
    );
    // A task is `maybe_replaced` if a later run succeeded in the same directory. It was removed
    // above, because a retry could overwrite that run's files. Remove its direct and indirect
    // dependents too, because they would fail again without it.
    let mut dependents = TaskSet::default();
    tasks.retain(|task, record| {
        let is_dependent = prevented_by(record).is_some_and(|predecessor| {
            superseded.maybe_replaced.contains(predecessor) || dependents.contains(predecessor)
        });
        dependents.extend(is_dependent.then_some((*task, *task)));
        !is_dependent
    });
    print_task_note(
        dependents.ranges().flat_map(tasks_of),
        "skipped, because a predecessor is skipped",
    );
    for (skipped, reason) in [
        (&superseded.replaced, "a later run has succeeded with the same command or output"),
        (
            &superseded.maybe_replaced,
            "a later run has succeeded in the same directory, and a retry could overwrite its results",
        ),
        (&superseded.repeated, "`muster retry --run` has already repeated the work"),
    ] {
        report_skipped(client, skipped, reason, records)?;
    }
    print_task_note(
        tasks
            .keys()
            .copied()
            .filter(|task| records.submitted.place_in_run(client, *task).is_none()),
        "submitted through a library or from another computer, so Muster cannot tell whether a later run has succeeded; `wait` downloads the new outputs to its current directory, and does not overwrite files",
    );
    Ok(())
}

/// Reports skipped tasks with a separate retry command for each run, so that the user can force a
/// retry of just one run's tasks.
fn report_skipped(
    client: &Client,
    tasks: &TaskSet,
    reason: &str,
    records: &mut RecordedTasks,
) -> Result<(), CommandError> {
    // Maps a run's number to its directory and its skipped tasks.
    let mut by_run = BTreeMap::<u64, (String, Vec<TaskId>)>::new();
    for task in tasks.ranges().flat_map(tasks_of) {
        if let Some(entry) = records.find(client, task)? {
            let new = || (escape_control(&entry.run.start.directory), Vec::new());
            by_run.entry(entry.run.number).or_insert_with(new).1.push(task);
        }
    }
    for (run, (directory, tasks)) in by_run {
        let numbers = format_ranges(&to_ranges(tasks.iter().copied()));
        print_task_note(
            tasks,
            &format!(
                "skipped, because {reason} (run {run}, in {directory}); to retry anyway: muster retry {numbers}"
            ),
        );
    }
    Ok(())
}

/// Replaces a task with its latest retry if that retry also failed. For example, if task 3 was
/// retried as task 11, which failed, then 11 is selected, because 3's dependents now wait for 11.
async fn follow_retries(client: &Client, tasks: &mut Records) -> Result<(), CommandError> {
    let retry_of = |(task, record): (&TaskId, &TaskRecord)| Some((record.retried_as?, *task));
    // Maps each retry that has not been examined yet to the originally selected task.
    let mut pending: NewNumbers = tasks.iter().filter_map(retry_of).collect();
    while !pending.is_empty() {
        let mut next = NewNumbers::new();
        let follow = |record: &TaskRecord| {
            match (pending.get(&record.task), record.retried_as) {
                (Some(selected), Some(new)) if new > record.task => {
                    next.insert(new, *selected);
                }
                (Some(selected), None) if record.state == TaskState::Failed => {
                    tasks.remove(selected);
                    tasks.insert(record.task, record.clone());
                }
                _ => {}
            }
            Ok(())
        };
        let retries = pending.keys().map(|task| (*task, *task)).collect();
        TaskFilter::of(retries).for_each(client, follow).await?;
        pending = next;
    }
    Ok(())
}
