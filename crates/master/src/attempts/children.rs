//! Links to children: reconciles their inventories, and gives up the leases of those that do not come back.

use muster_proto::outcome::Loss;
use muster_proto::wire::{HeldAttempt, Inventory, Offer, Pools};
use muster_proto::{LinkId, Role, Span, TaskKey, Time};
use muster_sched::ChildId;

use crate::attempts::leases::{LiveTask, TaskStage};
use crate::{Effect, Master, MasterEvent};

impl Master {
    /// Notes the time after which a worker ends by itself.
    pub(crate) fn set_time_left(&mut self, now: Time, link: LinkId, left: Span) {
        self.children
            .set_time_left(now, link, left, &mut self.sched);
        self.note_activity(now, |table| table.set_end(link, now + left));
    }

    /// Notes what a peer reports about its pools.
    pub(crate) fn accept_pools(&mut self, now: Time, link: LinkId, frame: Pools) {
        self.note_activity(now, |table| table.set_paused(link, &frame));
        self.pools.set_reported(link, frame, &self.children);
    }

    /// Takes over what a child offers.
    pub(crate) fn accept_offer(&mut self, now: Time, link: LinkId, offer: &Offer) {
        self.note_activity(now, |table| table.set_offer(link, offer));
        self.children.set_offer(link, offer, &mut self.sched);
        self.second_tries.is_stale = true;
        if let Some(peer) = self
            .children
            .child_at(link)
            .and_then(|child| self.children.peer_of(child))
        {
            self.intermediate_outputs
                .set_disk_full(peer, offer.is_disk_full);
            self.full_sites.is_stale |= offer.is_disk_full;
        }
        self.event_log
            .mark_slots_changed(self.children.child_at(link));
        self.pools.set_offer(link, offer, &self.children);
        self.pools
            .add_sample(link, offer, &self.children, &self.sched);
    }

    /// Handles a lost link, of a child or a user.
    pub(crate) fn disconnect(&mut self, now: Time, link: LinkId, out: &mut Vec<Effect>) {
        let at_stake = |key: TaskKey| {
            let saved = self
                .state
                .open
                .get(&key.task)
                .map_or(0, |open| open.body.saved_time().0);
            let live = self.live_tasks.get(&key.task);
            Span(live.map_or(0, |live| live.clock.read(now).0.saturating_sub(saved)))
        };
        let child = self
            .children
            .disconnect(now, link, &mut self.sched, at_stake);
        if let Some(peer) = child.and_then(|child| self.foreman_peer(child)).cloned() {
            self.awaited_outputs.absent_since(peer, now);
        }
        self.event_log.mark_slots_changed(child);
        self.note_activity(now, |table| table.disconnect(link));
        self.fetches.disconnect(link);
        self.full_sites.moving.retain(|_, source| *source != link);
        // Tasks that waited for a file from this site wait for the site now.
        for digest in self.awaited_outputs.digests() {
            self.await_site(now, digest);
        }
        if let Some(session) = self
            .watchers
            .remove(&link)
            .and_then(|watcher| watcher.session)
            && self
                .watchers
                .values()
                .all(|other| other.session != Some(session))
        {
            self.end_sessions(vec![session], out);
        }
        self.queries.disconnect(link);
        self.pools.disconnect(link);
        self.outbox.disconnect(link);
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
            if held.attempt.key.master == self.state.master {
                self.reconcile_attempt(now, link, child, held, out);
            }
        }
        self.free_unknown_outputs(link, &inventory.retained);
        if !inventory.last {
            return;
        }
        let missing = self
            .children
            .finish_inventory(child, inventory.settled, &mut self.sched);
        if self.foreman_peer(child).is_none() {
            self.note_worker_end(missing.iter().map(|key| key.task));
        }
        for key in missing {
            self.lose_attempt(now, key.task, Loss::Forgotten, out);
        }
        self.restore_site_outputs(child);
        for digest in self.awaited_outputs.digests() {
            self.read_data_elsewhere(digest, out);
        }
        if inventory.settled
            && let (Some(recovery), Some(peer)) =
                (self.recovery.as_mut(), self.children.peer_of(child))
        {
            recovery.awaited.remove(peer);
        }
    }

    /// Decides about an attempt that a child lists: it goes on, is adopted, or is cancelled.
    fn reconcile_attempt(
        &mut self,
        now: Time,
        link: LinkId,
        child: ChildId,
        held: &HeldAttempt,
        out: &mut Vec<Effect>,
    ) {
        let (attempt, task) = (held.attempt, held.attempt.key.task);
        let is_current = self.is_leased(attempt, child) || self.is_leased_ahead(attempt, child);
        if !is_current && self.is_refused(link, attempt) {
            // A foreman may have taken it back from a worker since.
            return self.refuse(link, attempt);
        }
        if !self
            .state
            .accepts_basis(task, attempt.attempt_no, held.basis)
        {
            if is_current {
                return self.discard_attempt(now, attempt, out);
            }
            return self.refuse(link, attempt);
        }
        if self.state.is_dependent(task) {
            if is_current {
                self.children.mark_held(child, attempt.key);
            } else if !self.may_exist(attempt) || !self.adopt_ahead(now, child, held, out) {
                self.refuse(link, attempt);
            }
            return;
        }
        let open = self.state.open.get(&task);
        let is_behind = |open: &crate::OpenTask| {
            held.run_time > Span::ZERO && held.run_time < open.body.saved_time()
        };
        let is_unwanted = open.is_none_or(is_behind) && !self.is_leased(attempt, child);
        if is_unwanted || !self.may_exist(attempt) {
            return self.refuse(link, attempt);
        }
        match self.live_tasks.get(&task) {
            None => self.adopt(now, child, held, out),
            Some(LiveTask {
                closed: Some(closed),
                ..
            }) if *closed == attempt.attempt_no => self.refuse(link, attempt),
            Some(LiveTask {
                stage: TaskStage::Ready,
                ..
            }) => {
                self.sched.forget(attempt.key);
                self.note_worker_return(task);
                self.adopt(now, child, held, out);
            }
            Some(LiveTask {
                stage: TaskStage::Leased { .. },
                ..
            }) => {
                if self.is_leased(attempt, child) {
                    // Only the current lease is marked: the report of another attempt says nothing about it.
                    self.children.mark_held(child, attempt.key);
                    if held.run_time > Span::ZERO {
                        self.sched.mark_started(now, attempt.key);
                    }
                    return;
                }
                self.note_worker_return(task);
                if self.has_come_further(now, held) {
                    self.switch_attempt(now, child, held, out);
                } else {
                    self.refuse(link, attempt);
                }
            }
            Some(LiveTask {
                stage: TaskStage::Ahead { .. } | TaskStage::Arriving { .. },
                ..
            }) => self.refuse(link, attempt),
        }
    }

    /// Gives up the leases of children whose grace is over.
    pub(crate) fn expire_children(&mut self, now: Time, out: &mut Vec<Effect>) {
        for expired in self.children.expire(now, &mut self.sched) {
            self.second_tries.is_stale = true;
            if expired.peer.role == Role::Worker {
                self.note_worker_end(expired.held.iter().map(|key| key.task));
            }
            for key in expired.held {
                self.lose_attempt(now, key.task, Loss::LinkLost, out);
            }
            // It may have lost its link before it listed what it holds of earlier epochs.
            let is_awaited = self
                .recovery
                .as_ref()
                .is_some_and(|it| it.awaited.contains(&expired.peer));
            if expired.is_removed && !is_awaited && self.state.lessees.contains(&expired.peer) {
                self.record(MasterEvent::Cleared(expired.peer), out);
            }
        }
    }

    /// Tells children which templates no more tasks refer to.
    pub(crate) fn retire_templates(&mut self) {
        let mut unused = self.state.take_unused_templates();
        let variants = unused
            .iter()
            .flat_map(|template| self.variants.remove_of(*template));
        let variants: Vec<_> = variants.collect();
        unused.extend(variants);
        for template in unused {
            self.classes.release(template, &mut self.sched);
            let master = self.state.master;
            for link in self.children.retire_template(master, template) {
                self.outbox.retire_template(link, master, template);
            }
        }
    }
}
