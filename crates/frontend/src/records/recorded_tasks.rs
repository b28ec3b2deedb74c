//! Looks up a master's tasks in this computer's run records.
//!
//! A *run* is one `muster run` or `muster submit`. A task has an *id* at the master and a *number*
//! within its run. A retry keeps the number but gets a new id.

use muster_proto::task_set::tasks_of;
use std::collections::btree_map::Entry as MapEntry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_proto::diagnostic::CommandError;
use muster_proto::task_set::TaskSet;
use muster_proto::{MasterId, TaskId};

use super::dirs;
use super::fingerprint::{self, Directories, FileSet, InputsByPath};
use super::run_record::{PlannedTask, RunEntry, RunRecord, RunStart, TaskEntry};
use super::submitted_tasks::{RunPart, SubmitDescription, SubmittedTasks};
use crate::describe::ensemble::MapSpec;
use crate::receive::result_places::FileTime;
use crate::records::submitted_tasks::RunPlace;
use crate::{Client, FileError};

/// The records of the runs at one master. Each record is read when one of its tasks is first looked
/// up.
#[derive(Debug)]
pub struct RecordedTasks {
    /// The index of the tasks that this computer has submitted to the master.
    pub submitted: SubmittedTasks,
    state: PathBuf,
    /// The loaded runs by run number. `None` means that the run has no record.
    runs: BTreeMap<u64, Option<RecordedRun>>,
}

/// A run record, loaded into memory.
#[derive(Debug)]
pub struct RecordedRun {
    pub number: u64,
    pub start: RunStart,
    /// Whether a running command has the record locked.
    pub is_running: bool,
    /// The exit status of the run's command.
    pub exit: Option<i32>,
    /// The arguments of `muster.map`, if the run came from that function.
    pub map: Option<Arc<MapSpec>>,
    /// The tasks as they were first planned and submitted, by their numbers in the run.
    pub planned: HashMap<u64, PlannedTask>,
    /// The ended tasks, by their numbers in the run and their ids at the master.
    pub ended: BTreeMap<(u64, TaskId), TaskEntry>,
    /// The files that all tasks share. The key is `None` for the first submit. For a retry, the key
    /// is the time at which the retry read the files again.
    pub shared: HashMap<Option<FileTime>, (FileSet, InputsByPath)>,
    /// The listings of the input directories.
    pub directories: Directories,
    /// The tasks as resubmitted by retries, keyed by number and by the time at which the retry read
    /// the inputs.
    retried: HashMap<(u64, FileTime), PlannedTask>,
    record: RunRecord,
}

/// A task of a recorded run.
#[derive(Clone, Copy, Debug)]
pub struct TaskInRun<'a> {
    pub run: &'a RecordedRun,
    /// The task's number within the run.
    pub number: u64,
    /// When a retry reread the task's inputs, if it did.
    pub read_at: Option<FileTime>,
    /// The task as it was submitted. May be missing in records of earlier releases.
    pub planned: Option<&'a PlannedTask>,
    /// The task's outcome, if it was delivered to this computer.
    pub end: Option<&'a TaskEntry>,
}

impl RecordedTasks {
    /// Opens the records of a master's tasks.
    ///
    /// # Errors
    /// Fails if the index of submitted tasks exists but cannot be read.
    pub fn open(master: MasterId) -> Result<RecordedTasks, CommandError> {
        Ok(RecordedTasks {
            submitted: SubmittedTasks::read(master)?,
            state: dirs::state()?,
            runs: BTreeMap::new(),
        })
    }

    /// Opens the records without the index, for a caller that already knows each task's run.
    pub(crate) fn without_index(state: PathBuf) -> RecordedTasks {
        RecordedTasks { submitted: SubmittedTasks::default(), state, runs: BTreeMap::new() }
    }

    /// Returns the state directory that contains the records.
    pub fn state(&self) -> &Path {
        &self.state
    }

    /// Returns the local directories from which `tasks` were submitted.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn origins(
        &mut self,
        client: &Client,
        tasks: &TaskSet,
    ) -> Result<BTreeSet<String>, FileError> {
        let mut origins = BTreeSet::new();
        for task in self.submitted.sample_task_per_run(tasks) {
            origins.extend(
                self.find(client, task)?.map(|recorded| recorded.run.start.directory.clone()),
            );
        }
        Ok(origins)
    }

    /// Returns `tasks` and their ancestors, earliest run first. Tasks without a record are omitted.
    ///
    /// The ancestors are all tasks on which the runs of `tasks` depend, directly or indirectly. If
    /// an ancestor was retried, its latest retry is returned instead.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn with_ancestors(
        &mut self,
        client: &Client,
        tasks: &TaskSet,
    ) -> Result<Vec<TaskId>, FileError> {
        let (mut to_visit, mut ancestors) = (Vec::from_iter(tasks.ranges()), BTreeMap::new());
        let (mut runs, mut seen) = (BTreeSet::new(), TaskSet::default());
        while let Some(range) = to_visit.pop() {
            for task in seen.absent_in(range).into_iter().flat_map(tasks_of) {
                let Some(recorded) = self.find(client, task)? else {
                    continue;
                };
                ancestors.insert((recorded.run.number, recorded.number), task);
                if runs.insert(recorded.run.number) {
                    to_visit.extend(&recorded.run.start.predecessors);
                }
            }
            seen.insert_range(range);
        }
        // Replace each ancestor with its latest retry. Rows count from 0, and task numbers from 1.
        for run in runs {
            for rows in self.submitted.tasks_of_run(client, run) {
                for (retry, number) in tasks_of(rows.range()).zip(rows.row + 1..) {
                    if let Some(task) =
                        ancestors.get_mut(&(run, number)).filter(|task| !tasks.contains(**task))
                    {
                        *task = retry;
                    }
                }
            }
        }
        Ok(ancestors.into_values().collect())
    }

    /// Finds a task, if this computer has submitted it.
    ///
    /// # Errors
    /// Fails if the record cannot be read.
    pub fn find(
        &mut self,
        client: &Client,
        task: TaskId,
    ) -> Result<Option<TaskInRun<'_>>, FileError> {
        let location = self.submitted.place_in_run(client, task);
        location.map_or(Ok(None), |location| self.find_at(location, task))
    }

    /// Finds a task by its run and its number in that run.
    ///
    /// # Errors
    /// Fails if the record cannot be read.
    pub fn find_at(
        &mut self,
        (RunPart { run, read_at }, number): RunPlace,
        task: TaskId,
    ) -> Result<Option<TaskInRun<'_>>, FileError> {
        let run = match self.runs.entry(run) {
            MapEntry::Occupied(entry) => entry.into_mut(),
            MapEntry::Vacant(new) => new.insert(RecordedRun::read(&self.state, run)?),
        };
        let Some(run) = run else {
            return Ok(None);
        };
        let is_listed = read_at.map_or(run.planned.contains_key(&number), |time| {
            run.retried.contains_key(&(number, time))
        });
        // An old record of `muster submit` (which has no job log) lists only its first tasks, so
        // reading on would not find a later task.
        let exceeds_legacy_limit =
            run.start.version == 0 && run.start.job_log.is_empty() && number > LEGACY_TASKS_MAX;
        if !is_listed && !exceeds_legacy_limit {
            // Read the record's new lines, because the run may still have been submitting when the
            // record was loaded.
            run.read_new_entries()?;
        }
        let retry = read_at.and_then(|time| run.retried.get(&(number, time)));
        Ok(Some(TaskInRun {
            run,
            number,
            read_at,
            planned: retry.or_else(|| run.planned.get(&number)),
            end: run.ended.get(&(number, task)),
        }))
    }

    /// Returns the run number and recorded outcome of one task, without caching the run.
    ///
    /// # Errors
    /// Fails if the record cannot be read.
    pub fn find_end(
        &self,
        client: &Client,
        task: TaskId,
    ) -> Result<Option<(u64, TaskEntry)>, FileError> {
        let Some((part, number)) = self.submitted.place_in_run(client, task) else {
            return Ok(None);
        };
        let Some(mut record) = RunRecord::open(&self.state, part.run)? else {
            return Ok(None);
        };
        let mut outcomes =
            record.read_ended_tasks(&|end| (end.number, end.task) == (number, task))?;
        Ok(outcomes.pop().map(|end| (part.run, end)))
    }

    /// Returns a run if it has already been loaded.
    pub fn loaded_run(&self, run: u64) -> Option<&RecordedRun> {
        self.runs.get(&run)?.as_ref()
    }

    /// Returns the first task and the description of the submit that `task` belongs to.
    pub fn description(
        &self,
        client: &Client,
        task: TaskId,
    ) -> Option<(TaskId, &SubmitDescription)> {
        let (first, indexed) = self.submitted.description(client, task)?;
        let recorded = || {
            self.runs
                .get(&self.submitted.place_in_run(client, task)?.0.run)?
                .as_ref()?
                .start
                .description
                .as_ref()
        };
        Some((first, recorded().unwrap_or(indexed)))
    }

    /// Frees the cached data of a task whose result will not be delivered again.
    pub fn forget(&mut self, (part, number): RunPlace) {
        if let Some(Some(run)) = self.runs.get_mut(&part.run) {
            run.planned.remove(&number);
            if let Some(read_at) = part.read_at {
                run.retried.remove(&(number, read_at));
            }
            run.ended.clear();
        }
    }
}

impl TaskInRun<'_> {
    /// Returns whether the task succeeded and one of its output files has changed since it was
    /// downloaded.
    pub fn has_edited_output(self) -> bool {
        self.end.filter(|end| end.failure.is_none() && !self.run.start.is_in_place).is_some_and(
            |end| {
                end.touched.iter().any(|file| {
                    let current = fingerprint::of_path(&self.run.start.locate(&file.path));
                    file.fingerprint != fingerprint::UNCOMPARED
                        && ![file.fingerprint, fingerprint::MISSING].contains(&current)
                })
            },
        )
    }
}

impl RecordedRun {
    /// Reads the record of a run, if there is one below `state`.
    ///
    /// # Errors
    /// Fails if the stored data cannot be read.
    pub fn read(state: &Path, number: u64) -> Result<Option<RecordedRun>, FileError> {
        let Some(record) = RunRecord::open(state, number)? else {
            return Ok(None);
        };
        let mut run = RecordedRun {
            number,
            start: record.start.clone(),
            is_running: record.is_running,
            exit: None,
            map: None,
            planned: HashMap::new(),
            ended: BTreeMap::new(),
            shared: HashMap::new(),
            directories: Directories::new(),
            retried: HashMap::new(),
            record,
        };
        run.read_new_entries()?;
        Ok(Some(run))
    }

    fn read_new_entries(&mut self) -> Result<(), FileError> {
        self.record.read_entries(&mut |entry| match entry {
            RunEntry::Planned(task) => drop(match task.read_at {
                Some(time) => self.retried.insert((task.number, time), task),
                None => self.planned.insert(task.number, task),
            }),
            RunEntry::Task(task) => {
                // If the run started its own master, drop the task's earlier outcomes. Each retry
                // of that run starts a new master, whose ids start over. `last_end`, which picks
                // the highest id, could otherwise return an old outcome.
                if self.start.master.is_empty() && self.start.has_fingerprints {
                    let earlier = (task.number, TaskId(0))..=(task.number, TaskId(u64::MAX));
                    self.ended.extract_if(earlier, |_, _| true).for_each(drop);
                }
                self.ended.insert((task.number, task.task), task);
            }
            RunEntry::Shared(read_at, files) => {
                let by_path = InputsByPath::of(&files);
                self.shared.insert(read_at, (files, by_path));
            }
            RunEntry::Directory(fingerprint, listing) => {
                drop(self.directories.insert(fingerprint, listing))
            }
            RunEntry::Map(map) => self.map = Some(map.into()),
            RunEntry::Exit(code) => self.exit = Some(code),
            RunEntry::Open(_)
            | RunEntry::Touched(_)
            | RunEntry::Undeclared(_)
            | RunEntry::Examined(_)
            | RunEntry::Withdrawn(_) => {}
        })
    }

    /// Returns whether the run started its own local master.
    pub fn is_embedded(&self) -> bool {
        // An empty master name proves this only in the current format, which has fingerprints.
        self.start.master.is_empty() && (self.start.has_fingerprints || self.planned.is_empty())
    }

    /// Returns the latest outcome of the task with this number, including retries.
    pub fn last_end(&self, number: u64) -> Option<&TaskEntry> {
        let outcomes = self.ended.range((number, TaskId(0))..=(number, TaskId(u64::MAX)));
        outcomes.map(|(_, end)| end).next_back()
    }
}

/// Maximum number of tasks listed in a submit's record, up to release 0.5.
const LEGACY_TASKS_MAX: u64 = 100_000;
