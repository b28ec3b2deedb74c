//! Records what `muster update` has changed, so that a resume or a retry submits tasks with the
//! updated options.

use std::collections::BTreeMap;

use muster_proto::tagged;
use muster_proto::task::TaskChanges;
use serde::{Deserialize, Serialize};

use super::recorded_run::RecordedRun;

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
