//! Handles the foreman's parents: accepts their assignments, and resends the site's results and
//! leases after a reconnect.
//!
//! Each master is *routed* through one parent: the master itself, or a foreman in between. The
//! routes and the unacknowledged results are kept in the spool.
//!
//! While a master is unreachable, the site may start tasks from that master's reserve.

use muster_proto::limits::TEMPLATES_PER_MASTER_MAX;
use muster_proto::machine::{Gate, Output};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::wire::{Assign, Assigned, CloseCode, HeldAttempt, ProjectInfo};
use muster_proto::{AttemptId, LinkId, MasterId, Peer, TaskKey, Time};

use crate::attempts::leases::{AssignedTask, Lease};
use crate::attempts::long_attempts::Precedence;
use crate::attempts::{leases_ahead, long_attempts, losses};
use crate::durable::journal::SpoolJournal;
use crate::files::{inputs, retention, staging};
use crate::links::{masters, projects};
use crate::{Effect, Foreman, Spool, SpoolEvent};

impl Foreman {
    /// Adds a parent's link, and sends the parent the results and leases of its tasks.
    pub(crate) fn connect_parent(
        &mut self,
        now: Time,
        link: LinkId,
        peer: Peer,
        out: &mut Vec<Effect>,
    ) {
        let routed_masters =
            self.journal.spool().parent_by_master.iter().filter(|(_, parent)| **parent == peer);
        self.links.parents.connect(link, &peer, routed_masters.map(|(master, _)| *master));
        self.hand_over_reserves(link, out);
        self.leases.may_have_stranded |= !self.reserves.is_empty();
        if let Some(activity) = &mut self.activity {
            activity.report(&self.leases, &self.links, out);
        }
        // Give back the stranded leases, which no child can run.
        losses::return_stranded(
            &mut self.leases,
            &mut self.cache,
            &mut self.links,
            &self.offers,
            self.journal.spool(),
        );
        // Send the offer before the results, because the parent needs it to decide how to retry
        // failed tasks.
        self.send_offer(out);
        send_results(&self.journal, link, &peer, out);
        retention::send_retained(&self.links.parents, &self.journal, link, &peer, out);
        self.send_usage(link, self.journal.spool().usage.rows(), out);
        self.send_inventory(now, link, &peer, out);
        let uses_link = |task: TaskKey| self.links.parents.is_route_to(link, task.master);
        self.cache.resume_fetches(link, uses_link, out);
    }

    /// Removes a parent's link. If an input was still streaming from that parent, the tasks that
    /// need the input go back to waiting.
    pub(crate) fn disconnect_parent(&mut self, link: LinkId, out: &mut Vec<Effect>) {
        let streamed_to = self.cache.disconnect(link);
        inputs::wait_for_input_again(&mut self.leases, streamed_to);
        self.links.parents.disconnect(link);
        // Resume the fetches over the remaining links, because other masters' tasks may need the
        // same files.
        for (master, remaining_link) in self.links.parents.routes() {
            let uses_link = |task: TaskKey| task.master == master;
            self.cache.resume_fetches(remaining_link, uses_link, out);
        }
    }

    /// Sends `peer` the inventory: the list of all leases whose masters are reached through `peer`.
    /// Like the results, it is held back until the journal is durable, so it cannot overtake them.
    pub(crate) fn send_inventory(
        &self,
        now: Time,
        link: LinkId,
        peer: &Peer,
        out: &mut Vec<Effect>,
    ) {
        let parent_leases = self
            .leases
            .by_task
            .iter()
            .filter(|(key, _)| is_routed_through(self.journal.spool(), key.master, peer));
        let held = parent_leases.map(|(key, lease)| lease.to_held(now, *key));
        let mut held: Vec<HeldAttempt> = held.collect();
        held.sort_unstable_by_key(|held| held.attempt);
        // The list is not final while a restarted foreman still waits to hear from its children.
        let settled = self.awaited_inventories.is_none();
        muster_bookkeeping::send_inventory(
            link,
            held,
            settled,
            Gate::Durable(self.journal.last()),
            out,
        );
    }

    /// Accepts the leases in an `Assign` frame, and their templates.
    pub(crate) fn accept_assignment(
        &mut self,
        now: Time,
        link: LinkId,
        assign: Assign,
        out: &mut Vec<Effect>,
    ) {
        let Assign { master, epoch, templates, tasks, scarce, usage_elsewhere } = assign;
        if !self.accept_master(link, master, epoch, out) {
            return;
        }
        let master_state = self.links.masters.entry(master).or_default();
        if master_state.templates.len() + templates.len() > TEMPLATES_PER_MASTER_MAX {
            let code = CloseCode::Protocol;
            return out.push(Output::Close { link, code });
        }
        for (template_id, template) in templates {
            masters::add_template(
                now,
                &mut self.leases,
                &mut self.cache,
                &mut self.links,
                master,
                template_id,
                template,
            );
        }
        self.leases.sched.set_usage_elsewhere(master, usage_elsewhere);
        self.backlog.note_assignment(master, link);
        for task in tasks {
            // Skip an attempt that the site has already run from the reserve. The master sent this
            // assignment before it received the result.
            if !self.reserves.is_empty()
                && self.has_result(AttemptId::new(master, task.task, task.attempt_no))
            {
                continue;
            }
            // A task is scarce if few workers can run it. Such a task is queued first.
            let is_scarce = scarce.contains(&task.task);
            self.take_lease(now, master, task, is_scarce, out);
        }
    }

    /// Routes a master through the parent at `link`. Returns `false` if the sender is not a parent,
    /// or if `epoch` is older than the master's latest known epoch. The epoch increases each time
    /// the master restarts.
    pub(crate) fn accept_master(
        &mut self,
        link: LinkId,
        master: MasterId,
        epoch: muster_proto::Epoch,
        out: &mut Vec<Effect>,
    ) -> bool {
        let new_parent = match self.links.parents.peer_at(link) {
            _ if self.links.parents.is_route_to(link, master) => None,
            Some(peer) => Some(peer.clone()),
            None => {
                out.push(Output::Close { link, code: CloseCode::WrongRole });
                return false;
            }
        };
        let master_state = self.links.masters.entry(master).or_default();
        if epoch < master_state.epoch {
            return false;
        }
        master_state.epoch = epoch;
        if let Some(peer) = new_parent {
            // Drop the reserve, because the new parent was never told what it contains.
            self.drop_reserve(master, out);
            self.links.parents.set_route(master, &peer);
            self.journal.record(SpoolEvent::Met(master, peer.clone()), out);
            self.policy.set_weight(&mut self.leases.sched, self.journal.spool(), master);
            projects::forward_project(&self.links.children, self.journal.spool(), master, out);
            // Hold assignments until the new route (the `Met` record) is durable. Otherwise the
            // foreman would not know this master after a crash, and would refuse its results.
            self.journal.hold_assignments();
            // Earlier attempts may have arrived through another parent. Their results now go to the
            // new parent.
            send_results(&self.journal, link, &peer, out);
        }
        true
    }

    /// Accepts a lease. The new lease replaces the lease of an earlier attempt at the same task,
    /// unless that attempt has made much more progress.
    fn take_lease(
        &mut self,
        now: Time,
        master: MasterId,
        assigned: Assigned,
        is_scarce: bool,
        out: &mut Vec<Effect>,
    ) {
        let Self { leases, cache, links, journal, policy, .. } = self;
        let Assigned { task, attempt_no, template: template_id, body } = assigned;
        let key = TaskKey { master, task };
        match long_attempts::resolve_precedence(
            now,
            leases,
            cache,
            links,
            AttemptId { key, attempt_no },
            body.saved_time(),
        ) {
            Precedence::New => {}
            Precedence::Stale => return,
            Precedence::Earlier(held) => {
                return long_attempts::report_running_attempt(&links.parents, journal, held, out);
            }
        }
        let master_state = links.masters.get(&master);
        let template =
            master_state.and_then(|master_state| master_state.templates.get(&template_id).cloned());
        let has_predecessors = !body.dependencies.is_empty();
        // A refused task that still has unfinished predecessors is reported as returned, not lost.
        let refusal = |loss| AttemptEnd::Lost(if has_predecessors { Loss::Returned } else { loss });
        let Some(template) = template else {
            return links.report(key, attempt_no, refusal(Loss::Forgotten));
        };
        if !policy.may_start(journal.spool(), master, &template) {
            return links.report(key, attempt_no, refusal(Loss::NotServed));
        }
        if !policy.is_open() {
            return links.report(key, attempt_no, refusal(Loss::Evicted));
        }
        // How often the task has already been moved away from a suspect host.
        let moves = body.progress.as_ref().map_or(0, |progress| progress.moves);
        leases.sched.note_moves(key, moves);
        let assigned_task = AssignedTask { is_scarce, template_id, template, body };
        leases.by_task.insert(key, Lease::new(attempt_no, assigned_task));
        if has_predecessors {
            leases_ahead::await_predecessors(now, leases, cache, links, journal, key, out);
        } else {
            staging::stage_or_park(leases, cache, &links.parents, &self.disk, key, out);
        }
    }

    /// Records a parent's information about a project, and forwards it to child foremen.
    pub(crate) fn note_project(
        &mut self,
        link: LinkId,
        announced: ProjectInfo,
        out: &mut Vec<Effect>,
    ) {
        let Self { leases, links, journal, .. } = self;
        let Some(parent) = links.parents.peer_at(link) else {
            return;
        };
        // A project that its owner has recreated replaces the old project of the same name.
        let replaced = projects::replaced_projects(journal.spool(), parent, &announced);
        for project in replaced.into_iter().chain([announced]) {
            if journal.spool().projects.get(&project.master) != Some(&project) {
                let master = project.master;
                leases.may_have_replaced_project |= project.is_replaced;
                if project.is_replaced {
                    retention::free_outputs_of(&mut self.cache, journal, master, out);
                }
                journal.record(SpoolEvent::Project(project), out);
                self.policy.set_weight(&mut leases.sched, journal.spool(), master);
                projects::forward_project(&links.children, journal.spool(), master, out);
            }
        }
    }
}

/// Sends every spooled result of the masters that are reached through `peer`.
fn send_results(journal: &SpoolJournal, link: LinkId, peer: &Peer, out: &mut Vec<Effect>) {
    let results = journal.spool().results.iter();
    let results =
        results.filter(|(attempt, _)| is_routed_through(journal.spool(), attempt.key.master, peer));
    muster_bookkeeping::send_results(link, results, Gate::Durable(journal.last()), out);
}

fn is_routed_through(spool: &Spool, master: MasterId, peer: &Peer) -> bool {
    spool.parent_by_master.get(&master) == Some(peer)
}
