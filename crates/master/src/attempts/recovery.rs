//! Recovery after a restart: tasks of an earlier epoch wait until no child can still hold an
//! attempt at them.

use std::collections::BTreeMap;
use std::ops::Bound;

use muster_proto::limits::{FOREMAN_GRACE, PLACEMENTS_PER_CALL_MAX};
use muster_proto::machine::Deadline;
use muster_proto::reason::Restart;
use muster_proto::{TaskId, Time};
use muster_sched::{AwaitedInventories, ChildId, ChildRegistry};

use crate::DurableState;

/// The tasks of earlier epochs that are kept from the queue.
#[derive(Debug)]
pub(crate) struct RecoveryWait {
    /// The inventories that may list attempts at these tasks.
    pub(super) awaited: AwaitedInventories,
    /// The last task that was requeued. Later tasks, up to `last`, are still waiting.
    cursor: TaskId,
    last: TaskId,
    /// Children at which waiting tasks were lost, to be avoided.
    avoid: BTreeMap<TaskId, ChildId>,
}

impl RecoveryWait {
    /// Returns the recovery needed after a start on `state`, or `None` if no task is open.
    pub fn of(now: Time, state: &DurableState, children: &ChildRegistry) -> Option<RecoveryWait> {
        let graces = state
            .lessees
            .iter()
            .map(|peer| children.site_grace(&peer.site));
        let grace = graces.fold(FOREMAN_GRACE, Ord::max);
        let last = state.open.keys().next_back()?;
        let lessees = state.lessees.iter().cloned();
        Some(RecoveryWait {
            awaited: AwaitedInventories::new(lessees, now + grace),
            cursor: TaskId(0),
            last,
            avoid: BTreeMap::new(),
        })
    }

    /// Whether a task is still kept from its queue.
    pub fn holds(&self, task: TaskId) -> bool {
        self.cursor < task && task <= self.last
    }

    /// Notes a child that a task avoids when it goes back to its queue.
    pub fn avoid(&mut self, task: TaskId, child: Option<ChildId>) {
        self.avoid.extend(child.map(|child| (task, child)));
    }

    /// Takes a bounded number of the tasks, each with a child to avoid.
    pub fn take_next(&mut self, state: &DurableState) -> Vec<(TaskId, Option<ChildId>)> {
        let rest = (Bound::Excluded(self.cursor), Bound::Included(self.last));
        let waiting = state.open.range(rest).take(PLACEMENTS_PER_CALL_MAX);
        let released = Vec::from_iter(waiting.map(|(task, _)| (task, self.avoid.remove(&task))));
        if let Some((task, _)) = released.last() {
            self.cursor = *task;
        }
        released
    }

    /// Describes the recovery for status reports.
    pub fn to_restart(&self, now: Time) -> Restart {
        self.awaited.to_restart(now)
    }

    pub fn deadline(&self) -> Deadline {
        self.awaited
            .deadline("tasks of an earlier epoch go back to the queue")
    }
}
