//! Polling helpers and timeouts. No other test module sleeps.

use std::time::Duration;

use muster_host::clock::Clock;
use muster_proto::Span;

/// Calls `poll` until it returns `Some`, and returns the value.
///
/// # Panics
/// Panics with `description` if there is no value within `limit`.
pub fn until<T>(description: &str, limit: Duration, mut poll: impl FnMut() -> Option<T>) -> T {
    let clock = Clock::start();
    let deadline = clock.now() + span(limit);
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(clock.now() < deadline, "{description}: not within {limit:?}");
        sleep_for(POLL_INTERVAL);
    }
}

/// Polls `condition` until it returns true.
///
/// # Panics
/// Panics if `condition` is still false after `limit`.
pub fn until_true(description: &str, limit: Duration, mut condition: impl FnMut() -> bool) {
    until(description, limit, || condition().then_some(()));
}

/// Sleeps for `time`. Use this only to time faults, never to wait for a condition.
pub fn sleep_for(time: Duration) {
    std::thread::sleep(time);
}

/// Converts to Muster's own duration type, which counts microseconds.
pub fn span(time: Duration) -> Span {
    Span(u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
}

/// Timeout for starting a process, getting a reply, or running a few tasks.
///
/// The timeouts are generous because they only detect hangs. With eight tests sharing two cores, a
/// command can take ten times as long as usual.
pub const SOON: Duration = Duration::from_secs(120);
/// Timeout for running many tasks.
pub const LONG: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
