//! Measures how far an attempt has progressed. If a task has two attempts, the one that has run
//! longer can be kept.

use muster_proto::{Span, Time};

/// Measures an attempt's run time, including the time saved in the checkpoint from which it
/// started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunClock {
    initial_run_time: Span,
    started_at: Time,
}

impl RunClock {
    /// Starts the clock of an attempt that has already run for `initial_run_time`.
    pub fn start(now: Time, initial_run_time: Span) -> RunClock {
        RunClock { initial_run_time, started_at: now }
    }

    /// Returns the run time, but at least one microsecond, because zero means "not started".
    pub fn read(self, now: Time) -> Span {
        Span(self.initial_run_time.0.saturating_add(now.since(self.started_at).0).max(1))
    }
}
