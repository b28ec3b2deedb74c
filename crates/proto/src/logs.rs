//! The line formats of the JSON logs that masters and foremen write. Writers and readers share
//! these types.
//!
//! When a task ends, its master logs an [`event`] that contains a [`task_record`], and its foreman
//! logs a [`site_task`]. Logs drop old lines, so task outcomes must never depend on them.

pub mod core_times;
pub mod event;
pub mod failure_groups;
pub mod load_history;
pub mod site_task;
pub mod task_record;
pub mod task_work;
