//! Cancels the remaining tasks of a command that has exceeded its `--max-fails`.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::TaskId;
use muster_proto::reason::NoteKind;
use muster_proto::task::FailureLimit;
use muster_proto::task_set::TaskSet;

use super::cancellation::Cancellations;
use crate::DurableState;

/// The commands that have exceeded their limit. A `FailureLimit` contains the id of its command, so
/// there is one entry per command. After a restart, the entries are rebuilt from the journaled
/// failure counts.
#[derive(Debug, Default)]
pub(crate) struct FailureLimits(BTreeMap<FailureLimit, ExceededLimit>);

#[derive(Debug)]
struct ExceededLimit {
    /// Where the next search for tasks to cancel begins. The search is repeated for new tasks,
    /// because the command may still be submitting.
    first_unchecked: TaskId,
    last_cancelled: Option<TaskId>,
}

impl FailureLimits {
    /// Queues the cancellations that new failures or new tasks require.
    pub fn enforce(&mut self, state: &DurableState, cancellations: &mut Cancellations) {
        let counts = &state.failure_counts;
        self.0.retain(|limit, _| counts.is_exceeded(limit));
        for limit in counts.failed.keys().filter(|limit| counts.is_exceeded(limit)) {
            let exceeded = self.0.entry(*limit).or_insert_with(|| ExceededLimit {
                first_unchecked: TaskId::default(),
                last_cancelled: find_last_cancelled(state, limit),
            });
            let old_first_unchecked =
                std::mem::replace(&mut exceeded.first_unchecked, state.numbering.next_task());
            // Nothing to do if no task was submitted since the last check.
            if old_first_unchecked == exceeded.first_unchecked {
                continue;
            }
            // Find the command's tasks through their templates, which contain the limit.
            let templates = BTreeSet::from_iter(
                state
                    .templates
                    .iter()
                    .filter(|(_, shared)| shared.template.failure_limit == Some(*limit))
                    .map(|(id, _)| *id),
            );
            // Spare the tasks that recompute lost outputs, because other commands may need those
            // outputs.
            let tasks = state.open.range(old_first_unchecked..).filter(|(task, open)| {
                templates.contains(&open.template) && state.lineage.recomputed_by(*task).is_empty()
            });
            let ranges =
                Vec::from_iter(TaskSet::from_iter(tasks.map(|(task, _)| (task, task))).ranges());
            if let Some((_, last)) = ranges.last() {
                exceeded.last_cancelled = Some(*last);
                cancellations.push_for_limit(*limit, ranges);
            }
        }
    }

    /// Returns status notes that explain the cancellations, until the user has received the
    /// outcomes.
    pub fn notes(&self, state: &DurableState) -> impl Iterator<Item = NoteKind> {
        let notes = self.0.iter().filter_map(|(limit, exceeded)| {
            let task =
                exceeded.last_cancelled.filter(|task| state.undelivered.contains_key(task))?;
            Some(NoteKind::TooManyFailures { tolerated: limit.tolerated, task })
        });
        notes.take(NOTES_MAX)
    }
}

/// Returns the last cancelled task among the submits that have `limit`. This restores the cause of
/// the cancellations after a restart.
fn find_last_cancelled(state: &DurableState, limit: &FailureLimit) -> Option<TaskId> {
    let templates = state.templates.values().map(|shared| &*shared.template);
    let limited = templates.filter(|template| template.failure_limit == Some(*limit));
    let ranges = limited.flat_map(|template| state.submits.ranges_of(template));
    ranges.flat_map(|range| state.unsuccessful.cancelled_in(range)).map(|(_, last)| last).max()
}

const NOTES_MAX: usize = 10;
