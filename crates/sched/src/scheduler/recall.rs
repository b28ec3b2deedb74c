//! Finds tasks that wait at a child although another could start them (S1).
//!
//! A parent knows from its own counts that tasks wait at a worker. It cannot know that of a
//! foreman, whose site also serves other masters. So a foreman reports its **backlog**: the tasks
//! that wait for a slot at any depth below it, and its free cores. A recall is only a request: the
//! child returns what has not begun.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::fit::Request;
use muster_proto::limits::{IDLE_FIT_MAX, LEASES_PER_CHILD_MAX};
use muster_proto::wire::Backlog;
use muster_proto::{MasterId, Span, TaskKey, Time};

use super::child::Child;
use super::{ChildId, ChildKind, Placement, Scheduler};

/// For each class, the number of its tasks that wait at a site, and the position of the last.
pub(super) type WaitingByClass = BTreeMap<u32, (u32, u64)>;

/// What a foreman has reported, and what its returns have shown.
#[derive(Debug, Default)]
pub(super) struct SiteBacklog {
    free_cores: u32,
    waiting: BTreeMap<MasterId, Vec<TaskKey>>,
    /// The classes of which a task has lately waited there, each with the time until which the site
    /// counts as busy for it. More free cores end that sooner.
    busy: BTreeMap<u32, Time>,
    /// The classes of the tasks that wait, by master.
    waiting_classes: BTreeMap<MasterId, BTreeSet<u32>>,
    /// The free cores that no task has been leased for since the report, in thousandths.
    unclaimed_milli: u64,
    /// Whether reservations have yet to look at the last report.
    is_new: bool,
}

impl SiteBacklog {
    /// Notes a lease that the site has no slot for by its parent's counts.
    pub(super) fn claim(&mut self, request: &Request) {
        let cores_milli = request.resources.cores_milli.into();
        self.unclaimed_milli = self.unclaimed_milli.saturating_sub(cores_milli);
    }

    /// Notes the end of a lease. The site sends no report if its free cores are the same again.
    pub(super) fn release(&mut self, request: &Request) {
        let unclaimed = self.unclaimed_milli + u64::from(request.resources.cores_milli);
        self.unclaimed_milli = unclaimed.min(u64::from(self.free_cores) * 1_000);
    }
}

impl Scheduler {
    /// Replaces what a foreman has reported about the tasks of one master.
    pub fn set_backlog(&mut self, now: Time, child: ChildId, frame: &Backlog) {
        let Some(number) = self.children.find(child) else {
            return;
        };
        let master = frame.master;
        let keys = frame.tasks.iter().map(|&task| TaskKey { master, task });
        let tasks = keys.filter_map(|key| self.task_at(key, number));
        let (keys, classes): (Vec<_>, Vec<_>) = tasks
            .map(|task| (self.tasks.get(task).key, self.tasks.get(task).class))
            .unzip();
        let site = self
            .children
            .get_mut(number)
            .backlog
            .get_or_insert_default();
        if frame.free_cores > std::mem::replace(&mut site.free_cores, frame.free_cores) {
            site.busy.clear();
        }
        site.busy.retain(|_, until| now < *until);
        (site.busy).extend(classes.iter().map(|class| (*class, now + BUSY_MAX)));
        site.unclaimed_milli = u64::from(frame.free_cores) * 1_000;
        site.is_new = true;
        if keys.is_empty() {
            site.waiting.remove(&master);
            site.waiting_classes.remove(&master);
        } else {
            site.waiting.insert(master, keys);
            site.waiting_classes
                .insert(master, BTreeSet::from_iter(classes));
        }
        if site.waiting.is_empty() {
            self.backlogged.remove(&child);
        } else {
            self.backlogged.insert(child);
            if frame.free_cores > 0 {
                self.children.mark_changed(number);
            }
        }
    }

    /// Returns how many tasks of a class fit a site's free cores although all its slots are leased.
    ///
    /// This happens if the tasks that wait there need other workers, for example workers with a
    /// feature.
    pub(super) fn unused_slots(class: u32, request: &Request, child: &mut Child) -> u32 {
        let unclaimed_milli = child.backlog.as_ref().map_or(0, |site| {
            let is_waiting = site.waiting_classes.values().any(|it| it.contains(&class));
            if site.waiting.is_empty() || is_waiting {
                0
            } else {
                site.unclaimed_milli
            }
        });
        let slots = unclaimed_milli / u64::from(request.resources.cores_milli.max(1));
        let may_lease = slots > 0
            && child.class_leases(class, request).has_few_prefetched()
            && child.leases.length < LEASES_PER_CHILD_MAX;
        if may_lease {
            u32::try_from(slots).unwrap_or(u32::MAX)
        } else {
            0
        }
    }

    /// Whether a child may hold a task that has not begun.
    pub fn may_have_unstarted(&self) -> bool {
        self.counts.leased > 0 && (self.prefetched > 0 || !self.backlogged.is_empty())
    }

    /// Returns up to `most` leased tasks that may not have started, and for which other children
    /// have free slots.
    ///
    /// From a foreman, it takes as many tasks as there are free slots. From a worker it takes all
    /// of them for redistribution, because the run time estimate was wrong.
    ///
    /// Costs O(children + unstarted tasks), and O(children with free cores) for each of their classes.
    pub fn held_beside_free_slots(&mut self, most: usize) -> Vec<Placement> {
        let open = self.children_with_free_cores();
        let mut held = Vec::new();
        if open.is_empty() {
            return held;
        }
        // The free slots that no recalled task will take yet, by class.
        let mut room: BTreeMap<u32, u32> = BTreeMap::new();
        for holder in self.children.numbers() {
            let child = self.children.get(holder);
            let (id, is_worker) = (child.id, child.kind == ChildKind::Worker);
            // Without a report, most tasks that are asked for run, and stay.
            let is_certain = child.backlog.is_some();
            let mut asked: BTreeMap<u32, u32> = BTreeMap::new();
            for task in self.candidates_for_recall(holder) {
                let (key, class) = (self.tasks.get(task).key, self.tasks.get(task).class);
                let would_refuse =
                    |other: &u32| *other == holder || !self.could_run_task(task, *other);
                if self.moves_of(key) > 0 && open.iter().all(would_refuse) {
                    // No other child would take the task, so it would return to this child.
                    continue;
                }
                let free = *(room.entry(class)).or_insert_with(|| self.free_among(class, &open));
                let own = self.free_among(class, &[holder]);
                let asked = asked.entry(class).or_default();
                let elsewhere = free.saturating_sub(own);
                if held.len() < most && elsewhere > 0 && (is_worker || *asked < elsewhere) {
                    *asked += 1;
                    held.push(Placement { key, child: id });
                }
            }
            for (class, count) in asked.into_iter().filter(|(_, count)| *count > 0) {
                if is_worker {
                    self.stop_prefetching(class);
                } else if is_certain {
                    room.entry(class).and_modify(|free| *free -= count);
                }
            }
        }
        held
    }

    /// Returns the tasks to recall from a worker in order to get back waiting tasks like `key`.
    /// Only the worker knows which tasks have not started.
    pub fn unstarted_like(&mut self, key: TaskKey) -> Vec<Placement> {
        let task = self.tasks.find(key).map(|task| self.tasks.get(task));
        let Some((class, holder)) = task.and_then(|it| Some((it.class, it.state.child()?))) else {
            return Vec::new();
        };
        let child = self.children.get(holder).id;
        let tasks = self.candidates_for_recall(holder).into_iter();
        let alike = (tasks.map(|task| self.tasks.get(task))).filter(|it| it.class == class);
        let held = Vec::from_iter(alike.map(|it| Placement { key: it.key, child }));
        if !held.is_empty() {
            self.stop_prefetching(class);
        }
        held
    }

    /// Returns the tasks that wait for a slot here or below, at most `most` of each master.
    pub fn backlog(&self, most: usize) -> BTreeMap<MasterId, Vec<TaskKey>> {
        let mut backlog: BTreeMap<MasterId, Vec<TaskKey>> = BTreeMap::new();
        let mut add = |task: u32| {
            let key = self.tasks.get(task).key;
            let keys = backlog.entry(key.master).or_default();
            keys.extend((keys.len() < most).then_some(key));
        };
        // Each class gets a part, because free slots elsewhere may fit only one.
        let each = (most / self.order.all().len().max(1)).max(1);
        for rank in self.order.all() {
            let queue = &self.classes.get(rank.class).queue;
            self.tasks.iter(queue).take(each).for_each(&mut add);
        }
        for child in self
            .children
            .iter()
            .take_while(|_| self.may_have_unstarted())
        {
            if child.backlog.is_some() {
                self.candidates_for_recall(child.number)
                    .into_iter()
                    .for_each(&mut add);
                continue;
            }
            let mut left: BTreeMap<u32, u32> = child.prefetched_by_class().collect();
            for task in self.candidates_for_recall(child.number) {
                if let Some(left @ 1..) = left.get_mut(&self.tasks.get(task).class) {
                    *left -= 1;
                    add(task);
                }
            }
        }
        backlog
    }

    /// Returns the foremen that have reported waiting tasks since the last call, each with its
    /// tasks.
    pub(super) fn take_new_backlogs(&mut self) -> Vec<(u32, WaitingByClass)> {
        let mut backlogs = Vec::new();
        for id in &self.backlogged {
            if let Some(number) = self.children.find(*id)
                && let Some(site) = &mut self.children.get_mut(number).backlog
                && std::mem::take(&mut site.is_new)
            {
                backlogs.push((number, self.reported_backlog(number)));
            }
        }
        backlogs
    }

    fn reported_backlog(&self, child: u32) -> WaitingByClass {
        let mut waiting = WaitingByClass::new();
        if self.children.get(child).backlog.is_some() {
            for task in self.candidates_for_recall(child) {
                let (count, last) = waiting.entry(self.tasks.get(task).class).or_default();
                (*count, *last) = (*count + 1, self.tasks.position(task).max(*last));
            }
        }
        waiting
    }

    /// Returns the number of leases of each class that wait for a slot at children.
    pub(super) fn waiting_at_children(&self) -> BTreeMap<u32, u32> {
        let mut all = BTreeMap::new();
        for child in self.children.iter() {
            let mut waiting = self.reported_backlog(child.number);
            for (class, prefetched) in child.prefetched_by_class() {
                let (reported, _) = waiting.entry(class).or_default();
                *reported = prefetched.max(*reported);
            }
            for (class, (count, _)) in waiting {
                *all.entry(class).or_default() += count;
            }
        }
        all
    }

    /// Returns the cores of all children that no running task occupies, in thousandths.
    pub fn free_cores_milli(&self) -> u64 {
        let used = self.classes.projects.used_cores_milli();
        self.total.cores_milli.saturating_sub(used)
    }

    /// Returns the free cores at any depth, in thousandths. Leases that wait at a site occupy none.
    pub fn free_cores_below_milli(&self) -> u64 {
        let sites = self
            .backlogged
            .iter()
            .filter_map(|id| self.children.find(*id));
        let unused = sites.map(|number| unused_cores_milli(self.children.get(number)));
        self.free_cores_milli() + unused.sum::<u64>()
    }

    /// Whether a child is a foreman.
    pub fn is_foreman(&self, child: ChildId) -> bool {
        let number = self.children.find(child);
        number.is_some_and(|number| self.children.get(number).kind == ChildKind::Foreman)
    }

    /// Returns the child that a returned task avoids: a foreman, since its site is busy with others.
    pub fn busy_site(&self, child: ChildId) -> Option<ChildId> {
        self.is_foreman(child).then_some(child)
    }

    /// Whether a child is a site at which a task of the class would wait, by its own report.
    pub(super) fn is_busy_site(&self, class: u32, child: &Child) -> bool {
        child.backlog.as_ref().is_some_and(|site| {
            let cores_milli = self.classes.get(class).spec.request.resources.cores_milli;
            u64::from(site.free_cores) * 1_000 < u64::from(cores_milli)
                || site.busy.get(&class).is_some_and(|until| self.now < *until)
        })
    }

    /// Forgets what a child has reported on a link that is lost.
    pub(super) fn forget_backlog(&mut self, number: u32) {
        let child = self.children.get_mut(number);
        if child.kind == ChildKind::Foreman {
            child.backlog = None;
            self.backlogged.insert(child.id);
        }
    }

    /// The number of tasks of a class that could start at once.
    pub(super) fn free_slots(&mut self, class: u32) -> u32 {
        self.free_among(class, &self.children.numbers())
    }

    /// Returns the numbers of the children that can be given work and have a free core.
    pub(super) fn children_with_free_cores(&self) -> Vec<u32> {
        let is_open = |child: &&Child| {
            child.is_placeable() && child.free_cores_milli() + unused_cores_milli(child) > 0
        };
        self.children
            .iter()
            .filter(is_open)
            .map(|child| child.number)
            .collect()
    }

    /// The number of tasks of a class that could start at once at these children.
    pub(super) fn free_among(&mut self, class: u32, children: &[u32]) -> u32 {
        let mut free = 0_u32;
        for number in children {
            let child = self.children.get(*number);
            if self.could_run(class, child)
                && !self.is_busy_site(class, child)
                && !self.is_behind_with_uploads(class, child)
            {
                let request = &self.classes.get(class).spec.request;
                let child = self.children.get_mut(*number);
                let unused = Self::unused_slots(class, request, child);
                free = free.saturating_add(child.free_slots(class, request).max(unused));
            }
        }
        free
    }

    /// Returns the leases of a child that may not have begun, the most likely first.
    fn candidates_for_recall(&self, number: u32) -> Vec<u32> {
        let child = self.children.get(number);
        if let Some(site) = &child.backlog {
            let keys = site.waiting.values().flatten();
            return keys.filter_map(|key| self.task_at(*key, number)).collect();
        }
        // A foreman of an earlier release reports nothing, and any of its tasks may wait.
        let is_foreman = child.kind == ChildKind::Foreman;
        if !is_foreman && child.prefetched_leases() == 0 {
            return Vec::new();
        }
        let classes = BTreeSet::from_iter(child.prefetched_by_class().map(|(class, _)| class));
        let mut tasks: Vec<u32> = (self.tasks.iter(&child.leases))
            .filter(|task| is_foreman || classes.contains(&self.tasks.get(*task).class))
            .filter(|task| !self.is_speculative_run(*task))
            // `transfers` decides whether a site should stop fetching large inputs.
            .filter(|task| !is_foreman || !self.transfers.is_following(*task))
            .collect();
        tasks.reverse();
        tasks
    }

    fn task_at(&self, key: TaskKey, child: u32) -> Option<u32> {
        let task = self.tasks.find(key)?;
        (self.tasks.get(task).state.child() == Some(child)).then_some(task)
    }

    /// Notes that the tasks of a class take longer than was known.
    fn stop_prefetching(&mut self, class: u32) {
        let class = self.classes.get_mut(class);
        class.was_recalled = true;
        self.categories.get_mut(class.category).run_times.restart();
    }
}

/// Returns the cores that a site with a backlog reports as free beyond its parent's count.
fn unused_cores_milli(child: &Child) -> u64 {
    let site = child.backlog.as_ref().filter(|it| !it.waiting.is_empty());
    let reported = site.map_or(0, |it| u64::from(it.free_cores) * 1_000);
    reported.saturating_sub(child.free_cores_milli())
}

/// The time for which a site counts as busy for a class whose task has waited there.
const BUSY_MAX: Span = Span(IDLE_FIT_MAX.0 / 2);
