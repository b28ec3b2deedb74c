//! Asks children to return tasks that they have not begun, when others have room for them.

use std::collections::BTreeMap;

use muster_proto::outcome::Loss;
use muster_proto::wire::Recall;
use muster_proto::{TaskId, Time};
use muster_sched::{ChildId, send_now};

use crate::history::TaskEvent;
use crate::leases::TaskStage;
use crate::{Effect, Master};

impl Master {
    /// Asks for tasks that other children have room for.
    pub(crate) fn recall_tasks(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.is_draining {
            return;
        }
        let mut by_child: BTreeMap<ChildId, Vec<_>> = BTreeMap::new();
        for placement in self.recall_timer.take_due(now, &mut self.sched) {
            let live = self.live_tasks.get(&placement.key.task);
            if let Some(TaskStage::Leased { attempt_no, .. }) = live.map(|live| &live.stage) {
                let attempts = by_child.entry(placement.child).or_default();
                attempts.push((placement.key.task, *attempt_no));
            }
        }
        let master = self.state.master;
        for (child, attempts) in by_child {
            if let Some(link) = self.children.link_of(child) {
                out.push(send_now(link, Recall { master, attempts }));
            }
        }
    }

    /// Puts a task back into the queue if a child has returned it because it was asked to. Returns whether it has.
    pub(crate) fn take_back(
        &mut self,
        now: Time,
        child: ChildId,
        task: TaskId,
        loss: Loss,
    ) -> bool {
        let key = self.key(task);
        let timer = &mut self.recall_timer;
        if !timer.is_returned((child, key), loss, &self.sched) {
            return false;
        }
        if let Some(live) = self.live_tasks.get_mut(&task)
            && let TaskStage::Leased { attempt_no, .. } = std::mem::take(&mut live.stage)
        {
            // Attempts of earlier epochs are not counted.
            let is_counted = attempt_no.epoch == self.state.epoch;
            live.returned += u32::from(is_counted);
            if is_counted {
                self.attempts.undo_lease();
            }
            self.history.add(now, task, TaskEvent::Returned(attempt_no));
        }
        self.sched.remove(key);
        self.requeue(task, self.sched.busy_site(child));
        true
    }
}
