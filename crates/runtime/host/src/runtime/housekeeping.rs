//! Polls files that other processes and hosts may change, with one thread for each file system.
//!
//! Each poll runs at multiples of its interval, so that polls on one file system share wake-ups.
//! Polling also detects a stalled disk while the process is otherwise idle.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::{io, thread};

use muster_proto::sync::Locked as _;
use muster_proto::{Span, Time};
use tokio::time::sleep;

use super::stalls::Disk;
use super::{PerProcess, limits};
use crate::clock::Clock;

/// The default polling interval.
pub const INTERVAL: Span = Span::secs(2);

/// A function that polls files, and returns the time until its next call.
type PollFunction = Mutex<dyn FnMut() -> Span + Send>;

/// Owns a file system's polling thread, and stops the thread when the last poll is dropped.
struct Poller(Arc<Schedule>);

#[derive(Default)]
struct Schedule {
    state: Mutex<ScheduleState>,
    changed: Condvar,
}

#[derive(Default)]
struct ScheduleState {
    added: Vec<ScheduledPoll>,
    is_closed: bool,
}

struct ScheduledPoll {
    disk: Disk,
    function: Weak<PollFunction>,
    due: Time,
}

/// Calls `poll` immediately and then repeatedly, until this future is dropped. Each call returns
/// the polling interval.
pub async fn repeat(disk: Disk, poll: impl FnMut() -> Span + Send + 'static) {
    let function: Arc<PollFunction> = Arc::new(Mutex::new(poll));
    let poller = loop {
        match Poller::for_disk(&disk) {
            Ok(poller) => break poller,
            Err(error) => limits::warn_limit_reached(&error),
        }
        sleep(limits::RETRY_PAUSE).await;
    };
    poller.0.state.locked().added.push(ScheduledPoll {
        disk,
        function: Arc::downgrade(&function),
        due: Time(0),
    });
    poller.0.changed.notify_one();
    std::future::pending().await
}

impl Poller {
    fn for_disk(disk: &Disk) -> io::Result<Arc<Poller>> {
        static BY_DEVICE: PerProcess<BTreeMap<u64, Weak<Poller>>> = PerProcess::new(BTreeMap::new);
        BY_DEVICE.with(|pollers| {
            if let Some(poller) = pollers.get(&disk.device).and_then(Weak::upgrade) {
                return Ok(poller);
            }
            let schedule = Arc::<Schedule>::default();
            let poller = Arc::new(Poller(Arc::clone(&schedule)));
            thread::Builder::new().name("housekeeping".to_owned()).spawn(move || schedule.run())?;
            pollers.insert(disk.device, Arc::downgrade(&poller));
            Ok(poller)
        })
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.0.state.locked().is_closed = true;
        self.0.changed.notify_one();
    }
}

impl Schedule {
    fn run(&self) {
        let clock = Clock::start();
        let mut polls = Vec::<ScheduledPoll>::new();
        loop {
            let next_due =
                polls.iter().map(|poll| poll.due).min().unwrap_or(clock.now() + INTERVAL);
            let wait_result = self.changed.wait_timeout_while(
                self.state.locked(),
                clock.until(next_due),
                |state| state.added.is_empty() && !state.is_closed,
            );
            let (mut state, _) = wait_result.unwrap_or_else(PoisonError::into_inner);
            if state.is_closed {
                return;
            }
            polls.append(&mut state.added);
            drop(state);
            // Run the polls that are due, and remove a poll whose future has been dropped.
            polls.retain_mut(|poll| poll.due > clock.now() || poll.call(&clock));
        }
    }
}

impl ScheduledPoll {
    /// Runs and reschedules the poll. Returns false if its future has been dropped.
    fn call(&mut self, clock: &Clock) -> bool {
        let Some(function) = self.function.upgrade() else {
            return false;
        };
        let interval = self.disk.watch(|| function.locked()());
        self.due = Time((clock.now().0 + 1).next_multiple_of(interval.0));
        true
    }
}
