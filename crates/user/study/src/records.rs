//! The records of runs, and their indexes, below `records/` in the state directory.
//!
//! The main modules for storing records are:
//!
//! - `run_record`: the contents of a record.
//! - `snapshots`: listings of the working directory of an `--in-place` run.
//! - `submitted_tasks`, `run_index` and `output_claims`: indexes by a master's task id, by directory,
//!   and by declared file.
//!
//! The main modules for querying records are:
//!
//! - `recorded_run`: the replay of one record, on which the others build.
//! - `deliveries`: which task produced a file.
//! - `recorded_tasks`: what is recorded about a master's task.
//! - `last_submit`: which tasks `last` and `here` mean on a command line.

pub mod deliveries;
pub mod last_submit;
pub mod last_wait;
pub mod output_claims;
pub mod planned_outputs;
pub mod recorded_run;
pub mod recorded_tasks;
pub mod run_index;
pub mod run_record;
pub mod snapshots;
pub mod submitted_tasks;
pub mod updates;
