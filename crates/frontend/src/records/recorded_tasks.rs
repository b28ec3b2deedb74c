//! Finds the tasks of a master in the records of this computer.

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
    /// The tasks that this computer has submitted there.
    pub submitted: SubmittedTasks,
    state: PathBuf,
    runs: BTreeMap<u64, Option<RecordedRun>>,
}

/// The contents of a record.
#[derive(Debug)]
pub struct RecordedRun {
    pub number: u64,
    pub start: RunStart,
    /// Whether a command holds the record.
    pub is_running: bool,
    /// The exit status of the run's command.
    pub exit: Option<i32>,
    /// The arguments of `muster.map`, if the run is one.
    pub map: Option<Arc<MapSpec>>,
    /// The submitted tasks, by their numbers in the run.
    pub planned: HashMap<u64, PlannedTask>,
    /// The ended tasks, by their numbers in the run and their ids at the master.
    pub ended: BTreeMap<(u64, TaskId), TaskEntry>,
    /// The files that all tasks share, keyed by the time at which a retry read them; `None` for the
    /// first submit.
    pub shared: HashMap<Option<FileTime>, (FileSet, InputsByPath)>,
    /// The listings of the input directories.
    pub directories: Directories,
    /// The tasks whose inputs a retry has read again.
    repeats: HashMap<(u64, FileTime), PlannedTask>,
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
    /// The task as it was submitted, unless an earlier release has left it out.
    pub planned: Option<&'a PlannedTask>,
    /// The task's outcome, if it was delivered to this computer.
    pub end: Option<&'a TaskEntry>,
}

impl RecordedTasks {
    /// Opens the records of a master's tasks.
    ///
    /// # Errors
    /// Fails if the task list exists but cannot be read.
    pub fn open(master: MasterId) -> Result<RecordedTasks, CommandError> {
        Ok(RecordedTasks {
            submitted: SubmittedTasks::read(master)?,
            state: dirs::state()?,
            runs: BTreeMap::new(),
        })
    }

    /// Opens the records for a caller that knows the run of each task.
    pub(crate) fn without_index(state: PathBuf) -> RecordedTasks {
        RecordedTasks {
            submitted: SubmittedTasks::default(),
            state,
            runs: BTreeMap::new(),
        }
    }

    /// Returns the directory below which the records are.
    pub fn state(&self) -> &Path {
        &self.state
    }

    /// Returns the directories in which `tasks` were submitted here.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn origins(
        &mut self,
        client: &Client,
        tasks: &TaskSet,
    ) -> Result<BTreeSet<String>, FileError> {
        let mut origins = BTreeSet::new();
        for task in self.submitted.samples_of_runs(tasks) {
            origins.extend(
                self.find(client, task)?
                    .map(|found| found.run.start.directory.clone()),
            );
        }
        Ok(origins)
    }

    /// Returns the recorded `tasks` and the latest retries of all tasks that their runs depend on,
    /// directly or indirectly. The earliest run comes first.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn with_ancestors(
        &mut self,
        client: &Client,
        tasks: &TaskSet,
    ) -> Result<Vec<TaskId>, FileError> {
        let (mut open, mut found) = (Vec::from_iter(tasks.ranges()), BTreeMap::new());
        let (mut runs, mut seen) = (BTreeSet::new(), TaskSet::default());
        while let Some(range) = open.pop() {
            for task in seen.absent_in(range).into_iter().flat_map(tasks_of) {
                let Some(recorded) = self.find(client, task)? else {
                    continue;
                };
                found.insert((recorded.run.number, recorded.number), task);
                if runs.insert(recorded.run.number) {
                    open.extend(&recorded.run.start.predecessors);
                }
            }
            seen.insert_range(range);
        }
        for run in runs {
            for rows in self.submitted.tasks_of_run(client, run) {
                for (repeat, number) in tasks_of(rows.range()).zip(rows.row + 1..) {
                    if let Some(task) = found
                        .get_mut(&(run, number))
                        .filter(|task| !tasks.contains(**task))
                    {
                        *task = repeat;
                    }
                }
            }
        }
        Ok(found.into_values().collect())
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
        let place = self.submitted.place_in_run(client, task);
        place.map_or(Ok(None), |place| self.find_at(place, task))
    }

    /// Finds a task by its run and its number there.
    ///
    /// # Errors
    /// Fails if the record cannot be read.
    pub fn find_at(
        &mut self,
        (RunPart { run, read_at }, number): RunPlace,
        task: TaskId,
    ) -> Result<Option<TaskInRun<'_>>, FileError> {
        let run = match self.runs.entry(run) {
            MapEntry::Occupied(known) => known.into_mut(),
            MapEntry::Vacant(new) => new.insert(RecordedRun::read(&self.state, run)?),
        };
        let Some(run) = run else {
            return Ok(None);
        };
        let is_listed = read_at.map_or(run.planned.contains_key(&number), |at| {
            run.repeats.contains_key(&(number, at))
        });
        let is_left_out =
            run.start.version == 0 && run.start.job_log.is_empty() && number > LEGACY_TASKS_MAX;
        if !is_listed && !is_left_out {
            // The run's command was still submitting when the record was read.
            run.read_new_entries()?;
        }
        let repeat = read_at.and_then(|at| run.repeats.get(&(number, at)));
        Ok(Some(TaskInRun {
            run,
            number,
            read_at,
            planned: repeat.or_else(|| run.planned.get(&number)),
            end: run.ended.get(&(number, task)),
        }))
    }

    /// Returns the run and the recorded end of one task, without keeping the run's other tasks.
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
        let mut ends = record.read_ends(&|end| (end.number, end.task) == (number, task))?;
        Ok(ends.pop().map(|end| (part.run, end)))
    }

    /// Returns a run in which a task has already been looked up.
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

    /// Frees the memory for a task whose result will not come again.
    pub fn forget(&mut self, (part, number): RunPlace) {
        if let Some(Some(run)) = self.runs.get_mut(&part.run) {
            run.planned.remove(&number);
            if let Some(read_at) = part.read_at {
                run.repeats.remove(&(number, read_at));
            }
            run.ended.clear();
        }
    }
}

impl TaskInRun<'_> {
    /// Returns whether the task has succeeded, and one of its files has changed since their
    /// delivery.
    pub fn has_edited_output(self) -> bool {
        self.end
            .filter(|end| end.failure.is_none() && !self.run.start.is_in_place)
            .is_some_and(|end| {
                end.touched.iter().any(|file| {
                    let now = fingerprint::of_path(&self.run.start.locate(&file.path));
                    file.fingerprint != fingerprint::UNCOMPARED
                        && ![file.fingerprint, fingerprint::MISSING].contains(&now)
                })
            })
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
            repeats: HashMap::new(),
            record,
        };
        run.read_new_entries()?;
        Ok(Some(run))
    }

    fn read_new_entries(&mut self) -> Result<(), FileError> {
        self.record.read_entries(&mut |entry| match entry {
            RunEntry::Planned(task) => drop(match task.read_at {
                Some(at) => self.repeats.insert((task.number, at), task),
                None => self.planned.insert(task.number, task),
            }),
            RunEntry::Task(task) => {
                // Each retry of a local run has a new master, whose task numbers begin again.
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

    /// Returns whether the run used an embedded federation.
    pub fn is_embedded(&self) -> bool {
        self.start.master.is_empty() && (self.start.has_fingerprints || self.planned.is_empty())
    }

    /// Returns the outcome of the latest repeat of the task with this number.
    pub fn last_end(&self, number: u64) -> Option<&TaskEntry> {
        let ends = self
            .ended
            .range((number, TaskId(0))..=(number, TaskId(u64::MAX)));
        ends.map(|(_, end)| end).next_back()
    }
}

/// Up to release 0.5, the record of a submit lists only this many tasks.
const LEGACY_TASKS_MAX: u64 = 100_000;
