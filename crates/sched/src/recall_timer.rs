//! Decides when a parent recalls unstarted tasks because other children have free slots. For
//! example, a site may be busy with another master, or tasks may take longer than expected.

use std::collections::BTreeSet;

use muster_proto::limits::RECALLED_MAX;
use muster_proto::machine::Deadline;
use muster_proto::outcome::Loss;
use muster_proto::{Span, TaskKey, Time};

use crate::{ChildId, Placement, Scheduler};

/// Looks for tasks to recall shortly after each change. While it finds the same tasks, it repeats
/// the recall at growing intervals.
#[derive(Debug, Default)]
pub struct RecallTimer {
    /// The earliest time of the next search, which looks at every child.
    next_search: Time,
    /// The time of the next search, if tasks may wait at children.
    due: Option<Time>,
    /// When to recall the same tasks again. `wait` is the current back-off interval.
    next_repeat: Time,
    wait: Span,
    /// The tasks of the last recall that have not been returned.
    asked: BTreeSet<Placement>,
    /// The tasks of the previous request, whose replies may still be in flight.
    asked_before: BTreeSet<Placement>,
    /// Tasks that were recalled because a larger task needs their worker, their inputs are slow to
    /// arrive, or a parent wants them.
    wanted: BTreeSet<Placement>,
}

impl RecallTimer {
    /// Returns the time of the next search for tasks to recall.
    pub fn deadline(&self) -> Option<Deadline> {
        self.due.map(|at| Deadline {
            at,
            why: "children may return what they have not begun",
        })
    }

    /// Returns the tasks to recall now, each with the child that holds it. Called in each turn.
    pub fn take_due(&mut self, now: Time, sched: &mut Scheduler) -> Vec<Placement> {
        let mut held = sched.take_displaced_tasks();
        held.extend(sched.take_overdue(RECALLED_MAX));
        self.note_wanted(&held);
        self.due = None;
        if !sched.may_have_unstarted() {
            self.wait = Span::ZERO;
        } else if now < self.next_search {
            self.due = Some(self.next_search);
        } else {
            held.extend(self.search(now, sched));
        }
        held
    }

    /// Records tasks that the caller recalls.
    pub fn note_wanted(&mut self, held: &[Placement]) {
        if self.wanted.len() > 16 * RECALLED_MAX {
            // Most entries are stale, because their tasks ran instead of being returned.
            self.wanted.clear();
        }
        self.wanted.extend(held);
    }

    fn search(&mut self, now: Time, sched: &mut Scheduler) -> Vec<Placement> {
        let pause = Span(WAIT_MIN.0 * (1 + sched.open_children() / CHILDREN_PER_WAIT));
        self.next_search = now + pause;
        let held = sched.find_recall_candidates(RECALLED_MAX);
        let is_known = held.iter().all(|placement| self.asked.contains(placement));
        if is_known && now < self.next_repeat {
            self.due = Some(self.next_repeat.max(self.next_search));
            return Vec::new();
        }
        // A task may be returned later, after its inputs arrive or a worker returns it.
        let longer = (self.wait + self.wait).min(WAIT_MAX);
        self.wait = if is_known { longer.max(pause) } else { pause };
        self.next_repeat = now + self.wait;
        self.due = Some(self.next_repeat);
        self.asked_before = std::mem::replace(&mut self.asked, held.iter().copied().collect());
        held
    }

    /// Whether a child has returned an unstarted task in response to a recall.
    pub fn is_returned(
        &mut self,
        child: ChildId,
        key: TaskKey,
        loss: Loss,
        sched: &Scheduler,
    ) -> bool {
        // A departing child also returns started tasks. It withdraws its offer first, so the
        // `is_open` check below detects that case.
        let returned = Placement { key, child };
        let is_asked = [&mut self.asked, &mut self.asked_before, &mut self.wanted]
            .map(|asked| asked.remove(&returned))
            .contains(&true);
        // A task with a speculative copy continues as that copy, instead of returning to its queue.
        is_asked
            && sched.speculative_child_of(key).is_none()
            && matches!(loss, Loss::Evicted | Loss::Returned)
            && sched.is_open(child)
    }
}

/// The initial interval between recalls, which is long enough for a child to start the tasks that
/// it can.
const WAIT_MIN: Span = Span::millis(250);
/// The initial interval grows by `WAIT_MIN` for each multiple of this number of children.
const CHILDREN_PER_WAIT: u64 = 200;
/// The maximum back-off between recalls of the same tasks.
const WAIT_MAX: Span = Span::secs(8);
