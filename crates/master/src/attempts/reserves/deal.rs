//! Journals changes to the reserves and sends them to the sites, once per tick.
//!
//! A site requests a reserve, and the master answers whether the reserve is enabled. `ReserveSite`
//! stores the request in `requested`, and the answer in `sent_enabled`.

use std::sync::Arc;

use muster_bookkeeping::{PoolTracker, send_after};
use muster_proto::limits::BATCH_MAX;
use muster_proto::task::FailureLimit;
use muster_proto::wire::{Reserve, ReserveBatch};
use muster_proto::{LinkId, Peer, TaskId, Time};
use muster_sched::ChildId;

use super::plan::Planner;
use super::{ReserveSite, Reserves};
use crate::attempts::Attempts;
use crate::attempts::leases::Leases;
use crate::chains::dependents::Dependents;
use crate::chains::leases_ahead::SiteDependencies;
use crate::journal::MasterJournal;
use crate::users::drains::all_drains;
use crate::{DurableState, Effect, MasterEvent};

impl Attempts {
    /// Withdraws the entries of tasks that no longer wait, and refills the reserves if that is due.
    pub fn update_reserves(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        dependents: &Dependents,
        pools: &PoolTracker,
        out: &mut Vec<Effect>,
    ) {
        let Leases { reserves, sched, .. } = &mut self.leases;
        for key in sched.take_unreserved() {
            reserves.withdraw(journal.state(), key.task);
        }
        reserves.expire(now, journal.state());
        if reserves
            .sites
            .values()
            .any(|site| site.requested.is_some() || site.sent_enabled == Some(true))
        {
            reserves.update_enabled_sites(journal, &sched.drained_names(), out);
        }
        let waiting = sched.counts().ready + dependents.count();
        reserves.timer.note_changes(reserves.entries_to_remove.len(), waiting);
        self.leases.send_withdrawals(journal, out);

        // Do not plan while recovering from a restart. The queue is incomplete then, so the plan
        // would withdraw valid entries.
        let Reserves { sites, timer, .. } = &mut self.leases.reserves;
        if self.queues.recovery().is_some() || !sites.values().any(ReserveSite::takes_tasks) {
            return timer.stop();
        }
        // While dependencies are unchecked, it is unknown which successors may be reserved.
        if dependents.needs_check() || !timer.take_due(now, journal.state().reserves.len()) {
            return;
        }
        let plan = Planner::new(now, journal.state(), self, dependents, pools).plan();
        self.leases.reserves.timer.note_plan(now, &plan);
        for task in plan.withdrawn {
            self.leases.reserves.withdraw(journal.state(), task);
        }
        self.leases.send_withdrawals(journal, out);
        for additions in plan.sites {
            if let Some(site) = self.leases.reserves.sites.get_mut(&additions.foreman) {
                site.last_plan = additions.summary;
            }
            self.add_to_reserve(journal, dependents, &additions.foreman, &additions.tasks, out);
        }
    }

    /// Journals `tasks` as new entries of the foreman's reserve, and sends them.
    fn add_to_reserve(
        &mut self,
        journal: &mut MasterJournal,
        dependents: &Dependents,
        foreman: &Peer,
        tasks: &[TaskId],
        out: &mut Vec<Effect>,
    ) {
        let leases = &mut self.leases;
        let variants = &self.queues.variants;
        let Some((child, link)) = leases.children.find(foreman).filter(|_| !tasks.is_empty())
        else {
            return;
        };
        // Record that the site may hold leases, so that a restarted master waits for its report
        // before leasing these tasks elsewhere.
        leases.record_lessee(journal, child, out);
        variants.record_numbers(journal, out);
        let entries = tasks.iter().filter_map(|&task| {
            let attempt_no = leases.number_entry(journal.state(), task);
            let state = journal.state();
            let open_task = state.open.get(&task)?;
            let assigned = if state.is_dependent(task) {
                let template = variants.for_first_attempt(open_task.template);
                let waits = SiteDependencies::of(state, dependents, task)?;
                waits.record(journal, task, attempt_no, template, out)?
            } else {
                leases.build_assigned(variants, state.attempt(task, attempt_no), open_task)
            };
            let state = journal.state();
            // Find the task's template. It is either in the journal, or a variant.
            let journaled_template =
                state.templates.get(&assigned.template).map(|shared| &shared.template);
            let template =
                Arc::clone(journaled_template.or_else(|| variants.get(assigned.template))?);
            Some((assigned, template))
        });
        for added in ReserveBatch::cut(entries) {
            let attempts = added.tasks.iter().map(|task| (task.task, task.attempt_no)).collect();
            journal.record(MasterEvent::Reserved(foreman.clone(), attempts), out);
            send_update(
                journal,
                link,
                Reserve { is_enabled: true, added, ..Reserve::default() },
                out,
            );
        }
        for task in tasks {
            leases.reserves.set_placement_hint(journal.state(), &mut leases.sched, *task);
        }
    }
}

impl Leases {
    /// Withdraws the reserved descendants of a task, unless they are at the site of `child`, which
    /// runs the task.
    pub fn withdraw_reserved_successors(
        &mut self,
        state: &DurableState,
        task: TaskId,
        child: Option<ChildId>,
    ) {
        if state.successors.is_empty() || state.reserves.len() == 0 {
            return;
        }
        let mut to_visit = vec![(task, child.and_then(|child| self.children.peer_of(child)))];
        while let Some((task, foreman)) = to_visit.pop() {
            for successor in state.successors_of(task) {
                let holder = state.reserves.get(successor).map(|entry| &*entry.holder);
                if holder != foreman && self.reserves.withdraw(state, successor) {
                    // Without a new plan, an absence of the master would stop the whole chain.
                    self.reserves.request_plan();
                    to_visit.push((successor, None));
                }
            }
        }
    }

    /// Journals the removed entries, and sends the sites their withdrawals and new failure counts.
    fn send_withdrawals(&mut self, journal: &mut MasterJournal, out: &mut Vec<Effect>) {
        for task in self.reserves.entries_to_remove.clone() {
            self.withdraw_reserved_successors(journal.state(), task, self.tasks.holder_of(task));
        }
        let mut removed = Vec::from_iter(std::mem::take(&mut self.reserves.entries_to_remove));
        // Skip finished tasks, because recording an outcome already removes the entry.
        removed.retain(|task| journal.state().reserves.get(*task).is_some());
        for task in &removed {
            self.sched.set_reserve_hint(journal.state().key(*task), None);
        }
        for tasks in removed.chunks(BATCH_MAX) {
            journal.record(MasterEvent::Unreserved(tasks.to_vec()), out);
        }
        for site in self.reserves.sites.values_mut() {
            let withdrawn = std::mem::take(&mut site.pending_withdrawals);
            // A site that has reported a lost execution waits for a confirmation. Any update serves
            // as the confirmation, so send an empty update if there is nothing to withdraw.
            let needs_empty_frame =
                std::mem::take(&mut site.has_unconfirmed_loss) && withdrawn.is_empty();
            if let Some((_, link)) = site.connection.filter(|_| site.sent_enabled == Some(true)) {
                let counts = &journal.state().failure_counts.failed;
                if site.sent_failures != *counts {
                    site.sent_failures.clone_from(counts);
                    send_update(
                        journal,
                        link,
                        Reserve {
                            is_enabled: true,
                            failures: Some(failure_counts(journal)),
                            ..Reserve::default()
                        },
                        out,
                    );
                }
                for tasks in withdrawn.chunks(BATCH_MAX).chain(needs_empty_frame.then_some(&[][..]))
                {
                    send_update(
                        journal,
                        link,
                        Reserve {
                            is_enabled: true,
                            withdrawn: tasks.to_vec(),
                            ..Reserve::default()
                        },
                        out,
                    );
                }
            }
        }
    }
}

impl Reserves {
    /// Tells sites whether they may hold a reserve, on a new link and after each change.
    fn update_enabled_sites(
        &mut self,
        journal: &MasterJournal,
        drained_names: &[String],
        out: &mut Vec<Effect>,
    ) {
        let enabled_flags =
            Vec::from_iter(self.sites.iter().map(|(foreman, site)| {
                self.disabled_reason(foreman, site, drained_names).is_none()
            }));
        for ((foreman, site), is_enabled) in self.sites.iter_mut().zip(enabled_flags) {
            // A master that is about to stop sets `suspended_until` and asks each site to empty its
            // reserve. Remove the site's entries once the site has done so, or once the master is
            // no longer stopping.
            if site.is_withdrawing
                && site.connection.is_some()
                && (site.has_reported_empty || self.suspended_until.is_none())
            {
                site.is_withdrawing = false;
                self.entries_to_remove
                    .extend(journal.state().reserves.held_by(foreman).map(|(task, _)| task));
            }
            // Skip a foreman that has never asked for a reserve, because its release may not know
            // this frame.
            if let Some((_, link)) = site.connection
                && (site.requested.is_some() || site.sent_enabled.is_some())
                && site.sent_enabled.replace(is_enabled) != Some(is_enabled)
            {
                send_update(
                    journal,
                    link,
                    Reserve {
                        is_enabled,
                        failures: Some(failure_counts(journal)),
                        ..Reserve::default()
                    },
                    out,
                );
                // Resend the drain windows, because the site's stored copy may be outdated.
                out.push(send_after(journal.last(), link, all_drains(journal.state())));
                // A stopping master keeps the entries until the site confirms (see above). If the
                // reserve is disabled for another reason, its entries are removed at once.
                (site.is_withdrawing, site.has_reported_empty) =
                    (self.suspended_until.is_some(), false);
                if !is_enabled && !site.is_withdrawing {
                    self.entries_to_remove
                        .extend(journal.state().reserves.held_by(foreman).map(|(task, _)| task));
                }
                self.timer.request();
            }
        }
    }
}

impl ReserveSite {
    /// Returns whether tasks can be added to the site's reserve now.
    pub(super) fn takes_tasks(&self) -> bool {
        self.sent_enabled == Some(true) && self.reconciled().is_some()
    }
}

/// Returns the number of failed tasks that count against each failure limit.
fn failure_counts(journal: &MasterJournal) -> Vec<(FailureLimit, u64)> {
    let counts = journal.state().failure_counts.failed.iter().take(BATCH_MAX);
    counts.map(|(limit, failed)| (*limit, *failed)).collect()
}

/// Sends a reserve update, keeping it in order with the assignments.
fn send_update(journal: &MasterJournal, link: LinkId, change: Reserve, out: &mut Vec<Effect>) {
    let master = journal.state().master;
    let epoch = journal.state().epoch;
    out.push(send_after(
        journal.position().assign_after(),
        link,
        Reserve { master, epoch, ..change },
    ));
}
