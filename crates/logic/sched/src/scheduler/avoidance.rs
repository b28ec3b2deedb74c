//! Limits how long a task avoids a child.
//!
//! A task that was lost or failed on a child prefers a different child. A foreman is avoided only
//! briefly, because its site has other workers. Without this limit, the task could keep waiting
//! while that site has free slots (a violation of guarantee S1).

use muster_proto::machine::Deadline;
use muster_proto::outcome::Loss;
use muster_proto::{Span, TaskKey};

use super::task_table::SchedulingState;
use super::{ChildId, Scheduler};

impl Scheduler {
    /// If `child` is a foreman, lets the task avoid it for only `AVOIDANCE_DURATION`.
    pub(super) fn limit_avoidance(&mut self, key: TaskKey, child: ChildId) {
        if self.is_foreman(child) && self.children.placeable() > 1 {
            self.avoiding.push_back((self.now + AVOIDANCE_DURATION, key));
        }
    }

    /// Lets a task avoid its worker for only `AVOIDANCE_DURATION` if a host fault or a full disk
    /// ended the attempt. Longer is unnecessary, because such a worker is quarantined and gets no
    /// tasks anyway. The same holds if the worker has restarted, because it is then a new process.
    pub(super) fn limit_avoidance_after(&mut self, key: TaskKey, loss: Loss) {
        if matches!(loss, Loss::HostFault | Loss::DiskFull | Loss::Forgotten)
            && self.children.placeable() > 1
        {
            self.avoiding.push_back((self.now + AVOIDANCE_DURATION, key));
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

    /// Returns when the next avoidance expires, if any task is queued.
    pub(super) fn avoidance_deadline(&self) -> Option<Deadline> {
        let first = self.avoiding.front().filter(|_| self.counts.ready > 0);
        first.map(|(at, _)| Deadline { at: *at, why: "a task may return to a site" })
    }
}

/// How long a task avoids a child. This is long enough for a free slot elsewhere to take the task,
/// even across a slow link.
const AVOIDANCE_DURATION: Span = Span::secs(10);
