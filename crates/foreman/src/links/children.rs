//! Handles the foreman's children: connections, disconnections, offers and inventories.
//!
//! If the foreman has no lease for an attempt in an inventory, it either cancels the attempt or
//! adopts it by creating a lease.

use muster_bookkeeping::Departure;
use muster_proto::machine::Output;
use muster_proto::outcome::Loss;
use muster_proto::wire::{CloseCode, Inventory, Offer, Pools};
use muster_proto::{AttemptId, LinkId, Peer, Role, Span, Time};

use crate::attempts::leases::SiteLeases;
use crate::attempts::{job_ends, long_attempts, losses, placement};
use crate::links::{masters, projects, site_rules};
use crate::{Effect, Foreman, SiteState, Spool, SpoolEvent};

impl Foreman {
    /// Registers a newly connected child, or closes the link if the site has reached its connection
    /// limit.
    pub(crate) fn connect_child(&mut self, link: LinkId, peer: Peer, out: &mut Vec<Effect>) {
        if !self.policy.has_room_for_child(&self.links.children) {
            let code = CloseCode::Full;
            return out.push(Output::Close { link, code });
        }
        let is_foreman = peer.role == Role::Foreman;
        let child = self.links.children.connect(link, peer.clone(), &mut self.leases.sched);
        self.note_activity(|table| table.connect(link, child, peer));
        self.offers.set_connected(child, true);
        if is_foreman {
            projects::send_projects(self.journal.spool(), link, out);
            masters::send_drains(&self.links, link, out);
        }
    }

    /// Removes a child's link. The child keeps its leases until its grace period ends.
    pub(crate) fn disconnect_child(&mut self, now: Time, link: LinkId) {
        self.note_departure(now, link, Departure::LinkLost);
        let unsaved_time_of = |key| {
            let lease = self.leases.by_task.get(&key);
            lease.map_or(Span::ZERO, |lease| lease.unsaved_time(now))
        };
        if let Some(child) =
            self.links.children.disconnect(now, link, &mut self.leases.sched, unsaved_time_of)
        {
            self.offers.set_connected(child, false);
        }
        self.leases.arrivals.disconnect(link);
    }

    fn note_departure(&mut self, now: Time, link: LinkId, departure: Departure) {
        let Self { leases, links, .. } = self;
        job_ends::note_departure(now, &mut self.job_ends, leases, links, link, departure);
    }

    /// Records how long a worker will run before it exits.
    pub(crate) fn set_time_left(&mut self, now: Time, link: LinkId, time_left: Span) {
        self.links.children.set_time_left(now, link, time_left, &mut self.leases.sched);
        self.note_activity(|table| table.set_exit_time(link, now + time_left));
    }

    /// Records a peer's report on its pools of batch jobs or ssh hosts.
    pub(crate) fn accept_pools(&mut self, link: LinkId, frame: Pools) {
        self.note_activity(|table| table.set_paused(link, &frame));
        // A report that is not from a child comes from the code that submits this site's own jobs.
        if self.links.children.child_at(link).is_none() {
            self.job_ends.apply_pool_report(&frame);
        }
        self.pools.set_reported(link, frame, &self.links.children, &mut self.leases.sched);
    }

    /// Reconciles the attempts that a child lists with the attempts that it should hold.
    pub(crate) fn reconcile_inventory(
        &mut self,
        now: Time,
        link: LinkId,
        inventory: &Inventory,
        out: &mut Vec<Effect>,
    ) {
        let Self { leases, cache, links, journal, policy, .. } = self;
        let Some(child) = links.children.child_at(link) else {
            return;
        };
        for held in &inventory.held {
            let attempt = held.attempt;
            if leases.is_leased(attempt, child) {
                links.children.mark_held(child, attempt.key);
                if held.run_time > Span::ZERO {
                    placement::note_start(now, leases, links, attempt);
                }
            } else if leases.is_forwarded(attempt, child) {
                // This child foreman got the task in advance, before its predecessors had finished.
                links.children.mark_held(child, attempt.key);
            } else if self.awaited_inventories.is_some()
                && is_unknown(leases, journal.spool(), attempt)
            {
                // The foreman has just restarted and lost its leases. It may have assigned this
                // attempt before the restart, so adopt it.
                placement::adopt_attempt(now, leases, links, journal, child, held, out);
            } else if long_attempts::is_worth_adopting(now, leases, journal.spool(), policy, held) {
                // The foreman had given this attempt up, but it has made enough progress to keep.
                // It replaces any other attempt of the task.
                if leases.by_task.contains_key(&attempt.key) {
                    leases.evict(cache, links, attempt.key);
                }
                placement::adopt_attempt(now, leases, links, journal, child, held, out);
                long_attempts::report_running_attempt(&links.parents, journal, *held, out);
            } else {
                links.outbox.cancel(link, attempt);
            }
            if policy.rules.state == SiteState::Stopped && leases.is_leased(attempt, child) {
                // Ask the child again to stop the attempt, in case it missed the first request.
                long_attempts::vacate(leases, cache, links, attempt.key, Loss::Evicted);
            }
        }
        // An inventory may span several frames. Only after the last one is it clear what is
        // missing.
        if !inventory.last {
            return;
        }
        let missing = links.children.finish_inventory(child, inventory.settled, &mut leases.sched);
        for key in missing {
            losses::give_up_held(leases, cache, links, key, child, Loss::Forgotten);
        }
        // Stop waiting for this child once its inventory is `settled`. A child foreman sends an
        // unsettled inventory while it still waits for its own children.
        if inventory.settled
            && let (Some(awaited), Some(peer)) =
                (self.awaited_inventories.as_mut(), links.children.peer_of(child))
        {
            awaited.remove(peer);
        }
    }

    /// Abandons the leases of children whose grace period has ended.
    pub(crate) fn expire_children(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Self { leases, links, journal, .. } = self;
        for expired in links.children.expire(now, &mut leases.sched) {
            if expired.is_removed {
                site_rules::forget_offer(
                    &mut self.offers,
                    &mut leases.sched,
                    links,
                    &mut self.pools,
                    &self.policy,
                    expired.child,
                );
            }
            for key in expired.held {
                losses::give_up_held(
                    leases,
                    &mut self.cache,
                    links,
                    key,
                    expired.child,
                    Loss::LinkLost,
                );
            }
            let is_awaited = self
                .awaited_inventories
                .as_ref()
                .is_some_and(|awaited| awaited.contains(&expired.peer));
            // Journal that the child holds no leases, so that a restarted foreman does not wait for
            // it.
            if expired.is_removed && !is_awaited && journal.spool().lessees.contains(&expired.peer)
            {
                journal.record(SpoolEvent::Cleared(expired.peer), out);
            }
        }
    }

    /// Ends the recovery after a restart, once every child has sent its inventory or timed out.
    /// Then sends each parent the site's final inventory.
    pub(crate) fn finish_restart(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Some(awaited) = self.awaited_inventories.take_if(|awaited| awaited.is_over(now)) else {
            return;
        };
        for peer in awaited.absent(&self.links.children) {
            self.journal.record(SpoolEvent::Cleared(peer), out);
        }
        for link in Vec::from_iter(self.links.parents.links()) {
            self.hand_over_reserves(link, out);
        }
        self.leases.needs_tick |= !self.journal.spool().reserves.saved.is_empty();
        for (peer, link) in self.links.parents.connected() {
            self.send_inventory(now, link, peer, out);
        }
    }

    /// Applies a child's offer, within the site's core limit.
    pub(crate) fn accept_offer(&mut self, now: Time, link: LinkId, offer: Offer) {
        let Some(child) = self.links.children.child_at(link) else {
            return;
        };
        self.note_activity(|table| table.set_offer(link, &offer));
        self.job_ends.note_offer(now, link, &offer, &self.links.children);
        // An empty offer announces that the child is leaving.
        if offer.shapes.is_empty() {
            self.note_departure(now, link, Departure::Announced);
        }
        // Without a core limit, apply the offer as it is. With a limit, all offers are trimmed
        // below.
        if self.policy.rules.cores_milli_max.is_none() {
            site_rules::set_offer(
                &mut self.offers,
                &mut self.leases.sched,
                &mut self.links,
                &mut self.pools,
                child,
                link,
                &offer,
            );
        }
        self.pools.add_sample(link, &offer, &self.links.children, &self.leases.sched);
        self.offers.set_untrimmed_offer(child, link, offer);
        if self.policy.rules.cores_milli_max.is_some() {
            site_rules::limit_offers(
                &mut self.offers,
                &mut self.leases.sched,
                &mut self.links,
                &mut self.pools,
                &self.policy,
            );
        }
    }
}

/// Returns whether the site has neither a lease for the task nor a result for the attempt.
fn is_unknown(leases: &SiteLeases, spool: &Spool, attempt: AttemptId) -> bool {
    !leases.by_task.contains_key(&attempt.key)
        && !leases.arrivals.contains(attempt)
        && !spool.results.contains_key(&attempt)
}
