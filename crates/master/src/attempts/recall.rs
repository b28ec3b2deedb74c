//! Asks children to return tasks that they have not begun, when others have room for them.

use std::collections::BTreeMap;

use muster_proto::outcome::Loss;
use muster_proto::wire::Recall;
use muster_proto::{TaskId, Time};
use muster_sched::{ChildId, send_after};

use crate::attempts::leases::TaskStage;
use crate::views::history::TaskEvent;
use crate::{Effect, Master};

impl Master {
    /// Asks for tasks that other children have room for.
    pub(crate) fn recall_tasks(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.is_draining {
            return;
        }
        let mut by_child: BTreeMap<ChildId, Vec<_>> = BTreeMap::new();
        for placement in self.recall_timer.take_due(now, &mut self.sched) {
            let tasks = by_child.entry(placement.child).or_default();
            tasks.push(placement.key.task);
        }
        for (child, tasks) in by_child {
            self.send_recall(child, &tasks, out);
        }
    }

    /// Asks a child for those of its tasks that have not begun.
    pub(crate) fn send_recall(&self, child: ChildId, tasks: &[TaskId], out: &mut Vec<Effect>) {
        let attempt = |task: &TaskId| match self.live_tasks.get(task)?.stage {
            TaskStage::Ahead { attempt_no, .. } | TaskStage::Leased { attempt_no, .. } => {
                Some((*task, attempt_no))
            }
            TaskStage::Ready | TaskStage::Arriving { .. } => None,
        };
        let attempts: Vec<_> = tasks.iter().filter_map(attempt).collect();
        if let Some(link) = self
            .children
            .link_of(child)
            .filter(|_| !attempts.is_empty())
        {
            let master = self.state.master;
            // It must not overtake the assignments.
            let after = self.journal.assign_after();
            out.push(send_after(after, link, Recall { master, attempts }));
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
        if !timer.is_returned(child, key, loss, &self.sched) {
            if loss == Loss::Returned && self.sched.second_child_of(key).is_none() {
                self.take_back_successor(now, task);
                return true;
            }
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
