//! Measures an attempt's progress, so that the more advanced of two attempts can be kept.

use muster_proto::{Span, Time};

/// Measures an attempt's run time, including the time saved in the checkpoint from which it
/// started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunClock {
    before: Span,
    since: Time,
}

impl RunClock {
    /// Starts the clock of a running attempt that has already accumulated the run time `before`.
    pub fn start(now: Time, before: Span) -> RunClock {
        RunClock { before, since: now }
    }

    /// Returns the run time. It is never zero, which stands for an attempt that has not started.
    pub fn read(self, now: Time) -> Span {
        Span(self.before.0.saturating_add(now.since(self.since).0).max(1))
    }
}
