//! Remembers the outcomes that a client has received, because a restored master may send a task's
//! outcome again with different outputs.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use muster_proto::TaskId;
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::task_set::TaskSet;

use crate::describe::ensemble::short_digest;

/// Detects redelivered outcomes whose outputs have changed.
#[derive(Debug, Default)]
pub(super) struct OutcomeDigests(Mutex<Digests>);

#[derive(Debug, Default)]
struct Digests {
    /// The digest of the outputs of the latest tasks that had any.
    first: BTreeMap<TaskId, u64>,
    changed: TaskSet,
    /// All tasks whose outputs have ever changed, and the tasks that read the new outputs.
    diverged: TaskSet,
}

impl OutcomeDigests {
    /// Notes an outcome that has arrived.
    pub fn add(&self, outcome: &Outcome) {
        let OutcomeKind::Ran { ran, .. } = &outcome.kind else {
            return;
        };
        let outputs = ran.outputs.iter().filter(|output| output.is_written_file());
        let outputs = Vec::from_iter(outputs.map(|output| (&output.name, output.file.digest)));
        if outputs.is_empty() {
            return;
        }
        let (digest, mut known) = (short_digest(&outputs), self.lock());
        if known
            .first
            .insert(outcome.task, digest)
            .is_some_and(|first| first != digest)
        {
            known.changed.insert(outcome.task);
            known.diverged.insert(outcome.task);
        }
        if known.first.len() > DIGESTS_MAX {
            known.first.pop_first();
        }
    }

    /// Removes and returns the tasks that were redelivered with different outputs.
    pub fn take_changed(&self) -> TaskSet {
        std::mem::take(&mut self.lock().changed)
    }

    /// Returns one of the `producers` of a task's inputs that has diverged from the received
    /// outputs. If there is one, also marks `task` as diverged.
    pub fn find_diverged(&self, task: TaskId, producers: &[TaskId]) -> Option<TaskId> {
        let mut known = self.lock();
        let producer = *producers
            .iter()
            .find(|producer| known.diverged.contains(**producer))?;
        known.diverged.insert(task);
        Some(producer)
    }

    fn lock(&self) -> MutexGuard<'_, Digests> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The most digests to keep, which take about 30 MB.
const DIGESTS_MAX: usize = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn divergence_propagates_to_indirect_readers() {
        let digests = OutcomeDigests::default();
        digests.lock().diverged.insert(TaskId(1));
        for (task, producer, wanted) in [(3, 2, None), (4, 1, Some(1)), (5, 4, Some(4))] {
            assert_eq!(
                digests.find_diverged(TaskId(task), &[TaskId(producer)]),
                wanted.map(TaskId)
            );
        }
    }
}
