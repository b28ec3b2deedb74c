//! Waits for conditions. No other module of the tests sleeps.

use std::time::Duration;

use muster_proto::Span;
use muster_transport::clock::Clock;

/// Polls `look` until it returns a value, and returns that.
///
/// # Panics
/// Panics if `look` returns no value within `limit`.
pub fn until<T>(what: &str, limit: Duration, mut look: impl FnMut() -> Option<T>) -> T {
    let clock = Clock::start();
    let end = clock.now() + span(limit);
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(clock.now() < end, "{what}: not within {limit:?}");
        pass(POLL_INTERVAL);
    }
}

/// Polls `holds` until it returns true.
///
/// # Panics
/// Panics if `holds` is still false after `limit`.
pub fn until_true(what: &str, limit: Duration, mut holds: impl FnMut() -> bool) {
    until(what, limit, || holds().then_some(()));
}

/// Sleeps for `time`. Use this only to time faults, never to wait for a condition.
pub fn pass(time: Duration) {
    std::thread::sleep(time);
}

pub fn span(time: Duration) -> Span {
    Span(u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
}

/// The time limit for a start, an answer or a small ensemble.
///
/// The limits detect hangs, and say nothing about speed: beside seven other tests on two shared
/// cores, a command can take ten times as long as alone.
pub const SOON: Duration = Duration::from_secs(120);
/// The time limit for an ensemble of many tasks.
pub const LONG: Duration = Duration::from_secs(900);
/// The time between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
