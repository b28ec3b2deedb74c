//! Expires and releases idempotency keys. An application gives a task a key so that, after a
//! restart, it can submit the task again and get the same result (U3 in
//! `docs/reference/guarantees.md`). The master then reuses the earlier task with that key, or
//! replaces it if it has failed or is outdated.
//!
//! A key is therefore kept after its task is delivered. The key is released when the application
//! asks for that, or on expiry.

use std::collections::{BTreeSet, VecDeque};

use muster_proto::limits::{BATCH_MAX, KEY_AGE_MAX};
use muster_proto::machine::Deadline;
use muster_proto::task::{Dependency, DependencyKind, TaskBody};
use muster_proto::wire::ReleaseKeys;
use muster_proto::{LinkId, TaskId, Time};

use crate::attempts::arrivals::Arrivals;
use crate::journal::MasterJournal;
use crate::users::delivery::Watchers;
use crate::{DurableState, Effect, MasterEvent};

/// The in-memory state of keys. The keys themselves are in `durable::key_table`.
#[derive(Debug, Default)]
pub(crate) struct LiveKeys {
    /// Delivered tasks, by the time at which their keys are released.
    expiry_queue: VecDeque<(Time, TaskId)>,
    /// Replaced tasks that were told to exit. No user gets their outcomes.
    replaced: BTreeSet<TaskId>,
}

impl LiveKeys {
    /// Builds the in-memory state from `state`. Each delivered task's key gets a new expiry timer.
    pub fn of(now: Time, state: &DurableState) -> LiveKeys {
        let tasks = state.keys.iter().map(|(task, _)| task);
        let delivered = tasks.filter(|task| state.is_delivered(*task));
        LiveKeys {
            expiry_queue: delivered.map(|task| (now + KEY_AGE_MAX, task)).collect(),
            replaced: BTreeSet::new(),
        }
    }

    /// Starts the expiry timer of a delivered task's key.
    pub fn add(&mut self, now: Time, task: TaskId) {
        self.expiry_queue.push_back((now + KEY_AGE_MAX, task));
    }

    /// Makes the new task `body` wait until `earlier`, the task that it replaces, has exited. The
    /// two must not run at once, because they may write the same files.
    pub fn await_exit(&mut self, earlier: TaskId, body: &mut TaskBody) {
        body.dependencies.push(Dependency {
            first: earlier,
            last: earlier,
            kind: DependencyKind::Ended,
        });
        self.replaced.insert(earlier);
    }

    /// Returns whether a finished task was replaced by a resubmission, and clears that mark.
    pub fn take_replaced(&mut self, task: TaskId) -> bool {
        self.replaced.remove(&task)
    }

    /// Releases the keys of delivered tasks after [`KEY_AGE_MAX`], unless their submitter is
    /// connected.
    ///
    /// A key keeps its task's result on disk. So if the disk has no space for new results, the keys
    /// of all delivered tasks are released immediately.
    pub fn expire(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        watchers: &Watchers,
        arrivals: &Arrivals,
        out: &mut Vec<Effect>,
    ) {
        let is_disk_full = arrivals.fetches.out_of_space_count() > 0;
        let count = self.expiry_queue.partition_point(|(at, _)| is_disk_full || *at <= now);
        let state = journal.state();
        let mut released = Vec::new();
        for (_, task) in Vec::from_iter(self.expiry_queue.drain(..count)) {
            let Some(entry) = state.keys.get(task) else {
                continue;
            };
            if !is_disk_full && watchers.is_connected(entry.person.as_deref()) {
                self.add(now, task);
            } else if state.is_delivered(task) {
                released.push(task);
            }
        }
        record_released(journal, &released, out);
    }

    /// Returns the time at which the next key is released.
    pub fn deadline(&self) -> Option<Deadline> {
        self.expiry_queue.front().map(|(at, _)| Deadline {
            at: *at,
            why: "the key of a program that has not returned is released",
        })
    }
}

/// Redelivers the outcomes of tasks whose keys were submitted again.
pub(crate) fn reclaim_keys(
    journal: &mut MasterJournal,
    watchers: &mut Watchers,
    link: LinkId,
    mut tasks: Vec<TaskId>,
    out: &mut Vec<Effect>,
) {
    let state = journal.state();
    for task in tasks.iter().filter(|task| !state.open.contains_key(task)) {
        watchers.send_again(link, *task);
    }
    tasks.retain(|task| state.is_delivered(*task));
    if !tasks.is_empty() {
        journal.record(MasterEvent::KeysReclaimed(tasks), out);
    }
}

/// Releases the keys of tasks whose results an application has consumed. Returns the released tasks
/// that are not yet marked as delivered.
pub(crate) fn release_keys(
    journal: &mut MasterJournal,
    person: Option<&str>,
    frame: ReleaseKeys,
    out: &mut Vec<Effect>,
) -> Vec<TaskId> {
    let state = journal.state();
    let mut tasks = BTreeSet::from_iter(frame.tasks);
    if frame.includes_delivered {
        let keyed_tasks = state.keys.iter().map(|(task, _)| task);
        tasks.extend(keyed_tasks.filter(|task| state.is_delivered(*task)));
    }
    tasks.retain(|task| {
        let entry = state.keys.get(*task);
        entry.is_some_and(|entry| entry.person.as_deref() == person)
            && !state.open.contains_key(task)
    });
    let undelivered = tasks.iter().filter(|task| !state.is_delivered(**task));
    let undelivered = Vec::from_iter(undelivered.copied());
    record_released(journal, &Vec::from_iter(tasks), out);
    undelivered
}

fn record_released(journal: &mut MasterJournal, tasks: &[TaskId], out: &mut Vec<Effect>) {
    for tasks in tasks.chunks(BATCH_MAX) {
        journal.record(MasterEvent::KeysReleased(tasks.to_vec()), out);
    }
}
