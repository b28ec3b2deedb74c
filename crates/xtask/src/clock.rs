//! Times steps and comparisons for display. No other module in this package reads a clock.

use std::time::{Duration, Instant};

/// A stopwatch that runs from its making.
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts a stopwatch.
    #[expect(
        clippy::disallowed_methods,
        reason = "developer commands time themselves"
    )]
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the time since the start.
    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}
