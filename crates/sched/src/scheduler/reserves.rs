//! How the reserves of sites affect a master's queue (F8).
//!
//! A task in a reserve stays in its queue, and any child may get it. Only the order changes:
//!
//! - A site prefers the tasks of its own reserve, because it already has their inputs. It may take
//!   such a task up to one round of all slots early.
//! - The reserve of a disconnected site goes last within its person and priority, in reverse order,
//!   because the site is working through the same tasks from the front.
//!
//! The master decides which site holds which task, with the help of [`QueueWalk`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use muster_proto::limits::RESERVED_TASKS_MAX;
use muster_proto::wire::{ReserveOffer, WaitingTasks};
use muster_proto::{Capabilities, Span, TaskKey};
use rustc_hash::FxHashMap;

use super::placement::SlotKind;
use super::task_table::{NO_TASK, SchedulingState, usual_position};
use super::{ChildId, ClassId, Scheduler};

/// How the scheduler treats a waiting task that is in a reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReserveHint {
    /// The task has no inputs of its own, so it suits all sites equally.
    Anywhere,
    /// This site has the task's inputs.
    InputsAt(ChildId),
    /// A disconnected site may be running the task.
    Last,
}

/// The waiting tasks that are in a reserve.
#[derive(Debug, Default)]
pub(super) struct ReservedTasks {
    by_task: FxHashMap<u32, Option<StagedTask>>,
    staged: BTreeSet<StagedTask>,
    /// Reserved tasks that have left their queue since the master last asked.
    departed: Vec<TaskKey>,
}

/// A task whose inputs are at a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct StagedTask {
    child: ChildId,
    /// The task's step in the ladder of sizes. A step has one person and one priority.
    step: u32,
    position: u64,
    task: u32,
}

impl ReservedTasks {
    /// Notes that a task leaves its queue, which ends its place in a reserve.
    #[inline]
    pub fn note_departure(&mut self, task: u32, key: TaskKey) {
        if !self.by_task.is_empty() && self.remove(task) {
            self.departed.push(key);
        }
    }

    fn remove(&mut self, task: u32) -> bool {
        let removed = self.by_task.remove(&task);
        if let Some(Some(staged)) = &removed {
            self.staged.remove(staged);
        }
        removed.is_some()
    }
}

impl Scheduler {
    /// Marks a waiting task as reserved, or removes the mark. Other tasks are ignored.
    pub fn set_reserve_hint(&mut self, key: TaskKey, hint: Option<ReserveHint>) {
        let Some(task) = self.tasks.find(key) else {
            return;
        };
        let SchedulingState::Ready {
            mut position,
            avoid,
        } = self.tasks.get(task).state
        else {
            return;
        };
        self.reserved.remove(task);
        let goes_last = hint == Some(ReserveHint::Last);
        if goes_last != self.goes_last(task) {
            position = if goes_last {
                last_position(key)
            } else {
                usual_position(key)
            };
            self.dequeue(task);
            self.file_groups.forget(task);
            self.tasks.get_mut(task).state = SchedulingState::Ready { position, avoid };
            self.enter_queue(task);
        }
        let step = self.classes.get(self.tasks.get(task).class).step;
        let staged = match hint {
            None => return,
            Some(ReserveHint::InputsAt(child)) => Some(StagedTask {
                child,
                step,
                position,
                task,
            }),
            Some(ReserveHint::Anywhere | ReserveHint::Last) => None,
        };
        self.reserved.staged.extend(staged);
        self.reserved.by_task.insert(task, staged);
    }

    /// Takes the reserved tasks that have left their queue, for example because they were leased.
    pub fn take_unreserved(&mut self) -> Vec<TaskKey> {
        std::mem::take(&mut self.reserved.departed)
    }

    /// Describes the tasks of a class, unless only the master can limit how many of them run.
    pub fn describe_reservable(&self, class: ClassId) -> Option<WaitingTasks> {
        let spec = &self.classes.get(class.0).spec;
        (spec.group.is_none() && spec.of_project.is_empty()).then(|| self.describe_class(class.0))
    }

    /// Whether a task occupies a counted resource of its project.
    pub fn uses_project_resources(&self, key: TaskKey) -> bool {
        let uses = |task| {
            !self
                .classes
                .get(self.tasks.get(task).class)
                .spec
                .of_project
                .is_empty()
        };
        !self.project_resources().is_empty() && self.tasks.find(key).is_some_and(uses)
    }

    /// Returns how many tasks of a class a site runs at once: with its present workers, and with its
    /// pools at their full size.
    pub fn reserve_slots(
        &self,
        class: ClassId,
        child: ChildId,
        offer: &ReserveOffer,
    ) -> (u64, u64) {
        let Some(child) = self
            .children
            .find(child)
            .map(|number| self.children.get(number))
        else {
            return (0, 0);
        };
        let known = self.classes.get(class.0);
        let request = &known.spec.request;
        // A site without workers has no capabilities yet.
        let is_too_old =
            child.capabilities != Capabilities::NONE && !child.capabilities.contains(known.needs);
        if is_too_old
            || child.has_name_among(&known.spec.excluded)
            || Self::failing_until(class.0, child).is_some()
        {
            return (0, 0);
        }
        let present = child.class_slots(class.0, request);
        let fitting = child
            .shapes
            .iter()
            .filter(|(shape, _)| request.resources.fits(shape));
        let workers: u32 = fitting.map(|(_, count)| count).sum();
        let usual = (present / workers.max(1)).max(1);
        let of_pools = offer
            .pools
            .iter()
            .map(|pool| pool.slots(request, usual))
            .fold(0, u64::saturating_add);
        let allowed = offer.cores_milli_max.unwrap_or(u64::MAX)
            / u64::from(request.resources.cores_milli.max(1));
        (present.into(), of_pools.min(allowed))
    }

    /// Returns the expected run time of a class at a site. The site's speed comes from long-term
    /// means, because noise would move tasks and their inputs between reserves.
    pub fn reserve_run_time(&self, class: ClassId, child: ChildId) -> Option<Span> {
        let category = self.classes.get(class.0).category;
        let everywhere = &self.categories.get(category).run_times;
        let here = self
            .children
            .get(self.children.find(child)?)
            .run_times
            .get(category);
        let means = here
            .and_then(|times| times.mean(SPEED_SAMPLES_MIN))
            .zip(everywhere.mean(1));
        let percent = means.map_or(100, |(here, everywhere)| {
            here.0.saturating_mul(100) / everywhere.0
        });
        Some(Span(everywhere.recent()?.0.saturating_mul(percent) / 100))
    }

    /// Returns a task of the child's own reserve that the child should get because it has the inputs.
    /// The child would otherwise get `suited`, or else `first`, the head of the queue.
    pub(super) fn own_reserved_task(
        &mut self,
        first: u32,
        suited: Option<u32>,
        child: u32,
        kind: SlotKind,
    ) -> Option<u32> {
        if self.reserved.staged.is_empty()
            || suited.is_some_and(|task| self.file_groups.is_shared(task))
        {
            return None;
        }
        let from = StagedTask {
            child: self.children.get(child).id,
            ..(*self.reserved.by_task.get(&first)?)?
        };
        let own = *self.reserved.staged.range(from..).next()?;
        let is_allowed = (own.child, own.step) == (from.child, from.step)
            && own.task != suited.unwrap_or(first)
            && self.is_within_round(first, own.position)
            && self.may_get(own.task, child, kind);
        is_allowed.then_some(own.task)
    }

    /// Whether a waiting task is in the reserve of a disconnected site.
    pub(super) fn goes_last(&self, task: u32) -> bool {
        self.tasks.position(task) == last_position(self.tasks.get(task).key)
    }

    /// Whether at most one round of all slots waits before `position`, among the tasks of the same
    /// person and priority as `first`.
    fn is_within_round(&self, first: u32, position: u64) -> bool {
        let class = self.tasks.get(first).class;
        let cores_milli = self
            .classes
            .get(class)
            .spec
            .request
            .resources
            .cores_milli
            .max(1);
        let round = self.total.to_resources().cores_milli / cores_milli;
        if position - self.tasks.position(first) <= round.into() {
            return true;
        }
        let followers = self
            .rank(class)
            .into_iter()
            .flat_map(|rank| self.order.followers(rank));
        let earlier = followers
            .take_while(|rank| rank.position < position)
            .map(|rank| rank.class);
        let left = std::iter::once(class)
            .chain(earlier)
            .try_fold(round, |left, class| {
                left.checked_sub(self.classes.get(class).queue.count_before(
                    &self.tasks,
                    position,
                    left.saturating_add(1),
                ))
            });
        left.is_some()
    }
}

fn last_position(key: TaskKey) -> u64 {
    u64::MAX - 1 - key.task.0
}

/// Iterates over a master's waiting tasks in the expected order of service: by priority, then with
/// equal core time for each person, then by position.
#[derive(Debug)]
pub struct QueueWalk<'a> {
    sched: &'a Scheduler,
    /// For each priority and person, the position and number of the next task of each class.
    queues: BTreeMap<PersonTurn, BinaryHeap<Reverse<(u64, u32)>>>,
    skipped: BTreeSet<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PersonTurn {
    priority: Reverse<i32>,
    core_time: u128,
    person: u32,
}

impl<'a> QueueWalk<'a> {
    /// Starts at the head of each queue.
    pub fn new(sched: &'a Scheduler) -> Self {
        let mut queues: BTreeMap<_, BinaryHeap<_>> = BTreeMap::new();
        for rank in sched.order.all().iter().take(RESERVED_TASKS_MAX) {
            let turn = PersonTurn {
                priority: rank.priority,
                core_time: 0,
                person: rank.person,
            };
            queues.entry(turn).or_default().push(Reverse((
                rank.position,
                sched.classes.get(rank.class).queue.first,
            )));
        }
        Self {
            sched,
            queues,
            skipped: BTreeSet::new(),
        }
    }

    /// Leaves out the remaining tasks of a class.
    pub fn skip_class(&mut self, class: ClassId) {
        self.skipped.insert(class.0);
    }
}

impl Iterator for QueueWalk<'_> {
    type Item = (TaskKey, ClassId);

    fn next(&mut self) -> Option<Self::Item> {
        let Scheduler { tasks, classes, .. } = self.sched;
        loop {
            let (mut turn, mut heads) = self.queues.pop_first()?;
            let mut popped = std::iter::from_fn(|| heads.pop()).map(|Reverse((_, task))| task);
            let Some(number) = popped.find(|task| !self.skipped.contains(&tasks.get(*task).class))
            else {
                continue;
            };
            let (task, next) = (tasks.get(number), tasks.next(number));
            if next != NO_TASK {
                heads.push(Reverse((tasks.position(next), next)));
            }
            let run_time = self
                .sched
                .usual_run_time(task.class)
                .unwrap_or(UNKNOWN_RUN_TIME);
            let cores_milli = classes
                .get(task.class)
                .spec
                .request
                .resources
                .cores_milli
                .max(1);
            turn.core_time += u128::from(run_time.0) * u128::from(cores_milli);
            self.queues.insert(turn, heads);
            // A task that has failed on some host needs the master to choose its next host.
            if self.sched.moves_of(task.key) == 0 && !self.sched.too_small.contains_key(&task.key) {
                return Some((task.key, ClassId(task.class)));
            }
        }
    }
}

/// The number of runs after which a site's own measured speed is used.
const SPEED_SAMPLES_MIN: u64 = 8;
/// The run time that is assumed for an unmeasured task when the reserves are divided between
/// people.
const UNKNOWN_RUN_TIME: Span = Span::secs(20 * 60);
