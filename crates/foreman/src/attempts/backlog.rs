//! Tells parents which of their tasks wait for a slot here or below, so that they can recall them
//! (S1).

use std::collections::BTreeMap;

use muster_proto::limits::RECALLED_MAX;
use muster_proto::machine::Deadline;
use muster_proto::wire::Backlog;
use muster_proto::{LinkId, MasterId, Span, TaskKey, Time};
use muster_sched::send_now;

use crate::Effect;
use crate::attempts::leases::{LeaseStage, SiteLeases};
use crate::links::parent_links::ParentLinks;

/// What the parents have been told, and when they are told again.
#[derive(Debug, Default)]
pub(crate) struct BacklogReports {
    sent: BTreeMap<(MasterId, LinkId), Backlog>,
    due: Option<Time>,
}

impl BacklogReports {
    /// Returns the time of the next report.
    pub fn deadline(&self) -> Option<Deadline> {
        self.due.map(|at| Deadline {
            at,
            why: "the backlog may have changed",
        })
    }

    /// Ends a turn: sends the reports if they are due, or starts their timer if they may have changed.
    pub fn report_if_due(
        &mut self,
        now: Time,
        leases: &SiteLeases,
        parents: &ParentLinks,
        out: &mut Vec<Effect>,
    ) {
        if self.due.take_if(|due| *due <= now).is_some() {
            self.report(leases, parents, out);
        } else if self.due.is_none() && self.may_have_changed(leases, parents) {
            self.due = Some(now + DELAY);
        }
    }

    fn may_have_changed(&self, leases: &SiteLeases, parents: &ParentLinks) -> bool {
        let free_cores = free_cores(leases);
        let is_current = |sent: &Backlog| sent.tasks.is_empty() && sent.free_cores == free_cores;
        leases.sched.counts().ready > 0
            || leases.sched.may_have_unstarted()
            || leases.admission.first().is_some()
            || !(parents.routes()).all(|route| self.sent.get(&route).is_some_and(is_current))
    }

    fn report(&mut self, leases: &SiteLeases, parents: &ParentLinks, out: &mut Vec<Effect>) {
        let mut waiting = leases.sched.backlog(RECALLED_MAX);
        for key in parked(leases) {
            waiting.entry(key.master).or_default().push(key);
        }
        let mut before = std::mem::take(&mut self.sent);
        for (master, link) in parents.routes() {
            let keys = waiting.remove(&master).unwrap_or_default();
            let frame = Backlog {
                master,
                free_cores: free_cores(leases),
                tasks: keys.iter().take(RECALLED_MAX).map(|key| key.task).collect(),
            };
            if before.remove(&(master, link)).as_ref() != Some(&frame) {
                out.push(send_now(link, frame.clone()));
            }
            self.sent.insert((master, link), frame);
        }
    }
}

/// Returns the leases that wait for disk space, in order.
fn parked(leases: &SiteLeases) -> Vec<TaskKey> {
    if leases.admission.first().is_none() {
        return Vec::new();
    }
    let parked = (leases.by_task.iter()).filter(|(_, lease)| lease.stage == LeaseStage::Parked);
    let mut keys = Vec::from_iter(parked.map(|(key, _)| *key));
    keys.sort_unstable();
    keys
}

/// Returns the free cores, rounded up to a power of two so that the number seldom changes.
fn free_cores(leases: &SiteLeases) -> u32 {
    match leases.sched.free_cores_below_milli().div_ceil(1_000) {
        0 => 0,
        cores => u32::try_from(cores.next_power_of_two()).unwrap_or(u32::MAX),
    }
}

/// The time from a change to its report. Most tasks that wait for less are only prefetched.
const DELAY: Span = Span::millis(500);
