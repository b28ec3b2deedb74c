//! Notices that the master's own process was suspended, so that this time does not count against
//! sites that are disconnected.

use muster_proto::machine::Deadline;
use muster_proto::{Span, Time};

use super::Master;

impl Master {
    /// If the process was suspended, extends the timeouts for disconnected sites by the time it
    /// slept.
    pub(super) fn discount_sleep(&mut self, now: Time) {
        let Some(due) = self.heartbeat.take_if(|due| *due <= now) else {
            return;
        };
        let slept = now.since(due);
        if slept > HEARTBEAT_INTERVAL {
            self.attempts.leases.children.extend_graces(slept);
            self.attempts.queues.extend_recovery(slept);
            self.chains.awaited_outputs.extend_waits(slept);
        }
    }

    /// Schedules regular ticks while the master waits for a site, so that a late tick reveals a
    /// suspension.
    pub(super) fn schedule_heartbeat(&mut self, now: Time) {
        let is_waiting = self.attempts.leases.children.deadline().is_some()
            || self.attempts.queues.recovery().is_some()
            || self.chains.awaited_outputs.deadline().is_some();
        self.heartbeat = is_waiting.then_some(now + HEARTBEAT_INTERVAL);
    }

    pub(super) fn heartbeat_deadline(&self) -> Option<Deadline> {
        self.heartbeat.map(|at| Deadline {
            at,
            why: "the master checks whether it has slept",
        })
    }
}

const HEARTBEAT_INTERVAL: Span = Span::secs(5);
