//! The scheduler's model of one child and of the tasks leased to it.
//!
//! For example, a child with one 8-core shape has four slots for a class of 2-core tasks.
//!
//! If that child holds six leases of the class, four count as **running**. The other two are
//! **prefetched**: they wait at the child, which saves a round trip whenever a task finishes.
//!
//! When a slot becomes free, the child starts a prefetched task without asking. The scheduler
//! mirrors this by counting a prefetched lease as running.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::BuildHasher as _;
use std::num::NonZeroU32;

use muster_proto::counted::{Counted, CountedWorker};
use muster_proto::fit::{Request, names_host};
use muster_proto::limits::{
    LEASES_PER_CHILD_MAX, PREFETCH_MAX, PREFETCH_PER_SLOT_MAX, RESULT_HOLD_MAX,
};
use muster_proto::nodes::JobLayout;
use muster_proto::task::FileRef;
use muster_proto::{Resources, Role, Span, Time};
use rustc_hash::{FxBuildHasher, FxHashSet};

use super::class::{ClassId, ClassTable};
use super::free_shapes::SiteReport;
use super::host_faults::HostRecord;
use super::indices::{CategoryIndex, ChildIndex, SiteIndex, TaskIndex};
use super::quarantine::Health;
use super::resource_sum::{Occupancy, ResourceSum};
use super::run_times::RunTimes;
use super::task_table::TaskList;
use crate::small_map::SmallMap;

/// A parent's id for a child. The same peer keeps its id across reconnects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChildId(pub u32);

/// Whether a child runs its tasks or delegates them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ChildKind {
    /// Runs tasks on its own host.
    Worker,
    /// Schedules tasks on its own children.
    Foreman,
}

impl ChildKind {
    /// The kind of a child with this role.
    pub fn of(role: Role) -> Self {
        if role == Role::Foreman { ChildKind::Foreman } else { ChildKind::Worker }
    }

    /// Returns how many cached files the scheduler remembers for this kind of child. A foreman gets
    /// more, because it caches the files for its whole site.
    pub(super) fn files_max(self) -> usize {
        match self {
            ChildKind::Worker => 4_096,
            ChildKind::Foreman => 65_536,
        }
    }
}

/// The leases of one class at one child.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClassLeases {
    /// The number of tasks of the class that the child can run at once.
    pub slots: u32,
    running: u32,
    pub prefetched: u32,
    /// Whether a refill is in progress. A refill starts when the prefetched tasks run low, and ends
    /// when the limit is reached.
    is_prefetching: bool,
    /// The time that the prefetched leases keep the child busy, as estimated when each was added.
    prefetched_ns: u64,
    /// The time that a task spends at a foreman in addition to its run time: round trip, staging
    /// and storing.
    overhead: Span,
    /// The probe is the one lease that is being timed to measure `overhead`. This holds its task,
    /// and the time at which it got a free slot.
    probe: Option<(TaskIndex, Time)>,
}

impl ClassLeases {
    /// Returns whether a lease is prefetched although the class has a free slot.
    fn can_start_prefetched(&self) -> bool {
        self.prefetched > 0 && self.running < self.slots
    }

    /// Starts measuring the overhead with a lease that can start immediately, unless a measurement
    /// is already in progress.
    pub fn begin_probe(&mut self, task: TaskIndex, now: Time) {
        self.probe.get_or_insert((task, now));
    }

    /// Updates the overhead when a lease ends. For example, if the probe was leased 12 s ago and
    /// its task ran for 10 s, a sample of 2 s is averaged into the estimate.
    ///
    /// The estimate also shrinks a little when any other task ends after at least `PREFETCH_MAX`.
    /// Otherwise an estimate that is too high would never be corrected: it causes so much
    /// prefetching that no slot is ever free, and a new probe needs a free slot.
    pub fn end_probe(&mut self, task: TaskIndex, now: Time, run_time: Option<Span>) {
        if let Some((_, since)) = self.probe.take_if(|(probe, _)| *probe == task)
            && let Some(run_time) = run_time
        {
            let sample = now.since(since).0.saturating_sub(run_time.0);
            let old_estimate = Some(self.overhead.0).filter(|overhead| *overhead > 0);
            self.overhead = Span(sample.midpoint(old_estimate.unwrap_or(sample)));
        } else if run_time >= Some(PREFETCH_MAX) {
            self.overhead.0 -=
                self.overhead.0 / (OVERHEAD_DECAY_DIVISOR * u64::from(self.slots.max(1)));
        }
    }

    /// Returns how many tasks with run time `mean` must be prefetched to keep the slots busy during
    /// the overhead.
    ///
    /// On a saturated link, more prefetching increases the overhead, which would cause even more
    /// prefetching. The result is therefore capped at one task per slot or `PREFETCH_MAX` of work,
    /// whichever is greater.
    fn tasks_in_overhead(&self, mean: Span) -> u64 {
        let overhead = self.overhead.min(mean.max(PREFETCH_MAX)).0;
        let work = u64::from(self.slots).saturating_mul(overhead);
        let mean = mean.max(RUN_TIME_MIN).0;
        // Round down if the overhead is negligible, and up otherwise.
        if overhead < mean / NOTABLE_OVERHEAD_DIVISOR { work / mean } else { work.div_ceil(mean) }
    }

    /// Whether fewer tasks wait at the child than it could run at once.
    pub fn has_few_prefetched(&self) -> bool {
        self.prefetched < self.slots
    }
}

/// The scheduler's state for one worker or foreman.
#[derive(Debug)]
pub(super) struct Child {
    pub id: ChildId,
    pub kind: ChildKind,
    pub site: String,
    pub site_index: SiteIndex,
    pub host: String,
    /// Identifies the host. Workers with the same id have the same programs.
    pub host_id: u64,
    /// The evidence about whether each class works on this child.
    pub host_records: SmallMap<ClassId, HostRecord>,
    /// A foreman's latest backlog report on its current link.
    pub report: Option<Box<SiteReport>>,
    /// The name of the child's process.
    pub name: String,
    /// The sites below a foreman.
    pub sites_below: Vec<String>,
    /// The child's position in join order. Positions are never reused.
    pub join_order: NonZeroU32,
    /// An id that changes whenever the child offers resources again after withdrawing them. A task
    /// that avoids this child stores the id, so the avoidance ends when the id changes.
    pub offer_period_id: NonZeroU32,
    pub index: ChildIndex,
    /// Whether placement on this child is suspended.
    pub is_paused: bool,
    /// Whether the worker's pool will cancel its batch job once the worker is idle.
    pub is_retiring: bool,
    /// Whether the child is a worker that reports each result up to `RESULT_HOLD_MAX` late.
    pub holds_results: bool,
    /// The offered shapes, each with its number of workers.
    pub shapes: Vec<(Resources, u32)>,
    /// The number of one-core tasks that fit the shapes.
    pub core_slots: u32,
    /// The sum of the shapes.
    total: ResourceSum,
    /// The resources that the running leases occupy.
    used: Occupancy,
    /// The kinds of workers that have counted resources, each with its number of workers.
    pub counted_workers: Vec<(CountedWorker, u32)>,
    /// The total counted resources of `counted_workers`.
    counted_total: Counted,
    by_class: SmallMap<ClassId, ClassLeases>,
    prefetched: u32,
    prefetched_ns: u64,
    /// The classes of the prefetched leases, in the order in which the child starts them. Entries
    /// may be stale.
    next_classes: VecDeque<ClassId>,
    pub leases: TaskList,
    /// The sequence number of the child's last entry in the change log of `ChildTable`.
    pub last_log_entry: u64,
    /// Run times at this child, by category.
    pub run_times: SmallMap<CategoryIndex, RunTimes>,
    pub files: AssumedFiles,
    /// The `file_prefix` of the largest input of each task that recently ended at a foreman. The
    /// scheduler prefers to send tasks with these inputs, because a newly idle worker has them.
    pub ended_task_inputs: VecDeque<u64>,
    /// Classes that the child must not run even if they fit. Either the child has refused the
    /// class, the class excludes the child by name, or the class's tasks keep failing on the child.
    pub excluded: BTreeSet<ClassId>,
    /// The child's workers that have features, or `None` if they are not all known.
    pub featured: Option<Vec<muster_proto::features::FeaturedWorker>>,
    pub health: Health,
    /// When the child will exit, and how much time it had left when it announced that.
    pub ends: Option<(Time, Span)>,
}

impl Child {
    /// Creates a child that has offered nothing and holds nothing.
    pub fn new(id: ChildId, kind: ChildKind, join_order: NonZeroU32, index: ChildIndex) -> Self {
        Self {
            id,
            kind,
            site: String::new(),
            host: String::new(),
            host_id: id.0.into(),
            host_records: SmallMap::new(),
            report: None,
            site_index: SiteIndex::default(),
            name: String::new(),
            sites_below: Vec::new(),
            join_order,
            offer_period_id: join_order,
            index,
            is_paused: false,
            is_retiring: false,
            holds_results: false,
            shapes: Vec::new(),
            core_slots: 0,
            total: ResourceSum::default(),
            used: Occupancy::default(),
            counted_workers: Vec::new(),
            counted_total: Counted::NONE,
            by_class: SmallMap::new(),
            prefetched: 0,
            prefetched_ns: 0,
            next_classes: VecDeque::new(),
            leases: TaskList::EMPTY,
            last_log_entry: 0,
            run_times: SmallMap::new(),
            files: AssumedFiles::default(),
            ended_task_inputs: VecDeque::new(),
            excluded: BTreeSet::new(),
            featured: None,
            health: Health::default(),
            ends: None,
        }
    }

    /// Whether the child may be given work.
    pub fn is_placeable(&self) -> bool {
        !self.is_paused && !self.health.is_quarantined() && !self.shapes.is_empty()
    }

    /// Derives a worker's `host_id` from its site, host name and search paths.
    pub fn identify_host(&mut self, search_paths: u64) {
        if self.kind == ChildKind::Worker {
            let host = (&self.site, &self.host, search_paths);
            // The top bit avoids collisions with child ids, which are the default host ids.
            self.host_id = FxBuildHasher.hash_one(host) | 1 << 63;
        }
    }

    /// Whether a name from `--exclude` matches the child's site or, for a worker, its name or host.
    pub fn has_name_among(&self, names: &[String]) -> bool {
        let is_worker = self.kind == ChildKind::Worker;
        names.iter().any(|name| {
            *name == self.site || is_worker && (*name == self.name || names_host(name, &self.host))
        })
    }

    /// Returns the number of tasks with this request that fit the child. A task cannot span
    /// workers, so two 3-core workers fit two 2-core tasks, not three.
    pub fn slots(&self, request: &Request) -> u32 {
        slots(&self.shapes, &self.counted_workers, request)
    }

    /// Returns [`Child::slots`] for a class, from the cache if possible.
    pub fn class_slots(&self, class: ClassId, request: &Request) -> u32 {
        let cached = self.by_class.get(class);
        cached.map_or_else(|| self.slots(request), |leases| leases.slots)
    }

    /// Returns the number of leases of a class that are assumed to be running.
    pub fn running_count(&self, class: ClassId) -> u32 {
        self.by_class.get(class).map_or(0, |leases| leases.running)
    }

    /// Returns a class's entry, creating it if necessary. Drops unused entries if too many are
    /// cached.
    pub fn class_leases(&mut self, class: ClassId, request: &Request) -> &mut ClassLeases {
        if self.by_class.len() >= CLASSES_CACHED_MAX + self.leases.length as usize
            && !self.by_class.contains_key(class)
        {
            self.by_class.retain(|_, leases| leases.running + leases.prefetched > 0);
        }
        let shapes = &self.shapes;
        let counted = &self.counted_workers;
        self.by_class.or_insert_with(class, || ClassLeases {
            slots: slots(shapes, counted, request),
            ..ClassLeases::default()
        })
    }

    /// Passes the end of a lease to a foreman's overhead estimate. `run_time` is `None` if the task
    /// did not run to completion.
    pub fn end_probe(
        &mut self,
        class: ClassId,
        task: TaskIndex,
        now: Time,
        run_time: Option<Span>,
    ) {
        if self.kind == ChildKind::Foreman
            && let Some(leases) = self.by_class.get_mut(class)
        {
            leases.end_probe(task, now, run_time);
        }
    }

    /// Whether the child has the resources to start a task of `class` immediately. The caller
    /// checks its eligibility.
    pub fn has_free_slot(&mut self, class: ClassId, request: &Request) -> bool {
        if !self.has_room_for(request) {
            return false;
        }
        let ClassLeases { slots, running, .. } = *self.class_leases(class, request);
        running < slots
            && self.health.allows_lease(self.leases.length)
            && self.leases.length < LEASES_PER_CHILD_MAX
    }

    /// The number of tasks of `class` that fit beside the running leases.
    pub fn free_slots(&mut self, class: ClassId, request: &Request) -> u32 {
        let ClassLeases { slots, running, .. } = *self.class_leases(class, request);
        if self.has_free_slot(class, request) {
            (slots - running).min(self.unleased().slots(request))
        } else {
            0
        }
    }

    /// Whether the child may prefetch a task of `class`. `mean` is the class's mean run time, and
    /// `queue_share` is the child's even share of the queued tasks.
    ///
    /// A worker with several masters prefetches little, because prefetched tasks would delay the
    /// tasks of a master that is below its fair share.
    ///
    /// A child may always prefetch a few round trips of work regardless of `queue_share`, because
    /// dividing so little work among children would cost more than it gains. A large prefetch is
    /// refilled when half of it is used up, not one task at a time, so that short tasks are sent in
    /// batches.
    pub fn may_prefetch(
        &mut self,
        class: ClassId,
        request: &Request,
        mean: Span,
        queue_share: u64,
        has_several_masters: bool,
    ) -> bool {
        if !self.health.allows_lease(self.leases.length) {
            return false;
        }
        let total_prefetched_ns = self.prefetched_ns;
        let mut leases = *self.class_leases(class, request);
        if self.holds_results {
            leases.overhead = mean.min(RESULT_HOLD_MAX);
        }
        let slots = u64::from(leases.slots);
        let other_classes_time = Span((total_prefetched_ns - leases.prefetched_ns) / 1_000);
        let tasks_in = |span: Span, mean: Span| slots.saturating_mul(span.0) / mean.0.max(1);
        let overhead_tasks = leases.tasks_in_overhead(mean);
        // `min_share` is the number of tasks that are allowed regardless of `queue_share`. It
        // assumes at least `RUN_TIME_MIN` per task, because the measured tasks may have done
        // nothing. It counts `overhead_tasks` twice, because a refill starts only when half of the
        // tasks are used up.
        let min_share = tasks_in(MIN_SHARE_SPAN, mean.max(RUN_TIME_MIN)) + 2 * overhead_tasks;
        let window = if has_several_masters && self.kind == ChildKind::Worker {
            SHARED_PREFETCH_MAX
        } else {
            PREFETCH_MAX
        };
        // Prefetch at most `window` of work across all classes, plus tasks to cover the overhead.
        // Then apply the per-slot cap and the child's share of the queue.
        let limit = tasks_in(window - other_classes_time, mean)
            .saturating_add(overhead_tasks.min(slots))
            .min(slots * u64::from(PREFETCH_PER_SLOT_MAX))
            .min(queue_share.max(min_share));
        let prefetched = u64::from(leases.prefetched);
        let refill_at =
            if limit < BATCH_REFILL_THRESHOLD { limit } else { (limit / 2).max(overhead_tasks) };
        let leases = self.class_leases(class, request);
        leases.is_prefetching =
            prefetched < limit && (leases.is_prefetching || prefetched <= refill_at);
        leases.is_prefetching && self.leases.length < LEASES_PER_CHILD_MAX
    }

    /// Adds a lease of `class`, as running if a slot is free and as prefetched otherwise. Prefetch
    /// limits are not checked.
    ///
    /// Returns whether the lease counts as running.
    pub fn add_lease(&mut self, class: ClassId, request: &Request, mean: Option<Span>) -> bool {
        let fits = self.has_room_for(request);
        let leases = self.class_leases(class, request);
        if fits && leases.running < leases.slots {
            leases.running += 1;
            self.used.add(request);
            return true;
        }
        // A task with an unknown run time is assumed to fill the whole prefetch window.
        let busy_ns = match mean {
            Some(mean) => mean.0.saturating_mul(1_000) / u64::from(leases.slots.max(1)),
            None => PREFETCH_MAX.0 * 1_000,
        };
        let busy_ns = busy_ns.min(PREFETCHED_NS_MAX);
        leases.prefetched += 1;
        leases.prefetched_ns += busy_ns;
        self.prefetched += 1;
        self.prefetched_ns += busy_ns;
        if self.next_classes.len() > 2 * self.prefetched as usize + NEXT_CLASSES_MIN {
            // Drop the entries once most are stale. This only happens when leases are recalled.
            self.next_classes.clear();
        }
        self.next_classes.push_back(class);
        false
    }

    /// Removes a lease of `class`, and updates the counts in `classes`, whose `change_*` methods
    /// take the number of tasks added and the number removed.
    pub fn remove_lease(&mut self, class: ClassId, request: &Request, classes: &mut ClassTable) {
        let leases = self.class_leases(class, request);
        if leases.running == 0 {
            self.remove_prefetched(class);
            classes.change_prefetched(class, 0, 1);
            return;
        }
        // Assume that the lease was running. If it was prefetched, `start_prefetched` refills the
        // slot, which corrects the counts.
        let has_successor = leases.prefetched > 0 && leases.running <= leases.slots;
        self.used.subtract(request);
        if has_successor && self.next_classes.front() == Some(&class) && self.has_room_for(request)
        {
            // Usually the next lease has the same class, so the running totals do not change.
            self.next_classes.pop_front();
            self.remove_prefetched(class);
            self.used.add(request);
            classes.change_prefetched(class, 0, 1);
        } else {
            self.class_leases(class, request).running -= 1;
            classes.change_running(class, 0, 1);
        }
        self.start_prefetched(classes);
    }

    /// Replaces the child's shapes, and reassigns its leases to slots.
    pub fn set_offer(&mut self, shapes: &[(Resources, u32)], classes: &mut ClassTable) {
        self.shapes = shapes.iter().copied().filter(|(_, count)| *count > 0).collect();
        // Clear the exclusions, because a foreman may have different workers now.
        self.excluded.clear();
        (self.host_records.iter_mut()).for_each(|(_, record)| record.end_exclusion());
        self.core_slots = slots(&self.shapes, &[], &Resources::cores(1).into());
        self.total = ResourceSum::default();
        for (shape, count) in &self.shapes {
            self.total.add(&(*shape).into(), *count);
        }
        self.counted_total = Counted::NONE;
        for (worker, count) in &self.counted_workers {
            self.counted_total.add(&worker.counted, *count);
        }
        self.used = Occupancy::default();
        self.by_class.retain(|_, leases| leases.running + leases.prefetched > 0);
        // Count every lease as prefetched. `start_prefetched` then promotes the leases that fit the
        // new shapes.
        let mut by_class = std::mem::take(&mut self.by_class);
        for (class, leases) in by_class.iter_mut() {
            leases.slots = self.slots(&classes.get(class).spec.request);
            self.prefetched += leases.running;
            leases.prefetched += leases.running;
            classes.change_running(class, 0, leases.running);
            classes.change_prefetched(class, leases.running, 0);
            leases.running = 0;
        }
        self.by_class = by_class;
        self.start_prefetched(classes);
    }

    /// Forgets a class that has no tasks.
    pub fn forget_class(&mut self, class: ClassId) {
        self.by_class.remove(class);
        self.excluded.remove(&class);
        self.host_records.remove(class);
    }

    /// Returns the number of prefetched leases of each class.
    pub fn prefetched_by_class(&self) -> impl Iterator<Item = (ClassId, u32)> {
        let counts = self.by_class.iter();
        counts.map(|(class, leases)| (class, leases.prefetched)).filter(|(_, count)| *count > 0)
    }

    /// Returns the number of leases that wait for a slot at the child.
    pub fn prefetched_leases(&self) -> u64 {
        u64::from(self.prefetched)
    }

    /// Returns the sum of the child's shapes.
    pub fn total(&self) -> &ResourceSum {
        &self.total
    }

    /// Returns the position of the child's host or site in `preferred`, or `usize::MAX` if neither
    /// is listed.
    pub fn preference(&self, preferred: &[String]) -> usize {
        let matches_child = |name: &String| {
            *name == self.host || *name == self.site || self.sites_below.contains(name)
        };
        preferred.iter().position(matches_child).unwrap_or(usize::MAX)
    }

    /// Notes the largest input of a task that has ended.
    pub fn note_ended_task_input(&mut self, file: u64) {
        if self.kind == ChildKind::Foreman {
            self.ended_task_inputs.push_back(file);
            if self.ended_task_inputs.len() > ENDED_INPUTS_MAX {
                self.ended_task_inputs.pop_front();
            }
        }
    }

    /// Returns the cores that no running lease occupies, in thousandths.
    pub fn free_cores_milli(&self) -> u64 {
        self.total.cores_milli - self.used.sum.cores_milli
    }

    /// Returns the resources that no running lease occupies.
    pub fn unleased(&self) -> ResourceSum {
        let mut free = self.total;
        free.subtract_sum(&self.used.sum);
        free
    }

    /// Whether the child is a foreman that reports waiting tasks.
    pub fn has_backlog(&self) -> bool {
        self.report.as_ref().is_some_and(|site| !site.waiting.is_empty())
    }

    /// Returns the classes that have leases here, each with its number of running leases.
    pub fn leased_classes(&self) -> impl Iterator<Item = (ClassId, u32)> {
        let leased =
            self.by_class.iter().filter(|(_, leases)| leases.running + leases.prefetched > 0);
        leased.map(|(class, leases)| (class, leases.running))
    }

    /// Returns the resources that the running leases occupy.
    pub fn used(&self) -> &Occupancy {
        &self.used
    }

    /// Whether a request fits beside the running leases.
    fn has_room_for(&self, request: &Request) -> bool {
        self.has_room_beside(&self.used, request)
    }

    /// Whether a request would fit if `used` were occupied.
    #[inline]
    pub fn has_room_beside(&self, used: &Occupancy, request: &Request) -> bool {
        used.sum.leaves_room_for(&self.total, request)
            && (request.counted.is_empty()
                || request.counted.times_in_remaining(&used.counted, &self.counted_total) > 0)
    }

    /// Counts a prefetched lease as running. Returns whether there was one that fits.
    fn start_one(&mut self, class: ClassId, classes: &mut ClassTable) -> bool {
        let request = &classes.get(class).spec.request;
        if !self.class_leases(class, request).can_start_prefetched() || !self.has_room_for(request)
        {
            return false;
        }
        self.remove_prefetched(class);
        self.class_leases(class, request).running += 1;
        self.used.add(request);
        classes.change_running(class, 1, 0);
        classes.change_prefetched(class, 0, 1);
        true
    }

    /// Promotes prefetched leases to running in arrival order, until no more fit.
    fn start_prefetched(&mut self, classes: &mut ClassTable) {
        while self.prefetched > 0
            && let Some(class) = self.next_classes.pop_front()
        {
            let has_prefetched =
                self.by_class.get(class).is_some_and(|leases| leases.prefetched > 0);
            if has_prefetched && !self.start_one(class, classes) {
                self.next_classes.push_front(class);
                break;
            }
        }
        if self.prefetched == 0 {
            self.next_classes.clear();
            return;
        }
        let with_prefetched: Vec<ClassId> = self
            .by_class
            .iter()
            .filter(|(_, leases)| leases.can_start_prefetched())
            .map(|(class, _)| class)
            .collect();
        // Try every class, because later leases may fit even if the next lease does not.
        for class in with_prefetched {
            while self.start_one(class, classes) {}
        }
    }

    fn remove_prefetched(&mut self, class: ClassId) {
        if let Some(leases) = self.by_class.get_mut(class) {
            let busy_ns = leases.prefetched_ns / u64::from(leases.prefetched);
            leases.prefetched -= 1;
            leases.prefetched_ns -= busy_ns;
            // The last lease also removes the rounding remainder.
            let remainder_ns =
                if leases.prefetched == 0 { std::mem::take(&mut leases.prefetched_ns) } else { 0 };
            self.prefetched -= 1;
            self.prefetched_ns -= busy_ns + remainder_ns;
        }
    }

    /// Checks the counters against `leased`, the actual number of leases in each class.
    pub fn check(&self, classes: &ClassTable, leased: &BTreeMap<ClassId, u32>) {
        let mut used = ResourceSum::default();
        let mut prefetched = 0;
        let mut prefetched_ns = 0;
        for (class, leases) in self.by_class.iter() {
            let request = &classes.get(class).spec.request;
            assert_eq!(
                leases.slots,
                self.slots(request),
                "the cached slot count matches the shapes"
            );
            assert!(
                leases.running <= leases.slots,
                "a class has no more running leases than slots"
            );
            assert!(
                leases.prefetched == 0
                    || leases.running == leases.slots
                    || !self.has_room_for(request),
                "no lease waits for a slot that is free"
            );
            let held = leased.get(&class).copied().unwrap_or(0);
            assert_eq!(
                leases.running + leases.prefetched,
                held,
                "every lease is running or prefetched"
            );
            used.add(request, leases.running);
            prefetched += leases.prefetched;
            prefetched_ns += leases.prefetched_ns;
        }
        assert!(
            leased.keys().all(|class| self.by_class.contains_key(*class)),
            "every lease is counted in its class"
        );
        assert_eq!(
            (prefetched, prefetched_ns),
            (self.prefetched, self.prefetched_ns),
            "prefetched leases are counted"
        );
        assert_eq!(used, self.used.sum, "running leases are counted");
        let fits_total = self.used.sum.leaves_room_for(&self.total, &Request::default());
        assert!(fits_total, "running leases fit the shapes together");
    }
}

/// Returns the number of tasks with this request that fit the workers, counting each worker
/// separately.
fn slots(shapes: &[(Resources, u32)], counted: &[(CountedWorker, u32)], request: &Request) -> u32 {
    let slot_counts =
        shapes.iter().map(|(shape, count)| request.times_in_shape(shape).saturating_mul(*count));
    let by_shapes = slot_counts.fold(0, u32::saturating_add);
    if request.counted.is_empty() {
        // `shapes` includes the workers that own jobs of several nodes, and run no other task.
        let owners = counted.iter().filter(|(worker, _)| JobLayout::of(&worker.counted).is_some());
        let their_slots = owners
            .map(|(worker, count)| request.times_in_shape(&worker.shape).saturating_mul(*count));
        return their_slots.fold(by_shapes, u32::saturating_sub);
    }
    let slot_counts = counted.iter().map(|(worker, count)| {
        request.times_in(&worker.shape, &worker.counted).saturating_mul(*count)
    });
    by_shapes.min(slot_counts.fold(0, u32::saturating_add))
}

/// The most recent files that a child probably has, because tasks that need them were placed there.
#[derive(Debug, Default)]
pub(super) struct AssumedFiles {
    /// The digest prefix of each file.
    prefixes: FxHashSet<u64>,
    by_age: VecDeque<u64>,
}

impl AssumedFiles {
    /// Notes that the child has or fetches `file`. Forgets the oldest beyond `files_max`.
    pub fn insert(&mut self, file: FileRef, files_max: usize) {
        let prefix = file_prefix(file);
        if self.prefixes.insert(prefix) {
            self.by_age.push_back(prefix);
        }
        while self.by_age.len() > files_max {
            if let Some(oldest) = self.by_age.pop_front() {
                self.prefixes.remove(&oldest);
            }
        }
    }

    /// Notes that the child does not have `file`. Costs O(files remembered).
    pub fn remove(&mut self, file: FileRef) {
        let prefix = file_prefix(file);
        if self.prefixes.remove(&prefix) {
            self.by_age.retain(|known| *known != prefix);
        }
    }

    /// Returns the digest prefixes of up to `limit` files, newest first.
    pub fn latest(&self, limit: usize) -> impl Iterator<Item = u64> {
        self.by_age.iter().rev().take(limit).copied()
    }

    /// Returns the number of bytes of `files` that the child probably has.
    pub fn bytes_of(&self, files: &[FileRef]) -> u64 {
        let held = files.iter().filter(|file| self.prefixes.contains(&file_prefix(**file)));
        held.fold(0, |sum, file| sum.saturating_add(file.bytes))
    }
}

/// Returns the first eight bytes of a file's digest, which are enough for a placement hint.
pub(super) fn file_prefix(file: FileRef) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = file.digest.0;
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

/// The maximum length of `ended_task_inputs`, which covers the tasks that may end within one round
/// trip.
const ENDED_INPUTS_MAX: usize = 1_024;
/// The amount of work that a child may prefetch regardless of its share of the queue: a few round
/// trips within a site.
const MIN_SHARE_SPAN: Span = Span::millis(10);
/// The maximum work that a worker with several masters prefetches: several round trips within a
/// site.
const SHARED_PREFETCH_MAX: Span = Span::millis(250);
/// An overhead of at least 1/N of the run time justifies a prefetched task, even at a site with one
/// slot.
const NOTABLE_OVERHEAD_DIVISOR: u64 = 10;
/// The overhead estimate shrinks by 1/N while each slot runs one task.
const OVERHEAD_DECAY_DIVISOR: u64 = 8;
/// The assumed minimum run time of a program.
const RUN_TIME_MIN: Span = Span(200);
/// The number of stale entries that `next_classes` may always keep.
const NEXT_CLASSES_MIN: usize = 64;
/// The prefetch limit, in tasks, at or above which tasks are prefetched in batches.
const BATCH_REFILL_THRESHOLD: u64 = 64;
/// The maximum number of classes without leases whose slot counts a child caches. The counts are
/// cheap to recompute.
const CLASSES_CACHED_MAX: usize = 1_024;
/// The cap on the estimated time of one prefetched lease, so that a sum over millions cannot
/// overflow. The value is 18 minutes, far above any prefetch limit.
const PREFETCHED_NS_MAX: u64 = 1 << 40;
const _: () = assert!(
    PREFETCHED_NS_MAX > 100 * PREFETCH_MAX.0 * 1_000,
    "a capped lease still reaches the prefetch limit"
);
