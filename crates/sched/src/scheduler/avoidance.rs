//! Limits how long a task avoids a child.
//!
//! A task that was lost or failed on a child prefers a different child. A site has other workers,
//! so the task avoids a site only briefly instead of waiting while the site has free slots (S1).

use muster_proto::machine::Deadline;
use muster_proto::outcome::Loss;
use muster_proto::{Span, TaskKey};

use super::task_table::SchedulingState;
use super::{ChildId, Scheduler};

impl Scheduler {
    /// Limits the time for which a queued task avoids `child`, if that is a foreman.
    pub(super) fn limit_avoidance(&mut self, key: TaskKey, child: ChildId) {
        if self.is_foreman(child) && self.children.placeable() > 1 {
            self.avoiding.push_back((self.now + AVOIDED_MAX, key));
        }
    }

    /// Limits the time for which a task avoids a worker that caused its loss. The worker's
    /// quarantine keeps all tasks away anyway.
    pub(super) fn limit_avoidance_after(&mut self, key: TaskKey, loss: Loss) {
        if matches!(loss, Loss::HostFault | Loss::DiskFull) && self.children.placeable() > 1 {
            self.avoiding.push_back((self.now + AVOIDED_MAX, key));
        }
    }

    /// Clears the avoidances that have expired, so that those tasks may go to any child.
    pub(super) fn end_avoidance(&mut self) {
        while let Some(&(until, key)) = self.avoiding.front()
            && until <= self.now
        {
            self.avoiding.pop_front();
            if let Some(task) = self.tasks.find(key)
                && let SchedulingState::Ready { avoid, .. } = &mut self.tasks.get_mut(task).state
            {
                *avoid = None;
            }
        }
    }

    /// Returns the time at which the next task may go to the site that it avoids.
    pub(super) fn avoidance_deadline(&self) -> Option<Deadline> {
        let first = self.avoiding.front().filter(|_| self.counts.ready > 0);
        first.map(|(at, _)| Deadline {
            at: *at,
            why: "a task may return to a site",
        })
    }
}

/// How long a task avoids a child. This is long enough for a free slot elsewhere to take the task,
/// even across a slow link.
const AVOIDED_MAX: Span = Span::secs(10);
