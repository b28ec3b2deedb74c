//! The scheduler, which decides which ready task goes to which child.
//!
//! A task enters through [`Scheduler::enqueue`] or [`Scheduler::adopt`], and leaves through
//! [`Scheduler::complete`], [`Scheduler::remove`] or `forget`. To retry a task, the caller removes
//! it and enqueues it again.
//!
//! ```text
//! enqueue ──> ready ──place──> leased ──mark_started──> running ──complete──> gone
//!               ^                 │                        │
//!               └──── enqueue ────┴──────── remove ────────┘
//! ```
//!
//! [`Scheduler::place`] visits the classes in the order that `service_order` defines, and considers
//! the children that `eligibility` allows. If the first task of a class fits nowhere, later classes
//! may overtake it, except on the workers that are reserved for it (see `reservation`).
//!
//! A task fits a child only if the task's request fits one of the shapes that the child offers.
//!
//! The free slots of all children are filled first. Children then prefetch tasks, so that they are
//! not idle for a round trip. Prefetching follows these rules:
//!
//! - Nothing is prefetched until run times have been measured.
//! - A child prefetches at most `limits::PREFETCH_MAX` of work, and at most an even share of the
//!   queue.
//! - A site gets extra tasks to cover its overhead, such as staging.
//! - If class A waits for a slot, the classes after A are not prefetched on any child that could
//!   run A.
//!
//! These modules deal with children that fail or fall behind:
//!
//! - `quarantine`: a child on which every task fails gets work at growing intervals.
//! - `host_faults`: a child on which one class fails gets no more tasks of that class.
//! - `recall`: a task is taken back if it waits at one child while another has a free slot.
//! - `overdue`: a task is taken back if its inputs are held up by a slow link.
//! - `slow_sites`: a slow site gets no task that the other sites would finish sooner.
//!
//! The scheduler is deterministic: it uses integers, ordered sets and one seeded generator, and
//! breaks ties by the order in which children joined. Callers pass in the time, and handle
//! attempts, retries, links and journals.

mod avoidance;
mod check;
mod child;
mod child_table;
mod class;
mod demand;
mod drains;
mod eligibility;
mod estimates;
mod exclusions;
mod explain;
mod file_groups;
mod free_shapes;
mod host_faults;
mod indices;
mod interruptions;
mod ladder;
mod leases_ahead;
mod limits;
mod membership;
mod overdue;
mod own_policy;
mod parking;
mod pass;
mod placement;
mod project_resources;
mod quarantine;
mod recall;
mod reservation;
mod reserves;
mod resource_sum;
mod run_times;
mod scarcity;
mod service_order;
mod shares;
mod slow_sites;
mod speculation;
mod stragglers;
mod suitability;
mod task_queue;
mod task_table;
mod too_large;

pub use child::{ChildId, ChildKind};
pub use class::{ClassId, ClassSpec, LimitGroup};
pub use explain::{QueuedTasks, SubmitterTasks, WaitReason};
pub use free_shapes::FreeShapes;
pub use host_faults::{HostRun, HostVerdict, MoveScope};
pub use own_policy::{Candidate, PlacementPolicy};
pub use placement::{Placement, PlacementProgress, TaskInputs};
pub use quarantine::Quarantine;
pub use reserves::{QueueWalk, ReserveHint, ReserveSlots};
pub use shares::SharePercentages;
pub use stragglers::Stragglers;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::rng::Rng;
use muster_proto::task::Algorithm;
use muster_proto::{MasterId, Resources, Span, TaskKey, TemplateId, Time};

use self::child_table::{ChildRef, ChildTable};
use self::class::{Class, ClassTable};
use self::drains::Drains;
use self::estimates::Estimates;
use self::file_groups::FileGroups;
use self::host_faults::HostFaults;
use self::indices::{ChildIndex, TaskIndex};
use self::interruptions::Affinity;
use self::limits::Limits;
use self::overdue::SearchTimer;
use self::pass::Pass;
use self::project_resources::ProjectResources;
use self::recall::Recalled;
use self::reservation::Reservations;
use self::resource_sum::ResourceSum;
use self::run_times::{Categories, RunTimes};
use self::scarcity::WorkerCensus;
use self::service_order::{Rank, ServiceOrder};
use self::slow_sites::SlowSites;
use self::stragglers::Aborts;
use self::task_table::{NO_TASK, SchedulingState, TaskTable, default_position};

/// The queues, children and leases of one master or foreman.
#[derive(Debug)]
pub struct Scheduler {
    tasks: TaskTable,
    classes: ClassTable,
    children: ChildTable,
    categories: Categories,
    file_groups: FileGroups,
    order: ServiceOrder,
    /// The progress of the current round of `place` over the queues.
    pass: Pass,
    /// The workers that are kept free for large waiting tasks.
    reservations: Reservations,
    /// The waiting tasks that sites hold in reserve, to start while their master is unreachable.
    /// Unrelated to `reservations`.
    reserved: reserves::ReservedTasks,
    /// Used to find the classes that only a scarce kind of worker can run.
    census: WorkerCensus,
    estimates: Estimates,
    slow_sites: SlowSites,
    /// Paces the search for tasks whose inputs are overdue.
    download_search: SearchTimer,
    /// Paces the search for tasks whose results are overdue.
    result_search: SearchTimer,
    /// The last recall of each unfinished task that was taken back from a site.
    recalled: BTreeMap<TaskKey, Recalled>,
    drains: Drains,
    /// The classes that have an `--exclude` list.
    classes_with_exclusions: BTreeSet<ClassId>,
    host_faults: HostFaults,
    /// The tasks that temporarily avoid a child, ordered by the time at which the avoidance ends.
    avoiding: VecDeque<(Time, TaskKey)>,
    counts: Counts,
    /// The unfinished tasks that were aborted as stragglers.
    straggler_aborts: BTreeMap<TaskKey, Aborts>,
    /// The child that each interrupted task prefers or avoids for its next lease.
    affinities: BTreeMap<TaskKey, Affinity>,
    /// The children whose disks were too small for each task.
    too_small_disks: BTreeMap<TaskKey, Vec<ChildId>>,
    limits: Limits,
    project_resources: ProjectResources,
    /// The tasks with a speculative run.
    speculated_tasks: BTreeSet<TaskKey>,
    /// Classes with running attempts that may become stragglers.
    watched_classes: BTreeSet<ClassId>,
    /// The most recent time that the caller passed in.
    now: Time,
    /// The quarantined children, each with the end of its quarantine.
    quarantined: BTreeSet<(Time, ChildIndex)>,
    /// The total resources of all children.
    total_resources: ResourceSum,
    /// The number of leases that wait for a slot at their child.
    prefetched_count: u64,
    /// The foremen that report waiting tasks, or have not sent a report yet.
    backlogged_foremen: BTreeSet<ChildId>,
    /// The number of children that are foremen.
    foreman_count: u32,
    rng: Rng,
    custom_policy: Option<std::sync::Arc<dyn PlacementPolicy>>,
    /// A scratch buffer for the children that could take the current task, kept to avoid
    /// allocations.
    candidates: Vec<ChildRef>,
}

/// The numbers of ready and leased tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Tasks that wait in a queue.
    pub ready: u64,
    /// Tasks that a child holds.
    pub leased: u64,
}

impl Scheduler {
    /// Creates a scheduler without children and tasks. `seed` determines the choices of
    /// `Algorithm::Random`.
    pub fn new(seed: u64) -> Self {
        Self {
            tasks: TaskTable::new(),
            classes: ClassTable::default(),
            children: ChildTable::default(),
            categories: Categories::default(),
            file_groups: FileGroups::default(),
            order: ServiceOrder::default(),
            pass: Pass::default(),
            reservations: Reservations::default(),
            reserved: reserves::ReservedTasks::default(),
            census: WorkerCensus::default(),
            estimates: Estimates::default(),
            slow_sites: SlowSites::default(),
            download_search: SearchTimer::default(),
            result_search: SearchTimer::default(),
            recalled: BTreeMap::new(),
            drains: Drains::default(),
            classes_with_exclusions: BTreeSet::new(),
            host_faults: HostFaults::default(),
            avoiding: VecDeque::new(),
            counts: Counts::default(),
            straggler_aborts: BTreeMap::new(),
            affinities: BTreeMap::new(),
            too_small_disks: BTreeMap::new(),
            limits: Limits::default(),
            project_resources: ProjectResources::default(),
            speculated_tasks: BTreeSet::new(),
            watched_classes: BTreeSet::new(),
            now: Time(0),
            quarantined: BTreeSet::new(),
            total_resources: ResourceSum::default(),
            prefetched_count: 0,
            backlogged_foremen: BTreeSet::new(),
            foreman_count: 0,
            rng: Rng::new(seed),
            custom_policy: None,
            candidates: Vec::new(),
        }
    }

    /// Returns the class for `spec`, creating it if necessary. Each call adds a reference, which
    /// [`Scheduler::release_class`] removes.
    ///
    /// A class exists while it has a reference or a task. Its run times are stored by category, and
    /// outlive the class.
    pub fn acquire_class(&mut self, spec: ClassSpec) -> ClassId {
        self.classes.acquire(&spec).unwrap_or_else(|| {
            let category = self.categories.acquire(&spec.category);
            let supply = self.census.supply_for(&spec.request.resources);
            let class_id = self.classes.insert(spec, category, supply);
            self.limits.add_class(class_id, &self.classes.get(class_id).spec);
            self.apply_exclusions(class_id);
            class_id
        })
    }

    /// Undoes one call of [`Scheduler::acquire_class`]. Once a class has no references and no
    /// tasks, its id may be reused.
    pub fn release_class(&mut self, class: ClassId) {
        self.classes.release(class);
        self.remove_unused_class(class);
    }

    /// Adds a task to the queue of its class, in task number order.
    ///
    /// `avoid` names a child that should not get the task, for example because the task just failed
    /// there. It is ignored if no other child could ever run the task. The avoidance ends when the
    /// child withdraws and renews its offer or, if the child is a foreman, after a timeout.
    ///
    /// Does nothing if the task is already known.
    ///
    /// # Panics
    /// Panics if `class` has been released.
    pub fn enqueue(&mut self, key: TaskKey, class: ClassId, avoid: Option<ChildId>) {
        if self.tasks.find(key).is_some() {
            return;
        }
        let avoid = avoid.or_else(|| self.avoided_child(key));
        if let Some(child) = avoid {
            self.limit_avoidance(key, child);
        }
        let avoid = avoid
            .and_then(|child| self.children.find(child))
            .map(|index| self.children.get(index).offer_period_id);
        let position = default_position(key);
        let task = self.tasks.insert(key, class, SchedulingState::Ready { position, avoid });
        self.enter_queue(task);
    }

    /// Moves a ready task ahead of the other tasks with the same submitter and priority.
    pub fn move_to_front(&mut self, key: TaskKey) {
        if let Some(task) = self.tasks.find(key)
            && let SchedulingState::Ready { avoid, .. } = self.tasks.get(task).state
        {
            self.dequeue(task);
            self.file_groups.forget(task);
            // Queues are sorted by position. The task number itself is lower than anything that
            // `default_position` returns, so it puts the task at the front.
            let position = key.task.0;
            self.tasks.get_mut(task).state = SchedulingState::Ready { position, avoid };
            self.enter_queue(task);
        }
    }

    /// Moves all waiting tasks of a class into another class of the same master.
    pub fn move_waiting(&mut self, from: ClassId, to: ClassId) {
        if from == to {
            return;
        }
        let ranks = [from, to].map(|class| self.rank(class));
        while self.classes.get(from).queue.length > 0 {
            let task = self.classes.get(from).queue.first;
            self.classes.get_mut(from).queue.remove(&mut self.tasks, task);
            self.tasks.get_mut(task).class = to;
            self.reserved.note_departure(task, self.tasks.get(task).key);
            self.classes.get_mut(to).queue.insert(&mut self.tasks, task);
        }
        for (class, rank) in [from, to].into_iter().zip(ranks) {
            self.update_rank(class, rank);
        }
    }

    /// Returns a task's template, if its class holds only tasks of that template.
    pub fn template_of(&self, key: TaskKey) -> Option<TemplateId> {
        let task = self.tasks.find(key)?;
        self.classes.get(self.tasks.get(task).class).spec.template
    }

    /// Leases a task to a child that reports already holding it, even if that exceeds the child's
    /// slots. The task may have been ready, leased elsewhere or unknown.
    ///
    /// # Panics
    /// Panics if the child is unknown or `class` has been released.
    pub fn adopt(&mut self, key: TaskKey, class: ClassId, child: ChildId) {
        let child_index =
            self.children.find(child).expect("a child is added before it lists tasks");
        match self.tasks.find(key) {
            None => {
                let state = SchedulingState::Leased { child: child_index, since: self.now };
                let task = self.tasks.insert(key, class, state);
                self.begin_lease(task, child_index);
            }
            Some(task) => match self.tasks.get(task).state.child() {
                Some(holder) if holder == child_index => {}
                Some(_) => {
                    self.end_lease(task);
                    self.begin_lease(task, child_index);
                }
                None => {
                    self.dequeue(task);
                    self.begin_lease(task, child_index);
                }
            },
        }
    }

    /// Forgets a task that was cancelled or ended elsewhere. Returns the child that holds it.
    pub fn forget(&mut self, key: TaskKey) -> Option<ChildId> {
        self.straggler_aborts.remove(&key);
        self.affinities.remove(&key);
        self.recalled.remove(&key);
        let child = self.child_of(key);
        self.remove(key);
        child
    }

    /// Notes that a child has started a task it holds.
    pub fn mark_started(&mut self, now: Time, key: TaskKey) {
        let Some(task) = self.tasks.find(key) else {
            return;
        };
        self.count_start(now, task);
        self.estimates.finish_fetch(now, task);
        let SchedulingState::Leased { child, .. } = self.tasks.get(task).state else {
            return;
        };
        self.watch(task, child, now);
    }

    /// Removes a task that ran for `run_time`, and adds that to the run times of its category.
    pub fn complete(&mut self, key: TaskKey, run_time: Span) {
        let Some(task) = self.tasks.find(key) else {
            return;
        };
        let class_id = self.tasks.get(task).class;
        let category = self.classes.get(class_id).category;
        self.estimates.finish_fetch(self.now, task);
        self.recalled.remove(&key);
        // A recall stops the prefetching of a class. Resume it, now that there is a fresh run time
        // measurement.
        self.classes.get_mut(class_id).was_recalled = false;
        self.classes.change_shares(class_id, |share, _| share.run_times.add(run_time));
        self.categories.get_mut(category).run_times.add(run_time);
        if let Some(child) = self.tasks.get(task).state.child() {
            // Also record the run time for the site and the child. `Algorithm::FastestTime`
            // compares the children's run times.
            let holder = self.children.get_mut(child);
            if self.estimates.site_count > 1 || self.foreman_count > 1 {
                let estimate = &mut self.categories.get_mut(category).estimate;
                self.estimates.add_run(self.now, key, holder.site_index, estimate, run_time);
            }
            holder.end_probe(class_id, task, self.now, Some(run_time));
            holder.run_times.or_insert_with(category, RunTimes::default).add(run_time);
        }
        if !self.straggler_aborts.is_empty() {
            self.straggler_aborts.remove(&key);
        }
        self.remove_task(task);
    }

    /// Removes a task whose lease ended without a result. Unlike [`Scheduler::forget`], remembers
    /// how often it was aborted as a straggler.
    pub fn remove(&mut self, key: TaskKey) {
        if let Some(task) = self.tasks.find(key) {
            self.remove_task(task);
        }
    }

    /// Returns whether the task's child has reported that it started.
    pub fn is_running(&self, key: TaskKey) -> bool {
        let state = self.tasks.find(key).map(|task| self.tasks.get(task).state);
        matches!(state, Some(SchedulingState::Running { .. }))
    }

    /// The child that holds a task.
    pub fn child_of(&self, key: TaskKey) -> Option<ChildId> {
        let child = self.tasks.get(self.tasks.find(key)?).state.child()?;
        Some(self.children.get(child).id)
    }

    /// Sets a master's weight, in thousandths of the default. The weight determines its share of
    /// the children while other masters also have tasks.
    pub fn set_weight(&mut self, master: MasterId, weight: u32) {
        self.classes.projects.set_weight(master, weight);
    }

    /// Returns the actual and the fair share of each master, in percent of the total usage.
    /// Returns nothing if there is only one master.
    pub fn shares(&self) -> Vec<SharePercentages<MasterId>> {
        self.classes.projects.share_percentages(&self.total_resources)
    }

    /// Returns the numbers of waiting and of leased tasks.
    pub fn counts(&self) -> Counts {
        Counts {
            // A speculative run has its own lease, but is not an additional task.
            leased: self.counts.leased - self.speculated_tasks.len() as u64,
            ..self.counts
        }
    }

    /// Returns the number of tasks that a child holds.
    pub fn lease_count(&self, child: ChildId) -> u32 {
        self.children.find(child).map_or(0, |index| self.children.get(index).leases.length)
    }

    /// Returns the number of one-core tasks that a child can run at once.
    pub fn slot_count(&self, child: ChildId) -> u32 {
        self.children.find(child).map_or(0, |index| self.children.get(index).core_slots)
    }

    /// Returns the shapes that a child offers, each with its number of workers.
    pub fn shapes_of(&self, child: ChildId) -> &[(Resources, u32)] {
        let index = self.children.find(child);
        index.map_or(&[], |index| &self.children.get(index).shapes)
    }

    /// Returns the tasks that a child holds, excluding speculative copies. Sorts them on each call.
    pub fn leases_of(&self, child: ChildId) -> impl Iterator<Item = TaskKey> + use<> {
        let leases = self.children.find(child).map(|index| &self.children.get(index).leases);
        let tasks = leases.into_iter().flat_map(|list| self.tasks.iter(list));
        let originals = tasks.filter(|task| !self.is_speculative_copy(*task));
        let mut keys: Vec<TaskKey> = originals.map(|task| self.tasks.get(task).key).collect();
        keys.sort_unstable();
        keys.into_iter()
    }

    /// Leases a task to `child`. The task must not be in a queue or in another child's lease list.
    fn begin_lease(&mut self, task: TaskIndex, child: ChildIndex) {
        self.tasks.get_mut(task).state = SchedulingState::Leased { child, since: self.now };
        if !self.affinities.is_empty() {
            self.affinities.remove(&self.tasks.get(task).key);
        }
        self.count_attempt(task, child);
        let class_id = self.tasks.get(task).class;
        self.reservations.note_lease(class_id, child);
        self.touch_work(class_id, child).leased += 1;
        let class = self.classes.get_mut(class_id);
        class.leased += 1;
        self.project_resources.occupy(&class.spec.project_resources);
        self.counts.leased += 1;
        let mean = self.categories.get(class.category).run_times.recent();
        let holder = self.children.get_mut(child);
        self.tasks.push_back(&mut holder.leases, task);
        self.file_groups.begin_lease(task);
        if let Some(site) = &mut holder.report {
            site.begin_lease(class_id, &class.spec.request);
        }
        // The lease either gets a slot or is prefetched. `1, 0` means one task added and none
        // removed.
        if holder.add_lease(class_id, &class.spec.request, mean) {
            self.classes.change_running(class_id, 1, 0);
        } else {
            self.classes.change_prefetched(class_id, 1, 0);
            self.prefetched_count += 1;
        }
    }

    /// Ends a lease, and unlinks the task from its child's lease list.
    fn end_lease(&mut self, task: TaskIndex) {
        let Some(child) = self.tasks.get(task).state.child() else {
            return;
        };
        self.unwatch(task);
        self.count_end(task);
        let class_id = self.tasks.get(task).class;
        self.estimates.abandon_fetch(self.now, task);
        self.touch_work(class_id, child).leased -= 1;
        // Some masters send their next task only after they get a result. Record when the lease
        // ended, so that the slot can be kept free briefly for that task. See `awaited_master`.
        self.classes.change_shares(class_id, |share, _| share.last_task_ended_at = self.now);
        self.classes.get_mut(class_id).leased -= 1;
        self.counts.leased -= 1;
        let holder = self.children.get_mut(child);
        self.tasks.unlink(&mut holder.leases, task);
        holder.end_probe(class_id, task, self.now, None);
        if let Some(group) = self.file_groups.end_lease(task) {
            holder.note_ended_task_input(group.file);
        }
        let request = self.classes.get(class_id).spec.request.clone();
        self.project_resources.release(&self.classes.get(class_id).spec.project_resources);
        if let Some(site) = &mut holder.report {
            site.end_lease(class_id, &request);
        }
        // The freed slot may let a prefetched lease run, so recount the child's prefetched leases.
        self.prefetched_count -= holder.prefetched_leases();
        holder.remove_lease(class_id, &request, &mut self.classes);
        self.prefetched_count += holder.prefetched_leases();
        self.children.mark_changed(child);
    }

    /// Returns the recent mean run time of a class's category.
    fn typical_run_time(&self, class: ClassId) -> Option<Span> {
        self.categories.get(self.classes.get(class).category).run_times.recent()
    }

    /// Returns how long a task of this class may be expected to run at most: its time limit, or
    /// otherwise twice the recent mean.
    fn run_time_bound(&self, class: ClassId) -> Option<Span> {
        let limit = self.classes.get(class).spec.policy.wall_max;
        limit.or_else(|| self.typical_run_time(class).map(|mean| mean + mean))
    }

    /// Inserts a ready task into its class's queue. The task must not be in any list.
    fn enter_queue(&mut self, task: TaskIndex) {
        let class_id = self.tasks.get(task).class;
        // Read the rank before changing the queue, because it is the key of the class's entry in
        // `order`.
        let old_rank = self.rank(class_id);
        let class = self.classes.get_mut(class_id);
        class.queue.insert(&mut self.tasks, task);
        if class.spec.policy.algorithm == Algorithm::CachedFiles {
            self.file_groups.note_uninspected(task);
        }
        self.counts.ready += 1;
        self.categories.get_mut(class.category).estimate.queued += 1;
        self.update_rank(class_id, old_rank);
    }

    /// Takes a ready task out of its queue.
    fn dequeue(&mut self, task: TaskIndex) {
        let class = self.tasks.get(task).class;
        let old_rank = self.rank(class);
        self.leave_queue(task);
        self.update_rank(class, old_rank);
    }

    /// Takes a ready task out of its queue. This may change the rank of its class, which the caller
    /// must update.
    fn leave_queue(&mut self, task: TaskIndex) {
        let class = self.tasks.get(task).class;
        self.classes.get_mut(class).queue.remove(&mut self.tasks, task);
        self.file_groups.leave_queue(task);
        self.reserved.note_departure(task, self.tasks.get(task).key);
        self.counts.ready -= 1;
        let category = self.classes.get(class).category;
        self.categories.get_mut(category).estimate.queued -= 1;
    }

    /// Removes a task, whether it waits or is leased.
    fn remove_task(&mut self, task: TaskIndex) {
        let class = self.tasks.get(task).class;
        match self.tasks.get(task).state.child() {
            Some(_) => self.end_lease(task),
            None => self.dequeue(task),
        }
        self.file_groups.forget(task);
        self.tasks.remove(task);
        self.remove_unused_class(class);
    }

    /// Removes a class if it has no references and no tasks.
    fn remove_unused_class(&mut self, class_id: ClassId) {
        let Some(Class { category, spec, .. }) = self.classes.remove_unused(class_id) else {
            return;
        };
        self.order.unpark(class_id, None, spec.size());
        self.pass.blocked.retain(|blocked| *blocked != class_id);
        self.reservations.trim(|class| if class == class_id { 0 } else { u32::MAX });
        self.classes_with_exclusions.remove(&class_id);
        self.limits.remove_class(self.now, class_id, &spec);
        let removed_category = self.categories.release(category);
        self.children.forget_class(class_id, removed_category);
    }

    /// Returns a class's sort key in the scheduling order, or `None` if it has no ready task.
    fn rank(&self, class_id: ClassId) -> Option<Rank> {
        let class = self.classes.get(class_id);
        let first = class.queue.first;
        if first == NO_TASK {
            return None;
        }
        Some(Rank {
            supply: class.supply,
            master: class.project_share,
            priority: Reverse(class.spec.policy.priority),
            person: class.submitter_share,
            position: self.tasks.position(first),
            class: class_id,
            step: class.step,
        })
    }

    /// Repositions a class in the scheduling order after its queue has changed. `old_rank` is its
    /// previous rank.
    fn update_rank(&mut self, class_id: ClassId, old_rank: Option<Rank>) {
        let new = self.rank(class_id);
        if new == old_rank {
            return;
        }
        self.order.replace(old_rank, new, self.classes.get(class_id).spec.size());
        if new.is_some() != old_rank.is_some() {
            self.classes.change_queued(class_id, new.is_some().into(), old_rank.is_some().into());
        }
    }
}
