//! State that this computer keeps between commands, in the directories that `dirs` defines.
//!
//! Each `muster run` or `muster submit` writes a *record* of its tasks and their results below
//! `records/`. The main modules for storing records are:
//!
//! - `run_record`: the contents of a record.
//! - `lines` and `legacy`: the current file format, and the formats of earlier releases.
//! - `stream_store`: the tasks' stdout and stderr.
//! - `snapshots`: listings of the working directory of an `--in-place` run.
//! - `submitted_tasks` and `run_index`: indexes by a master's task id, and by directory.
//!
//! The main modules for querying records are:
//!
//! - `recorded_run`: the replay of one record, on which the others build.
//! - `study`: the state of the work in a directory.
//! - `earlier_runs`: the files of earlier tasks, which a resume compares.
//! - `deliveries`: which task produced a file.
//! - `recorded_tasks`: what is recorded about a master's task.
//! - `last_submit`: which tasks `last` and `here` mean on a command line.

pub mod deliveries;
pub mod dirs;
pub mod earlier_runs;
pub mod failed_outputs;
pub mod fingerprint;
pub(crate) mod killed_submits;
pub mod last_submit;
pub mod last_wait;
pub mod left_results;
pub mod legacy;
mod lines;
pub mod recorded_run;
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
pub mod study;
pub mod submitted_tasks;
pub mod updates;
