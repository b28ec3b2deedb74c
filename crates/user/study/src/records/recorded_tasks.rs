//! Looks up a master's tasks in this computer's run records.

use std::collections::btree_map::Entry as MapEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::Numbering;
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::{MasterId, TaskId};
use muster_store::FileError;

use super::recorded_run::{EntryReader, RecordedRun};
use super::run_record::{PlannedTask, RunRecord, RunStart, TaskEntry};
use super::submitted_tasks::{RunPart, RunPlace, SubmitDescription, SubmittedTasks};
use crate::dirs;
use crate::file_time::FileTime;

/// The records of the runs at one master. Each record is read when one of its tasks is first looked
/// up.
#[derive(Debug)]
pub struct RecordedTasks {
    /// The index of the tasks that this computer has submitted to the master.
    pub submitted: SubmittedTasks,
    state: PathBuf,
    /// The loaded runs by run number. `None` means that the run has no record.
    runs: BTreeMap<u64, Option<RecordedRun>>,
    /// The first lines of records, for callers that need nothing else.
    starts: BTreeMap<u64, Option<RunStart>>,
    reader: EntryReader,
    /// The entries of the task that was found last.
    found: FoundEntries,
}

#[derive(Debug, Default)]
struct FoundEntries {
    planned: Option<PlannedTask>,
    end: Option<TaskEntry>,
    /// Set only if it differs from `end`.
    last_end: Option<TaskEntry>,
}

/// A task of a recorded run.
#[derive(Clone, Copy, Debug)]
pub struct TaskInRun<'a> {
    pub run: &'a RecordedRun,
    /// The task's number within the run.
    pub number: u64,
    /// When a retry reread the task's inputs, if it did.
    pub read_at: Option<FileTime>,
    /// The task as it was submitted. `None` if the record does not list it.
    pub planned: Option<&'a PlannedTask>,
    /// The task's outcome, if it was delivered to this computer.
    pub end: Option<&'a TaskEntry>,
    /// The latest delivered outcome of the task or of a retry of it.
    pub last_end: Option<&'a TaskEntry>,
}

impl RecordedTasks {
    /// Opens the records of a master's tasks.
    ///
    /// # Errors
    /// Fails if the index of submitted tasks exists but cannot be read.
    pub fn open(master: MasterId) -> Result<RecordedTasks, CommandError> {
        RecordedTasks::with_index(SubmittedTasks::read(master)?)
    }

    /// Like [`RecordedTasks::open`], with an index that has been read.
    pub fn with_index(submitted: SubmittedTasks) -> Result<RecordedTasks, CommandError> {
        let records = RecordedTasks::without_index(dirs::state()?, submitted.master);
        Ok(RecordedTasks { submitted, ..records })
    }

    /// Opens the records without reading the index, for a caller that knows each task's run.
    pub fn without_index(state: PathBuf, master: MasterId) -> RecordedTasks {
        RecordedTasks {
            submitted: SubmittedTasks::unread(master),
            state,
            runs: BTreeMap::new(),
            starts: BTreeMap::new(),
            reader: EntryReader::default(),
            found: FoundEntries::default(),
        }
    }

    /// Returns the state directory that contains the records.
    pub fn state(&self) -> &Path {
        &self.state
    }

    /// Returns the local directories from which `tasks` were submitted.
    pub fn origins(
        &mut self,
        numbering: &Numbering,
        tasks: &TaskSet,
    ) -> Result<BTreeSet<String>, FileError> {
        let mut origins = BTreeSet::new();
        for run in self.submitted.runs_of(numbering, tasks) {
            origins.extend(self.start_of(run)?.map(|start| start.directory.clone()));
        }
        Ok(origins)
    }

    /// Returns the first line of a run's record, without reading the rest.
    pub fn start_of(&mut self, run: u64) -> Result<Option<&RunStart>, FileError> {
        let start = match self.starts.entry(run) {
            MapEntry::Occupied(entry) => entry.into_mut(),
            MapEntry::Vacant(new) => {
                new.insert(RunRecord::open(&self.state, run)?.map(|record| record.start))
            }
        };
        Ok(start.as_ref())
    }

    /// Returns `tasks` and their ancestors, earliest run first. Tasks without a record are omitted.
    ///
    /// The ancestors are all tasks on which the runs of `tasks` depend, directly or indirectly. If
    /// an ancestor was retried, its latest retry is returned instead.
    pub fn with_ancestors(
        &mut self,
        numbering: &Numbering,
        tasks: &TaskSet,
    ) -> Result<Vec<TaskId>, FileError> {
        let mut to_visit = Vec::from_iter(tasks.ranges());
        let mut ancestors = BTreeMap::new();
        let mut runs = BTreeSet::new();
        let mut seen = TaskSet::default();
        while let Some(range) = to_visit.pop() {
            for task in seen.absent_in(range).into_iter().flat_map(tasks_of) {
                let Some(recorded) = self.find(numbering, task)? else {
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
        for (part, rows) in self.submitted.tasks_of_runs(numbering, &runs) {
            for (retry, number) in tasks_of(rows.range()).zip(rows.row + 1..) {
                let ancestor = ancestors.get_mut(&(part.run, number));
                if let Some(task) = ancestor.filter(|task| !tasks.contains(**task)) {
                    *task = retry;
                }
            }
        }
        Ok(ancestors.into_values().collect())
    }

    /// Finds a task, if this computer has submitted it.
    pub fn find(
        &mut self,
        numbering: &Numbering,
        task: TaskId,
    ) -> Result<Option<TaskInRun<'_>>, FileError> {
        let location = self.submitted.place_in_run(numbering, task);
        location.map_or(Ok(None), |location| self.find_at(location, task))
    }

    /// Finds a task by its run and its number in that run.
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
        let is_listed = run.planned_in(number, read_at).is_some();
        let is_omitted = run.start.version == 0
            && run.start.job_log.is_empty()
            && number > muster_migrate::run_record::SUBMIT_TASKS_MAX;
        if !is_listed && !is_omitted {
            // Read the record's new lines, because the run may still have been submitting when the
            // record was loaded.
            run.read_new_entries()?;
        }
        let run = &*run;
        let reader = &mut self.reader;
        let planned = run.planned_in(number, read_at).or_else(|| run.planned_lines(number).next());
        let end = run.end_lines(number).rfind(|line| line.task == task).map(|line| line.offset);
        let last_end = run.last_end(number).map(|line| line.offset).filter(|at| Some(*at) != end);
        self.found = FoundEntries {
            planned: planned.map(|line| reader.planned(run, line.offset)).transpose()?,
            end: end.map(|offset| reader.end(run, offset)).transpose()?,
            last_end: last_end.map(|offset| reader.end(run, offset)).transpose()?,
        };
        let FoundEntries { planned, end, last_end } = &self.found;
        Ok(Some(TaskInRun {
            run,
            number,
            read_at,
            planned: planned.as_ref(),
            end: end.as_ref(),
            last_end: last_end.as_ref().or(end.as_ref()),
        }))
    }

    /// Returns the run number and recorded outcome of one task. Also finds an outcome that another
    /// command has recorded since the run was loaded.
    pub fn find_end(
        &mut self,
        numbering: &Numbering,
        task: TaskId,
    ) -> Result<Option<(u64, TaskEntry)>, FileError> {
        let Some((part, number)) = self.submitted.place_in_run(numbering, task) else {
            return Ok(None);
        };
        if let Some(Some(run)) = self.runs.get_mut(&part.run)
            && run.end_lines(number).all(|line| line.task != task)
        {
            run.read_new_entries()?;
        }
        let found = self.find_at((part, number), task)?;
        Ok(found.and_then(|found| Some((part.run, found.end?.clone()))))
    }

    /// Returns a run if it has already been loaded.
    pub fn loaded_run(&self, run: u64) -> Option<&RecordedRun> {
        self.runs.get(&run)?.as_ref()
    }

    /// Returns the first task and the description of the submit that `task` belongs to.
    pub fn description(
        &self,
        numbering: &Numbering,
        task: TaskId,
    ) -> Option<(TaskId, &SubmitDescription)> {
        let (first, indexed) = self.submitted.description(numbering, task)?;
        let recorded = || {
            self.runs
                .get(&self.submitted.place_in_run(numbering, task)?.0.run)?
                .as_ref()?
                .start
                .description
                .as_ref()
        };
        Some((first, recorded().unwrap_or(indexed)))
    }

    /// Frees the cached data of all runs.
    pub fn forget_runs(&mut self) {
        self.runs.clear();
    }

    /// Frees the cached data of a task whose result will not be delivered again.
    pub fn forget(&mut self, (part, number): RunPlace) {
        if let Some(Some(run)) = self.runs.get_mut(&part.run) {
            run.forget(number);
        }
    }
}
