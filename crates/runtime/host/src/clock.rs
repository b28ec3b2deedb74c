//! Access to the system clocks. No other module may read them directly.
//!
//! Drivers read the time here and pass it to the state machines. Monotonic time orders events and
//! measures durations; wall-clock time is only used for display and for certificates.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use muster_proto::{Time, WallStart};

/// This process's monotonic clock. Copies share the same start time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    /// Starts a clock at `Time(0)`. A process normally starts one clock and hands out copies.
    #[expect(clippy::disallowed_methods, reason = "the only place that reads the monotonic clock")]
    pub fn start() -> Clock {
        Clock { start: Instant::now() }
    }

    /// Returns the time since the clock started. It never decreases.
    #[expect(clippy::disallowed_methods, reason = "the only place that reads the monotonic clock")]
    pub fn now(&self) -> Time {
        let elapsed = Instant::now().saturating_duration_since(self.start);
        Time(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX))
    }

    /// Returns the current wall time, paired with the monotonic time.
    pub fn wall_start(&self) -> WallStart {
        WallStart { at: self.now(), ms: wall_ms() }
    }

    /// Returns the time until `at`, or zero if `at` has passed. A driver sleeps this long for a
    /// state machine's deadline.
    pub fn until(&self, at: Time) -> Duration {
        Duration::from_micros(at.since(self.now()).0)
    }
}

/// Returns wall time in milliseconds since 1970, or zero on a clock set before that. Wall time may
/// jump forwards or backwards.
#[expect(clippy::disallowed_methods, reason = "the only place that reads the wall clock")]
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the CPU time that this process has used, in seconds.
pub fn cpu_seconds() -> f64 {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    used.tv_sec as f64 + used.tv_nsec as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use muster_proto::Span;

    use super::*;

    #[test]
    fn time_runs_forwards_and_deadlines_are_measured_from_now() {
        let clock = Clock::start();
        let first = clock.now();
        assert!(clock.now() >= first);
        assert_eq!(clock.until(first), Duration::ZERO);
        let remaining = clock.until(clock.now() + Span::secs(60));
        assert!(
            remaining > Duration::from_secs(50) && remaining <= Duration::from_secs(60),
            "{remaining:?}"
        );
        assert!(
            clock.until(Time(u64::MAX)) > Duration::from_secs(u64::MAX / 2_000_000),
            "no overflow at the end of time"
        );
    }

    #[test]
    fn wall_time_is_plausible() {
        assert!(wall_ms() > 1_700_000_000_000);
    }
}
