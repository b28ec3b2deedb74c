//! Asks workers to return tasks that they have not begun, when others have room for them, and takes them back.
//! Returns such tasks to parents that ask for them.

use std::collections::BTreeMap;

use muster_proto::outcome::Loss;
use muster_proto::wire::Recall;
use muster_proto::{AttemptId, LinkId, TaskKey, Time};
use muster_sched::{ChildId, QueueEnd, send_now};

use crate::leases::LeaseStage;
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

    /// Notes the attempts that a parent wants back if they wait for a slot.
    pub(crate) fn note_recall(&mut self, link: LinkId, recall: &Recall) {
        if self.parents.brings(link, recall.master) {
            let attempts = recall
                .attempts
                .iter()
                .map(|(task, no)| AttemptId::new(recall.master, *task, *no));
            self.recalled.extend(attempts);
        }
    }

    /// Returns the recalled attempts that still wait. Tasks are placed first: a recall may come with
    /// its assignment, and two idle sites would otherwise return a task in turns for ever.
    pub(crate) fn return_recalled(&mut self) {
        for attempt in std::mem::take(&mut self.recalled) {
            if self.has_lease(attempt) && self.leases[&attempt.key].stage == LeaseStage::Ready {
                self.lose_lease(attempt.key, Loss::Evicted);
            }
        }
    }

    /// Puts a task back into the queue if a child has returned it because it was asked to. Returns whether it has.
    pub(crate) fn take_back(&mut self, child: ChildId, key: TaskKey, loss: Loss) -> bool {
        // Only the master spaces the starts of a paced task, so such a task returns to it.
        let may_place = self.may_place_again(key) && !self.leases[&key].is_paced();
        let timer = &mut self.recall_timer;
        let is_returned = may_place && timer.is_returned((child, key), loss, &self.sched);
        if is_returned {
            self.attempts.undo_lease();
            self.sched.remove(key);
            self.enqueue(key, QueueEnd::Front, self.sched.busy_site(child));
        }
        is_returned
    }
}
