//! Reservations and backfill for wide tasks, which need so many resources that several other tasks
//! must end first.
//!
//! For example, an 8-core task waits for a worker that runs eight 1-core tasks. Without a
//! reservation, further narrow tasks would take each core that becomes free, and the wide task
//! would never start.
//!
//! A class that finds no slot is *blocked*. It reserves a worker only when a lower-ranked task is
//! about to start there, so the scheduler spends no time on full workers. The class may reserve one
//! worker for each of its tasks that would be overtaken.
//!
//! The class prefers the workers with the earliest *opening*, the predicted time at which enough
//! resources are free. In the gap until then, a lower-ranked task may still start on a reserved
//! worker (backfill) if it will finish in time, or if it fits alongside the wide task.
//!
//! The workers of a site can only be reserved by the site's foreman, which must have the wide task
//! to do so. The task is therefore sent there even if the site is full. This is a *hand-over*.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::machine::Deadline;
use muster_proto::{Span, Time};

use super::indices::{ChildIndex, TaskIndex};
use super::placement::SlotKind;
use super::resource_sum::Occupancy;
use super::task_table::SchedulingState;
use super::{ChildKind, ClassId, Placement, Scheduler, TaskInputs};

/// The reserved workers.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    /// Maps each reserved worker to the reserving class and the worker's predicted opening.
    by_worker: BTreeMap<ChildIndex, (ClassId, Opening)>,
    by_class: BTreeMap<ClassId, BTreeSet<Opening>>,
    /// When to try backfill again. The predicted gaps grow when tasks run longer than expected.
    review_at: Option<Time>,
    /// Workers that other classes must reconsider, usually because they are no longer reserved.
    released: Vec<ChildIndex>,
    /// The planned hand-overs. Maps a class to the foreman that gets the class's first task after
    /// this pass.
    planned_hand_overs: BTreeMap<ClassId, ChildIndex>,
    /// Prefetched tasks that reserved workers should return.
    to_recall: Vec<Placement>,
}

/// When a worker is expected to have enough free resources for a task. Earlier openings sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Opening {
    at: Time,
    /// The number of tasks that have to end first.
    endings: u32,
    worker: ChildIndex,
}

impl Reservations {
    /// Records that a task of `class` is leased to `child`. The class now needs one reservation
    /// less. Any reservation of the child ends too, because its predicted opening is out of date.
    pub fn note_lease(&mut self, class: ClassId, child: ChildIndex) {
        if self.by_worker.is_empty() {
            return;
        }
        if self.class_at(child) != Some(class) {
            self.release_latest(class);
        }
        self.release(child);
    }

    /// Ends the reservation of a worker, if it has one.
    pub fn release(&mut self, worker: ChildIndex) {
        if self.remove(worker) {
            self.released.push(worker);
        }
    }

    /// Ends reservations until each class has at most as many as `allowed` says.
    pub fn trim(&mut self, allowed: impl Fn(ClassId) -> u32) {
        for class in Vec::from_iter(self.by_class.keys().copied()) {
            for _ in allowed(class)..self.count(class) {
                self.release_latest(class);
            }
        }
    }

    /// Forgets a child that has left.
    pub fn forget_child(&mut self, child: ChildIndex) {
        self.remove(child);
        self.released.retain(|released| *released != child);
    }

    /// Prepares for a scheduling pass. Drops hand-overs that were planned outside a pass, and
    /// reopens the reserved workers for backfill if a review is due.
    pub fn begin_pass(&mut self, now: Time) {
        self.planned_hand_overs.clear();
        if self.review_at.take_if(|at| *at <= now).is_some() {
            self.released.extend(self.by_worker.keys());
        }
    }

    pub fn deadline(&self) -> Option<Deadline> {
        let at = self.review_at.filter(|_| !self.by_worker.is_empty())?;
        Some(Deadline { at, why: "reserved workers may have time for other tasks" })
    }

    /// Takes a worker whose reservation has ended, or that is due for another try at backfill.
    pub fn pop_released(&mut self) -> Option<ChildIndex> {
        self.released.pop()
    }

    /// Reserves the worker of `opening` if the class needs it. A class needs the `tasks_ahead`
    /// workers with the earliest openings. Returns whether this worker is among them.
    fn reserve_if_needed(&mut self, class: ClassId, opening: Opening, tasks_ahead: u32) -> bool {
        let was_reserved = self.class_at(opening.worker) == Some(class);
        if was_reserved {
            self.insert(class, opening);
        }
        let earlier_openings =
            self.by_class.get(&class).into_iter().flat_map(|openings| openings.range(..opening));
        let is_needed =
            self.count(class) < tasks_ahead || earlier_openings.count() < tasks_ahead as usize;
        if is_needed && !was_reserved {
            if self.count(class) >= tasks_ahead {
                self.release_latest(class);
            }
            self.insert(class, opening);
        }
        is_needed
    }

    fn insert(&mut self, class: ClassId, opening: Opening) {
        self.remove(opening.worker);
        self.by_worker.insert(opening.worker, (class, opening));
        self.by_class.entry(class).or_default().insert(opening);
    }

    fn remove(&mut self, worker: ChildIndex) -> bool {
        let Some((class, opening)) = self.by_worker.remove(&worker) else {
            return false;
        };
        let openings = self.by_class.entry(class).or_default();
        openings.remove(&opening);
        if openings.is_empty() {
            self.by_class.remove(&class);
        }
        true
    }

    /// Releases the class's worker that has the latest opening.
    fn release_latest(&mut self, class: ClassId) {
        if let Some(latest) = self.by_class.get(&class).and_then(BTreeSet::last) {
            self.release(latest.worker);
        }
    }

    /// Returns a worker that should have had enough free resources for the class by now.
    fn overdue(&self, now: Time, class: ClassId) -> Option<ChildIndex> {
        let first = self.by_class.get(&class)?.first()?;
        (first.at < now).then_some(first.worker)
    }

    pub fn class_at(&self, worker: ChildIndex) -> Option<ClassId> {
        self.by_worker.get(&worker).map(|(class, _)| *class)
    }

    pub fn count(&self, class: ClassId) -> u32 {
        self.by_class.get(&class).map_or(0, |openings| openings.len() as u32)
    }
}

impl Scheduler {
    /// Returns whether the next task of `class` may take a free slot at `child` without delaying
    /// the blocked classes that rank higher. Reserves the child if a blocked class needs it.
    pub(super) fn may_take_slot(&mut self, class: ClassId, child: ChildIndex) -> bool {
        for index in 0..self.pass.blocked.len() {
            let blocked = self.pass.blocked[index];
            if blocked == class {
                break;
            }
            if !self.waits_for_room(blocked, child) {
                continue;
            }
            if self.children.get(child).kind == ChildKind::Foreman {
                self.plan_hand_over(blocked, child);
                continue;
            }
            let position = self.rank(class).map_or(u64::MAX, |rank| rank.position);
            let tasks_ahead = self.count_tasks_ahead(blocked, class, position).max(1);
            let (opening, used_at_opening) = self.forecast(blocked, child);
            if self.reserve(blocked, opening, tasks_ahead) {
                self.reservations.review_at.get_or_insert(self.now + REVIEW_INTERVAL);
                let request = &self.classes.get(class).spec.request;
                return self.children.get(child).has_room_beside(&used_at_opening, request)
                    || self
                        .backfill_time(class)
                        .is_some_and(|run_time_max| self.now + run_time_max <= opening.at);
            }
        }
        true
    }

    /// Keeps prefetched tasks from starving the first blocked class. Such tasks already wait at a
    /// child, and take every slot as soon as it is free.
    ///
    /// Picks one child where this happens. A worker is reserved and asked to return its prefetched
    /// tasks. A foreman gets a hand-over.
    pub(super) fn displace_prefetched(&mut self) {
        let Some(&class) = self.pass.blocked.first() else {
            return;
        };
        if self.prefetched_count == 0
            || self.reservations.count(class) > 0
            || !self.classes.has_several()
        {
            return;
        }
        for child in self.children.indices().into_iter().take(CHILDREN_SEARCHED_MAX) {
            if self.children.get(child).prefetched_leases() == 0
                || !self.is_larger_than_others(class, child)
                || !self.waits_for_room(class, child)
            {
                continue;
            }
            let holder = self.children.get(child);
            let newest_lease = holder.leases.last;
            if self.count_tasks_ahead(
                class,
                self.tasks.get(newest_lease).class,
                self.tasks.position(newest_lease),
            ) == 0
            {
                continue;
            }
            if holder.kind == ChildKind::Foreman {
                return self.plan_hand_over(class, child);
            }
            let running = BTreeSet::from_iter(self.running_leases(holder));
            for index in self.tasks.iter(&holder.leases) {
                let task = self.tasks.get(index);
                if task.class != class && !running.contains(&index) {
                    self.reservations.to_recall.push(Placement { key: task.key, child: holder.id });
                }
            }
            let (opening, _) = self.forecast(class, child);
            return self.reservations.insert(class, opening);
        }
    }

    /// Plans to hand over another wide task to each site where narrower, lower-ranked tasks are
    /// waiting. Otherwise the narrow tasks would take over a worker as soon as the wide task on
    /// that worker ends.
    pub(super) fn overtake_at_sites(&mut self) {
        if self.pass.blocked.is_empty() || !self.classes.has_several() {
            return;
        }
        for (foreman, waiting) in self.take_new_backlogs() {
            for class in self.pass.blocked.clone() {
                let cores_of = |class: ClassId| {
                    u64::from(self.classes.get(class).spec.request.resources.cores_milli)
                };
                let mut wide_count = 0;
                let mut narrow_cores = 0;
                for (&other, &(count, last_position)) in &waiting {
                    if other == class {
                        wide_count = count;
                    } else if cores_of(other) < cores_of(class)
                        && self.count_tasks_ahead(class, other, last_position) > 0
                    {
                        narrow_cores += u64::from(count) * cores_of(other);
                    }
                }
                let child = self.children.get(foreman);
                let slots = child.class_slots(class, &self.classes.get(class).spec.request);
                // Hand over while the waiting wide tasks need fewer cores than the waiting narrow
                // tasks, up to as many wide tasks as the site can run at once.
                if u64::from(wide_count) * cores_of(class) < narrow_cores
                    && wide_count < slots
                    && self.could_run(class, child)
                {
                    self.reservations.planned_hand_overs.entry(class).or_insert(foreman);
                }
            }
        }
    }

    /// Returns how long a worker must stay free for a task of `class` to be backfilled there.
    ///
    /// If the class's run time is unknown, a single task may start in a gap of at least
    /// `PROBED_GAP_MIN` to measure it. Without this probe, even a long gap might stay unused.
    fn backfill_time(&self, class: ClassId) -> Option<Span> {
        let may_probe = self.classes.get(class).leased == 0;
        self.run_time_bound(class).or(may_probe.then_some(PROBED_GAP_MIN))
    }

    /// Takes the prefetched tasks that newly reserved workers should return.
    pub fn take_displaced_tasks(&mut self) -> Vec<Placement> {
        std::mem::take(&mut self.reservations.to_recall)
    }

    /// Assigns to foremen the tasks for which they must reserve workers. Returns whether all these
    /// tasks fit in `out`, which is limited to `out_len_max` entries.
    pub(super) fn hand_over(
        &mut self,
        out_len_max: usize,
        input_lookup: &dyn TaskInputs,
        out: &mut Vec<Placement>,
    ) -> bool {
        if self.reservations.planned_hand_overs.is_empty() {
            return true;
        }
        for class in self.pass.blocked.clone() {
            let Some(child) = self.reservations.planned_hand_overs.remove(&class) else {
                continue;
            };
            if out.len() >= out_len_max {
                return false;
            }
            let queue = &self.classes.get(class).queue;
            let first = queue.first;
            if queue.length > 0
                && self.blocking_limit(class).is_none()
                && self.could_run_task(first, child)
                && self.has_worker_to_reserve(class, child)
                && !self.is_too_slow(class, child)
            {
                let mut inputs = Vec::new();
                input_lookup
                    .for_each_input(self.tasks.get(first).key, &mut |file| inputs.push(file));
                self.dequeue(first);
                out.push(self.lease_with_inputs(first, child, SlotKind::Prefetched, &inputs));
            }
        }
        true
    }

    /// Returns whether a site has a worker left to reserve for `class`. If not, the task would only
    /// wait at the site, and might later have to move again with its inputs.
    ///
    /// Other classes that already wait at the site are assumed to need one worker each, if they
    /// hold similar tasks of the same submitter and have at least the same priority.
    fn has_worker_to_reserve(&self, class: ClassId, foreman: ChildIndex) -> bool {
        let site = self.children.get(foreman);
        let own = self.classes.get(class);
        let is_ahead = |class_id: ClassId| {
            let other = self.classes.get(class_id);
            class_id != class
                && (other.submitter_share, other.supply, other.category)
                    == (own.submitter_share, own.supply, own.category)
                && other.spec.policy.priority >= own.spec.policy.priority
        };
        let ahead = site.prefetched_by_class().filter(|(other, _)| is_ahead(*other));
        let workers: u64 = site.shapes.iter().map(|(_, count)| u64::from(*count)).sum();
        (ahead.count() as u64) < workers
    }

    fn plan_hand_over(&mut self, class: ClassId, foreman: ChildIndex) {
        let request = &self.classes.get(class).spec.request;
        if self.children.get_mut(foreman).class_leases(class, request).has_few_prefetched() {
            self.reservations.planned_hand_overs.entry(class).or_insert(foreman);
        }
    }

    fn reserve(&mut self, class: ClassId, opening: Opening, tasks_ahead: u32) -> bool {
        // Update the overdue forecasts first, so that a worker whose task overruns can lose its
        // reservation to a better worker.
        while let Some(worker) = self.reservations.overdue(self.now, class) {
            let (new_opening, _) = self.forecast(class, worker);
            self.reservations.insert(class, new_opening);
        }
        self.reservations.reserve_if_needed(class, opening, tasks_ahead)
    }

    /// Counts the ready tasks in `class` that rank ahead of `rival`'s task at `position`. Stops
    /// counting once there are enough to justify one more reservation.
    fn count_tasks_ahead(&self, class: ClassId, rival: ClassId, position: u64) -> u32 {
        let count_max = self.reservations.count(class) + 1;
        let own = self.classes.get(class);
        let rival = self.classes.get(rival);
        let request = &own.spec.request;
        let total = &self.total_resources;
        let all_if = |is_ahead: bool| if is_ahead { count_max } else { 0 };
        // Follow the scheduling order: scarce workers, project share, priority, submitter share,
        // and finally queue position.
        let tasks_ahead = if own.supply != rival.supply {
            all_if(own.supply < rival.supply)
        } else if own.project_share != rival.project_share {
            self.classes.projects.tasks_before(
                own.project_share,
                rival.project_share,
                request,
                total,
            )
        } else if own.spec.policy.priority != rival.spec.policy.priority {
            all_if(own.spec.policy.priority > rival.spec.policy.priority)
        } else if own.submitter_share != rival.submitter_share {
            self.classes.submitters.tasks_before(
                own.submitter_share,
                rival.submitter_share,
                request,
                total,
            )
        } else {
            own.queue.count_before(&self.tasks, position, count_max)
        };
        tasks_ahead.min(self.startable_count(class))
    }

    /// Predicts when a worker will have enough free resources for a task of `class`, and what is
    /// occupied once that task has started.
    fn forecast(&self, class: ClassId, worker: ChildIndex) -> (Opening, Occupancy) {
        let child = self.children.get(worker);
        let request = &self.classes.get(class).spec.request;
        let running = self.running_leases(child).into_iter();
        let mut ends = Vec::from_iter(running.map(|task| (self.expected_end(task), task)));
        ends.sort_unstable();
        let mut used = child.used().clone();
        let mut opening = Opening { at: self.now, endings: 0, worker };
        for (end, task) in ends {
            used.subtract(&self.classes.get(self.tasks.get(task).class).spec.request);
            (opening.at, opening.endings) = (end, opening.endings + 1);
            if child.has_room_beside(&used, request) {
                used.add(request);
                break;
            }
        }
        (opening, used)
    }

    /// Predicts when a leased task will end, from its time limit or its category's run times. For
    /// an overdue or unmeasured task, extrapolates from the time that it has run so far.
    fn expected_end(&self, task: TaskIndex) -> Time {
        let task = self.tasks.get(task);
        let (SchedulingState::Leased { since, .. } | SchedulingState::Running { since, .. }) =
            task.state
        else {
            return self.now;
        };
        let elapsed = self.now.since(since);
        let remaining = match (
            self.classes.get(task.class).spec.policy.wall_max,
            self.typical_run_time(task.class),
        ) {
            (Some(limit), _) => limit.0.saturating_sub(elapsed.0),
            (None, Some(typical)) => typical.0.saturating_sub(elapsed.0).max(elapsed.0 / 4),
            (None, None) => elapsed.max(UNMEASURED_LEFT_MIN).0,
        };
        self.now + Span(remaining)
    }

    /// Returns whether a class needs more of any resource than some class that is leased to
    /// `child`.
    fn is_larger_than_others(&self, class: ClassId, child: ChildIndex) -> bool {
        let request = &self.classes.get(class).spec.request;
        let leased =
            self.children.get(child).leased_classes().map(|(other, _)| self.classes.get(other));
        leased.take(CLASSES_COMPARED_MAX).any(|other| {
            !request.resources.fits(&other.spec.request.resources)
                || request.gpu_milli() > other.spec.request.gpu_milli()
                || request.counted.times_in(&other.spec.request.counted) == 0
        })
    }

    /// Whether a child could run a task of a class if it had fewer other tasks.
    pub(super) fn waits_for_room(&mut self, class: ClassId, child: ChildIndex) -> bool {
        let request = &self.classes.get(class).spec.request;
        !self.children.get_mut(child).has_free_slot(class, request)
            && self.could_run(class, self.children.get(child))
    }
}

/// The maximum number of children that are searched for prefetched tasks.
const CHILDREN_SEARCHED_MAX: usize = 1_024;
/// The maximum number of classes with which a blocked class is compared.
const CLASSES_COMPARED_MAX: usize = 64;
/// The minimum remaining time that is assumed for a task whose category has no measured run.
const UNMEASURED_LEFT_MIN: Span = Span::secs(60);
/// The shortest gap in which a task of unknown run time is tried.
const PROBED_GAP_MIN: Span = Span::secs(30 * 60);
/// How often backfill is retried on a reserved worker that has not changed.
const REVIEW_INTERVAL: Span = Span::secs(60);
