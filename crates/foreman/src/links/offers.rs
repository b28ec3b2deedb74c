//! Sums the children's resource offers into the offer that the foreman makes to its parents.
//!
//! A child is left out of the sum while it is disconnected, or quarantined. A *stalled* child,
//! whose disk does not respond, is left out once it holds no leases.

use std::collections::{BTreeMap, BTreeSet};

use muster_bookkeeping::Cache;
use muster_proto::counted::CountedWorker;
use muster_proto::features::{FeaturedWorker, within_offer};
use muster_proto::limits::{COUNTED_WORKERS_MAX, SHAPES_MAX, WORKERS_PER_SHAPE_MAX};
use muster_proto::wire::{Offer, ReserveOffer};
use muster_proto::{LinkId, Peer, Resources, Role, Time};
use muster_sched::{ChildId, Scheduler};

use crate::Effect;
use crate::files::full_disk::DiskPressure;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::SitePolicy;

/// Each child's offer, and the sum of the offers. An update takes time linear in the number of the
/// child's shapes.
#[derive(Debug, Default)]
pub(crate) struct ChildOffers {
    children: BTreeMap<ChildId, ChildOffer>,
    /// Each child's offer before it is trimmed to fit the site's limit on cores.
    untrimmed: BTreeMap<ChildId, (LinkId, Offer)>,
    /// The sum: the number of workers of each shape.
    workers_by_shape: BTreeMap<Resources, u64>,
    /// Whether the sum may have changed since the last offer to parents.
    has_changed: bool,
    /// Whether the last offer to parents reported a full disk.
    is_disk_full: bool,
    /// The site's request for a reserve.
    reserve: Option<ReserveOffer>,
    /// The connected children whose disks have stalled.
    stalled_children: BTreeSet<ChildId>,
    /// Whether the foreman's own disk has stalled.
    is_stalled: bool,
}

#[derive(Debug, Default)]
struct ChildOffer {
    /// Each shape with its number of workers.
    shapes: Vec<(Resources, u32)>,
    processor_level: u8,
    /// The workers that have features.
    featured: Vec<FeaturedWorker>,
    /// The kinds of worker that have user-defined resources, each with its number of workers.
    counted: Vec<(CountedWorker, u32)>,
    is_connected: bool,
    is_quarantined: bool,
    is_stalled: bool,
    /// Whether the child is left out of the sum because it is stalled and holds no lease.
    is_withheld: bool,
}

/// A child's offer before the site's core limit is applied.
#[derive(Debug)]
pub(crate) struct UntrimmedOffer {
    pub child: ChildId,
    pub link: LinkId,
    pub offer: Offer,
}

impl ChildOffers {
    /// Replaces what a child offers.
    pub fn set_offer(&mut self, child: ChildId, new_offer: Offer) {
        self.update_child(child, |stored| {
            (stored.shapes, stored.processor_level) = (new_offer.shapes, new_offer.processor_level);
            stored.featured = new_offer.featured;
            stored.counted = new_offer.counted;
            stored.is_stalled = new_offer.is_stalled;
            stored.is_withheld &= new_offer.is_stalled;
        });
    }

    /// Stores a child's untrimmed offer, which is needed when the site's core limit is
    /// redistributed.
    pub fn set_untrimmed_offer(&mut self, child: ChildId, link: LinkId, offer: Offer) {
        self.untrimmed.insert(child, (link, offer));
    }

    pub fn set_reserve(&mut self, reserve: Option<ReserveOffer>) {
        self.has_changed |= self.reserve != reserve;
        self.reserve = reserve;
    }

    /// Records whether the foreman's own disk is stalled, so that parents send no new tasks
    /// meanwhile.
    pub fn set_stalled(&mut self, is_stalled: bool) {
        self.has_changed |= self.is_stalled != is_stalled;
        self.is_stalled = is_stalled;
    }

    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Leaves the stalled children that hold no leases out of the sum.
    ///
    /// A stalled child stays in the sum while it holds leases, because parents subtract all leases
    /// from the site's offer. For example, a stalled worker holds 4 one-core leases, and a healthy
    /// worker has 4 idle cores. If the site offered only those 4 cores, the parent would subtract
    /// the 4 leases and conclude that nothing is free.
    pub fn withhold_stalled(&mut self, sched: &Scheduler) {
        for child in self.stalled_children.clone() {
            let is_withheld = sched.lease_count(child) == 0;
            if self.children[&child].is_withheld != is_withheld {
                self.update_child(child, |offer| offer.is_withheld = is_withheld);
            }
        }
    }

    fn have_all_children_stalled(&self) -> bool {
        !self.stalled_children.is_empty()
            && self.children.values().all(|child| child.is_stalled || !child.is_connected)
    }

    /// Returns each child's untrimmed offer.
    pub fn untrimmed_offers(&self) -> Vec<UntrimmedOffer> {
        let offers = self.untrimmed.iter();
        offers
            .map(|(child, (link, offer))| UntrimmedOffer {
                child: *child,
                link: *link,
                offer: offer.clone(),
            })
            .collect()
    }

    /// Returns the highest CPU instruction set level among the connected children.
    fn processor_level(&self) -> u8 {
        let connected = self.children.values().filter(|child| child.is_connected);
        let levels = connected.map(|child| child.processor_level);
        levels.max().unwrap_or(0)
    }

    /// Returns the distinct connected workers that have features.
    fn featured(&self) -> Vec<FeaturedWorker> {
        let connected = self.children.values().filter(|child| child.is_connected);
        let workers: BTreeSet<&FeaturedWorker> =
            connected.flat_map(|child| &child.featured).collect();
        within_offer(workers).cloned().collect()
    }

    /// Returns the workers that offer counted (user-defined) resources. The list is truncated to
    /// fit in an offer.
    fn counted(&self) -> Vec<(CountedWorker, u32)> {
        let mut sum: BTreeMap<&CountedWorker, u32> = BTreeMap::new();
        let offering = self
            .children
            .values()
            .filter(|child| child.is_connected && !child.is_quarantined && !child.is_withheld);
        for (worker, extra_count) in offering.flat_map(|child| &child.counted) {
            let count = sum.entry(worker).or_default();
            *count = count.saturating_add(*extra_count).min(WORKERS_PER_SHAPE_MAX);
        }
        // Reverse the order, so that truncation keeps the largest workers.
        sum.into_iter()
            .rev()
            .take(COUNTED_WORKERS_MAX)
            .map(|(worker, count)| (worker.clone(), count))
            .collect()
    }

    /// Returns whether the sum may have changed since the last offer to parents.
    pub fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Returns the total offered millicores.
    pub fn cores_milli(&self) -> u64 {
        let cores_per_shape = self
            .workers_by_shape
            .iter()
            .map(|(shape, count)| u64::from(shape.cores_milli).saturating_mul(*count));
        cores_per_shape.fold(0, u64::saturating_add)
    }

    pub fn set_connected(&mut self, child: ChildId, is_connected: bool) {
        self.update_child(child, |offer| offer.is_connected = is_connected);
    }

    pub fn set_quarantined(&mut self, child: ChildId, is_quarantined: bool) {
        self.update_child(child, |offer| offer.is_quarantined = is_quarantined);
    }

    /// Removes a child that has not reconnected within its grace period.
    pub fn remove(&mut self, child: ChildId) {
        self.set_connected(child, false);
        self.children.remove(&child);
        self.untrimmed.remove(&child);
    }

    fn update_child(&mut self, child: ChildId, change: impl FnOnce(&mut ChildOffer)) {
        let offer = self.children.entry(child).or_default();
        update_sum(&mut self.workers_by_shape, offer, |sum, workers| sum - workers);
        change(offer);
        update_sum(&mut self.workers_by_shape, offer, |sum, workers| sum + workers);
        if offer.is_connected && offer.is_stalled {
            self.stalled_children.insert(child);
        } else {
            self.stalled_children.remove(&child);
        }
        self.has_changed = true;
    }

    /// Returns the worker count for each shape, reduced to fit an offer's size limits.
    fn offered_shapes(&self) -> Vec<(Resources, u32)> {
        let mut shapes = self.workers_by_shape.clone();
        while shapes.len() > SHAPES_MAX {
            // Merge the smallest shape with the next larger shape. For example, 3 workers with 2
            // cores and 5 workers with 4 cores become 8 workers with 2 cores. This is safe, because
            // a task that fits the smaller shape also fits the larger.
            let Some((smallest, count)) = shapes.pop_first() else {
                break;
            };
            let nearest = shapes.keys().find(|shape| smallest.fits(shape)).copied();
            if let Some(extra_count) = nearest.and_then(|shape| shapes.remove(&shape)) {
                shapes.insert(smallest, count + extra_count);
            }
        }
        let clamp_count = |count: u64| count.min(u64::from(WORKERS_PER_SHAPE_MAX)) as u32;
        shapes.into_iter().map(|(shape, count)| (shape, clamp_count(count))).collect()
    }

    /// Ends the quarantines that have expired, and offers the resources of those children again.
    pub fn end_quarantines(&mut self, now: Time, sched: &mut Scheduler) {
        for child in sched.end_quarantines(now) {
            self.update_quarantine(sched, child);
        }
    }

    /// Includes a child in the sum, or excludes it while it is in quarantine.
    pub fn update_quarantine(&mut self, sched: &Scheduler, child: ChildId) {
        let is_quarantined = sched.is_quarantined(child);
        self.set_quarantined(child, is_quarantined);
    }

    /// Sends the site's offer to the parents that do not have the current offer. The offer is empty
    /// if the foreman is draining or the site is not open.
    pub fn send(
        &mut self,
        links: &mut SiteLinks,
        cache: &Cache,
        disk: &DiskPressure,
        policy: &SitePolicy,
        foreman_name: &str,
        out: &mut Vec<Effect>,
    ) {
        // Also report a full disk when the site is leaving, because that makes masters download the
        // outputs that they keep here.
        let is_disk_full = disk.is_full()
            || cache.exceeds_disk_limit()
            || policy.rules.state == crate::SiteState::Leaving;
        let was_disk_full = std::mem::replace(&mut self.is_disk_full, is_disk_full);
        let has_changed = std::mem::take(&mut self.has_changed) || was_disk_full != is_disk_full;
        if !has_changed && policy.is_open() && !links.parents.needs_update() {
            return;
        }
        let offer = Offer {
            host: foreman_name.to_owned(),
            shapes: if policy.is_open() && !self.have_all_children_stalled() {
                self.offered_shapes()
            } else {
                Vec::new()
            },
            processor_level: self.processor_level(),
            featured: self.featured(),
            counted: if self.have_all_children_stalled() { Vec::new() } else { self.counted() },
            sites: links.sites_below(),
            protection: links.children.protection(),
            is_disk_full,
            is_stalled: self.is_stalled,
            search_paths: 0,
            reserve: self.reserve.clone().map(Box::new),
            holds_results: false,
        };
        let offer_to = |parent: &Peer| {
            let mut offer = offer.clone();
            if let Some(reserve) = &mut offer.reserve {
                // A master is named after its project.
                reserve.people = policy
                    .people_who_may_start((parent.role == Role::Master).then_some(&parent.name));
            }
            offer
        };
        links.parents.send_offer(offer_to, out);
    }
}

/// Adds the offer of a connected child to the sum, or subtracts it. A withheld or quarantined child
/// adds nothing.
fn update_sum(
    sum: &mut BTreeMap<Resources, u64>,
    offer: &ChildOffer,
    change: impl Fn(u64, u64) -> u64,
) {
    if !offer.is_connected || offer.is_quarantined || offer.is_withheld {
        return;
    }
    for (shape, workers) in &offer.shapes {
        let count = sum.entry(*shape).or_default();
        *count = change(*count, u64::from(*workers));
        if *count == 0 {
            sum.remove(shape);
        }
    }
}
