//! Asks workers to return tasks that they have not begun, when others have room for them, and takes them back.

use std::collections::BTreeMap;

use muster_proto::outcome::Loss;
use muster_proto::wire::Recall;
use muster_proto::{TaskKey, Time};
use muster_sched::{ChildId, QueueEnd, send_now};

use crate::{Effect, Foreman};

impl Foreman {
    /// Asks for tasks that other children have room for.
    pub(crate) fn recall_tasks(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.is_draining {
            return;
        }
        let mut frames: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for placement in self.recall_timer.take_due(now, &mut self.sched) {
            let key = placement.key;
            if let Some(lease) = self.leases.get(&key) {
                let attempts = frames.entry((placement.child, key.master)).or_default();
                attempts.push((key.task, lease.attempt_no));
            }
        }
        for ((child, master), attempts) in frames {
            if let Some(link) = self.children.link_of(child) {
                out.push(send_now(link, Recall { master, attempts }));
            }
        }
    }

    /// Puts a task back into the queue if a child has returned it because it was asked to. Returns whether it has.
    pub(crate) fn take_back(&mut self, child: ChildId, key: TaskKey, loss: Loss) -> bool {
        let lease = self.leases.get(&key);
        // One that was adopted after a restart can be given to no other child.
        let is_assigned = lease.is_some_and(|lease| lease.assigned().is_some());
        let timer = &mut self.recall_timer;
        let is_returned = is_assigned && timer.is_returned((child, key), loss, &self.sched);
        if is_returned {
            self.attempts.undo_lease();
            self.sched.remove(key);
            self.enqueue(key, QueueEnd::Front, self.sched.busy_site(child));
        }
        is_returned
    }
}
