//! Waits for conditions. No other module of the tests sleeps.

use std::sync::mpsc;
use std::time::Duration;

use muster_proto::Span;
use muster_transport::clock::Clock;

/// Polls `look` until it returns a value, and returns that.
///
/// # Panics
/// If there is none within `limit`.
pub fn until<T>(what: &str, limit: Duration, mut look: impl FnMut() -> Option<T>) -> T {
    let clock = Clock::start();
    let end = clock.now() + span(limit);
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(clock.now() < end, "{what}: not within {limit:?}");
        pass(PAUSE);
    }
}

/// Waits until `holds`.
///
/// # Panics
/// If it does not hold within `limit`.
pub fn until_true(what: &str, limit: Duration, mut holds: impl FnMut() -> bool) {
    until(what, limit, || holds().then_some(()));
}

/// Sleeps for `time`: for the length of a fault or until a kill, never to wait for a condition.
pub fn pass(time: Duration) {
    let (_sender, receiver) = mpsc::channel::<()>();
    // Nothing is sent, so this ends by its timeout.
    let _passed = receiver.recv_timeout(time).is_err();
}

/// Converts a standard duration to Muster's.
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
const PAUSE: Duration = Duration::from_millis(10);
