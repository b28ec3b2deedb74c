//! Keeps tasks off a slow site when the other sites would finish them sooner, so that adding a site
//! does not slow the work down (guarantee S4).
//!
//! A slow site helps with a long queue. Near the end of the queue, however, its tasks would finish
//! after all others. For example, if the other sites will empty the queue in 10 minutes, a site
//! that needs 30 minutes per task should not get another one. That site's children are then
//! **held**: their slots stay unused until the decision is reviewed.

use std::collections::BTreeMap;

use muster_proto::machine::Deadline;
use muster_proto::task::Algorithm;
use muster_proto::{Span, Time};

use super::estimates::scale;
use super::indices::{ChildIndex, SiteIndex};
use super::{ChildId, ClassId, Scheduler};

/// The children whose free slots are left unused.
#[derive(Debug, Default)]
pub(super) struct SlowSites {
    /// The children that were held since the last review, each with the time at which it was first
    /// held.
    held: BTreeMap<ChildId, Time>,
    /// The value of `held` before the last review. A child that is held again keeps its original
    /// time.
    held_before: BTreeMap<ChildId, Time>,
    review_at: Option<Time>,
    /// Whether this is a foreman's scheduler, which sees only the tasks that were leased to it.
    has_partial_queue: bool,
    /// The last result of `other_sites`. Valid for one scheduling pass.
    cached: Option<((ClassId, SiteIndex), Option<OtherSites>)>,
}

/// An estimate of how quickly the other sites would finish a class.
#[derive(Clone, Copy, Debug)]
struct OtherSites {
    /// The shortest typical turnaround among the other sites.
    fastest: Span,
    /// The time until the other sites have delivered the last queued task.
    finish_in: Span,
    /// When a lease in the class's category last began or ended at another site.
    active_at: Time,
}

/// The slots of one site for a class.
#[derive(Default)]
struct Slots {
    total: u64,
    free: u64,
    /// The leases that wait there for a slot.
    waiting: u64,
}

impl SlowSites {
    /// Makes the next pass review the held children.
    pub fn review_now(&mut self, now: Time) {
        self.review_at = self.review_at.map(|_| now);
    }

    pub fn deadline(&self) -> Option<Deadline> {
        self.review_at.map(|at| Deadline { at, why: "a slow site may now be fast enough" })
    }

    pub fn is_held(&self, child: ChildId) -> bool {
        self.held.contains_key(&child)
    }
}

impl Scheduler {
    /// Configures the scheduler for a foreman, which never leaves a worker idle for being slow. A
    /// foreman's queue is always short, so every moment would look like the end of the work.
    #[must_use]
    pub fn with_partial_queue(mut self) -> Scheduler {
        self.slow_sites.has_partial_queue = true;
        self
    }

    /// Releases the held children for reconsideration, if a review is due.
    pub(super) fn review_slow_sites(&mut self) {
        let slow = &mut self.slow_sites;
        slow.cached = None;
        if slow.review_at.take_if(|at| *at <= self.now).is_none() {
            return;
        }
        slow.held_before = std::mem::take(&mut slow.held);
        for id in slow.held_before.keys() {
            slow.review_at = Some(self.now + REVIEW_INTERVAL_MAX);
            if let Some(child) = self.children.find(*id) {
                self.children.mark_changed(child);
            }
        }
    }

    /// Returns whether `child` should be held, leaving the class's next task to other sites.
    pub(super) fn is_too_slow(&mut self, class: ClassId, child: ChildIndex) -> bool {
        if self.estimates.site_count < 2
            || self.slow_sites.has_partial_queue
                && self.children.get(child).kind == crate::ChildKind::Worker
        {
            return false;
        }
        let id = self.children.get(child).id;
        let site = self.children.get(child).site_index;
        let typical_task = self.typical_task(class);
        let site_estimate = self.estimates.site(site);
        // A site can only be slow because of its CPUs or its file transfers.
        if !self.has_slow_cpus(class, site)
            && typical_task.output_bytes == 0
            && self.download_time(class, site) == Span::ZERO
        {
            return false;
        }
        // While a site's first large result is still uploading, its link speed is unknown. Hold the
        // site until the upload ends, because a task cannot be moved once it has started.
        let is_link_unmeasured = typical_task.output_bytes >= LARGE_RESULT_BYTES_MIN
            && site_estimate.upload.pending_bytes > 0
            && !site_estimate.upload.is_measured_for(typical_task.output_bytes);
        let turnaround = self.turnaround_with_inputs(class, site);
        // "Slower" means more than 50 % longer, plus a margin for noise.
        let is_slower_than = |other: Span| turnaround.usual > other + Span(other.0 / 2) + MARGIN;
        if !is_link_unmeasured && !is_slower_than(typical_task.run_time)
            || self.ignores_speed(class, child)
        {
            return false;
        }
        let Some(others) = self.other_sites(class, site) else {
            return false;
        };
        let slow = &mut self.slow_sites;
        let held_since =
            slow.held.get(&id).or(slow.held_before.get(&id)).copied().unwrap_or(self.now);
        // Do not wait forever for other sites that have stalled. `stalled_for` is the time without
        // activity there, minus one normal turnaround. It is added to their estimate below, so
        // during a long stall the slow site eventually becomes the better choice.
        let stalled_for = self.now.since(held_since.max(others.active_at)) - others.fastest;
        // Use a pessimistic estimate for this site, because a late result costs much more than an
        // idle slot.
        let worst_case = turnaround.long.max(turnaround.usual + Span(turnaround.usual.0 / 4));
        let is_held = is_link_unmeasured
            || is_slower_than(others.fastest) && worst_case > others.finish_in + stalled_for;
        if is_held {
            slow.held.insert(id, held_since);
            let review_at =
                self.now + Span(typical_task.run_time.0 / 8).clamp(MARGIN, REVIEW_INTERVAL_MAX);
            slow.review_at = Some(slow.review_at.unwrap_or(review_at).min(review_at));
            self.estimates.cpus_of(site).record_skip(
                self.now,
                review_at,
                turnaround.usual,
                self.counts.ready,
            );
        }
        is_held
    }

    /// Returns whether to use the child regardless of its speed, because the user chose it or the
    /// next task has already failed elsewhere.
    fn ignores_speed(&self, class: ClassId, child: ChildIndex) -> bool {
        let class = self.classes.get(class);
        let policy = &class.spec.policy;
        let first = self.tasks.iter(&class.queue).next().map(|task| self.tasks.get(task).key);
        self.custom_policy.is_some()
            || policy.algorithm == Algorithm::PreferredHosts
                && self.children.get(child).preference(&policy.preferred) < usize::MAX
            || first.is_some_and(|key| {
                self.moves_of(key) > 0 || self.too_small_disks.contains_key(&key)
            })
    }

    /// Estimates how soon the other sites could finish a class. Returns `None` if no other site
    /// runs the class's category or has a slot for it.
    fn other_sites(&mut self, class: ClassId, own_site: SiteIndex) -> Option<OtherSites> {
        if let Some((key, others)) = self.slow_sites.cached
            && key == (class, own_site)
        {
            return others;
        }
        let category = self.categories.get(self.classes.get(class).category);
        let mut queued = category.estimate.queued;
        let mut free = 0;
        let mut tasks_per_year = 0_u64;
        let mut best_turnaround = None;
        let mut active_at = Time(0);
        for (site, slots) in self.slots_by_site(class, own_site) {
            let work = self.work_at(class, site);
            let turnaround = self.turnaround_with_inputs(class, site);
            // The slots that this category can count on: the slots it occupies, plus the free
            // slots.
            let usable = (u64::from(work.leased).saturating_sub(slots.waiting) + slots.free)
                .min(slots.total);
            queued += slots.waiting;
            if usable > 0 {
                free += slots.free;
                let interval = self.result_interval(class, site, usable);
                tasks_per_year = tasks_per_year.saturating_add(YEAR.0 / interval.0.max(1));
                best_turnaround =
                    best_turnaround.into_iter().chain([(turnaround.usual, turnaround.long)]).min();
                active_at = active_at.max(work.active_at);
            }
        }
        // Divide the tasks without a free slot by the sites' combined throughput. The throughput is
        // per year, so that integer division stays precise.
        let wait = Span(scale(queued.saturating_sub(free), YEAR.0, tasks_per_year)).min(YEAR);
        let others = best_turnaround.map(|(usual, long)| OtherSites {
            fastest: usual,
            finish_in: wait + long,
            active_at,
        });
        self.slow_sites.cached = Some(((class, own_site), others));
        others
    }

    /// Counts the slots for a class at each site except `own_site`.
    fn slots_by_site(&mut self, class: ClassId, own_site: SiteIndex) -> BTreeMap<SiteIndex, Slots> {
        let mut sites: BTreeMap<SiteIndex, Slots> = BTreeMap::new();
        for index in self.children.indices() {
            let child = self.children.get(index);
            if child.site_index == own_site || !self.could_run(class, child) {
                continue;
            }
            let slots = sites.entry(child.site_index).or_default();
            let request = &self.classes.get(class).spec.request;
            let waiting = child.report.as_ref().map_or(0, |site| site.waiting_count());
            slots.total += u64::from(child.class_slots(class, request));
            slots.waiting += u64::from(waiting);
            // Count free slots from our own leases, because a site's report lags behind. Use the
            // report only to rule out sites where tasks are waiting.
            if waiting == 0 && !self.slow_sites.is_held(child.id) {
                slots.free += u64::from(self.children.get_mut(index).free_slots(class, request));
            }
        }
        sites
    }
}

/// Differences below this time are within the noise of round trips and process starts.
const MARGIN: Span = Span::secs(1);
const REVIEW_INTERVAL_MAX: Span = Span::secs(30);
/// The result size at or above which a site must finish its first upload before it gets more tasks.
const LARGE_RESULT_BYTES_MIN: u64 = 1 << 20;
const YEAR: Span = Span::secs(365 * 86_400);
