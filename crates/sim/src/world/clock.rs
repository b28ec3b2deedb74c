//! The hosts' monotonic clocks, each of which runs at its own rate.
//!
//! A state machine's `now` and its deadlines use its host's clock. Wall-clock jumps are not
//! simulated, because state machines never read a wall clock.

use muster_proto::{Span, Time};

use crate::actor::{ActorId, Observer, RoleStateMachine};
use crate::world::World;

/// A host's monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostClock {
    /// Milliseconds that the clock advances per second of virtual time.
    pub rate_permille: u64,
    /// The clock's reading at virtual time 0.
    pub offset: Span,
}

impl HostClock {
    /// A clock that shows virtual time exactly.
    pub const EXACT: HostClock = HostClock { rate_permille: 1_000, offset: Span(0) };

    /// Returns the clock's reading at a virtual time.
    pub fn reading_at(self, now: Time) -> Time {
        Time(now.0 * self.rate_permille / 1_000) + self.offset
    }

    /// Returns the first virtual time at which the clock reads `reading`.
    pub fn time_of_reading(self, reading: Time) -> Time {
        Time((reading.0.saturating_sub(self.offset.0) * 1_000).div_ceil(self.rate_permille.max(1)))
    }
}

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    /// Sets a host's clock. Call it before the process starts: a clock must not run backwards.
    pub fn set_clock(&mut self, actor: ActorId, clock: HostClock) {
        self.actors[actor.0].clock = clock;
    }

    /// Returns the current reading of an actor's clock.
    pub fn local_time(&self, actor: ActorId) -> Time {
        self.actors[actor.0].clock.reading_at(self.now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_reading_is_the_earliest_matching_time() {
        for rate_permille in [900, 1_000, 1_037, 1_100] {
            let clock = HostClock { rate_permille, offset: Span(5) };
            for reading in [5, 6, 7, 1_000_003, 77_777_777] {
                let at = clock.time_of_reading(Time(reading));
                assert!(clock.reading_at(at) >= Time(reading));
                assert!(at.0 == 0 || clock.reading_at(Time(at.0 - 1)) < Time(reading));
            }
        }
    }
}
