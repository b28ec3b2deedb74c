//! Attempts that take much longer than others: they are aborted, or run speculatively at another child.

use muster_proto::outcome::Loss;
use muster_proto::wire::Speculate;
use muster_proto::{AttemptId, LinkId, TaskKey, Time};
use muster_sched::{ChildId, Placement};

use crate::attempts::leases::LeaseStage;
use crate::{Effect, Foreman};

impl Foreman {
    /// Aborts slow attempts, or starts them at another child, too.
    pub(crate) fn handle_stragglers(&mut self, now: Time, out: &mut Vec<Effect>) {
        let stragglers = self.sched.take_stragglers(now);
        self.needs_tick |= !stragglers.aborted.is_empty();
        for straggler in stragglers.aborted {
            self.vacate(straggler.key, Loss::FastAbort);
        }
        for second in stragglers.speculative_runs {
            if self.may_place_again(second.key) {
                self.assign_speculative_run(second, out);
            } else {
                self.sched.end_speculative_run(second.key);
            }
        }
        for key in stragglers.requests {
            if let Some((lease, link)) = self.leases.get(&key).zip(self.parents.link_to(key.master))
            {
                self.outbox.speculate(
                    link,
                    AttemptId {
                        key,
                        attempt_no: lease.attempt_no,
                    },
                );
            }
        }
    }

    /// Passes a request for speculative runs up to the master, or its permit down to the foreman
    /// that has the workers. That one starts the runs.
    pub(crate) fn pass_speculation(
        &mut self,
        link: LinkId,
        frame: &Speculate,
        out: &mut Vec<Effect>,
    ) {
        for (task, attempt_no) in &frame.attempts {
            let attempt = AttemptId::new(frame.master, *task, *attempt_no);
            let holder = self
                .sched
                .child_of(attempt.key)
                .filter(|child| self.is_leased(attempt, *child));
            let below = holder.and_then(|child| self.children.link_of(child));
            let above = self.parents.link_to(frame.master);
            if Some(link) == above && self.has_lease(attempt) {
                self.use_permit(attempt, below, out);
            } else if let Some(above) = above.filter(|_| Some(link) == below) {
                self.outbox.speculate(above, attempt);
            }
        }
    }

    /// Starts a permitted speculative run, or passes the permit on over the link `below`.
    fn use_permit(&mut self, attempt: AttemptId, below: Option<LinkId>, out: &mut Vec<Effect>) {
        if let Some(below) = below.filter(|it| self.children.foreman_links().contains(it)) {
            self.outbox.speculate(below, attempt);
        } else if self.may_place_again(attempt.key)
            && let Some(second) = self.sched.speculate(attempt.key)
        {
            self.assign_speculative_run(second, out);
        } else if self.sched.second_child_of(attempt.key).is_none() {
            self.report_paced_start(attempt.key);
        }
    }

    fn assign_speculative_run(&mut self, second: Placement, out: &mut Vec<Effect>) {
        self.attempts.add_lease();
        self.assign(second.child, second.key.master, &[second.key], out);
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
