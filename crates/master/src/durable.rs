//! The durable state, which is rebuilt by replaying the journal, and the formats of the journal's
//! records.
//!
//! It owns all that survives a restart. It reads no live state and no clock, and emits no effect,
//! so a replay gives the same state. Other folders change it only by `MasterJournal::record`.
//!
//! A task enters `state` by the `event` `Submitted`. `progress` adds its checkpoints and the inputs
//! that other tasks have made. `Accounted` moves it to the `undelivered` outcomes, until
//! `Delivered`. Afterwards `failed_tasks`, `key_table` and `lineage` keep what a retry, a key or a
//! recomputation needs. `snapshot` writes the whole state for a compaction.

pub(crate) mod event;
pub(crate) mod failed_tasks;
pub(crate) mod fan_in;
pub(crate) mod identity;
pub(crate) mod key_table;
pub(crate) mod legacy;
pub(crate) mod lineage;
pub(crate) mod open_destinations;
pub(crate) mod predecessor_runs;
pub(crate) mod progress;
pub(crate) mod recomputed;
pub(crate) mod snapshot;
pub(crate) mod state;
pub(crate) mod undelivered;
pub(crate) mod unsuccessful_tasks;
