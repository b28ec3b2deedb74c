//! Sends backlog reports, which tell each parent which of its tasks are queued at this site and how
//! much capacity is free. Parents use them to move tasks between sites, so that no task waits while
//! a suitable slot is idle elsewhere (guarantee S1).
//!
//! Free capacity is reported as shapes.

use std::collections::BTreeMap;

use muster_bookkeeping::send_now;
use muster_proto::limits::RECALLED_MAX;
use muster_proto::machine::Deadline;
use muster_proto::wire::{Backlog, Startable};
use muster_proto::{LinkId, MasterId, Span, TaskKey, TemplateId, Time};
use muster_sched::{ChildId, FreeShapes};

use crate::Effect;
use crate::attempts::leases::{LeaseStage, SiteLeases};
use crate::links::parent_links::ParentLinks;

/// The last backlog report sent to each parent, and the time of the next report.
#[derive(Debug, Default)]
pub(crate) struct BacklogReports {
    last_sent: BTreeMap<(MasterId, LinkId), Backlog>,
    next_report_at: Option<Time>,
}

impl BacklogReports {
    /// Returns the time of the next report.
    pub fn deadline(&self) -> Option<Deadline> {
        self.next_report_at.map(|at| Deadline { at, why: "the backlog may have changed" })
    }

    /// Sends the reports if they are due. Otherwise starts their timer if the backlog may have
    /// changed.
    pub fn report_if_due(
        &mut self,
        now: Time,
        leases: &mut SiteLeases,
        parents: &ParentLinks,
        out: &mut Vec<Effect>,
    ) {
        if self.next_report_at.take_if(|due| *due <= now).is_some() {
            self.report(leases, parents, out);
        } else if self.next_report_at.is_none() && self.may_have_changed(leases, parents) {
            self.next_report_at = Some(now + REPORT_DELAY);
        }
    }

    /// Forces a new report to a parent that has just assigned tasks.
    ///
    /// For example, the site reports 4 free cores. The parent assigns 4 tasks, and now assumes that
    /// no core is free. If those tasks finish quickly, the next report says "4 free cores" again.
    /// It must be sent even though it equals the previous report.
    pub fn note_assignment(&mut self, master: MasterId, link: LinkId) {
        if self.last_sent.get(&(master, link)).is_some_and(Backlog::has_free_cores) {
            self.last_sent.remove(&(master, link));
        }
    }

    fn may_have_changed(&self, leases: &SiteLeases, parents: &ParentLinks) -> bool {
        let is_empty = |sent: &Backlog| sent.tasks.is_empty() && !sent.has_free_cores();
        leases.sched.counts().ready > 0
            || leases.sched.may_have_unstarted()
            || leases.sched.may_have_free_cores()
            || leases.admission.first().is_some()
            || !(parents.routes()).all(|route| self.last_sent.get(&route).is_some_and(is_empty))
    }

    fn report(&mut self, leases: &mut SiteLeases, parents: &ParentLinks, out: &mut Vec<Effect>) {
        // Some tasks are small enough for a free shape but cannot start there, for example because
        // the worker lacks a required feature. The report lists them as unfit.
        let (mut free, unfit_classes) = leases.sched.free_shapes(leases.classes.values().copied());
        subtract_staging(leases, &mut free);
        let shapes = free.largest();
        let mut waiting = leases.sched.backlog(RECALLED_MAX);
        for key in parked_tasks(leases) {
            waiting.entry(key.master).or_default().push(key);
        }
        let mut previous_reports = std::mem::take(&mut self.last_sent);
        for (master, link) in parents.routes() {
            let keys = waiting.remove(&master).unwrap_or_default();
            // Translate the scheduler's class IDs into this master's template IDs. Both identify
            // a set of task options.
            let templates = leases
                .classes
                .range((master, TemplateId(0))..)
                .take_while(|((owner, _), _)| *owner == master);
            let templates = templates
                .filter(|(_, class)| unfit_classes.contains(class))
                .map(|((_, template), _)| *template);
            let frame = Backlog {
                master,
                startable: Startable {
                    shapes: shapes.clone(),
                    unfit: templates.take(RECALLED_MAX).collect(),
                },
                tasks: keys.iter().take(RECALLED_MAX).map(|key| key.task).collect(),
            };
            if previous_reports.remove(&(master, link)).as_ref() != Some(&frame) {
                out.push(send_now(link, frame.clone()));
            }
            self.last_sent.insert((master, link), frame);
        }
    }
}

impl SiteLeases {
    /// Passes a child foreman's backlog report on to the scheduler.
    pub fn set_backlog(&mut self, child: ChildId, frame: &Backlog) {
        let unfit_classes = frame
            .startable
            .unfit
            .iter()
            .copied()
            .filter_map(|template| self.classes.get(&(frame.master, template)));
        self.sched.set_backlog(child, frame, &Vec::from_iter(unfit_classes.copied()));
    }
}

/// Returns the parked tasks, sorted.
fn parked_tasks(leases: &SiteLeases) -> Vec<TaskKey> {
    if leases.admission.first().is_none() {
        return Vec::new();
    }
    let parked = (leases.by_task.iter()).filter(|(_, lease)| lease.stage == LeaseStage::Parked);
    let mut keys = Vec::from_iter(parked.map(|(key, _)| *key));
    keys.sort_unstable();
    keys
}

/// Subtracts from `free` the resources of tasks that are only waiting for their inputs, because
/// they are about to take a slot.
fn subtract_staging(leases: &SiteLeases, free: &mut FreeShapes) {
    let counts = leases.sched.counts();
    // A task enters the scheduler only after its inputs have arrived. So if the scheduler has as
    // many tasks as there are leases, no task is waiting for inputs.
    if free.is_empty() || leases.by_task.len() as u64 == counts.ready + counts.leased {
        return;
    }
    let staging = leases.by_task.values().filter(|lease| {
        matches!(lease.stage, LeaseStage::Staging { .. }) && lease.dependencies().is_empty()
    });
    let mut requests =
        Vec::from_iter(staging.filter_map(|lease| Some(lease.assigned()?.template.request())));
    requests.sort_unstable();
    for request in requests.iter().rev() {
        free.take(request);
    }
}

/// The delay between a change and its report. It filters out short waits, which are mostly those of
/// prefetched tasks.
const REPORT_DELAY: Span = Span::millis(500);
