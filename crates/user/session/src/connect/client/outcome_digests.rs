//! Remembers the outcomes that a client has received, because a master that was restored from a
//! backup may run a task again, and send a second outcome with different outputs.

use std::collections::BTreeMap;
use std::sync::Mutex;

use muster_proto::TaskId;
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::sync::Locked as _;
use muster_proto::task_set::TaskSet;
use muster_study::digest::short_digest;

/// Detects redelivered outcomes whose outputs have changed.
#[derive(Debug, Default)]
pub(super) struct OutcomeDigests(Mutex<Digests>);

#[derive(Debug, Default)]
struct Digests {
    /// A digest of each recent task's outputs. Successes without outputs are omitted.
    by_task: BTreeMap<TaskId, u64>,
    /// The tasks whose outputs have changed since the last call to `take_changed`.
    changed: TaskSet,
    /// All tasks whose outputs have ever changed, and the tasks that read the new outputs.
    diverged: TaskSet,
}

impl OutcomeDigests {
    /// Records a received outcome. Returns whether it differs from an earlier outcome of its task.
    pub fn add(&self, outcome: &Outcome) -> bool {
        let outputs = match &outcome.kind {
            OutcomeKind::Ran { ran, .. } => &ran.outputs[..],
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => &[],
        };
        let outputs = outputs.iter().filter(|output| output.is_written_file());
        let outputs = Vec::from_iter(outputs.map(|output| (&output.name, output.file.digest)));
        if outputs.is_empty() && outcome.is_done() {
            return false;
        }
        let digest = short_digest(&(outcome.is_done(), outputs));
        let mut digests = self.0.locked();
        let has_changed =
            digests.by_task.insert(outcome.task, digest).is_some_and(|previous| previous != digest);
        if has_changed {
            digests.changed.insert(outcome.task);
            digests.diverged.insert(outcome.task);
        }
        if digests.by_task.len() > DIGESTS_MAX {
            digests.by_task.pop_first();
        }
        has_changed
    }

    /// Returns the tasks whose outcomes are remembered.
    pub fn tasks(&self) -> TaskSet {
        TaskSet::of(self.0.locked().by_task.keys().copied())
    }

    /// Removes and returns the tasks that were redelivered with different outputs.
    pub fn take_changed(&self) -> TaskSet {
        std::mem::take(&mut self.0.locked().changed)
    }

    /// Returns the first of `producers` (the tasks that wrote `task`'s inputs) that has diverged.
    /// If there is one, also marks `task` as diverged.
    pub fn find_diverged(&self, task: TaskId, producers: &[TaskId]) -> Option<TaskId> {
        let mut digests = self.0.locked();
        let producer = *producers.iter().find(|producer| digests.diverged.contains(**producer))?;
        digests.diverged.insert(task);
        Some(producer)
    }
}

/// Maximum number of digests to keep (about 30 MB).
const DIGESTS_MAX: usize = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn divergence_propagates_to_indirect_readers() {
        let digests = OutcomeDigests::default();
        digests.0.locked().diverged.insert(TaskId(1));
        // Task 3 reads from the unaffected task 2. Task 4 reads from the diverged task 1, and
        // task 5 reads from task 4.
        for (task, producer, expected) in [(3, 2, None), (4, 1, Some(1)), (5, 4, Some(4))] {
            assert_eq!(
                digests.find_diverged(TaskId(task), &[TaskId(producer)]),
                expected.map(TaskId)
            );
        }
    }
}
