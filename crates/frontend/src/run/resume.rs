//! Decides what happens to each task when the user repeats a command with a `--resume` option
//! (guarantee U2). The new run either *keeps* the task's earlier outcome, *adopts* an earlier task
//! that is still at the master and waits for its result, or runs the task again.
//!
//! Tasks are matched across runs by their *identity*, a digest of the command and its file names.
//! Finished tasks are found in the local records, and open (unfinished) tasks at the master. The
//! decision has no side effects, so `--dry-run` uses it too.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;
use std::sync::Arc;

use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::earlier_work::{EarlierTask, Resumed, runs_again};
use muster_proto::task_set::{TaskSet, describe_tasks, tasks_of};
use muster_proto::wire::KnownState;
use muster_transport::runtime::spawn_blocking;

use super::adoption::{AdoptedTask, Adoption};
use super::changes::Comparison;
use super::final_scan::read_scanned_runs;
use super::plan_recorder::{options_of, recorded_command};
use super::stored_outputs::{CheckedOutputs, check_outputs};
use super::unnamed_files::KeptCounts;
use super::{ResumeNotes, RunPlan, UnnamedChanges};
use crate::describe::ensemble::TaskIdentities;
use crate::receive::overlaps::find_overlapped;
use crate::records::earlier_runs::{EarlierRun, EarlierRuns, Submitted, TaskHistory};
use crate::records::submitted_tasks::{RunPart, RunPlace, SubmittedTasks};
use crate::records::{dirs, killed_submits, legacy};
use crate::submit::submit_ensemble::join_blocking;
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
    /// The recorded runs in the plan's directory.
    earlier: EarlierRuns,
    /// The identities of the planned tasks that have run before, keyed by position.
    planned_identities: BTreeMap<u64, u64>,
    /// Maps an identity to its latest task at the plan's master: the task's id, its run, and its
    /// number in that run.
    at_master: HashMap<u64, (TaskId, RunPlace)>,
    /// The identities whose recorded outcome came from this master.
    ended_at_master: HashSet<u64>,
    /// The run number of each *predecessor*, a task that the planned tasks depend on.
    predecessor_runs: BTreeMap<TaskId, u64>,
    /// The states of the *pending* tasks, which are open or have a result that is still at the
    /// master.
    pending: HashMap<TaskId, KnownState>,
    /// The pending tasks of a killed run from an earlier release.
    legacy_tasks: legacy::KilledRunTasks,
    stored_outputs: CheckedOutputs,
    /// Successful in-place tasks of which two attempts ran at the same time. Their files may be
    /// corrupt, so the tasks count as failed.
    overlapped: Vec<TaskId>,
    /// The digest of the plan's options that `muster update` cannot change. `None` if the master
    /// cannot update tasks at all.
    fixed_options: Option<u64>,
}

impl Resume {
    /// Reads the records of the plan's directory.
    ///
    /// # Errors
    /// Fails if a record cannot be read, or another command is working on some of the tasks.
    pub fn read(plan: &mut RunPlan, resumed: Resumed) -> Result<Resume, CommandError> {
        let (earlier, mut planned_identities) =
            (read_scanned_runs(&dirs::state()?, &plan.start.directory)?, BTreeMap::new());
        plan.start.is_resume = true;
        // Find the planned tasks that have run before. A task with a low number may have had
        // another number then, because the user can reorder the arguments. A high number is part of
        // the task's identity, so the task can only match if the records contain that number.
        let low_numbers = 1..=plan.ensemble.task_count().min(TaskIdentities::REORDERABLE_TASKS_MAX);
        let high_numbers = earlier
            .numbers
            .iter()
            .copied()
            .filter(|number| *number > TaskIdentities::REORDERABLE_TASKS_MAX);
        for number in low_numbers.chain(high_numbers) {
            if planned_identities.len() == earlier.tasks.len() {
                break;
            }
            let identity = plan.identities.of(&plan.ensemble, number);
            let Some((position, task)) =
                plan.ensemble.position_of(number).zip(earlier.tasks.get(&identity))
            else {
                continue;
            };
            if let Some(run) =
                task.unfinished_in_run.map(|run| &earlier.runs[run]).filter(|run| run.is_running)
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
            earlier,
            planned_identities,
            at_master: HashMap::new(),
            ended_at_master: HashSet::new(),
            predecessor_runs: BTreeMap::new(),
            pending: HashMap::new(),
            legacy_tasks: legacy::KilledRunTasks::default(),
            stored_outputs: CheckedOutputs::default(),
            overlapped: Vec::new(),
            fixed_options: None,
        })
    }

    /// Returns whether the master must be asked, because the records alone do not show what is left
    /// to do.
    pub fn needs_master(&self, plan: &RunPlan) -> bool {
        let is_done = |task: &TaskHistory| {
            task.open.is_none()
                && task.end.as_ref().is_some_and(|(outcome, _)| outcome.failure.is_none())
        };
        let done = self
            .planned_identities
            .values()
            .filter(|identity| is_done(&self.earlier.tasks[identity]))
            .count();
        let ensemble = &plan.ensemble;
        (done as u64) < ensemble.task_count()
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
        let index = killed_submits::complete_index(client).await?;
        self.at_master = self.find_master_tasks(client, &index);
        self.fixed_options =
            client.supports_updates().then(|| plan.ensemble.fixed_options_digest());
        if plan.start.is_in_place && !self.planned_identities.is_empty() {
            self.overlapped = find_overlapped(client).await;
        }
        let run_of = |task| Some(index.place_in_run(client, task)?.0.run);
        for (identity, history) in &self.earlier.tasks {
            if let Some((outcome, submitted)) = &history.end
                && run_of(outcome.task) == Some(self.earlier.runs[submitted.run].number)
            {
                self.ended_at_master.insert(*identity);
            }
        }
        let predecessors = plan.ensemble.predecessors();
        self.predecessor_runs = predecessors
            .ranges()
            .flat_map(tasks_of)
            .filter_map(|task| Some((task, run_of(task)?)))
            .collect();
        let unfinished = self.at_master.iter().filter(|(identity, (task, _))| {
            let history = &self.earlier.tasks[identity];
            history.open.is_some()
                || history.end.as_ref().is_none_or(|(outcome, _)| outcome.task != *task)
        });
        let tasks: TaskSet = unfinished.map(|(_, (task, _))| (*task, *task)).collect();
        for entry in client.task_states(&tasks).await? {
            // An older master does not report what it has delivered, so treat any task without a
            // recorded outcome as pending.
            if entry.state == KnownState::Open
                || entry.is_undelivered
                || !client.stores_submits() && entry.state != KnownState::Forgotten
            {
                self.pending.extend(tasks_of(entry.range).map(|task| (task, entry.state)));
            }
        }
        self.legacy_tasks = legacy::find_open_tasks(
            client,
            &plan.start.master,
            &plan.start.locate(&plan.start.job_log),
            &plan.ensemble,
        )
        .await?;
        if !self.planned_identities.is_empty() && plan.ensemble.has_site_inputs(0) {
            let (ensemble, finder) = (Arc::clone(&plan.ensemble), client.data_finder());
            let lookup_error =
                join_blocking(spawn_blocking(move || ensemble.find_site_inputs(finder))).await;
            // With `--resume-changed`, fail now if a site input cannot be checked. Otherwise its
            // tasks would run again only to fail.
            lookup_error.filter(|_| self.mode == Resumed::Unchanged).map_or(Ok(()), Err)?;
        }
        let outcomes = self
            .planned_identities
            .values()
            .filter_map(|identity| Some(&self.earlier.tasks[identity].end.as_ref()?.0));
        self.stored_outputs = check_outputs(client, &Vec::from_iter(outcomes)).await?;
        Ok(())
    }

    /// Retries failed writes to site storage, by submitting a new task for each. Call this before
    /// [`Resume::query_master`], which then finds the new tasks.
    ///
    /// # Errors
    /// Fails if the master cannot be reached.
    pub async fn store_kept_outputs(&self, client: &Client) -> Result<(), CommandError> {
        let master_tasks = self.fetch_master_tasks(client).await?;
        let tasks = self
            .planned_identities
            .values()
            .filter_map(|identity| master_tasks.get(identity))
            .map(|(task, _)| (*task, *task));
        super::store_again(client, &tasks.collect()).await.map(drop)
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
        let master_tasks = self.fetch_master_tasks(client).await?;
        let open = BTreeMap::from_iter(
            self.open_elsewhere()
                .filter_map(|(identity, run)| Some((master_tasks.get(&identity)?.0, run))),
        );
        let mut states =
            client.task_states(&open.keys().map(|task| (*task, *task)).collect()).await?;
        states.retain(|entry| {
            entry.state == KnownState::Open
                || entry.is_undelivered && entry.state == KnownState::Done
        });
        let Some(run) = states.first().map(|entry| open[&entry.range.0]) else {
            return Ok(());
        };
        let (tasks, name) = (
            describe_tasks(&Vec::from_iter(states.iter().map(|entry| entry.range))),
            &run.start.master,
        );
        let option = if name.contains(':') { "--master" } else { "--on" };
        Err(conflict_error(
            run,
            &format!(
                "still has {tasks} at {name}; resume with {option} {name}, or use `muster wait` or `muster cancel` first"
            ),
        ))
    }

    /// Returns the identity and run of each open task that is not at the plan's master.
    fn open_elsewhere(&self) -> impl Iterator<Item = (u64, &EarlierRun)> {
        let others = self
            .planned_identities
            .values()
            .filter(|identity| !self.at_master.contains_key(identity));
        others.filter_map(|identity| {
            Some((*identity, &self.earlier.runs[self.earlier.tasks[identity].open.as_ref()?.run]))
        })
    }

    async fn fetch_master_tasks(
        &self,
        client: &Client,
    ) -> Result<HashMap<u64, (TaskId, RunPlace)>, CommandError> {
        Ok(self.find_master_tasks(client, &killed_submits::complete_index(client).await?))
    }

    fn find_master_tasks(
        &self,
        client: &Client,
        index: &SubmittedTasks,
    ) -> HashMap<u64, (TaskId, RunPlace)> {
        let by_run_and_number =
            index.last_tasks(client, &self.earlier.runs.iter().map(|run| run.number).collect());
        let entries = self.earlier.tasks.iter().filter_map(|(identity, task)| {
            let Submitted { run, planned } = task.last.as_ref()?;
            let (task, part) =
                by_run_and_number.get(&(self.earlier.runs[*run].number, planned.number))?;
            Some((*identity, (*task, (*part, planned.number))))
        });
        entries.collect()
    }

    fn last_unfinished_predecessor_run(&self) -> Option<u64> {
        let run_numbers: HashSet<u64> = self.predecessor_runs.values().copied().collect();
        let open = self.earlier.tasks.values().filter_map(|task| task.open.as_ref());
        open.map(|open| self.earlier.runs[open.run].number)
            .filter(|run| run_numbers.contains(run))
            .max()
    }

    /// Removes the kept tasks from the plan, and tells it which tasks to adopt.
    ///
    /// # Errors
    /// Fails if a snapshot of the directory cannot be read.
    pub fn decide(
        mut self,
        plan: &mut RunPlan,
        logged: &LoggedEnds,
    ) -> Result<ResumeNotes, CommandError> {
        let mut decision = Decision {
            comparison: Comparison::new(
                plan,
                &self.earlier,
                self.planned_identities.values().copied().collect(),
            ),
            adoption: Adoption {
                outdated: self.legacy_tasks.unmatched.clone(),
                ..Adoption::default()
            },
            options_digest: plan.ensemble.options_digest(),
            joined_run: None,
            kept_counts: KeptCounts::new(),
            unfinished_predecessor_run: self
                .last_unfinished_predecessor_run()
                .filter(|_| plan.ensemble.sends_whole_directory()),
            resume: &self,
            plan,
        };
        let known_positions = BTreeSet::from_iter(
            self.planned_identities
                .keys()
                .chain(logged.ends.keys())
                .chain(self.legacy_tasks.matched.keys())
                .copied(),
        );
        let skipped = if let Some(rest) = &plan.rest {
            (0..plan.ensemble.task_count())
                .filter(|position| decision.is_finished(*position, &rest.rows))
                .collect()
        } else {
            decision.mark_leftovers_outdated();
            known_positions
                .into_iter()
                .filter(|position| decision.is_kept(*position, logged))
                .collect()
        };
        let Decision { comparison, mut adoption, joined_run, kept_counts, .. } = decision;
        let mut notes = comparison.findings;
        notes.unnamed =
            UnnamedChanges::find(plan, &self.earlier, &comparison.related_runs, &kept_counts)?;
        notes.has_blocked_output =
            self.stored_outputs.has_changed && self.mode == Resumed::Unchanged;
        notes.warnings.append(&mut self.stored_outputs.warnings);
        adoption.with_dependents.extend(
            self.earlier.runs.iter().flat_map(|run| run.start.predecessors.iter().copied()),
        );
        // Join the earlier submit, so that the new tasks share its concurrency and rate limits with
        // the adopted tasks.
        if let Some(key) = joined_run
            .and_then(|run| self.earlier.runs[run].start.key)
            .filter(|_| plan.ensemble.has_shared_limits())
        {
            plan.ensemble_mut().join_submit(key);
        }
        plan.adoption = adoption;
        plan.ensemble_mut().skip(skipped);
        Ok(notes)
    }
}

fn conflict_error(run: &EarlierRun, reason: &str) -> CommandError {
    FileError::new(&run.path, io::Error::other(format!("run {} {reason}", run.number))).into()
}

/// The working state of `Resume::decide`.
struct Decision<'a> {
    resume: &'a Resume,
    plan: &'a RunPlan,
    comparison: Comparison<'a>,
    adoption: Adoption,
    /// The digest of the options that all planned tasks share.
    options_digest: u64,
    /// The index of a run whose tasks are adopted. The new tasks join it to share its limits.
    joined_run: Option<usize>,
    /// How many successful tasks are kept from each earlier run or retry.
    kept_counts: KeptCounts,
    /// The newest unfinished run that the plan depends on. Set only with `--input .`, because that
    /// run's results then become inputs of every task.
    unfinished_predecessor_run: Option<u64>,
}

impl Decision<'_> {
    /// Decides what to do with the task at `position`, and returns whether its earlier outcome is kept.
    fn is_kept(&mut self, position: u64, logged: &LoggedEnds) -> bool {
        let (resume, number) = (self.resume, self.plan.ensemble.number_of(position));
        let identity = resume.planned_identities.get(&position);
        let history = identity.map(|identity| &resume.earlier.tasks[identity]);
        if let Some(state) = self.adopt_pending(position) {
            // `Absent` means that the pending task was cancelled. An older success may then still
            // be valid, which is checked below.
            if state != EarlierTask::Absent {
                return false;
            }
        } else if let Some(&task) = resume
            .legacy_tasks
            .matched
            .get(&position)
            .filter(|_| history.is_none_or(|history| history.end.is_none()))
        {
            self.adoption.to_adopt.push(AdoptedTask {
                number,
                task,
                place: None,
                was_printed: false,
            });
            return false;
        }
        let (mut state, edited) = self.determine_state(position, history, logged);
        let outcome = history.and_then(|history| history.end.as_ref());
        let master_task = self.ended_task(position);
        if state == EarlierTask::Succeeded
            && outcome.is_some_and(|(_, submitted)| {
                self.has_newer_predecessor(number, master_task, submitted)
                    || self.unfinished_predecessor_run
                        > Some(resume.earlier.runs[submitted.run].number)
            })
        {
            state = EarlierTask::OlderInput;
        }
        // An interrupted run was going to repeat the task, so an outdated result is not kept.
        let was_due_to_rerun = history.is_some_and(|history| history.unfinished_in_run.is_some());
        let is_outdated = matches!(state, EarlierTask::OlderInput | EarlierTask::LostOutput);
        if runs_again(state, resume.mode) || was_due_to_rerun && is_outdated {
            self.comparison.findings.overwritten.extend(edited);
            history.inspect(|history| self.prepare_rerun(position, history));
            return false;
        }
        let notes = &mut self.comparison.findings;
        notes.edited.extend(edited);
        notes.failed += u64::from(state == EarlierTask::Failed);
        notes.with_older_input += u64::from(state == EarlierTask::OlderInput);
        notes.with_lost_output += u64::from(state == EarlierTask::LostOutput);
        if let Some((outcome, submitted)) = outcome.filter(|_| state != EarlierTask::Failed) {
            if self.plan.start.is_map() {
                let run = resume.earlier.runs[submitted.run].number;
                self.adoption
                    .finished_entries
                    .insert(number, (run, (*submitted.planned).clone(), outcome.clone()));
            }
            if let Some(run) = history.and_then(|history| history.unfinished_in_run) {
                notes.unrepeated += 1;
                notes.interrupted_run = resume.earlier.runs[run].number;
            }
            *self.kept_counts.entry((submitted.run, submitted.planned.read_at)).or_default() += 1;
        }
        self.adoption.finished_tasks.extend(master_task.map(|task| (number, task)));
        true
    }

    /// The counterpart of `is_kept` for `muster retry --run`, which runs exactly the `unfinished`
    /// tasks, regardless of other runs.
    fn is_finished(&mut self, position: u64, unfinished: &BTreeSet<u64>) -> bool {
        let resume = self.resume;
        if !unfinished.contains(&position) {
            let task = self
                .ended_task(position)
                .map(|task| (self.plan.ensemble.number_of(position), task));
            self.adoption.finished_tasks.extend(task);
            return true;
        }
        if self.adopt_pending(position).is_none()
            && let Some(identity) = resume.planned_identities.get(&position)
        {
            self.prepare_rerun(position, &resume.earlier.tasks[identity]);
        }
        false
    }

    /// Returns the master's id of the task whose outcome is recorded for `position`.
    fn ended_task(&self, position: u64) -> Option<TaskId> {
        let identity =
            self.resume.ended_at_master.get(self.resume.planned_identities.get(&position)?)?;
        Some(self.resume.earlier.tasks[identity].end.as_ref()?.0.task)
    }

    /// Calls [`Decision::adopt`] if the master has an open task or an undelivered result for `position`.
    fn adopt_pending(&mut self, position: u64) -> Option<EarlierTask> {
        let resume = self.resume;
        let identity = resume.planned_identities.get(&position)?;
        let &(task, place) = resume.at_master.get(identity)?;
        let last = resume.earlier.tasks[identity].last.as_ref()?;
        (resume.pending.contains_key(&task) && !resume.legacy_tasks.unmatched.contains(task))
            .then(|| self.adopt(position, task, place, last))
    }

    /// Adopts or replaces a task that the master has. Returns its state.
    fn adopt(
        &mut self,
        position: u64,
        task: TaskId,
        place: RunPlace,
        submitted: &Submitted,
    ) -> EarlierTask {
        let (resume, ensemble) = (self.resume, &self.plan.ensemble);
        let (number, master_state) = (ensemble.number_of(position), resume.pending[&task]);
        let can_update = master_state == KnownState::Open
            && resume.fixed_options.is_some()
            && resume.fixed_options == resume.earlier.runs[submitted.run].start.fixed_options;
        // Changed options, such as more memory or time, do not invalidate a successful task.
        let has_other_options = master_state != KnownState::Done
            && submitted.planned.options.is_some_and(|options| {
                options != options_of(ensemble, self.options_digest, position)
            });
        let state = if master_state == KnownState::Cancelled {
            EarlierTask::Absent
        } else if has_other_options && !can_update
            || self.has_newer_predecessor(number, Some(task), submitted)
            || self.is_outdated(position, submitted)
            || master_state == KnownState::Done
                && resume.mode == Resumed::Unchanged
                && self.plan.start.is_in_place
                && ensemble.lacks_output(position, &self.plan.output_dir)
        {
            EarlierTask::OpenOutdated
        } else if master_state == KnownState::Failed {
            EarlierTask::Failed
        } else {
            EarlierTask::Open
        };
        if state == EarlierTask::OpenOutdated {
            self.adoption.outdated.insert(task);
        } else if runs_again(state, resume.mode) {
            self.adoption.unsuccessful.insert(task);
        } else {
            let limit = resume.earlier.runs[submitted.run].start.running_max;
            if master_state == KnownState::Open
                && ensemble.running_max().is_some_and(|new_limit| Some(new_limit) != limit)
            {
                self.adoption.with_other_jobs_limit.insert(task);
            }
            self.joined_run = Some(submitted.run);
            self.adoption.to_adopt.push(AdoptedTask {
                number,
                task,
                place: Some(place),
                was_printed: false,
            });
        }
        state
    }

    /// Notes what the earlier attempts of a task have left behind, before the task runs again.
    fn prepare_rerun(&mut self, position: u64, history: &TaskHistory) {
        let appended = self.plan.ensemble.appended_outputs(position);
        self.comparison.findings.appended.extend(appended);
        self.recover(position, history);
    }

    /// Marks a task as recoverable if a local run may have left its result on this host. Either the
    /// task has no outcome yet, or its outputs were never written to their destinations.
    fn recover(&mut self, position: u64, history: &TaskHistory) {
        let (runs, start) = (&self.resume.earlier.runs, &self.plan.start);
        let unwritten = history
            .end
            .as_ref()
            .and_then(|(outcome, submitted)| Some((outcome.kept.as_deref()?, submitted)));
        // Results left on this host are matched only by their command, which does not tell runs
        // apart. So accept them only from the last run with this job log.
        let is_last = |open: &&Submitted| {
            runs[open.run + 1..].iter().all(|run| run.start.job_log != start.job_log)
        };
        let submitted =
            unwritten.map(|(_, submitted)| submitted).or(history.open.as_ref().filter(is_last));
        if let Some(submitted) = submitted
            .filter(|submitted| start.master.is_empty() && !self.is_outdated(position, submitted))
        {
            let number = self.plan.ensemble.number_of(position);
            self.adoption.recoverable.insert(
                number,
                (RunPart::of(runs[submitted.run].number), submitted.planned.number),
            );
            self.adoption
                .unwritten_outputs
                .extend(unwritten.map(|(outputs, _)| (number, outputs.clone())));
        }
    }

    fn is_outdated(&mut self, position: u64, submitted: &Submitted) -> bool {
        let compares_all = self.resume.mode == Resumed::Unchanged;
        self.comparison.is_outdated(position, submitted, compares_all)
            || compares_all && self.comparison.has_later_writer(submitted)
    }

    /// Returns whether the task `number` is older than one of its predecessors, which means that
    /// the predecessor was resubmitted. Compares task ids if the task has an id (`task`) at this
    /// master, and run numbers otherwise.
    fn has_newer_predecessor(
        &self,
        number: u64,
        task: Option<TaskId>,
        submitted: &Submitted,
    ) -> bool {
        let run = self.resume.earlier.runs[submitted.run].number;
        self.plan.predecessor_runs.get(number as usize - 1) > Some(&run)
            || self.plan.ensemble.dependencies_of(number).any(|dependency| match task {
                Some(task) => dependency.last > task,
                None => self.resume.predecessor_runs.get(&dependency.last) > Some(&run),
            })
    }

    /// Determines a task's state from the records and the job log. Also returns its edited outputs.
    ///
    /// An explicitly given job log decides which tasks have finished. Otherwise the log is used
    /// only for tasks without a record, which an earlier release ran.
    fn determine_state(
        &mut self,
        position: u64,
        history: Option<&TaskHistory>,
        logged: &LoggedEnds,
    ) -> (EarlierTask, Vec<String>) {
        let (resume, plan) = (self.resume, self.plan);
        let logged_success = logged.ends.get(&position).copied();
        // `None` if the task has no record, and `Some(None)` if its record has no outcome.
        let recorded = history.map(|history| history.end.as_ref());
        let success = recorded.flatten().filter(|(outcome, _)| outcome.failure.is_none());
        let last_recorded_success =
            || resume.earlier.has_succeeded(&recorded_command(&plan.ensemble, position));
        // `None` means that the task has not finished.
        let has_succeeded = match recorded {
            // Some outputs have not been written to their destinations yet.
            Some(Some((outcome, _))) if outcome.kept.is_some() => None,
            Some(outcome) if !logged.is_explicit => outcome.map(|_| success.is_some()),
            // Ignore the log entry. The records know this command line but have no outcome for this
            // task, so the entry belongs to another task with the same command line, or to an
            // outdated attempt.
            None | Some(None) if last_recorded_success().is_some() => None,
            // Trust the record, because the log has only the last task with this command, which may
            // have had other options.
            Some(Some(_)) if logged_success == last_recorded_success() => Some(success.is_some()),
            Some(_) | None => logged_success,
        };
        let state = match (has_succeeded, success) {
            (None, _) => EarlierTask::Absent,
            (Some(false), _) => EarlierTask::Failed,
            (Some(true), Some((outcome, _)))
                if self.ended_task(position).is_some()
                    && resume.overlapped.contains(&outcome.task) =>
            {
                EarlierTask::Failed
            }
            (Some(true), Some((outcome, _)))
                if resume.stored_outputs.lost.contains(&outcome.identity) =>
            {
                EarlierTask::LostOutput
            }
            // Check the disk for in-place tasks, whose output may have been deleted before the
            // outcome was recorded.
            (Some(true), Some(_))
                if plan.start.is_in_place
                    && plan.ensemble.lacks_output(position, &plan.output_dir) =>
            {
                EarlierTask::LostOutput
            }
            (Some(true), Some((outcome, submitted))) => {
                return self.comparison.check_successful_task(position, outcome, submitted);
            }
            (Some(true), None) if plan.ensemble.lacks_output(position, &plan.output_dir) => {
                EarlierTask::LostOutput
            }
            (Some(true), None) => {
                self.comparison.findings.uncompared += u64::from(resume.mode == Resumed::Unchanged);
                EarlierTask::Succeeded
            }
        };
        (state, Vec::new())
    }

    /// Marks leftover tasks for cancellation, because their results would overwrite this run's
    /// results. A leftover task belongs to a killed `muster run` with the same job log, and is not
    /// in the new plan.
    fn mark_leftovers_outdated(&mut self) {
        let (resume, job_log) = (self.resume, &self.plan.start.job_log);
        let planned_identities = BTreeSet::from_iter(resume.planned_identities.values());
        for (identity, (task, _)) in resume.at_master.iter().filter(|_| !job_log.is_empty()) {
            let run = resume.earlier.tasks[identity]
                .open
                .as_ref()
                .map(|open| &resume.earlier.runs[open.run]);
            if resume.pending.contains_key(task)
                && !planned_identities.contains(identity)
                && run.is_some_and(|run| run.start.job_log == *job_log && !run.is_running)
            {
                self.adoption.outdated.insert(*task);
            }
        }
    }
}
