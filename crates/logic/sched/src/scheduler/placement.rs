//! Placement: chooses the next task, and the child that it goes to.
//!
//! One call of [`Scheduler::place`] goes through these steps:
//!
//! 1. `pass` picks the next class (see `service_order`).
//! 2. `serve_class` checks its limits, and takes tasks from the head of its queue.
//! 3. `choose_child` collects the children with a free slot or, failing that, the children that may
//!    prefetch the task. The class's placement algorithm picks one.
//! 4. A class that finds no child is blocked. To keep later classes from overtaking it, they may
//!    not prefetch on the children that could run it. If the blocked class's tasks need several
//!    slots, `reservation` reserves a worker. If no child could ever run them, `parking` sets the
//!    class aside.
//!
//! A class does not search all children, but keeps a set of candidates that may have a slot. It
//! adds the children that have changed since its last search, and removes any child that turns out
//! to be full.

use std::cmp::Reverse;
use std::num::NonZeroU32;
use std::ops::Bound::{Excluded, Unbounded};

use muster_proto::task::{Algorithm, FileRef};
use muster_proto::{Span, TaskKey};

use super::child_table::ChildRef;
use super::estimates::{COMPARED_RUN_MIN, SITES_COMPARED_MAX, is_large};
use super::indices::{ChildIndex, TaskIndex};
use super::task_table::{NO_TASK, SchedulingState};
use super::{ChildId, ChildKind, ClassId, Scheduler, WaitReason};

/// A task and the child that it is placed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Placement {
    /// Identifies the task and its master.
    pub key: TaskKey,
    /// The child that gets or holds the task.
    pub child: ChildId,
}

/// Why a call to [`Scheduler::place`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlacementProgress {
    /// The budget is spent; there may be more to place.
    BudgetSpent,
    /// The remaining tasks fit nowhere at present.
    Complete,
}

/// Lets the scheduler look up a task's input files.
pub trait TaskInputs {
    /// Calls `visit` for each input of a task.
    fn for_each_input(&self, key: TaskKey, visit: &mut dyn FnMut(FileRef));
}

/// The kind of slot that a task gets at a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotKind {
    /// A free slot: the task starts at once.
    Running,
    /// No slot is free: the task waits at the child until another task ends.
    Prefetched,
}

/// A queued task and the child chosen for it.
struct TaskMatch {
    task: TaskIndex,
    child: ChildIndex,
    kind: SlotKind,
}

impl Scheduler {
    /// Places tasks from one class until it is another class's turn, `out` has `out_len_max` entries, or
    /// no child has a slot. Returns whether the class may place more tasks in this pass.
    pub(super) fn serve_class(
        &mut self,
        class: ClassId,
        out_len_max: usize,
        input_lookup: &dyn TaskInputs,
        out: &mut Vec<Placement>,
    ) -> bool {
        self.update_candidates(class);
        let Some(old_rank) = self.rank(class) else {
            return false;
        };
        let follower_rank = self.order.followers(old_rank).next().copied();
        let mut inputs = Vec::new();
        let mut current_rank = Some(old_rank);
        let mut is_blocked = false;
        let mut is_limited = false;
        while out.len() < out_len_max
            && current_rank.is_some_and(|current_rank| {
                follower_rank.is_none_or(|follower_rank| current_rank < follower_rank)
            })
        {
            if let Some(limit) = self.blocking_limit(class) {
                // Hold back the project's counted resources, such as licences, for this class. If
                // it needs 4 licences, later classes that need 1 would otherwise take each licence
                // as it becomes free. Skip this if no child could run the class.
                if limit == WaitReason::ProjectResourcesInUse && self.has_child_for(class) {
                    self.project_resources
                        .withhold_for(&self.classes.get(class).spec.project_resources);
                }
                // The class waits for a limit, not for a slot, so it is not blocked.
                is_limited = true;
                break;
            }
            let Some(TaskMatch { task: matched_task, child, kind }) =
                self.match_task(class, input_lookup, &mut inputs)
            else {
                is_blocked = true;
                break;
            };
            // The child may get a later task instead, for example a task whose inputs it already
            // has.
            let better_task = self.better_suited(class, matched_task, child, kind);
            let task = match self
                .own_reserved_task(matched_task, better_task, child, kind)
                .or(better_task)
            {
                Some(task) => {
                    inputs.clear();
                    input_lookup
                        .for_each_input(self.tasks.get(task).key, &mut |file| inputs.push(file));
                    task
                }
                None => {
                    self.classes.get_mut(class).head_skip_count = 0;
                    matched_task
                }
            };
            if self.tasks.get(task).class == class {
                // The rank of this class is updated once, after the loop.
                self.leave_queue(task)
            } else {
                self.dequeue(task)
            }
            out.push(self.lease_with_inputs(task, child, kind, &inputs));
            current_rank = self.rank(class);
        }
        self.update_rank(class, Some(old_rank));
        if is_blocked {
            self.mark_blocked(class);
        }
        !is_blocked && !is_limited
    }

    /// Leases a task that has left its queue, and notes what the child will fetch.
    pub(super) fn lease_with_inputs(
        &mut self,
        task: TaskIndex,
        child: ChildIndex,
        kind: SlotKind,
        inputs: &[FileRef],
    ) -> Placement {
        self.begin_lease(task, child);
        let class = self.tasks.get(task).class;
        let holder = self.children.get_mut(child);
        let spec = &self.classes.get(class).spec;
        // A probe times this lease to measure the site's overhead per task. The higher the
        // overhead, the more tasks the site may prefetch. `CachedFiles` tasks are not probed,
        // because they are best placed late, when it is known which files the free worker has.
        let follows_files = spec.policy.algorithm == Algorithm::CachedFiles;
        if kind == SlotKind::Running && holder.kind == ChildKind::Foreman && !follows_files {
            holder.class_leases(class, &spec.request).begin_probe(task, self.now);
        }
        if follows_files || self.custom_policy.is_some() {
            // Assume that the child already has the inputs, so that the next task with the same
            // inputs follows this one even before the files arrive.
            inputs.iter().for_each(|file| holder.files.insert(*file, holder.kind.files_max()));
        }
        let placement = Placement { key: self.tasks.get(task).key, child: holder.id };
        if self.tracks_transfers() {
            self.estimates.begin_fetch(self.now, task, self.children.get(child), inputs);
        }
        placement
    }

    /// Adds the children that have changed since the class's last search to its candidates.
    pub(super) fn update_candidates(&mut self, class: ClassId) {
        let class = self.classes.get_mut(class);
        let last_change = self.children.last_change();
        if class.last_seen_change < last_change {
            let changed = self.children.changed_since(class.last_seen_change);
            class.free_slots.extend(changed);
            class.last_seen_change = last_change;
        }
    }

    /// Finds a queued task and a child for it.
    ///
    /// Starts at the front of the queue. Skips a task that avoids all the available children, for
    /// example because it was lost there.
    fn match_task(
        &mut self,
        class: ClassId,
        input_lookup: &dyn TaskInputs,
        inputs: &mut Vec<FileRef>,
    ) -> Option<TaskMatch> {
        let mut task = self.classes.get(class).queue.first;
        for _ in 0..AVOIDING_SKIPPED_MAX {
            let class_state = self.classes.get(class);
            let has_candidates =
                !class_state.free_slots.is_empty() || !class_state.prefetching.is_empty();
            if task == NO_TASK || !has_candidates {
                return None;
            }
            if let Some((child, kind)) = self.choose_child(class, task, input_lookup, inputs) {
                return Some(TaskMatch { task, child, kind });
            }
            task = self.tasks.next(task);
        }
        None
    }

    /// Chooses a child for a task: one with a free slot if there is any, otherwise one that may
    /// prefetch it. Fills `inputs` with the task's input files if the choice depends on them.
    fn choose_child(
        &mut self,
        class: ClassId,
        task: TaskIndex,
        input_lookup: &dyn TaskInputs,
        inputs: &mut Vec<FileRef>,
    ) -> Option<(ChildIndex, SlotKind)> {
        let avoid = self.child_to_avoid(class, task);
        let algorithm = self.classes.get(class).spec.policy.algorithm;
        let key = self.tasks.get(task).key;
        inputs.clear();
        if algorithm == Algorithm::CachedFiles
            || self.custom_policy.is_some()
            || self.tracks_transfers()
        {
            input_lookup.for_each_input(key, &mut |file| inputs.push(file));
            self.set_assumed_inputs(class, inputs);
        }
        if !self.recalled.is_empty()
            && let Some(target) = self.recall_target(class, task)
        {
            return Some(target);
        }
        if !self.affinities.is_empty()
            && let Some(child) = self.preferred_child(class, task)
        {
            return Some((child, SlotKind::Running));
        }
        // Candidates are collected per class. A task that has already failed or been lost somewhere
        // needs further checks.
        let needs_task_checks = self.too_small_disks.contains_key(&key)
            || self.has_moved_tasks() && self.moves_of(key) > 0
            || avoid.is_some() && self.foreman_count > 1;
        // `FirstCome` needs only one candidate, or a few to compare sites. All other cases need the
        // full list.
        let candidates_max = if algorithm != Algorithm::FirstCome
            || needs_task_checks
            || self.custom_policy.is_some()
        {
            usize::MAX
        } else if self.compares_sites(class, inputs) {
            SITES_COMPARED_MAX
        } else {
            1
        };
        let mut kind = SlotKind::Running;
        self.collect_candidates(class, kind, avoid, candidates_max);
        if needs_task_checks {
            self.drop_unsuitable_candidates(task);
        }
        if self.candidates.is_empty() {
            kind = SlotKind::Prefetched;
            self.collect_candidates(class, kind, avoid, candidates_max);
            if needs_task_checks {
                self.drop_unsuitable_candidates(task);
            }
        }
        self.candidates.first()?;
        Some((self.best_candidate(class, inputs)?, kind))
    }

    /// Returns whether a task's inputs or run time are large enough to make comparing sites
    /// worthwhile.
    fn compares_sites(&self, class: ClassId, inputs: &[FileRef]) -> bool {
        (self.foreman_count > 1 || self.estimates.site_count > 1)
            && (inputs.iter().any(is_large)
                || self.typical_task(class).run_time >= COMPARED_RUN_MIN)
    }

    /// Returns a class's recent run time on one child, if any was measured.
    pub(super) fn run_time_at(&self, class: ClassId, child: ChildIndex) -> Option<Span> {
        let category = self.classes.get(class).category;
        self.children.get(child).run_times.get(category)?.recent()
    }

    /// Returns the candidate that is expected to deliver a task first. Sites at which the task
    /// would have to queue come last. `default_run_time` is the run time to assume for a child with no
    /// measurement.
    fn fastest_candidate(
        &self,
        class: ClassId,
        inputs: &[FileRef],
        default_run_time: Span,
    ) -> Option<ChildIndex> {
        self.candidate_with_least(|sched, index| {
            let child = sched.children.get(index);
            let download =
                sched.estimates.site(child.site_index).download_time(sched.now, inputs, 0);
            let site_delay = sched.turnaround(class, child.site_index).usual
                - sched.typical_task(class).run_time;
            (
                child.has_backlog() && sched.is_full_site(class, index),
                download + sched.run_time_at(class, index).unwrap_or(default_run_time) + site_delay,
            )
        })
    }

    /// Picks a child from `self.candidates`, using the class's placement algorithm.
    fn best_candidate(&mut self, class: ClassId, inputs: &[FileRef]) -> Option<ChildIndex> {
        if let Some(policy) = &self.custom_policy {
            return self.cheapest_candidate(&**policy, class, inputs);
        }
        match self.classes.get(class).spec.policy.algorithm {
            Algorithm::FirstCome if self.compares_sites(class, inputs) => self.fastest_candidate(
                class,
                inputs,
                self.typical_run_time(class).unwrap_or_default(),
            ),
            Algorithm::FirstCome => self.candidates.first().map(|child| child.index),
            Algorithm::Random => {
                let index = self.rng.below(self.candidates.len() as u64) as usize;
                Some(self.candidates[index].index)
            }
            Algorithm::CachedFiles => self.candidate_with_least(|sched, child| {
                Reverse(sched.children.get(child).files.bytes_of(inputs))
            }),
            // Assume a run time of zero for unmeasured children, so that each child is tried once.
            Algorithm::FastestTime => self.fastest_candidate(class, inputs, Span::ZERO),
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

    /// Returns the child that a queued task avoids, for example because the task was lost there.
    /// The result is the child's `offer_period_id`, which stops matching once the child has
    /// withdrawn its resources and offered them again.
    fn child_to_avoid(&self, class: ClassId, task: TaskIndex) -> Option<NonZeroU32> {
        let task = self.tasks.get(task);
        let SchedulingState::Ready { avoid, .. } = task.state else {
            return None;
        };
        // Ignore the avoidance if the avoided child may be the task's only or best option. That is
        // the case if the task did not fit on other disks, if it has failed on other hosts, or if
        // no other child can run it.
        avoid.filter(|avoid| {
            !self.too_small_disks.contains_key(&task.key)
                && self.moves_of(task.key) == 0
                && self.can_avoid(class, *avoid)
        })
    }

    /// Removes the candidates that cannot run a task. Also removes full sites, unless no other
    /// candidate is left.
    fn drop_unsuitable_candidates(&mut self, task: TaskIndex) {
        let class = self.tasks.get(task).class;
        let mut candidates = std::mem::take(&mut self.candidates);
        candidates.retain(|child| self.could_run_task(task, child.index));
        let is_free = |child: &ChildRef| !self.is_full_site(class, child.index);
        if candidates.iter().any(is_free) {
            candidates.retain(is_free);
        }
        self.candidates = candidates;
    }

    /// Returns the candidate with the smallest `measure`. Ties go to the child that joined first.
    fn candidate_with_least<M: Ord>(
        &self,
        measure: impl Fn(&Self, ChildIndex) -> M,
    ) -> Option<ChildIndex> {
        let indices = self.candidates.iter().map(|child| child.index);
        indices.min_by_key(|index| measure(self, *index))
    }

    /// Fills `self.candidates` with up to `candidates_max` children that have a slot for `class`, in join
    /// order. Removes children without a slot from the class's candidate sets.
    pub(super) fn collect_candidates(
        &mut self,
        class: ClassId,
        kind: SlotKind,
        avoid: Option<NonZeroU32>,
        candidates_max: usize,
    ) {
        self.candidates.clear();
        let mut after = None;
        while self.candidates.len() < candidates_max {
            let candidate_set = self.classes.get_mut(class).candidates(kind);
            let Some(child) =
                candidate_set.range((after.map_or(Unbounded, Excluded), Unbounded)).next().copied()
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
            } else if avoid != Some(self.children.get(child.index).offer_period_id) {
                self.candidates.push(child);
            }
        }
    }

    /// Whether a child is still known and has a slot of this kind for the class.
    pub(super) fn has_slot(&mut self, class: ClassId, child: ChildRef, kind: SlotKind) -> bool {
        let Some(entry) = self.children.resolve(child) else {
            return false;
        };
        let has_space = match kind {
            SlotKind::Running => entry.has_free_slot(class, &self.classes.get(class).spec.request),
            SlotKind::Prefetched => {
                self.has_unused_slot(class, child.index) || self.may_prefetch(class, child.index)
            }
        };
        has_space
            && self.could_run(class, self.children.get(child.index))
            && !self.is_too_slow(class, child.index)
            && (kind == SlotKind::Prefetched || self.may_take_slot(class, child.index))
    }

    fn may_prefetch(&mut self, class_id: ClassId, child: ChildIndex) -> bool {
        let class = self.classes.get(class_id);
        let mean = self.categories.get(class.category).run_times.recent();
        // Three kinds of task must not be prefetched, because a prefetched task waits and then
        // starts whenever its child has a slot:
        // - A task with `--delay` could start too early.
        // - A task with project resources would hold them while it waits.
        // - A task that needs a minimum worker lifetime could find too little of it left.
        let may_wait = class.spec.start_interval.is_none()
            && class.spec.project_resources.is_empty()
            && class.spec.time_need.is_none();
        // Prefetching needs a reliable mean run time. If tasks had to be recalled from a child,
        // they take longer than estimated.
        let Some(mean) = mean.filter(|_| !class.was_recalled && may_wait) else {
            return false;
        };
        // Half of the queue is kept back, so that the last tasks go to the children that are idle first.
        let queue_share = u64::from(class.queue.length) / (2 * self.children.placeable().max(1));
        let is_contended =
            self.classes.projects.is_contended() || self.classes.submitters.is_contended();
        let child = self.children.get_mut(child);
        // Do not prefetch if a blocked class could run on this child, because the prefetched task
        // would take the slot that the blocked class is waiting for.
        let mut blocked_classes = self.pass.blocked.iter().filter(|other| **other != class_id);
        !blocked_classes.any(|other| {
            child.class_leases(*other, &self.classes.get(*other).spec.request).slots > 0
        }) && child.may_prefetch(class_id, &class.spec.request, mean, queue_share, is_contended)
    }
}

/// The maximum number of tasks to try at the head of a queue before the class counts as blocked. A
/// task is skipped if it avoids all children with free slots.
const AVOIDING_SKIPPED_MAX: usize = 64;
