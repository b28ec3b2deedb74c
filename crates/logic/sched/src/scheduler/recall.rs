//! Finds tasks to take back (recall) from one child because another child could start them. This
//! keeps tasks from waiting while a suitable slot is free (guarantee S1).
//!
//! For example, a task was prefetched by a busy worker, the *holder*, where it waits for a slot. If
//! another child, the *target*, now has the free resources to start it, the task is recalled. A
//! recall is only a request, and the holder returns only unstarted tasks. Targets are searched by
//! class.
//!
//! A parent can tell from its own counts whether tasks are waiting at a worker. It cannot tell for
//! a foreman, whose site also serves other masters. A foreman therefore reports its *backlog*: the
//! tasks that wait for a slot anywhere below it.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::{MasterId, Span, TaskKey, Time};

use super::free_shapes::FreeShapes;
use super::indices::{ChildIndex, TaskIndex};
use super::placement::SlotKind;
use super::{ChildId, ChildKind, ClassId, Placement, Scheduler};

/// For each class, the number of its tasks that wait at a site, and the queue position of the last
/// of those tasks.
pub(super) type WaitingByClass = BTreeMap<ClassId, (u32, u64)>;

/// The last recall of an unfinished task from a site.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recalled {
    /// The child that had a free slot for the task.
    target: ChildId,
    /// When a child last returned the task.
    returned_at: Option<Time>,
}

impl Scheduler {
    /// Whether a child may hold a task that has not begun.
    pub fn may_have_unstarted(&self) -> bool {
        self.counts.leased > 0 && (self.prefetched_count > 0 || !self.backlogged_foremen.is_empty())
    }

    /// Returns up to `limit` leased tasks that may not have started, and for which other children
    /// have free slots.
    ///
    /// A foreman is asked for as many tasks as there are free slots elsewhere. A worker is asked
    /// for all its waiting tasks, because they were prefetched based on a run time estimate that
    /// has proved wrong.
    ///
    /// Costs O(children + unstarted tasks), plus O(children with free cores) for each class of
    /// unstarted tasks.
    pub fn find_recall_candidates(&mut self, limit: usize) -> Vec<Placement> {
        let mut targets = self.open_children_with_shapes();
        let mut to_recall = Vec::new();
        // Remember the classes that no target can start, to skip their remaining tasks.
        let mut unplaceable = BTreeSet::new();
        for holder in self.children.indices() {
            if targets.is_empty() || to_recall.len() >= limit {
                break;
            }
            let child = self.children.get(holder);
            let id = child.id;
            let is_worker = child.kind == ChildKind::Worker;
            // Each task recalled from a foreman claims a free slot in `targets`. Without a report,
            // however, all of the foreman's tasks are candidates, although most are running and
            // will not come back. In that case, restore `targets` afterwards, so that the slots
            // remain available for the next child's tasks.
            let saved_targets = (!is_worker && child.report.is_none()).then(|| targets.clone());
            for task in self.possibly_unstarted_leases(holder) {
                let key = self.tasks.get(task).key;
                let class = self.tasks.get(task).class;
                if to_recall.len() >= limit || unplaceable.contains(&class) {
                    continue;
                }
                let is_valid_target = |sched: &Scheduler, child: ChildIndex| {
                    child != holder && sched.may_move_to(task, child)
                };
                if is_worker && self.find_target(class, &targets, is_valid_target).is_some() {
                    self.stop_prefetching(class);
                    to_recall.push(Placement { key, child: id });
                } else if !is_worker
                    && let Some(target) = self.claim_target(class, &mut targets, is_valid_target)
                {
                    to_recall.push(self.recall_for(task, holder, target));
                } else if saved_targets.is_none()
                    && self.find_target(class, &targets, |_, _| true).is_none()
                {
                    unplaceable.insert(class);
                }
            }
            targets = saved_targets.unwrap_or(targets);
        }
        to_recall
    }

    /// Finds a child that would start a task of `class`, and subtracts the task from that child's
    /// free resources.
    pub(super) fn claim_target(
        &mut self,
        class: ClassId,
        targets: &mut Vec<(ChildIndex, FreeShapes)>,
        is_wanted: impl Fn(&Scheduler, ChildIndex) -> bool,
    ) -> Option<ChildIndex> {
        let index = self.find_target(class, targets, is_wanted)?;
        let (child, ref mut free) = targets[index];
        free.take(&self.classes.get(class).spec.request);
        if free.is_empty() {
            targets.swap_remove(index);
        }
        Some(child)
    }

    fn find_target(
        &mut self,
        class: ClassId,
        targets: &[(ChildIndex, FreeShapes)],
        is_wanted: impl Fn(&Scheduler, ChildIndex) -> bool,
    ) -> Option<usize> {
        targets.iter().position(|(child, free)| {
            free.holds(&self.classes.get(class).spec.request)
                && is_wanted(self, *child)
                && self.startable_at(class, *child) > 0
                && !self.is_too_slow(class, *child)
        })
    }

    /// Returns whether a leased task may be recalled in order to move it to `child`.
    ///
    /// If a foreman has not reported its free resources yet, the task might have to wait there too.
    /// That foreman is therefore a valid target only for a task that has not moved before.
    pub(super) fn may_move_to(&self, task: TaskIndex, child: ChildIndex) -> bool {
        let target = self.children.get(child);
        let has_known_free_slots = target.kind == ChildKind::Worker || target.report.is_some();
        let recalled = self.recalled.get(&self.tasks.get(task).key);
        let returned_at = recalled.and_then(|recalled| recalled.returned_at);
        returned_at.is_none_or(|at| has_known_free_slots && at + MOVE_INTERVAL_MIN <= self.now)
            && self.could_run_task(task, child)
    }

    /// Notes that a task is recalled from `holder` for a slot at `target`.
    pub(super) fn recall_for(
        &mut self,
        task: TaskIndex,
        holder: ChildIndex,
        target: ChildIndex,
    ) -> Placement {
        let key = self.tasks.get(task).key;
        let target = self.children.get(target).id;
        self.recalled.entry(key).or_insert(Recalled { target, returned_at: None }).target = target;
        if self.recalled.len() > RECALLED_TASKS_MAX {
            self.recalled.pop_first();
        }
        Placement { key, child: self.children.get(holder).id }
    }

    /// Removes a task that `child` has given back after a recall.
    ///
    /// Returns `child` if the task should now avoid it. Only a foreman is avoided, because its site
    /// must be busy or slow.
    pub fn take_back(&mut self, key: TaskKey, child: ChildId) -> Option<ChildId> {
        self.remove(key);
        self.recalled.entry(key).and_modify(|recalled| recalled.returned_at = Some(self.now));
        self.is_foreman(child).then_some(child)
    }

    pub(super) fn was_returned(&self, key: TaskKey) -> bool {
        self.recalled.get(&key).is_some_and(|recalled| recalled.returned_at.is_some())
    }

    /// Returns the target of a task that was just returned after a recall, if the task would still
    /// start there.
    pub(super) fn recall_target(
        &mut self,
        class: ClassId,
        task: TaskIndex,
    ) -> Option<(ChildIndex, SlotKind)> {
        let recalled = self.recalled.get(&self.tasks.get(task).key)?;
        let child = self.children.find(recalled.target)?;
        if recalled.returned_at? + MOVE_INTERVAL_MIN < self.now
            || self.startable_at(class, child) == 0
            || !self.could_run_task(task, child)
        {
            return None;
        }
        let reference = self.children.reference(child);
        let mut kinds = [SlotKind::Running, SlotKind::Prefetched].into_iter();
        Some((child, kinds.find(|kind| self.has_slot(class, reference, *kind))?))
    }

    /// Returns the tasks of `key`'s class that may be waiting at the same child. All are recalled,
    /// because only the worker knows which ones have not started.
    pub fn recall_unstarted_of_class(&mut self, key: TaskKey) -> Vec<Placement> {
        let task = self.tasks.find(key).map(|task| self.tasks.get(task));
        let Some((class, holder)) = task.and_then(|task| Some((task.class, task.state.child()?)))
        else {
            return Vec::new();
        };
        let child = self.children.get(holder).id;
        let tasks = self.possibly_unstarted_leases(holder).into_iter();
        let same_class =
            (tasks.map(|task| self.tasks.get(task))).filter(|task| task.class == class);
        let to_recall = Vec::from_iter(same_class.map(|task| Placement { key: task.key, child }));
        if !to_recall.is_empty() {
            self.stop_prefetching(class);
        }
        to_recall
    }

    /// Returns the tasks that wait for a slot here or below, up to `limit` per master.
    pub fn backlog(&self, limit: usize) -> BTreeMap<MasterId, Vec<TaskKey>> {
        let mut backlog: BTreeMap<MasterId, Vec<TaskKey>> = BTreeMap::new();
        let mut add = |task: TaskIndex| {
            let key = self.tasks.get(task).key;
            let keys = backlog.entry(key.master).or_default();
            keys.extend((keys.len() < limit).then_some(key));
        };
        // Include tasks of each class, because the free slots elsewhere may fit only one class.
        let per_class = (limit / self.order.all().len().max(1)).max(1);
        for rank in self.order.all() {
            let queue = &self.classes.get(rank.class).queue;
            self.tasks.iter(queue).take(per_class).for_each(&mut add);
        }
        for child in self.children.iter().take_while(|_| self.may_have_unstarted()) {
            if child.report.is_some() {
                self.possibly_unstarted_leases(child.index).into_iter().for_each(&mut add);
                continue;
            }
            let mut remaining_by_class: BTreeMap<ClassId, u32> =
                child.prefetched_by_class().collect();
            for task in self.possibly_unstarted_leases(child.index) {
                if let Some(remaining @ 1..) =
                    remaining_by_class.get_mut(&self.tasks.get(task).class)
                {
                    *remaining -= 1;
                    add(task);
                }
            }
        }
        backlog
    }

    /// Returns the foremen that have reported waiting tasks since the last call, each with its
    /// tasks.
    pub(super) fn take_new_backlogs(&mut self) -> Vec<(ChildIndex, WaitingByClass)> {
        let mut backlogs = Vec::new();
        for id in &self.backlogged_foremen {
            if let Some(index) = self.children.find(*id)
                && let Some(report) = &mut self.children.get_mut(index).report
                && std::mem::take(&mut report.is_new)
            {
                backlogs.push((index, self.reported_backlog(index)));
            }
        }
        backlogs
    }

    fn reported_backlog(&self, child: ChildIndex) -> WaitingByClass {
        let mut waiting = WaitingByClass::new();
        if self.children.get(child).report.is_some() {
            for task in self.possibly_unstarted_leases(child) {
                let (count, last_position) = waiting.entry(self.tasks.get(task).class).or_default();
                (*count, *last_position) =
                    (*count + 1, self.tasks.position(task).max(*last_position));
            }
        }
        waiting
    }

    /// Returns the number of leases of each class that wait for a slot at children.
    pub(super) fn waiting_at_children(&self) -> BTreeMap<ClassId, u32> {
        let mut totals = BTreeMap::new();
        for child in self.children.iter() {
            let mut waiting = self.reported_backlog(child.index);
            for (class, prefetched) in child.prefetched_by_class() {
                let (reported, _) = waiting.entry(class).or_default();
                *reported = prefetched.max(*reported);
            }
            for (class, (count, _)) in waiting {
                *totals.entry(class).or_default() += count;
            }
        }
        totals
    }

    /// Whether a child is a foreman.
    pub fn is_foreman(&self, child: ChildId) -> bool {
        let index = self.children.find(child);
        index.is_some_and(|index| self.children.get(index).kind == ChildKind::Foreman)
    }

    /// Returns the leases of a child that may not have begun, the most likely first.
    fn possibly_unstarted_leases(&self, index: ChildIndex) -> Vec<TaskIndex> {
        let child = self.children.get(index);
        if let Some(report) = &child.report {
            let keys = report.waiting.values().flatten();
            return keys.filter_map(|key| self.task_at(*key, index)).collect();
        }
        // Until a foreman has sent its first report, any of its tasks may be waiting.
        let is_foreman = child.kind == ChildKind::Foreman;
        if !is_foreman && child.prefetched_leases() == 0 {
            return Vec::new();
        }
        let classes = BTreeSet::from_iter(child.prefetched_by_class().map(|(class, _)| class));
        let mut tasks: Vec<TaskIndex> = (self.tasks.iter(&child.leases))
            .filter(|task| is_foreman || classes.contains(&self.tasks.get(*task).class))
            .filter(|task| !self.is_speculative_copy(*task))
            // Skip tasks whose large inputs a site is still fetching, because `overdue` handles
            // those.
            .filter(|task| !is_foreman || !self.estimates.fetches.contains_key(task))
            .collect();
        tasks.reverse();
        tasks
    }

    /// Returns a task's index if the task is leased to `child`.
    pub(super) fn task_at(&self, key: TaskKey, child: ChildIndex) -> Option<TaskIndex> {
        let task = self.tasks.find(key)?;
        (self.tasks.get(task).state.child() == Some(child)).then_some(task)
    }

    /// Stops prefetching a class, because its tasks take longer than estimated.
    fn stop_prefetching(&mut self, class: ClassId) {
        let class = self.classes.get_mut(class);
        class.was_recalled = true;
        self.categories.get_mut(class.category).run_times.restart();
    }
}

/// The minimum time between two moves of a task, which lets the reports catch up with the first
/// move.
const MOVE_INTERVAL_MIN: Span = Span::secs(5);
/// The maximum number of remembered recalls. The bound is needed because a foreman is not told when
/// a task ends elsewhere.
const RECALLED_TASKS_MAX: usize = 65_536;
