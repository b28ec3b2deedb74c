//! Tests of records, resumes, retries and studies.

pub mod later_commands;
pub mod pipelines;
pub mod resumed_runs;
pub mod retries;
pub mod step_model;
pub mod studies;
pub mod study_rows;
pub mod submits;
pub mod task_records;
