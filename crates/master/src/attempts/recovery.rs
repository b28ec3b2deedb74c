//! Recovery after a master restart. Unfinished tasks stay out of the queue until every child that
//! may hold leases has sent its inventory or has timed out. This keeps a task that is still running
//! from being started again.

use std::collections::BTreeMap;
use std::ops::Bound;

use muster_bookkeeping::{AwaitedInventories, ChildRegistry};
use muster_proto::limits::{FOREMAN_GRACE, PLACEMENTS_PER_CALL_MAX};
use muster_proto::machine::Deadline;
use muster_proto::reason::Restart;
use muster_proto::{TaskId, Time};
use muster_sched::ChildId;

use crate::DurableState;

/// Tracks the tasks from before the restart that are not requeued yet.
#[derive(Debug)]
pub(crate) struct RecoveryWait {
    /// The children whose inventories have not arrived yet.
    pub(super) awaited: AwaitedInventories,
    /// The tasks up to and including this one have been requeued.
    cursor: TaskId,
    /// The last task that was unfinished at the restart.
    last: TaskId,
    /// For each waiting task that lost an attempt, the child to avoid when it is requeued.
    avoid: BTreeMap<TaskId, ChildId>,
}

impl RecoveryWait {
    /// Starts recovery for `state`. Returns `None` if there are no unfinished tasks.
    pub fn of(now: Time, state: &DurableState, children: &ChildRegistry) -> Option<RecoveryWait> {
        let grace_periods = state.lessees.iter().map(|peer| children.site_grace(&peer.site));
        let grace = grace_periods.fold(FOREMAN_GRACE, Ord::max);
        let last = state.open.keys().next_back()?;
        let lessees = state.lessees.iter().cloned();
        Some(RecoveryWait {
            awaited: AwaitedInventories::new(lessees, now + grace),
            cursor: TaskId(0),
            last,
            avoid: BTreeMap::new(),
        })
    }

    /// Returns whether `task` is still held back from its queue.
    pub fn holds(&self, task: TaskId) -> bool {
        self.cursor < task && task <= self.last
    }

    /// Records that `task` should avoid `child` when it is requeued.
    pub fn avoid(&mut self, task: TaskId, child: Option<ChildId>) {
        self.avoid.extend(child.map(|child| (task, child)));
    }

    /// Takes the next batch of tasks to requeue, each with the child to avoid, if any.
    pub fn take_next(&mut self, state: &DurableState) -> Vec<(TaskId, Option<ChildId>)> {
        let remaining = (Bound::Excluded(self.cursor), Bound::Included(self.last));
        let waiting = state.open.range(remaining).take(PLACEMENTS_PER_CALL_MAX);
        let released = Vec::from_iter(waiting.map(|(task, _)| (task, self.avoid.remove(&task))));
        if let Some((task, _)) = released.last() {
            self.cursor = *task;
        }
        released
    }

    /// Describes the recovery for status reports.
    pub fn restart_status(&self, now: Time) -> Restart {
        self.awaited.to_restart_status(now)
    }

    pub fn deadline(&self) -> Deadline {
        self.awaited.deadline("tasks of an earlier epoch go back to the queue")
    }
}
