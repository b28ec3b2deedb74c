//! Sends tasks and their inputs to a master.
//!
//! Every front end sends files with `send_inputs`, and then tasks with its
//! [`Client`](crate::Client). `submit_ensemble` does so for the rows of a command, and a queue does
//! so for the tasks of a library client.

pub(crate) mod input_groups;
mod row_submitter;
pub(crate) mod send_inputs;
mod small_master;
pub mod submit_ensemble;
pub mod task_rows;
