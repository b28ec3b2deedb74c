//! When a parent asks children to return tasks that they have not begun, because others have room for them: a site may be busy
//! with another master, or tasks take longer than those before them.

use std::collections::BTreeSet;

use muster_proto::machine::Deadline;
use muster_proto::outcome::Loss;
use muster_proto::{Span, TaskKey, Time};

use crate::{ChildId, Placement, Scheduler};

/// Asks at growing intervals while the answer is the same: most tasks that children hold run, and stay.
#[derive(Debug)]
pub struct RecallTimer {
    next: Time,
    wait: Span,
    /// The tasks that were asked for last and have not been returned.
    asked: BTreeSet<Placement>,
    /// Those that were asked for because a larger task needs their worker.
    in_the_way: BTreeSet<Placement>,
}

impl Default for RecallTimer {
    fn default() -> Self {
        Self {
            next: Time(0),
            wait: WAIT_MIN,
            asked: BTreeSet::new(),
            in_the_way: BTreeSet::new(),
        }
    }
}

impl RecallTimer {
    /// When children are asked again.
    pub fn deadline(&self) -> Option<Deadline> {
        (!self.asked.is_empty()).then_some(Deadline {
            at: self.next,
            why: "children may return what they have not begun",
        })
    }

    /// Returns the tasks to ask for now, each with the child that holds it.
    pub fn take_due(&mut self, now: Time, sched: &mut Scheduler) -> Vec<Placement> {
        let in_the_way = sched.held_at_reserved();
        if !in_the_way.is_empty() {
            self.in_the_way = in_the_way.iter().copied().collect();
            return in_the_way;
        }
        let counts = sched.counts();
        // Leases ahead may leave a site with far more than the prefetch limit.
        let is_fed = counts.ready > 0 && !sched.has_oversubscribed_site();
        if is_fed || counts.leased == 0 {
            *self = Self {
                in_the_way: std::mem::take(&mut self.in_the_way),
                ..Self::default()
            };
            return Vec::new();
        }
        if now < self.next {
            return Vec::new();
        }
        let held = sched.held_beside_free_slots(RECALLED_MAX);
        let asked: BTreeSet<Placement> = held.iter().copied().collect();
        self.wait = if !asked.is_empty() && asked == self.asked {
            (self.wait + self.wait).min(WAIT_MAX)
        } else {
            // The search looks at every child.
            Span(WAIT_MIN.0 * (1 + sched.open_children() / CHILDREN_PER_WAIT))
        };
        self.next = now + self.wait;
        self.asked = asked;
        held
    }

    /// Whether a child has returned a task because it was asked to, before it has begun.
    pub fn is_returned(
        &mut self,
        child: ChildId,
        key: TaskKey,
        loss: Loss,
        sched: &Scheduler,
    ) -> bool {
        // A child that leaves returns what it has begun, too. It has offered nothing before.
        let returned = Placement { key, child };
        let is_asked = self.asked.remove(&returned) || self.in_the_way.remove(&returned);
        is_asked && matches!(loss, Loss::Evicted | Loss::Returned) && sched.is_open(child)
    }
}

/// The first wait: long enough for a child to begin what it can.
const WAIT_MIN: Span = Span::millis(250);
/// Children for which the first wait is longer by as much again.
const CHILDREN_PER_WAIT: u64 = 200;
/// The longest wait.
const WAIT_MAX: Span = Span::secs(300);
/// Tasks that are asked for at once.
const RECALLED_MAX: usize = 1_000;
