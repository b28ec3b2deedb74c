//! Debounces the activity reports that a child sends to its parent, so that one report covers a
//! burst of changes.

use muster_proto::Time;
use muster_proto::limits::ACTIVITY_DELAY;
use muster_proto::machine::Deadline;

/// A timer that starts at the first change. The delay also hides the brief moment in which a slot
/// is empty between two tasks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Debounce {
    due: Option<Time>,
}

impl Debounce {
    /// Starts the timer, unless it is already running.
    pub fn note_change(&mut self, now: Time) {
        self.due.get_or_insert(now + ACTIVITY_DELAY);
    }

    /// Returns whether the report is due, and stops the timer if so.
    pub fn take_due(&mut self, now: Time) -> bool {
        self.due.take_if(|due| *due <= now).is_some()
    }

    /// Returns the time at which the report is due.
    pub fn deadline(&self) -> Option<Deadline> {
        self.due.map(|at| Deadline { at, why: "the activity may have changed" })
    }
}
