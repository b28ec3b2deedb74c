//! Links to children: offers, inventories, lost children, and the wait for inventories after a restart.

use muster_proto::outcome::Loss;
use muster_proto::wire::{Inventory, Pools};
use muster_proto::{AttemptId, LinkId, Span, TaskKey, Time};
use muster_sched::{ChildId, RunClock};

use crate::attempts::leases::LeaseStage;
use crate::{Effect, Foreman, SiteState, SpoolEvent};

impl Foreman {
    /// Notes the time after which a worker ends by itself.
    pub(crate) fn set_time_left(&mut self, now: Time, link: LinkId, left: Span) {
        self.children
            .set_time_left(now, link, left, &mut self.sched);
        self.note_activity(|table| table.set_end(link, now + left));
    }

    /// Notes what a peer reports about its pools.
    pub(crate) fn accept_pools(&mut self, link: LinkId, frame: Pools) {
        self.note_activity(|table| table.set_paused(link, &frame));
        self.pools.set_reported(link, frame, &self.children);
    }

    /// Reconciles the attempts that a child lists with those that it should hold.
    pub(crate) fn reconcile_inventory(
        &mut self,
        now: Time,
        link: LinkId,
        inventory: &Inventory,
        out: &mut Vec<Effect>,
    ) {
        let Some(child) = self.children.child_at(link) else {
            return;
        };
        for held in &inventory.held {
            let attempt = held.attempt;
            if self.is_leased(attempt, child) {
                self.children.mark_held(child, attempt.key);
                if held.run_time > Span::ZERO {
                    self.note_start(now, attempt);
                }
            } else if self.is_forwarded(attempt, child) {
                self.children.mark_held(child, attempt.key);
            } else if self.may_adopt(attempt) {
                // The child may have been away for so long that it is no recorded lessee any more.
                self.record_lessee(child, out);
                self.children.mark_held(child, attempt.key);
                self.adopt(child, held, RunClock::start(now, held.run_time));
            } else if self.has_come_further(now, held) {
                self.take_back_run(now, child, held, out);
            } else {
                self.outbox.cancel(link, attempt);
            }
            if self.rules.state == SiteState::Stopped && self.is_leased(attempt, child) {
                // The child may have missed the request.
                self.vacate(attempt.key, Loss::Evicted);
            }
        }
        if !inventory.last {
            return;
        }
        let missing = self
            .children
            .finish_inventory(child, inventory.settled, &mut self.sched);
        for key in missing {
            self.give_up_held(key, child, Loss::Forgotten);
        }
        if inventory.settled
            && let (Some(awaited), Some(peer)) =
                (self.awaited.as_mut(), self.children.peer_of(child))
        {
            awaited.remove(peer);
        }
    }

    /// Whether an attempt that a child lists may be one of before the restart.
    fn may_adopt(&self, attempt: AttemptId) -> bool {
        self.awaited.is_some()
            && !self.leases.contains_key(&attempt.key)
            && !self.arrivals.contains(attempt)
            && !self.spool.results.contains_key(&attempt)
    }

    /// Gives up what a child was assumed to hold of a task and does not: a lease, or an arriving result.
    fn give_up_held(&mut self, key: TaskKey, child: ChildId, loss: Loss) {
        let link = self.children.link_of(child);
        let of_child = self
            .arrivals
            .iter()
            .filter(|(attempt, result)| attempt.key == key && result.child == child);
        let (current, stale): (Vec<_>, Vec<_>) = of_child
            .map(|(attempt, result)| (*attempt, result.link))
            .partition(|(_, from)| Some(*from) == link);
        for (attempt, _) in stale {
            if let Some(result) = self.arrivals.remove(attempt) {
                self.unpin_arrived(&result);
            }
        }
        // The child may have reported another attempt on its present link.
        if !current.is_empty() {
            self.children.hold_without_slot(child, key);
        }
        let lease = self.leases.get(&key);
        let is_held = match lease.map(|lease| (&lease.stage, lease.attempt_no)) {
            Some((LeaseStage::Leased { child: holder }, _)) => *holder == child,
            Some((LeaseStage::Waiting { child: holder }, _)) => *holder == Some(child),
            Some((LeaseStage::Arriving, attempt_no)) => {
                !self.arrivals.contains(AttemptId { key, attempt_no })
            }
            Some((LeaseStage::Parked | LeaseStage::Staging { .. } | LeaseStage::Ready, _))
            | None => false,
        };
        if is_held && !self.promote_speculative_run(key) {
            self.lose_lease(key, loss);
        }
    }

    /// Gives up the leases of children whose grace is over.
    pub(crate) fn expire_children(&mut self, now: Time, out: &mut Vec<Effect>) {
        for expired in self.children.expire(now, &mut self.sched) {
            if expired.is_removed {
                self.forget_offer(expired.child);
            }
            for key in expired.held {
                self.give_up_held(key, expired.child, Loss::LinkLost);
            }
            let is_awaited = self
                .awaited
                .as_ref()
                .is_some_and(|it| it.contains(&expired.peer));
            if expired.is_removed && !is_awaited && self.spool.lessees.contains(&expired.peer) {
                self.record(SpoolEvent::Cleared(expired.peer), out);
            }
        }
    }

    /// Ends the wait after a restart when all inventories have come or are too late, and sends parents the settled
    /// inventory.
    pub(crate) fn finish_restart(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Some(awaited) = self.awaited.take_if(|awaited| awaited.is_over(now)) else {
            return;
        };
        for peer in awaited.absent(&self.children) {
            self.record(SpoolEvent::Cleared(peer), out);
        }
        for (peer, link) in self.parents.connected() {
            self.send_inventory(now, link, peer, out);
        }
    }
}
