//! Activates and deactivates reserves, which keep a site busy while a master is disconnected.
//!
//! When the link is lost, the foreman activates the reserve: it turns the entries into leases, as
//! if the master had assigned them. When the master reconnects, the foreman deactivates the
//! reserve, which ends the leases that are still waiting.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::limits::{PLACEMENTS_PER_CALL_MAX, RESERVE_LIFETIME, SITE_RESTARTS_MAX};
use muster_proto::{AttemptId, MasterId, Span, TaskId, TaskKey, Time};

use super::inputs::entries_with_inputs;
use crate::attempts::leases::{AssignedTask, Lease, LeaseStage};
use crate::files::staging;
use crate::{Effect, Foreman};

impl Foreman {
    /// Activates, deactivates or drops each reserve, depending on whether its master is connected.
    pub(crate) fn update_reserves(&mut self, now: Time, out: &mut Vec<Effect>) {
        self.reserves.next_check = None;
        for master in self.masters_with_reserve() {
            let is_connected = self.links.parents.link_to(master).is_some();
            if self.reserves.are_forbidden || self.check_expiry(now, master, out) {
                self.drop_reserve(master, out);
            } else if !is_connected && self.may_run_reserve(now, master) {
                self.activate(master, out);
            } else {
                self.deactivate(master);
            }
        }
    }

    /// Returns whether a master's reserve is no longer valid. That is the case if the project was
    /// recreated, or if the master has been disconnected for `RESERVE_LIFETIME`.
    ///
    /// Also journals the time of the last contact with the master, and schedules the next check.
    fn check_expiry(&mut self, now: Time, master: MasterId, out: &mut Vec<Effect>) -> bool {
        let is_connected = self.links.parents.link_to(master).is_some();
        let live = self.reserves.by_master.entry(master).or_default();
        let has_just_disconnected =
            std::mem::replace(&mut live.was_connected, is_connected) && !is_connected;
        let spool = self.journal.spool();
        let wall = self.config.wall;
        let Some(stored) = spool.reserves.by_master.get(&master) else {
            return true;
        };
        let is_replaced = spool.projects.get(&master).is_some_and(|project| project.is_replaced);
        let has_entries = !stored.entries.is_empty();
        let mut since_contact =
            Span::millis(wall.ms_at(now).saturating_sub(stored.last_contact_ms));
        // Journal the contact when the link is lost, and periodically while the link is up.
        if has_just_disconnected || is_connected && has_entries && since_contact >= CONTACT_INTERVAL
        {
            self.record_contact(now, master, out);
            since_contact = Span::ZERO;
        }
        if has_entries {
            self.reserves.schedule_check(
                now,
                now + (if is_connected { CONTACT_INTERVAL } else { RESERVE_LIFETIME }
                    - since_contact),
            );
        }
        is_replaced || !is_connected && since_contact >= RESERVE_LIFETIME
    }

    fn may_run_reserve(&mut self, now: Time, master: MasterId) -> bool {
        // After a restart, wait until `startup_ends_at`, because the master may be about to
        // reconnect and workers may still be running these tasks.
        self.reserves.schedule_check(now, self.startup_ends_at);
        let now_ms = self.config.wall.ms_at(now);
        let mut drains = self
            .stored_reserves()
            .by_master
            .get(&master)
            .into_iter()
            .flat_map(|reserve| &reserve.drains);
        let is_drained = drains.any(|drain| {
            Some(&drain.name) == self.links.site.as_ref()
                && (drain.begins_ms..drain.ends_ms).contains(&now_ms)
        });
        now >= self.startup_ends_at
            && self.policy.is_open()
            && self.allows_reserves()
            && !is_drained
            && !self.reserves.lacks_space
    }

    /// Turns a bounded number of entries into leases.
    fn activate(&mut self, master: MasterId, out: &mut Vec<Effect>) {
        let stored = &self.journal.spool().reserves.by_master[&master];
        let reserve = self.reserves.by_master.entry(master).or_default();
        if !std::mem::replace(&mut reserve.is_active, true) {
            // Assignments carry the master's epoch, and workers ignore assignments with an old
            // epoch. Take the epoch from the journal, because a restarted foreman has no other
            // source for it.
            if let Some((epoch, _)) = self.journal.spool().processes.get(&master) {
                let master_state = self.links.masters.entry(master).or_default();
                master_state.epoch = master_state.epoch.max(*epoch);
            }
            self.leases.sched.set_drains(master, &stored.drains, self.config.wall);
            // Fair sharing normally counts what each submitter uses at other sites. Clear those
            // numbers, because they cannot be updated without the master.
            self.leases.sched.set_usage_elsewhere(master, Vec::new());
            // Within each priority, order the tasks round-robin by submitter: everyone's first
            // task, then everyone's second, and so on. The order matters because the first leases
            // may get slots immediately.
            let mut tasks_by_submitter = BTreeMap::new();
            let sort_keys = stored.entries.iter().map(|(task, entry)| {
                let priority = Reverse(entry.template.policy.priority);
                let round: &mut u64 =
                    tasks_by_submitter.entry((priority, &entry.template.submitter)).or_default();
                *round += 1;
                (priority, *round, *task)
            });
            reserve.pending =
                BTreeSet::from_iter(sort_keys).into_iter().rev().map(|(.., task)| task).collect();
            // A crash may have come between the record of a result and those of its successors.
            let tasks = reserve.pending.clone();
            self.advance_entries(master, &tasks, out);
        }
        let reserve = self.reserves.by_master.entry(master).or_default();
        // `pending` is in reverse order, so the next tasks are at its end.
        let batch = reserve
            .pending
            .split_off(reserve.pending.len().saturating_sub(PLACEMENTS_PER_CALL_MAX));
        self.leases.needs_tick |= !reserve.pending.is_empty();
        for task in batch.into_iter().rev() {
            self.lease_entry(master, task, out);
        }
    }

    /// Turns an entry into a lease, if the site may start the task and has all its inputs.
    fn lease_entry(&mut self, master: MasterId, task: TaskId, out: &mut Vec<Effect>) {
        let key = TaskKey { master, task };
        let spool = self.journal.spool();
        let Some(entry) = entries_with_inputs(&self.cache, spool.reserves.entry(key)).next() else {
            return;
        };
        let attempt = AttemptId { key, attempt_no: entry.assigned.attempt_no };
        let loss_count = spool.reserves.losses.get(&attempt).map_or(0, Vec::len);
        if loss_count > SITE_RESTARTS_MAX
            || !entry.assigned.body.dependencies.is_empty()
            || self.is_under_way(attempt)
            || !self.policy.may_start(spool, master, &entry.template)
            || self.exceeds_failure_limit(master, &entry.template)
        {
            return;
        }
        let assigned_task = AssignedTask {
            template_id: entry.assigned.template,
            template: Arc::clone(&entry.template),
            body: entry.assigned.body.clone(),
            is_scarce: false,
        };
        if assigned_task.body.lease_ahead().is_some() {
            // The task may start only once its predecessors' results are durable.
            self.journal.hold_assignments();
        }
        self.leases.by_task.insert(key, Lease::new(attempt.attempt_no, assigned_task));
        staging::stage(&mut self.leases, &mut self.cache, &self.links.parents, key, out);
    }

    /// Returns whether the site has a lease for the attempt's task, or a result for the attempt.
    pub(super) fn is_under_way(&self, attempt: AttemptId) -> bool {
        self.leases.by_task.contains_key(&attempt.key) || self.has_result(attempt)
    }

    /// Returns whether a result for the attempt is being downloaded or is already stored.
    pub(crate) fn has_result(&self, attempt: AttemptId) -> bool {
        self.leases.arrivals.contains(attempt)
            || self.journal.spool().results.contains_key(&attempt)
    }

    /// Ends the leases of entries that are not assigned to a child yet.
    ///
    /// There is one exception when the master has reconnected: an attempt that was lost or
    /// interrupted at this site keeps its lease, which the master then takes over.
    pub(super) fn deactivate(&mut self, master: MasterId) {
        let Some(reserve) =
            self.reserves.by_master.get_mut(&master).filter(|reserve| reserve.is_active)
        else {
            return;
        };
        (reserve.is_active, reserve.pending) = (false, Vec::new());
        let Self { leases, cache, links, .. } = self;
        let stored = &self.journal.spool().reserves;
        let is_connected = links.parents.link_to(master).is_some();
        for (attempt, _) in stored.entries(master) {
            let is_waiting = leases.by_task.get(&attempt.key).is_some_and(|lease| {
                lease.attempt_no == attempt.attempt_no
                    && lease.holder().is_none()
                    && lease.dependencies().is_empty()
                    && lease.stage != LeaseStage::Arriving
            });
            if is_waiting && !(is_connected && stored.has_run(attempt)) {
                leases.cancel(cache, links, attempt.key);
            }
        }
        // The scheduler keeps a class for each kind of task. The master says when a kind is no
        // longer used, but only for tasks that it assigned itself, so release the reserve's classes
        // here.
        leases.release_classes(master);
        // Check later whether any remaining lease is stranded, with no child that can run it.
        leases.may_have_stranded = true;
    }
}

/// How often the time of last contact with a connected master is journaled. After a foreman crash,
/// a reserve may expire early by at most this interval.
const CONTACT_INTERVAL: Span = Span::secs(10 * 60);
