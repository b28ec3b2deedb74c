//! The state of a study. `wait`, `retry`, `status`, `runs` and the resumes take the state of their
//! tasks from here.
//!
//! 1. A *row* is an identity in a directory. Its *tries* are the tasks that any command submitted
//!    for it.
//! 2. A row's state is that of its last submitted try, whatever the order of downloads. The records
//!    supply the delivered outcomes, and the master supplies the others (see `tries`).
//! 3. A row is *forgotten* once its step no longer has it, or later rows have been submitted for all
//!    the files that it declares (see `steps`).
//! 4. A row is *stale* if a predecessor was submitted again after it (see `predecessors`).
//!
//! `standings` answers the same questions for tasks that are given by their ids.

mod predecessors;
mod standings;
mod steps;
mod tries;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::Numbering;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::KnownState;
use muster_store::FileError;

use crate::dirs;
use crate::fingerprint::{self, MISSING, Touch, UNCOMPARED};
use crate::records::planned_outputs::declared_files;
use crate::records::recorded_run::{Detail, EntryReader, RecordedRun};
use crate::records::run_index::RunIndex;
use crate::records::run_record::{RecordWriter, RunEntry, RunRecord, Settlement};
use crate::records::submitted_tasks::SubmittedTasks;

pub use standings::{Standings, Successor};
pub use steps::Step;
use tries::TryFinder;
pub use tries::{MasterTasks, Order, Try};

/// The rows of one directory.
#[derive(Debug, Default)]
pub struct Study {
    /// The runs, oldest first. A [`Try`] refers to its run by an index into this list.
    pub runs: Vec<RecordedRun>,
    /// The rows, in the order of their first runs and their numbers there.
    pub rows: Vec<Row>,
    /// The steps, in the order of their first runs.
    pub steps: Vec<Step>,
    /// The index of each run's step.
    pub step_by_run: Vec<usize>,
    row_by_identity: HashMap<u64, usize>,
    /// For each run, the number of tasks that its record does not list. A very large run lists a
    /// task only when it submits the task.
    unlisted: Vec<u64>,
    /// For each run, whether it has submitted tasks to the master that the study has joined.
    is_run_in_project: Vec<bool>,
}

/// One piece of work, whichever commands have submitted it.
#[derive(Debug)]
pub struct Row {
    pub identity: u64,
    /// The tries in the order of their submission. Never empty.
    pub tries: Vec<Try>,
    /// The index of the try that gives the row its state; see [`Study::choose_current`].
    current: usize,
    /// The index of the row's step.
    pub step: usize,
    pub standing: Standing,
    /// Whether the current try does not use the present results of the row's predecessors.
    pub is_stale: bool,
    /// Whether the row is named, has a try at the master, or has replaced a row that has. Other rows
    /// belong to unnamed local runs or to other projects.
    pub is_in_project: bool,
}

/// Whether a row still counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    Present,
    /// The row's step no longer has it.
    Gone,
    /// Later rows own all its declared files. The value is the index of one of these rows.
    ReplacedBy(usize),
}

/// How much of a directory's history is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum History {
    Whole,
    /// The given runs, and whatever was submitted after them.
    Recent,
}

/// The states of some rows.
#[derive(Debug, Default)]
pub struct RowStates {
    /// The rows' tasks at the master, by state.
    pub tasks: BTreeMap<KnownState, TaskSet>,
    /// The tasks among them that are unfinished or have not been delivered.
    pub pending: TaskSet,
    /// The number of unfinished or unsuccessful rows without a task at the master, by run number
    /// and state. Such a row was never submitted, was lost, or ran somewhere else.
    pub without_task: BTreeMap<(u64, KnownState), u64>,
}

impl Study {
    /// Returns the rows as far as the records show them.
    pub fn from_records(directory: &str, detail: Detail) -> Result<Study, CommandError> {
        Ok(Study::new(read_runs(directory, 0, detail)?, &MasterTasks::default()))
    }

    /// Reads the runs from `first_run` on. The study has no rows until [`Study::join`].
    pub fn since(directory: &str, first_run: u64) -> Result<Study, CommandError> {
        Ok(Study { runs: read_runs(directory, first_run, Detail::States)?, ..Study::default() })
    }

    /// Returns the directories of `runs`, each with the first run that matters to them.
    pub fn first_runs(
        numbering: &Numbering,
        runs: &BTreeSet<u64>,
        history: History,
    ) -> Result<BTreeMap<String, u64>, CommandError> {
        let state = dirs::state()?;
        let index = SubmittedTasks::read(numbering.master)?;
        // An earlier run matters too if it was retried after the first task of `runs`.
        let first_task = index.tasks_of_runs(numbering, runs).first().map(|(_, rows)| rows.first);
        let later_tasks = TaskSet::from_iter(first_task.map(|first| (first, TaskId(u64::MAX))));
        let first_retried = index.runs_of(numbering, &later_tasks).pop_first();
        let mut first_runs = BTreeMap::new();
        for &run in runs {
            if let Some(record) = RunRecord::open(&state, run)? {
                let needs_all = history == History::Whole || record.start.is_resume;
                let needed = if needs_all { 0 } else { run.min(first_retried.unwrap_or(run)) };
                let first = first_runs.entry(record.start.directory).or_insert(needed);
                *first = needed.min(*first);
            }
        }
        Ok(first_runs)
    }

    /// Adds the tasks and the states that a master knows.
    pub fn join(&mut self, master: &MasterTasks) -> Result<(), CommandError> {
        // Another command may have recorded a result that the master now reports as delivered.
        self.runs.iter_mut().try_for_each(RecordedRun::read_new_entries)?;
        let runs = std::mem::take(self).runs;
        *self = Study::new(runs, master);
        Ok(())
    }

    fn new(runs: Vec<RecordedRun>, master: &MasterTasks) -> Study {
        let mut study = Study::default();
        let finder = TryFinder::new(&runs, master);
        for (index, run) in runs.iter().enumerate() {
            let mut listed = 0;
            let mut has_submitted = false;
            finder.visit_tries(index, &mut |identity, mut new: Try| {
                if new.task.is_some_and(|task| master.overlapped.contains(&task)) {
                    new.state = KnownState::Failed;
                }
                let row = study.add_row(identity);
                let is_listed = row.tries.last().is_some_and(|last| last.run == index);
                // The list at the start of a record repeats the tasks that were planned later.
                if !is_listed || new.number.is_some() {
                    listed += u64::from(!is_listed && !new.is_on_done);
                    has_submitted |= new.task.is_some() || new.is_lost(run, master);
                    row.tries.reserve_exact(1);
                    row.tries.push(new);
                }
            });
            study.unlisted.push(run.start.tasks.saturating_sub(listed));
            study.is_run_in_project.push(has_submitted);
        }
        for row in &mut study.rows {
            row.tries.sort_by_key(|one| one.order);
            row.is_in_project = row.tries.iter().any(|one| study.is_run_in_project[one.run]);
        }
        study.runs = runs;
        for index in 0..study.rows.len() {
            study.rows[index].current = study.choose_current(&study.rows[index]);
        }
        study.find_steps();
        study.find_owners();
        study.find_stale();
        study
    }

    /// Returns the index of the try that gives a row its state. That is the last try, unless it
    /// says nothing about the row.
    fn choose_current(&self, row: &Row) -> usize {
        let last = row.last();
        let is_at_other_master = !self.is_run_in_project[last.run]
            && !self.run_of(last).start.master.is_empty()
            && self.is_run_in_project.contains(&true);
        let earlier = if last.settlement == Some(Settlement::EarlierKept) {
            // The try never started, and a resume has kept an earlier success.
            row.outcome_index()
        } else if last.state == KnownState::Forgotten && is_at_other_master {
            // Only another project knows how the try has ended.
            row.tries.iter().rposition(|one| one.task.is_some())
        } else {
            None
        };
        earlier.unwrap_or(row.tries.len() - 1)
    }

    fn add_row(&mut self, identity: u64) -> &mut Row {
        let index = *self.row_by_identity.entry(identity).or_insert(self.rows.len());
        if index == self.rows.len() {
            self.rows.push(Row {
                identity,
                tries: Vec::new(),
                current: 0,
                step: 0,
                standing: Standing::Present,
                is_stale: false,
                is_in_project: false,
            });
        }
        &mut self.rows[index]
    }

    pub fn row(&self, identity: u64) -> Option<&Row> {
        self.row_by_identity.get(&identity).map(|index| &self.rows[*index])
    }

    pub fn run_of(&self, one: &Try) -> &RecordedRun {
        &self.runs[one.run]
    }

    /// Returns whether the directory has a named step, or work that was submitted to the master.
    pub fn is_in_project(&self) -> bool {
        self.is_run_in_project.contains(&true)
            || self.runs.iter().any(|run| run.start.step.is_some())
    }

    /// Returns the rows that the selector `.` stands for.
    pub fn wanted_rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| row.is_in_project && row.is_wanted())
    }

    /// Returns the rows that `.` stands for, each in the place of the first row that it replaces.
    pub fn wanted_rows_in_order(&self) -> Vec<&Row> {
        let mut places = HashMap::new();
        for (index, row) in self.rows.iter().enumerate() {
            places.entry(self.latest_of(row).identity).or_insert(index);
        }
        let mut rows = Vec::from_iter(self.wanted_rows());
        rows.sort_by_key(|row| places[&row.identity]);
        rows
    }

    /// Returns the rows of the runs with these numbers.
    pub fn rows_of_runs(&self, runs: &BTreeSet<u64>) -> impl Iterator<Item = &Row> + use<'_> {
        let is_selected = Vec::from_iter(self.runs.iter().map(|run| runs.contains(&run.number)));
        let mut is_inherited = vec![false; self.rows.len()];
        for run in self.runs.iter().filter(|run| runs.contains(&run.number)) {
            let rows =
                run.inherited.iter().filter_map(|identity| self.row_by_identity.get(identity));
            rows.for_each(|index| is_inherited[*index] = true);
        }
        self.rows.iter().zip(is_inherited).filter_map(move |(row, is_inherited)| {
            (is_inherited || row.tries.iter().any(|one| is_selected[one.run])).then_some(row)
        })
    }

    /// Returns the row that stands for `row` now: the row itself, or the last one that replaced it.
    pub fn latest_of<'a>(&'a self, mut row: &'a Row) -> &'a Row {
        while let Standing::ReplacedBy(index) = row.standing {
            row = &self.rows[index];
        }
        row
    }

    /// Returns the number of a run's tasks that have no row yet.
    pub fn unlisted_of(&self, run: u64) -> u64 {
        self.runs.iter().position(|found| found.number == run).map_or(0, |at| self.unlisted[at])
    }

    /// Returns the runs whose unlisted tasks are still wanted. A later run of the same command has
    /// taken them over.
    pub fn runs_with_unlisted(&self) -> impl Iterator<Item = (&RecordedRun, u64)> {
        self.runs.iter().enumerate().filter_map(|(index, run)| {
            let is_taken_over = || {
                self.runs[index + 1..].iter().any(|later| {
                    later.start.command == run.start.command
                        && (later.start.is_resume || later.start.tasks >= run.start.tasks)
                })
            };
            let count = self.unlisted[index];
            let is_wanted = self.is_run_in_project[index] && !run.are_unlisted_dismissed;
            (count > 0 && is_wanted && !is_taken_over()).then_some((run, count))
        })
    }

    /// Returns the states of the rows that `.` stands for.
    pub fn states(&self) -> RowStates {
        let mut states = RowStates::default();
        self.wanted_rows().for_each(|row| states.add(self, row));
        self.runs_with_unlisted().for_each(|(run, count)| states.add_unlisted(run, count));
        states
    }

    /// Adds the states of the rows of `runs` to `states`. A replaced row has the state of the row
    /// that replaced it.
    pub fn add_states_of_runs(&self, runs: &BTreeSet<u64>, states: &mut RowStates) {
        let mut counted_replacements = BTreeSet::new();
        for row in self.rows_of_runs(runs) {
            let latest = self.latest_of(row);
            let is_new =
                latest.current().task.is_some() || counted_replacements.insert(latest.identity);
            if is_new && latest.is_wanted() {
                states.add(self, latest);
            }
        }
        for (run, count) in self.runs_with_unlisted().filter(|(run, _)| runs.contains(&run.number))
        {
            states.add_unlisted(run, count);
        }
    }

    /// Returns the tasks of all tries that `is_selected`, including earlier tries and replaced rows.
    pub fn tasks_where(&self, is_selected: impl Fn(&Try) -> bool) -> TaskSet {
        let tries = self.rows.iter().flat_map(|row| &row.tries);
        TaskSet::of(tries.filter(|one| is_selected(one)).filter_map(|one| one.task))
    }

    /// Returns the results of a successful row that no longer exist.
    pub fn deleted_outputs(
        &self,
        row: &Row,
        reader: &mut EntryReader,
    ) -> Result<Vec<String>, FileError> {
        let one = row.current();
        if one.state != KnownState::Done || one.is_pending {
            return Ok(Vec::new());
        }
        let run = self.run_of(one);
        let planned = one.planned.filter(|_| run.start.is_in_place || one.end.is_none());
        let planned = planned.map(|offset| reader.planned(run, offset)).transpose()?;
        let mut paths = Vec::from_iter(planned.iter().flat_map(declared_files));
        if let Some(offset) = one.end.filter(|_| paths.is_empty()) {
            let files = reader.end(run, offset)?.touched.into_iter();
            let written =
                files.filter(|file| file.touch == Touch::Written && file.fingerprint != MISSING);
            paths.extend(written.map(|file| file.path));
        }
        paths.retain(|path| run.start.locate(path).symlink_metadata().is_err());
        Ok(paths)
    }

    /// Returns an input file that has changed since a row was last submitted.
    pub fn find_changed_input(
        &self,
        row: &Row,
        reader: &mut EntryReader,
    ) -> Result<Option<String>, FileError> {
        let Some((one, offset)) = row.last_planned().and_then(|one| Some((one, one.planned?)))
        else {
            return Ok(None);
        };
        let run = self.run_of(one);
        let planned = reader.planned(run, offset)?;
        let sets = planned.files.iter().chain(run.shared_files(planned.read_at));
        let mut copies =
            sets.flat_map(|files| files.inputs.values()).filter(|input| !input.is_in_place);
        let changed = copies.find(|input| {
            let present = fingerprint::of_path(&run.start.locate(&input.path));
            ![input.fingerprint, MISSING, UNCOMPARED].contains(&present)
                && !planned.outputs.contains(&input.path)
        });
        Ok(changed.map(|input| input.path.clone()))
    }

    /// Dismisses the rows whose last try `is_selected`, unless it is unfinished or a delivered
    /// success.
    pub fn dismiss(&self, is_selected: impl Fn(&Row) -> bool) -> Result<(), CommandError> {
        let mut settlements = Settlements::default();
        for row in self.rows.iter().filter(|row| is_selected(row) && !row.is_dismissed()) {
            let last = row.current();
            if last.is_unsuccessful() || last.state == KnownState::Done && last.end.is_none() {
                settlements.add(&self.runs, row, Settlement::Dismissed);
            }
        }
        settlements.write()
    }

    /// Dismisses the tasks that interrupted runs have not listed.
    pub fn dismiss_unlisted(&self) -> Result<(), CommandError> {
        for (run, _) in self.runs_with_unlisted().filter(|(run, _)| !run.is_running) {
            RecordWriter::reopen(&dirs::state()?, run.number)?
                .add(&[RunEntry::UnlistedDismissed])?;
        }
        Ok(())
    }
}

impl Row {
    /// Returns the last submitted try.
    pub fn last(&self) -> &Try {
        &self.tries[self.tries.len() - 1]
    }

    /// Returns the last try that got as far as being planned.
    pub fn last_planned(&self) -> Option<&Try> {
        self.tries.iter().rfind(|one| one.planned.is_some())
    }

    /// Returns the try that gives the row its state.
    pub fn current(&self) -> &Try {
        &self.tries[self.current]
    }

    /// Returns the last try whose outcome is in the directory, if its files are still valid. Only a
    /// try that has started can have overwritten the files of an earlier try.
    pub fn outcome(&self) -> Option<&Try> {
        self.outcome_index().map(|index| &self.tries[index])
    }

    fn outcome_index(&self) -> Option<usize> {
        let is_relevant =
            |one: &Try| one.may_have_started || one.end.is_some() && !one.is_elsewhere;
        let index = self.tries.iter().rposition(is_relevant)?;
        let last = &self.tries[index];
        (last.end.is_some() && last.state != KnownState::Cancelled).then_some(index)
    }

    /// Returns the index of the run that has yet to finish the row, if any.
    pub fn unfinished_in_run(&self) -> Option<usize> {
        let last = self.last();
        let has_ended = last.end.is_some() && last.state != KnownState::Cancelled;
        (!has_ended || last.is_elsewhere).then_some(last.run)
    }

    /// Returns the task that a retry of the row repeats: the last try at the master, if it was
    /// unsuccessful and no later try has succeeded or is running.
    pub fn task_to_retry(&self) -> Option<TaskId> {
        let last_at_master = self.tries.iter().rfind(|one| one.task.is_some())?;
        last_at_master
            .task
            .filter(|_| last_at_master.is_unsuccessful() && self.current().is_unsuccessful())
    }

    /// Returns whether the row is neither forgotten nor dismissed.
    pub fn is_wanted(&self) -> bool {
        self.standing == Standing::Present && !self.is_dismissed()
    }

    pub fn is_dismissed(&self) -> bool {
        self.last().settlement == Some(Settlement::Dismissed)
    }
}

impl RowStates {
    fn add(&mut self, study: &Study, row: &Row) {
        let current = row.current();
        match current.task {
            Some(task) => {
                self.tasks.entry(current.state).or_default().insert(task);
                self.pending.extend(current.is_pending.then_some((task, task)));
            }
            None if current.state == KnownState::Done => {}
            None => {
                let run = study.run_of(current).number;
                *self.without_task.entry((run, current.state)).or_default() += 1;
            }
        }
    }

    fn add_unlisted(&mut self, run: &RecordedRun, count: u64) {
        *self.without_task.entry((run.number, tries::state_of_unplanned(run))).or_default() +=
            count;
    }

    /// Returns the tasks in any state.
    pub fn all_tasks(&self) -> TaskSet {
        self.tasks.values().flat_map(TaskSet::ranges).collect()
    }
}

/// Settlements of rows that have yet to be recorded, by run number.
#[derive(Clone, Debug, Default)]
pub struct Settlements(BTreeMap<(u64, Settlement), Vec<SettledTry>>);

/// The identity of a row, and the task of its last try.
type SettledTry = (u64, Option<TaskId>);

impl Settlements {
    /// Settles the last try of `row`. `runs` are the runs of its study.
    pub fn add(&mut self, runs: &[RecordedRun], row: &Row, settlement: Settlement) {
        let last = row.last();
        if last.settlement != Some(settlement) {
            let tasks = self.0.entry((runs[last.run].number, settlement)).or_default();
            tasks.push((row.identity, last.task));
        }
    }

    /// Appends the settlements to their records.
    pub fn write(&self) -> Result<(), CommandError> {
        for ((run, settlement), tasks) in &self.0 {
            let entry = RunEntry::Settled(*settlement, tasks.clone());
            RecordWriter::reopen(&dirs::state()?, *run)?.add(&[entry])?;
        }
        Ok(())
    }
}

fn read_runs(
    directory: &str,
    first_run: u64,
    detail: Detail,
) -> Result<Vec<RecordedRun>, CommandError> {
    let index = RunIndex::open(&dirs::state()?);
    let mut runs = Vec::new();
    for record in index.records_in(directory).rev() {
        let record = record?;
        if record.number < first_run {
            break;
        }
        runs.push(RecordedRun::replay(record, detail)?);
    }
    runs.reverse();
    Ok(runs)
}
