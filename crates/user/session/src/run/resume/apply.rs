//! Turns the actions for a step's rows into changes of its plan.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use muster_plan::ensemble::Fingerprinter;
use muster_proto::diagnostic::CommandError;
use muster_proto::task::TaskChanges;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::{KnownState, OptionChanges};
use muster_study::decision::{Action, Predecessors, Reason, RowState, Wish};
use muster_study::records::recorded_run::EntryReader;
use muster_study::records::run_record::{Acceptance, Settlement};
use muster_study::records::submitted_tasks::RunPart;
use muster_study::records::updates::{EncodedChanges, RunUpdate};
use muster_study::study::{Row, Standing, Try};

use super::{Conflict, PlannedStep, Resume};
use crate::FileError;
use crate::run::adoption::AdoptedTask;
use crate::run::{OnDoneTask, ReusedTask};
use crate::submit::plan_recorder::options_of;

pub(super) fn apply(
    resume: &Resume,
    step: &mut PlannedStep,
    common: &Predecessors,
) -> Result<(), CommandError> {
    let mut applier = Applier {
        resume,
        reader: EntryReader::default(),
        skipped: BTreeSet::new(),
        updates: BTreeMap::new(),
        kept_runs: BTreeSet::new(),
        joined_run: None,
        fingerprinter: None,
        running: HashSet::new(),
        has_failed_predecessor: resume.has_unsuccessful(common),
        step,
    };
    for position in 0..applier.step.identities.len() {
        applier.apply_to_row(position)?;
    }
    applier.finish()
}

struct Applier<'a> {
    resume: &'a Resume,
    step: &'a mut PlannedStep,
    reader: EntryReader,
    /// The positions of the rows that this command neither submits nor waits for.
    skipped: BTreeSet<u64>,
    /// The options that rows inherit, by their numbers.
    updates: BTreeMap<u64, EncodedChanges>,
    /// The indices of the runs whose results are kept.
    kept_runs: BTreeSet<usize>,
    /// The index of a run with unfinished rows. The new tasks join it to share its limits.
    joined_run: Option<usize>,
    fingerprinter: Option<Fingerprinter>,
    /// The identities of the rows that run.
    running: HashSet<u64>,
    /// Whether a predecessor of all rows has not succeeded.
    has_failed_predecessor: bool,
}

impl Applier<'_> {
    fn apply_to_row(&mut self, position: usize) -> Result<(), FileError> {
        let study = &self.resume.study;
        let identity = self.step.identities[position];
        let facts = &self.resume.row_facts[self.step.first_slot + position];
        let row = study.row(identity);
        let action = self.step.actions[position].clone();
        let runs = matches!(action, Action::Run(_));
        if !runs {
            self.step.notes.lost_inputs.remove(&(position as u64));
        }
        let is_listed = match row {
            _ if runs || self.step.retry.is_none() => true,
            Some(row) if facts.wish == Wish::Leave => self.step.replaced == Some(row.step),
            Some(row) => row.is_wanted() || facts.wish == Wish::Update,
            None => false,
        };
        if is_listed {
            self.step.plan.adoption.inherited.push(identity);
            self.step.plan.adoption.is_redefined |=
                !runs && row.is_none_or(|row| !row.is_wanted()) && facts.wish != Wish::Leave;
        }
        let start = &self.step.plan.start;
        if let Some(row) = row.filter(|_| start.step.is_some() && !start.is_in_place) {
            self.resume.plan_leftovers(self.step, row, runs, &mut self.reader)?;
        }
        let position = position as u64;
        match action {
            Action::Run(reason) => return self.run(position, row, &reason),
            Action::Refuse(reason) => {
                let label = self.step.plan.label(position);
                self.step.notes.refused.entry(reason).or_default().push(label);
                self.skipped.insert(position);
                return Ok(());
            }
            Action::Accept => row.into_iter().for_each(|row| self.accept(position, row)),
            Action::Keep | Action::Adopt => {}
        }
        if facts.is_pending && facts.wish != Wish::Leave {
            self.adopt(position, row)
        } else {
            self.skipped.insert(position);
            if let Some(path) = facts.deleted.as_ref().filter(|_| self.step.retry.is_some()) {
                self.step.notes.deleted.insert(path.to_string());
            }
            self.step.notes.left += u64::from(
                facts.wish == Wish::Follow
                    && matches!(facts.state, RowState::Failed | RowState::Stopped)
                    && row.is_some_and(Row::is_wanted),
            );
            self.step.notes.failed +=
                u64::from(facts.state == RowState::Failed && self.step.retry.is_none());
            row.filter(|_| facts.wish == Wish::Update)
                .map_or(Ok(()), |row| self.keep(position, row))
        }
    }

    fn keep(&mut self, position: u64, row: &Row) -> Result<(), FileError> {
        let study = &self.resume.study;
        let Some(outcome) = row.outcome() else {
            return Ok(());
        };
        self.step
            .plan
            .adoption
            .finished_tasks
            .extend(outcome.task.map(|task| (position + 1, task)));
        if outcome.state != KnownState::Done {
            return Ok(());
        }
        self.kept_runs.insert(outcome.run);
        let notes = &mut self.step.notes;
        if let Some(run) =
            row.unfinished_in_run().filter(|_| row.current().state != KnownState::Done)
        {
            notes.unrepeated += 1;
            notes.interrupted_run = study.runs[run].number;
            notes.settlements.add(&study.runs, row, Settlement::EarlierKept);
        }
        // The user has returned to this command, so its unsuccessful replacement was a mistake.
        if let Standing::ReplacedBy(owner) = row.standing
            && study.rows[owner].current().is_unsuccessful()
        {
            notes.settlements.add(&study.runs, &study.rows[owner], Settlement::Dismissed);
        }
        self.note_reused(position, outcome)
    }

    fn adopt(&mut self, position: u64, row: Option<&Row>) -> Result<(), FileError> {
        let last = row.and_then(Row::last_planned).filter(|last| last.is_pending);
        self.joined_run = last.map(|last| last.run).or(self.joined_run);
        let task = last.and_then(|last| last.task).or(self
            .step
            .unrecorded
            .matched
            .get(&position)
            .copied());
        let Some(task) = task.filter(|_| self.step.retry.is_none() || self.step.plan.is_awaited)
        else {
            self.skipped.insert(position);
            return Ok(());
        };
        let place = last.and_then(|last| last.place(&self.resume.study.runs));
        let adopted = AdoptedTask { number: position + 1, task, place, was_printed: false };
        self.step.plan.adoption.to_adopt.push(adopted);
        last.map_or(Ok(()), |last| self.note_reused(position, last))
    }

    /// Gives a map what it needs to return the result of an earlier task.
    fn note_reused(&mut self, position: u64, one: &Try) -> Result<(), FileError> {
        if self.step.plan.start.is_map() && self.step.retry.is_none() {
            let run = self.resume.study.run_of(one);
            let planned = one.planned.map(|offset| self.reader.planned(run, offset)).transpose()?;
            let end = one.end.map(|offset| self.reader.end(run, offset)).transpose()?;
            let reused = ReusedTask { run: run.number, planned: planned.unwrap_or_default(), end };
            self.step.plan.adoption.reused.insert(position + 1, reused);
        }
        Ok(())
    }

    /// Notes the present stamp of a row for the record of its last try.
    fn accept(&mut self, position: u64, row: &Row) {
        let study = &self.resume.study;
        let plan = &self.step.plan;
        let one = row
            .last_planned()
            .filter(|last| last.is_pending)
            .or(row.outcome())
            .unwrap_or(row.current());
        let fingerprinter =
            self.fingerprinter.get_or_insert_with(|| Fingerprinter::new(&plan.start));
        let mut read = |position| {
            let mut files = fingerprinter.read(&plan.ensemble, position);
            plan.ensemble.add_site_digests(&mut files);
            files
        };
        let accepted = self.step.notes.accepted.entry(study.run_of(one).number);
        let accepted = accepted.or_insert_with(|| Acceptance {
            newest_run: study.runs.last().map_or(0, |run| run.number),
            shared: read(None),
            rows: BTreeMap::new(),
            doubted: self.resume.lost_files(one.run, &plan.start).into_iter().collect(),
        });
        let definition = plan.identities.definition_of(&plan.ensemble, position + 1);
        accepted.rows.insert(row.identity, (definition, read(Some(position))));
    }

    fn run(&mut self, position: u64, row: Option<&Row>, reason: &Reason) -> Result<(), FileError> {
        let facts = &self.resume.row_facts[self.step.first_slot + position as usize];
        self.step.notes.count_reason(reason);
        self.running.insert(self.step.identities[position as usize]);
        let mut changes = row.and_then(|row| self.inherited_changes(position, row));
        let has_own_failure = facts.state == RowState::Failed
            && !self.has_failed_predecessor
            && !self.resume.has_unsuccessful(&facts.predecessors);
        // A row that only follows its predecessor keeps its options.
        if let Some(retry) =
            self.step.retry.as_ref().filter(|_| *reason != Reason::Predecessor || has_own_failure)
            && retry.changes != OptionChanges::default()
        {
            changes =
                Some(changes.unwrap_or_default().followed_by(TaskChanges::from(retry.changes)));
        }
        self.updates.extend(changes.map(|changes| (position + 1, EncodedChanges::of(&changes))));
        let is_continued = self.step.plan.ensemble.has_checkpoints()
            && self.resume.plan_checkpoint(self.step, position, reason, &mut self.reader)?;
        let Some(row) = row else {
            return Ok(());
        };
        let adoption = &mut self.step.plan.adoption;
        if let Some(task) =
            row.current().task.filter(|_| self.step.notes.lost_inputs.contains_key(&position))
        {
            let place = row.current().place(&self.resume.study.runs);
            let number = position + 1;
            adoption.to_continue.push(AdoptedTask { number, task, place, was_printed: false });
        }
        adoption
            .earlier_tasks
            .extend(row.current().task.map(|task| (position + 1, (task, row.current().state))));
        let pending = row.last_planned().filter(|last| last.is_pending && last.end.is_none());
        match pending.and_then(|last| Some((last.task?, last.state))) {
            Some((task, KnownState::Open)) => drop(adoption.outdated.insert(task)),
            // A retry leaves the reports of failures to the next wait.
            Some((task, state))
                if state == KnownState::Done || self.step.retry.is_none() && !is_continued =>
            {
                adoption.unsuccessful.insert(task);
            }
            Some(_) | None => {}
        }
        self.resume.plan_appended_outputs(self.step, position, row, &mut self.reader)?;
        if facts.state != RowState::Succeeded && self.step.plan.start.master.is_empty() {
            self.recover(position, row)?;
        }
        Ok(())
    }

    /// Marks a row as recoverable if a local run may have left its result on this host. Either the
    /// task has no outcome yet, or its outputs were never written to their destinations.
    fn recover(&mut self, position: u64, row: &Row) -> Result<(), FileError> {
        let runs = &self.resume.study.runs;
        let facts = &self.resume.row_facts[self.step.first_slot + position as usize];
        let Some((last, number)) = row.last_planned().and_then(|last| Some((last, last.number?)))
        else {
            return Ok(());
        };
        let end = last.end.map(|offset| self.reader.end(&runs[last.run], offset)).transpose()?;
        let plan = &mut self.step.plan;
        // Results left on this host are matched only by their command, which does not tell runs
        // apart. So accept them only from the last run with this job log.
        let is_open = last.end.is_none()
            && !last.is_withdrawn
            && runs[last.run + 1..].iter().all(|run| run.start.job_log != plan.start.job_log);
        let unwritten = end.and_then(|end| end.kept);
        if facts.change.is_none() && (is_open || unwritten.is_some()) {
            plan.adoption
                .recoverable
                .insert(position + 1, (RunPart::of(runs[last.run].number), number));
            plan.adoption
                .unwritten_outputs
                .extend(unwritten.map(|outputs| (position + 1, *outputs)));
        }
        Ok(())
    }

    /// Returns what `muster update` or a retry has changed for a row's last try. As for an adopted
    /// task, an option that differs from the previous command takes precedence.
    fn inherited_changes(&mut self, position: u64, row: &Row) -> Option<TaskChanges> {
        let last = row.last();
        let run = self.resume.study.run_of(last);
        let plan = &self.step.plan;
        let updates = run.updates_of(last.number)?;
        if self.step.retry.is_some() {
            return Some(updates);
        }
        // A local run has other workers, for which the update was not meant.
        if plan.start.master.is_empty() {
            return None;
        }
        let previous = run.start.options.as_ref();
        // Only the digest can show a change of the options of single rows.
        if previous.is_none() || plan.ensemble.has_row_requests() {
            let digest = self.reader.planned(run, last.planned?).ok()?.options;
            let present = options_of(&plan.ensemble, plan.ensemble.options_digest(), position);
            if digest.is_some_and(|digest| digest != present) {
                return None;
            }
        }
        let options = plan.ensemble.common_options();
        let differences = previous.map(|previous| options.without_unchanged(&previous.decode()));
        Some(updates.followed_by(differences.unwrap_or_default()))
    }

    fn finish(mut self) -> Result<(), CommandError> {
        self.decide_on_done()?;
        let Applier {
            resume,
            step,
            mut reader,
            skipped,
            updates,
            kept_runs,
            joined_run,
            running,
            ..
        } = self;
        let notes = &mut step.notes;
        let further = step.row_count - step.identities.len() as u64;
        if further > 0 {
            *notes.reasons.entry("new").or_default() += further;
        }
        for run in kept_runs.into_iter().filter(|_| !resume.policy.keeps_outdated) {
            notes.unnamed.extend(resume.changed_unnamed_files(run, &mut reader)?);
        }
        let overwritten = notes.edited.extract_if(.., |_, row| running.contains(row));
        notes.overwritten = overwritten.map(|(path, _)| path).collect();
        notes.has_blocked_output = step.stored_outputs.has_changed && !resume.policy.keeps_outdated;
        notes.warnings.append(&mut step.stored_outputs.warnings);
        if let Some((name, path)) = step.plan.start.step.as_ref().zip(notes.deleted.first()) {
            let more = if notes.deleted.len() > 1 { " and further outputs are" } else { " is" };
            notes
                .warnings
                .push(format!("{path}{more} missing; if you need it, run `muster retry @{name}`"));
        }
        let plan = &mut step.plan;
        plan.adoption.outdated.extend(step.unrecorded.unmatched.ranges());
        plan.adoption.is_retry = step.retry.is_some();
        let key = joined_run.and_then(|run| resume.study.runs[run].start.key);
        if let Some(key) = key.filter(|_| plan.ensemble.has_shared_limits()) {
            plan.ensemble_mut().join_submit(key);
        }
        plan.ensemble_mut().inherit_updates(RunUpdate::group(updates));
        plan.ensemble_mut().skip(skipped);
        Ok(())
    }

    /// Removes the `--on-done` task from the plan, if an earlier one is kept.
    fn decide_on_done(&mut self) -> Result<(), FileError> {
        let study = &self.resume.study;
        let Some(planned) = self.step.plan.on_done.clone() else {
            return Ok(());
        };
        let steps = HashSet::<usize>::from_iter(
            self.resume.rows_of(self.step).map(|row| row.step).chain(self.step.replaced),
        );
        let rows =
            steps.iter().flat_map(|step| &study.steps[*step].rows).map(|index| &study.rows[*index]);
        let row = rows.filter(|row| row.last().is_on_done).max_by_key(|row| row.last().order);
        let Some((row, offset)) = row.and_then(|row| Some((row, row.last().planned?))) else {
            return Ok(());
        };
        let last = row.last();
        let run = study.run_of(last);
        let earlier = self.reader.planned(run, offset)?;
        let is_wanted = self.step.retry.as_ref().is_none_or(|retry| {
            retry.selected.contains(&row.identity)
                || retry.reach == super::Reach::Whole && !row.is_dismissed()
        });
        let is_kept = match last.state {
            // The command must also wait for the new tasks, and see their results.
            _ if !self.running.is_empty() || earlier.on_done.as_ref() != Some(&planned.command) => {
                false
            }
            KnownState::Open | KnownState::Done => true,
            KnownState::Failed if self.resume.policy.keeps_failures => true,
            KnownState::Failed | KnownState::Cancelled | KnownState::Forgotten => !is_wanted,
        };
        let plan = &mut self.step.plan;
        plan.adoption.inherited.push(row.identity);
        let obsolete =
            last.task.filter(|_| !is_kept && last.is_pending && last.state != KnownState::Done);
        plan.adoption.unsuccessful.extend(obsolete.map(|task| (task, task)));
        let unfinished = self
            .resume
            .study
            .rows_of_step(row.step)
            .map(Row::current)
            .filter(|one| one.state == KnownState::Open);
        let unfinished =
            TaskSet::of(unfinished.filter_map(|one| one.task)).difference(&plan.adoption.outdated);
        // Without other tasks there is no new run to record the task in.
        let earlier_run = self.running.is_empty().then_some(run.number);
        plan.on_done = (!is_kept).then(|| OnDoneTask {
            identity: row.identity,
            number: earlier_run.map_or(planned.number, |_| earlier.number),
            earlier_run,
            unfinished,
            ..planned
        });
        Ok(())
    }
}

impl Resume {
    fn has_unsuccessful(&self, predecessors: &Predecessors) -> bool {
        let mut states = predecessors.required.iter().map(|slot| self.row_facts[*slot].state);
        states.any(|state| matches!(state, RowState::Failed | RowState::Stopped))
    }

    /// Forgets the rows that the plan's step no longer has, and cancels the tasks whose results would
    /// overwrite the new ones.
    pub(super) fn drop_rows(&self, step: &mut PlannedStep) -> Result<(), CommandError> {
        let study = &self.study;
        let planned = HashSet::<u64>::from_iter(step.identities.iter().copied());
        let resumed = BTreeSet::from_iter(self.rows_of(step).map(|row| row.step));
        let mut earlier = resumed.iter().flat_map(|step| study.rows_of_step(*step));
        let leaves_out =
            step.retry.is_none() && earlier.any(|row| !planned.contains(&row.identity));
        let plan = &mut step.plan;
        let gone = step.replaced.iter().flat_map(|step| study.rows_of_step(*step));
        let gone = Vec::from_iter(gone.filter(|row| !planned.contains(&row.identity)));
        let files = std::cell::LazyCell::new(|| plan.owned_files());
        let mut corrected = TaskSet::default();
        let mut dropped = TaskSet::default();
        for row in &gone {
            let run = row.unfinished_in_run().map(|run| &study.runs[run]);
            if let Some(run) = run.filter(|run| run.is_running && row.current().task.is_none()) {
                return Err(Conflict::Running(run.number).into());
            }
            let Some(task) = row.current().task.filter(|_| row.current().is_pending) else {
                continue;
            };
            let mut owned = study.owned_files(row).peekable();
            let is_corrected = owned.peek().is_some() && owned.all(|file| files.contains(&file));
            match (row.current().state, is_corrected) {
                (KnownState::Open, true) => drop(corrected.insert(task)),
                (KnownState::Open, false) => drop(dropped.insert(task)),
                (_, _) => {}
            }
        }
        if !dropped.is_empty() {
            return Err(Conflict::Dropped(dropped).into());
        }
        // The pending tasks of a killed `muster run` with the same job log are no longer wanted.
        let job_log =
            Some(&plan.start.job_log).filter(|path| !path.is_empty() && step.retry.is_none());
        for row in study.rows.iter().take_while(|_| job_log.is_some()) {
            if let Some(last) =
                row.last_planned().filter(|last| last.is_pending && last.end.is_none())
                && !planned.contains(&row.identity)
                && Some(&study.run_of(last).start.job_log) == job_log
                && !study.run_of(last).is_running
            {
                corrected.extend(last.task.map(|task| (task, task)));
                plan.adoption.leftovers.add(&study.runs, row, Settlement::Dismissed);
            }
        }
        step.notes.forgotten = gone.len() as u64;
        // Their order counts too, because `{@NAME}` follows it.
        let mut later = step.identities.iter();
        let mut recorded = step.replaced.iter().flat_map(|step| study.rows_of_step(*step));
        let has_other_rows = !recorded.all(|row| later.any(|identity| *identity == row.identity));
        plan.adoption.is_redefined =
            leaves_out || has_other_rows || plan.start.step.is_some() && step.retry.is_none();
        plan.adoption.outdated = corrected;
        Ok(())
    }
}
