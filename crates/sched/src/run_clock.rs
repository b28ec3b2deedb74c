//! Measures how far an attempt has progressed. If a task has two attempts, the one that has run
//! longer can be kept.

use muster_proto::{Span, Time};

/// Measures an attempt's run time, including the time saved in the checkpoint from which it
/// started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunClock {
    before: Span,
    since: Time,
}

impl RunClock {
    /// Starts the clock of a running attempt that has already accumulated the run time `initial_run_time`.
    pub fn start(now: Time, initial_run_time: Span) -> RunClock {
        RunClock {
            before: initial_run_time,
            since: now,
        }
    }

    /// Returns the run time, but at least one microsecond, because zero means "not started".
    pub fn read(self, now: Time) -> Span {
        Span(self.before.0.saturating_add(now.since(self.since).0).max(1))
    }
}
