//! Asks workers to return tasks that they have not begun, when others have room for them, and takes them back.
//! Returns such tasks to parents that ask for them.

use std::collections::{BTreeMap, VecDeque};

use muster_proto::batch::cut;
use muster_proto::outcome::Loss;
use muster_proto::wire::Recall;
use muster_proto::{AttemptId, AttemptNo, LinkId, MasterId, TaskId, TaskKey, Time};
use muster_sched::{ChildId, QueueEnd, send_after};

use crate::attempts::leases::LeaseStage;
use crate::{Effect, Foreman};

/// The attempts to ask for, by child and master.
type Recalls = BTreeMap<(ChildId, MasterId), Vec<(TaskId, AttemptNo)>>;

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
        self.send_recalls(frames, out);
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
    ///
    /// If an attempt has ended meanwhile, the recall applies to the successors that have followed it.
    pub(crate) fn return_recalled(&mut self, out: &mut Vec<Effect>) {
        let mut passed_on: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut recalled = VecDeque::from(std::mem::take(&mut self.recalled));
        while let Some(attempt) = recalled.pop_front() {
            let AttemptId { key, attempt_no } = attempt;
            let Some(lease) = self.leases.get(&key).filter(|_| self.has_lease(attempt)) else {
                recalled.extend(self.successors.take_followers(key));
                continue;
            };
            let is_waiting = !lease.dependencies().is_empty();
            match lease.holder() {
                Some(child) if is_waiting => {
                    let attempts = passed_on.entry((child, key.master)).or_default();
                    attempts.push((key.task, attempt_no));
                }
                None if is_waiting
                    || matches!(lease.stage, LeaseStage::Ready | LeaseStage::Parked) =>
                {
                    self.lose_lease(key, Loss::Evicted);
                }
                Some(_) | None => {}
            }
        }
        self.send_recalls(passed_on, out);
    }

    fn send_recalls(&self, recalls: Recalls, out: &mut Vec<Effect>) {
        for ((child, master), attempts) in recalls {
            let Some(link) = self.children.link_of(child) else {
                continue;
            };
            for attempts in cut(attempts, |_| 0) {
                let after = self.journal.assign_after();
                out.push(send_after(after, link, Recall { master, attempts }));
            }
        }
    }

    /// Puts a task back into the queue if a child has returned it because it was asked to. Returns whether it has.
    pub(crate) fn take_back(&mut self, child: ChildId, key: TaskKey, loss: Loss) -> bool {
        // Only the master spaces the starts of a paced task, so such a task returns to it.
        let may_place = self.may_place_again(key) && !self.leases[&key].is_paced();
        let timer = &mut self.recall_timer;
        let is_returned = may_place && timer.is_returned(child, key, loss, &self.sched);
        if is_returned {
            self.attempts.undo_lease();
            self.sched.remove(key);
            self.enqueue(key, QueueEnd::Front, self.sched.busy_site(child));
        }
        is_returned
    }
}
