//! Tells parents what the site does: a summary after each change, and the workers on request.

use std::collections::BTreeMap;

use muster_proto::limits::BATCH_MAX;
use muster_proto::phase::Phase;
use muster_proto::wire::{
    Activity, ActivitySummary, Answer, Inspect, InspectReply, Load, Question, SiteActivity,
};
use muster_proto::{LinkId, MasterId, Peer, Time};
use muster_sched::{ActivityTable, Debounce, send_now};

use crate::attempts::leases::{Lease, LeaseStage};
use crate::{Effect, Foreman};

/// What the children do, and what the parents have been told.
#[derive(Debug)]
pub(crate) struct SiteReports {
    site: String,
    pub table: ActivityTable,
    pub debounce: Debounce,
    sent: BTreeMap<LinkId, Vec<SiteActivity>>,
}

impl Foreman {
    /// Makes it report its activity. `own` is its identity.
    #[must_use]
    pub fn with_activity(mut self, own: Peer) -> Self {
        self.activity = Some(Box::new(SiteReports {
            site: own.site.clone(),
            table: ActivityTable::of_foreman(own),
            debounce: Debounce::default(),
            sent: BTreeMap::new(),
        }));
        self
    }

    /// Changes the table of what children do, if there is one.
    pub(crate) fn note_activity(&mut self, change: impl FnOnce(&mut ActivityTable)) {
        if let Some(activity) = &mut self.activity {
            change(&mut activity.table);
        }
    }

    /// Ends a turn: reports the activity if that is due.
    pub(crate) fn report_activity_if_due(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Some(activity) = &mut self.activity else {
            return;
        };
        if activity.debounce.take_due(now) {
            self.report_activity(out);
        } else {
            activity.debounce.note_change(now);
        }
    }

    /// Sends each parent the summary with the loads of its own masters (F6), unless it has that.
    pub(crate) fn report_activity(&mut self, out: &mut Vec<Effect>) {
        let (Some(sites), Some(activity)) = (self.site_activities(), &mut self.activity) else {
            return;
        };
        activity.sent.retain(|link, _| self.parents.contains(*link));
        for link in self.parents.links() {
            let (mut sites, mut room) = (sites.clone(), LOADS_MAX);
            for site in &mut sites {
                site.loads
                    .retain(|(master, _)| self.parents.brings(link, *master));
                site.loads.truncate(room);
                room -= site.loads.len();
            }
            if activity.sent.get(&link) != Some(&sites) {
                activity.sent.insert(link, sites.clone());
                out.push(send_now(link, Activity::Sites(sites)));
            }
        }
    }

    /// Returns the phases of all tasks here, and the sites without the names of masters.
    pub(crate) fn activity_summary(&self) -> Option<Box<ActivitySummary>> {
        let mut sites = self.site_activities()?;
        for site in &mut sites {
            site.loads = vec![(MasterId(0), site.load())];
        }
        let is_dependent = |lease: &&Lease| matches!(lease.stage, LeaseStage::Waiting { .. });
        let dependent = self.leases.values().filter(is_dependent).count() as u64;
        let phases = Load::of_sites(&sites).to_phases(self.leases.len() as u64, dependent);
        Some(Box::new(ActivitySummary { phases, sites }))
    }

    /// Answers a question about workers. Only masters answer the others.
    pub(crate) fn inspect(
        &mut self,
        now: Time,
        link: LinkId,
        inspect: Inspect,
        out: &mut Vec<Effect>,
    ) {
        let ask = inspect.ask;
        let (Question::Workers { master, after }, Some(activity)) =
            (inspect.question, &self.activity)
        else {
            let answer = Answer::Unavailable;
            return out.push(send_now(link, InspectReply { ask, answer }));
        };
        // A parent may see only the tasks that it has brought.
        let master = master.filter(|master| self.parents.brings(link, *master));
        let mut known = activity
            .table
            .workers(now, master, after.as_ref(), &self.sched);
        if after.is_none() {
            let own = self
                .leases
                .iter()
                .filter(|(key, _)| Some(key.master) == master);
            let phases = own.filter_map(|(key, lease)| Some((key.task, self.phase_here(lease)?)));
            known.page.tasks_at_sites = phases.collect();
            known
                .page
                .tasks_at_sites
                .sort_unstable_by_key(|(task, _)| *task);
        }
        let question = Question::Workers { master, after };
        self.queries.ask_workers(
            now,
            link,
            Inspect { ask, question },
            known,
            &self.children,
            out,
        );
    }

    /// Returns this site and those below. Costs O(children + leases).
    fn site_activities(&self) -> Option<Vec<SiteActivity>> {
        let activity = self.activity.as_ref()?;
        let mut sites = activity.table.sites(&self.children, &self.sched);
        if let Some(own) = sites.iter_mut().find(|site| site.site == activity.site) {
            for (key, _) in self.leases.iter().filter(|(_, lease)| is_staging(lease)) {
                let load = own.load_mut(key.master);
                load.staging = load.staging.saturating_add(1);
            }
        }
        Some(sites)
    }

    /// Returns the phase of a lease if no worker reports it and it is not queued.
    fn phase_here(&self, lease: &Lease) -> Option<Phase> {
        if let LeaseStage::Leased { child } = lease.stage {
            self.children
                .link_of(child)
                .is_none()
                .then_some(Phase::Unreachable)
        } else {
            is_staging(lease).then_some(Phase::Staging)
        }
    }
}

fn is_staging(lease: &Lease) -> bool {
    matches!(
        lease.stage,
        LeaseStage::Parked | LeaseStage::Staging { .. } | LeaseStage::Arriving
    )
}

/// Loads in one frame.
const LOADS_MAX: usize = 2 * BATCH_MAX;
