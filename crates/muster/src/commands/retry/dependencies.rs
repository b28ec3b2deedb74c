//! Completes a retry's selection with regard to dependencies.
//!
//! A task is dropped if one of its predecessors stays unsuccessful, because it would fail again at
//! once. A task is added if it failed only because of a selected task. Earlier tries among the
//! predecessors and the dependents are linked to the tasks that stand for them now. The master
//! would otherwise wait for an earlier try, or run an abandoned command again.

use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::task::DependencyKind;
use muster_proto::task_set::{TaskRange, TaskSet};
use muster_proto::wire::KnownState;
use muster_session::Client;
use muster_session::run::retry::{EndedTask, NewNumbers, Predecessors, Records};
use muster_session::studies::load_standings;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::study::History;

use super::selection::{Chosen, RetrySelection, print_task_note};

/// What a retry has to know about the predecessors and the dependents of its tasks. See the fields
/// of [`Retry`](muster_session::run::retry::Retry).
#[derive(Debug, Default)]
pub struct Dependencies {
    /// The tasks that were selected only because they depend on a selected task.
    pub added: TaskSet,
    pub replaced_predecessors: TaskSet,
    pub with_replaced_predecessor: TaskSet,
    pub links: NewNumbers,
    pub abandoned: TaskSet,
}

/// The tasks that were dropped from a selection.
struct Blocked {
    tasks: Records,
    /// Their predecessors that stay unsuccessful.
    causes: TaskSet,
}

impl Blocked {
    fn to_set(&self) -> TaskSet {
        TaskSet::of(self.tasks.keys().copied())
    }
}

impl Dependencies {
    /// Drops and adds tasks in `selection`.
    ///
    /// # Errors
    /// Fails if the master is unreachable, or a record is unreadable.
    pub async fn resolve(
        client: &Client,
        selection: &mut RetrySelection,
        records: &mut RecordedTasks,
    ) -> Result<Dependencies, CommandError> {
        let mut found = Dependencies::default();
        let mut blocked = found.check_predecessors(client, selection, records).await?;
        found.add_dependents(client, selection).await?;
        if !found.added.is_empty() {
            // An added task may be the predecessor that a dropped task lacked.
            found.added = found.added.difference(&blocked.to_set());
            selection.tasks.append(&mut blocked.tasks);
            blocked = found.check_predecessors(client, selection, records).await?;
        }
        let skipped = blocked.to_set().difference(&found.added);
        selection.is_incomplete |= !skipped.is_empty() && selection.chosen != Chosen::State;
        let causes = blocked.causes.describe();
        print_task_note(
            &skipped,
            &format!(
                "skipped, because a predecessor has not succeeded and is not retried ({causes})"
            ),
        );
        let mut abandoned = selection.standings.obsolete();
        if selection.chosen != Chosen::Numbers {
            abandoned.extend(selection.standings.doubtful.ranges());
        }
        found.abandoned = abandoned.difference(&selection.to_set());
        found.links.retain(|task, _| !selection.tasks.contains_key(task));
        Ok(found)
    }

    async fn check_predecessors(
        &mut self,
        client: &Client,
        selection: &mut RetrySelection,
        records: &mut RecordedTasks,
    ) -> Result<Blocked, CommandError> {
        let mut dependents = Vec::new();
        for record in selection.tasks.values() {
            let ranges = predecessors_of(client, record, records)?;
            dependents.extend((!ranges.is_empty()).then_some((record.task, ranges)));
        }
        let all = |dependents: &[(TaskId, Vec<TaskRange>)]| -> TaskSet {
            dependents.iter().flat_map(|(_, ranges)| ranges.iter().copied()).collect()
        };
        let unselected = all(&dependents).difference(&selection.to_set());
        let mut found =
            Predecessors::find(client, &unselected, &mut selection.standings, records).await?;
        let has_any = |ranges: &[TaskRange], tasks: &TaskSet| {
            ranges.iter().any(|range| tasks.present_in(*range).next().is_some())
        };
        let mut dropped = TaskSet::default();
        let mut dropped_records = Records::new();
        let mut causes = TaskSet::default();
        loop {
            let is_repaired = |latest: TaskId| selection.tasks.contains_key(&latest);
            let stuck =
                found.unsuccessful.iter().filter(|(_, latest)| !latest.is_some_and(is_repaired));
            let mut stuck = TaskSet::of(stuck.map(|(task, _)| *task));
            stuck.extend(dropped.ranges());
            let blocked =
                Vec::from_iter(dependents.extract_if(.., |(_, ranges)| has_any(ranges, &stuck)));
            if blocked.is_empty() {
                break;
            }
            causes.extend(all(&blocked).intersection(&stuck).ranges());
            for (task, _) in blocked {
                dropped_records.extend(selection.tasks.remove_entry(&task));
                dropped.insert(task);
            }
        }
        let remaining = all(&dependents);
        found.links.retain(|task, _| remaining.contains(*task));
        self.links.append(&mut found.links);
        dependents.retain(|(_, ranges)| has_any(ranges, &found.replaced));
        self.with_replaced_predecessor = TaskSet::of(dependents.iter().map(|(task, _)| *task));
        self.replaced_predecessors = found.replaced;
        Ok(Blocked { tasks: dropped_records, causes: causes.difference(&dropped) })
    }

    /// Adds the tasks that failed because they depend on a selected or a linked task.
    async fn add_dependents(
        &mut self,
        client: &Client,
        selection: &mut RetrySelection,
    ) -> Result<(), CommandError> {
        let mut affected = TaskSet::of(selection.tasks.keys().chain(self.links.keys()).copied());
        let Some((first, _)) = affected.ranges().next() else {
            return Ok(());
        };
        let later = TaskSet::from_iter([(first, client.numbering().await?.last_used)]);
        let mut states = client.task_states(&later.difference(&affected)).await?;
        states.retain(|entry| entry.state == KnownState::Failed);
        let mut dependents = Records::new();
        let add = |record: TaskRecord| {
            let record = EndedTask::of(record);
            if record.retried_as.is_none()
                && record.prevented_by.is_some_and(|task| affected.contains(task))
            {
                affected.insert(record.task);
                dependents.insert(record.task, record);
            }
        };
        client.visit_tasks(&states.iter().map(|entry| entry.range).collect(), add).await?;
        let standings = &mut selection.standings;
        load_standings(standings, client, &TaskSet::of(dependents.keys().copied()), History::Whole)
            .await?;
        for (task, record) in dependents {
            let is_doubtful =
                selection.chosen != Chosen::Numbers && standings.doubtful.contains(task);
            if let Some(successor) = standings.successor(task) {
                self.links.extend(
                    successor.task.filter(|later| *later > task).map(|later| (task, later)),
                );
            } else if !standings.dismissed.contains(task) && !is_doubtful {
                self.added.insert(task);
                selection.tasks.insert(task, record);
            }
        }
        Ok(())
    }
}

/// Returns the tasks that must succeed before a task can start.
fn predecessors_of(
    client: &Client,
    record: &EndedTask,
    records: &mut RecordedTasks,
) -> Result<Vec<TaskRange>, CommandError> {
    let mut ranges = Vec::from_iter(record.prevented_by.map(|task| (task, task)));
    if let Some((part, number)) =
        records.submitted.place_in_run(&client.known_numbering(), record.task)
        && let Some(start) = records.start_of(part.run)?.filter(|_| !record.is_on_done)
    {
        let dependencies =
            start.dependencies.iter().filter_map(|dependency| dependency.of_task(number));
        let required =
            dependencies.filter(|dependency| dependency.kind == DependencyKind::Succeeded);
        ranges.extend(required.map(|dependency| (dependency.first, dependency.last)));
    }
    Ok(ranges)
}
