//! Adjusts a master's scheduling order for reserves (guarantee F8). A reserve is unrelated to the
//! worker reservations in `reservation`.
//!
//! A task in a reserve stays in the queue of its class, and may be leased to any worker or foreman.
//! Only the order changes:
//!
//! - A site prefers tasks from its own reserve, because it already has their inputs. It may skip
//!   ahead by up to one round: as many tasks as all workers can run at once.
//! - Tasks in a disconnected site's reserve go last among those with the same submitter and
//!   priority. Their order is reversed, because the site is working through them from the front.
//!
//! The master decides which site holds which task, with the help of [`QueueWalk`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use muster_proto::limits::RESERVED_TASKS_MAX;
use muster_proto::wire::{ReserveOffer, WaitingTasks};
use muster_proto::{Span, TaskKey};
use rustc_hash::FxHashMap;

use super::indices::{ChildIndex, SubmitterIndex, TaskIndex};
use super::ladder::StepId;
use super::placement::SlotKind;
use super::task_table::{NO_TASK, SchedulingState, default_position};
use super::{ChildId, ClassId, Scheduler};

/// How the scheduler treats a waiting task that is in a reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReserveHint {
    /// The task has no inputs of its own, so it suits all sites equally.
    Anywhere,
    /// This site has the task's inputs.
    InputsAt(ChildId),
    /// The task goes last, because a disconnected site may be running it.
    Last,
}

/// The waiting tasks that are in a reserve.
#[derive(Debug, Default)]
pub(super) struct ReservedTasks {
    /// Every task in a reserve. The value is `Some` if a site has the task's inputs.
    by_task: FxHashMap<TaskIndex, Option<StagedTask>>,
    staged: BTreeSet<StagedTask>,
    /// Tasks that have left their queue, and so their reserve, since the last `take_unreserved`.
    unreserved: Vec<TaskKey>,
}

/// A task whose inputs are already at the site `child`. The field order sorts each site's tasks by
/// step, and then by queue position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct StagedTask {
    child: ChildId,
    step: StepId,
    position: u64,
    task: TaskIndex,
}

impl ReservedTasks {
    /// Records that a task has left its queue, which also removes it from its reserve.
    #[inline]
    pub fn note_departure(&mut self, task: TaskIndex, key: TaskKey) {
        if !self.by_task.is_empty() && self.remove(task) {
            self.unreserved.push(key);
        }
    }

    fn remove(&mut self, task: TaskIndex) -> bool {
        let removed = self.by_task.remove(&task);
        if let Some(Some(staged)) = &removed {
            self.staged.remove(staged);
        }
        removed.is_some()
    }
}

/// How many tasks of a class a site can run at once.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReserveSlots {
    /// With the site's current workers.
    pub workers: u64,
    /// With the site's worker pools at full size.
    pub pools: u64,
}

impl Scheduler {
    /// Marks a waiting task as being in a reserve, or removes the mark. Does nothing if the task is
    /// not waiting.
    pub fn set_reserve_hint(&mut self, key: TaskKey, hint: Option<ReserveHint>) {
        let Some(task) = self.tasks.find(key) else {
            return;
        };
        let SchedulingState::Ready { mut position, avoid } = self.tasks.get(task).state else {
            return;
        };
        self.reserved.remove(task);
        let goes_last = hint == Some(ReserveHint::Last);
        if goes_last != self.goes_last(task) {
            position = if goes_last { last_position(key) } else { default_position(key) };
            self.dequeue(task);
            self.file_groups.forget(task);
            self.tasks.get_mut(task).state = SchedulingState::Ready { position, avoid };
            self.enter_queue(task);
        }
        let step = self.classes.get(self.tasks.get(task).class).step;
        let staged = match hint {
            None => return,
            Some(ReserveHint::InputsAt(child)) => Some(StagedTask { child, step, position, task }),
            Some(ReserveHint::Anywhere | ReserveHint::Last) => None,
        };
        self.reserved.staged.extend(staged);
        self.reserved.by_task.insert(task, staged);
    }

    /// Takes the reserved tasks that have left their queue, for example because they were leased.
    pub fn take_unreserved(&mut self) -> Vec<TaskKey> {
        std::mem::take(&mut self.reserved.unreserved)
    }

    /// Describes a class's tasks. Returns `None` if they cannot be in a reserve, because they have
    /// a limit that only the master can enforce.
    pub fn describe_reservable(&self, class: ClassId) -> Option<WaitingTasks> {
        let spec = &self.classes.get(class).spec;
        (spec.group.is_none() && spec.project_resources.is_empty())
            .then(|| self.describe_class(class))
    }

    /// Whether a task needs a resource that is limited across the whole project, such as a licence.
    pub fn uses_project_resources(&self, key: TaskKey) -> bool {
        let uses =
            |task| !self.classes.get(self.tasks.get(task).class).spec.project_resources.is_empty();
        !self.project_resources().is_empty() && self.tasks.find(key).is_some_and(uses)
    }

    /// Returns how many tasks of a class a site can run at once.
    pub fn reserve_slots(
        &self,
        class: ClassId,
        child: ChildId,
        offer: &ReserveOffer,
    ) -> ReserveSlots {
        let Some(child) = self.children.find(child).map(|index| self.children.get(index)) else {
            return ReserveSlots::default();
        };
        let entry = self.classes.get(class);
        let request = &entry.spec.request;
        if child.has_name_among(&entry.spec.excluded) || Self::failing_until(class, child).is_some()
        {
            return ReserveSlots::default();
        }
        let current_slots = child.class_slots(class, request);
        let fitting = child.shapes.iter().filter(|(shape, _)| request.resources.fits(shape));
        let workers: u32 = fitting.map(|(_, count)| count).sum();
        let slots_per_worker = (current_slots / workers.max(1)).max(1);
        let pool_slots = offer
            .pools
            .iter()
            .map(|pool| pool.slots(request, slots_per_worker))
            .fold(0, u64::saturating_add);
        let slots_max = offer.cores_milli_max.unwrap_or(u64::MAX)
            / u64::from(request.resources.cores_milli.max(1));
        let workers = if child.lacks_features(&entry.spec) { 0 } else { current_slots };
        ReserveSlots { workers: workers.into(), pools: pool_slots.min(slots_max) }
    }

    /// Returns the expected run time of a class at a site: the recent run time across all sites,
    /// scaled by this site's relative speed. The speed is computed from long-term means, because a
    /// noisy estimate would keep moving tasks and their inputs between reserves.
    pub fn reserve_run_time(&self, class: ClassId, child: ChildId) -> Option<Span> {
        let category = self.classes.get(class).category;
        let times_everywhere = &self.categories.get(category).run_times;
        let times_here = self.children.get(self.children.find(child)?).run_times.get(category);
        let means = times_here
            .and_then(|times| times.mean(SPEED_SAMPLES_MIN))
            .zip(times_everywhere.mean(1));
        let percent =
            means.map_or(100, |(here, everywhere)| here.0.saturating_mul(100) / everywhere.0);
        Some(Span(times_everywhere.recent()?.0.saturating_mul(percent) / 100))
    }

    /// Returns a task from `child`'s own reserve, if that task should be leased next.
    ///
    /// `first` is the head of the queue. `suited` is a task that the caller has already picked as a
    /// better match for this child, if any. That choice stands if `suited` shares a large input
    /// with other tasks.
    pub(super) fn own_reserved_task(
        &mut self,
        first: TaskIndex,
        suited: Option<TaskIndex>,
        child: ChildIndex,
        kind: SlotKind,
    ) -> Option<TaskIndex> {
        if self.reserved.staged.is_empty()
            || suited.is_some_and(|task| self.file_groups.is_shared(task))
        {
            return None;
        }
        // Find this child's first staged task at or after `first`. Give up if `first` is not staged
        // at any site.
        let from = StagedTask {
            child: self.children.get(child).id,
            ..(*self.reserved.by_task.get(&first)?)?
        };
        let candidate = *self.reserved.staged.range(from..).next()?;
        let is_allowed = (candidate.child, candidate.step) == (from.child, from.step)
            && candidate.task != suited.unwrap_or(first)
            && self.is_within_round(first, candidate.position)
            && self.may_take_out_of_order(candidate.task, child, kind);
        is_allowed.then_some(candidate.task)
    }

    /// Whether a waiting task is in the reserve of a disconnected site.
    pub(super) fn goes_last(&self, task: TaskIndex) -> bool {
        self.tasks.position(task) == last_position(self.tasks.get(task).key)
    }

    /// Returns whether a site may skip from the task `first` to `position`. It may skip one round.
    /// For example, with 100 cores in total and 4 cores per task, it may skip 25 tasks. Only tasks
    /// with the same submitter and priority as `first` are counted.
    fn is_within_round(&self, first: TaskIndex, position: u64) -> bool {
        let class = self.tasks.get(first).class;
        let cores_milli = self.classes.get(class).spec.request.resources.cores_milli.max(1);
        let tasks_per_round = self.total_resources.to_resources().cores_milli / cores_milli;
        if position - self.tasks.position(first) <= tasks_per_round.into() {
            return true;
        }
        // The difference of the positions is only an upper bound. Count the tasks that really wait
        // before `position`, in this class and in the classes that follow it.
        let followers = self.rank(class).into_iter().flat_map(|rank| self.order.followers(rank));
        let earlier = followers.take_while(|rank| rank.position < position).map(|rank| rank.class);
        let remaining =
            std::iter::once(class).chain(earlier).try_fold(tasks_per_round, |remaining, class| {
                remaining.checked_sub(self.classes.get(class).queue.count_before(
                    &self.tasks,
                    position,
                    remaining.saturating_add(1),
                ))
            });
        remaining.is_some()
    }
}

/// Returns a position at the back of the queue, in reverse order of task id.
fn last_position(key: TaskKey) -> u64 {
    u64::MAX - 1 - key.task.0
}

/// Iterates over a master's waiting tasks in their expected scheduling order: by priority, then
/// giving each submitter equal core time, then by queue position.
#[derive(Debug)]
pub struct QueueWalk<'a> {
    sched: &'a Scheduler,
    /// For each priority and submitter, a heap with the next task of each class, by queue position.
    queues: BTreeMap<SubmitterTurn, BinaryHeap<Reverse<(u64, TaskIndex)>>>,
    skipped: BTreeSet<ClassId>,
}

/// Orders the submitters. `core_time` sums the expected core time of their tasks visited so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SubmitterTurn {
    priority: Reverse<i32>,
    core_time: u128,
    person: SubmitterIndex,
}

impl<'a> QueueWalk<'a> {
    /// Starts at the head of each queue.
    pub fn new(sched: &'a Scheduler) -> Self {
        let mut queues: BTreeMap<_, BinaryHeap<_>> = BTreeMap::new();
        for rank in sched.order.all().iter().take(RESERVED_TASKS_MAX) {
            let turn = SubmitterTurn { priority: rank.priority, core_time: 0, person: rank.person };
            queues
                .entry(turn)
                .or_default()
                .push(Reverse((rank.position, sched.classes.get(rank.class).queue.first)));
        }
        Self { sched, queues, skipped: BTreeSet::new() }
    }

    /// Leaves out the remaining tasks of a class.
    pub fn skip_class(&mut self, class: ClassId) {
        self.skipped.insert(class);
    }
}

impl Iterator for QueueWalk<'_> {
    type Item = (TaskKey, ClassId);

    fn next(&mut self) -> Option<Self::Item> {
        let Scheduler { tasks, classes, .. } = self.sched;
        loop {
            let (mut turn, mut heads) = self.queues.pop_first()?;
            let mut popped = std::iter::from_fn(|| heads.pop()).map(|Reverse((_, task))| task);
            let Some(index) = popped.find(|task| !self.skipped.contains(&tasks.get(*task).class))
            else {
                continue;
            };
            let task = tasks.get(index);
            let next = tasks.next(index);
            if next != NO_TASK {
                heads.push(Reverse((tasks.position(next), next)));
            }
            let run_time = self.sched.typical_run_time(task.class).unwrap_or(UNKNOWN_RUN_TIME);
            let cores_milli = classes.get(task.class).spec.request.resources.cores_milli.max(1);
            turn.core_time += u128::from(run_time.0) * u128::from(cores_milli);
            self.queues.insert(turn, heads);
            // Skip tasks that have failed on some host, because the master must choose their next
            // host.
            if self.sched.moves_of(task.key) == 0
                && !self.sched.too_small_disks.contains_key(&task.key)
            {
                return Some((task.key, task.class));
            }
        }
    }
}

/// The number of runs after which a site's own measured speed is used.
const SPEED_SAMPLES_MIN: u64 = 8;
/// The run time that is assumed for an unmeasured task when the reserves are divided between
/// people.
const UNKNOWN_RUN_TIME: Span = Span::secs(20 * 60);
