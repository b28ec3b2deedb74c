//! Groups the foreman's peers with the outbox that batches messages to them.
//!
//! Each master is reached through the link to a parent.

use std::collections::{BTreeMap, BTreeSet};

use muster_bookkeeping::{ChildRegistry, Outbox};
use muster_proto::outcome::{AttemptEnd, AttemptReport, Loss};
use muster_proto::{AttemptId, AttemptNo, LinkId, MasterId, TaskKey, Time};

use crate::links::masters::KnownMaster;
use crate::links::parent_links::ParentLinks;

/// The site's peers, and the messages queued for them.
#[derive(Debug, Default)]
pub(crate) struct SiteLinks {
    /// The name of the foreman's own site.
    pub site: Option<String>,
    pub parents: ParentLinks,
    pub masters: BTreeMap<MasterId, KnownMaster>,
    pub children: ChildRegistry,
    pub outbox: Outbox,
}

impl SiteLinks {
    /// Returns the names of up to `SITES_BELOW_MAX` descendant sites.
    pub fn sites_below(&self) -> Vec<String> {
        let sites = self.children.sites().filter(|_| self.site.is_some());
        let sites: BTreeSet<&String> = sites.map(|(site, _)| site).collect();
        sites.into_iter().take(SITES_BELOW_MAX).cloned().collect()
    }

    /// Returns a child foreman's site name. Returns `None` for a worker, or if this site has no
    /// name.
    pub fn site_below(&self, child: muster_sched::ChildId) -> Option<String> {
        let peer = self.children.peer_of(child)?;
        (peer.role == muster_proto::Role::Foreman && self.site.is_some()).then(|| peer.site.clone())
    }

    /// Reports the end of an attempt to its parent. If the parent is disconnected, nothing is
    /// queued: after the reconnect, results are resent, and the parent infers losses from the
    /// site's list of leases.
    pub fn report(&mut self, key: TaskKey, attempt_no: AttemptNo, end: AttemptEnd) {
        if matches!(end, AttemptEnd::Lost(Loss::NotServed)) {
            self.parents.note_refusal(key.master);
        }
        if let Some(link) = self.parents.link_to(key.master) {
            let report = AttemptReport { task: key.task, attempt_no, end };
            self.outbox.report(link, key.master, report);
        }
    }

    /// Tells the parent that an attempt has started.
    pub fn report_started(&mut self, attempt: AttemptId) {
        if let Some(link) = self.parents.link_to(attempt.key.master) {
            self.outbox.report_started(link, attempt);
        }
    }

    /// Records the disconnection time of the masters that are reached through `link`.
    pub fn note_absent_masters(&mut self, now: Time, link: LinkId) {
        for (master, _) in self.parents.routes().filter(|(_, route)| *route == link) {
            self.masters.entry(master).or_default().disconnected_at = Some(now);
        }
    }
}

const SITES_BELOW_MAX: usize = 256;
