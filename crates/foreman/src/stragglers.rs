//! Attempts that take much longer than others: they are aborted, or run speculatively at another child.

use muster_proto::outcome::Loss;
use muster_proto::{AttemptId, TaskKey, Time};
use muster_sched::ChildId;

use crate::leases::LeaseStage;
use crate::{Effect, Foreman};

impl Foreman {
    /// Aborts slow attempts, or starts them at another child, too.
    pub(crate) fn handle_stragglers(&mut self, now: Time, out: &mut Vec<Effect>) {
        let stragglers = self.sched.take_stragglers(now);
        self.needs_tick |= !stragglers.aborted.is_empty();
        for straggler in stragglers.aborted {
            self.cancel_at(straggler.child, straggler.key);
            self.lose_lease(straggler.key, Loss::FastAbort);
        }
        for second in stragglers.speculative_runs {
            self.attempts.add_lease();
            self.assign(second.child, second.key.master, &[second.key], out);
        }
    }

    /// Ends the other run of an attempt whose result `child` has. The lease is that of `child` afterwards.
    pub(crate) fn end_other_run(&mut self, attempt: AttemptId, child: ChildId) {
        let key = attempt.key;
        let Some(second) = self.sched.second_child_of(key) else {
            return;
        };
        if self.is_leased(attempt, child) {
            self.end_speculative_run(key);
        } else if second == child && self.has_lease(attempt) {
            if let Some(first) = self.sched.child_of(key) {
                self.cancel_at(first, key);
            }
            self.promote_speculative_run(key);
        }
    }

    /// Replaces a task's original run by its speculative one. Returns whether there is one.
    pub(crate) fn promote_speculative_run(&mut self, key: TaskKey) -> bool {
        let child = self.sched.end_first_run(key);
        if let (Some(child), Some(lease)) = (child, self.leases.get_mut(&key)) {
            lease.stage = LeaseStage::Leased { child };
        }
        child.is_some()
    }

    /// Ends the speculative run of a task, if there is one.
    pub(crate) fn end_speculative_run(&mut self, key: TaskKey) {
        if let Some(child) = self.sched.end_speculative_run(key) {
            self.cancel_at(child, key);
        }
    }

    pub(crate) fn cancel_at(&mut self, child: ChildId, key: TaskKey) {
        if let (Some(link), Some(lease)) = (self.children.link_of(child), self.leases.get(&key)) {
            let attempt_no = lease.attempt_no;
            self.outbox.cancel(link, AttemptId { key, attempt_no });
        }
    }
}
