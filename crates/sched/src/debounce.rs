//! Delays a report until shortly after the first change, so that further changes share it.

use muster_proto::Time;
use muster_proto::limits::ACTIVITY_DELAY;
use muster_proto::machine::Deadline;

/// A timer that the first change starts. The delay also hides the gap between two attempts in a
/// slot.
#[derive(Clone, Copy, Debug, Default)]
pub struct Debounce {
    due: Option<Time>,
}

impl Debounce {
    /// Notes that something may have changed.
    pub fn note_change(&mut self, now: Time) {
        self.due.get_or_insert(now + ACTIVITY_DELAY);
    }

    /// Returns whether the report is due, and stops the timer if so.
    pub fn take_due(&mut self, now: Time) -> bool {
        self.due.take_if(|due| *due <= now).is_some()
    }

    /// Returns the time at which the report is due.
    pub fn deadline(&self) -> Option<Deadline> {
        self.due.map(|at| Deadline {
            at,
            why: "the activity may have changed",
        })
    }
}
