//! Records what `muster update` has changed, so that a resume or a retry submits tasks with the
//! updated options.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::diagnostic::CommandError;
use muster_proto::tagged;
use muster_proto::task::TaskChanges;
use muster_proto::task_set::TaskSet;
use serde::{Deserialize, Serialize};

use super::dirs;
use super::killed_submits::complete_index;
use super::recorded_run::RecordedRun;
use super::run_record::{RecordWriter, RunEntry};
use crate::Client;

/// New options for tasks of one run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunUpdate {
    /// The first and last number of each range of tasks, in ascending order. `None` stands for all
    /// tasks, including those that have not been submitted.
    pub numbers: Option<Vec<(u64, u64)>>,
    pub changes: EncodedChanges,
}

/// [`TaskChanges`] in their tagged encoding. JSON could not tell a removed limit from a kept one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncodedChanges(Vec<u8>);

impl EncodedChanges {
    pub fn of(changes: &TaskChanges) -> EncodedChanges {
        let mut bytes = Vec::new();
        tagged::append(changes, &mut bytes);
        EncodedChanges(bytes)
    }

    /// Returns no changes if they need a later release.
    pub fn decode(&self) -> TaskChanges {
        tagged::read(&self.0).unwrap_or_default()
    }
}

impl RunUpdate {
    /// Groups tasks, given by their numbers, that have the same changes.
    pub fn group(tasks: BTreeMap<u64, EncodedChanges>) -> Vec<RunUpdate> {
        let mut ranges_by_changes: BTreeMap<Vec<u8>, Vec<(u64, u64)>> = BTreeMap::new();
        for (number, changes) in tasks {
            let ranges = ranges_by_changes.entry(changes.0).or_default();
            match ranges.last_mut() {
                Some((_, last)) if *last + 1 == number => *last = number,
                Some(_) | None => ranges.push((number, number)),
            }
        }
        let to_update =
            |(bytes, ranges)| RunUpdate { numbers: Some(ranges), changes: EncodedChanges(bytes) };
        ranges_by_changes.into_iter().map(to_update).collect()
    }

    /// Returns whether the update applies to a task. A task that was never planned has no number.
    pub fn covers(&self, number: Option<u64>) -> bool {
        self.numbers.as_ref().is_none_or(|ranges| {
            number.is_some_and(|number| {
                let index = ranges.partition_point(|(_, last)| *last < number);
                ranges.get(index).is_some_and(|(first, _)| *first <= number)
            })
        })
    }
}

impl RecordedRun {
    /// Returns all updates of one task, or `None` if it has none.
    pub fn updates_of(&self, number: Option<u64>) -> Option<TaskChanges> {
        let updates = self.updates.iter().filter(|update| update.covers(number));
        updates.map(|update| update.changes.decode()).reduce(TaskChanges::followed_by)
    }
}

/// Which tasks of a run an update is recorded for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateReach {
    /// Only the updated tasks.
    Tasks,
    /// All tasks of the runs that have an updated task.
    Runs,
}

/// Adds an update of `tasks` to the records of their runs.
///
/// # Errors
/// Fails if the master cannot be reached, or a record cannot be written.
pub async fn record_update(
    client: &Client,
    tasks: &TaskSet,
    changes: &TaskChanges,
    reach: UpdateReach,
) -> Result<(), CommandError> {
    let (index, state) = (complete_index(client).await?, dirs::state()?);
    let mut numbers_by_run: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    for (part, number) in tasks.tasks().filter_map(|task| index.place_in_run(client, task)) {
        numbers_by_run.entry(part.run).or_default().insert(number);
    }
    let changes = EncodedChanges::of(changes);
    for (run, numbers) in numbers_by_run {
        let updates = match reach {
            UpdateReach::Runs => vec![RunUpdate { numbers: None, changes: changes.clone() }],
            UpdateReach::Tasks => {
                RunUpdate::group(numbers.iter().map(|number| (*number, changes.clone())).collect())
            }
        };
        let entries = Vec::from_iter(updates.into_iter().map(RunEntry::Updated));
        RecordWriter::reopen(&state, run)?.add(&entries)?;
    }
    Ok(())
}
