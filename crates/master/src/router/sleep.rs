//! Notices that the master's own process slept (was suspended). Sites cannot reconnect to a
//! sleeping master, so that time must not count towards their timeouts.
//!
//! The master sets itself a timer, the *heartbeat*. If the timer fires far too late, the process
//! must have slept.

use muster_proto::machine::Deadline;
use muster_proto::{Span, Time};

use super::Master;

impl Master {
    /// If the process slept, extends the timeouts for disconnected sites by that time. For example,
    /// a heartbeat that comes 60 s late extends them by 60 s.
    pub(super) fn discount_sleep(&mut self, now: Time) {
        let Some(due) = self.next_heartbeat.take_if(|due| *due <= now) else {
            return;
        };
        let slept = now.since(due);
        if slept > HEARTBEAT_INTERVAL {
            self.attempts.leases.children.extend_graces(slept);
            self.attempts.leases.reserves.note_absence(now, slept);
            self.attempts.queues.extend_recovery(slept);
            self.chains.awaited_outputs.extend_waits(slept);
        }
    }

    /// Schedules the next heartbeat, but only while a site has a reserve, or its timeout is running.
    pub(super) fn schedule_heartbeat(&mut self, now: Time) {
        let is_waiting = self.attempts.leases.children.deadline().is_some()
            || self.state().reserves.len() > 0
            || self.attempts.queues.recovery().is_some()
            || self.chains.awaited_outputs.deadline().is_some();
        self.next_heartbeat = is_waiting.then_some(now + HEARTBEAT_INTERVAL);
    }

    pub(super) fn heartbeat_deadline(&self) -> Option<Deadline> {
        self.next_heartbeat.map(|at| Deadline { at, why: "the master checks whether it has slept" })
    }
}

const HEARTBEAT_INTERVAL: Span = Span::secs(5);
