//! Finds the task that produced a local file, using this computer's records of earlier runs.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_proto::TaskId;
use muster_proto::task_set::TaskRange;
use muster_store::FileError;

use super::planned_outputs::{appended_files, declared_files};
use super::run_index::RunIndex;
use super::run_record::{PlannedTask, RunEntry, RunRecord, RunStart, TaskEntry};
use crate::dependency::TaskDependency;
use crate::file_time::FileTime;

/// The task that a result comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResultSource {
    /// The task's id at the master.
    pub task: TaskId,
    pub has_succeeded: bool,
    /// When the task was submitted, in milliseconds since 1970.
    pub submitted_ms: u64,
    /// Tasks that the task waits for.
    pub predecessors: Vec<TaskRange>,
    /// `None` if this computer has no record of the task.
    pub row: Option<SourceRow>,
}

/// What the record of a run says about one of its tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceRow {
    /// The run number. A retry belongs to the run of the task that it repeats.
    run: u64,
    /// The digest of the run's directory.
    pub directory: u64,
    number: u64,
    read_at: Option<FileTime>,
    identity: Option<u64>,
    command: u64,
    /// The commands of the runs that this run waits for.
    earlier_commands: BTreeSet<u64>,
    /// The outputs that the task declares by name.
    declared: Vec<PathBuf>,
    /// The files to which the task's command appends.
    appended: Vec<PathBuf>,
}

impl ResultSource {
    /// Describes the task `number` of a run. The caller adds the task's id and outcome.
    pub fn of_row(
        run: u64,
        start: &RunStart,
        number: u64,
        read_at: Option<FileTime>,
    ) -> ResultSource {
        let predecessors = start.dependencies.iter().filter_map(|dependency| match dependency {
            TaskDependency::Common(common) => Some((common.first, common.last)),
            TaskDependency::Each(_) => None,
        });
        ResultSource {
            submitted_ms: read_at.map_or(start.started_ms, |time| start.to_wall_clock(time)),
            predecessors: predecessors.collect(),
            row: Some(SourceRow {
                run,
                directory: start.directory_digest(),
                number,
                read_at,
                command: start.command,
                earlier_commands: start.earlier_steps.commands.clone(),
                ..SourceRow::default()
            }),
            ..ResultSource::default()
        }
    }

    /// Adds the task's identity and outputs. A record may have no plan.
    #[must_use]
    pub fn with_plan(mut self, start: &RunStart, planned: Option<&PlannedTask>) -> ResultSource {
        if let Some((row, planned)) = self.row.as_mut().zip(planned) {
            row.identity = Some(planned.identity);
            row.declared = declared_files(planned).map(|path| start.locate(&path)).collect();
            row.appended = appended_files(planned).map(|path| start.locate(&path)).collect();
        }
        self
    }

    /// Returns whether this task was submitted before `other`. A retry keeps the turn of its run.
    pub fn is_earlier_than(&self, other: &ResultSource) -> bool {
        match self.rows(other) {
            Some((own, its)) => {
                (own.run, own.read_at, self.task) < (its.run, its.read_at, other.task)
            }
            None => (self.submitted_ms, self.task) < (other.submitted_ms, other.task),
        }
    }

    /// Returns whether one of the two tasks replaces the other as the source of the file `path`.
    /// A retry does, and so does a later command that is equal or declares the same file. Two
    /// commands that append to a file each have something to add.
    pub fn is_repeat_of(&self, other: &ResultSource, path: &Path) -> bool {
        let has_path = |paths: &[PathBuf]| paths.iter().any(|other| other == path);
        self.is_same_row(other)
            || self.rows(other).is_some_and(|(own, its)| {
                let is_equal = own.identity.is_some() && own.identity == its.identity;
                own.run != its.run
                    && (is_equal || has_path(&own.declared) && has_path(&its.declared))
                    && !(has_path(&own.appended) && has_path(&its.appended))
            })
    }

    /// Returns the number of the task's run, or 0 if it has no record.
    pub fn run(&self) -> u64 {
        self.row.as_ref().map_or(0, |row| row.run)
    }

    pub fn is_same_row(&self, other: &ResultSource) -> bool {
        self.rows(other).is_some_and(|(own, its)| (own.run, own.number) == (its.run, its.number))
    }

    pub fn is_same_run(&self, other: &ResultSource) -> bool {
        self.rows(other).is_some_and(|(own, its)| own.run == its.run)
    }

    /// Returns whether this task's run waits for a run of `other`'s command.
    pub fn is_later_step_of(&self, other: &ResultSource) -> bool {
        self.rows(other).is_some_and(|(own, its)| {
            own.run != its.run && own.earlier_commands.contains(&its.command)
        })
    }

    fn rows<'a>(&'a self, other: &'a ResultSource) -> Option<(&'a SourceRow, &'a SourceRow)> {
        self.row.as_ref().zip(other.row.as_ref())
    }
}

/// A file that was delivered.
#[derive(Clone, Debug)]
pub struct Delivery {
    pub source: Arc<ResultSource>,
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
    /// The other results for each path: those that were renamed, and those of tasks with more files
    /// than [`TaskEntry::delivered`] lists.
    other_versions: BTreeMap<PathBuf, Vec<Delivery>>,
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
                // Ignore damage. A file whose delivery is unknown is kept like the user's own.
                self.deliveries.add_record(record).ok();
            }
        }
        Ok(&self.deliveries)
    }
}

impl Deliveries {
    /// Reads the deliveries of the runs that were started in `directory`.
    pub fn of_directory(state_dir: &Path, directory: &Path) -> Result<Deliveries, FileError> {
        let mut deliveries = Deliveries::default();
        for record in
            RunIndex::open(state_dir).records_in(&muster_proto::os_text::text_of(directory))
        {
            deliveries.add_record(record?)?;
        }
        Ok(deliveries)
    }

    fn add_record(&mut self, mut record: RunRecord) -> Result<(), FileError> {
        let run = record.number;
        let start = record.start.clone();
        let mut plans = HashMap::new();
        record.read_entries(&mut |_, entry| {
            if let RunEntry::Planned(planned) = entry {
                plans.insert(planned.number, PlannedTask { files: None, ..planned });
            } else if let RunEntry::Task(task) = entry {
                let source = ResultSource {
                    task: task.task,
                    has_succeeded: task.failure.is_none() || task.has_conflict,
                    ..ResultSource::of_row(run, &start, task.number, task.read_at)
                };
                let source = source.with_plan(&start, plans.get(&task.number));
                self.add(run, &start, &task, &Arc::new(source));
            }
        })
    }

    fn add(&mut self, run: u64, start: &RunStart, task: &TaskEntry, source: &Arc<ResultSource>) {
        let files = task.delivered.iter().map(|(path, digest)| (start.locate(path), *digest));
        let files = Vec::from_iter(files);
        let sibling_files: Arc<[_]> =
            if source.has_succeeded { Arc::default() } else { files.as_slice().into() };
        let delivery = |digest| Delivery {
            source: Arc::clone(source),
            digest,
            at_ms: task.delivered_ms,
            sibling_files: Arc::clone(&sibling_files),
        };
        let suffix = format!(".{}", task.task);
        let renamed = (task.delivered.iter())
            .filter_map(|(path, digest)| Some((path.rsplit_once(&suffix)?.0, *digest)));
        let unlisted = task.touched.iter().skip(files.len()).filter(|_| !start.is_in_place);
        for (path, digest) in renamed.chain(unlisted.map(|file| (&*file.path, file.fingerprint))) {
            self.other_versions.entry(start.locate(path)).or_default().push(delivery(digest));
        }
        for (path, digest) in files {
            let deliveries = self.files.entry(path).or_default();
            let position = deliveries.partition_point(|earlier| earlier.source.run() <= run);
            deliveries.insert(position, delivery(digest));
        }
    }

    /// Returns all results that tasks have returned for an absolute path.
    pub fn versions_of(&self, path: &Path) -> impl Iterator<Item = &Delivery> + use<'_> {
        self.to(path).iter().chain(self.other_versions.get(path).into_iter().flatten())
    }

    /// Returns the deliveries to an absolute path, oldest run first.
    pub fn to(&self, path: &Path) -> &[Delivery] {
        self.files.get(path).map_or(&[], Vec::as_slice)
    }
}
