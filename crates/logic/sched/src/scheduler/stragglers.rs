//! Finds stragglers.
//!
//! For example, with `--fast-abort 3` and a mean run time of 10 s, the limit is 30 s. An attempt
//! that exceeds the limit is aborted and retried on another child. With speculation, it keeps
//! running and a copy starts on the other child. If no other child is free, the attempt's limit
//! doubles instead, but only twice while other tasks wait for its slot.
//!
//! Each class lists its running attempts in `watched`, grouped by how often their limit has
//! doubled. So only the oldest attempt of each group needs to be checked.
//!
//! This module also combines all of the scheduler's timers in `deadline`.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use muster_proto::machine::Deadline;
use muster_proto::{Span, TaskKey, Time};

use super::class::{Class, WatchedAttempt};
use super::indices::{ChildIndex, TaskIndex};
use super::placement::SlotKind;
use super::task_table::SchedulingState;
use super::{ChildKind, ClassId, Placement, Scheduler};

/// How often an attempt's limit may double while other tasks are queued. Without this bound, attempts
/// that hang would gradually take all slots.
const DOUBLINGS_WITH_QUEUE_MAX: u32 = 2;

/// The stragglers that were found, grouped by what the caller must do.
#[derive(Debug, Default)]
pub struct Stragglers {
    /// The attempts that the caller must abort, each with its child.
    pub aborted: Vec<Placement>,
    /// The attempts that continue, each with the child on which the caller must start a speculative
    /// copy.
    pub speculative_copies: Vec<Placement>,
    /// The tasks for which the caller must ask the master to permit a speculative copy.
    pub permit_requests: Vec<TaskKey>,
}

impl Scheduler {
    /// Returns the attempts that have newly exceeded their straggler limit.
    ///
    /// The limit is the category's mean run time multiplied by the `--fast-abort` factor. It
    /// applies once ten tasks of the category have finished.
    ///
    /// - The limit doubles each time the task is aborted.
    /// - The limit also doubles if it is reached while no other child has a free slot. As long as
    ///   tasks are queued, no slot becomes free, so an attempt is then aborted after two doublings.
    /// - A task that was aborted on two children is simply long, and is not aborted again.
    /// - An attempt at a foreman gets a longer limit, so that the foreman can act first.
    pub fn take_stragglers(&mut self, now: Time) -> Stragglers {
        let mut stragglers = Stragglers::default();
        for class in self.watched_classes.clone() {
            if self.classes.get(class).spec.has_speculation {
                self.start_speculative_copies(now, class, &mut stragglers);
                continue;
            }
            let out = &mut stragglers.aborted;
            let old_len = out.len();
            while let Some(straggler) = self.next_straggler(class)
                && straggler.due <= now
            {
                let aborted_count = out.len() - old_len;
                let blocks_queue = straggler.doublings >= DOUBLINGS_WITH_QUEUE_MAX
                    && self.classes.get(class).queue.length > 0;
                // Otherwise each aborted task needs a free child of its own. For example, a third
                // abort requires three free children.
                if blocks_queue
                    || self.count_other_free_children(straggler.task, aborted_count + 1)
                        > aborted_count
                {
                    out.extend(self.abort(now, straggler.task));
                } else if aborted_count == 0 {
                    self.extend_limit(class, &straggler);
                } else {
                    // Wait until the aborted tasks are placed, which shows whether a slot is left
                    // for this task.
                    break;
                }
            }
        }
        // Also copy the tasks that a slow site is still running or uploading.
        self.copy_overdue(&mut stragglers.speculative_copies);
        stragglers
    }

    fn start_speculative_copies(&mut self, now: Time, class: ClassId, stragglers: &mut Stragglers) {
        while let Some(straggler) = self.next_straggler(class)
            && straggler.due <= now
        {
            if self.classes.get(class).spec.needs_permits {
                if self.count_other_free_children(straggler.task, 1) > 0 {
                    stragglers.permit_requests.push(self.tasks.get(straggler.task).key);
                }
                self.extend_limit(class, &straggler);
                continue;
            }
            match self.start_speculative_copy(straggler.task) {
                Some(copy) => stragglers.speculative_copies.push(copy),
                None => self.extend_limit(class, &straggler),
            }
        }
    }

    /// Counts the other children that have a free slot for a running task, up to `limit`. Leaves
    /// those children in `self.candidates`.
    pub(super) fn count_other_free_children(&mut self, task: TaskIndex, limit: usize) -> usize {
        let entry = self.tasks.get(task);
        let class = entry.class;
        let holder = entry.state.child();
        // `collect_candidates` identifies the child to skip by its `offer_period_id` value.
        let avoid = holder.map(|child| self.children.get(child).offer_period_id);
        self.update_candidates(class);
        // Collect extra candidates, because foremen that report a full site are removed below.
        let wanted = limit + self.foreman_count as usize;
        self.collect_candidates(class, SlotKind::Running, avoid, wanted);
        let mut free = std::mem::take(&mut self.candidates);
        free.retain(|child| !self.is_full_site(class, child.index));
        free.truncate(limit);
        self.candidates = free;
        self.candidates.len()
    }

    /// Doubles the time that an attempt may run, by moving it to the next group in `watched`.
    fn extend_limit(&mut self, class: ClassId, straggler: &Straggler) {
        let watched = &mut self.classes.get_mut(class).watched;
        let attempts = watched.get_mut(&straggler.doublings);
        let attempt = attempts.and_then(BTreeSet::pop_first);
        watched.retain(|_, attempts| !attempts.is_empty());
        let longer = watched.entry(straggler.doublings + 1).or_default();
        longer.extend(attempt);
    }

    /// Marks a running attempt as a straggler that the caller must abort.
    fn abort(&mut self, now: Time, task: TaskIndex) -> Option<Placement> {
        let SchedulingState::Running { child, since } = self.tasks.get(task).state else {
            return None;
        };
        let key = self.tasks.get(task).key;
        let category = self.classes.get(self.tasks.get(task).class).category;
        let run_time = now.since(since);
        let category = self.categories.get_mut(category);
        category.run_times.add_unfinished(run_time);
        self.unwatch(task);
        self.tasks.get_mut(task).state = SchedulingState::Straggling { child };
        self.count_abort(key, child);
        let child = self.children.get(child).id;
        Some(Placement { key, child })
    }

    /// Returns the earliest deadline among all of the scheduler's timers.
    pub fn deadline(&self) -> Option<Deadline> {
        let quarantine = self
            .quarantined
            .first()
            .map(|(until, _)| Deadline { at: *until, why: "a child's quarantine ends" });
        let held = self
            .pass
            .held_until
            .map(|at| Deadline { at, why: "another master gets the free slots" });
        self.straggler_deadline()
            .into_iter()
            .chain(held)
            .chain(self.slow_sites.deadline())
            .chain(self.download_search.deadline())
            .chain(self.result_search.deadline())
            .chain(self.reservations.deadline())
            .chain(self.pacing_deadline())
            .chain(quarantine)
            .chain(self.drain_deadline())
            .chain(self.host_exclusion_deadline())
            .chain(self.avoidance_deadline())
            .min()
    }

    fn straggler_deadline(&self) -> Option<Deadline> {
        let next_stragglers =
            self.watched_classes.iter().filter_map(|class| self.next_straggler(*class));
        let at = next_stragglers.map(|straggler| straggler.due).min()?;
        Some(Deadline { at, why: "a running attempt may have become a straggler" })
    }

    /// Marks a leased task as running, and starts watching it if its class has a straggler limit.
    pub(super) fn watch(&mut self, task: TaskIndex, child: ChildIndex, now: Time) {
        // An attempt at a foreman gets a margin and one extra doubling, so that the foreman can act
        // first.
        let is_at_site = self.children.get(child).kind == ChildKind::Foreman;
        let since = if is_at_site { now + SITE_MARGIN } else { now };
        self.tasks.get_mut(task).state = SchedulingState::Running { child, since };
        let class_id = self.tasks.get(task).class;
        let class = self.classes.get_mut(class_id);
        if class.spec.policy.fast_abort_percent.is_none() {
            return;
        }
        let key = self.tasks.get(task).key;
        let aborts = self.straggler_aborts.get(&key).copied().unwrap_or_default();
        if aborts.is_long {
            return;
        }
        class
            .watched
            .entry(aborts.count + u32::from(is_at_site))
            .or_default()
            .insert(WatchedAttempt { since, key, task });
        self.watched_classes.insert(class_id);
    }

    /// Stops watching an attempt, if it is watched.
    pub(super) fn unwatch(&mut self, task: TaskIndex) {
        let SchedulingState::Running { since, .. } = self.tasks.get(task).state else {
            return;
        };
        let class_id = self.tasks.get(task).class;
        let key = self.tasks.get(task).key;
        let class = self.classes.get_mut(class_id);
        class.watched.retain(|_, attempts| {
            attempts.remove(&WatchedAttempt { since, key, task });
            !attempts.is_empty()
        });
        if class.watched.is_empty() {
            self.watched_classes.remove(&class_id);
        }
    }

    /// Returns the running attempt in a class that will exceed its limit first.
    fn next_straggler(&self, class: ClassId) -> Option<Straggler> {
        let class = self.classes.get(class);
        let category = self.categories.get(class.category);
        let mean = category.run_times.mean(SAMPLES_MIN)?;
        let oldest_attempts = class.watched.iter().filter_map(|(doublings, attempts)| {
            let first = attempts.first()?;
            Some(Straggler {
                due: first.since + allowed_run_time(class, mean, *doublings) + Span(1),
                task: first.task,
                doublings: *doublings,
            })
        });
        oldest_attempts.min_by_key(|first| first.due)
    }

    fn count_abort(&mut self, key: TaskKey, child: ChildIndex) {
        let join_order = self.children.get(child).join_order;
        let aborts = self.straggler_aborts.entry(key).or_default();
        aborts.count += 1;
        aborts.is_long |= aborts.first_child.is_some_and(|first| first != join_order);
        aborts.first_child.get_or_insert(join_order);
        if self.straggler_aborts.len() > ABORTED_TASKS_MAX {
            self.straggler_aborts.pop_first();
        }
    }
}

/// A running attempt, and when it will exceed its limit.
struct Straggler {
    due: Time,
    task: TaskIndex,
    /// How many times the attempt's limit was doubled.
    doublings: u32,
}

/// Returns how long an attempt may run after its limit was doubled `doublings` times.
fn allowed_run_time(class: &Class, mean: Span, doublings: u32) -> Span {
    let percent = class.spec.policy.fast_abort_percent.unwrap_or(u32::MAX);
    let base_limit = u128::from(mean.0) * u128::from(percent) / 100;
    Span(u64::try_from(base_limit << doublings.min(DOUBLINGS_MAX)).unwrap_or(u64::MAX))
}

/// The history of a task's fast aborts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Aborts {
    count: u32,
    /// The child on which the task was first aborted, identified by its unique `join_order`.
    first_child: Option<NonZeroU32>,
    /// Whether the task was aborted on more than one child, which means that the task is simply
    /// long.
    is_long: bool,
}

/// The allowance for the delay before a parent learns that a task has ended at a site.
const SITE_MARGIN: Span = Span::secs(5);
/// The cap on doublings. By then the limit is longer than any task.
const DOUBLINGS_MAX: u32 = 40;

/// The number of runs that a category needs before its mean is used.
const SAMPLES_MIN: u64 = 10;
/// Maximum number of tasks whose aborts are counted. Beyond it, the tasks with the lowest keys are
/// forgotten and lose their extra time.
const ABORTED_TASKS_MAX: usize = 65_536;
