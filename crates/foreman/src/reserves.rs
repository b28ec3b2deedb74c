//! Reserves: waiting tasks that a master hands to the site in advance, so that the site has work to
//! start while the master is unreachable (guarantee F8).
//!
//! When the link to the master is lost, an entry is queued (`Ready`) and then placed on a worker
//! (`Leased`). Its result is spooled until the master returns.
//!
//! ```text
//!          added             link lost              placed            result
//! master ─────────> entry ──────────────> Ready ───────────> Leased ─────────> spooled
//!                    ^ ^    link returns    │                  │
//!                    │ └────────────────────┘                  │
//!                    └───────── worker lost, or interrupted ───┘
//! ```
//!
//! This module keeps the entries, which are journalled in `durable::reserves`. `inputs` downloads
//! their files in the background. `activation` turns the entries into ordinary leases when the link
//! is lost, so the rest of the foreman need not know about reserves. `restarts` handles lost and
//! interrupted executions, `successors` passes results along chains of entries, and `hand_over`
//! tells a returning master what has happened.

mod activation;
mod failure_limits;
mod hand_over;
mod inputs;
mod restarts;
mod successors;

use std::collections::{BTreeMap, BTreeSet};

use muster_bookkeeping::Cache;
use muster_proto::limits::{BATCH_MAX, RESERVE_LIFETIME, RESERVED_TASKS_MAX};
use muster_proto::machine::{Deadline, Output};
use muster_proto::wire::{
    CloseCode, Drains, Reserve, ReserveBatch, ReserveOffer, ReserveState, ReserveStatus,
};
use muster_proto::{LinkId, MasterId, Span, TaskId, TaskKey, Time};

use crate::durable::reserves::{ReserveEvent, StoredReserves};
use crate::{Effect, Foreman, SiteState, SpoolEvent};
use inputs::ReserveInputs;
pub(crate) use restarts::is_kept_at_site;

/// The in-memory state of the reserves. `StoredReserves` holds the journalled state for the same
/// masters.
#[derive(Debug, Default)]
pub(crate) struct SiteReserves {
    by_master: BTreeMap<MasterId, LiveReserve>,
    /// Whether the site had no space for more results at the last tick.
    lacks_space: bool,
    /// Whether the site's rules forbid reserves. At startup, this is false until the rules have
    /// been read.
    are_forbidden: bool,
    next_check: Option<Time>,
}

#[derive(Debug, Default)]
struct LiveReserve {
    inputs: ReserveInputs,
    /// Whether the master was connected at the last tick.
    was_connected: bool,
    /// Whether the entries have been, or are being, turned into leases.
    is_active: bool,
    /// The entries that still have to become leases, in reverse order.
    pending: Vec<TaskId>,
}

impl SiteReserves {
    /// Restores the recorded reserves at startup, and pins the files that they need.
    pub fn restore(stored: &StoredReserves, cache: &mut Cache) -> SiteReserves {
        stored.saved_files().for_each(|file| cache.insert_pinned(file));
        let mut reserves = SiteReserves::default();
        for (master, reserve) in &stored.by_master {
            let inputs = &mut reserves.by_master.entry(*master).or_default().inputs;
            reserve
                .entries
                .values()
                .for_each(|entry| inputs.add(cache, &entry.assigned, &entry.template));
        }
        reserves
    }

    pub fn is_empty(&self) -> bool {
        self.by_master.is_empty()
    }

    pub fn deadline(&self) -> Option<Deadline> {
        self.next_check
            .map(|at| Deadline { at, why: "a reserve may start, expire or fetch inputs" })
    }

    /// Schedules a check no later than `at`, unless that time has passed.
    fn schedule_check(&mut self, now: Time, at: Time) {
        if at > now {
            self.next_check = Some(self.next_check.map_or(at, |earlier| earlier.min(at)));
        }
    }
}

impl Foreman {
    /// Returns the size and limits of the reserve that the site requests from its masters.
    pub(crate) fn reserve_offer(&self) -> Option<ReserveOffer> {
        let rules = &self.policy.rules;
        let bytes = self.cache.reserve_bytes_max();
        // Round the byte limit down to four significant bits, so that for example anything from 960
        // to 1,023 MiB becomes 960 MiB. The limit tracks the free disk space, so every stored file
        // would otherwise trigger a new offer to the masters.
        let unit = 1 << bytes.max(1).ilog2().saturating_sub(3);
        self.allows_reserves().then(|| ReserveOffer {
            span: rules.reserve.min(RESERVE_LIFETIME),
            input_bytes_max: bytes / unit * unit,
            cores_milli_max: rules.cores_milli_max,
            people: rules.people.clone(),
            pools: self.pools.limits(),
        })
    }

    /// Applies a master's update to its reserve.
    pub(crate) fn change_reserve(
        &mut self,
        now: Time,
        link: LinkId,
        frame: Reserve,
        out: &mut Vec<Effect>,
    ) {
        let Reserve { master, epoch, is_enabled, withdrawn, mut added, failures } = frame;
        if !self.accept_master(link, master, epoch, out) {
            return;
        }
        // The frame also confirms that the master has received the reports of lost attempts.
        self.confirm_losses(master);
        if !is_enabled || !self.allows_reserves() {
            return self.drop_reserve(master, out);
        }
        let spool = self.journal.spool();
        added.tasks.retain(|task| {
            added.templates.get(&task.template).is_some_and(|template| {
                template.suits_reserve() && self.policy.serves(spool, master, template)
            })
        });
        match spool.reserves.by_master.get(&master) {
            None => self.record_contact(now, master, out),
            // Close the link if the reserve is impossibly large. A correct master never exceeds
            // `RESERVED_TASKS_MAX`, because it sends withdrawals before additions. The limit here
            // is twice that, because the site adds its own entries for the tasks that it restarts.
            Some(reserve) if reserve.entries.len() > 2 * RESERVED_TASKS_MAX => {
                return out.push(Output::Close { link, code: CloseCode::Protocol });
            }
            Some(_) => {}
        }
        self.reserves.by_master.entry(master).or_default();
        if let Some(counts) = failures {
            self.set_failures(master, counts, out);
        }
        self.remove_entries(master, withdrawn, out);
        let tasks = Vec::from_iter(added.tasks.iter().map(|task| task.task));
        self.add_entries(master, added, out);
        self.advance_entries(master, &tasks, out);
    }

    /// Journals a master's drain windows. The reserve must respect the windows even after a
    /// restart.
    pub(crate) fn record_drains(&mut self, link: LinkId, drains: &Drains, out: &mut Vec<Effect>) {
        let reserve = self.stored_reserves().by_master.get(&drains.master);
        if self.links.parents.is_route_to(link, drains.master)
            && reserve.is_some_and(|reserve| reserve.drains != drains.windows)
        {
            self.record_reserve(drains.master, ReserveEvent::Drained(drains.windows.clone()), out);
        }
    }

    /// Applies changed site rules. The next tick drops the reserves, or reactivates the entries
    /// that the rules allow.
    pub(crate) fn apply_reserve_rule(&mut self) {
        self.reserves.are_forbidden = !self.allows_reserves();
        self.masters_with_reserve().into_iter().for_each(|master| self.deactivate(master));
    }

    /// Drops a master's whole reserve. Tasks that have started continue.
    pub(crate) fn drop_reserve(&mut self, master: MasterId, out: &mut Vec<Effect>) {
        self.deactivate(master);
        if let Some(reserve) = self.reserves.by_master.remove(&master) {
            reserve.inputs.unpin_all(&mut self.cache);
            self.record_reserve(master, ReserveEvent::Dropped, out);
        }
    }

    /// Returns the status of each non-empty reserve whose master satisfies `is_visible`.
    pub(crate) fn reserve_statuses(
        &self,
        is_visible: impl Fn(MasterId) -> bool,
    ) -> Vec<ReserveStatus> {
        let visible = self.reserves.by_master.iter().filter(|(master, _)| is_visible(**master));
        let describe = |(master, reserve): (&MasterId, &LiveReserve)| {
            let entries = || self.stored_reserves().entries(*master).map(|(_, entry)| entry);
            let state =
                if reserve.was_connected { ReserveState::Held } else { ReserveState::Disconnected };
            ReserveStatus {
                site: self.links.site.clone().unwrap_or_else(|| self.config.name.clone()),
                state,
                tasks: entries().count() as u64,
                ready_tasks: inputs::entries_with_inputs(&self.cache, entries()).count() as u64,
                span: None,
            }
        };
        visible.map(describe).filter(|status| status.tasks > 0).collect()
    }

    fn allows_reserves(&self) -> bool {
        let rules = &self.policy.rules;
        // Keep reserves while closed, because a site that closes during the day needs them at
        // night.
        rules.reserve > Span::ZERO && matches!(rules.state, SiteState::Open | SiteState::Closed)
    }

    fn add_entries(&mut self, master: MasterId, mut batch: ReserveBatch, out: &mut Vec<Effect>) {
        let Some(reserve) =
            self.reserves.by_master.get_mut(&master).filter(|_| !batch.tasks.is_empty())
        else {
            return;
        };
        let mut seen = BTreeSet::new();
        batch.tasks.retain(|task| seen.insert(task.task));
        for task in &batch.tasks {
            if let Some(template) = batch.templates.get(&task.template) {
                reserve.inputs.add(&mut self.cache, task, template);
            }
            if let Some(replaced) =
                self.journal.spool().reserves.entry(TaskKey { master, task: task.task })
            {
                reserve.inputs.remove(&mut self.cache, replaced);
            }
        }
        self.record_reserve(master, ReserveEvent::Added(batch), out);
    }

    /// Removes the entries of these tasks. Tasks without an entry are ignored.
    fn remove_entries(&mut self, master: MasterId, tasks: Vec<TaskId>, out: &mut Vec<Effect>) {
        let Some(reserve) = self.reserves.by_master.get_mut(&master) else {
            return;
        };
        let mut removed = Vec::new();
        for task in BTreeSet::from_iter(tasks) {
            if let Some(entry) = self.journal.spool().reserves.entry(TaskKey { master, task }) {
                reserve.inputs.remove(&mut self.cache, entry);
                removed.push(task);
            }
        }
        for tasks in removed.chunks(BATCH_MAX) {
            self.record_reserve(master, ReserveEvent::Removed(tasks.to_vec()), out);
        }
    }

    fn record_contact(&mut self, now: Time, master: MasterId, out: &mut Vec<Effect>) {
        self.record_reserve(master, ReserveEvent::Contact(self.config.wall.ms_at(now)), out);
    }

    fn record_reserve(&mut self, master: MasterId, event: ReserveEvent, out: &mut Vec<Effect>) {
        self.journal.record(SpoolEvent::Reserve(master, event), out);
    }

    fn stored_reserves(&self) -> &StoredReserves {
        &self.journal.spool().reserves
    }

    fn masters_with_reserve(&self) -> Vec<MasterId> {
        self.reserves.by_master.keys().copied().collect()
    }
}
