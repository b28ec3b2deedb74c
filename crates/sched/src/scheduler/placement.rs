//! Placement: chooses the next task, and the child it goes to.
//!
//! One call of [`Scheduler::place`] goes through these steps:
//!
//! 1. `place_in_order`, or `place_by_share` if there are several masters, picks the class that is
//!    due.
//! 2. `serve_class` checks its limits, and takes tasks from the head of its queue.
//! 3. `choose_child` collects the children with a free slot or, failing that, those that may
//!    prefetch. The task's algorithm picks one of them.
//! 4. A class that finds no child is blocked. No class behind it prefetches where it could run, and
//!    `reservation` makes room for a task that needs more than one slot frees. `parking` sets it
//!    aside if no child could ever run it.
//!
//! A class does not search all children. It keeps those that may have a slot, adds those that have
//! changed since its last look, and drops each that turns out to be full.

use std::cmp::Reverse;
use std::num::NonZeroU32;
use std::ops::Bound::{Excluded, Unbounded};

use muster_proto::task::{Algorithm, FileRef};
use muster_proto::{Span, TaskKey};

use super::child::Child;
use super::child_table::ChildRef;
use super::class::Rank;
use super::shares::REPLY;
use super::task_table::{NO_TASK, SchedulingState};
use super::{ChildId, ChildKind, Scheduler, WaitReason};

/// A task that goes to a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Placement {
    /// The task.
    pub key: TaskKey,
    /// The child.
    pub child: ChildId,
}

/// The progress of a call of [`Scheduler::place`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlacementProgress {
    /// The budget is spent; there may be more to place.
    BudgetSpent,
    /// The remaining tasks fit nowhere at present.
    Complete,
}

/// Gives the scheduler the inputs of tasks.
pub trait TaskInputs {
    /// Calls `visit` for each input of a task. Used for tasks of `Algorithm::CachedFiles` only.
    fn for_each_input(&self, key: TaskKey, visit: &mut dyn FnMut(FileRef));
}

/// The kind of slot that a task gets at a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotKind {
    /// A free slot: the task starts at once.
    Running,
    /// A share of prefetched work: the task starts when another ends.
    Prefetched,
}

impl Scheduler {
    /// Leases ready tasks to children, at most `budget` of them, and appends the placements to `out`.
    ///
    /// Costs O(log n) per placement under `Algorithm::FirstCome`, O(children that changed) under the others.
    pub fn place(
        &mut self,
        budget: usize,
        inputs: &impl TaskInputs,
        out: &mut Vec<Placement>,
    ) -> PlacementProgress {
        self.blocked_classes.clear();
        // A search for a speculative run may have left entries, whose children and classes may be gone.
        self.handed_over.clear();
        self.project.clear_awaited();
        self.held_until = None;
        self.unpark_fitting();
        self.group_new_tasks(inputs);
        let full = out.len() + budget;
        let progress = match self.classes.shares.count() {
            0 | 1 => self.place_in_order(full, inputs, out),
            _several => self.place_by_share(full, inputs, out),
        };
        // Only a complete pass has looked at every class, and so shows that a class no longer needs
        // its reserved worker.
        if progress == PlacementProgress::Complete {
            let blocked = &self.blocked_classes;
            self.reservation
                .take_if(|reserved| !blocked.contains(&reserved.class));
        }
        self.make_room();
        if self.hand_over(full, out) {
            progress
        } else {
            PlacementProgress::BudgetSpent
        }
    }

    /// Serves the classes of the only master.
    fn place_in_order(
        &mut self,
        full: usize,
        inputs: &impl TaskInputs,
        out: &mut Vec<Placement>,
    ) -> PlacementProgress {
        let mut next = self.open_order.first().copied();
        while let Some(rank) = next.filter(|_| !self.is_saturated()) {
            if out.len() >= full {
                return PlacementProgress::BudgetSpent;
            }
            self.serve_class(rank.class, full, inputs, out);
            next = self.rank_after(rank);
        }
        PlacementProgress::Complete
    }

    /// Places one task after the other, each of the master that has received the least.
    fn place_by_share(
        &mut self,
        full: usize,
        inputs: &impl TaskInputs,
        out: &mut Vec<Placement>,
    ) -> PlacementProgress {
        // The first class of each master. Ranks are sorted by master, so one look-up skips all
        // other classes of a master.
        let mut next: Vec<Rank> = Vec::new();
        let mut rank = self.open_order.first().copied();
        while let Some(first) = rank {
            next.push(first);
            let others = self.open_order.range(first_rank(first.master + 1)..);
            rank = others.copied().next();
        }
        let is_waiting = |master: u32| next.iter().any(|rank| rank.master == master);
        let (now, total) = (self.now, self.total);
        let shares = &mut self.classes.shares;
        shares.count_until(now, &total, is_waiting);
        // A master that sends its next task only after a result has nothing queued at the moment
        // when its slot becomes free. Without a short wait it would lose that slot to a long task
        // of another master.
        let replying = shares.replying(&total, is_waiting);
        let replying = replying.filter(|_| self.may_hold());
        loop {
            let shares = &self.classes.shares;
            let received = |rank: &Rank| (shares.expected(rank.master, &total), rank.arrival);
            let least = (0..next.len()).min_by_key(|at| received(&next[*at]));
            let Some(least) = least.filter(|_| !self.is_saturated()) else {
                return PlacementProgress::Complete;
            };
            if out.len() >= full {
                return PlacementProgress::BudgetSpent;
            }
            let rank = next[least];
            let received = self.classes.shares.expected(rank.master, &total);
            match replying.filter(|(other, _)| *other < received && self.is_long(rank.class)) {
                Some((_, until)) => self.held_until = Some(until),
                // One task only: each placement changes which master has the least.
                None => self.serve_class(rank.class, out.len() + 1, inputs, out),
            }
            match self
                .rank_after(rank)
                .filter(|after| after.master == rank.master)
            {
                Some(after) => next[least] = after,
                None => drop(next.swap_remove(least)),
            }
        }
    }

    /// Whether further classes need not be looked at: no core is free, and so many classes are
    /// blocked that hardly any could prefetch.
    fn is_saturated(&self) -> bool {
        self.blocked_classes.len() == BLOCKED_MAX && self.free_cores_milli() == 0
    }

    /// Whether slots may be kept now: for a second in each minute at most, so that a master that always replies late costs others little.
    fn may_hold(&mut self) -> bool {
        let now = self.now;
        let begun = self.held_from.filter(|from| *from + LONG_RUN > now);
        let from = *self.held_from.insert(begun.unwrap_or(now));
        from + REPLY > now
    }

    /// Whether the tasks of a class usually take so long that waiting for another master's costs little beside.
    fn is_long(&self, class: u32) -> bool {
        let category = self.classes.get(class).category;
        let usual = self.categories.get(category).run_times.recent();
        usual.is_none_or(|usual| usual > LONG_RUN)
    }

    /// The class that is served after one with this rank.
    fn rank_after(&self, rank: Rank) -> Option<Rank> {
        let mut later = self.open_order.range((Excluded(rank), Unbounded));
        later.next().copied()
    }

    /// Places tasks of one class until another class is due, `out` has `full` entries, or no child has a slot.
    fn serve_class(
        &mut self,
        class: u32,
        full: usize,
        task_inputs: &impl TaskInputs,
        out: &mut Vec<Placement>,
    ) {
        self.update_candidates(class);
        let Some(rank) = self.rank(class) else { return };
        let due = self
            .open_order
            .range((Excluded(rank), Unbounded))
            .next()
            .copied();
        let mut inputs = Vec::new();
        let (mut now, mut is_blocked) = (Some(rank), false);
        while out.len() < full && now.is_some_and(|now| due.is_none_or(|due| now < due)) {
            if let Some(limit) = self.limit_of(class) {
                // Otherwise later classes that need less would take each unit that becomes free.
                // Nothing is kept for a class that no child could run.
                if limit == WaitReason::ProjectResourcesInUse && self.has_child_for(class) {
                    self.project
                        .keep_for(&self.classes.get(class).spec.of_project);
                }
                // It waits for its own tasks, not for a slot.
                break;
            }
            let Some((first, child, kind)) = self.match_task(class, task_inputs, &mut inputs)
            else {
                is_blocked = true;
                break;
            };
            let task = match self.better_suited(class, first, child, kind) {
                Some(task) => {
                    let key = self.tasks.get(task).key;
                    inputs.clear();
                    task_inputs.for_each_input(key, &mut |file| inputs.push(file));
                    task
                }
                None => {
                    self.classes.get_mut(class).passed_over = 0;
                    first
                }
            };
            let placed_class = self.tasks.get(task).class;
            if placed_class == class {
                // Its rank is updated when others are due.
                self.leave_queue(task)
            } else {
                self.dequeue(task)
            }
            self.begin_lease(task, child);
            let holder = self.children.get_mut(child);
            let spec = &self.classes.get(placed_class).spec;
            // A task that follows files is chosen when a slot is free, by what that worker has.
            let follows_files = spec.policy.algorithm == Algorithm::CachedFiles;
            if kind == SlotKind::Running && holder.kind == ChildKind::Foreman && !follows_files {
                holder
                    .class_leases(placed_class, &spec.request)
                    .begin_probe(task, self.now);
            }
            // The child will fetch these. Assuming that now sends the next task with the same
            // inputs after this one, before the files have arrived.
            for file in inputs.drain(..) {
                holder.files.insert(file, holder.kind.files_max());
            }
            out.push(Placement {
                key: self.tasks.get(task).key,
                child: holder.id,
            });
            now = self.rank(class);
        }
        self.update_rank(class, Some(rank));
        if is_blocked {
            self.mark_blocked(class);
        }
    }

    /// Adds the children that changed since the class's last look to its candidates.
    pub(super) fn update_candidates(&mut self, class: u32) {
        let class = self.classes.get_mut(class);
        let last_change = self.children.last_change();
        if class.seen < last_change {
            let changed = self.children.changed_since(class.seen);
            class.free_slots.extend(changed);
            class.seen = last_change;
        }
    }

    /// Notes that a class waits for a slot, so that others leave it those that become free.
    fn mark_blocked(&mut self, class: u32) {
        self.park_if_unfit(class);
        if self.blocked_classes.len() < BLOCKED_MAX
            && !self.parked.contains(&class)
            && !self.blocked_classes.contains(&class)
        {
            self.blocked_classes.push(class);
        }
    }

    /// Finds a task of the class and a child for it: the first task, or one of the next if the first avoids the children
    /// that have a slot.
    fn match_task(
        &mut self,
        class: u32,
        task_inputs: &impl TaskInputs,
        inputs: &mut Vec<FileRef>,
    ) -> Option<(u32, u32, SlotKind)> {
        let mut task = self.classes.get(class).queue.first;
        for _ in 0..AVOIDING_SKIPPED_MAX {
            let queue = self.classes.get(class);
            let has_candidates = !queue.free_slots.is_empty() || !queue.prefetching.is_empty();
            if task == NO_TASK || !has_candidates {
                return None;
            }
            if let Some((child, kind)) = self.choose_child(class, task, task_inputs, inputs) {
                return Some((task, child, kind));
            }
            task = self.tasks.next(task);
        }
        None
    }

    /// Chooses a child for a task: one with a free slot if there is any, otherwise one that may prefetch it.
    fn choose_child(
        &mut self,
        class: u32,
        task: u32,
        task_inputs: &impl TaskInputs,
        inputs: &mut Vec<FileRef>,
    ) -> Option<(u32, SlotKind)> {
        let avoid = self.child_to_avoid(class, task);
        if !self.affinities.is_empty()
            && let Some(child) = self.preferred_child(class, task)
        {
            inputs.clear();
            return Some((child, SlotKind::Running));
        }
        let algorithm = self.classes.get(class).spec.policy.algorithm;
        let key = self.tasks.get(task).key;
        // `FirstCome` takes the first candidate, unless the task may refuse some. The other
        // algorithms choose among all.
        let is_choosy = self.too_small.contains_key(&key)
            || self.has_moved_tasks() && self.moves_of(key) > 0
            || avoid.is_some() && self.foremen > 1;
        let takes_first =
            algorithm == Algorithm::FirstCome && !is_choosy && self.own_policy.is_none();
        let wanted = if takes_first { 1 } else { usize::MAX };
        let mut kind = SlotKind::Running;
        self.collect_candidates(class, kind, avoid, wanted);
        if is_choosy {
            self.drop_unsuitable_candidates(task);
        }
        if self.candidates.is_empty() {
            kind = SlotKind::Prefetched;
            self.collect_candidates(class, kind, avoid, wanted);
            if is_choosy {
                self.drop_unsuitable_candidates(task);
            }
        }
        self.candidates.first()?;
        inputs.clear();
        if algorithm == Algorithm::CachedFiles || self.own_policy.is_some() {
            task_inputs.for_each_input(key, &mut |file| inputs.push(file));
        }
        Some((self.best_candidate(class, inputs)?, kind))
    }

    /// Chooses among the candidates, of which there is at least one.
    fn best_candidate(&mut self, class: u32, inputs: &[FileRef]) -> Option<u32> {
        if let Some(policy) = &self.own_policy {
            return self.cheapest_candidate(&**policy, class, inputs);
        }
        match self.classes.get(class).spec.policy.algorithm {
            Algorithm::FirstCome => self.candidates.first().map(|it| it.number),
            Algorithm::Random => {
                let drawn = self.rng.below(self.candidates.len() as u64) as usize;
                Some(self.candidates[drawn].number)
            }
            Algorithm::CachedFiles => self.candidate_with_least(|sched, child| {
                Reverse(sched.children.get(child).files.bytes_of(inputs))
            }),
            Algorithm::FastestTime => {
                let category = self.classes.get(class).category;
                self.candidate_with_least(|sched, child| {
                    let run_times = sched.children.get(child).run_times.get(category);
                    run_times.and_then(|run_times| run_times.recent())
                })
            }
            Algorithm::PreferredHosts => {
                let preferred = &self.classes.get(class).spec.policy.preferred;
                self.candidate_with_least(|sched, child| {
                    sched.children.get(child).preference(preferred)
                })
            }
            Algorithm::WorstFit => self.candidate_with_least(|sched, child| {
                Reverse(sched.children.get(child).free_cores_milli())
            }),
        }
    }

    /// Returns the child that a queued task avoids, by the time since which that offers something.
    fn child_to_avoid(&self, class: u32, task: u32) -> Option<NonZeroU32> {
        let task = self.tasks.get(task);
        let SchedulingState::Ready { avoid, .. } = task.state else {
            return None;
        };
        // The avoided child may be the only one with room, or the best for a moved task.
        avoid.filter(|avoid| {
            !self.too_small.contains_key(&task.key)
                && self.moves_of(task.key) == 0
                && self.can_avoid(class, *avoid)
        })
    }

    /// Removes the candidates that a task refuses, and busy sites if there are others.
    fn drop_unsuitable_candidates(&mut self, task: u32) {
        let class = self.tasks.get(task).class;
        let mut candidates = std::mem::take(&mut self.candidates);
        candidates.retain(|it| !self.is_too_large(task, it.number) && !self.shuns(task, it.number));
        let is_free = |it: &ChildRef| !self.is_busy_site(class, self.children.get(it.number));
        if candidates.iter().any(is_free) {
            candidates.retain(is_free);
        }
        self.candidates = candidates;
    }

    /// The candidate with the least `measure`; of equals the one that joined first.
    fn candidate_with_least<M: Ord>(&self, measure: impl Fn(&Self, u32) -> M) -> Option<u32> {
        let numbers = self.candidates.iter().map(|child| child.number);
        numbers.min_by_key(|number| measure(self, *number))
    }

    /// Collects up to `wanted` children with a slot for a task of `class`, in order of joining, and removes those
    /// without one from the class's sets.
    pub(super) fn collect_candidates(
        &mut self,
        class: u32,
        kind: SlotKind,
        avoid: Option<NonZeroU32>,
        wanted: usize,
    ) {
        self.candidates.clear();
        let mut after = None;
        while self.candidates.len() < wanted {
            let possible = self.classes.get_mut(class).candidates(kind);
            let Some(child) = possible
                .range((after.map_or(Unbounded, Excluded), Unbounded))
                .next()
                .copied()
            else {
                return;
            };
            after = Some(child);
            // A full child is dropped until it changes, so that later tasks do not test it again.
            if !self.has_slot(class, child, kind) {
                let class = self.classes.get_mut(class);
                class.candidates(kind).remove(&child);
                if kind == SlotKind::Running {
                    class.prefetching.push(child);
                }
            } else if avoid != Some(self.children.get(child.number).offering_since) {
                self.candidates.push(child);
            }
        }
    }

    /// Whether a child is still known and has a slot of this kind for the class.
    pub(super) fn has_slot(&mut self, number: u32, child: ChildRef, kind: SlotKind) -> bool {
        let is_known = self.children.resolve(child).is_some();
        if !is_known {
            return false;
        }
        let holder = self.children.get(child.number);
        if self.is_drained(number, holder) || self.lacks_time(number, holder) {
            return false;
        }
        let class = self.classes.get(number);
        let placeable = self.children.placeable();
        let Some(known) = self
            .children
            .resolve(child)
            .filter(|known| known.is_placeable())
        else {
            return false;
        };
        let request = &class.spec.request;
        match kind {
            SlotKind::Running => {
                known.has_free_slot(number, request) && self.leaves_room(number, child)
            }
            SlotKind::Prefetched if Self::unused_slots(number, request, known) > 0 => true,
            SlotKind::Prefetched => {
                let mean = self.categories.get(class.category).run_times.recent();
                // A prefetched task starts whenever its child has a slot, which would defeat
                // `--delay`. It would also hold resources of the project while it only waits, or lose
                // the time that it needs of its worker.
                let may_wait = class.spec.start_interval.is_none()
                    && class.spec.of_project.is_empty()
                    && class.spec.time_need.is_none();
                let Some(mean) = mean.filter(|_| !class.was_recalled && may_wait) else {
                    return false;
                };
                // Half of the queue is kept back, so that the last tasks go to the children that are idle first.
                let share = u64::from(class.queue.length) / (2 * placeable);
                let has_several = self.classes.shares.count() > 1;
                if !known.may_prefetch(number, request, mean, share, has_several) {
                    return false;
                }
                // A prefetched task would take the next free slot from a class that is ahead of it.
                let mut others = self
                    .blocked_classes
                    .iter()
                    .filter(|other| **other != number);
                !others.any(|other| {
                    let request = &self.classes.get(*other).spec.request;
                    known.class_leases(*other, request).slots > 0
                })
            }
        }
    }

    /// Whether a child other than `avoid` could ever run a task of the class. Costs O(children) if none can.
    pub(super) fn can_avoid(&self, class: u32, avoid: NonZeroU32) -> bool {
        self.children
            .iter()
            .any(|child| child.offering_since != avoid && self.could_run(class, child))
    }

    /// Whether any child could run a task of the class. Costs O(children) if none can.
    pub(super) fn has_child_for(&self, class: u32) -> bool {
        self.children
            .iter()
            .any(|child| self.could_run(class, child))
    }

    /// Whether a child holds a task, or one could run it. Costs O(children) if none can.
    pub fn can_run(&self, key: TaskKey) -> bool {
        let task = self.tasks.find(key).map(|task| self.tasks.get(task));
        task.is_none_or(|it| it.state.child().is_some() || self.has_child_for(it.class))
    }

    /// Whether a child could run a task of the class if it had no other.
    pub(super) fn could_run(&self, class: u32, child: &Child) -> bool {
        child.is_placeable()
            && !child.excluded.contains(&class)
            && !self.is_drained(class, child)
            && !self.lacks_time(class, child)
            && child.slots(&self.classes.get(class).spec.request) > 0
    }
}

/// The run time from which tasks wait a second for those of a master that has received less.
const LONG_RUN: Span = Span::secs(60);

/// The least rank that a class of a master can have.
pub(super) fn first_rank(master: u32) -> Rank {
    Rank {
        master,
        priority: Reverse(i32::MAX),
        arrival: 0,
        class: 0,
    }
}

/// Tasks at the head of a queue that may avoid the child with a slot before the class counts as blocked.
const AVOIDING_SKIPPED_MAX: usize = 64;
/// Blocked classes that keep others from prefetching; more than that wait longer instead.
const BLOCKED_MAX: usize = 64;
