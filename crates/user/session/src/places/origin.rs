//! What a delivery knows about the task that has returned a result.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_proto::TaskId;
use muster_study::file_time::{FileTime, change_time};
use muster_study::records::deliveries::ResultSource;
use muster_study::records::recorded_tasks::TaskInRun;
use rustix::fs::Stat;

/// A task, and the state of the user's files when it was submitted.
#[derive(Clone, Debug, Default)]
pub struct TaskOrigin {
    pub source: Arc<ResultSource>,
    /// When the task was submitted, by the file system's clock if possible.
    pub submitted: Option<FileTime>,
    /// The destinations that were examined at the submit. This is exact, whereas `submitted` may
    /// come from another clock than the file's time.
    pub destinations: HashMap<PathBuf, FileAtSubmit>,
    /// Whether the task's inputs came from another directory than the one that gets its results.
    /// An unchanged file there is then not an earlier version of the result.
    pub is_from_elsewhere: bool,
}

/// The state of a destination when its task was submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileAtSubmit {
    Missing,
    Present {
        inode: u64,
        modified: FileTime,
        bytes: i64,
    },
    /// The queue itself writes the file, to show the output of the running task.
    Watched,
}

impl TaskOrigin {
    pub fn new(task: TaskId, has_succeeded: bool, recorded: Option<TaskInRun<'_>>) -> TaskOrigin {
        let source = recorded.map(|TaskInRun { run, number, read_at, planned, .. }| {
            ResultSource::of_row(run.number, &run.start, number, read_at)
                .with_plan(&run.start, planned)
        });
        TaskOrigin {
            source: Arc::new(ResultSource { task, has_succeeded, ..source.unwrap_or_default() }),
            submitted: recorded.map(|task| task.read_at.unwrap_or(task.run.start.file_time)),
            ..TaskOrigin::default()
        }
    }

    /// Returns whether the file at `path` was written after the task was submitted. `unknown_time`
    /// stands in for a missing submit time.
    pub(super) fn has_changed(&self, path: &Path, stat: &Stat, unknown_time: FileTime) -> bool {
        match self.destinations.get(path) {
            Some(earlier) => *earlier != FileAtSubmit::of(stat),
            None => change_time(stat) > self.submitted.unwrap_or(unknown_time),
        }
    }

    pub(super) fn is_watched(&self, path: &Path) -> bool {
        self.destinations.get(path) == Some(&FileAtSubmit::Watched)
    }
}

impl FileAtSubmit {
    pub fn read(path: &Path) -> FileAtSubmit {
        rustix::fs::stat(path).map_or(FileAtSubmit::Missing, |stat| FileAtSubmit::of(&stat))
    }

    pub(super) fn of(stat: &Stat) -> FileAtSubmit {
        let modified = (stat.st_mtime, stat.st_mtime_nsec as i64);
        FileAtSubmit::Present { inode: stat.st_ino, modified, bytes: stat.st_size }
    }
}
