//! Handles users' requests to submit, update, cancel and retry tasks, and to receive results.
//!
//! This module owns the watchers (user connections that wait for outcomes), the pending
//! cancellations, and the expiry timers of idempotency keys and failed tasks. It records events and
//! asks `attempts` to queue or stop tasks, but does not decide where they run.
//!
//! - `ownership` limits a request to the requester's own tasks.
//! - `accept_submit` checks and records new tasks, with the help of `keys` and `submit_table`.
//! - `delivery` sends each task's outcome to a watcher. Until a watcher asks for the outcome,
//!   `packed_streams` keeps the task's stdout and stderr on disk.
//! - `retry_options` changes a failed task's options, and `retry` queues the task under a new number.

pub(crate) mod accept_submit;
pub(crate) mod cancellation;
pub(crate) mod delivery;
pub(crate) mod drains;
pub(crate) mod failure_limits;
pub(crate) mod keys;
pub(crate) mod known_sites;
pub(crate) mod ownership;
pub(crate) mod packed_streams;
pub(crate) mod project;
pub(crate) mod retry;
pub(crate) mod retry_options;
mod spared_tasks;
pub(crate) mod submit_table;
pub(crate) mod update;

use std::collections::BTreeSet;

use muster_proto::machine::Deadline;
use muster_proto::{Digest, Time};

use crate::DurableState;
use crate::users::cancellation::Cancellations;
use crate::users::delivery::Watchers;
use crate::users::keys::LiveKeys;
use crate::users::packed_streams::UnsentStreams;
use crate::users::retry::FailedTaskTimers;

/// The in-memory state of users' connections and requests.
#[derive(Debug)]
pub(crate) struct Users {
    pub watchers: Watchers,
    pub streams: UnsentStreams,
    pub cancellations: Cancellations,
    pub failed_timers: FailedTaskTimers,
    pub keys: LiveKeys,
    pub updates: update::Updates,
    pub failure_limits: failure_limits::FailureLimits,
}

impl Users {
    /// Creates the initial state for a store that contains the files `stored`.
    pub fn new(now: Time, state: &DurableState, stored: &BTreeSet<Digest>) -> Users {
        Users {
            watchers: Watchers::default(),
            streams: UnsentStreams::of(state),
            cancellations: Cancellations::default(),
            failed_timers: FailedTaskTimers::of(now, state, |digest| stored.contains(&digest)),
            keys: LiveKeys::of(now, state),
            updates: update::Updates::default(),
            failure_limits: failure_limits::FailureLimits::default(),
        }
    }

    pub fn deadline(&self) -> Option<Deadline> {
        let deadlines = [self.failed_timers.deadline(), self.keys.deadline()];
        deadlines.into_iter().flatten().min()
    }
}
