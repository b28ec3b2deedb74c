//! Finds keyed tasks in the form in which release 0.3 stored them.
//!
//! An application can give a task a key, so that after a restart it finds the earlier task instead
//! of running it again. A master of that release could not look up keys, so the client did it.
//!
//! The client put all keyed tasks of one user and category into one submit, for which the master
//! stores a row number and a 64-bit digest per task. The high bits of the digest are a hash of the
//! task's key. To look up a key, the client downloads the submit and compares these bits. A
//! `SubmitKey` is the id of a submit, and is not a task key.
//!
//! Tasks that were stored in this form can be resumed after an upgrade.

use std::collections::BTreeMap;

use muster_proto::submit::{RowRange, SubmitKey};
use muster_proto::task::{TaskBody, Template};
use muster_proto::task_set::tasks_of;
use muster_proto::wire::{KnownState, StateRange};
use muster_proto::{TaskId, tagged};

use crate::hash_prefix;

/// The keyed tasks in one submit.
#[derive(Debug)]
pub struct KeyedSubmit {
    /// The earlier tasks whose results have not been collected. Maps the hash of a task's key to
    /// the task's full digest, id and state.
    earlier: BTreeMap<u64, (u64, TaskId, KnownState)>,
}

/// How a keyed task relates to an earlier task with the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlierTask {
    /// No earlier task has the key.
    None,
    /// The application continues with the earlier task instead of submitting a new task.
    Continued(TaskId),
    /// The earlier task is replaced. It has failed, its options differ, or one of its predecessors
    /// has since been submitted again.
    Replaced(TaskId),
}

impl KeyedSubmit {
    /// Finds and removes the earlier task with this key. `identity` is the part of `template` that
    /// identifies a task. The dependencies in `body` must already be resolved to the master's ids.
    pub fn take(
        &mut self,
        key: &str,
        template: &Template,
        identity: Template,
        body: &TaskBody,
    ) -> EarlierTask {
        let digest = digest_of(key, template, identity, body);
        let Some((earlier_digest, id, state)) = self.earlier.remove(&(digest >> OPTION_BITS))
        else {
            return EarlierTask::None;
        };
        // Ids increase with each submission. If the earlier task has id 5 and its predecessor now
        // has id 8, the predecessor was submitted again after task 5, so task 5 is stale.
        let is_current = body.dependencies.iter().all(|dependency| dependency.last < id);
        let is_usable = [KnownState::Open, KnownState::Done].contains(&state);
        if is_current && is_usable && earlier_digest == digest {
            EarlierTask::Continued(id)
        } else {
            EarlierTask::Replaced(id)
        }
    }

    /// Indexes a submit. Each of its `runs` is a range of consecutive task ids with consecutive
    /// rows, and `states` has the states of these tasks.
    pub fn new(runs: &[RowRange], states: &[StateRange]) -> KeyedSubmit {
        // Look digests up by row, because a task resubmitted by `muster retry` keeps its row but
        // has no digest.
        let digests = runs.iter().filter(|run| run.digest != 0).map(|run| (run.row, run.digest));
        let digests: BTreeMap<u64, u64> = digests.collect();
        let mut earlier = BTreeMap::new();
        for run in runs {
            for (task, row) in tasks_of(run.range()).zip(run.row..) {
                // `states` is sorted by `(first, last)` id range. Find the range of `task`.
                let task_state = states.get(states.partition_point(|state| state.range.1 < task));
                let uncollected = task_state.filter(|task_state| {
                    task_state.is_undelivered || task_state.state == KnownState::Open
                });
                match (digests.get(&row), uncollected) {
                    (Some(digest), Some(task_state)) => {
                        earlier.extend([(digest >> OPTION_BITS, (*digest, task, task_state.state))])
                    }
                    (Some(digest), None) => {
                        earlier.remove(&(digest >> OPTION_BITS));
                    }
                    (None, _) => {}
                }
            }
        }
        KeyedSubmit { earlier }
    }
}

/// Returns the id of the submit that holds a template's keyed tasks. Concurrency and rate limits
/// apply per submit, so a template with such a limit gets a separate submit for each set of
/// options.
pub fn submit_key(template: &Template, identity: &Template) -> SubmitKey {
    let mut bytes = format!("keyed tasks of {}", template.category).into_bytes();
    if template.running_max.is_some() || template.start_interval.is_some() {
        tagged::append(identity, &mut bytes);
    }
    SubmitKey(hash_prefix(&bytes))
}

/// Returns the digest of a keyed task. The high bits hash the key, and the low bits hash the
/// command and options.
///
/// Inputs are left out, because the digest must stay the same when the application runs again. An
/// input that first came from a predecessor may be a local file by then.
fn digest_of(key: &str, template: &Template, identity: Template, body: &TaskBody) -> u64 {
    let options = Template {
        inputs: Vec::new(),
        // Ignore the `in_place` settings, because they name a marker directory that each process
        // creates for itself. Only `is_in_place` is hashed.
        in_place: None,
        software: None,
        ..identity
    };
    let software = body.software.as_ref().or(template.software.as_ref());
    let software = software.map(|software| software.file.digest);
    let is_in_place = template.in_place.is_some();
    let mut bytes = Vec::new();
    tagged::append(&(key, options, is_in_place), &mut bytes);
    tagged::append(&(&body.argv, &body.outputs, software), &mut bytes);
    let hash = |bytes: &[u8]| u64::from_le_bytes(hash_prefix(bytes));
    let digest = hash(key.as_bytes()) << OPTION_BITS | hash(&bytes) >> (u64::BITS - OPTION_BITS);
    // Avoid zero, which means "no digest".
    digest.max(1)
}

/// Number of low digest bits that hash the options. A collision in the remaining key bits only
/// makes a task run again.
const OPTION_BITS: u32 = 28;
