//! Maps a queue's task numbers to the master's task ids, in order to resolve dependencies.
//!
//! The master assigns the task's id only on submission. Until then, the range `first..=last` of a
//! [`Dependency`] holds numbers. A dependency on one task whose id is already known is written with
//! `first == 0` and the id in `last`.

use std::collections::BTreeMap;

use muster_proto::TaskId;
use muster_proto::task::{Dependency, TaskBody};

/// Maps task numbers to ids, with run-length encoding.
#[derive(Debug, Default)]
pub(super) struct TaskIdMap {
    /// Runs of consecutive ids, keyed by their first task number. For example, if the numbers 1 to
    /// 3 have the ids 11 to 13, the key 1 maps to `first_id: 11, count: 3`.
    runs: BTreeMap<u64, IdRun>,
}

#[derive(Clone, Copy, Debug)]
struct IdRun {
    first_id: u64,
    count: u64,
}

/// Returns the numbers of the tasks that `body` depends on.
pub(super) fn dependency_numbers(body: &TaskBody) -> impl Iterator<Item = u64> {
    let numbered = body.dependencies.iter().filter(|dependency| dependency.first != TaskId(0));
    numbered.flat_map(|dependency| dependency.first.0..=dependency.last.0)
}

impl TaskIdMap {
    /// Creates a map for a reopened project, which already has the tasks `1..=last`. Their numbers
    /// equal their ids.
    pub fn with_earlier(last: TaskId) -> TaskIdMap {
        let run = IdRun { first_id: 1, count: last.0 };
        TaskIdMap { runs: BTreeMap::from([(1, run)]) }
    }

    /// Records a task's id, replacing the id of any earlier task with this number.
    pub fn register(&mut self, number: u64, TaskId(id): TaskId) {
        // If `number` is inside a run, keep the part after it as a separate run.
        if let Some(rest) = self.run_from(number + 1) {
            self.runs.insert(number + 1, rest);
        }
        // End the preceding run before `number`. Extend it if both the number and the id follow on.
        if let Some((first, run)) = self.runs.range_mut(..number).next_back() {
            run.count = run.count.min(number - first);
            if (first + run.count, run.first_id + run.count) == (number, id) {
                run.count += 1;
                self.runs.remove(&number);
                return;
            }
        }
        self.runs.insert(number, IdRun { first_id: id, count: 1 });
    }

    /// Replaces the task numbers in a task's dependencies with ids. Fails with the first number
    /// whose task was not submitted.
    pub fn resolve(&self, body: &mut TaskBody) -> Result<(), u64> {
        let mut resolved: Vec<Dependency> = Vec::new();
        for Dependency { first, last, kind } in &body.dependencies {
            // Appends a range of ids, and merges it with an adjacent range of the same kind.
            let mut add = |first, last| {
                let kind = kind.clone();
                match resolved.last_mut() {
                    Some(previous)
                        if previous.kind == kind
                            && previous.output().is_none()
                            && previous.last.0 + 1 == first =>
                    {
                        previous.last = TaskId(last);
                    }
                    Some(_) | None => {
                        resolved.push(Dependency { first: TaskId(first), last: TaskId(last), kind })
                    }
                }
            };
            if *first == TaskId(0) {
                add(last.0, last.0);
                continue;
            }
            let mut number = first.0;
            while number <= last.0 {
                let run = self.run_from(number).ok_or(number)?;
                let count = run.count.min(last.0 - number + 1);
                add(run.first_id, run.first_id + count - 1);
                number += count;
            }
        }
        body.dependencies = resolved.into();
        Ok(())
    }

    /// Returns the rest of the run that contains `number`, starting at `number`.
    fn run_from(&self, number: u64) -> Option<IdRun> {
        let (first, run) = self.runs.range(..=number).next_back()?;
        let offset = number - first;
        (offset < run.count)
            .then(|| IdRun { first_id: run.first_id + offset, count: run.count - offset })
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::task::DependencyKind;

    use super::*;

    #[test]
    fn numbers_resolve_to_merged_ranges_of_latest_ids() {
        let mut tasks = TaskIdMap::default();
        for (number, id) in [
            (1, 11),
            (2, 12),
            (3, 13),
            (4, 14),
            (5, 30),
            // Number 2 gets a new id, which splits the run of ids 11 to 14.
            (2, 40),
            (7, 41),
        ] {
            tasks.register(number, TaskId(id));
        }
        let resolve = |first, last| {
            let first = TaskId(first);
            let last = TaskId(last);
            let kind = DependencyKind::Ended;
            let mut body = TaskBody::default();
            body.dependencies.push(Dependency { first, last, kind });
            tasks.resolve(&mut body)?;
            Ok::<_, u64>(Vec::from_iter(
                body.dependencies.iter().map(|dependency| (dependency.first.0, dependency.last.0)),
            ))
        };
        assert_eq!(resolve(1, 5), Ok(vec![(11, 11), (40, 40), (13, 14), (30, 30)]));
        // A `first` of 0 means that 99 is already an id.
        assert_eq!(resolve(0, 99), Ok(vec![(99, 99)]));
        // Number 6 was never registered.
        assert_eq!(resolve(4, 7), Err(6));
    }
}
