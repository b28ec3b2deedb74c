//! Finds the tasks of a master in the records of this computer.

use muster_proto::task_set::tasks_of;
use std::collections::btree_map::Entry as MapEntry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use muster_proto::diagnostic::CommandError;
use muster_proto::task_set::TaskSet;
use muster_proto::{MasterId, TaskId};

use super::dirs;
use super::run_record::{PlannedTask, RunEntry, RunRecord, RunStart, TaskEntry};
use super::submitted_tasks::{RunPart, SubmittedTasks};
use crate::receive::result_places::{FileTime, is_after};
use crate::{Client, FileError};

/// The records of the runs at one master. Each is read when a task of it is first wanted.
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
    /// Its number.
    pub number: u64,
    /// What the run is.
    pub start: RunStart,
    /// Whether a command holds the record.
    pub is_running: bool,
    /// The exit code of its command.
    pub exit: Option<i32>,
    /// Its tasks, by their numbers in the run, if it is at a running master.
    pub planned: HashMap<u64, PlannedTask>,
    /// Their ends, by the same number and that at the master.
    pub ended: BTreeMap<(u64, TaskId), TaskEntry>,
}

/// A task of a recorded run.
#[derive(Clone, Copy, Debug)]
pub struct TaskInRun<'a> {
    /// The run.
    pub run: &'a RecordedRun,
    /// Its number there.
    pub number: u64,
    /// The time at which its inputs were read.
    pub read_at: FileTime,
    /// What it is, unless the run has too many tasks.
    pub planned: Option<&'a PlannedTask>,
    /// Its end, if that was delivered here.
    pub end: Option<&'a TaskEntry>,
}

impl RecordedTasks {
    /// Opens those of a master.
    ///
    /// # Errors
    /// The list of its tasks exists and cannot be read.
    pub fn open(master: MasterId) -> Result<RecordedTasks, CommandError> {
        Ok(RecordedTasks {
            submitted: SubmittedTasks::read(master)?,
            state: dirs::state()?,
            runs: BTreeMap::new(),
        })
    }

    /// Returns the directory below which the records are.
    pub fn state(&self) -> &Path {
        &self.state
    }

    /// Returns the directory in which a task was submitted here.
    ///
    /// # Errors
    /// Its record cannot be read.
    pub fn origin_of(
        &mut self,
        client: &Client,
        task: TaskId,
    ) -> Result<Option<String>, FileError> {
        Ok(self
            .find(client, task)?
            .map(|it| it.run.start.directory.clone()))
    }

    /// Returns the directories in which `tasks` were submitted here.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn origins(
        &mut self,
        client: &Client,
        tasks: &TaskSet,
    ) -> Result<BTreeSet<String>, FileError> {
        let mut origins = BTreeSet::new();
        for task in self.submitted.samples_of_runs(tasks) {
            origins.extend(self.origin_of(client, task)?);
        }
        Ok(origins)
    }

    /// Returns recorded `tasks` and the last repeats of all that their runs wait for, directly or not.
    /// The earliest run comes first.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn with_ancestors(
        &mut self,
        client: &Client,
        tasks: &TaskSet,
    ) -> Result<Vec<TaskId>, FileError> {
        let (mut open, mut found) = (Vec::from_iter(tasks.ranges()), BTreeMap::new());
        let (mut runs, mut seen) = (BTreeSet::new(), TaskSet::default());
        while let Some(range) = open.pop() {
            for task in seen.absent_in(range).into_iter().flat_map(tasks_of) {
                let Some(it) = self.find(client, task)? else {
                    continue;
                };
                found.insert((it.run.number, it.number), task);
                if runs.insert(it.run.number) {
                    open.extend(&it.run.start.predecessors);
                }
            }
            seen.insert_range(range);
        }
        for run in runs {
            for rows in self.submitted.tasks_of_run(client, run) {
                for (repeat, number) in tasks_of(rows.range()).zip(rows.row + 1..) {
                    if let Some(task) = found
                        .get_mut(&(run, number))
                        .filter(|it| !tasks.contains(**it))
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
    /// Its record cannot be read.
    pub fn find(
        &mut self,
        client: &Client,
        task: TaskId,
    ) -> Result<Option<TaskInRun<'_>>, FileError> {
        let Some((RunPart { run, read_at }, number)) = self.submitted.place_in_run(client, task)
        else {
            return Ok(None);
        };
        let run = match self.runs.entry(run) {
            MapEntry::Occupied(known) => known.into_mut(),
            MapEntry::Vacant(new) => new.insert(RecordedRun::read(&self.state, run)?),
        };
        Ok(run.as_ref().map(|run| TaskInRun {
            run,
            number,
            read_at: read_at.unwrap_or(run.start.file_time),
            planned: run.planned.get(&number),
            end: run.ended.get(&(number, task)),
        }))
    }
}

impl TaskInRun<'_> {
    /// Returns whether it has succeeded, and one of its files has changed since their delivery.
    pub fn has_edited_output(self) -> bool {
        self.end
            .filter(|end| end.failure.is_none() && !self.run.start.is_in_place)
            .is_some_and(|end| {
                let mut files = end
                    .delivered
                    .iter()
                    .flat_map(|(path, _)| self.run.start.locate(path).metadata());
                files.any(|it| {
                    it.is_file() && is_after((it.ctime(), it.ctime_nsec()), end.delivered_ms)
                })
            })
    }
}

impl RecordedRun {
    /// Reads the record of a run, if there is one below `state`.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn read(state: &Path, number: u64) -> Result<Option<RecordedRun>, FileError> {
        let Some(mut record) = RunRecord::open(state, number)? else {
            return Ok(None);
        };
        let (mut planned, mut ended, mut exit) = (HashMap::new(), BTreeMap::new(), None);
        while let Some(entry) = record.next_entry()? {
            match entry {
                RunEntry::Planned(task) => drop(planned.insert(task.number, task)),
                RunEntry::Task(task) => drop(ended.insert((task.number, task.task), task)),
                RunEntry::Exit(code) => exit = Some(code),
                RunEntry::Open(_) => {}
            }
        }
        Ok(Some(RecordedRun {
            number,
            is_running: record.is_running,
            exit,
            start: record.start,
            planned,
            ended,
        }))
    }

    /// Returns the end of the last repeat of the task with this number.
    pub fn last_end(&self, number: u64) -> Option<&TaskEntry> {
        let ends = self
            .ended
            .range((number, TaskId(0))..=(number, TaskId(u64::MAX)));
        ends.map(|(_, end)| end).next_back()
    }
}
