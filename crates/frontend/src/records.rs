//! State that this computer keeps between commands, in the directories that `dirs` defines.
//!
//! Each `muster run` or `muster submit` writes a *record* of its tasks and their results below
//! `records/`, in the file format of `lines`. `run_record` defines the record, and `stream_store`
//! holds the tasks' stdout and stderr. `submitted_tasks` indexes the records by a master's task
//! ids, and `run_index` by directory. `snapshots` lists the working directory of an `--in-place`
//! run.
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
