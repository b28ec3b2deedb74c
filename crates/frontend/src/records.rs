//! State that this computer keeps between commands, in the directories that `dirs` defines.
//!
//! Commands write one kind of file, below `records/`, in the format of `lines`. `run_record` is the
//! record of a run, and `stream_store` has its streams. `submitted_tasks` is the index that leads
//! from a master's task numbers to those records, and `run_index` leads there from a directory.
//! `snapshots` has the files of the directory of an in-place run.
//!
//! The other modules query the records. `earlier_runs` determines whether a task is done, and
//! `deliveries` finds the task that produced a file. `recorded_tasks` looks up a master's task, and
//! `last_submit` resolves the selectors `last` and `here`. `legacy` reads the formats of earlier
//! releases.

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
pub mod result_sources;
pub mod run_index;
pub mod run_record;
pub mod running_runs;
pub mod signer;
pub mod site_keys;
pub mod snapshots;
pub mod stream_store;
pub mod submitted_tasks;
pub mod superseded;
