//! The master's durable state, and the journal records from which it is rebuilt.
//!
//! This module owns all state that survives a restart. It reads neither the in-memory state nor a
//! clock, and emits no effects, so replaying the journal always gives the same state. Other modules
//! change it only through `MasterJournal::record`.
//!
//! The `Submitted` event (see `event`) adds a task to `state`. `progress` adds the task's
//! checkpoints and the inputs that other tasks produced. `Accounted` moves the task to the
//! `undelivered` outcomes, and `Delivered` removes it. Afterwards, `failed_tasks`, `key_table` and
//! `lineage` keep the data that a retry, a key or a recomputation needs. `snapshot` writes the
//! whole state during compaction.

pub(crate) mod event;
pub(crate) mod failed_tasks;
mod failure_counts;
pub(crate) mod fan_in;
pub(crate) mod identity;
pub(crate) mod key_table;
pub(crate) mod legacy;
pub(crate) mod lineage;
pub(crate) mod open_destinations;
pub(crate) mod predecessor_runs;
pub(crate) mod progress;
pub(crate) mod recomputed;
pub(crate) mod reserves;
pub(crate) mod snapshot;
pub(crate) mod state;
pub(crate) mod undelivered;
pub(crate) mod unsuccessful_tasks;
pub(crate) mod updates;
