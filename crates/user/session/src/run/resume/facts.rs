//! Gathers the facts about the rows of a planned step.

use std::collections::{HashMap, HashSet};

use muster_proto::diagnostic::CommandError;
use muster_proto::wire::KnownState;
use muster_study::decision::{Reason, RowFacts, RowState, StepFacts, Wish};
use muster_study::dependency::count_common;
use muster_study::records::recorded_run::EntryReader;
use muster_study::records::run_record::{PlannedTask, TaskEntry};
use muster_study::study::{Row, Standing, Try};

use super::doubts::Doubts;
use super::stamps::{LostInput, RecordedTry, Stamps};
use super::{PlannedStep, Reach, Resume, ResumeNotes};
use crate::FileError;
use crate::submit::plan_recorder::{options_of, recorded_command};

/// The facts about one step.
pub(super) struct Gathered {
    pub step: StepFacts,
    pub rows: Vec<RowFacts>,
    pub notes: ResumeNotes,
    /// The files that the rows name.
    pub named_files: HashSet<String>,
}

pub(super) fn gather(resume: &Resume, step: &PlannedStep) -> Result<Gathered, CommandError> {
    let mut gatherer = Gatherer {
        resume,
        step,
        stamps: Stamps::new(resume, step),
        doubts: Doubts::new(resume, step),
        reader: EntryReader::default(),
        options_digests: std::cell::OnceCell::new(),
        common_count: count_common(step.plan.ensemble.dependencies()),
        has_dropped_by_run: HashMap::new(),
        has_lost_selected: step.retry.as_ref().is_some_and(|retry| {
            step.identities.iter().filter(|identity| retry.selected.contains(identity)).count()
                < retry.selected.len()
        }),
    };
    let positions = 0..step.identities.len() as u64;
    let rows =
        positions.map(|position| gatherer.facts_of(position)).collect::<Result<Vec<_>, _>>()?;
    let Stamps { notes, named_files, .. } = gatherer.stamps;
    Ok(Gathered { step: resume.facts_of_step(step), rows, notes, named_files })
}

struct Gatherer<'a> {
    resume: &'a Resume,
    step: &'a PlannedStep,
    stamps: Stamps<'a>,
    doubts: Doubts<'a>,
    reader: EntryReader,
    /// The digests of all options that the rows share, and of those that cannot be updated.
    options_digests: std::cell::OnceCell<[u64; 2]>,
    /// The number of predecessors that all rows share.
    common_count: u64,
    /// See [`Resume::has_dropped_predecessor`]. The key is the index of a run.
    has_dropped_by_run: HashMap<usize, bool>,
    /// Whether the step no longer has a selected row, which a new row may then correct.
    has_lost_selected: bool,
}

impl<'a> Gatherer<'a> {
    fn facts_of(&mut self, position: u64) -> Result<RowFacts, FileError> {
        let study = &self.resume.study;
        let row = study.row(self.step.identities[position as usize]);
        let mut facts = RowFacts {
            predecessors: self.resume.predecessors_of_row(self.step, position + 1),
            ..RowFacts::default()
        };
        let one = row.and_then(|row| self.relevant_try(row));
        let end = one.and_then(|one| Some((study.run_of(one), one.end?)));
        let end = end.map(|(run, offset)| self.reader.end(run, offset)).transpose()?;
        facts.is_pending = one.is_some_and(|one| one.is_pending && one.end.is_none());
        facts.state = match one {
            Some(one) if facts.is_pending || self.step.retry.is_some() => state_of(one),
            _ if end.is_none() && self.step.unrecorded.matched.contains_key(&position) => {
                facts.is_pending = true;
                RowState::Unfinished
            }
            Some(_) | None => self.state_by_log(position, row, one.zip(end.as_ref())),
        };
        facts.wish = self.wish_for(row, facts.state);
        // A sample that the user has given up returns with all its steps.
        if let Some((row, retry)) = row.zip(self.step.retry.as_ref())
            && row.is_dismissed()
            && (row.step, retry.reach) == (retry.step, Reach::Whole)
            && (self.resume.has_repaired_predecessor(self.step, position + 1, row)?
                || self.has_new_input(position, row)?)
        {
            facts.wish = Wish::Update;
        }
        let is_logged = self.step.logged.is_final && !facts.is_pending;
        if facts.wish == Wish::Leave || is_logged {
            return Ok(facts);
        }
        let is_live = matches!(facts.state, RowState::Succeeded | RowState::Unfinished);
        let has_checkpoints = self.step.plan.ensemble.has_checkpoints();
        let may_use_copies = self.step.retry.is_some() && !is_live && !has_checkpoints;
        let is_compared = is_live || has_checkpoints;
        let mut lost_input = None;
        let one = one.or(row.and_then(Row::last_planned).filter(|_| !is_live));
        if let Some((row, one)) = row.zip(one).filter(|_| is_compared || may_use_copies) {
            let planned = one.planned.map(|offset| self.reader.planned(study.run_of(one), offset));
            let planned = planned.transpose()?.unwrap_or_default();
            let earlier = RecordedTry { row, one, planned, end };
            if may_use_copies {
                lost_input = self.stamps.find_lost_input(position, &earlier);
            } else {
                self.compare(position, &earlier, &mut facts);
            }
        } else if facts.state == RowState::Succeeded {
            // The row is known only from a job log.
            facts.deleted = self.missing_output(position);
        }
        if let Some(row) = row.filter(|_| facts.wish == Wish::Update) {
            facts.doubt = self.doubts.about(row, facts.state, &mut self.reader)?.or(facts.doubt);
        }
        if facts.state != RowState::Succeeded
            && facts.state != RowState::Unfinished
            && let Some(path) = self.stamps.find_abandoned_input(position)?
        {
            let advice = "dismiss this row too with `muster wait --discard`, or delete the file";
            facts.doubt = Some(
                format!("{path} comes from a dismissed row that has not succeeded; {advice}")
                    .into(),
            );
        }
        if self.step.retry.as_ref().is_some_and(|retry| retry.remakes_deleted) {
            facts.change = facts.change.or(facts.deleted.clone().map(Reason::Deleted));
        }
        match lost_input {
            Some(LostInput { path, is_copy_current: true }) => {
                self.stamps.notes.lost_inputs.insert(position, path);
            }
            Some(LostInput { path, .. }) => {
                let advice = "restore it, or retry the task by its number";
                facts.doubt = Some(format!("its input {path} is missing; {advice}").into());
            }
            None => {}
        }
        Ok(facts)
    }

    /// Returns whether a file that only this row reads has changed or appeared since its last try.
    fn has_new_input(&mut self, position: u64, row: &'a Row) -> Result<bool, FileError> {
        let one = row.current();
        let Some(offset) = one.planned else { return Ok(false) };
        let planned = self.reader.planned(self.resume.study.run_of(one), offset)?;
        Ok(self.stamps.has_own_change(position, &RecordedTry { row, one, planned, end: None }))
    }

    /// Returns the try that a row is judged by. A retry takes the row's state as it is. A repeated
    /// command also keeps an earlier outcome, unless a later try has started.
    fn relevant_try(&self, row: &'a Row) -> Option<&'a Try> {
        if self.step.retry.is_some() {
            return Some(row.current());
        }
        let last = row.last_planned();
        let task = last.and_then(|last| last.task);
        let is_pending = last.is_some_and(|last| {
            last.is_pending && last.end.is_none() && last.state != KnownState::Cancelled
        });
        if is_pending && !task.is_some_and(|task| self.step.unrecorded.unmatched.contains(task)) {
            return last;
        }
        let runs = &self.resume.study.runs;
        let outcome = row.outcome()?;
        let job_log = &runs[outcome.run].start.job_log;
        let is_cancelled = last.is_some_and(|last| last.state == KnownState::Cancelled);
        let has_restarted = is_cancelled
            && task.is_some_and(|task| {
                outcome.state == KnownState::Failed || self.step.interrupted.contains_key(&task)
            });
        // Only a record of version 0 can replace the earlier runs with its job log.
        let is_forgotten = runs[outcome.run].start.version == 0
            && runs[outcome.run + 1..].iter().any(|later| {
                later.start.replaces_earlier
                    && !job_log.is_empty()
                    && later.start.job_log == *job_log
            });
        (!has_restarted && !is_forgotten).then_some(outcome)
    }

    /// Returns the state of a row that is not pending. An explicit job log decides which tasks have
    /// finished. Another log counts only for rows without a record.
    fn state_by_log(
        &self,
        position: u64,
        row: Option<&Row>,
        outcome: Option<(&Try, &TaskEntry)>,
    ) -> RowState {
        let logged = &self.step.logged;
        let unfinished = if row.is_some() { RowState::Stopped } else { RowState::New };
        let by_log = logged.ends.get(&position).copied();
        let by_command = || {
            let command = recorded_command(&self.step.plan.ensemble, position);
            self.resume.history().writes.has_succeeded(&command)
        };
        match (outcome, by_log) {
            // Some outputs have not been written to their destinations yet.
            (Some((_, end)), _) if end.kept.is_some() => RowState::Stopped,
            // The log has only the last task with this command, which may have had other options.
            (Some((one, _)), _) if !logged.is_explicit || by_log == by_command() => state_of(one),
            (_, None) => unfinished,
            (None, _) if row.is_some() && !logged.is_explicit => unfinished,
            // The entry belongs to another row with the same command, or to an outdated attempt.
            (None, _) if by_command().is_some() => unfinished,
            (_, Some(true)) => RowState::Succeeded,
            (_, Some(false)) => RowState::Failed,
        }
    }

    fn wish_for(&self, row: Option<&Row>, state: RowState) -> Wish {
        let Some(retry) = &self.step.retry else {
            return Wish::Update;
        };
        let is_selected = row.is_some_and(|row| retry.selected.contains(&row.identity));
        if is_selected && retry.reach == Reach::Selected {
            return Wish::Repeat;
        }
        match row {
            Some(row) if row.step != retry.step && row.is_wanted() => Wish::Leave,
            Some(row) if self.resume.is_withdrawn_from(row, retry.step) => Wish::Leave,
            Some(row) if row.is_wanted() => {
                let is_live = matches!(state, RowState::Succeeded | RowState::Unfinished);
                let is_updated = match retry.reach {
                    Reach::Whole => true,
                    Reach::Outdated => is_selected || is_live,
                    Reach::Selected => false,
                };
                if is_updated { Wish::Update } else { Wish::Follow }
            }
            _ if retry.reach == Reach::Whole || self.has_lost_selected => Wish::Update,
            Some(_) | None => Wish::Follow,
        }
    }

    fn compare(&mut self, position: u64, earlier: &RecordedTry<'a>, facts: &mut RowFacts) {
        let is_success = facts.state == RowState::Succeeded;
        if facts.state == RowState::Unfinished && !facts.is_pending {
            // A running command has yet to submit the row.
            return;
        }
        if is_success {
            self.stamps.check_outputs(position, earlier, facts);
            let lost = &self.step.stored_outputs.lost;
            if lost.contains(&earlier.row.identity) {
                facts.deleted = Some("an output at a site".into());
            } else if self.step.plan.start.is_in_place && facts.deleted.is_none() {
                facts.deleted = self.missing_output(position);
            }
        }
        facts.change = (facts.change.take())
            .or_else(|| self.find_new_owner(earlier))
            .or_else(|| {
                self.has_other_predecessors(position, earlier).then_some(Reason::Predecessor)
            })
            .or_else(|| self.stamps.find_change(position, earlier));
        if facts.state == RowState::Succeeded && facts.change.is_none() {
            facts.doubt = self.doubts.about_inputs(earlier);
        }
        if facts.state == RowState::Unfinished && self.has_other_options(position, earlier) {
            facts.change.get_or_insert(Reason::Options);
        }
    }

    fn missing_output(&self, position: u64) -> Option<Box<str>> {
        let plan = &self.step.plan;
        plan.ensemble.missing_output(position, &plan.output_dir).map(Into::into)
    }

    /// Returns a change if a later row has written, or is going to write, all the row's files.
    fn find_new_owner(&self, earlier: &RecordedTry<'_>) -> Option<Reason> {
        let Standing::ReplacedBy(owner) = earlier.row.standing else {
            return None;
        };
        let owner = self.resume.study.rows[owner].current();
        let may_have_written =
            self.resume.study.run_of(owner).start.is_in_place && owner.state == KnownState::Failed;
        let path = earlier.planned.outputs.first().map_or("", String::as_str);
        (!owner.is_unsuccessful() || may_have_written && owner.end.is_none())
            .then(|| Reason::Overwritten(path.into()))
    }

    fn has_other_predecessors(&mut self, position: u64, earlier: &RecordedTry<'_>) -> bool {
        let plan = &self.step.plan;
        let run = self.resume.study.run_of(earlier.one);
        if earlier.row.is_stale {
            return true;
        }
        let accepted = run.acceptance(earlier.row.identity, earlier.one.planned);
        let seen_run = accepted.map_or(earlier.one.order.newest_run, |found| found.newest_run);
        // A merge gets pending files without fingerprints, so only this shows a dropped sample.
        let has_fewer = accepted.is_none()
            && (1..count_common(&run.start.dependencies)).contains(&self.common_count)
            && *(self.has_dropped_by_run.entry(earlier.one.run))
                .or_insert_with(|| self.resume.has_dropped_predecessor(&run.start));
        let is_newer = |task| match (earlier.one.task, self.resume.try_of(task)) {
            (_, Some(other)) if accepted.is_some() => other.order.newest_run > seen_run,
            (Some(own), _) => task > own,
            (None, other) => other.is_some_and(|other| other.order > earlier.one.order),
        };
        let mut dependencies = plan.ensemble.dependencies_of(position + 1);
        has_fewer
            || plan.predecessor_runs.get(position as usize) > Some(&seen_run)
            || self.step.retry.is_none() && dependencies.any(|dependency| is_newer(dependency.last))
    }

    /// Returns whether the command has options that an unfinished task cannot take over.
    fn has_other_options(&self, position: u64, earlier: &RecordedTry<'_>) -> bool {
        let ensemble = &self.step.plan.ensemble;
        if self.step.retry.is_some() {
            return false;
        }
        let [all, fixed] = *(self.options_digests)
            .get_or_init(|| [ensemble.options_digest(), ensemble.fixed_options_digest()]);
        let PlannedTask { options, .. } = earlier.planned;
        self.resume.study.run_of(earlier.one).start.fixed_options != Some(fixed)
            && options.is_some_and(|options| options != options_of(ensemble, all, position))
    }
}

fn state_of(one: &Try) -> RowState {
    match one.state {
        KnownState::Open => RowState::Unfinished,
        KnownState::Done => RowState::Succeeded,
        KnownState::Failed => RowState::Failed,
        KnownState::Cancelled | KnownState::Forgotten => RowState::Stopped,
    }
}
