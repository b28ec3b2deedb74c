//! Tracks the children of a master or foreman, and their links.
//!
//! A child keeps its [`ChildId`] while its links come and go. When it disconnects, it keeps its
//! leases for a grace period. When it reconnects, it sends an *inventory* of the tasks that it
//! holds, and any lease that is not listed is lost. Until the inventory arrives, the child is
//! *paused*: no task is placed on it.
//!
//! ```text
//!             connect                          finish_inventory
//! unknown ───────────────> connected, paused ───────────────────> connected
//!    ^                         ^      │                               │
//!    │ expire          connect │      │ disconnect                    │ disconnect
//!    └──────────────────── disconnected <─────────────────────────────┘
//! ```
//!
//! The leases themselves are tracked by the [`Scheduler`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use muster_proto::features::FeaturedWorker;
use muster_proto::limits::WORKER_GRACE;
use muster_proto::machine::Deadline;
use muster_proto::protection::{Protection, ProtectionCounts};
use muster_proto::wire::Offer;
use muster_proto::{LinkId, MasterId, Peer, Role, Span, TaskKey, TemplateId, Time};

use crate::SiteGrace;
use muster_sched::{ChildId, ChildKind, Scheduler, SeqMap};

/// The children that are connected or in their grace period, indexed by id, peer and link.
#[derive(Debug, Default)]
pub struct ChildRegistry {
    children: SeqMap<ChildId, KnownChild>,
    by_peer: HashMap<Peer, ChildId>,
    by_link: SeqMap<LinkId, ChildId>,
    /// The inventories of connected children, until they are complete.
    inventories: BTreeMap<ChildId, InventoryProgress>,
    /// Disconnected children, ordered by the end of their grace period.
    disconnected: BTreeSet<(Time, ChildId)>,
    site_grace: SiteGrace,
    last_id: u32,
}

#[derive(Debug)]
struct KnownChild {
    peer: Peer,
    /// The child's site. An `Arc`, so that all outcomes from this child share one string.
    site: Arc<str>,
    link: LinkState,
    /// The highest instruction set level among the child's CPUs, or 0 if unknown.
    processor_level: u8,
    /// The child's workers that advertise features, which tasks can require.
    workers_with_features: Vec<FeaturedWorker>,
    /// The sites below the child.
    sites: Vec<String>,
    /// How many of the child's workers use each mechanism to hide private keys from tasks.
    protection: ProtectionCounts,
    /// Whether the child's disk is stalled.
    is_stalled: bool,
    /// Tasks that the child holds without occupying a slot: tasks that wait there for their
    /// dependencies, and finished tasks whose output files are still being fetched.
    slotless_tasks: BTreeSet<TaskKey>,
}

#[derive(Debug)]
enum LinkState {
    Disconnected {
        /// When `expire` must next look at this child, because a grace period ends.
        until: Time,
        /// The running tasks that get more than the minimum grace period, and when each task's
        /// period ends.
        extended_ends: BTreeMap<TaskKey, Time>,
        /// The value of `until` before `postpone_grace_end` changed it.
        usual_until: Option<Time>,
    },
    Connected {
        link: LinkId,
        /// The templates that were already sent over this link.
        templates: BTreeSet<(MasterId, TemplateId)>,
        /// The template that was looked up last, cached because the next lookup is usually the
        /// same.
        last_template: Option<(MasterId, TemplateId)>,
    },
}

/// The progress of a child's inventory on its present link.
#[derive(Debug, Default)]
struct InventoryProgress {
    /// The tasks that the child has listed, reported or been given on this link.
    confirmed_tasks: BTreeSet<TaskKey>,
    /// Whether an incomplete inventory has arrived. A restarted foreman completes it later.
    has_arrived: bool,
}

/// A child whose grace period is over, for some of its tasks or for all.
#[derive(Debug)]
pub struct ExpiredChild {
    /// The child's id, which is never reused.
    pub child: ChildId,
    /// The child's role, site and name.
    pub peer: Peer,
    /// The tasks that the child held and has now lost, whether or not they occupied a slot.
    pub held: Vec<TaskKey>,
    /// Whether the child has no task left, and was removed from the registry.
    pub is_removed: bool,
}

/// A child with an open link.
#[derive(Clone, Copy, Debug)]
pub struct ConnectedChild<'a> {
    pub id: ChildId,
    pub link: LinkId,
    pub peer: &'a Peer,
}

impl ChildRegistry {
    /// Adds a child's link, and registers the child if it is new. No task is placed on the child
    /// until its inventory arrives.
    pub fn connect(&mut self, link: LinkId, peer: Peer, sched: &mut Scheduler) -> ChildId {
        let child = match self.by_peer.get(&peer) {
            Some(child) => *child,
            None => {
                self.last_id += 1;
                let child = ChildId(self.last_id);
                sched.add_child(child, ChildKind::of(peer.role), &peer.site, &peer.name);
                sched.set_name(child, &peer.name);
                self.by_peer.insert(peer.clone(), child);
                child
            }
        };
        sched.pause(child);
        let old_entry = self.children.remove(&child);
        if let Some(KnownChild { link: LinkState::Disconnected { until, .. }, .. }) = &old_entry {
            self.disconnected.remove(&(*until, child));
        }
        self.inventories.insert(child, InventoryProgress::default());
        // Start with no known templates, because the child may have restarted and lost them.
        let state = LinkState::Connected { link, templates: BTreeSet::new(), last_template: None };
        self.children.insert(
            child,
            KnownChild {
                site: peer.site.as_str().into(),
                peer,
                link: state,
                processor_level: 0,
                workers_with_features: Vec::new(),
                sites: Vec::new(),
                protection: Vec::new(),
                is_stalled: false,
                // Keep these tasks across the reconnect, like leases. The inventory shows whether
                // the child still holds them.
                slotless_tasks: old_entry.map(|old| old.slotless_tasks).unwrap_or_default(),
            },
        );
        self.by_link.insert(link, child);
        child
    }

    /// Sets how long to wait for each disconnected site.
    pub fn set_site_grace(&mut self, grace: SiteGrace) {
        self.site_grace = grace;
    }

    /// Returns the minimum grace period for tasks at `site`.
    pub fn site_grace(&self, site: &str) -> Span {
        self.site_grace.of(site, Span::ZERO)
    }

    /// Returns how long to wait for a site with a reserve, after the master's own `absence`.
    pub fn grace_after_absence(&self, site: &str, absence: Span) -> Span {
        self.site_grace.after_absence(site, absence)
    }

    /// Lets the running grace period of a disconnected child last at least until `end`. With `None`,
    /// it ends at its usual time again.
    pub fn postpone_grace_end(&mut self, now: Time, peer: &Peer, end: Option<Time>) {
        if let Some(&child) = self.by_peer.get(peer)
            && let Some(KnownChild {
                link: LinkState::Disconnected { until, usual_until, .. }, ..
            }) = self.children.get_mut(&child)
            && *until > now
        {
            self.disconnected.remove(&(*until, child));
            let usual = usual_until.unwrap_or(*until);
            (*until, *usual_until) = (usual.max(end.unwrap_or(now)), end.map(|_| usual));
            self.disconnected.insert((*until, child));
        }
    }

    /// Removes a lost link. If the link led to a child, starts the child's grace period and returns
    /// the child. `wasted_time` gives the run time that restarting a task would waste.
    pub fn disconnect(
        &mut self,
        now: Time,
        link: LinkId,
        sched: &mut Scheduler,
        wasted_time: impl Fn(TaskKey) -> Span,
    ) -> Option<ChildId> {
        let child = self.by_link.remove(&link)?;
        self.inventories.remove(&child);
        let entry = self.children.get_mut(&child)?;
        let mut until = now + WORKER_GRACE;
        let mut extended_ends = BTreeMap::new();
        // A site keeps working without its link, and giving up a task wastes the time that it has
        // run. So a task that has run for longer gets a longer grace period. See `SiteGrace`.
        if entry.peer.role == Role::Foreman {
            let grace_end = |at_stake| now + self.site_grace.of(&entry.peer.site, at_stake);
            until = grace_end(Span::ZERO);
            let running = sched.running_at(child).into_iter();
            extended_ends.extend(
                running
                    .map(|key| (key, grace_end(wasted_time(key))))
                    .filter(|(_, end)| *end > until),
            );
        }
        // The grace period only protects tasks, so a child without tasks is removed at the next
        // tick.
        if sched.lease_count(child) == 0 && entry.slotless_tasks.is_empty() {
            until = now;
        }
        entry.link = LinkState::Disconnected { until, extended_ends, usual_until: None };
        self.disconnected.insert((until, child));
        sched.pause(child);
        sched.end_speculative_copies_at(child);
        Some(child)
    }

    /// Returns the child at a link, if it is a worker.
    pub fn worker_at(&self, link: LinkId) -> Option<&Peer> {
        self.peer_of(self.child_at(link)?).filter(|peer| peer.role == Role::Worker)
    }

    /// Passes a child's offer, which describes its workers, to the scheduler.
    pub fn set_offer(&mut self, link: LinkId, offer: &Offer, sched: &mut Scheduler) {
        if let Some(child) = self.by_link.get(&link) {
            let Some(peer) = self.children.get(child).map(|entry| &entry.peer) else {
                return;
            };
            sched.add_child(*child, ChildKind::of(peer.role), &peer.site, &offer.host);
            // The offer arrives before the inventory, so keep the child paused until then. Also
            // pause it while its disk is stalled.
            if self.awaits_inventory(*child) || offer.is_stalled {
                sched.pause(*child);
            } else {
                sched.resume(*child);
            }
            sched.set_search_paths(*child, offer.search_paths);
            sched.set_features(*child, offer);
            sched.set_sites_below(*child, &offer.sites);
            sched.set_counted_workers(*child, &offer.counted);
            sched.set_offer(*child, &offer.shapes);
            if let Some(entry) = self.children.get_mut(child) {
                entry.processor_level = offer.processor_level;
                entry.workers_with_features.clone_from(&offer.featured);
                entry.is_stalled = offer.is_stalled;
                entry.sites.clone_from(&offer.sites);
                entry.protection.clone_from(&offer.protection);
            }
        }
    }

    /// Returns the workers with features from each child's latest offer.
    pub fn featured_workers(&self) -> impl Iterator<Item = (ChildId, &FeaturedWorker)> {
        let children = self.children.iter();
        children.flat_map(|(id, child)| {
            child.workers_with_features.iter().map(move |worker| (id, worker))
        })
    }

    /// Returns how many connected workers have each protection.
    pub fn protection(&self) -> ProtectionCounts {
        Protection::sum(self.linked().flat_map(|(_, child)| &child.protection))
    }

    /// Returns all sites below this process, each with the link that leads there. The sites of
    /// directly connected foremen come first.
    pub fn sites(&self) -> impl Iterator<Item = (&String, LinkId)> {
        let foremen = || self.linked().filter(|(_, child)| child.peer.role == Role::Foreman);
        let nested_sites =
            foremen().flat_map(|(link, child)| child.sites.iter().map(move |site| (site, link)));
        foremen().map(|(link, child)| (&child.peer.site, link)).chain(nested_sites)
    }

    /// Returns the link that leads to a foreman of `site`.
    pub fn link_to_site(&self, site: &str) -> Option<LinkId> {
        self.sites().find(|(name, _)| *name == site).map(|(_, link)| link)
    }

    fn linked(&self) -> impl Iterator<Item = (LinkId, &KnownChild)> {
        self.children.values().filter_map(|child| match child.link {
            LinkState::Connected { link, .. } => Some((link, child)),
            LinkState::Disconnected { .. } => None,
        })
    }

    /// Returns the highest CPU level among the connected children.
    pub fn processor_level(&self) -> u8 {
        let children = self.children.values();
        let connected = children.filter(|child| matches!(child.link, LinkState::Connected { .. }));
        let levels = connected.map(|child| child.processor_level);
        levels.max().unwrap_or(0)
    }

    /// Records how long a worker has left before it exits, for example because its batch job ends.
    pub fn set_time_left(
        &mut self,
        now: Time,
        link: LinkId,
        time_left: Span,
        sched: &mut Scheduler,
    ) {
        if let Some(child) = self.by_link.get(&link) {
            sched.set_end(*child, now, time_left);
        }
    }

    /// Records that `child` holds a task, because the child listed the task in its inventory,
    /// reported it, or was assigned it.
    pub fn mark_held(&mut self, child: ChildId, key: TaskKey) {
        if let Some(inventory) = self.inventories.get_mut(&child) {
            inventory.confirmed_tasks.insert(key);
        }
    }

    /// Records that a child's inventory has arrived, so the child may be given work.
    ///
    /// Returns the lost tasks, which the child was given but has not listed. No task counts as lost
    /// until the inventory `is_complete`.
    pub fn finish_inventory(
        &mut self,
        child: ChildId,
        is_complete: bool,
        sched: &mut Scheduler,
    ) -> Vec<TaskKey> {
        let entry = self.children.get_mut(&child);
        let Some(entry) = entry.filter(|entry| matches!(entry.link, LinkState::Connected { .. }))
        else {
            return Vec::new();
        };
        if !entry.is_stalled {
            sched.resume(child);
        }
        // A restarted foreman is still waiting for its own workers, which may hold more tasks. Give
        // it new work, but treat no lease as lost until its inventory is complete.
        if !is_complete {
            if let Some(inventory) = self.inventories.get_mut(&child) {
                inventory.has_arrived = true;
            }
            return Vec::new();
        }
        let Some(InventoryProgress { confirmed_tasks: confirmed, .. }) =
            self.inventories.remove(&child)
        else {
            return Vec::new();
        };
        let held = sched.leases_of(child).chain(entry.slotless_tasks.iter().copied());
        let missing: Vec<TaskKey> = held.filter(|key| !confirmed.contains(key)).collect();
        for key in &missing {
            entry.slotless_tasks.remove(key);
        }
        missing
    }

    /// Records that `child` holds a task that occupies no slot, because the task waits for its
    /// dependencies or its output files are being fetched.
    pub fn hold_without_slot(&mut self, child: ChildId, key: TaskKey) {
        if let Some(entry) = self.children.get_mut(&child) {
            entry.slotless_tasks.insert(key);
        }
    }

    /// Undoes [`ChildRegistry::hold_without_slot`].
    pub fn release_without_slot(&mut self, child: ChildId, key: TaskKey) {
        if let Some(entry) = self.children.get_mut(&child) {
            entry.slotless_tasks.remove(&key);
        }
    }

    /// Expires the tasks whose grace period is over, and removes children with no time left from
    /// the registry and the scheduler.
    pub fn expire(&mut self, now: Time, sched: &mut Scheduler) -> Vec<ExpiredChild> {
        let mut expired = Vec::new();
        while let Some((until, child)) =
            self.disconnected.first().copied().filter(|(until, _)| *until <= now)
        {
            self.disconnected.remove(&(until, child));
            if let Some(partial) = self.expire_some_tasks(now, child, sched) {
                expired.push(partial);
                continue;
            }
            let mut held = sched.remove_child(child);
            if let Some(entry) = self.children.remove(&child) {
                self.by_peer.remove(&entry.peer);
                held.extend(entry.slotless_tasks);
                expired.push(ExpiredChild { child, peer: entry.peer, held, is_removed: true });
            }
        }
        expired
    }

    /// Expires the tasks of `child` whose grace period has ended, while keeping its other tasks.
    /// The caller ends the expired leases.
    ///
    /// Returns `None` if there is no task to keep, in which case the caller removes the child.
    fn expire_some_tasks(
        &mut self,
        now: Time,
        child: ChildId,
        sched: &Scheduler,
    ) -> Option<ExpiredChild> {
        let entry = self.children.get_mut(&child)?;
        let LinkState::Disconnected { until, extended_ends, .. } = &mut entry.link else {
            return None;
        };
        extended_ends.retain(|key, end| *end > now && sched.child_of(*key) == Some(child));
        // Check at most once per second, because a site may have thousands of tasks.
        *until = (*extended_ends.values().min()?).max(now + Span::secs(1));
        self.disconnected.insert((*until, child));
        let mut held: Vec<TaskKey> =
            sched.leases_of(child).filter(|key| !extended_ends.contains_key(key)).collect();
        held.extend(std::mem::take(&mut entry.slotless_tasks));
        Some(ExpiredChild { child, peer: entry.peer.clone(), held, is_removed: false })
    }

    /// Gives all disconnected children more time to reconnect.
    pub fn extend_graces(&mut self, extension: Span) {
        for (_, child) in std::mem::take(&mut self.disconnected) {
            if let Some(LinkState::Disconnected { until, extended_ends, usual_until }) =
                self.children.get_mut(&child).map(|entry| &mut entry.link)
            {
                *until = *until + extension;
                extended_ends
                    .values_mut()
                    .chain(usual_until)
                    .for_each(|end| *end = *end + extension);
                self.disconnected.insert((*until, child));
            }
        }
    }

    /// Returns the time at which the first grace period ends.
    pub fn deadline(&self) -> Option<Deadline> {
        self.disconnected
            .first()
            .map(|(at, _)| Deadline { at: *at, why: "a lost child's grace ends" })
    }

    /// The link of a connected child.
    pub fn link_of(&self, child: ChildId) -> Option<LinkId> {
        match &self.children.get(&child)?.link {
            LinkState::Connected { link, .. } => Some(*link),
            LinkState::Disconnected { .. } => None,
        }
    }

    /// The id and link of a connected child.
    pub fn find(&self, peer: &Peer) -> Option<(ChildId, LinkId)> {
        let child = *self.by_peer.get(peer)?;
        Some((child, self.link_of(child)?))
    }

    /// Whether a child is connected or in its grace period.
    pub fn contains(&self, peer: &Peer) -> bool {
        self.by_peer.contains_key(peer)
    }

    /// The child at the other end of a link.
    pub fn child_at(&self, link: LinkId) -> Option<ChildId> {
        self.by_link.get(&link).copied()
    }

    /// The identity of a child.
    pub fn peer_of(&self, child: ChildId) -> Option<&Peer> {
        self.children.get(&child).map(|entry| &entry.peer)
    }

    /// The site of a child; empty if the child is not known.
    pub fn site_of(&self, child: ChildId) -> Arc<str> {
        self.children.get(&child).map_or_else(Arc::default, |entry| Arc::clone(&entry.site))
    }

    /// Records that a task with this template is assigned to `child`. Returns `true` if the
    /// template has not been sent over the current link, so the caller must send it first.
    pub fn add_template(&mut self, child: ChildId, master: MasterId, template: TemplateId) -> bool {
        let template = (master, template);
        match self.children.get_mut(&child).map(|entry| &mut entry.link) {
            Some(LinkState::Connected { templates, last_template, .. }) => {
                last_template.replace(template) != Some(template) && templates.insert(template)
            }
            Some(LinkState::Disconnected { .. }) | None => false,
        }
    }

    /// Whether `child` holds any template that was sent over its current link.
    pub fn has_templates(&self, child: ChildId) -> bool {
        match self.children.get(&child).map(|entry| &entry.link) {
            Some(LinkState::Connected { templates, .. }) => !templates.is_empty(),
            Some(LinkState::Disconnected { .. }) | None => false,
        }
    }

    /// Forgets a template that is no longer in use. Returns the links that it was sent over.
    pub fn retire_template(&mut self, master: MasterId, template: TemplateId) -> Vec<LinkId> {
        let template = (master, template);
        let links = self.children.values_mut().filter_map(|entry| match &mut entry.link {
            LinkState::Connected { link, templates, last_template } => {
                last_template.take_if(|last_template| *last_template == template);
                templates.remove(&template).then_some(*link)
            }
            LinkState::Disconnected { .. } => None,
        });
        links.collect()
    }

    /// Every connected child with its link, in order.
    pub fn connected(&self) -> impl Iterator<Item = ConnectedChild<'_>> {
        self.children.iter().filter_map(|(child, entry)| match entry.link {
            LinkState::Connected { link, .. } => {
                Some(ConnectedChild { id: child, link, peer: &entry.peer })
            }
            LinkState::Disconnected { .. } => None,
        })
    }

    /// Returns each disconnected child with the end of its grace period, earliest first.
    pub fn disconnected(&self) -> impl Iterator<Item = (ChildId, Time)> {
        self.disconnected.iter().map(|(until, child)| (*child, *until))
    }

    /// The links of the connected foremen.
    pub fn foreman_links(&self) -> BTreeSet<LinkId> {
        let foremen = self.connected().filter(|child| child.peer.role == Role::Foreman);
        foremen.map(|child| child.link).collect()
    }

    /// Whether a connected child has not sent its inventory.
    fn awaits_inventory(&self, child: ChildId) -> bool {
        let inventory = self.inventories.get(&child);
        inventory.is_some_and(|inventory| !inventory.has_arrived)
    }
}
