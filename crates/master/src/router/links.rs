//! Handles connections and disconnections, and the offers and inventories of children.

use muster_bookkeeping::Departure;
use muster_proto::outcome::Loss;
use muster_proto::wire::{Inventory, Offer};
use muster_proto::{LinkId, Peer, Role, Span, Time};

use crate::attempts::children::{clear_lessee, disconnect_child};
use crate::attempts::leases::Leases;
use crate::files::full_sites::free_unknown_outputs;
use crate::files::site_data::READ_AGAIN_AFTER;
use crate::files::site_outputs::foreman_peer;
use crate::users::accept_submit::end_sessions;
use crate::users::drains::send_drains;
use crate::{Effect, Master};

impl Master {
    pub(super) fn connect_child(
        &mut self,
        now: Time,
        link: LinkId,
        peer: Peer,
        out: &mut Vec<Effect>,
    ) {
        let Leases { sched, children, reserves, .. } = &mut self.attempts.leases;
        self.start.announce(now, &self.journal, link, peer.role, out);
        if let Some(project) = self.project.as_ref().filter(|_| peer.role == Role::Foreman) {
            project.announce(&self.journal, link, out);
        }
        let child = children.connect(link, peer.clone(), sched);
        if peer.role == Role::Foreman {
            reserves.connect(now, &peer, child, link);
        }
        self.views.note_activity(now, |table| table.connect(link, child, peer));
        send_drains(&self.journal, children, link, out);
    }

    /// Handles a lost link to a child or a user.
    pub(super) fn disconnect(&mut self, now: Time, link: LinkId, out: &mut Vec<Effect>) {
        self.meter_disconnect(now, link);
        let Master { files, views, .. } = self;
        let state = self.journal.state();
        let leases = &mut self.attempts.leases;
        let awaited_outputs = &mut self.chains.awaited_outputs;
        // Ask again later for the lost files that this site was rereading from its storage.
        for digest in files.data_requests.disconnect(link, out) {
            awaited_outputs.start_timeout(now + READ_AGAIN_AFTER, digest);
        }
        leases.writes.disconnect(now, link);
        leases.reserves.disconnect(now, state, &mut leases.sched, link);
        let job_ends = &mut self.attempts.queues.job_ends;
        job_ends.note_departure(now, state, leases, link, Departure::LinkLost);
        let child = disconnect_child(now, state, leases, link);
        if let Some(peer) = child.and_then(|child| foreman_peer(&leases.children, child)) {
            // Record when the foreman disconnected.
            awaited_outputs.disconnected_since(peer.clone(), now);
        }
        // Tasks may be waiting for outputs that this site holds. Start a timeout for each of these
        // files, after which the file is recomputed.
        for digest in awaited_outputs.digests() {
            awaited_outputs.await_site(now, state, &leases.children, digest);
        }
        leases.arrivals.fetches.disconnect(link);
        leases.outbox.disconnect(link);
        files.full_sites.disconnect(link);
        views.logged_slots.mark_changed(child);
        views.note_activity(now, |table| table.disconnect(link));
        views.queries.disconnect(link);
        views.calling_tasks.by_link.remove(&link);
        views.pools.disconnect(link);
        if let Some(session) = self.users.watchers.disconnect(link) {
            end_sessions(&mut self.journal, vec![session], out);
        }
    }

    /// Handles a child's new offer.
    pub(super) fn accept_offer(&mut self, now: Time, link: LinkId, offer: &Offer) {
        self.attempts.leases.reserves.set_offer(now, link, offer);
        let leases = &self.attempts.leases;
        let job_ends = &mut self.attempts.queues.job_ends;
        (job_ends.workers).note_offer(now, link, offer, &leases.children);
        // An offer without resources announces that the child is leaving.
        if offer.shapes.is_empty() {
            let state = self.journal.state();
            job_ends.note_departure(now, state, leases, link, Departure::Announced);
        }
        let Master { files, views, .. } = self;
        let Leases { sched, children, .. } = &mut self.attempts.leases;
        views.note_activity(now, |table| table.set_offer(link, offer));
        children.set_offer(link, offer, sched);
        self.attempts.queues.note_workers_changed();
        let child = children.child_at(link);
        if let Some(peer) = child.and_then(|child| children.peer_of(child)) {
            files.intermediate_outputs.set_disk_full(peer, offer.is_disk_full);
            if offer.is_disk_full {
                files.full_sites.request_check();
            }
        }
        views.logged_slots.mark_changed(child);
        views.pools.set_offer(link, offer, children);
        views.pools.add_sample(link, offer, children, sched);
    }

    /// Notes how much time a worker has left before it exits.
    pub(super) fn set_time_left(&mut self, now: Time, link: LinkId, time_left: Span) {
        let Leases { sched, children, .. } = &mut self.attempts.leases;
        children.set_time_left(now, link, time_left, sched);
        self.views.note_activity(now, |table| table.set_exit_time(link, now + time_left));
    }

    /// Reconciles the attempts that a child lists with the attempts that it should hold.
    pub(super) fn reconcile_inventory(
        &mut self,
        now: Time,
        link: LinkId,
        inventory: &Inventory,
        out: &mut Vec<Effect>,
    ) {
        let Master { journal, attempts, .. } = self;
        let Some(child) = attempts.leases.children.child_at(link) else {
            return;
        };
        // A foreman also lists the attempts that its site lost while it was disconnected.
        for (attempt, loss) in &inventory.lost {
            attempts.leases.note_site_loss(now, journal, *attempt, *loss, out);
        }
        for held in &inventory.held {
            if held.attempt.key.master == journal.state().master {
                attempts.leases.note_reserve_start(journal, held.attempt, child, out);
                attempts.reconcile_attempt(now, journal, link, child, held, out);
                attempts.leases.revise_if_outdated(journal.state(), held.attempt, child);
            }
        }
        let Leases { sched, reserves, .. } = &mut attempts.leases;
        reserves.reconcile(journal.state(), sched, link, inventory);
        let sites = &mut attempts.leases.sites();
        free_unknown_outputs(journal.state(), sites, link, &inventory.retained);
        // An inventory may span several frames, so wait for the last before treating attempts as
        // missing.
        if !inventory.last {
            return;
        }
        let Leases { sched, children, .. } = &mut attempts.leases;
        // `settled` is false while a restarted foreman still waits for its workers. Its list may be
        // incomplete until then, so unlisted attempts do not count as missing.
        let missing = children.finish_inventory(child, inventory.settled, sched);
        // A worker that comes back without its tasks counts as having died with them.
        if foreman_peer(children, child).is_none() {
            attempts.note_worker_end(missing.iter().map(|key| key.task));
        }
        for key in missing {
            self.lose_attempt(now, key.task, Loss::Forgotten, out);
        }
        self.restore_site_outputs(child, out);
        if inventory.settled {
            self.attempts.note_inventory_complete(child);
            self.attempts.leases.withdraw_outdated(self.journal.state(), child);
        }
    }

    /// Gives up the leases of children that did not reconnect within their grace period.
    pub(super) fn expire_children(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Leases { sched, children, .. } = &mut self.attempts.leases;
        for expired in children.expire(now, sched) {
            self.attempts.queues.note_workers_changed();
            if expired.peer.role == Role::Worker {
                self.attempts.note_worker_end(expired.held.iter().map(|key| key.task));
            }
            for key in expired.held {
                self.lose_attempt(now, key.task, Loss::LinkLost, out);
            }
            if expired.is_removed {
                let recovery = self.attempts.queues.recovery();
                // Record that the child holds no leases, so that a restart does not wait for it.
                clear_lessee(&mut self.journal, recovery, expired.peer, out);
            }
        }
    }
}
