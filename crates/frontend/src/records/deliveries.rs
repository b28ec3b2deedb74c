//! The files that recorded runs have delivered: which task each came from, and whether that
//! succeeded.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_proto::TaskId;

use super::run_record::{RunEntry, RunRecord, RunStart, TaskEntry, run_numbers};
use crate::FileError;

/// The task that a result comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResultSource {
    /// The number of its run. A retry belongs to the run of the task that it repeats.
    pub run: u64,
    /// Its number in that run.
    pub number: u64,
    /// Its number at the master.
    pub task: TaskId,
    /// Whether it has succeeded.
    pub has_succeeded: bool,
    /// The digest of the directory of its run.
    pub directory: u64,
}

impl ResultSource {
    /// Whether both have succeeded, and `next` is of a later run or repeats this task.
    pub fn is_outdated_by(self, next: ResultSource) -> bool {
        let is_repeated =
            (self.run, self.number) == (next.run, next.number) && self.task < next.task;
        self.has_succeeded && next.has_succeeded && (self.run < next.run || is_repeated)
    }

    /// Returns whether a file from `next` may overwrite a file from this task.
    ///
    /// It may if this task was unsuccessful and `next` is its retry or belongs to a later run, or
    /// if `next` is the same task after a restore.
    pub fn gives_way_to(self, next: ResultSource) -> bool {
        if (self.run, self.number) != (next.run, next.number) {
            return !self.has_succeeded && self.run < next.run;
        }
        self.task == next.task || !self.has_succeeded && self.task < next.task
    }
}

/// A file that was delivered.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// Its task.
    pub source: ResultSource,
    /// The first 64 bits of the digest of its contents.
    pub digest: u64,
    /// The time of its delivery, in milliseconds since 1970.
    pub at_ms: u64,
    /// All files of an unsuccessful task, each with its digest.
    pub together: Arc<[(PathBuf, u64)]>,
}

/// The deliveries of some runs.
#[derive(Debug, Default)]
pub struct Deliveries {
    /// By absolute path, the oldest run first.
    files: BTreeMap<PathBuf, Vec<Delivery>>,
    /// The last run in which a task has succeeded, by the run's directory and the task's identity.
    successes: HashMap<String, HashMap<u64, u64>>,
}

impl Deliveries {
    /// Reads the selected records from the directory `state`.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn read(
        state: &Path,
        is_wanted: impl Fn(&RunRecord) -> bool,
    ) -> Result<Deliveries, FileError> {
        let mut found = Deliveries::default();
        for number in run_numbers(state) {
            let Some(mut record) = RunRecord::open(state, number)?.filter(&is_wanted) else {
                continue;
            };
            let start = record.start.clone();
            record.read_entries(&mut |entry| {
                if let RunEntry::Task(task) = entry {
                    found.add(number, &start, &task);
                }
            })?;
        }
        Ok(found)
    }

    fn add(&mut self, run: u64, start: &RunStart, task: &TaskEntry) {
        let source = ResultSource {
            run,
            number: task.number,
            task: task.task,
            has_succeeded: task.failure.is_none(),
            directory: start.directory_digest(),
        };
        let files = task
            .delivered
            .iter()
            .map(|(path, digest)| (start.locate(path), *digest));
        let files = Vec::from_iter(files);
        let together: Arc<[_]> = if source.has_succeeded {
            let successes = self.successes.entry(start.directory.clone());
            successes.or_default().insert(task.identity, run);
            Arc::default()
        } else {
            files.as_slice().into()
        };
        for (path, digest) in files {
            let together = Arc::clone(&together);
            self.files.entry(path).or_default().push(Delivery {
                source,
                digest,
                together,
                at_ms: task.delivered_ms,
            });
        }
    }

    /// Returns what was delivered to an absolute path, the oldest run first.
    pub fn to(&self, path: &Path) -> &[Delivery] {
        self.files.get(path).map_or(&[], Vec::as_slice)
    }

    /// Returns the last run in which a task of this identity has succeeded in `directory`.
    pub fn last_success_of(&self, directory: &str, identity: u64) -> Option<u64> {
        self.successes.get(directory)?.get(&identity).copied()
    }

    /// Returns the last run in which a successful task has delivered the file at an absolute path.
    pub fn last_success_at(&self, path: &Path) -> Option<u64> {
        // Tasks share the directories that they write into.
        let last = self
            .to(path)
            .iter()
            .rfind(|it| it.source.has_succeeded && it.digest != 0)?;
        Some(last.source.run)
    }
}
