//! Sends tasks and their inputs to a master.
//!
//! Every front end first uploads files with `send_inputs`, and then submits tasks with its
//! [`Client`](crate::Client). `submit_ensemble` does both for a CLI command, and `crate::queue`
//! does both for a library client.

pub(crate) mod input_groups;
pub mod plan_recorder;
mod row_submitter;
pub(crate) mod send_inputs;
mod small_master;
pub mod submit_ensemble;
pub mod task_rows;
