//! The requests of users: submit, cancel, retry and take results.
//!
//! It owns the watchers, the pending cancellations and the timers of keys and failed tasks. It
//! records events and puts tasks into the scheduler's queues, but chooses no child.
//!
//! `ownership` limits a request to the person's own tasks. `accept_submit` checks new tasks, looks
//! up their `keys`, and records them with their row in the `submit_table`. When a task has its
//! outcome, `delivery` sends that to a watcher; until one asks, `packed_streams` keeps its text on
//! disk. `retry` gives a failed task a new number, with the files that `amend` has corrected.

pub(crate) mod accept_submit;
pub(crate) mod amend;
pub(crate) mod cancellation;
pub(crate) mod delivery;
pub(crate) mod drains;
pub(crate) mod keys;
pub(crate) mod ownership;
pub(crate) mod packed_streams;
pub(crate) mod project;
pub(crate) mod retry;
pub(crate) mod submit_table;
