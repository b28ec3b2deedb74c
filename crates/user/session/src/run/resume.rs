//! Brings steps up to date (guarantee U2). A command with a resume option or a name is one step, and
//! a retry has several.
//!
//! 1. [`Resume::match_rows`] finds the rows of a plan in the directory's [`Study`].
//! 2. [`Resume::query_master`] adds what only the master and its sites know.
//! 3. [`Resume::add`] gathers the `facts` about each row, with the help of `stamps` and `doubts`.
//! 4. [`Resume::decide`] calls [`decide`], and `apply` turns its actions into changes of the plans.
//!
//! None of this has side effects, so `--dry-run` does the same.

mod apply;
mod checkpoints;
mod doubts;
mod facts;
mod file_links;
mod notes;
mod predecessors;
mod stamps;
mod summarised_inputs;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use muster_host::runtime::{join_blocking, spawn_blocking};
use muster_plan::ensemble::TaskIdentities;
use muster_proto::TaskId;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::{KnownState, OptionChanges};
use muster_study::decision::{Action, Policy, RowFacts, StepFacts, Wish, decide};
use muster_study::dirs;
use muster_study::records::recorded_run::{Detail, EntryReader, RecordedRun};
use muster_study::study::{Row, Study, Try};
use muster_study::writes::Writes;

use super::final_scan::read_scanned_study;
use super::stored_outputs::{CheckedOutputs, check_outputs};
use super::unrecorded_tasks::{KilledRunTasks, find_open_tasks};
use super::{RunPlan, end_recorder};
use crate::Client;
use crate::studies::join_master;

pub use checkpoints::OutdatedFiles;
pub use notes::ResumeNotes;
pub use predecessors::{SubmittedRows, outputs_of_step, tasks_of_step};

/// The steps of one directory that a command brings up to date.
#[derive(Debug)]
pub struct Resume {
    pub study: Study,
    policy: Policy,
    planned: Vec<PlannedStep>,
    step_facts: Vec<StepFacts>,
    /// The rows of all planned steps. A row's index here is its *slot*.
    row_facts: Vec<RowFacts>,
    /// The index in `planned` of each step of the study that is retried.
    planned_by_step: HashMap<usize, usize>,
    /// The slots of the rows of retried steps, by their identities.
    slots: HashMap<u64, usize>,
    history: OnceCell<FileHistory>,
    /// The row of each task at the master.
    rows_by_task: OnceCell<HashMap<TaskId, usize>>,
    written_files: OnceCell<file_links::WrittenFiles>,
    similar_rows: OnceCell<doubts::SimilarRows>,
    /// The files that the planned rows name.
    named_files: HashSet<String>,
}

/// What the study's records say about files.
#[derive(Debug)]
struct FileHistory {
    writes: Writes,
    /// The paths that Muster itself has written, such as job logs.
    own_files: HashSet<String>,
    /// The last row that declares each file, by the file's digest. A row in a sandbox is listed only
    /// until its outcome is recorded.
    owners: HashMap<u64, usize>,
    /// The runs during which each file has changed, each with the file's stamp afterwards.
    changes: HashMap<String, Vec<(usize, u64)>>,
    /// The in-place runs that have a task without a recorded outcome.
    unrecorded_runs: BTreeSet<usize>,
    has_dismissed: bool,
}

/// A plan, with what the resume has found out about it.
#[derive(Debug)]
pub struct PlannedStep {
    pub plan: RunPlan,
    pub notes: ResumeNotes,
    /// Set if the plan repeats a recorded command.
    pub retry: Option<StepRetry>,
    /// The outcomes in the command's job log.
    pub logged: LoggedEnds,
    /// The number of rows. Those without an entry in `identities` are new.
    pub row_count: u64,
    /// The identity of the row at each position.
    pub identities: Vec<u64>,
    /// The action for the row at each position, after [`Resume::decide`].
    pub actions: Vec<Action>,
    /// The step of the study that the plan replaces.
    replaced: Option<usize>,
    first_slot: usize,
    /// What the master knows about earlier tries that have started without succeeding.
    interrupted: HashMap<TaskId, InterruptedTask>,
    /// The pending tasks of a killed run that no record lists.
    unrecorded: KilledRunTasks,
    stored_outputs: CheckedOutputs,
}

/// What a retry asks of one step.
#[derive(Clone, Debug, Default)]
pub struct StepRetry {
    /// The step's index in the study.
    pub step: usize,
    /// The identities of the selected rows.
    pub selected: HashSet<u64>,
    pub reach: Reach,
    /// Whether deleted outputs are made again, even if no row needs them.
    pub remakes_deleted: bool,
    /// The options that the retry overrides.
    pub changes: OptionChanges,
}

/// The rows of a step that a retry runs, besides the followers of rows that run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// The selected rows, even if they are current, forgotten or in doubt.
    #[default]
    Selected,
    /// The selected rows, and the other rows that are outdated.
    Outdated,
    /// All rows that are not current.
    Whole,
}

/// The task outcomes in a job log.
#[derive(Debug, Default)]
pub struct LoggedEnds {
    /// Whether each finished task succeeded, keyed by its position in the plan's task list.
    pub ends: BTreeMap<u64, bool>,
    /// Whether the user gave the log explicitly. If so, the log decides which tasks have finished,
    /// even if the run records disagree.
    pub is_explicit: bool,
    /// Whether a finished task is skipped whatever has happened to its files, as by GNU parallel.
    pub is_final: bool,
}

#[derive(Clone, Copy, Debug)]
struct InterruptedTask {
    /// Whether the master has a checkpoint of the task.
    can_continue: bool,
    /// See [`TaskEntry::is_stopped`](muster_study::records::run_record::TaskEntry::is_stopped).
    is_stopped: bool,
}

impl Resume {
    /// Reads the records of a directory.
    ///
    /// # Errors
    /// Fails if a record cannot be read. So do the other methods.
    pub fn read(directory: &str, policy: Policy) -> Result<Resume, CommandError> {
        Ok(Resume {
            study: read_scanned_study(&dirs::state()?, directory)?,
            policy,
            planned: Vec::new(),
            step_facts: Vec::new(),
            row_facts: Vec::new(),
            planned_by_step: HashMap::new(),
            slots: HashMap::new(),
            history: OnceCell::new(),
            rows_by_task: OnceCell::new(),
            written_files: OnceCell::new(),
            similar_rows: OnceCell::new(),
            named_files: HashSet::new(),
        })
    }

    /// Adds the states of the master's tasks. Call this before [`Resume::add`].
    pub async fn join(&mut self, client: &Client) -> Result<(), CommandError> {
        assert!(self.planned.is_empty(), "the facts refer to the rows of the study");
        self.rows_by_task.take();
        join_master(client, &mut self.study).await
    }

    /// Identifies the rows of a plan.
    ///
    /// # Errors
    /// Fails if another command is working on some of the rows.
    pub fn match_rows(
        &self,
        mut plan: RunPlan,
        retry: Option<StepRetry>,
        logged: LoggedEnds,
    ) -> Result<PlannedStep, CommandError> {
        plan.start.is_resume = true;
        let mut identities = self.identify_rows(&mut plan, &logged);
        let named = plan.start.step.as_ref().and_then(|name| self.study.step_named(name));
        if let Some(step) = named {
            self.match_definitions(step, &mut plan, &mut identities)?;
        }
        let step = PlannedStep {
            replaced: retry.as_ref().map(|retry| retry.step).or(named),
            row_count: plan.ensemble.task_count(),
            plan,
            notes: ResumeNotes::default(),
            retry,
            logged,
            identities,
            actions: Vec::new(),
            first_slot: 0,
            interrupted: HashMap::new(),
            unrecorded: KilledRunTasks::default(),
            stored_outputs: CheckedOutputs::default(),
        };
        // A retry at a master leaves unfinished rows to the command that waits for them.
        if step.retry.is_none() || step.plan.is_awaited {
            let mut runs = self.rows_of(&step).filter_map(Row::unfinished_in_run);
            if let Some(run) = runs.find(|run| self.study.runs[*run].is_running) {
                return Err(Conflict::Running(self.study.runs[run].number).into());
            }
        }
        Ok(step)
    }

    /// Returns the identities of a plan's rows. For a huge plan, stops where all further rows are new.
    fn identify_rows(&self, plan: &mut RunPlan, logged: &LoggedEnds) -> Vec<u64> {
        let count = plan.ensemble.task_count();
        let is_huge = count > TaskIdentities::REORDERABLE_TASKS_MAX;
        let last_logged = logged.ends.keys().last().map_or(0, |position| position + 1);
        let tries = self.study.rows.iter().take_while(|_| is_huge).flat_map(|row| &row.tries);
        let last_recorded = tries.filter_map(|one| one.number).max().unwrap_or(0);
        let mut unmatched = self.study.rows.len();
        let mut identities = Vec::new();
        for number in 1..=count {
            let may_match =
                unmatched > 0 && number <= last_recorded.max(TaskIdentities::REORDERABLE_TASKS_MAX);
            if is_huge && !may_match && number > last_logged {
                break;
            }
            let identity = plan.identities.of(&plan.ensemble, number);
            unmatched -= usize::from(self.study.row(identity).is_some());
            identities.push(identity);
        }
        identities
    }

    /// Lets a row of a named step continue a row with other arguments and the same definition. The two
    /// differ only in columns that the task does not see, such as a comment or its memory.
    fn match_definitions(
        &self,
        step: usize,
        plan: &mut RunPlan,
        identities: &mut [u64],
    ) -> Result<(), CommandError> {
        let study = &self.study;
        let mut new = HashSet::<u64>::from_iter(identities.iter().copied());
        let mut reader = EntryReader::default();
        let mut gone = HashMap::<Option<u64>, Vec<u64>>::new();
        for row in study.steps[step].rows.iter().rev().map(|index| &study.rows[*index]) {
            if !new.remove(&row.identity)
                && let Some((one, Some(offset))) = row.last_planned().map(|one| (one, one.planned))
            {
                let definition = reader.planned(study.run_of(one), offset)?.definition;
                gone.entry(definition).or_default().push(row.identity);
            }
        }
        for (identity, number) in
            identities.iter_mut().zip(1..=TaskIdentities::REORDERABLE_TASKS_MAX)
        {
            if !gone.is_empty() && new.contains(identity) {
                let definition = plan.identities.definition_of(&plan.ensemble, number);
                *identity = gone.get_mut(&definition).and_then(Vec::pop).unwrap_or(*identity);
                plan.identities.replace(number, *identity);
            }
        }
        Ok(())
    }

    /// Returns whether the master must be asked, because the records alone do not show what is left
    /// to do.
    pub fn needs_master(&self, step: &PlannedStep) -> bool {
        let is_done = |row: &&Row| {
            row.last_planned().is_none_or(|last| last.end.is_some() || last.is_withdrawn)
                && row.outcome().is_some_and(|outcome| outcome.state == KnownState::Done)
        };
        let ensemble = &step.plan.ensemble;
        self.rows_of(step).filter(is_done).count() < step.identities.len()
            || ensemble.has_site_inputs(0)
            || ensemble.has_destinations()
            || !ensemble.dependencies().is_empty()
    }

    /// Asks the plan's master about interrupted tasks, and its sites about their files.
    ///
    /// # Errors
    /// Fails if the master cannot be reached, or a site cannot tell whether an input exists.
    pub async fn query_master(
        &mut self,
        client: &Client,
        step: &mut PlannedStep,
    ) -> Result<(), CommandError> {
        let RunPlan { ensemble, start, .. } = &step.plan;
        let has_rows = self.rows_of(step).next().is_some();
        if step.retry.is_none() {
            let job_log = start.locate(&start.job_log);
            step.unrecorded = find_open_tasks(client, &start.master, &job_log, ensemble).await?;
        }
        if has_rows && ensemble.has_site_inputs(0) {
            let ensemble = Arc::clone(ensemble);
            let finder = client.data_finder();
            let error =
                join_blocking(spawn_blocking(move || ensemble.find_site_inputs(finder))).await;
            // The tasks would otherwise run again only to fail.
            error.filter(|_| !self.policy.keeps_outdated).map_or(Ok(()), Err)?;
        }
        let mut reader = EntryReader::default();
        let mut outcomes = Vec::new();
        for one in self.rows_of(step).filter_map(Row::outcome) {
            if let Some(offset) = one.end.filter(|_| ensemble.has_destinations()) {
                outcomes.push(reader.end(self.study.run_of(one), offset)?);
            }
        }
        step.stored_outputs = check_outputs(client, &Vec::from_iter(&outcomes)).await?;
        step.interrupted = self.find_interrupted(client, step).await?;
        Ok(())
    }

    /// Asks the master which unsuccessful tries have started. That matters for tasks with
    /// checkpoints, and for a cancelled try that may have invalidated an earlier success. The record
    /// would tell only after a download.
    async fn find_interrupted(
        &self,
        client: &Client,
        step: &PlannedStep,
    ) -> Result<HashMap<TaskId, InterruptedTask>, CommandError> {
        let tasks = TaskSet::of(self.rows_of(step).filter_map(|row| {
            let last = row.last_planned()?;
            let matters = step.plan.ensemble.has_checkpoints() && last.is_unsuccessful()
                || last.state == KnownState::Cancelled
                    && last.end.is_none()
                    && row.outcome().is_some();
            last.task.filter(|_| matters)
        }));
        let mut interrupted = HashMap::new();
        let add = |record: TaskRecord| {
            if record.has_checkpoints || record.wall.0 > 0 {
                let is_stopped = record.failure.as_ref().is_none_or(end_recorder::is_stop);
                let can_continue = record.has_checkpoints && record.retried_as.is_none();
                interrupted.insert(record.task, InterruptedTask { can_continue, is_stopped });
            }
        };
        client.visit_tasks(&tasks, add).await?;
        Ok(interrupted)
    }

    /// Retries failed writes to site storage, by submitting a new task for each, and then joins the
    /// master again.
    pub async fn store_kept_outputs(
        &mut self,
        client: &Client,
        step: &PlannedStep,
    ) -> Result<(), CommandError> {
        let tasks = TaskSet::of(self.rows_of(step).filter_map(Row::task_to_retry));
        super::store_again(client, &tasks).await?;
        self.join(client).await
    }

    /// Returns the names of other masters that may still have some of the planned tasks.
    pub fn other_masters(&self, step: &PlannedStep) -> BTreeSet<&str> {
        let names = self.open_elsewhere(step).map(|(_, run)| run.start.master.as_str());
        names.filter(|name| !name.is_empty() && *name != step.plan.start.master).collect()
    }

    /// Checks that another master is not working on any of the planned tasks.
    ///
    /// # Errors
    /// Fails if the other master is working on one of the tasks, or cannot be reached.
    pub async fn check_other_master(
        &self,
        client: &Client,
        step: &PlannedStep,
    ) -> Result<(), CommandError> {
        let mut there = Study::from_records(&step.plan.start.directory, Detail::States)?;
        join_master(client, &mut there).await?;
        let is_at_work = |one: &&Try| one.is_pending && !one.is_unsuccessful();
        let rows = self.open_elsewhere(step).filter_map(|(identity, _)| there.row(identity));
        let open = Vec::from_iter(rows.filter_map(Row::last_planned).filter(is_at_work));
        let Some(run) = open.first().map(|one| there.run_of(one)) else {
            return Ok(());
        };
        let tasks = TaskSet::of(open.iter().filter_map(|one| one.task));
        Err(Conflict::OtherMaster { run: run.number, tasks, name: run.start.master.clone() }.into())
    }

    /// Returns the identity and run of each task without an outcome that is not at the plan's master.
    fn open_elsewhere(&self, step: &PlannedStep) -> impl Iterator<Item = (u64, &RecordedRun)> {
        self.rows_of(step).filter_map(|row| {
            let last = row.last_planned()?;
            let is_open = last.task.is_none() && last.end.is_none() && !last.is_withdrawn;
            is_open.then(|| (row.identity, self.study.run_of(last)))
        })
    }

    fn rows_of(&self, step: &PlannedStep) -> impl Iterator<Item = &Row> {
        step.identities.iter().filter_map(|identity| self.study.row(*identity))
    }

    /// Adds a step after the steps that it waits for.
    ///
    /// # Errors
    /// Fails if the plan leaves out an unfinished row of the step that it replaces.
    pub fn add(&mut self, mut step: PlannedStep) -> Result<(), CommandError> {
        self.read_history()?;
        self.drop_rows(&mut step)?;
        step.first_slot = self.row_facts.len();
        let gathered = facts::gather(self, &step)?;
        self.row_facts.extend(gathered.rows);
        self.named_files.extend(gathered.named_files);
        self.step_facts.push(gathered.step);
        step.notes = ResumeNotes { forgotten: step.notes.forgotten, ..gathered.notes };
        if let Some(retry) = &step.retry {
            self.planned_by_step.insert(retry.step, self.planned.len());
            let slots = step.identities.iter().copied().zip(step.first_slot..);
            let is_own = |slot: usize| self.row_facts[slot].wish != Wish::Leave;
            self.slots.extend(slots.filter(|(_, slot)| is_own(*slot)));
        }
        self.planned.push(step);
        Ok(())
    }

    /// Returns the step, the identity, the facts and the action of each row of the retried steps.
    pub fn actions(&self) -> impl Iterator<Item = (usize, u64, &RowFacts, Action)> {
        let rows = self.planned.iter().flat_map(|step| {
            let index = step.replaced.expect("a retry replaces a step");
            step.identities.iter().map(move |identity| (index, *identity))
        });
        let actions = decide(&self.step_facts, &self.row_facts, self.policy);
        let decided = self.row_facts.iter().zip(actions);
        rows.zip(decided).map(|((step, identity), (facts, action))| (step, identity, facts, action))
    }

    /// Decides about all rows. Each returned plan has only the rows that run or are adopted.
    pub fn decide(mut self) -> Result<(Vec<PlannedStep>, SubmittedRows), CommandError> {
        let mut actions = decide(&self.step_facts, &self.row_facts, self.policy).into_iter();
        let mut steps = std::mem::take(&mut self.planned);
        let mut rows = SubmittedRows::default();
        for (step, facts) in steps.iter_mut().zip(&self.step_facts) {
            step.actions = actions.by_ref().take(step.identities.len()).collect();
            rows.add_kept(&self.study, step);
            apply::apply(&self, step, &facts.predecessors)?;
        }
        Ok((steps, rows))
    }

    /// Decides about the only step of a command.
    pub fn decide_one(mut self, step: PlannedStep) -> Result<PlannedStep, CommandError> {
        self.add(step)?;
        Ok(self.decide()?.0.remove(0))
    }

    fn read_history(&mut self) -> Result<(), CommandError> {
        if self.history.get().is_none() {
            self.history = FileHistory::read(&self.study)?.into();
        }
        Ok(())
    }

    fn history(&self) -> &FileHistory {
        self.history.get().expect("the history is read before a step is added")
    }
}

impl FileHistory {
    fn read(study: &Study) -> Result<FileHistory, CommandError> {
        let mut history = FileHistory {
            writes: Writes::read(study)?,
            own_files: study.runs.iter().flat_map(|run| run.start.own_files.clone()).collect(),
            owners: HashMap::new(),
            changes: HashMap::new(),
            unrecorded_runs: BTreeSet::new(),
            has_dismissed: study.rows.iter().any(Row::is_dismissed),
        };
        for (index, run) in study.runs.iter().enumerate() {
            let changes = run.files.changes.values();
            for (path, stamp) in changes.flat_map(|all| all.added.iter().chain(&all.changed)) {
                history.changes.entry(path.clone()).or_default().push((index, *stamp));
            }
        }
        for (index, row) in study.rows.iter().enumerate() {
            let Some(last) = row.last_planned() else { continue };
            let is_in_place = study.run_of(last).start.is_in_place;
            let is_unrecorded = last.end.is_none() && !last.is_withdrawn;
            if !is_in_place && !is_unrecorded {
                continue;
            }
            if is_in_place && is_unrecorded {
                history.unrecorded_runs.insert(last.run);
            }
            for file in study.owned_files(row) {
                let owner = history.owners.entry(file).or_insert(index);
                if study.rows[*owner].last().order < last.order {
                    *owner = index;
                }
            }
        }
        Ok(history)
    }
}

/// Unfinished work that a command must not interfere with.
#[derive(Debug, thiserror::Error)]
enum Conflict {
    #[error(
        "run {0} is still working on the tasks to resume; wait for it to finish, or interrupt it \
         (muster runs {0})"
    )]
    Running(u64),
    #[error(
        "run {run} still has {} at {name}; resume with {} {name}, or use `muster wait` or `muster \
         cancel` first",
        tasks.describe(),
        if name.contains(':') { "--master" } else { "--on" }
    )]
    OtherMaster { run: u64, tasks: TaskSet, name: String },
    #[error(
        "the step no longer has the unfinished {}; to drop these rows, first run `muster cancel {}`",
        .0.describe(),
        .0.to_selector()
    )]
    Dropped(TaskSet),
}

impl Diagnostic for Conflict {
    fn code(&self) -> &'static str {
        "MU0311"
    }
}
