//! On-demand polling: all readers that need fresh data share a single request.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_proto::Time;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Connects readers to a polling loop, which is idle while there are no readers.
#[derive(Debug)]
pub(crate) struct Poll {
    clock: Clock,
    answered_at: Cell<Option<Time>>,
    is_requested: Cell<bool>,
    poll_requested: Notify,
    answered: Notify,
}

impl Poll {
    pub fn new() -> Poll {
        Poll {
            clock: Clock::start(),
            answered_at: Cell::new(None),
            is_requested: Cell::new(false),
            poll_requested: Notify::new(),
            answered: Notify::new(),
        }
    }

    /// Returns the age of the last answer.
    pub fn age(&self) -> Option<Duration> {
        let at = self.answered_at.get()?;
        Some(Duration::from_micros(self.clock.now().since(at).0))
    }

    /// Requests a poll unless the last answer is newer than `age_max`. Returns whether a poll was
    /// requested.
    pub fn request(&self, age_max: Duration) -> bool {
        let is_stale = self.age().is_none_or(|age| age >= age_max);
        if is_stale && !self.is_requested.replace(true) {
            self.poll_requested.notify_one();
        }
        is_stale
    }

    /// Like `request`, but waits for the answer. Returns whether a recent answer is available.
    pub async fn refresh(&self, age_max: Duration, wait_max: Duration) -> bool {
        let answered = self.answered.notified();
        !self.request(age_max) || timeout(wait_max, answered).await.is_ok()
    }

    /// Runs the polling loop, which calls `fetch` whenever a reader has requested a poll.
    pub async fn serve(&self, mut fetch: impl AsyncFnMut()) -> Infallible {
        loop {
            self.poll_requested.notified().await;
            fetch().await;
            self.answered_at.set(Some(self.clock.now()));
            self.is_requested.set(false);
            self.answered.notify_waiters();
        }
    }
}
