//! The time types of the state machines: monotonic, local to one process, and in microseconds.

use std::fmt;
use std::ops::{Add, AddAssign, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// An instant of this process's monotonic clock, in microseconds since an arbitrary start.
///
/// An instant means nothing to another process and therefore cannot be serialized. Send a `Span`
/// instead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

/// Pairs a monotonic instant with the wall-clock time at that instant, to convert between the two
/// clocks. Later wall-clock jumps do not affect the conversion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WallStart {
    pub at: Time,
    /// Milliseconds since 1970.
    pub ms: u64,
}

impl WallStart {
    /// Returns the wall time at an instant, in milliseconds since 1970.
    pub fn ms_at(self, now: Time) -> u64 {
        self.ms.saturating_add(now.since(self.at).0 / 1_000)
    }

    /// Returns the instant at which the wall clock shows `ms`, but no earlier than `self.at`.
    pub fn time_of(self, ms: u64) -> Time {
        self.at + Span::millis(ms.saturating_sub(self.ms))
    }
}

/// A length of time in microseconds; arithmetic saturates.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Span(pub u64);

impl Time {
    /// The span from `earlier` to this instant; zero if `earlier` is later.
    pub fn since(self, earlier: Time) -> Span {
        Span(self.0.saturating_sub(earlier.0))
    }
}

impl Span {
    pub const ZERO: Span = Span(0);

    pub const fn secs(n: u64) -> Span {
        Span(n.saturating_mul(1_000_000))
    }

    pub const fn millis(n: u64) -> Span {
        Span(n.saturating_mul(1_000))
    }

    /// Converts a duration, and saturates on overflow.
    pub fn of(duration: Duration) -> Span {
        Span(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
    }

    /// Returns fractional seconds, for display.
    pub fn as_secs_f64(self) -> f64 {
        self.0 as f64 / 1e6
    }
}

impl Add<Span> for Time {
    type Output = Time;

    fn add(self, span: Span) -> Time {
        Time(self.0.saturating_add(span.0))
    }
}

impl Add for Span {
    type Output = Span;

    fn add(self, other: Span) -> Span {
        Span(self.0.saturating_add(other.0))
    }
}

impl AddAssign for Span {
    fn add_assign(&mut self, other: Span) {
        *self = *self + other;
    }
}

impl Sub for Span {
    type Output = Span;

    fn sub(self, other: Span) -> Span {
        Span(self.0.saturating_sub(other.0))
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            us if us < 1_000 => write!(f, "{us} us"),
            us if us < 1_000_000 => write!(f, "{}.{} ms", us / 1_000, us % 1_000 / 100),
            us => write!(f, "{}.{} s", us / 1_000_000, us % 1_000_000 / 100_000),
        }
    }
}
