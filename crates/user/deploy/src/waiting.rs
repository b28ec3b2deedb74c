//! Tells the user what a slow step is waiting for.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_host::runtime::limits::spawn_thread;
use muster_proto::Span;

use crate::notice::{Notice, notify};

/// Prints "waiting for ..." to standard error, unless it is dropped within three seconds.
#[must_use]
pub struct Waiting {
    _cancel: mpsc::SyncSender<()>,
}

impl Waiting {
    /// Starts the timer.
    pub fn for_event(event: &str) -> Waiting {
        let (cancel, cancelled) = mpsc::sync_channel(1);
        let event = event.to_owned();
        spawn_thread(move || {
            if cancelled.recv_timeout(NOTICE_DELAY) == Err(RecvTimeoutError::Timeout) {
                notify(&Notice::Waiting { event });
            }
        });
        Waiting { _cancel: cancel }
    }
}

/// Calls `check` until it returns a value. Returns `None` after `timeout`.
pub fn wait_for<T>(event: &str, timeout: Span, mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let _waiting = Waiting::for_event(event);
    let clock = Clock::start();
    let deadline = clock.now() + timeout;
    loop {
        let result = check();
        if result.is_some() || clock.now() > deadline {
            return result;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

const NOTICE_DELAY: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
