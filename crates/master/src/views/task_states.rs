//! Tells users which tasks exist and what their states are.
//!
//! A client derives its exit code from these answers, and 0 must mean that every task is known to
//! have succeeded (guarantee M12). The answers therefore use only state that survives a crash.

use muster_bookkeeping::{send_after, send_now};
use muster_proto::limits::BATCH_MAX;
use muster_proto::outcome::Outcome;
use muster_proto::task_set::TaskRange;
use muster_proto::wire::{KnownState, QueueInfo, QueueSize, StateRange, TaskStates};
use muster_proto::{LinkId, TaskId};

use crate::journal::MasterJournal;
use crate::{DurableState, Effect};

/// Sends a user the issued task numbers, and the queue's size and limit.
pub(crate) fn describe_queue(
    state: &DurableState,
    open_max: QueueSize,
    owner: Option<&str>,
    link: LinkId,
    out: &mut Vec<Effect>,
) {
    let info = QueueInfo {
        numbering: state.numbering.clone(),
        open: state.open_size(),
        open_max,
        owner: owner.map(str::to_owned),
    };
    // The reply does not wait for the journal, because it acknowledges nothing and is also needed
    // while the disk is full.
    out.push(send_now(link, info));
}

/// Sends a user the states of as many tasks in `range` as fit in one reply. `own_names` are the
/// submitters whose tasks count as the user's own.
pub(crate) fn send_states(
    journal: &MasterJournal,
    link: LinkId,
    own_names: &[Option<&str>],
    range: TaskRange,
    out: &mut Vec<Effect>,
) {
    let issued = journal.state().numbering.issued_in(range);
    let parts = issued.flat_map(|issued| journal.state().states(issued.range(), own_names));
    let mut ranges = Vec::new();
    for part in parts.take(PARTS_PER_REPLY_MAX) {
        part.append_to(&mut ranges);
        if ranges.len() == BATCH_MAX {
            break;
        }
    }
    out.push(send_after(journal.last(), link, TaskStates { ranges }));
}

impl DurableState {
    /// Returns the states of the tasks in `range`. A task gets its own entry if it is open, or if
    /// its outcome has not been delivered to a user. The other tasks are grouped into ranges.
    fn states(
        &self,
        range: TaskRange,
        own_names: &[Option<&str>],
    ) -> impl Iterator<Item = StateRange> {
        let (first, last) = range;
        let mut open = self.open.range(first..=last).peekable();
        let mut undelivered = self.undelivered.range(first..=last).peekable();
        let mut next = first;
        std::iter::from_fn(move || {
            let task = Some(next).filter(|task| *task <= last)?;
            let (submitter, submitter_range_end) = self.submitters.submitter_of_range((task, last));
            let outcome = undelivered.next_if(|(id, _)| *id == task);
            let (state, end) = if let Some((_, outcome)) = outcome {
                (outcome.state(), task)
            } else if open.next_if(|(id, _)| *id == task).is_some() {
                (KnownState::Open, task)
            } else {
                // The task's outcome has been delivered, so group it with the following tasks in
                // the same state. The group stops before the next open or undelivered task, and
                // where the submitter changes.
                let next_ungrouped =
                    [open.peek().map(|entry| entry.0), undelivered.peek().map(|entry| entry.0)];
                let ends = next_ungrouped
                    .into_iter()
                    .flatten()
                    .map(|next_ungrouped| TaskId(next_ungrouped.0 - 1));
                self.unsuccessful.state_of_range(task, ends.fold(submitter_range_end, TaskId::min))
            };
            // A task's outputs have `changed` if they were lost and then recomputed with different
            // contents. Shorten the group so that `changed` is the same for all its tasks.
            let (changed, end) = self.recomputed.state_of_range(task, end);
            next = TaskId(end.0 + 1);
            Some(StateRange {
                range: (task, end),
                state,
                is_undelivered: outcome.is_some(),
                is_own: own_names.contains(&submitter),
                changed,
            })
        })
    }

    /// Returns the number of failed tasks that are kept for a retry, excluding cancelled tasks.
    pub(crate) fn count_kept_failures(&self) -> u64 {
        let cancelled = self.unsuccessful.cancelled_in((TaskId(1), TaskId(u64::MAX)));
        let retryable_cancelled =
            cancelled.map(|(first, last)| self.failed.kept_in(first, last).count());
        (self.failed.len() - retryable_cancelled.sum::<usize>()) as u64
    }

    /// Returns the state of a task that has ended.
    pub(crate) fn end_state(&self, task: TaskId) -> KnownState {
        match self.undelivered.by_task().get(&task) {
            Some(outcome) => outcome.state(),
            None => self.unsuccessful.state_of_range(task, task).0,
        }
    }
}

/// Returns the state of a task with this outcome.
pub(crate) fn state_of(outcome: &Outcome) -> KnownState {
    if outcome.is_done() {
        KnownState::Done
    } else if outcome.is_cancelled() {
        KnownState::Cancelled
    } else {
        KnownState::Failed
    }
}

/// The maximum number of entries from `states` that are merged into one reply. This limits the work
/// to a few milliseconds.
const PARTS_PER_REPLY_MAX: usize = 1 << 18;
