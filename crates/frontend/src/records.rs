//! What this computer keeps between commands, below the directories of `dirs`.
//!
//! `run_record` writes and reads the record of a run, and `stream_store` has its streams. Three
//! views answer from the records: `earlier_runs` whether a task is done, `deliveries` where a file
//! has come from, and `recorded_tasks` what a master's task is. `submitted_tasks` leads from a
//! master's numbers to the runs, and `last_submit` says what `last` selects.
//!
//! `resume_file` and the file of `remembered_submits` serve masters of wire version 8.

pub mod deliveries;
pub mod dirs;
pub mod earlier_runs;
pub mod failed_outputs;
pub mod last_submit;
pub mod left_results;
pub mod recorded_tasks;
pub mod remembered_submits;
pub mod resume_file;
pub mod run_record;
pub mod running_runs;
pub mod signer;
pub mod stream_store;
pub mod submitted_tasks;
