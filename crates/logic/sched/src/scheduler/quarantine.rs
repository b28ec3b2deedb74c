//! Quarantine: exponential back-off for a child on which every task fails. This module also finds
//! stranded tasks, which no remaining child can run.
//!
//! One host fault, such as a full disk, is enough to quarantine a worker. One task failure is not,
//! because the task itself may be broken. It takes a streak of failures that is very unlikely given
//! the failure rate of the other children.
//!
//! A quarantined child gets no tasks. Afterwards it is on trial, and gets one task at a time until
//! a task succeeds. If it is quarantined again before that, the quarantine lasts twice as long.
//!
//! ```text
//!          host fault or streak               time is up             success
//! healthy ─────────────────────> quarantined ───────────> on trial ───────────> healthy
//!                                     ^                      │ host fault or streak
//!                                     └──────────────────────┘
//! ```

use muster_proto::outcome::{Failure, Loss, RunResult};
use muster_proto::reason::QuarantineCause;
use muster_proto::{Span, TaskKey, Time};

use super::eligibility::Ineligible;
use super::indices::{CategoryIndex, ChildIndex};
use super::{ChildId, ChildKind, ClassId, Scheduler};

/// What an attempt's end suggests about its child's health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttemptQuality {
    /// The task succeeded.
    Succeeded,
    /// The task ran and failed, or its inputs did not arrive.
    Failed,
    /// The host could not run the task, for this reason.
    HostFault(Loss),
}

impl AttemptQuality {
    /// Classifies a result. Returns `None` if it says nothing about the child.
    fn of_run(ran: &RunResult) -> Option<AttemptQuality> {
        match ran.result {
            Ok(()) => Some(AttemptQuality::Succeeded),
            Err(Failure::Cancelled | Failure::Exit(muster_proto::task::EXIT_CODE_RESTART)) => None,
            Err(_) => Some(AttemptQuality::Failed),
        }
    }

    /// Classifies a lost attempt. Returns `None` if it says nothing about the child.
    fn of_loss(loss: Loss) -> Option<AttemptQuality> {
        match loss {
            Loss::NotStaged => Some(AttemptQuality::Failed),
            Loss::HostFault | Loss::DiskFull | Loss::WorkerFault | Loss::NoSpace => {
                Some(AttemptQuality::HostFault(loss))
            }
            Loss::Evicted
            | Loss::Returned
            | Loss::LinkLost
            | Loss::Forgotten
            | Loss::FastAbort
            | Loss::NotServed => None,
        }
    }
}

/// A child in quarantine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quarantine {
    /// The child that gets no tasks for now.
    pub child: ChildId,
    /// When the quarantine ends, and the child may get a trial task.
    pub until: Time,
    /// The loss or failure streak that led to the quarantine.
    pub cause: QuarantineCause,
}

/// A child's failures and quarantines since its last success.
#[derive(Debug, Default)]
pub(super) struct Health {
    /// The end and the cause of the current quarantine.
    quarantine: Option<(Time, QuarantineCause)>,
    /// The number of quarantines since the last success.
    quarantine_count: u32,
    streak: FailureStreak,
}

/// A child's consecutive failures in one category.
#[derive(Clone, Copy, Debug, Default)]
struct FailureStreak {
    category: CategoryIndex,
    length: u64,
    /// The category's counts when the streak began.
    counts_at_start: EndCounts,
}

/// How many attempts in a task category have succeeded and failed, across all children.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EndCounts {
    succeeded: u64,
    failed: u64,
}

impl Health {
    pub fn is_quarantined(&self) -> bool {
        self.quarantine.is_some()
    }

    /// Whether a child that holds `leases` leases may get another. A child on trial gets one lease
    /// at a time.
    pub fn allows_lease(&self, leases: u32) -> bool {
        self.quarantine_count == 0 || leases == 0
    }

    /// Adds a failure. Returns the length of the streak if it is too long to be the tasks' fault.
    fn add_failure(&mut self, category: CategoryIndex, counts: EndCounts) -> Option<u64> {
        if self.streak.length == 0 || self.streak.category != category {
            self.streak = FailureStreak { category, length: 0, counts_at_start: counts };
        }
        self.streak.length += 1;
        // Count the failures on other children since the streak began, by subtracting the streak
        // itself. `counts` does not include the current failure yet, hence the `- 1`.
        let failed = counts.failed - self.streak.counts_at_start.failed - (self.streak.length - 1);
        let succeeded = counts.succeeded - self.streak.counts_at_start.succeeded;
        let length = self.streak.length;
        (succeeded > 0 && is_unlikely(length, failed, succeeded)).then_some(length)
    }
}

/// Whether a streak of `length` failures is unlikely, given how many other attempts `failed` and
/// `succeeded`. The streak's probability is the failure rate to the power of `length`.
fn is_unlikely(length: u64, failed: u64, succeeded: u64) -> bool {
    let failed = failed.min(SAMPLE_COUNT_MAX);
    let succeeded = succeeded.min(SAMPLE_COUNT_MAX);
    let mut probability = 1 << PROBABILITY_BITS;
    for _ in 0..length.min(SAMPLE_COUNT_MAX) {
        // Add one to each count (Laplace smoothing), because a rate of 0 or 1 is never certain.
        probability = probability * (failed + 1) / (failed + succeeded + 2);
        if probability < 1 << (PROBABILITY_BITS - UNLIKELY_BITS) {
            return true;
        }
    }
    false
}

impl Scheduler {
    /// Updates the health of the child that holds `key` with an attempt's result. Call this before
    /// ending the lease. Returns whether a quarantine began or ended.
    pub fn note_run(&mut self, now: Time, key: TaskKey, ran: &RunResult) -> bool {
        let quality = AttemptQuality::of_run(ran);
        quality.is_some_and(|quality| self.note_end(now, key, quality))
    }

    /// Like [`Scheduler::note_run`], but for a lost attempt.
    pub fn note_loss(&mut self, now: Time, key: TaskKey, loss: Loss) -> bool {
        self.limit_avoidance_after(key, loss);
        // Do not blame the child if the task's files were simply too large for its disk.
        let is_too_large = self
            .too_small_disks
            .get(&key)
            .zip(self.child_of(key))
            .is_some_and(|(tried, child)| tried.contains(&child));
        let quality = AttemptQuality::of_loss(loss).filter(|_| !is_too_large);
        quality.is_some_and(|quality| self.note_end(now, key, quality))
    }

    fn note_end(&mut self, now: Time, key: TaskKey, quality: AttemptQuality) -> bool {
        let Some(task) = self.tasks.find(key) else {
            return false;
        };
        let Some(index) = self.tasks.get(task).state.child() else {
            return false;
        };
        let category = self.classes.get(self.tasks.get(task).class).category;
        let counts = &mut self.categories.get_mut(category).ends;
        let old_counts = *counts;
        let child = self.children.get_mut(index);
        let quarantine_cause = match quality {
            AttemptQuality::Succeeded => {
                counts.succeeded += 1;
                return self.mark_healthy(index);
            }
            AttemptQuality::HostFault(loss) if child.kind == ChildKind::Worker => {
                Some(QuarantineCause::Loss(loss))
            }
            // Treat a host fault at a foreman as an ordinary failure, because the foreman has other
            // workers and stops offering the faulty ones.
            AttemptQuality::Failed | AttemptQuality::HostFault(_) => {
                counts.failed += 1;
                let length = child.health.add_failure(category, old_counts);
                length.map(QuarantineCause::Failures)
            }
        };
        quarantine_cause.is_some_and(|cause| self.begin_quarantine(now, index, cause))
    }

    /// Ends the quarantines that are over; returns their children, which are on trial now.
    pub fn end_quarantines(&mut self, now: Time) -> Vec<ChildId> {
        let mut released = Vec::new();
        while let Some((_, index)) = self.quarantined.first().filter(|(until, _)| *until <= now) {
            let index = *index;
            self.quarantined.pop_first();
            self.children.change(index, |child| child.health.quarantine = None);
            released.push(self.children.get(index).id);
        }
        released
    }

    /// Whether a child is in quarantine.
    pub fn is_quarantined(&self, child: ChildId) -> bool {
        let index = self.children.find(child);
        index.is_some_and(|index| self.children.get(index).health.is_quarantined())
    }

    /// Whether a child other than the one that holds `key` could run it.
    pub fn can_run_elsewhere(&self, key: TaskKey) -> bool {
        let Some(task) = self.tasks.find(key).map(|task| self.tasks.get(task)) else {
            return false;
        };
        let holder = task.state.child().map(|index| self.children.get(index));
        holder.is_some_and(|holder| self.can_avoid(task.class, holder.offer_period_id))
    }

    /// Removes and returns the ready tasks that no child could run, however long they wait.
    ///
    /// Each task comes with the reason to report. The reason is [`Loss::NotServed`] if the suitable
    /// children have refused the task, are drained or exit too soon. It is `Loss::Evicted` if they
    /// have left or are in quarantine. Tasks for which `must_stay` is true keep waiting.
    pub fn take_stranded(&mut self, must_stay: impl Fn(TaskKey) -> bool) -> Vec<(TaskKey, Loss)> {
        let mut stranded = Vec::new();
        for rank in self.order.all() {
            if let Some(loss) = self.stranded_loss(rank.class) {
                let tasks = self.tasks.iter(&self.classes.get(rank.class).queue);
                let keys = tasks.map(|task| self.tasks.get(task).key);
                stranded.extend(keys.filter(|key| !must_stay(*key)).map(|key| (key, loss)));
            }
        }
        for (key, _) in &stranded {
            self.remove(*key);
        }
        stranded
    }

    /// Returns the loss to report if the tasks of a class are stranded, or `None` if some child may
    /// still run them.
    fn stranded_loss(&self, class: ClassId) -> Option<Loss> {
        let mut loss = Loss::Evicted;
        for child in self.children.iter() {
            match self.eligibility(class, None, child).err()? {
                Ineligible::TooSmall | Ineligible::Quarantined => {}
                Ineligible::NoTime if self.awaits_new_worker(class, child) => return None,
                Ineligible::Refused | Ineligible::Drained | Ineligible::NoTime => {
                    loss = Loss::NotServed
                }
                // The tasks are not stranded, because this child may accept them again soon.
                Ineligible::Retiring
                | Ineligible::Paused
                | Ineligible::DiskTooSmall
                | Ineligible::BetterHostExists => return None,
            }
        }
        Some(loss)
    }

    /// The children in quarantine, in the order in which they are tried again.
    pub fn quarantined(&self) -> impl Iterator<Item = Quarantine> {
        self.quarantined.iter().filter_map(|(_, index)| {
            let child = self.children.get(*index);
            let (until, cause) = child.health.quarantine?;
            Some(Quarantine { child: child.id, until, cause })
        })
    }

    /// Begins a quarantine that is twice as long as the last one. Does nothing if the child is
    /// already quarantined.
    fn begin_quarantine(&mut self, now: Time, index: ChildIndex, cause: QuarantineCause) -> bool {
        let health = &self.children.get(index).health;
        if health.is_quarantined() {
            return false;
        }
        let doublings = health.quarantine_count.min(DOUBLINGS_MAX);
        let until = now + Span((QUARANTINE_MIN.0 << doublings).min(QUARANTINE_MAX.0));
        self.children.change(index, |child| {
            child.health.quarantine = Some((until, cause));
            child.health.quarantine_count += 1;
        });
        self.quarantined.insert((until, index));
        true
    }

    /// Marks a child as healthy after a success. Returns whether it was quarantined or on trial.
    fn mark_healthy(&mut self, index: ChildIndex) -> bool {
        let health = &mut self.children.get_mut(index).health;
        health.streak.length = 0;
        if health.quarantine_count == 0 {
            return false;
        }
        self.forget_quarantine(index);
        self.children.change(index, |child| child.health = Health::default());
        true
    }

    /// Removes a child from the quarantine list because it has left or is healthy.
    pub(super) fn forget_quarantine(&mut self, index: ChildIndex) {
        if let Some((until, _)) = self.children.get(index).health.quarantine {
            self.quarantined.remove(&(until, index));
        }
    }
}

/// The duration of the first quarantine, which is long enough for other children to take the
/// waiting tasks.
const QUARANTINE_MIN: Span = Span::secs(1);
/// The longest quarantine: a host that is repaired is used again within minutes.
const QUARANTINE_MAX: Span = Span::secs(300);
/// The cap on doublings of the quarantine, which is enough to exceed [`QUARANTINE_MAX`].
const DOUBLINGS_MAX: u32 = 16;
/// The number of fractional bits in a fixed-point probability.
const PROBABILITY_BITS: u32 = 40;
/// A streak with a probability below 2^-N is not considered a coincidence. The value 20 means about
/// one in a million.
const UNLIKELY_BITS: u32 = 20;
/// The cap on attempt counts in the probability calculation, so that products cannot overflow.
const SAMPLE_COUNT_MAX: u64 = 1 << 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_streak_is_compared_with_the_failure_rate_elsewhere() {
        // The arguments are the streak's length, then the failures and successes elsewhere.
        assert!(is_unlikely(5, 0, 40), "no task fails on other children");
        assert!(!is_unlikely(4, 0, 20), "four failures may be a coincidence");
        assert!(!is_unlikely(15, 100, 100), "half of the tasks fail elsewhere");
        assert!(is_unlikely(30, 100, 100));
        assert!(!is_unlikely(100, 900, 100), "90 % of the tasks fail elsewhere");
        assert!(!is_unlikely(1_000, 1_000, 1), "the tasks fail almost everywhere");
        assert!(is_unlikely(u64::MAX, 0, u64::MAX));
    }
}
