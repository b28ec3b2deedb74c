//! The outcomes that a client has received. A master that was restored may send one again, with
//! other outputs.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use muster_proto::TaskId;
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::task_set::TaskSet;

use crate::describe::ensemble::short_digest;

/// Compares outcomes that come again with the first ones.
#[derive(Debug, Default)]
pub(super) struct OutcomeDigests(Mutex<Digests>);

#[derive(Debug, Default)]
struct Digests {
    /// The digest of the outputs of the latest tasks that had any.
    first: BTreeMap<TaskId, u64>,
    changed: TaskSet,
}

impl OutcomeDigests {
    /// Notes an outcome that has arrived.
    pub fn add(&self, outcome: &Outcome) {
        let OutcomeKind::Ran { ran, .. } = &outcome.kind else {
            return;
        };
        let outputs = ran
            .outputs
            .iter()
            .filter(|it| it.location.is_written_file());
        let outputs = Vec::from_iter(outputs.map(|it| (&it.name, it.file.digest)));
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
        }
        if known.first.len() > DIGESTS_MAX {
            known.first.pop_first();
        }
    }

    /// Removes and returns the tasks that have come again with other outputs.
    pub fn take_changed(&self) -> TaskSet {
        std::mem::take(&mut self.lock().changed)
    }

    fn lock(&self) -> MutexGuard<'_, Digests> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Outcomes that are compared: about 30 MB.
const DIGESTS_MAX: usize = 1_000_000;
