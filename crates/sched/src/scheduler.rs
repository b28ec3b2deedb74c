//! The scheduler: decides which ready task goes to which child.
//!
//! Tasks with equal requirements form a **class** and wait in one queue. The scheduler knows a task
//! from [`Scheduler::enqueue`] (or [`Scheduler::adopt`]) until its lease ends
//! ([`Scheduler::complete`], [`Scheduler::remove`]) or it is forgotten.
//!
//! ```text
//! enqueue ──> ready ──place──> leased ──mark_started──> running ──complete──> unknown
//!               ^                 │                        │
//!               └──── enqueue ────┴──────── remove ────────┘
//! ```
//!
//! [`Scheduler::place`] serves the classes in the order of `service_order`, at the children that
//! `eligibility` allows. If the first task of a class fits nowhere, later classes may overtake it,
//! except on the workers that are reserved for it (see `reservation`).
//!
//! A task fits a child only if its request fits one of the worker shapes that the child offers. The
//! free slots of all children are filled first. Children then prefetch tasks, so that they are not
//! idle for a round trip. A child prefetches at most `limits::PREFETCH_MAX` of work by measured run
//! times, nothing while run times are unknown, and never more than an even share of the queue. A
//! site gets extra tasks to cover its overhead, such as staging. While a class waits for a slot,
//! later classes do not prefetch on the children that could run it.
//!
//! A child on which every task fails gets work at growing intervals; see `quarantine`. A child on
//! which one class of tasks fails gets no more tasks of that class; see `host_faults`. A task is
//! recalled if it waits at one child while another has a free slot (see `recall`), or if its inputs
//! are held up by a slow link (see `transfers`).
//!
//! The scheduler is deterministic: it uses integers, ordered sets and one seeded generator, and
//! breaks ties by the order in which children joined. Callers pass in the time, and handle
//! attempts, retries, links and journals.

mod avoidance;
mod capabilities;
mod check;
mod child;
mod child_table;
mod class;
mod demand;
mod drains;
mod eligibility;
mod explain;
mod file_groups;
mod host_faults;
mod interruptions;
mod leases_ahead;
mod limits;
mod own_policy;
mod parking;
mod placement;
mod project_resources;
mod quarantine;
mod recall;
mod reservation;
mod resource_sum;
mod run_times;
mod scarcity;
mod service_order;
mod shares;
mod speculation;
mod stragglers;
mod suitability;
mod task_queue;
mod task_table;
mod too_large;
mod transfers;
mod uploads;

pub use child::{ChildId, ChildKind};
pub use class::{ClassId, ClassSpec, LimitGroup};
pub use explain::{QueuedTasks, WaitReason};
pub use host_faults::{HostRun, HostVerdict, MoveScope};
pub use own_policy::{Candidate, PlacementPolicy};
pub use placement::{Placement, PlacementProgress, TaskInputs};
pub use quarantine::Quarantine;
pub use stragglers::Stragglers;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::counted::CountedWorker;
use muster_proto::rng::Rng;
use muster_proto::task::{Algorithm, FileRef};
use muster_proto::{MasterId, Resources, Span, TaskKey, TemplateId, Time};

use self::child_table::{ChildRef, ChildTable};
use self::class::{Class, ClassTable};
use self::drains::Drains;
use self::file_groups::FileGroups;
use self::host_faults::HostFaults;
use self::interruptions::Affinity;
use self::limits::Limits;
use self::placement::Pass;
use self::project_resources::ProjectResources;
use self::reservation::Reservations;
use self::resource_sum::ResourceSum;
use self::run_times::{Categories, RunTimes};
use self::scarcity::WorkerCensus;
use self::service_order::{Rank, ServiceOrder};
use self::stragglers::Aborts;
use self::task_table::{NO_TASK, SchedulingState, TaskTable, usual_position};
use self::transfers::Transfers;

/// Classes, children, and the tasks that wait or are leased.
#[derive(Debug)]
pub struct Scheduler {
    tasks: TaskTable,
    classes: ClassTable,
    children: ChildTable,
    categories: Categories,
    file_groups: FileGroups,
    order: ServiceOrder,
    pass: Pass,
    reservations: Reservations,
    census: WorkerCensus,
    transfers: Transfers,
    uploads: uploads::Uploads,
    drains: Drains,
    /// The classes with names of `--exclude`.
    excluding: BTreeSet<u32>,
    host_faults: HostFaults,
    /// The tasks that avoid a site, by the end of that.
    avoiding: VecDeque<(Time, TaskKey)>,
    counts: Counts,
    /// The unfinished tasks that were aborted as stragglers.
    aborts: BTreeMap<TaskKey, Aborts>,
    affinities: BTreeMap<TaskKey, Affinity>,
    /// The children whose disks were too small for each task.
    too_small: BTreeMap<TaskKey, Vec<ChildId>>,
    limits: Limits,
    project: ProjectResources,
    /// The tasks with a speculative run.
    run_twice: BTreeSet<TaskKey>,
    /// Classes with running attempts that may become stragglers.
    watched_classes: BTreeSet<u32>,
    /// The time of the last turn.
    now: Time,
    /// Children in quarantine, by its end.
    quarantined: BTreeSet<(Time, u32)>,
    /// The sum of all shapes.
    total: ResourceSum,
    /// Leases that wait at their child for others to end.
    prefetched: u64,
    /// The foremen that report waiting tasks, or have not reported.
    backlogged: BTreeSet<ChildId>,
    /// Children that are foremen.
    foremen: u32,
    rng: Rng,
    own_policy: Option<std::sync::Arc<dyn PlacementPolicy>>,
    /// Children with a slot for the task at hand; kept to reuse its memory.
    candidates: Vec<ChildRef>,
}

/// The number of tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Tasks that wait in a queue.
    pub ready: u64,
    /// Tasks that a child holds.
    pub leased: u64,
}

impl Scheduler {
    /// Creates a scheduler without children and tasks. `seed` determines the choices of `Algorithm::Random`.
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
            census: WorkerCensus::default(),
            transfers: Transfers::default(),
            uploads: uploads::Uploads::default(),
            drains: Drains::default(),
            excluding: BTreeSet::new(),
            host_faults: HostFaults::default(),
            avoiding: VecDeque::new(),
            counts: Counts::default(),
            aborts: BTreeMap::new(),
            affinities: BTreeMap::new(),
            too_small: BTreeMap::new(),
            limits: Limits::default(),
            project: ProjectResources::default(),
            run_twice: BTreeSet::new(),
            watched_classes: BTreeSet::new(),
            now: Time(0),
            quarantined: BTreeSet::new(),
            total: ResourceSum::default(),
            prefetched: 0,
            backlogged: BTreeSet::new(),
            foremen: 0,
            rng: Rng::new(seed),
            own_policy: None,
            candidates: Vec::new(),
        }
    }

    /// Returns the class of `spec`, made if there is none. Each call counts a user, until [`Scheduler::release_class`].
    ///
    /// A class exists while it has a user or a task. Its run times outlive it, under the name of its category.
    pub fn acquire_class(&mut self, spec: ClassSpec) -> ClassId {
        let needs = spec.needs;
        let number = self.classes.acquire(&spec).unwrap_or_else(|| {
            let category = self.categories.acquire(&spec.category);
            let supply = self.census.supply_for(&spec.request.resources);
            let number = self.classes.insert(spec, category, supply);
            self.limits
                .add_class(number, &self.classes.get(number).spec);
            self.apply_excluded_names(number);
            number
        });
        self.add_needs(number, needs);
        ClassId(number)
    }

    /// Undoes one call of [`Scheduler::acquire_class`]. After the last, and when its last task is
    /// gone, the number may be given to another class.
    pub fn release_class(&mut self, class: ClassId) {
        self.classes.release(class.0);
        self.remove_unused_class(class.0);
    }

    /// Sets the name of a child's process, by which users may drain it.
    pub fn set_name(&mut self, child: ChildId, name: &str) {
        if let Some(number) = self.children.find(child) {
            self.children.get_mut(number).name = name.to_owned();
        }
    }

    /// Sets the sites below a foreman. Tasks that prefer one of them prefer the foreman.
    pub fn set_sites_below(&mut self, child: ChildId, sites: &[String]) {
        if let Some(number) = self.children.find(child) {
            self.children
                .change(number, |child| child.sites_below = sites.to_vec());
        }
    }

    /// Adds a child, which gets tasks once it has offered shapes. For a known child, updates kind,
    /// site and host.
    pub fn add_child(&mut self, child: ChildId, kind: ChildKind, site: &str, host: &str) {
        let Some(number) = self.children.find(child) else {
            self.children.insert(child, kind, site, host);
            self.foremen += u32::from(kind == ChildKind::Foreman);
            self.backlogged
                .extend((kind == ChildKind::Foreman).then_some(child));
            return;
        };
        let known = self.children.get_mut(number);
        self.foremen -= u32::from(known.kind == ChildKind::Foreman);
        self.foremen += u32::from(kind == ChildKind::Foreman);
        known.kind = kind;
        if known.site != site || known.host != host {
            known.site = site.to_owned();
            known.host = host.to_owned();
        }
    }

    /// Sets a worker's search paths, by which the workers of one host are recognised. Until then,
    /// each worker is treated as a separate host.
    pub fn set_search_paths(&mut self, child: ChildId, search_paths: u64) {
        if let Some(number) = self.children.find(child) {
            self.children.get_mut(number).identify_host(search_paths);
        }
    }

    /// Sets the workers of a child that have counted resources. They take effect with its next
    /// offer.
    pub fn set_counted_workers(&mut self, child: ChildId, workers: &[(CountedWorker, u32)]) {
        if let Some(number) = self.children.find(child) {
            self.children.get_mut(number).counted_workers = workers.to_vec();
        }
    }

    /// Replaces the shapes that a child offers, each with its number of workers. Its leases stay.
    pub fn set_offer(&mut self, child: ChildId, shapes: &[(Resources, u32)]) {
        if let Some(number) = self.children.find(child) {
            // A task avoids a child by its `offering_since`. A site that has lost all its workers
            // and got new ones gets a new number, so that the old losses no longer count against
            // it.
            let has_offered_nothing = self.children.get(number).shapes.is_empty();
            if has_offered_nothing && !shapes.is_empty() {
                let since = self.children.next_joined();
                self.children.get_mut(number).offering_since = since;
            }
            let classes = &mut self.classes;
            // Other shapes change which leases can run and which wait, so the child leaves the
            // sums and enters them again.
            self.total.subtract_sum(self.children.get(number).total());
            self.census.subtract(&self.children.get(number).shapes);
            self.prefetched -= self.children.get(number).prefetched_leases();
            self.children
                .change(number, |child| child.set_offer(shapes, classes));
            self.total.add_sum(self.children.get(number).total());
            self.census.add(&self.children.get(number).shapes);
            self.prefetched += self.children.get(number).prefetched_leases();
            self.exclude_unsupported(number);
            self.exclude_by_name(number);
        }
    }

    /// Notes that a child has a file which tasks may need.
    pub fn add_file(&mut self, child: ChildId, file: FileRef) {
        if let Some(number) = self.children.find(child) {
            let holder = self.children.get_mut(number);
            holder.files.insert(file, holder.kind.files_max());
            self.transfers.add_file(number, file);
        }
    }

    /// Notes that a child does not have a file that it was assumed to have.
    pub fn remove_file(&mut self, child: ChildId, file: FileRef) {
        if let Some(number) = self.children.find(child) {
            self.children.get_mut(number).files.remove(file);
            self.transfers.remove_file(number, file);
        }
    }

    /// Notes that a child cannot run the tasks of the class of `key`, until it makes another offer. Returns whether another
    /// child could.
    pub fn exclude(&mut self, child: ChildId, key: TaskKey) -> bool {
        let (Some(number), Some(task)) = (self.children.find(child), self.tasks.find(key)) else {
            return true;
        };
        let class = self.tasks.get(task).class;
        if self.children.get_mut(number).excluded.insert(class) {
            self.count_refusal(class, number);
        }
        let avoid = self.children.get(number).offering_since;
        self.can_avoid(class, avoid)
    }

    /// Places nothing at a child until [`Scheduler::resume`]. Its leases stay.
    pub fn pause(&mut self, child: ChildId) {
        if let Some(number) = self.children.find(child) {
            self.children.change(number, |child| child.is_paused = true);
            self.limits.forget_starts_at(self.now, number);
            self.forget_backlog(number);
        }
    }

    /// Whether a child can be given work.
    pub fn is_open(&self, child: ChildId) -> bool {
        let number = self.children.find(child);
        number.is_some_and(|number| self.children.get(number).is_placeable())
    }

    /// Returns the number of children that can be given work.
    pub fn open_children(&self) -> u64 {
        self.children.placeable()
    }

    /// Resumes placing tasks on a paused child.
    pub fn resume(&mut self, child: ChildId) {
        if let Some(number) = self.children.find(child) {
            self.children
                .change(number, |child| child.is_paused = false);
        }
    }

    /// Removes a child and the tasks that it held; returns these, in order.
    pub fn remove_child(&mut self, child: ChildId) -> Vec<TaskKey> {
        let Some(number) = self.children.find(child) else {
            return Vec::new();
        };
        self.end_speculative_runs_at(child);
        let held: Vec<TaskKey> = self.leases_of(child).collect();
        for key in &held {
            self.remove(*key);
        }
        self.forget_quarantine(number);
        self.reservations.forget_child(number);
        self.transfers.forget_child(number);
        self.backlogged.remove(&child);
        self.total.subtract_sum(self.children.get(number).total());
        self.census.subtract(&self.children.get(number).shapes);
        self.foremen -= u32::from(self.children.get(number).kind == ChildKind::Foreman);
        self.children.remove(number);
        held
    }

    /// Puts a task into the queue of its class, at the place that its number gives it.
    ///
    /// It goes to `avoid` only if no other child could ever run it, or once
    /// that one has offered nothing and then something again; to a foreman also after a while. A task
    /// that is known stays as it is.
    ///
    /// # Panics
    /// If `class` has no user.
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
            .map(|number| self.children.get(number).offering_since);
        let position = usual_position(key);
        let task = self
            .tasks
            .insert(key, class.0, SchedulingState::Ready { position, avoid });
        self.enter_queue(task);
    }

    /// Moves a ready task before the other tasks of its person and priority.
    pub fn move_to_front(&mut self, key: TaskKey) {
        if let Some(task) = self.tasks.find(key)
            && let SchedulingState::Ready { avoid, .. } = self.tasks.get(task).state
        {
            self.dequeue(task);
            self.file_groups.forget(task);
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
        let ranks = [from, to].map(|class| self.rank(class.0));
        while self.classes.get(from.0).queue.length > 0 {
            let task = self.classes.get(from.0).queue.first;
            self.classes
                .get_mut(from.0)
                .queue
                .remove(&mut self.tasks, task);
            self.tasks.get_mut(task).class = to.0;
            self.classes
                .get_mut(to.0)
                .queue
                .insert(&mut self.tasks, task);
        }
        for (class, rank) in [from, to].into_iter().zip(ranks) {
            self.update_rank(class.0, rank);
        }
    }

    /// Returns the template that has the class of a task to itself, if one has.
    pub fn template_of(&self, key: TaskKey) -> Option<TemplateId> {
        let task = self.tasks.find(key)?;
        self.classes.get(self.tasks.get(task).class).spec.template
    }

    /// Leases a task to the child whose inventory lists it, beyond its slots if need be, whether the task was ready,
    /// leased elsewhere or not known.
    ///
    /// # Panics
    /// If the child is not known, or `class` has no user.
    pub fn adopt(&mut self, key: TaskKey, class: ClassId, child: ChildId) {
        let number = self
            .children
            .find(child)
            .expect("a child is added before it lists tasks");
        match self.tasks.find(key) {
            None => {
                let state = SchedulingState::Leased {
                    child: number,
                    since: self.now,
                };
                let task = self.tasks.insert(key, class.0, state);
                self.begin_lease(task, number);
            }
            Some(task) => match self.tasks.get(task).state.child() {
                Some(holder) if holder == number => {}
                Some(_) => {
                    self.end_lease(task);
                    self.begin_lease(task, number);
                }
                None => {
                    self.dequeue(task);
                    self.begin_lease(task, number);
                }
            },
        }
    }

    /// Forgets a task that was cancelled or ended elsewhere. Returns the child that holds it.
    pub fn forget(&mut self, key: TaskKey) -> Option<ChildId> {
        self.aborts.remove(&key);
        self.affinities.remove(&key);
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
        let SchedulingState::Leased { child, .. } = self.tasks.get(task).state else {
            return;
        };
        self.watch(task, child, now);
    }

    /// Removes a task that ran for `wall`, and adds that to the run times of its category.
    pub fn complete(&mut self, key: TaskKey, wall: Span) {
        let Some(task) = self.tasks.find(key) else {
            return;
        };
        let number = self.tasks.get(task).class;
        let category = self.classes.get(number).category;
        self.transfers.complete(self.now, task, wall);
        // There is a fresh run time to judge by, so the class may be prefetched again.
        self.classes.get_mut(number).was_recalled = false;
        self.classes
            .change_shares(number, |share, _| share.run_times.add(wall));
        self.categories.get_mut(category).run_times.add(wall);
        if let Some(child) = self.tasks.get(task).state.child() {
            // Each child has its own run times too, which `Algorithm::FastestTime` compares.
            let holder = self.children.get_mut(child);
            holder.end_probe(number, task, self.now, Some(wall));
            holder
                .run_times
                .or_insert_with(category, RunTimes::default)
                .add(wall);
        }
        if !self.aborts.is_empty() {
            self.aborts.remove(&key);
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

    /// Whether the child of a task has reported its start.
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

    /// Returns each master's actual and fair share of the total usage, in percent. Returns nothing
    /// if there is only one master.
    pub fn shares(&self) -> Vec<(MasterId, u64, u64)> {
        self.classes.projects.parts(&self.total)
    }

    /// Returns the numbers of waiting and of leased tasks.
    pub fn counts(&self) -> Counts {
        Counts {
            // A speculative run has a lease of its own, but is no further task.
            leased: self.counts.leased - self.run_twice.len() as u64,
            ..self.counts
        }
    }

    /// Returns the number of tasks that a child holds.
    pub fn lease_count(&self, child: ChildId) -> u32 {
        self.children
            .find(child)
            .map_or(0, |number| self.children.get(number).leases.length)
    }

    /// Returns the number of one-core tasks that a child can run at once.
    pub fn slot_count(&self, child: ChildId) -> u32 {
        self.children
            .find(child)
            .map_or(0, |number| self.children.get(number).core_slots)
    }

    /// Returns the shapes that a child offers, each with its number of workers.
    pub fn shapes_of(&self, child: ChildId) -> &[(Resources, u32)] {
        let number = self.children.find(child);
        number.map_or(&[], |number| &self.children.get(number).shapes)
    }

    /// The tasks that a child holds, in order, without speculative copies. Sorts them at each call.
    pub fn leases_of(&self, child: ChildId) -> impl Iterator<Item = TaskKey> + use<> {
        let leases = self
            .children
            .find(child)
            .map(|number| &self.children.get(number).leases);
        let tasks = leases.into_iter().flat_map(|list| self.tasks.iter(list));
        let firsts = tasks.filter(|task| !self.is_speculative_run(*task));
        let mut keys: Vec<TaskKey> = firsts.map(|task| self.tasks.get(task).key).collect();
        keys.sort_unstable();
        keys.into_iter()
    }

    /// Leases a task that is on no list to `child`.
    fn begin_lease(&mut self, task: u32, child: u32) {
        self.tasks.get_mut(task).state = SchedulingState::Leased {
            child,
            since: self.now,
        };
        if !self.affinities.is_empty() {
            self.affinities.remove(&self.tasks.get(task).key);
        }
        self.count_run(task, child);
        let number = self.tasks.get(task).class;
        self.reservations.note_lease(number, child);
        let class = self.classes.get_mut(number);
        class.leased += 1;
        self.project.occupy(&class.spec.of_project);
        self.counts.leased += 1;
        let mean = self.categories.get(class.category).run_times.recent();
        let holder = self.children.get_mut(child);
        self.tasks.push_back(&mut holder.leases, task);
        self.file_groups.begin_lease(task);
        if holder.add_lease(number, &class.spec.request, mean) {
            self.classes.change_running(number, 1, 0);
        } else {
            self.classes.change_waiting(number, 1, 0);
            self.prefetched += 1;
            if let Some(site) = &mut holder.backlog {
                site.claim(&self.classes.get(number).spec.request);
            }
        }
    }

    /// Ends a lease. The task is on no list afterwards.
    fn end_lease(&mut self, task: u32) {
        let Some(child) = self.tasks.get(task).state.child() else {
            return;
        };
        self.unwatch(task);
        self.count_end(task);
        let number = self.tasks.get(task).class;
        self.transfers.end_lease(self.now, task);
        // Its master may answer the result with a new task; see `replying_master`.
        self.classes
            .change_shares(number, |share, _| share.ended = self.now);
        self.classes.get_mut(number).leased -= 1;
        self.counts.leased -= 1;
        let holder = self.children.get_mut(child);
        self.tasks.unlink(&mut holder.leases, task);
        holder.end_probe(number, task, self.now, None);
        if let Some(group) = self.file_groups.end_lease(task) {
            holder.note_ended_file(group.file);
        }
        let request = self.classes.get(number).spec.request.clone();
        self.project
            .release(&self.classes.get(number).spec.of_project);
        if let Some(site) = &mut holder.backlog {
            site.release(&request);
        }
        // The freed slot may let a prefetched lease run, so the child's are counted anew.
        self.prefetched -= holder.prefetched_leases();
        holder.remove_lease(number, &request, &mut self.classes);
        self.prefetched += holder.prefetched_leases();
        self.children.mark_changed(child);
    }

    /// Returns the recent mean run time of a class's category.
    fn usual_run_time(&self, class: u32) -> Option<Span> {
        self.categories
            .get(self.classes.get(class).category)
            .run_times
            .recent()
    }

    /// Returns the time within which a task of a class should end: its time limit, or else twice
    /// the usual run time.
    fn run_time_bound(&self, class: u32) -> Option<Span> {
        let limit = self.classes.get(class).spec.policy.wall_max;
        limit.or_else(|| self.usual_run_time(class).map(|usual| usual + usual))
    }

    /// Puts a ready task that is on no list into its queue.
    fn enter_queue(&mut self, task: u32) {
        let number = self.tasks.get(task).class;
        // The class's entry in the order of service can only be found by its previous rank.
        let old = self.rank(number);
        let class = self.classes.get_mut(number);
        class.queue.insert(&mut self.tasks, task);
        if class.spec.policy.algorithm == Algorithm::CachedFiles {
            self.file_groups.note_new(task);
        }
        self.counts.ready += 1;
        self.update_rank(number, old);
    }

    /// Takes a ready task out of its queue.
    fn dequeue(&mut self, task: u32) {
        let class = self.tasks.get(task).class;
        let old = self.rank(class);
        self.leave_queue(task);
        self.update_rank(class, old);
    }

    /// Takes a ready task out of its queue. The rank of its class may be another afterwards.
    fn leave_queue(&mut self, task: u32) {
        let class = self.tasks.get(task).class;
        self.classes
            .get_mut(class)
            .queue
            .remove(&mut self.tasks, task);
        self.file_groups.leave_queue(task);
        self.counts.ready -= 1;
    }

    /// Removes a task, whether it waits or is leased.
    fn remove_task(&mut self, task: u32) {
        let class = self.tasks.get(task).class;
        match self.tasks.get(task).state.child() {
            Some(_) => self.end_lease(task),
            None => self.dequeue(task),
        }
        self.file_groups.forget(task);
        self.tasks.remove(task);
        self.remove_unused_class(class);
    }

    /// Removes a class without users and tasks.
    fn remove_unused_class(&mut self, number: u32) {
        let Some(Class { category, spec, .. }) = self.classes.remove_unused(number) else {
            return;
        };
        self.order.unpark(number, None);
        self.pass.blocked.retain(|blocked| *blocked != number);
        self.reservations
            .trim(|class| if class == number { 0 } else { u32::MAX });
        self.excluding.remove(&number);
        self.limits.remove_class(self.now, number, &spec);
        let forgotten = self.categories.release(category);
        self.children.forget_class(number, forgotten);
    }

    /// A class's position in the order of service; none if nothing of it is ready.
    fn rank(&self, number: u32) -> Option<Rank> {
        let class = self.classes.get(number);
        let first = class.queue.first;
        if first == NO_TASK {
            return None;
        }
        Some(Rank {
            supply: class.supply,
            master: class.master,
            priority: Reverse(class.spec.policy.priority),
            person: class.person,
            position: self.tasks.position(first),
            class: number,
        })
    }

    /// Moves a class in the order of service after its queue changed; `old` was its rank before.
    fn update_rank(&mut self, number: u32, old: Option<Rank>) {
        let new = self.rank(number);
        if new == old {
            return;
        }
        self.order.replace(old, new);
        self.classes.change_shares(number, |share, _| {
            share.queues = share.queues + u32::from(new.is_some()) - u32::from(old.is_some());
        });
    }
}
