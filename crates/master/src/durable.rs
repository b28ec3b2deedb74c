//! The master's durable state, and the journal records from which it is rebuilt.
//!
//! This module owns all state that survives a restart. It reads no other state and no clock, and
//! emits no effects, so replaying the journal always gives the same result. Other modules change
//! the durable state only through `MasterJournal::record`.
//!
//! A task passes through three events, defined in `event`:
//!
//! 1. `Submitted` adds the task to `state`. While it is unfinished, `progress` stores its
//!    checkpoints and the inputs that it receives from other tasks.
//! 2. `Accounted` records its outcome, which waits for the user in `undelivered`.
//! 3. `Delivered` removes the outcome.
//!
//! Some data outlives the task: `failed_tasks` keeps what a retry needs, `key_table` recognizes a
//! repeated submission, and `lineage` knows how to recompute a lost output. `snapshot` writes the
//! whole state when the journal is compacted.

pub(crate) mod event;
pub(crate) mod failed_tasks;
mod failure_counts;
pub(crate) mod fan_in;
pub(crate) mod identity;
pub(crate) mod key_table;
pub(crate) mod lineage;
pub(crate) mod needed_files;
pub(crate) mod open_destinations;
pub(crate) mod predecessor_results;
pub(crate) mod progress;
pub(crate) mod recomputed;
pub(crate) mod reserves;
pub(crate) mod snapshot;
pub(crate) mod state;
pub(crate) mod undelivered;
pub(crate) mod unsuccessful_tasks;
pub(crate) mod updates;
