//! Keeps the work of long attempts: lets them save before they leave, and takes them back from a
//! child that was given up.

use muster_proto::machine::{Gate, Output};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::wire::{HeldAttempt, Inventory, Vacate};
use muster_proto::{AttemptId, Capabilities, LinkId, Span, TaskKey, Time};
use muster_sched::{ChildId, RunClock};

use crate::attempts::leases::{Lease, LeaseStage};
use crate::{Effect, Foreman, SiteState};

impl Foreman {
    /// Returns the attempts that a parent wants to run elsewhere.
    pub(crate) fn vacate_attempts(&mut self, link: LinkId, frame: &Vacate) {
        for (task, attempt_no) in &frame.attempts {
            let attempt = AttemptId::new(frame.master, *task, *attempt_no);
            if self.parents.brings(link, frame.master) && self.has_lease(attempt) {
                self.vacate(attempt.key, Loss::Evicted);
            }
        }
    }

    /// Returns a lease to its parent. One that may have checkpoints ends with its child's report.
    pub(crate) fn vacate(&mut self, key: TaskKey, loss: Loss) {
        let Some(lease) = self
            .leases
            .get_mut(&key)
            .filter(|it| it.stage != LeaseStage::Arriving)
        else {
            return;
        };
        if let LeaseStage::Leased { child } = lease.stage {
            let may_save = lease.assigned().is_none_or(|task| task.template.checkpoint)
                && self.sched.is_capable(child, Capabilities::SNAPSHOTS);
            if let Some(link) = self.children.link_of(child).filter(|_| may_save) {
                lease.is_revoked = true;
                self.outbox.vacate(
                    link,
                    AttemptId {
                        key,
                        attempt_no: lease.attempt_no,
                    },
                );
                return self.end_speculative_run(key);
            }
            self.cancel_at(child, key);
        }
        self.lose_lease(key, loss);
    }

    /// Whether an attempt without a lease is worth keeping: it has run for long, and is ahead of
    /// the attempt that has the lease here.
    pub(crate) fn has_come_further(&self, now: Time, held: &HeldAttempt) -> bool {
        let HeldAttempt {
            attempt, run_time, ..
        } = *held;
        let is_behind = |lease: &Lease| {
            lease.attempt_no != attempt.attempt_no
                && lease.stage != LeaseStage::Arriving
                && lease.run_time(now) < run_time
        };
        run_time >= KEPT_RUN_TIME_MIN
            && self.rules.state != SiteState::Stopped
            && self.spool.masters.contains_key(&attempt.key.master)
            && self.leases.get(&attempt.key).is_none_or(is_behind)
            && !self.arrivals.contains(attempt)
            && !self.spool.results.contains_key(&attempt)
    }

    /// Leases such an attempt to its child, and lists it for the parent.
    pub(crate) fn take_back_run(
        &mut self,
        now: Time,
        child: ChildId,
        held: &HeldAttempt,
        out: &mut Vec<Effect>,
    ) {
        let key = held.attempt.key;
        if let Some(lease) = self.leases.get(&key) {
            if let LeaseStage::Leased { child } = lease.stage {
                self.cancel_at(child, key);
            }
            self.lose_lease(key, Loss::Evicted);
        }
        self.record_lessee(child, out);
        self.children.mark_held(child, key);
        self.adopt(child, held, RunClock::start(now, held.run_time));
        self.list_for_parent(*held, out);
    }

    /// Ends the lease of an earlier attempt for a new one whose checkpoint holds `saved`. Returns
    /// whether the new one is taken. The parent learns the end of either: it may be adopting the earlier
    /// one at this moment.
    pub(crate) fn make_way(
        &mut self,
        now: Time,
        new: AttemptId,
        saved: Span,
        out: &mut Vec<Effect>,
    ) -> bool {
        let key = new.key;
        let Some(lease) = self.leases.get(&key) else {
            return true;
        };
        let held = lease.to_held(now, key);
        if held.attempt.attempt_no >= new.attempt_no {
            return false;
        }
        let has_come_further = !lease.is_revoked && held.run_time >= saved + KEPT_RUN_TIME_MIN;
        let ended = if has_come_further {
            self.list_for_parent(held, out);
            new
        } else {
            self.cancel_lease(key);
            held.attempt
        };
        self.report(key, ended.attempt_no, AttemptEnd::Lost(Loss::Evicted));
        !has_come_further
    }

    /// Lists an attempt for its parent, which adopts or cancels it.
    fn list_for_parent(&self, held: HeldAttempt, out: &mut Vec<Effect>) {
        if let Some(link) = self.parents.link_to(held.attempt.key.master) {
            let frame = Inventory {
                retained: Vec::new(),
                held: vec![held],
                last: false,
                settled: false,
            }
            .into();
            out.push(Output::Send {
                link,
                frame,
                gate: Gate::Durable(self.journal.last()),
            });
        }
    }
}

/// The run time from which an attempt that was given up is taken back. A shorter one costs little,
/// and may have been cancelled for a reason.
const KEPT_RUN_TIME_MIN: Span = Span::secs(10);
