//! Keeps new work away from a worker whose disk has stalled. Running tasks keep their leases.

use muster_proto::Time;
use muster_proto::limits::STALLED_DISKS_MAX;
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::space::DiskStalls;

use crate::{Effect, Worker};

impl Worker {
    /// Updates the stall state, and tells the parent if a stall has begun or ended.
    pub(crate) fn set_stalls(&mut self, now: Time, mut stalls: DiskStalls, out: &mut Vec<Effect>) {
        if let Some(activity) = &mut self.activity {
            stalls.disks.truncate(STALLED_DISKS_MAX);
            activity.set_stalled_disks(now, stalls.disks);
        }
        let was_stalled = std::mem::replace(&mut self.is_stalled, stalls.holds_work);
        if let Some(link) = self.link()
            && was_stalled != self.is_stalled
        {
            self.send_offer(link, out);
            self.return_if_stalled(out);
        }
    }

    /// During a stall, gives unstarted attempts back to the parent. This includes assignments that
    /// were in flight when the stall was reported.
    pub(crate) fn return_if_stalled(&mut self, out: &mut Vec<Effect>) {
        if !self.is_stalled {
            return;
        }
        let unstarted = self.attempts.iter().filter(|(_, attempt)| !attempt.has_started());
        for attempt in Vec::from_iter(unstarted.map(|(key, attempt)| attempt.id(*key))) {
            self.drop_attempt(attempt.key, out);
            self.report(attempt, AttemptEnd::Lost(Loss::Returned));
        }
    }
}
