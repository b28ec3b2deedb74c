//! Links to parents: what they assign, acknowledge and cancel, and what they are sent after a reconnect.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::limits::TEMPLATES_PER_MASTER_MAX;
use muster_proto::machine::{Gate, Output};
use muster_proto::outcome::{AttemptEnd, AttemptReport, Loss};
use muster_proto::task::Template;
use muster_proto::wire::{
    Ack, Assign, Cancel, CloseCode, Drains, HeldAttempt, RetireTemplates, Stop,
};
use muster_proto::{
    AttemptId, AttemptNo, Epoch, LinkId, MasterId, Peer, TaskKey, TemplateId, Time,
};
use muster_sched::{ClassId, ClassSpec, Scheduler, send_inventory, send_now, send_results};

use crate::attempts::leases::{AssignedTask, LeaseStage};
use crate::{Effect, Foreman, SpoolEvent};

/// A master whose tasks are brought here, directly or by a foreman.
#[derive(Debug, Default)]
pub(crate) struct KnownMaster {
    /// The greatest epoch that was seen; assignments of smaller ones are stale.
    pub epoch: Epoch,
    /// The templates that its tasks refer to.
    pub templates: BTreeMap<TemplateId, Arc<Template>>,
    /// The scheduler's classes of these templates.
    pub classes: BTreeMap<TemplateId, ClassId>,
    /// Hosts that its tasks are kept away from, as it has told.
    pub drains: Option<Drains>,
    /// The time at which the link to it was last lost.
    pub disconnected_at: Option<Time>,
}

impl KnownMaster {
    /// Returns the scheduler's class of one of its tasks.
    pub fn class_of(
        &mut self,
        master: MasterId,
        task: &AssignedTask,
        sched: &mut Scheduler,
    ) -> ClassId {
        let class = self.classes.entry(task.template_id);
        *class.or_insert_with(|| sched.acquire_class(ClassSpec::of(master, &task.template)))
    }
}

impl Foreman {
    /// Adds a parent's link, and sends it all results and attempts that are held for it.
    pub(crate) fn connect_parent(
        &mut self,
        now: Time,
        link: LinkId,
        peer: Peer,
        out: &mut Vec<Effect>,
    ) {
        let brought = self.spool.masters.iter().filter(|(_, by)| **by == peer);
        self.parents
            .connect(link, &peer, brought.map(|(master, _)| *master));
        self.report_activity(out);
        // The parent needs the offer to choose the second tries of these results.
        self.return_stranded();
        self.send_offers(out);
        self.send_results(link, &peer, out);
        self.send_retained(link, &peer, out);
        self.send_inventory(now, link, &peer, out);
        let is_own = |task: TaskKey| self.parents.brings(link, task.master);
        self.cache.resume_fetches(link, is_own, out);
    }

    /// Removes a parent's link. Tasks wait again for the files that it was sending.
    pub(crate) fn disconnect_parent(&mut self, link: LinkId, out: &mut Vec<Effect>) {
        let streamed_to = self.cache.disconnect(link);
        self.stage_again(streamed_to);
        self.parents.disconnect(link);
        // Tasks of other masters may wait for the same files.
        for (master, link) in self.parents.routes() {
            let is_own = |task: TaskKey| task.master == master;
            self.cache.resume_fetches(link, is_own, out);
        }
    }

    /// Sends every spooled result of the masters whose tasks `peer` brings.
    fn send_results(&self, link: LinkId, peer: &Peer, out: &mut Vec<Effect>) {
        let results = self.spool.results.iter();
        let results = results.filter(|(attempt, _)| self.is_brought_by(attempt.key.master, peer));
        send_results(link, results, Gate::Durable(self.journal.last()), out);
    }

    /// Sends the inventory: every lease of the masters whose tasks `peer` brings. It follows the results, behind the same
    /// gate.
    pub(crate) fn send_inventory(
        &self,
        now: Time,
        link: LinkId,
        peer: &Peer,
        out: &mut Vec<Effect>,
    ) {
        let leases = self.leases.iter();
        let leases = leases.filter(|(key, _)| self.is_brought_by(key.master, peer));
        let held = leases.map(|(key, lease)| lease.to_held(now, *key));
        let mut held: Vec<HeldAttempt> = held.collect();
        held.sort_unstable_by_key(|held| held.attempt);
        let settled = self.awaited.is_none();
        send_inventory(link, held, settled, Gate::Durable(self.journal.last()), out);
    }

    fn is_brought_by(&self, master: MasterId, peer: &Peer) -> bool {
        self.spool.masters.get(&master) == Some(peer)
    }

    /// Takes the leases that a parent assigns.
    pub(crate) fn accept_assignment(
        &mut self,
        now: Time,
        link: LinkId,
        assign: Assign,
        out: &mut Vec<Effect>,
    ) {
        let Assign {
            master,
            epoch,
            templates,
            tasks,
        } = assign;
        let new_bringer = match self.parents.peer_at(link) {
            _ if self.parents.brings(link, master) => None,
            Some(peer) => Some(peer.clone()),
            None => {
                let code = CloseCode::WrongRole;
                return out.push(Output::Close { link, code });
            }
        };
        let known = self.masters.entry(master).or_default();
        if epoch < known.epoch {
            return;
        }
        known.epoch = epoch;
        if known.templates.len() + templates.len() > TEMPLATES_PER_MASTER_MAX {
            let code = CloseCode::Protocol;
            return out.push(Output::Close { link, code });
        }
        for (number, template) in templates {
            self.add_template(now, master, number, template);
        }
        if let Some(peer) = new_bringer {
            self.parents.set_route(master, &peer);
            self.record(SpoolEvent::Met(master, peer.clone()), out);
            self.set_weight(master);
            self.pass_on_project(master, out);
            self.journal.hold_assignments();
            // Another parent may have brought attempts at these tasks earlier: their results go to this one now.
            self.send_results(link, &peer, out);
        }
        for task in tasks {
            self.take_lease(now, master, task, out);
        }
    }

    /// Adds a template. A restarted master of wire version 8 gives old numbers to new variants, so
    /// whatever refers to another template by this number is dropped.
    fn add_template(
        &mut self,
        now: Time,
        master: MasterId,
        number: TemplateId,
        template: Arc<Template>,
    ) {
        let known = self.masters.entry(master).or_default();
        let before = known.templates.insert(number, Arc::clone(&template));
        if before.is_none_or(|before| before == template) {
            return;
        }
        if let Some(class) = known.classes.remove(&number) {
            self.sched.release_class(class);
        }
        // The children get the new template before its first task.
        self.children.retire_template(master, number);
        self.forget_tasks_of(now, master, number);
    }

    /// Drops results that a parent has acknowledged.
    pub(crate) fn release_acknowledged(&mut self, link: LinkId, ack: &Ack, out: &mut Vec<Effect>) {
        if !self.parents.brings(link, ack.master) {
            return;
        }
        let attempts = ack.attempts.iter();
        let attempts =
            attempts.map(|(task, attempt_no)| AttemptId::new(ack.master, *task, *attempt_no));
        let spooled = attempts.filter(|attempt| self.spool.results.contains_key(attempt));
        self.release_results(spooled.collect(), out);
    }

    /// Keeps the tasks of a master away from hosts of this site and those below. Any parent may be the first to bring its tasks.
    pub(crate) fn set_drains(&mut self, link: LinkId, drains: Drains, out: &mut Vec<Effect>) {
        let master = drains.master;
        let is_of_other = self
            .parents
            .link_to(master)
            .is_some_and(|known| known != link);
        if !self.parents.contains(link) || is_of_other {
            return;
        }
        self.sched
            .set_drains(master, &drains.windows, self.config.wall);
        self.note_changed_drains();
        for link in self.children.foreman_links() {
            out.push(send_now(link, drains.clone()));
        }
        self.masters.entry(master).or_default().drains = Some(drains);
    }

    /// Tells a foreman that has connected which hosts masters keep their tasks away from.
    pub(crate) fn tell_drains(&self, link: LinkId, out: &mut Vec<Effect>) {
        let drains = self
            .masters
            .values()
            .filter_map(|known| known.drains.clone());
        out.extend(drains.map(|drains| send_now(link, drains)));
    }

    /// Drops results from the spool. A frame may name one twice; its files are unpinned once.
    fn release_results(&mut self, mut attempts: Vec<AttemptId>, out: &mut Vec<Effect>) {
        if attempts.is_empty() {
            return;
        }
        attempts.sort_unstable();
        attempts.dedup();
        for attempt in &attempts {
            self.successors.take_followers(attempt.key);
            if let Some(ran) = self.spool.results.get(attempt) {
                ran.files().for_each(|file| self.cache.unpin(file.digest));
            }
        }
        self.record(SpoolEvent::Released(attempts), out);
    }

    /// Cancels attempts, whether they are leased, arriving or spooled.
    pub(crate) fn cancel_attempts(&mut self, link: LinkId, cancel: &Cancel, out: &mut Vec<Effect>) {
        if !self.parents.contains(link) {
            let code = CloseCode::WrongRole;
            return out.push(Output::Close { link, code });
        }
        if !self.parents.brings(link, cancel.master) {
            return;
        }
        let mut spooled = Vec::new();
        for (task, attempt_no) in &cancel.attempts {
            let attempt = AttemptId::new(cancel.master, *task, *attempt_no);
            if self.has_lease(attempt) {
                self.cancel_lease(attempt.key);
            }
            self.cancel_arriving(attempt);
            if self.spool.results.contains_key(&attempt) {
                spooled.push(attempt);
            }
        }
        self.release_results(spooled, out);
    }

    /// Ends attempts. Those that a child holds are reported when they have ended.
    pub(crate) fn stop_attempts(&mut self, link: LinkId, stop: &Stop) {
        if !self.parents.brings(link, stop.master) {
            return;
        }
        for (task, attempt_no) in &stop.attempts {
            let attempt = AttemptId::new(stop.master, *task, *attempt_no);
            let Some(lease) = self.leases.get_mut(&attempt.key) else {
                continue;
            };
            if lease.attempt_no != *attempt_no || lease.stage == LeaseStage::Arriving {
                continue;
            }
            if let LeaseStage::Leased { child } = lease.stage
                && let Some(link) = self.children.link_of(child)
            {
                lease.is_revoked = true;
                self.end_speculative_run(attempt.key);
                self.outbox.stop(link, attempt);
            } else {
                self.cancel_lease(attempt.key);
                let end = AttemptEnd::Lost(Loss::Evicted);
                self.report(attempt.key, attempt.attempt_no, end);
            }
        }
    }

    /// Forgets templates that no more tasks refer to, and tells the children.
    pub(crate) fn retire_templates(&mut self, link: LinkId, retire: &RetireTemplates) {
        if !self.parents.brings(link, retire.master) {
            return;
        }
        for template in &retire.templates {
            if let Some(known) = self.masters.get_mut(&retire.master) {
                known.templates.remove(template);
                if let Some(class) = known.classes.remove(template) {
                    self.sched.release_class(class);
                }
            }
            for link in self.children.retire_template(retire.master, *template) {
                self.outbox.retire_template(link, retire.master, *template);
            }
        }
    }

    /// Tells the parent that an attempt has started.
    pub(crate) fn report_started(&mut self, attempt: AttemptId) {
        if let Some(link) = self.parents.link_to(attempt.key.master) {
            self.outbox.report_started(link, attempt);
        }
    }

    /// Reports the end of an attempt to its parent. A disconnected parent learns it after the reconnect: a result from the
    /// spool, a loss from the inventory.
    pub(crate) fn report(&mut self, key: TaskKey, attempt_no: AttemptNo, end: AttemptEnd) {
        if matches!(end, AttemptEnd::Lost(Loss::NotServed)) {
            self.has_refused = true;
        }
        if let Some(link) = self.parents.link_to(key.master) {
            if matches!(end, AttemptEnd::Lost(Loss::NotServed)) {
                self.parents.note_refusal();
            }
            let report = AttemptReport {
                task: key.task,
                attempt_no,
                end,
            };
            self.outbox.report(link, key.master, report);
        }
    }
}
