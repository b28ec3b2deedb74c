//! Decides when a parent takes back (recalls) unstarted tasks from one child because other children
//! have free slots. This happens, for example, when a site is busy with another master, or when
//! tasks take longer than expected.

use std::collections::BTreeSet;

use muster_proto::limits::RECALLED_MAX;
use muster_proto::machine::Deadline;
use muster_proto::outcome::Loss;
use muster_proto::{Span, TaskKey, Time};

use muster_sched::{ChildId, Placement, Scheduler};

/// Searches for tasks to recall for as long as a child may hold unstarted tasks. While it keeps
/// finding the same tasks, it repeats the recall with exponential back-off.
#[derive(Debug, Default)]
pub struct RecallTimer {
    /// The earliest time for the next search. Searches are rate-limited because they visit every
    /// child.
    next_search: Time,
    /// When the timer next fires. `None` if no child can have unstarted tasks.
    due: Option<Time>,
    /// When to recall the same tasks again.
    next_repeat: Time,
    /// The current interval between recalls of the same tasks.
    backoff: Span,
    /// The tasks from the latest recall that have not been returned yet.
    last_recall: BTreeSet<Placement>,
    /// The tasks from the recall before that, whose replies may still be in flight.
    second_last_recall: BTreeSet<Placement>,
    /// Tasks that were recalled outside the periodic search. This happens when a larger task needs
    /// the worker, when inputs arrive too slowly, or when the parent is a foreman and its own
    /// parent recalls the task.
    other_recalls: BTreeSet<Placement>,
}

impl RecallTimer {
    /// Returns the time of the next search for tasks to recall.
    pub fn deadline(&self) -> Option<Deadline> {
        self.due.map(|at| Deadline { at, why: "children may return what they have not begun" })
    }

    /// Returns the tasks to recall now, each with the child that holds it. Called in each event
    /// loop iteration.
    pub fn take_due(&mut self, now: Time, sched: &mut Scheduler) -> Vec<Placement> {
        let mut to_recall = sched.take_displaced_tasks();
        to_recall.extend(sched.take_overdue(RECALLED_MAX));
        self.note_other_recalls(&to_recall);
        self.due = None;
        if !sched.may_have_unstarted() {
            self.backoff = Span::ZERO;
        } else if now < self.next_search {
            self.due = Some(self.next_search);
        } else {
            to_recall.extend(self.search(now, sched));
        }
        to_recall
    }

    /// Records tasks that were recalled outside the periodic search.
    pub fn note_other_recalls(&mut self, to_recall: &[Placement]) {
        if self.other_recalls.len() > 16 * RECALLED_MAX {
            // Clear the set to bound its size. Most entries are stale, because their tasks ran
            // instead of being returned.
            self.other_recalls.clear();
        }
        self.other_recalls.extend(to_recall);
    }

    fn search(&mut self, now: Time, sched: &mut Scheduler) -> Vec<Placement> {
        let min_interval =
            Span(INTERVAL_MIN.0 * (1 + sched.open_child_count() / CHILDREN_PER_STEP));
        self.next_search = now + min_interval;
        let to_recall = sched.find_recall_candidates(RECALLED_MAX);
        let is_repeat = to_recall.iter().all(|placement| self.last_recall.contains(placement));
        if is_repeat && now < self.next_repeat {
            self.due = Some(self.next_repeat.max(self.next_search));
            return Vec::new();
        }
        // Keep repeating the recall with back-off, because a child may only be able to return a
        // task later, once its inputs arrive or a worker gives it back.
        let doubled = (self.backoff + self.backoff).min(INTERVAL_MAX);
        self.backoff = if is_repeat { doubled.max(min_interval) } else { min_interval };
        self.next_repeat = now + self.backoff;
        self.due = Some(self.next_repeat);
        self.second_last_recall =
            std::mem::replace(&mut self.last_recall, to_recall.iter().copied().collect());
        to_recall
    }

    /// Returns whether `child` gave a task back unstarted because the task was recalled. Also
    /// forgets the recall.
    pub fn is_returned(
        &mut self,
        child: ChildId,
        key: TaskKey,
        loss: Loss,
        sched: &Scheduler,
    ) -> bool {
        let returned = Placement { key, child };
        let was_recalled =
            [&mut self.last_recall, &mut self.second_last_recall, &mut self.other_recalls]
                .map(|recalled| recalled.remove(&returned))
                .contains(&true);
        // If a second (speculative) copy of the task is on another child, the task continues there
        // instead of returning to its queue.
        was_recalled
            && sched.speculative_child_of(key).is_none()
            && matches!(loss, Loss::Evicted | Loss::Returned)
            // A child that is shutting down also gives back tasks that had started. It is no longer
            // open for new tasks by then, so this check excludes it.
            && sched.is_open(child)
    }
}

/// The initial interval between recalls, which is long enough for a child to start the tasks that
/// it can.
const INTERVAL_MIN: Span = Span::millis(250);
/// The initial interval grows by `INTERVAL_MIN` for each multiple of this number of children.
const CHILDREN_PER_STEP: u64 = 200;
/// The maximum back-off between recalls of the same tasks.
const INTERVAL_MAX: Span = Span::secs(8);
