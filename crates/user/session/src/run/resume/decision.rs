//! Decides for each planned task whether a resume keeps it, adopts it or runs it.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::earlier_work::{EarlierTask, Resumed, runs_again};
use muster_proto::wire::KnownState;
use muster_study::earlier_runs::{EarlierRuns, Submitted, TaskHistory};
use muster_study::records::recorded_run::EntryReader;
use muster_study::records::run_record::{Settlement, TaskEntry};
use muster_study::records::submitted_tasks::RunPart;
use muster_study::records::updates::{EncodedChanges, RunUpdate};
use muster_study::study::{Row, Try};

use super::{LoggedEnds, Resume, is_mistake, last_planned};
use crate::FileError;
use crate::run::adoption::{AdoptedTask, Adoption};
use crate::run::changes::Comparison;
use crate::run::unnamed_files::KeptCounts;
use crate::run::{OnDoneTask, ResumeNotes, ReusedTask, RunPlan, UnnamedChanges};
use crate::submit::plan_recorder::{options_of, recorded_command};

/// Decides about all tasks, and changes `plan` accordingly.
pub(super) fn decide(
    resume: &Resume,
    earlier: &EarlierRuns,
    plan: &mut RunPlan,
    logged: &LoggedEnds,
) -> Result<ResumeNotes, CommandError> {
    let identities = resume.planned_identities.values().copied().collect();
    let mut decision = Decision {
        comparison: Comparison::new(plan, earlier, identities),
        adoption: Adoption { outdated: resume.unrecorded.unmatched.clone(), ..Adoption::default() },
        options_digest: plan.ensemble.options_digest(),
        joined_run: None,
        kept_counts: KeptCounts::new(),
        unfinished_predecessor_run: last_unfinished_predecessor_run(resume, earlier)
            .filter(|_| plan.ensemble.sends_whole_directory()),
        resume,
        earlier,
        plan,
    };
    let skipped: BTreeSet<u64> = if let Some(rest) = &plan.rest {
        (0..plan.ensemble.task_count())
            .filter(|position| decision.is_finished(*position, &rest.rows))
            .collect()
    } else {
        decision.mark_leftovers_outdated();
        let known_positions = (resume.planned_identities.keys())
            .chain(logged.ends.keys())
            .chain(resume.unrecorded.matched.keys());
        let known_positions = BTreeSet::from_iter(known_positions.copied());
        known_positions.into_iter().filter(|position| decision.is_kept(*position, logged)).collect()
    };
    let updates = decision.pass_on_rows(&skipped)?;
    let on_done = decision.decide_on_done(skipped.len() as u64)?;
    let Decision { comparison, adoption, joined_run, kept_counts, .. } = decision;
    let mut notes = comparison.findings;
    notes.unnamed = UnnamedChanges::find(plan, earlier, &comparison.related_runs, &kept_counts)?;
    // Join the earlier submit, so that the new tasks share its concurrency and rate limits with the
    // adopted tasks.
    if let Some(key) = joined_run
        .and_then(|run| earlier.runs[run].start.key)
        .filter(|_| plan.ensemble.has_shared_limits())
    {
        plan.ensemble_mut().join_submit(key);
    }
    (plan.adoption, plan.on_done) = (adoption, on_done);
    plan.ensemble_mut().inherit_updates(updates);
    plan.ensemble_mut().skip(skipped);
    Ok(notes)
}

fn last_unfinished_predecessor_run(resume: &Resume, earlier: &EarlierRuns) -> Option<u64> {
    let run_numbers: HashSet<u64> = resume.predecessor_runs.values().copied().collect();
    let open = earlier.tasks.values().filter_map(|task| task.open.as_ref());
    open.map(|open| earlier.runs[open.run].number).filter(|run| run_numbers.contains(run)).max()
}

/// The working state of [`decide`].
struct Decision<'a> {
    resume: &'a Resume,
    earlier: &'a EarlierRuns,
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

impl<'a> Decision<'a> {
    /// Decides what to do with the task at `position`, and returns whether its earlier outcome is kept.
    fn is_kept(&mut self, position: u64, logged: &LoggedEnds) -> bool {
        let resume = self.resume;
        let number = self.plan.ensemble.number_of(position);
        let identity = resume.planned_identities.get(&position);
        let history = identity.map(|identity| &self.earlier.tasks[identity]);
        if let Some(state) = self.adopt_pending(position) {
            // `Absent` means that the pending task was cancelled. An older success may then still
            // be valid, which is checked below.
            if state != EarlierTask::Absent {
                return false;
            }
        } else if let Some(&task) = resume
            .unrecorded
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
                        > Some(self.earlier.runs[submitted.run].number)
            })
        {
            state = EarlierTask::OlderInput;
        }
        // An interrupted run was going to repeat the task, so an outdated result is not kept.
        let was_due_to_rerun = history.is_some_and(|history| history.unfinished_in_run.is_some());
        let is_outdated = matches!(state, EarlierTask::OlderInput | EarlierTask::LostOutput);
        // A cancelled try stands for the row, and not an earlier failure.
        let is_cancelled = |last: &Try| last.task.is_some() && last.state == KnownState::Cancelled;
        if state == EarlierTask::Failed
            && self.row_at(position).map(Row::last).is_some_and(is_cancelled)
        {
            state = EarlierTask::Absent;
        }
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
            self.note_reused(number, submitted, Some(outcome));
            let notes = &mut self.comparison.findings;
            if let Some(run) = history.and_then(|history| history.unfinished_in_run) {
                notes.unrepeated += 1;
                notes.interrupted_run = self.earlier.runs[run].number;
                if let Some(row) = resume.study.row(outcome.identity) {
                    notes.settlements.add(&self.earlier.runs, row, Settlement::EarlierKept);
                }
            }
            // The user has returned to this command, so a retry must not run its replacement.
            let row = resume.study.row(outcome.identity).filter(|row| row.is_replaced());
            let later = row.map(|row| resume.study.latest_of(row));
            if let Some(later) = later.filter(|later| is_mistake(later)) {
                notes.settlements.add(&self.earlier.runs, later, Settlement::Dismissed);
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
            self.prepare_rerun(position, &self.earlier.tasks[identity]);
        }
        false
    }

    fn row_at(&self, position: u64) -> Option<&'a Row> {
        self.resume.study.row(*self.resume.planned_identities.get(&position)?)
    }

    /// Returns the master's id of the task whose outcome is recorded for `position`.
    fn ended_task(&self, position: u64) -> Option<TaskId> {
        self.row_at(position)?.outcome()?.task
    }

    /// Calls [`Decision::adopt`] if the master has an open task or an undelivered result for
    /// `position`.
    fn adopt_pending(&mut self, position: u64) -> Option<EarlierTask> {
        let row = self.row_at(position)?;
        let (task, last) = pending_try(row)?;
        let submitted = self.earlier.tasks[&row.identity].last.as_ref()?;
        (!self.resume.unrecorded.unmatched.contains(task))
            .then(|| self.adopt(position, task, last, submitted))
    }

    /// Adopts or replaces a task that the master has. Returns its state.
    fn adopt(
        &mut self,
        position: u64,
        task: TaskId,
        last: &Try,
        submitted: &Submitted,
    ) -> EarlierTask {
        let resume = self.resume;
        let ensemble = &self.plan.ensemble;
        let number = ensemble.number_of(position);
        let master_state = last.state;
        let can_update = master_state == KnownState::Open
            && resume.fixed_options.is_some()
            && resume.fixed_options == self.earlier.runs[submitted.run].start.fixed_options;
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
            self.joined_run = Some(submitted.run);
            self.note_reused(number, submitted, None);
            self.adoption.to_adopt.push(AdoptedTask {
                number,
                task,
                place: last.place(&self.earlier.runs),
                was_printed: false,
            });
        }
        state
    }

    fn note_reused(&mut self, number: u64, submitted: &Submitted, end: Option<&TaskEntry>) {
        if self.plan.start.is_map() {
            let run = self.earlier.runs[submitted.run].number;
            let planned = (*submitted.planned).clone();
            self.adoption.reused.insert(number, ReusedTask { run, planned, end: end.cloned() });
        }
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
        let runs = &self.earlier.runs;
        let start = &self.plan.start;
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
        let run = self.earlier.runs[submitted.run].number;
        self.plan.predecessor_runs.get(number as usize - 1) > Some(&run)
            || self.plan.ensemble.dependencies_of(number).any(|dependency| match task {
                Some(task) => dependency.last > task,
                None => self.resume.predecessor_runs.get(&dependency.last) > Some(&run),
            })
    }

    /// Determines a task's state from the records and the job log. Also returns its edited outputs.
    ///
    /// An explicitly given job log decides which tasks have finished. Otherwise the log is used
    /// only for tasks without a record.
    fn determine_state(
        &mut self,
        position: u64,
        history: Option<&TaskHistory>,
        logged: &LoggedEnds,
    ) -> (EarlierTask, Vec<String>) {
        let resume = self.resume;
        let plan = self.plan;
        let logged_success = logged.ends.get(&position).copied();
        // `None` if the task has no record, and `Some(None)` if its record has no outcome.
        let recorded = history.map(|history| history.end.as_ref());
        let success = recorded.flatten().filter(|(outcome, _)| outcome.failure.is_none());
        let last_recorded_success =
            || self.earlier.has_succeeded(&recorded_command(&plan.ensemble, position));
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
        let resume = self.resume;
        let job_log = &self.plan.start.job_log;
        let planned_identities = BTreeSet::from_iter(resume.planned_identities.values());
        for row in resume.study.rows.iter().filter(|_| !job_log.is_empty()) {
            if let Some((task, last)) = pending_try(row)
                && !planned_identities.contains(&row.identity)
                && self.earlier.runs[last.run].start.job_log == *job_log
                && !self.earlier.runs[last.run].is_running
            {
                self.adoption.outdated.insert(task);
                let settlements = &mut self.comparison.findings.settlements;
                settlements.add(&self.earlier.runs, row, Settlement::Dismissed);
            }
        }
    }

    /// Lists the kept and the adopted rows in the new run. Returns the updates that the other rows
    /// inherit, and notes which of them lose a checkpoint.
    fn pass_on_rows(&mut self, skipped: &BTreeSet<u64>) -> Result<Vec<RunUpdate>, FileError> {
        let adopted =
            HashSet::<u64>::from_iter(self.adoption.to_adopt.iter().map(|task| task.number));
        let mut updates = BTreeMap::new();
        let mut reader = EntryReader::default();
        for &position in self.resume.planned_identities.keys() {
            let (Some(row), number) =
                (self.row_at(position), self.plan.ensemble.number_of(position))
            else {
                continue;
            };
            if skipped.contains(&position) || adopted.contains(&number) {
                self.adoption.inherited.push(row.identity);
            } else {
                updates
                    .extend(self.inherited_update(position, row).map(|changes| (number, changes)));
                self.note_restart(position, row, &mut reader)?;
            }
        }
        Ok(RunUpdate::group(updates))
    }

    /// Returns what `muster update` has changed for a row's last try. As for an adopted task, an
    /// option that differs from the previous command takes precedence.
    fn inherited_update(&self, position: u64, row: &Row) -> Option<EncodedChanges> {
        let run = &self.earlier.runs[row.last().run];
        let ensemble = &self.plan.ensemble;
        // A local run has other workers, for which the update was not meant.
        let updates =
            run.updates_of(row.last().number).filter(|_| !self.plan.start.master.is_empty())?;
        let options = ensemble.common_options();
        let previous = run.start.options.as_ref();
        let has_other_options = || {
            let planned = self.earlier.tasks[&row.identity].last.as_ref();
            let digest = planned.and_then(|last| last.planned.options);
            digest
                .is_some_and(|digest| digest != options_of(ensemble, self.options_digest, position))
        };
        // Only the digest can show a change of the options of single rows.
        if (previous.is_none() || ensemble.has_row_requests()) && has_other_options() {
            return None;
        }
        let differences = previous.map(|previous| options.without_unchanged(&previous.decode()));
        Some(EncodedChanges::of(&updates.followed_by(differences.unwrap_or_default())))
    }

    /// Counts a row that starts from the beginning, although its last try had checkpoints. An
    /// in-place task finds its saved files by itself, and so does a command that names one of them.
    fn note_restart(
        &mut self,
        position: u64,
        row: &Row,
        reader: &mut EntryReader,
    ) -> Result<(), FileError> {
        let has_checkpoints = self.plan.ensemble.has_checkpoints() && !self.plan.start.is_in_place;
        let Some(last) =
            last_planned(row).filter(|last| has_checkpoints && last.state != KnownState::Done)
        else {
            return Ok(());
        };
        let end =
            last.end.map(|offset| reader.end(&self.earlier.runs[last.run], offset)).transpose()?;
        let saved = end.map(|end| end.touched).unwrap_or_default();
        let at_master =
            last.task.and_then(|task| Some((task, self.resume.interrupted.get(&task)?)));
        let has_started = !saved.is_empty() || at_master.is_some() || last.may_have_started;
        if has_started && !self.comparison.reads_any(position, &saved) {
            let notes = &mut self.comparison.findings;
            notes.restarted += 1;
            let continuable = at_master.filter(|(_, task)| task.can_continue);
            notes.continuable.extend(continuable.map(|(task, _)| (task, task)));
        }
        Ok(())
    }

    /// Returns the `--on-done` task to submit, or `None` if an earlier one is kept or adopted.
    fn decide_on_done(&mut self, skipped_count: u64) -> Result<Option<OnDoneTask>, FileError> {
        let Some(mut planned) = self.plan.on_done.clone() else {
            return Ok(None);
        };
        let Some((row, offset)) =
            self.find_on_done_row().and_then(|row| Some((row, row.last().planned?)))
        else {
            return Ok(Some(planned));
        };
        let last = row.last();
        let run = &self.earlier.runs[row.last().run];
        let earlier = EntryReader::default().planned(run, offset)?;
        self.adoption.inherited.push(row.identity);
        let reused_count = skipped_count + self.adoption.to_adopt.len() as u64;
        let state = match last.state {
            // The command must also wait for the new tasks, and see their results.
            _ if reused_count < self.plan.ensemble.task_count() => EarlierTask::OpenOutdated,
            _ if earlier.on_done.as_ref() != Some(&planned.command) => EarlierTask::OpenOutdated,
            KnownState::Open => EarlierTask::Open,
            KnownState::Done => EarlierTask::Succeeded,
            KnownState::Failed => EarlierTask::Failed,
            KnownState::Cancelled | KnownState::Forgotten => EarlierTask::Absent,
        };
        if !runs_again(state, self.resume.mode) {
            return Ok(None);
        }
        let obsolete = last.task.filter(|_| last.is_pending && last.state != KnownState::Done);
        self.adoption.unsuccessful.extend(obsolete.map(|task| (task, task)));
        (planned.identity, planned.number) = (row.identity, earlier.number);
        Ok(Some(OnDoneTask { earlier_run: Some(run.number), ..planned }))
    }

    /// Returns the latest `--on-done` row of the runs that have some of the planned rows.
    fn find_on_done_row(&self) -> Option<&'a Row> {
        let planned = HashSet::<&u64>::from_iter(self.resume.planned_identities.values());
        let tries = self.resume.planned_rows().flat_map(|row| &row.tries);
        let runs_with_tries = HashSet::<usize>::from_iter(tries.map(|one| one.run));
        self.resume.study.rows.iter().rfind(|row| {
            let last = row.last();
            let inherited = &self.earlier.runs[row.last().run].inherited;
            last.is_on_done
                && (runs_with_tries.contains(&last.run)
                    || inherited.iter().any(|identity| planned.contains(identity)))
        })
    }
}

/// Returns a row's task that is unfinished at the master, or whose result is only there.
fn pending_try(row: &Row) -> Option<(TaskId, &Try)> {
    let last = last_planned(row).filter(|last| last.is_pending && last.end.is_none())?;
    Some((last.task?, last))
}
