//! What this computer keeps between commands, below the directories of `dirs`.
//!
//! Commands write one kind of file, below `records/`, in the format of `lines`. `run_record` is the
//! record of a run, and `stream_store` has its streams. `submitted_tasks` is the index that leads
//! from a master's task numbers to those records.
//!
//! The other modules answer questions from them: `earlier_runs` whether a task is done,
//! `deliveries` where a file has come from, `recorded_tasks` what a master's task is, and
//! `last_submit` what `last` and `here` select. `legacy` reads the formats of earlier releases.

pub mod deliveries;
pub mod dirs;
pub mod earlier_runs;
pub mod failed_outputs;
pub mod fingerprint;
pub(crate) mod killed_submits;
pub mod last_submit;
pub mod left_results;
pub mod legacy;
mod lines;
pub mod recorded_tasks;
pub mod remembered_submits;
pub mod run_record;
pub mod running_runs;
pub mod signer;
pub mod stream_store;
pub mod submitted_tasks;
pub mod superseded;
