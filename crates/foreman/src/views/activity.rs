//! Reports the site's activity to parents: a summary after each change, and the list of workers on
//! request.
//!
//! A task's *phase* is what it is doing, such as staging or running. A summary has one *load* for
//! each site and master, for example "3 tasks staging, 40 running".

use std::collections::BTreeMap;

use muster_bookkeeping::{ActivityTable, ChildRegistry, Debounce, KnownWorkers, send_now};
use muster_proto::limits::BATCH_MAX;
use muster_proto::machine::Deadline;
use muster_proto::phase::Phase;
use muster_proto::wire::{Activity, ActivitySummary, Load, SiteActivity, WorkerKey};
use muster_proto::{LinkId, MasterId, Peer, Time};

use crate::Effect;
use crate::attempts::leases::{Lease, LeaseStage, SiteLeases};
use crate::links::site_links::SiteLinks;

/// The activity of the children, and the last summary sent to each parent.
#[derive(Debug)]
pub(crate) struct ActivityReporter {
    site: String,
    pub table: ActivityTable,
    debounce: Debounce,
    last_sent: BTreeMap<LinkId, Vec<SiteActivity>>,
}

impl ActivityReporter {
    /// Creates the reporting state for the foreman with this identity.
    pub fn new(identity: Peer) -> Self {
        Self {
            site: identity.site.clone(),
            table: ActivityTable::of_foreman(identity),
            debounce: Debounce::default(),
            last_sent: BTreeMap::new(),
        }
    }

    /// Returns the time of the next report.
    pub fn deadline(&self) -> Option<Deadline> {
        self.debounce.deadline()
    }

    /// Reports the activity if the debounce timer has expired, and otherwise starts the timer.
    pub fn report_if_due(
        &mut self,
        now: Time,
        leases: &SiteLeases,
        links: &SiteLinks,
        out: &mut Vec<Effect>,
    ) {
        if self.debounce.take_due(now) {
            self.report(leases, links, out);
        } else {
            self.debounce.note_change(now);
        }
    }

    /// Sends each parent its summary, if that has changed. A parent sees only its own masters'
    /// loads (guarantee F6).
    pub fn report(&mut self, leases: &SiteLeases, links: &SiteLinks, out: &mut Vec<Effect>) {
        let sites = self.site_activities(leases, links);
        self.last_sent.retain(|link, _| links.parents.contains(*link));
        for link in links.parents.links() {
            let mut sites = sites.clone();
            let mut loads_left = LOADS_MAX;
            for site in &mut sites {
                site.loads.retain(|(master, _)| links.parents.is_route_to(link, *master));
                site.loads.truncate(loads_left);
                loads_left -= site.loads.len();
            }
            if self.last_sent.get(&link) != Some(&sites) {
                self.last_sent.insert(link, sites.clone());
                out.push(send_now(link, Activity::Sites(sites)));
            }
        }
    }

    /// Returns the task count for each phase, and each site's load summed over all masters.
    pub fn summary(&self, leases: &SiteLeases, links: &SiteLinks) -> Box<ActivitySummary> {
        let mut sites = self.site_activities(leases, links);
        for site in &mut sites {
            // `MasterId(0)` is a placeholder, because the sum belongs to no single master.
            site.loads = vec![(MasterId(0), site.load())];
        }
        let is_dependent = |lease: &&Lease| matches!(lease.stage, LeaseStage::Waiting { .. });
        let dependent_count = leases.by_task.values().filter(is_dependent).count() as u64;
        let phases = Load::of_sites(&sites).to_phases(leases.by_task.len() as u64, dependent_count);
        Box::new(ActivitySummary { phases, sites })
    }

    /// Returns the activity of this site and its descendants. Costs O(children + leases).
    fn site_activities(&self, leases: &SiteLeases, links: &SiteLinks) -> Vec<SiteActivity> {
        let mut sites = self.table.sites(&links.children, &leases.sched);
        if let Some(this_site) = sites.iter_mut().find(|site| site.site == self.site) {
            for (key, _) in leases.by_task.iter().filter(|(_, lease)| is_staging(lease)) {
                let load = this_site.load_mut(key.master);
                load.staging = load.staging.saturating_add(1);
            }
        }
        sites
    }

    /// Returns a page of the worker list. The first page also lists the tasks of `master` whose
    /// phase only the foreman knows (see `phase_at_foreman`).
    pub fn known_workers(
        &self,
        now: Time,
        leases: &SiteLeases,
        links: &SiteLinks,
        master: Option<MasterId>,
        after: Option<&WorkerKey>,
    ) -> KnownWorkers {
        let mut workers = self.table.workers(now, master, after, &leases.sched);
        if after.is_none() {
            let master_leases = leases.by_task.iter().filter(|(key, _)| Some(key.master) == master);
            let phases = master_leases.filter_map(|(key, lease)| {
                Some((key.task, phase_at_foreman(&links.children, lease)?))
            });
            workers.page.tasks_at_sites = phases.collect();
            workers.page.tasks_at_sites.sort_unstable_by_key(|(task, _)| *task);
        }
        workers
    }
}

/// Returns a phase that only the foreman knows: `Unreachable` if the lease's child is disconnected,
/// or `Staging` while its files are transferred.
fn phase_at_foreman(children: &ChildRegistry, lease: &Lease) -> Option<Phase> {
    if let LeaseStage::Leased { child } = lease.stage {
        children.link_of(child).is_none().then_some(Phase::Unreachable)
    } else {
        is_staging(lease).then_some(Phase::Staging)
    }
}

fn is_staging(lease: &Lease) -> bool {
    matches!(lease.stage, LeaseStage::Parked | LeaseStage::Staging { .. } | LeaseStage::Arriving)
}

/// The maximum number of loads in one frame.
const LOADS_MAX: usize = 2 * BATCH_MAX;
