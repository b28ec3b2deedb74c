//! Recovery after a restart: tasks of an earlier epoch wait until no child can still hold an attempt at them.

use std::collections::BTreeMap;
use std::ops::Bound;

use muster_proto::limits::{FOREMAN_GRACE, PLACEMENTS_PER_CALL_MAX};
use muster_proto::machine::Deadline;
use muster_proto::{TaskId, Time};
use muster_sched::{AwaitedInventories, ChildId, ChildRegistry, QueueEnd};

use crate::attempts::leases::TaskStage;
use crate::durable::state::DurableState;
use crate::{Effect, Master, MasterEvent};

/// The tasks of earlier epochs that are kept from the queue.
#[derive(Debug)]
pub(crate) struct Recovery {
    /// The inventories that may list attempts at these tasks.
    pub awaited: AwaitedInventories,
    /// The last task that went back to its queue. Those after it, up to `last`, wait.
    cursor: TaskId,
    last: TaskId,
    /// Children at which waiting tasks were lost, to be avoided.
    avoid: BTreeMap<TaskId, ChildId>,
}

impl Recovery {
    /// The recovery that a start on this state needs; none without open tasks.
    pub fn of(now: Time, state: &DurableState, children: &ChildRegistry) -> Option<Recovery> {
        let graces = state
            .lessees
            .iter()
            .map(|peer| children.site_grace(&peer.site));
        let grace = graces.fold(FOREMAN_GRACE, Ord::max);
        let last = state.open.keys().next_back()?;
        let lessees = state.lessees.iter().cloned();
        Some(Recovery {
            awaited: AwaitedInventories::new(lessees, now + grace),
            cursor: TaskId(0),
            last,
            avoid: BTreeMap::new(),
        })
    }

    /// Describes what the tasks wait for.
    pub fn note(&self, now: Time) -> String {
        self.awaited.describe(now)
    }

    pub fn deadline(&self) -> Deadline {
        self.awaited
            .deadline("tasks of an earlier epoch go back to the queue")
    }
}

impl Master {
    /// Whether `task` is kept from its queue: a child may hold an attempt at it, even if another was just lost.
    pub(crate) fn is_recovering(&self, task: TaskId) -> bool {
        let recovery = self.recovery.as_ref();
        recovery.is_some_and(|recovery| recovery.cursor < task && task <= recovery.last)
    }

    /// Notes a child that a task avoids when it goes back to its queue.
    pub(crate) fn avoid_after_recovery(&mut self, task: TaskId, child: Option<ChildId>) {
        if let Some(recovery) = &mut self.recovery {
            recovery.avoid.extend(child.map(|child| (task, child)));
        }
    }

    /// Puts a bounded number of recovered tasks back into their queues, once all inventories have come or are too late.
    pub(crate) fn release_recovered(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Some(recovery) = self.recovery.as_mut() else {
            return;
        };
        if !recovery.awaited.is_over(now) {
            return;
        }
        let rest = (
            Bound::Excluded(recovery.cursor),
            Bound::Included(recovery.last),
        );
        let waiting = self.state.open.range(rest);
        let released: Vec<_> = waiting
            .take(PLACEMENTS_PER_CALL_MAX)
            .map(|(task, _)| (task, recovery.avoid.remove(&task)))
            .collect();
        match released.last() {
            Some((task, ..)) => recovery.cursor = *task,
            None => {
                // Children that never came hold nothing any more: the next start need not wait for them.
                let absent = recovery.awaited.absent(&self.children);
                self.recovery = None;
                for peer in absent {
                    self.record(MasterEvent::Cleared(peer), out);
                }
            }
        }
        let has_tasks = !released.is_empty();
        for (task, avoid) in released {
            if self.state.is_dependent(task) {
                self.ahead.add_candidate(task);
            }
            let live = self.live_tasks.get(&task);
            if live.is_none_or(|live| matches!(live.stage, TaskStage::Ready))
                && self.awaited_output(task).is_none()
                && !self.state.is_dependent(task)
            {
                self.enqueue(task, QueueEnd::Back, avoid);
            }
        }
        if has_tasks {
            // The journal does not say when the last task with `--delay` has started.
            self.sched.begin_intervals(now);
        }
        self.needs_tick = true;
    }
}
