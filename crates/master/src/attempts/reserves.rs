//! Gives each site a reserve (F8 in `docs/reference/guarantees.md`).
//!
//! The master journals a table with one entry for each reserved task (`durable::reserves`). This
//! module keeps the sites in step with that table. After a reconnect, a site sends an inventory of
//! what it holds, and the master reconciles the table with the inventory.
//!
//! Correctness does not depend on the table. A result from a reserve is treated like any other
//! result that arrives without a current lease, so a master that has forgotten an entry still
//! records exactly one outcome.
//!
//! `plan` decides which site should hold which task. `deal` records and
//! sends the changes. `started` turns an entry into an ordinary attempt once its site has run it.
//! `late_sites` waits for the sites that have not reported since the master was away.

mod deal;
mod late_sites;
mod plan;
mod started;

use std::collections::{BTreeMap, BTreeSet};

use late_sites::{Absence, LateSites};
use muster_proto::limits::{RESERVE_LIFETIME, RESERVED_TASKS_MAX};
use muster_proto::machine::Deadline;
use muster_proto::task::FailureLimit;
use muster_proto::wire::{Inventory, Offer, ReserveOffer, ReserveState, ReserveStatus};
use muster_proto::{AttemptNo, LinkId, Peer, Span, TaskId, Time};
use muster_sched::{ChildId, ReserveHint, Scheduler};
use plan::{PlanTimer, SiteSummary};

use crate::DurableState;

/// Whether a master gives reserves to the sites that ask for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReservePolicy {
    /// The master gives reserves.
    #[default]
    Give,
    /// The project's owner has switched reserves off.
    SwitchedOff,
    /// No reserves are given, because the master's state is not durable and it may never collect
    /// the results.
    NotDurable,
}

/// The in-memory state of the reserves.
#[derive(Debug, Default)]
pub(crate) struct Reserves {
    pub policy: ReservePolicy,
    /// Until this time the master gives no reserves, because it is being stopped.
    suspended_until: Option<Time>,
    /// The connected foremen, and the disconnected foremen that may hold a reserve.
    sites: BTreeMap<Peer, ReserveSite>,
    /// Entries to remove from the table on the next tick.
    entries_to_remove: BTreeSet<TaskId>,
    /// Decides when the reserves are recomputed.
    timer: PlanTimer,
    late: LateSites,
}

#[derive(Debug, Default)]
struct ReserveSite {
    connection: Option<(ChildId, LinkId)>,
    /// When the site last disconnected or connected. A connected site still counts as absent until
    /// its inventory is reconciled, which sets this to `None`.
    absent_since: Option<Time>,
    /// The master's absence, if the site has not reported since.
    missed: Option<Absence>,
    /// Whether the site has reconnected, and has not sent all its results yet.
    is_reporting: bool,
    /// Whether the site's previous link seemed to work until the site reconnected.
    had_dead_link: bool,
    /// The reserved tasks that were leased elsewhere while the site was disconnected.
    repeated_elsewhere: BTreeSet<TaskId>,
    /// The reserve size and limits that the site requests.
    requested: Option<ReserveOffer>,
    /// The most millicores that the site's workers have had lately.
    recent_cores_milli: u64,
    /// Since when the workers have had fewer, for example because their jobs are being replaced.
    shrunk_since: Option<Time>,
    /// The entries that the site's inventory has listed so far.
    inventory_entries: BTreeSet<(TaskId, AttemptNo)>,
    /// Whether the site was last told that it may hold a reserve. `None` until it is told on this
    /// link.
    sent_enabled: Option<bool>,
    /// Withdrawals to send on the next tick.
    pending_withdrawals: Vec<TaskId>,
    /// Whether the site has reported a lost attempt that the master has not confirmed yet.
    has_unconfirmed_loss: bool,
    /// The number of failures counted against each `--max-fails` limit, as last sent to the site
    /// over its current link.
    sent_failures: BTreeMap<FailureLimit, u64>,
    /// Whether the reserve is being withdrawn because the master is stopping. Its entries stay in
    /// the table until the site confirms the withdrawal, because the link may already be dead.
    is_withdrawing: bool,
    /// Whether the site has reported an empty reserve since it was last enabled or disabled.
    has_reported_empty: bool,
    /// Estimates from the last computation of this reserve, for status reports.
    last_plan: SiteSummary,
    /// The number of reserved tasks whose inputs the site had, according to its last status.
    ready_tasks: u64,
}

impl ReserveSite {
    /// Returns the site's connection, if its reserve is reconciled.
    fn reconciled(&self) -> Option<(ChildId, LinkId)> {
        self.connection.filter(|_| self.absent_since.is_none())
    }

    fn recent_cores_milli(&self, now: Time) -> u64 {
        let is_recent = self.shrunk_since.is_none_or(|since| now < since + REPLACEMENT_TIME);
        if is_recent { self.recent_cores_milli } else { 0 }
    }
}

impl Reserves {
    /// Restores the state at startup. Every foreman with a recorded reserve starts as disconnected.
    pub fn of(now: Time, state: &DurableState) -> Reserves {
        let holders = BTreeSet::from_iter(state.reserves.iter().map(|(_, entry)| &*entry.holder));
        let absent_site = || ReserveSite { absent_since: Some(now), ..ReserveSite::default() };
        let mut reserves = Reserves {
            sites: holders.into_iter().map(|holder| (holder.clone(), absent_site())).collect(),
            ..Reserves::default()
        };
        reserves.note_absence(now, Span::ZERO);
        reserves
    }

    /// Registers a foreman's new link.
    pub fn connect(&mut self, now: Time, foreman: &Peer, child: ChildId, link: LinkId) {
        let mut site = ReserveSite {
            connection: Some((child, link)),
            absent_since: Some(now),
            ..ReserveSite::default()
        };
        if self.sites.contains_key(foreman) {
            self.note_first_return(now);
        }
        if let Some(earlier) = self.sites.remove(foreman) {
            site.had_dead_link =
                earlier.absent_since.is_none_or(|since| now < since + Span::secs(1));
            (site.missed, site.repeated_elsewhere) = (earlier.missed, earlier.repeated_elsewhere);
            (site.is_reporting, self.late.is_stale) = (true, true);
        }
        self.sites.insert(foreman.clone(), site);
    }

    /// Marks a foreman as disconnected. Its reserved tasks move to the end of the master's queue,
    /// because the site may now be running them.
    pub fn disconnect(
        &mut self,
        now: Time,
        state: &DurableState,
        sched: &mut Scheduler,
        link: LinkId,
    ) {
        let Some((foreman, site)) = self.site_at(link) else {
            return;
        };
        site.forget_survived_absence(now);
        (site.connection, site.absent_since, site.is_reporting) = (None, Some(now), false);
        // Keep tracking a site that was allowed a reserve, even if the table lists no entries for
        // it. The last withdrawals may not have reached the site, so it may still hold tasks.
        let mut may_hold = site.sent_enabled == Some(true);
        let foreman = foreman.clone();
        for (task, _) in state.reserves.held_by(&foreman) {
            may_hold = true;
            sched.set_reserve_hint(state.key(task), Some(ReserveHint::Last));
        }
        if !may_hold {
            self.sites.remove(&foreman);
        }
        self.late.is_stale = true;
    }

    /// Gives up the reserve of a disconnected site that will not return.
    pub fn forget_site(&mut self, state: &DurableState, name: &str) {
        for (_, site) in self.sites.iter_mut().filter(|(foreman, _)| foreman.site == name) {
            self.late.is_stale |= site.missed.take().is_some();
        }
        self.forget_absent(state, |foreman, _| foreman.site == name);
    }

    /// Stores what reserve the foreman at `link` requests, and how many cores its site has.
    pub fn set_offer(&mut self, now: Time, link: LinkId, offer: &Offer) {
        if let Some((_, site)) = self.site_at(link) {
            site.requested = offer.reserve.as_deref().cloned();
            let cores = offer
                .shapes
                .iter()
                .map(|(shape, count)| u64::from(shape.cores_milli) * u64::from(*count));
            let cores_milli = cores.fold(0, u64::saturating_add);
            if cores_milli >= site.recent_cores_milli(now) {
                (site.recent_cores_milli, site.shrunk_since) = (cores_milli, None);
            } else {
                site.shrunk_since.get_or_insert(now);
            }
            self.request_plan();
        }
    }

    /// Keeps the entries that both the table and a site's inventory have, and withdraws the others.
    pub fn reconcile(
        &mut self,
        state: &DurableState,
        sched: &mut Scheduler,
        link: LinkId,
        inventory: &Inventory,
    ) {
        self.late.is_stale |= inventory.last && !self.late.until.is_empty();
        let Some((foreman, site)) =
            self.site_at(link).filter(|(_, site)| site.absent_since.is_some())
        else {
            return;
        };
        if inventory.last {
            (site.missed, site.is_reporting) = (None, false);
        }
        let our_entries =
            inventory.reserved.iter().filter(|attempt| attempt.key.master == state.master);
        // Bound the memory that a site's inventory can take.
        let capacity_left = (2 * RESERVED_TASKS_MAX).saturating_sub(site.inventory_entries.len());
        site.inventory_entries.extend(
            our_entries.take(capacity_left).map(|attempt| (attempt.key.task, attempt.attempt_no)),
        );
        // An inventory comes in several frames. Compare only when it is complete.
        if !(inventory.last && inventory.settled) {
            return;
        }
        let (kept, missing): (Vec<_>, Vec<_>) =
            state.reserves.held_by(foreman).partition(|entry| site.inventory_entries.remove(entry));
        // Keep the withdrawals that the site's results have just caused.
        let unknown = std::mem::take(&mut site.inventory_entries).into_iter();
        site.pending_withdrawals.extend(unknown.map(|(task, _)| task));
        site.absent_since = None;
        site.repeated_elsewhere.clear();
        self.entries_to_remove.extend(missing.into_iter().map(|(task, _)| task));
        for (task, _) in kept {
            self.set_placement_hint(state, sched, task);
        }
        self.request_plan();
    }

    /// Gives the scheduler a placement hint for `task`, if the task is in a reserve.
    pub fn set_placement_hint(&self, state: &DurableState, sched: &mut Scheduler, task: TaskId) {
        let Some(entry) = state.reserves.get(task) else {
            return;
        };
        // Moving the first task of a chain means sending its successors again.
        let has_inputs =
            state.open.get(&task).is_some_and(|open_task| open_task.body.files().next().is_some())
                || state.successors_of(task).next().is_some();
        let hint = match self.sites.get(&*entry.holder).and_then(ReserveSite::reconciled) {
            Some((child, _)) if has_inputs => ReserveHint::InputsAt(child),
            Some(_) => ReserveHint::Anywhere,
            None => ReserveHint::Last,
        };
        sched.set_reserve_hint(state.key(task), Some(hint));
    }

    /// Returns the site that has a task in its reserve, if the site is not connected and
    /// reconciled.
    pub fn absent_holder(&self, state: &DurableState, task: TaskId) -> Option<String> {
        let holder = &*state.reserves.get(task)?.holder;
        self.sites.get(holder)?.reconciled().is_none().then(|| holder.site.clone())
    }

    /// Takes a task out of its reserve. Returns whether it was in one.
    pub fn withdraw(&mut self, state: &DurableState, task: TaskId) -> bool {
        let Some(entry) = state.reserves.get(task).filter(|_| self.entries_to_remove.insert(task))
        else {
            return false;
        };
        if let Some(site) = self.sites.get_mut(&*entry.holder) {
            site.pending_withdrawals.push(task);
        }
        true
    }

    /// Schedules a message that tells a site that its report of a lost attempt has arrived. Until
    /// then, the site cannot know that the master will retry the task, and would rerun the task
    /// itself if the link failed.
    pub fn confirm_loss(&mut self, link: LinkId) {
        if let Some((_, site)) = self.site_at(link) {
            site.has_unconfirmed_loss = true;
        }
    }

    /// Withdraws all reserves, because the master is about to be stopped.
    pub fn suspend(&mut self, now: Time) {
        self.suspended_until = Some(now + SUSPENSION);
    }

    /// Asks for the reserves to be recomputed soon, because the tasks, the workers or a site's
    /// request have changed.
    pub fn request_plan(&mut self) {
        self.timer.request();
    }

    /// Notes what a foreman's status says about its reserve.
    pub fn note_status(&mut self, link: LinkId, reported: &[ReserveStatus]) {
        if let Some((_, site)) = self.site_at(link) {
            site.has_reported_empty = reported.is_empty();
            site.ready_tasks =
                reported.iter().map(|reserve| reserve.ready_tasks).max().unwrap_or(0);
        }
    }

    /// Returns each site's reserve status, including how long it could work without the master.
    pub fn statuses(&self, state: &DurableState, sched: &Scheduler) -> Vec<ReserveStatus> {
        let mut counts: BTreeMap<&Peer, u64> = BTreeMap::new();
        for (_, entry) in state.reserves.iter() {
            *counts.entry(&entry.holder).or_default() += 1;
        }
        let drained = sched.drained_names();
        let describe = |(foreman, site): (&Peer, &ReserveSite)| {
            let tasks = counts.get(foreman).copied().unwrap_or(0);
            let ready_tasks = site.ready_tasks.min(tasks);
            let reserve_state = match self.disabled_reason(foreman, site, &drained) {
                Some(obstacle) => obstacle,
                None if tasks > 0 && site.last_plan.awaits_jobs => ReserveState::NoWorkers,
                None if tasks > 0 => ReserveState::Held,
                None if sched.counts().ready == 0 => ReserveState::EmptyQueue,
                None if self.timer.is_plan_pending() => ReserveState::Planning,
                None => site.last_plan.obstacle.unwrap_or(ReserveState::NoTasks),
            };
            let span = site
                .last_plan
                .time_per_task
                .map(|per_task| Span(per_task.0.saturating_mul(ready_tasks)));
            ReserveStatus {
                site: foreman.site.clone(),
                state: reserve_state,
                tasks,
                ready_tasks,
                span,
            }
        };
        self.sites.iter().map(describe).collect()
    }

    pub fn deadline(&self) -> Option<Deadline> {
        let times = self.timer.due().into_iter().chain(self.suspended_until);
        let at = times.chain(self.late.until.values().copied()).min()?;
        Some(Deadline { at, why: "the reserves of sites are refilled, or a late site is given up" })
    }

    /// Returns the reason why a site cannot have a reserve at all, or `None` if it can.
    fn disabled_reason(
        &self,
        foreman: &Peer,
        site: &ReserveSite,
        drained: &[String],
    ) -> Option<ReserveState> {
        Some(match self.policy {
            _ if site.connection.is_none() => ReserveState::Disconnected,
            ReservePolicy::SwitchedOff => ReserveState::SwitchedOff,
            ReservePolicy::NotDurable => ReserveState::NotDurable,
            ReservePolicy::Give if site.requested.is_none() => ReserveState::NoRule,
            ReservePolicy::Give if self.suspended_until.is_some() => ReserveState::SwitchedOff,
            ReservePolicy::Give
                if drained.contains(&foreman.site) || drained.contains(&foreman.name) =>
            {
                ReserveState::Drained
            }
            ReservePolicy::Give => return None,
        })
    }

    /// Ends an expired suspension, and forgets the sites that have been away too long.
    fn expire(&mut self, now: Time, state: &DurableState) {
        self.suspended_until.take_if(|until| *until <= now);
        self.forget_absent(state, |_, since| now.since(since) >= RESERVE_LIFETIME);
    }

    fn forget_absent(&mut self, state: &DurableState, is_gone: impl Fn(&Peer, Time) -> bool) {
        self.sites.retain(|foreman, site| {
            let should_forget = site.connection.is_none()
                && site.absent_since.is_some_and(|since| is_gone(foreman, since));
            if should_forget {
                self.late.is_stale = true;
                self.entries_to_remove
                    .extend(state.reserves.held_by(foreman).map(|(task, _)| task));
            }
            !should_forget
        });
    }

    fn site_at(&mut self, link: LinkId) -> Option<(&Peer, &mut ReserveSite)> {
        self.sites
            .iter_mut()
            .find(|(_, site)| site.connection.is_some_and(|(_, site_link)| site_link == link))
    }
}

/// How long reserves stay withdrawn if the command that stops the master is interrupted.
const SUSPENSION: Span = Span::secs(10 * 60);
/// For this long after a site has lost workers, their slots still count as running. Its reserve
/// would otherwise move, with all its inputs, whenever batch jobs are replaced.
const REPLACEMENT_TIME: Span = Span::secs(30 * 60);
