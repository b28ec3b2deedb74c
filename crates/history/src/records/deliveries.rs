//! Finds the task that produced a local file, using this computer's records of earlier runs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_proto::TaskId;
use muster_store::FileError;

use super::run_index::RunIndex;
use super::run_record::{RunEntry, RunRecord, RunStart, TaskEntry};

/// The task that a result comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResultSource {
    /// The run number. A retry belongs to the run of the task that it repeats.
    pub run: u64,
    /// The task's number within the run.
    pub number: u64,
    /// The task's id at the master.
    pub task: TaskId,
    pub has_succeeded: bool,
    /// The digest of the run's directory.
    pub directory: u64,
}

impl ResultSource {
    /// Returns whether this result is outdated by that of `next`. Both tasks must have succeeded.
    /// In addition, `next` must belong to a later run or be a retry of this task.
    pub fn is_outdated_by(self, next: ResultSource) -> bool {
        let is_repeated =
            (self.run, self.number) == (next.run, next.number) && self.task < next.task;
        self.has_succeeded && next.has_succeeded && (self.run < next.run || is_repeated)
    }

    /// Returns whether a file from `next` may overwrite a file from this task.
    ///
    /// Overwriting is allowed in two cases:
    ///
    /// - This task failed, and `next` is its retry or belongs to a later run.
    /// - `next` is the same task, which ran again because the master was restored from a backup.
    pub fn may_be_overwritten_by(self, next: ResultSource) -> bool {
        if (self.run, self.number) != (next.run, next.number) {
            return !self.has_succeeded && self.run < next.run;
        }
        self.task == next.task || !self.has_succeeded && self.task < next.task
    }
}

/// A file that was delivered.
#[derive(Clone, Debug)]
pub struct Delivery {
    pub source: ResultSource,
    /// The first 64 bits of the file's digest.
    pub digest: u64,
    /// The delivery time in milliseconds since 1970.
    pub at_ms: u64,
    /// If the task failed, all files that it delivered, with their digests. Otherwise empty.
    pub sibling_files: Arc<[(PathBuf, u64)]>,
}

/// The deliveries of a set of runs.
#[derive(Debug, Default)]
pub struct Deliveries {
    /// The deliveries to each absolute path, oldest run first.
    files: BTreeMap<PathBuf, Vec<Delivery>>,
}

/// Looks up deliveries to any path, reading each record lazily and at most once.
#[derive(Debug)]
pub struct DeliveryFinder {
    index: RunIndex,
    searched_dirs: BTreeSet<String>,
    unread_runs: BTreeSet<u64>,
    /// The runs that are already loaded into `deliveries`.
    loaded_runs: BTreeSet<u64>,
    deliveries: Deliveries,
}

impl DeliveryFinder {
    pub fn new(state_dir: &Path) -> DeliveryFinder {
        DeliveryFinder {
            index: RunIndex::open(state_dir),
            searched_dirs: BTreeSet::new(),
            unread_runs: BTreeSet::new(),
            loaded_runs: BTreeSet::new(),
            deliveries: Deliveries::default(),
        }
    }

    /// Loads the runs from `first_run` on that may have written to `directory`, and returns all
    /// deliveries loaded so far.
    pub fn read(&mut self, directory: &Path, first_run: u64) -> Result<&Deliveries, FileError> {
        self.unread_runs.extend(self.index.runs_writing_to(directory, &mut self.searched_dirs));
        for run in self.unread_runs.split_off(&first_run) {
            if self.loaded_runs.insert(run)
                && let Some(record) = self.index.record(run)?
            {
                self.deliveries.add_record(record)?;
            }
        }
        Ok(&self.deliveries)
    }
}

impl Deliveries {
    /// Reads the deliveries of the runs that were started in `directory`.
    pub fn of_directory(state_dir: &Path, directory: &Path) -> Result<Deliveries, FileError> {
        let mut deliveries = Deliveries::default();
        for record in RunIndex::open(state_dir).records_in(&crate::paths::text_of(directory)) {
            deliveries.add_record(record?)?;
        }
        Ok(deliveries)
    }

    fn add_record(&mut self, mut record: RunRecord) -> Result<(), FileError> {
        let run = record.number;
        let start = record.start.clone();
        record.read_entries(&mut |_, entry| {
            if let RunEntry::Task(task) = entry {
                self.add(run, &start, &task);
            }
        })
    }

    fn add(&mut self, run: u64, start: &RunStart, task: &TaskEntry) {
        let source = ResultSource {
            run,
            number: task.number,
            task: task.task,
            has_succeeded: task.failure.is_none(),
            directory: start.directory_digest(),
        };
        let files = task.delivered.iter().map(|(path, digest)| (start.locate(path), *digest));
        let files = Vec::from_iter(files);
        let sibling_files: Arc<[_]> =
            if source.has_succeeded { Arc::default() } else { files.as_slice().into() };
        for (path, digest) in files {
            let sibling_files = Arc::clone(&sibling_files);
            let path_deliveries = self.files.entry(path).or_default();
            let position = path_deliveries.partition_point(|earlier| earlier.source.run <= run);
            path_deliveries.insert(
                position,
                Delivery { source, digest, sibling_files, at_ms: task.delivered_ms },
            );
        }
    }

    /// Returns the deliveries to an absolute path, oldest run first.
    pub fn to(&self, path: &Path) -> &[Delivery] {
        self.files.get(path).map_or(&[], Vec::as_slice)
    }
}
