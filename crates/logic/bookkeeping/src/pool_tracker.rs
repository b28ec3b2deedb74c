//! Tracks the pools below a master or foreman, and tells them which tasks need workers (the
//! demand).
//!
//! A pool starts workers as batch jobs or over ssh. It asks for the demand, and reports how many
//! more workers it can start, or why it starts none. Pools are tracked by link: this process's own
//! pools connect as users, and the pools of other sites are reached through child foremen.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::limits::{DRAINS_MAX, POOLS_MAX, SHAPES_MAX};
use muster_proto::reason::NoteKind;
use muster_proto::wire::PendingJobs;
use muster_proto::wire::{Demand, Offer, PoolLimit, PoolNote, PoolSummary, Pools, WaitingTasks};
use muster_proto::{LinkId, Peer, Role};

use crate::worker_samples::WorkerSamples;
use crate::{ChildRegistry, PoolCapacities, PoolTable};
use muster_sched::Scheduler;

/// The capacity, jobs and workers that pools have reported.
#[derive(Debug, Default)]
pub struct PoolTracker {
    /// The foremen that were last told that no task is waiting. They must be notified of new tasks,
    /// because their pools poll only rarely.
    idle_foremen: std::collections::BTreeSet<LinkId>,
    capacities: PoolCapacities,
    /// The resources that recently started workers offer, to be passed on to their pools.
    samples: WorkerSamples,
    /// The size that the pools behind each link may reach.
    size_limits: BTreeMap<LinkId, Vec<PoolLimit>>,
    /// The links to this process's own pools, which act for the site's operator. Only these pools
    /// may retire workers, that is, close them to new tasks before cancelling their batch job.
    operator_links: BTreeSet<LinkId>,
    /// Why the pools start no workers. A note about tasks that one pool cannot run is left out if
    /// another pool could run them.
    notes: Vec<PoolNote>,
    /// The pending jobs of this process's own pools.
    pending_jobs: BTreeMap<LinkId, Vec<PendingJobs>>,
    has_changed: bool,
    /// The job and worker counts of each pool, or `None` if nothing reads them, as in simulations.
    table: Option<Box<PoolTable>>,
}

impl PoolTracker {
    /// Begins to count jobs and workers by pool.
    pub fn enable_table(&mut self) {
        self.table = Some(Box::default());
    }

    /// Records how many workers the pools behind a link can still start.
    pub fn set_spare_capacity(&mut self, link: LinkId, workers: u32) {
        self.capacities.set_spare_capacity(link, workers);
        self.update_notes();
    }

    /// Returns whether the pools behind a link can start more workers and report no obstacle.
    pub fn is_ready(&self, link: LinkId) -> bool {
        self.capacities.is_ready(link)
    }

    /// Returns whether the pools behind any link are ready. Workers whose jobs are pending count as
    /// workers that a pool can start.
    pub fn is_starting_workers(&self) -> bool {
        self.capacities.links().any(|link| self.is_ready(link))
    }

    /// Returns whether any pool is connected.
    pub fn has_pools(&self) -> bool {
        self.capacities.links().next().is_some()
    }

    /// Returns how many workers all pools can still start.
    pub fn total_spare_capacity(&self) -> u32 {
        self.capacities.total()
    }

    /// Returns whether the pools at a link have asked for the demand.
    pub fn has_requested_demand(&self, link: LinkId) -> bool {
        self.capacities.contains(link)
    }

    /// Removes and returns the foremen to notify now that tasks are waiting again.
    pub fn take_idle_foremen(&mut self) -> Vec<LinkId> {
        std::mem::take(&mut self.idle_foremen).into_iter().collect()
    }

    /// Returns the waiting tasks for which the pools behind a link may start workers.
    ///
    /// Every site is told about all tasks, so that a long batch queue at one site does not hold up
    /// the work (guarantee S4).
    ///
    /// If `link` does not lead to a child, the request comes from this master's or foreman's own
    /// pools. These pools get the tasks in scheduling order, and also descriptions of the workers
    /// that they recently started.
    pub fn demand(
        &mut self,
        link: LinkId,
        waiting: &[WaitingTasks],
        children: &ChildRegistry,
        sched: &Scheduler,
    ) -> Demand {
        let is_local_pool = children.child_at(link).is_none();
        if !is_local_pool && waiting.is_empty() {
            self.idle_foremen.insert(link);
        }
        let foreman = children.child_at(link).and_then(|child| children.peer_of(child));
        let is_wanted = |tasks: &&WaitingTasks| {
            tasks.count > 0
                && self.capacities.has_spare_capacity(link)
                && foreman.is_none_or(|peer| !tasks.excluded.contains(&peer.site))
        };
        let mut tasks = Vec::from_iter(waiting.iter().filter(is_wanted).take(SHAPES_MAX).cloned());
        if is_local_pool {
            tasks = sched.sort_demand(tasks);
        }
        let mut drained = sched.drained_names();
        // Pools start no jobs on drained hosts (hosts taken out of service). A host on which none
        // of the waiting tasks may run is just as useless, so list it as drained too.
        let excluded_by_first = tasks.first().into_iter().flat_map(|first| &first.excluded);
        let excluded_by_all = excluded_by_first
            .filter(|name| tasks.iter().all(|entry| entry.excluded.contains(name)));
        let free_entries = DRAINS_MAX.saturating_sub(drained.len());
        drained.extend(excluded_by_all.take(free_entries).cloned());
        Demand {
            tasks,
            drained,
            samples: if is_local_pool { self.samples.collect(sched) } else { Vec::new() },
        }
    }

    /// Remembers the resources that a worker offers, to pass them on to the pool that started it.
    pub fn add_sample(
        &mut self,
        link: LinkId,
        offer: &Offer,
        children: &ChildRegistry,
        sched: &Scheduler,
    ) {
        self.samples.add(link, offer, children, sched);
    }

    /// Updates the per-pool worker counts from a child's offer.
    pub fn set_offer(&mut self, link: LinkId, offer: &Offer, children: &ChildRegistry) {
        if let Some(table) = &mut self.table {
            table.set_offer(link, offer, children);
        }
    }

    /// Registers a user link, and decides whether the peer may retire workers.
    ///
    /// A master's or foreman's own pools connect as users. They authenticate as the owner or as a
    /// host at `site`, so only those two kinds of peer get the permission.
    pub fn connect_user(&mut self, link: LinkId, peer: &Peer, site: Option<&str>) {
        if peer.role == Role::User || Some(peer.site.as_str()) == site {
            self.add_operator(link);
        }
    }

    /// Records that the pools at a link belong to the site's operator, who may retire workers.
    pub fn add_operator(&mut self, link: LinkId) {
        self.operator_links.insert(link);
    }

    /// Records what a peer reports about its pools.
    pub fn set_reported(
        &mut self,
        link: LinkId,
        mut frame: Pools,
        children: &ChildRegistry,
        sched: &mut Scheduler,
    ) {
        if self.operator_links.contains(&link) {
            sched.set_retiring_jobs(&frame.retiring);
            self.pending_jobs.insert(link, std::mem::take(&mut frame.pending));
        }
        self.capacities.set_notes(link, std::mem::take(&mut frame.notes));
        let old_limits = self.size_limits.insert(link, frame.limits.clone());
        self.has_changed |= old_limits.unwrap_or_default() != frame.limits;
        self.update_notes();
        if let Some(table) = &mut self.table {
            table.set_reported(link, frame, children);
        }
    }

    /// Forgets a link. Returns whether that may have changed the total capacity of the pools.
    pub fn disconnect(&mut self, link: LinkId) -> bool {
        self.idle_foremen.remove(&link);
        self.operator_links.remove(&link);
        self.pending_jobs.remove(&link);
        self.has_changed |= self.size_limits.remove(&link).is_some_and(|limits| !limits.is_empty());
        if let Some(table) = &mut self.table {
            table.disconnect(link);
        }
        let had_pools = self.capacities.disconnect(link);
        if had_pools || !self.notes.is_empty() {
            self.update_notes();
        }
        had_pools
    }

    /// Returns the size that each running pool may reach.
    pub fn limits(&self) -> Vec<PoolLimit> {
        self.size_limits.values().flatten().copied().take(POOLS_MAX).collect()
    }

    /// Whether the pools behind a link have said that they cannot run these tasks.
    pub fn refuses(&self, link: LinkId, tasks: &WaitingTasks) -> bool {
        self.capacities.refuses(link, tasks)
    }

    /// Returns the pools' reasons for not starting workers.
    pub fn notes(&self) -> &[PoolNote] {
        &self.notes
    }

    /// Returns a note for each of this process's own pools whose jobs have been pending for a while.
    pub fn pending_notes(&self) -> impl Iterator<Item = NoteKind> {
        self.pending_jobs.values().flatten().cloned().map(NoteKind::JobsPending)
    }

    /// Whether the pools at a link belong to the site's operator.
    pub fn is_operator(&self, link: LinkId) -> bool {
        self.operator_links.contains(&link)
    }

    fn update_notes(&mut self) {
        let notes = self.capacities.notes();
        self.has_changed |= notes != self.notes;
        self.notes = notes;
    }

    /// Returns the state of each pool.
    pub fn summaries(&self) -> Vec<PoolSummary> {
        self.table.iter().flat_map(|table| table.summaries()).collect()
    }

    /// Returns whether jobs and workers are counted by pool.
    pub fn has_table(&self) -> bool {
        self.table.is_some()
    }

    /// Returns whether the summaries or notes have changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        self.table.as_mut().is_some_and(|table| table.take_changed())
            | std::mem::take(&mut self.has_changed)
    }
}
