//! Decides what happens to each task when the user repeats a command with a `--resume` option
//! (guarantee U2). The new run either keeps the task's earlier outcome, adopts an earlier task, or
//! runs the task again.
//!
//! The planned tasks are matched with the rows of the directory's [`Study`]. The decision has no
//! side effects, so `--dry-run` uses it too. `decision` makes it for each task.

mod decision;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::sync::Arc;

use muster_host::runtime::{join_blocking, spawn_blocking};
use muster_plan::ensemble::TaskIdentities;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::earlier_work::Resumed;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::KnownState;
use muster_study::dirs;
use muster_study::earlier_runs::EarlierRuns;
use muster_study::records::recorded_run::{Detail, EntryReader, RecordedRun};
use muster_study::records::submitted_tasks::SubmittedTasks;
use muster_study::study::{Row, Study, Try};

use super::final_scan::read_scanned_study;
use super::stored_outputs::{CheckedOutputs, check_outputs};
use super::{ResumeNotes, RunPlan, unrecorded_tasks};
use crate::receive::overlaps::find_overlapped;
use crate::studies::join_master;
use crate::{Client, FileError};

/// The task outcomes in a job log.
#[derive(Debug, Default)]
pub struct LoggedEnds {
    /// Whether each finished task succeeded, keyed by its position in the plan's task list.
    pub ends: BTreeMap<u64, bool>,
    /// Whether the user gave the log explicitly. If so, the log decides which tasks have finished,
    /// even if the run records disagree.
    pub is_explicit: bool,
}

/// What is known about the earlier runs of a plan's tasks.
#[derive(Debug)]
pub struct Resume {
    /// Which earlier outcomes are kept. `Resumed::Unchanged` stands for `--resume-changed`.
    mode: Resumed,
    /// The rows of the plan's directory.
    study: Study,
    /// The identities of the planned tasks that have a row, keyed by position.
    planned_identities: BTreeMap<u64, u64>,
    /// The run number of each predecessor.
    predecessor_runs: BTreeMap<TaskId, u64>,
    /// What the master knows about earlier tries that have started without succeeding.
    interrupted: HashMap<TaskId, InterruptedTask>,
    /// The pending tasks of a killed run that no record lists.
    unrecorded: unrecorded_tasks::KilledRunTasks,
    stored_outputs: CheckedOutputs,
    /// Successful in-place tasks of which two attempts ran at the same time. Their files may be
    /// corrupt, so the tasks count as failed.
    overlapped: Vec<TaskId>,
    /// The digest of the plan's options that `muster update` cannot change. `None` if the master
    /// cannot update tasks at all.
    fixed_options: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct InterruptedTask {
    /// Whether `muster retry --continue` can start from the task's checkpoint.
    can_continue: bool,
}

impl Resume {
    /// Reads the records of the plan's directory.
    ///
    /// # Errors
    /// Fails if a record cannot be read, or another command is working on some of the tasks.
    pub fn read(plan: &mut RunPlan, resumed: Resumed) -> Result<Resume, CommandError> {
        let study = read_scanned_study(&dirs::state()?, &plan.start.directory)?;
        let mut planned_identities = BTreeMap::new();
        plan.start.is_resume = true;
        // Find the planned tasks that have run before. A task with a low number may have had
        // another number then, because the user can reorder the arguments. A high number is part of
        // the task's identity, so the task can only match if the records contain that number.
        let low_numbers = 1..=plan.ensemble.task_count().min(TaskIdentities::REORDERABLE_TASKS_MAX);
        let numbers =
            study.rows.iter().filter_map(|row| row.tries.iter().find_map(|one| one.number));
        let high_numbers = numbers.filter(|number| *number > TaskIdentities::REORDERABLE_TASKS_MAX);
        for number in low_numbers.chain(high_numbers) {
            if planned_identities.len() == study.rows.len() {
                break;
            }
            let identity = plan.identities.of(&plan.ensemble, number);
            let Some((position, row)) = plan.ensemble.position_of(number).zip(study.row(identity))
            else {
                continue;
            };
            if let Some(run) =
                row.unfinished_in_run().map(|run| &study.runs[run]).filter(|run| run.is_running)
            {
                return Err(conflict_error(
                    run,
                    &format!(
                        "is still working on the tasks to resume; wait for it to finish, or interrupt it (muster runs {})",
                        run.number
                    ),
                ));
            }
            planned_identities.insert(position, identity);
        }
        Ok(Resume {
            mode: resumed,
            study,
            planned_identities,
            predecessor_runs: BTreeMap::new(),
            interrupted: HashMap::new(),
            unrecorded: unrecorded_tasks::KilledRunTasks::default(),
            stored_outputs: CheckedOutputs::default(),
            overlapped: Vec::new(),
            fixed_options: None,
        })
    }

    /// Returns whether the master must be asked, because the records alone do not show what is left
    /// to do.
    pub fn needs_master(&self, plan: &RunPlan) -> bool {
        let is_done = |row: &&Row| {
            last_planned(row).is_none_or(|last| last.end.is_some() || last.is_withdrawn)
                && row.outcome().is_some_and(|outcome| outcome.state == KnownState::Done)
        };
        let ensemble = &plan.ensemble;
        (self.planned_rows().filter(is_done).count() as u64) < ensemble.task_count()
            || plan.rest.is_some()
            || ensemble.has_site_inputs(0)
            || ensemble.has_destinations()
            || ensemble.dependencies_of(1).next().is_some()
    }

    /// Asks the plan's master about open tasks, and its sites about their files.
    ///
    /// # Errors
    /// Fails if the master cannot be reached, or a site cannot tell whether an input exists.
    pub async fn query_master(
        &mut self,
        client: &Client,
        plan: &RunPlan,
    ) -> Result<(), CommandError> {
        join_master(client, &mut self.study).await?;
        self.fixed_options = Some(plan.ensemble.fixed_options_digest());
        if plan.start.is_in_place && !self.planned_identities.is_empty() {
            self.overlapped = find_overlapped(client).await;
        }
        let index = SubmittedTasks::read(client.master_id())?;
        self.predecessor_runs = (plan.ensemble.predecessors().tasks())
            .filter_map(|task| {
                Some((task, index.place_in_run(&client.known_numbering(), task)?.0.run))
            })
            .collect();
        self.find_interrupted(client, plan).await?;
        self.unrecorded = unrecorded_tasks::find_open_tasks(
            client,
            &plan.start.master,
            &plan.start.locate(&plan.start.job_log),
            &plan.ensemble,
        )
        .await?;
        if !self.planned_identities.is_empty() && plan.ensemble.has_site_inputs(0) {
            let ensemble = Arc::clone(&plan.ensemble);
            let finder = client.data_finder();
            let lookup_error =
                join_blocking(spawn_blocking(move || ensemble.find_site_inputs(finder))).await;
            // With `--resume-changed`, fail now if a site input cannot be checked. Otherwise its
            // tasks would run again only to fail.
            lookup_error.filter(|_| self.mode == Resumed::Unchanged).map_or(Ok(()), Err)?;
        }
        let mut reader = EntryReader::default();
        let mut outcomes = Vec::new();
        for one in self.planned_rows().filter_map(Row::outcome) {
            if let Some(offset) = one.end.filter(|_| plan.ensemble.has_destinations()) {
                outcomes.push(reader.end(self.study.run_of(one), offset)?);
            }
        }
        self.stored_outputs = check_outputs(client, &Vec::from_iter(&outcomes)).await?;
        Ok(())
    }

    /// Asks the master which unsuccessful tries have started. That matters for tasks with
    /// checkpoints, and for a cancelled try that may have invalidated an earlier success. The record
    /// would tell only after a download.
    async fn find_interrupted(
        &mut self,
        client: &Client,
        plan: &RunPlan,
    ) -> Result<(), CommandError> {
        let tasks = TaskSet::of(self.planned_rows().filter_map(|row| {
            let last = last_planned(row)?;
            let matters = plan.ensemble.has_checkpoints() && last.state != KnownState::Done
                || last.state == KnownState::Cancelled
                    && last.is_pending
                    && row.outcome().is_some();
            last.task.filter(|_| matters)
        }));
        let add = |record: TaskRecord| {
            let can_continue = record.has_checkpoints && record.ended_ms.is_some();
            if can_continue || record.wall.0 > 0 || record.ended_ms.is_none() && record.attempts > 0
            {
                self.interrupted.insert(record.task, InterruptedTask { can_continue });
            }
        };
        client.visit_tasks(&tasks, add).await?;
        for one in self.study.rows.iter_mut().flat_map(|row| &mut row.tries) {
            one.may_have_started |= one.state == KnownState::Cancelled
                && one.task.is_some_and(|task| self.interrupted.contains_key(&task));
        }
        Ok(())
    }

    /// Retries failed writes to site storage, by submitting a new task for each. Call this before
    /// [`Resume::query_master`], which then finds the new tasks.
    pub async fn store_kept_outputs(&mut self, client: &Client) -> Result<(), CommandError> {
        join_master(client, &mut self.study).await?;
        let tasks = TaskSet::of(self.planned_rows().filter_map(Row::task_to_retry));
        super::store_again(client, &tasks).await.map(drop)
    }

    /// Returns the names of other masters that may still have some of the planned tasks.
    pub fn other_masters(&self, plan: &RunPlan) -> BTreeSet<&str> {
        let names = self.open_elsewhere().map(|(_, run)| run.start.master.as_str());
        names.filter(|name| !name.is_empty() && *name != plan.start.master).collect()
    }

    /// Checks that another master is not working on any of the planned tasks.
    ///
    /// # Errors
    /// Fails if the other master is working on one of the tasks, or cannot be reached.
    pub async fn check_other_master(&self, client: &Client) -> Result<(), CommandError> {
        let Some((_, run)) = self.open_elsewhere().next() else {
            return Ok(());
        };
        let mut there = Study::from_records(&run.start.directory, Detail::States)?;
        join_master(client, &mut there).await?;
        let is_at_work = |one: &&Try| one.is_pending && !one.is_unsuccessful();
        let open = Vec::from_iter(
            self.open_elsewhere()
                .filter_map(|(identity, _)| last_planned(there.row(identity)?).filter(is_at_work)),
        );
        let Some(run) = open.first().map(|one| there.run_of(one)) else {
            return Ok(());
        };
        let tasks = TaskSet::of(open.iter().filter_map(|one| one.task)).describe();
        let name = &run.start.master;
        let option = if name.contains(':') { "--master" } else { "--on" };
        Err(conflict_error(
            run,
            &format!(
                "still has {tasks} at {name}; resume with {option} {name}, or use `muster wait` or `muster cancel` first"
            ),
        ))
    }

    /// Returns the identity and run of each task without an outcome that is not at the plan's master.
    fn open_elsewhere(&self) -> impl Iterator<Item = (u64, &RecordedRun)> {
        self.planned_rows().filter_map(|row| {
            let last = last_planned(row)?;
            let is_open = last.task.is_none() && last.end.is_none() && !last.is_withdrawn;
            is_open.then(|| (row.identity, self.study.run_of(last)))
        })
    }

    fn planned_rows(&self) -> impl Iterator<Item = &Row> {
        self.planned_identities.values().filter_map(|identity| self.study.row(*identity))
    }

    /// Removes the kept tasks from the plan, and tells it which tasks to adopt.
    ///
    /// # Errors
    /// Fails if a record or a snapshot of the directory cannot be read.
    pub fn decide(
        mut self,
        plan: &mut RunPlan,
        logged: &LoggedEnds,
    ) -> Result<ResumeNotes, CommandError> {
        let planned = BTreeSet::from_iter(self.planned_identities.values());
        let is_other_mistake = |row: &Row| is_mistake(row) && !planned.contains(&row.identity);
        if self.study.rows.iter().any(is_other_mistake) {
            self.study.find_replaced()?;
        }
        let earlier = EarlierRuns::load(&mut self.study)?;
        let mut notes = decision::decide(&self, &earlier, plan, logged)?;
        notes.has_blocked_output =
            self.stored_outputs.has_changed && self.mode == Resumed::Unchanged;
        notes.warnings.append(&mut self.stored_outputs.warnings);
        Ok(notes)
    }
}

/// Returns whether a row has failed or was cancelled, and still counts.
fn is_mistake(row: &Row) -> bool {
    matches!(row.current().state, KnownState::Failed | KnownState::Cancelled) && !row.is_dismissed()
}

/// Returns the last try that got as far as being planned.
fn last_planned(row: &Row) -> Option<&Try> {
    row.tries.iter().rfind(|one| one.planned.is_some())
}

fn conflict_error(run: &RecordedRun, reason: &str) -> CommandError {
    FileError::new(run.path(), io::Error::other(format!("run {} {reason}", run.number))).into()
}
