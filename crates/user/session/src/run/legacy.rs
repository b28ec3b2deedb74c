//! Resumes runs of earlier releases. Those kept the ids of their tasks in `job-logs/` below the
//! state directory, and one digest for all inputs of a task.

mod killed_run;
mod resume_file;
mod versions;

pub(super) use killed_run::{KilledRunTasks, find_open_tasks};
pub(super) use versions::OldVersions;
