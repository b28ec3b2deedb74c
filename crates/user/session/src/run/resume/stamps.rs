//! Compares the stamps and the outputs of earlier tries with the present files.
//!
//! A record has the parts of a stamp: the fingerprints of the files that all tasks share, and of each
//! task's own files. A file that differs now is a change, unless the step itself, a later step or a
//! predecessor has written it, or it has been deleted.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use muster_plan::ensemble::{Ensemble, Fingerprinter};
use muster_proto::Digest;
use muster_proto::text::script::Redirection;
use muster_proto::wire::KnownState;
use muster_study::decision::{Reason, RowFacts, RowState};
use muster_study::digest::{short_digest, truncate_digest};
use muster_study::file_time::{FileTime, is_after};
use muster_study::fingerprint::{
    self, FileSet, InputState, MISSING, Touch, TouchedFile, UNCOMPARED,
};
use muster_study::paths::with_directories;
use muster_study::records::recorded_run::RecordedRun;
use muster_study::records::run_record::{PlannedTask, RunStart, TaskEntry};
use muster_study::study::{Row, Try};
use muster_study::writes::Write;

use super::summarised_inputs::SummarisedInputs;
use super::{PlannedStep, Reach, Resume, ResumeNotes};
use crate::FileError;

/// A try with its entries in the record.
pub(super) struct RecordedTry<'a> {
    pub row: &'a Row,
    pub one: &'a Try,
    pub planned: PlannedTask,
    pub end: Option<TaskEntry>,
}

/// An input of an unsuccessful try that has been deleted.
pub(super) struct LostInput {
    pub path: String,
    /// Whether a master has the try, which has no predecessors, and whose other inputs are unchanged.
    pub is_copy_current: bool,
}

/// The comparison for one step.
pub(super) struct Stamps<'a> {
    pub notes: ResumeNotes,
    /// The files that the compared rows name.
    pub named_files: HashSet<String>,
    resume: &'a Resume,
    step: &'a PlannedStep,
    ensemble: &'a Ensemble,
    start: &'a RunStart,
    identities: HashSet<u64>,
    fingerprinter: Fingerprinter,
    summarised_inputs: SummarisedInputs,
    /// The present state of the files that all rows share, once it has been read.
    shared: Option<FileSet>,
    /// The first change among the shared files, for each group of tries that were submitted together.
    shared_changes: HashMap<TryGroup, Option<String>>,
}

/// The run, its part, the run up to which results were accepted, and whether the tries have ended.
type TryGroup = (usize, Option<FileTime>, Option<u64>, bool);

/// A file that is not as it was when a task was submitted.
struct Difference {
    /// The file as it is now.
    file: InputState,
    is_new: bool,
    /// Whether the file had other contents while the task ran, and has been changed back.
    is_as_submitted: bool,
}

impl Difference {
    fn new(file: InputState, is_new: bool) -> Difference {
        Difference { file, is_new, is_as_submitted: false }
    }
}

impl<'a> Stamps<'a> {
    pub fn new(resume: &'a Resume, step: &'a PlannedStep) -> Stamps<'a> {
        Stamps {
            notes: ResumeNotes::default(),
            named_files: HashSet::new(),
            resume,
            step,
            ensemble: &step.plan.ensemble,
            start: &step.plan.start,
            identities: step.identities.iter().copied().collect(),
            fingerprinter: Fingerprinter::new(&step.plan.start),
            summarised_inputs: SummarisedInputs::default(),
            shared: None,
            shared_changes: HashMap::new(),
        }
    }

    /// Returns why the row at `position` has another stamp than `earlier`, if it has.
    pub fn find_change(&mut self, position: u64, earlier: &RecordedTry<'_>) -> Option<Reason> {
        let run = self.resume.study.run_of(earlier.one);
        let planned = &earlier.planned;
        let accepted = run.acceptance(earlier.row.identity, earlier.one.planned);
        let (definition, own_files, shared_files) = match accepted {
            Some(accepted) => {
                let (definition, files) = &accepted.rows[&earlier.row.identity];
                (*definition, Some(files), Some(&accepted.shared))
            }
            None => (planned.definition, planned.files.as_ref(), run.shared_files(planned.read_at)),
        };
        if definition != self.step.plan.identities.definition_of(self.ensemble, position + 1) {
            return Some(Reason::Command);
        }
        let newest_run = accepted.map(|accepted| accepted.newest_run);
        let group = (earlier.one.run, planned.read_at, newest_run, earlier.end.is_some());
        if !self.shared_changes.contains_key(&group) {
            let shared = self.shared.take().unwrap_or_else(|| self.read_files(None));
            let change = self.first_change(position, earlier, shared_files, &shared);
            self.shared_changes.insert(group, change);
            self.shared = Some(shared);
        }
        let files = self.read_files(Some(position));
        let change = self.shared_changes[&group].clone();
        let change = change.or_else(|| self.first_change(position, earlier, own_files, &files));
        let summarised = earlier.end.as_ref().filter(|_| accepted.is_none());
        let summarised =
            summarised.and_then(|end| Some((end.input_summary.as_ref()?, &end.delivered)));
        if let Some((summary, delivered)) =
            summarised.filter(|(summary, _)| summary.read_at.is_none())
            && !(self.summarised_inputs).are_current(
                &self.fingerprinter,
                self.ensemble,
                position,
                summary,
                delivered,
            )
        {
            return Some(Reason::Input("an input".into()));
        }
        change.map(|path| Reason::Input(path.into()))
    }

    /// Like [`Stamps::find_change`], for the files that are not shared with other rows or made by tasks.
    pub fn has_own_change(&mut self, position: u64, earlier: &RecordedTry<'_>) -> bool {
        let files = self.read_files(Some(position));
        let change = self.first_change(position, earlier, earlier.planned.files.as_ref(), &files);
        let history = self.resume.history();
        change.is_some_and(|path| {
            !history.owners.contains_key(&short_digest(&path))
                && history.writes.to(&path).iter().all(|write| write.touch != Touch::Written)
        })
    }

    /// Returns a file that the user had sent to `earlier` by its name, and that no longer exists.
    pub fn find_lost_input(&self, position: u64, earlier: &RecordedTry<'_>) -> Option<LostInput> {
        let shared = self.resume.study.run_of(earlier.one).shared_files(earlier.planned.read_at);
        let sets = earlier.planned.files.iter().chain(shared);
        let sent = sets.flat_map(|files| files.inputs.values()).filter(|input| {
            !input.is_in_place
                && !is_variable(input)
                && !is_deleted_input(input)
                && !input.path.contains(':')
        });
        let lost = sent.clone().find(|InputState { path, fingerprint, .. }| {
            *fingerprint != MISSING
                && !self.start.locate(path).exists()
                && self.resume.history().writes.to(path).is_empty()
                && !self.ensemble.wildcards(position).iter().any(|pattern| pattern.covers(path))
        })?;
        let has_changed = |input: &InputState| {
            let present = fingerprint::of_path(&self.start.locate(&input.path));
            ![input.fingerprint, MISSING].contains(&present)
        };
        let is_copy_current = earlier.one.task.is_some()
            && self.ensemble.dependencies().is_empty()
            && !sent.clone().any(has_changed);
        Some(LostInput { path: lost.path.clone(), is_copy_current })
    }

    /// Returns an input of the row at `position` that an unsuccessful, dismissed row has left behind.
    pub fn find_abandoned_input(&mut self, position: u64) -> Result<Option<String>, FileError> {
        let study = &self.resume.study;
        let history = self.resume.history();
        if !history.has_dismissed {
            return Ok(None);
        }
        let is_abandoned = |row: &Row| {
            row.is_dismissed()
                && row.current().is_unsuccessful()
                && !self.identities.contains(&row.identity)
        };
        let is_left = |input: &InputState| {
            let writer = history
                .writes
                .to(&input.path)
                .last()
                .filter(|write| write.fingerprint == input.fingerprint);
            // The outcome of a discarded task is not recorded.
            let owner = history.owners.get(&short_digest(&input.path)).map(|row| &study.rows[*row]);
            let owner = owner.filter(|row| {
                study.run_of(row.last()).start.is_in_place && row.last().end.is_none()
            });
            owner.or_else(|| study.row(writer?.row?)).is_some_and(is_abandoned)
        };
        let own = self.fingerprinter.read(self.ensemble, Some(position));
        let shared = self.fingerprinter.read(self.ensemble, None);
        let inputs = own.inputs.into_values().chain(shared.inputs.into_values());
        for input in
            inputs.filter(|input| is_left(input) && self.start.locate(&input.path).exists())
        {
            if !self.is_own_output(position, &input.path)
                && !self.resume.awaited_files(self.step, position + 1)?.contains(&input.path)
            {
                return Ok(Some(input.path));
            }
        }
        Ok(None)
    }

    fn read_files(&mut self, position: Option<u64>) -> FileSet {
        let mut files = self.fingerprinter.read(self.ensemble, position);
        self.ensemble.add_site_digests(&mut files);
        self.named_files.extend(files.inputs.values().map(|input| input.path.clone()));
        files
    }

    fn first_change(
        &mut self,
        position: u64,
        earlier: &RecordedTry<'_>,
        recorded: Option<&FileSet>,
        present: &FileSet,
    ) -> Option<String> {
        let mut programs = recorded.iter().flat_map(|recorded| &recorded.programs);
        let is_other = |(name, old): &(&String, &u64)| {
            present.programs.get(*name).is_some_and(|new| new != *old)
        };
        if let Some((name, _)) = programs.find(is_other) {
            return Some(name.clone());
        }
        let mut differences =
            self.find_differences(position, earlier, recorded, present).into_iter();
        let change = differences.find(|difference| {
            (recorded.is_some() || self.is_newer(earlier, &difference.file))
                && self.is_change(position, earlier, difference)
        });
        change.map(|difference| difference.file.path)
    }

    /// Lists the files that differ, also inside directories.
    fn find_differences(
        &mut self,
        position: u64,
        earlier: &RecordedTry<'_>,
        recorded: Option<&FileSet>,
        present: &FileSet,
    ) -> Vec<Difference> {
        let no_inputs = BTreeMap::new();
        let old_inputs = recorded.map_or(&no_inputs, |recorded| &recorded.inputs);
        let old_listings = &self.resume.study.run_of(earlier.one).files.directories;
        let mut differences = Vec::new();
        for (name, input) in &present.inputs {
            let old = old_inputs.get(name).map_or(MISSING, |old| old.fingerprint);
            let is_directory = || self.start.locate(&input.path).is_dir();
            if [old, input.fingerprint].contains(&UNCOMPARED) && is_directory() {
                if !self.ensemble.has_output_named(&input.path) {
                    self.notes.too_large.insert(input.path.clone());
                }
            } else if old == input.fingerprint && self.was_changed_during(earlier, input) {
                differences.push(Difference {
                    file: input.clone(),
                    is_new: false,
                    is_as_submitted: true,
                });
            } else if old == input.fingerprint || is_deleted_input(input) && old != MISSING {
            } else if let Some(listing) = self.fingerprinter.directories.get(&input.fingerprint) {
                let old_listing = old_listings.get(&old);
                let old_of = |name| old_listing.and_then(|old| old.get(name)).copied();
                let changed = listing.iter().filter(|(name, new)| old_of(*name) != Some(**new));
                let removed = old_listing.into_iter().flatten().filter(|_| !listing.is_empty());
                let removed = removed.filter(|(name, _)| !listing.contains_key(*name));
                for (name, new) in changed.chain(removed.map(|(name, _)| (name, &MISSING))) {
                    let path = fingerprint::join(&input.path, name);
                    let file = InputState { path, fingerprint: *new, ..input.clone() };
                    differences.push(Difference::new(file, old_of(name).is_none()));
                }
            } else {
                differences.push(Difference::new(input.clone(), old == MISSING));
            }
        }
        let removed = old_inputs.iter().filter(|(name, _)| !present.inputs.contains_key(*name));
        for (_, input) in removed.filter(|(_, input)| self.is_left_out(position, input, present)) {
            let file = InputState { fingerprint: MISSING, ..input.clone() };
            differences.push(Difference::new(file, false));
        }
        differences
    }

    /// Returns whether an in-place task may have read another version of a file that is now as it was.
    fn was_changed_during(&self, earlier: &RecordedTry<'_>, input: &InputState) -> bool {
        let run = self.resume.study.run_of(earlier.one);
        let is_change = |write: &Write| {
            write.run == earlier.one.run
                && write.touch == Touch::Changed
                && write.row.is_none_or(|row| row == earlier.row.identity)
        };
        input.is_in_place
            && self.resume.history().writes.to(&input.path).iter().any(is_change)
            && run.acceptance(earlier.row.identity, earlier.one.planned).is_none()
    }

    /// Returns whether the row would now compute something else without a former input. That holds
    /// for a variable, for a file that is no longer sent, and for one of a wildcard's matches.
    fn is_left_out(&self, position: u64, input: &InputState, present: &FileSet) -> bool {
        let has_sibling = || {
            self.ensemble
                .wildcards(position)
                .iter()
                .filter(|pattern| pattern.covers(&input.path))
                .any(|pattern| present.inputs.values().any(|other| pattern.covers(&other.path)))
        };
        is_variable(input) || self.start.locate(&input.path).exists() || has_sibling()
    }

    /// Compares timestamps, for a record without fingerprints.
    fn is_newer(&self, earlier: &RecordedTry<'_>, file: &InputState) -> bool {
        let run = self.resume.study.run_of(earlier.one);
        let summary = earlier.end.as_ref().and_then(|end| end.input_summary.as_ref());
        let read_at = summary.and_then(|summary| summary.read_at);
        let has_digest = summary.is_some() && read_at.is_none();
        let is_log = summary.is_some_and(|summary| summary.logs.contains(&file.path));
        self.start.locate(&file.path).metadata().is_ok_and(|metadata| {
            if file.is_in_place || has_digest {
                // The digest covers the files that are named by themselves.
                let is_covered =
                    has_digest && !file.is_declared && self.named_files.contains(&file.path);
                let modified = (metadata.mtime(), metadata.mtime_nsec());
                !is_log && !is_covered && run.ended_ms > 0 && is_after(modified, run.ended_ms)
            } else {
                let read_at = read_at.or(earlier.one.read_at).unwrap_or(run.start.file_time);
                (metadata.ctime(), metadata.ctime_nsec()) > read_at
            }
        })
    }

    fn is_change(
        &mut self,
        position: u64,
        earlier: &RecordedTry<'_>,
        difference: &Difference,
    ) -> bool {
        let InputState { path, fingerprint, is_in_place, is_declared } = &difference.file;
        let writes = self.resume.history().writes.to(path);
        let is_redirected = || *is_in_place && self.redirection_to(position, path).is_some();
        if self.is_muster_file(path) || self.is_own_output(position, path) || is_redirected() {
            return false;
        }
        // A retry of failures often follows the creation of the file that they lacked.
        if difference.is_new
            && self.step.retry.as_ref().is_some_and(|retry| retry.reach == Reach::Outdated)
            && earlier.one.state == KnownState::Done
            && !is_declared
        {
            return false;
        }
        if *fingerprint == MISSING {
            // A result may be deleted once it has been used, unless its row is gone too.
            let study = &self.resume.study;
            let is_wanted = |write: &Write| {
                write.row.and_then(|row| study.row(row)).is_none_or(|row| {
                    let run = study.steps[row.step].run;
                    // A resume takes over the rows of an unnamed command that it still has.
                    let leaves_out = |later: &RecordedRun| {
                        later.start.is_resume
                            && later.start.step.is_none()
                            && later.start.first_run.is_none()
                            && later.start.command == study.runs[run].start.command
                    };
                    row.is_wanted() && !study.runs[run + 1..].iter().any(leaves_out)
                })
            };
            return !writes.iter().any(is_wanted) || self.start.locate(path).exists();
        }
        let is_created = |write: &Write| write.touch == Touch::Written && self.is_own(write);
        let is_present = |write: &&Write| [*fingerprint, UNCOMPARED].contains(&write.fingerprint);
        if writes.iter().any(is_created) && !self.ensemble.executes(path) {
            // The user's edit of a result matters to a task that had that result as an input.
            return !is_in_place
                && !difference.is_new
                && !writes.iter().any(|write| is_present(&write))
                && writes.iter().all(|write| write.run < earlier.one.run);
        }
        let earlier_start = &self.resume.study.run_of(earlier.one).start;
        let is_result = writes.iter().any(|write| write.touch == Touch::Written)
            || self.resume.history().owners.contains_key(&short_digest(path));
        let is_in_pipeline = |write: &Write| {
            let start = &self.resume.study.runs[write.run].start;
            // A sandbox does not get the pending files of an in-place predecessor. The user may have
            // changed a file while a later step ran that merely names it.
            earlier_start.depends_on(start)
                && write.run <= earlier.one.run
                && (earlier_start.is_in_place || !start.is_in_place)
                || start.depends_on(earlier_start) && is_result
        };
        let mut present = writes.iter().filter(is_present);
        if present.clone().rfind(|write| !self.is_own(write)).is_some_and(is_in_pipeline) {
            return false;
        }
        let is_program_or_declared = *is_declared && !self.ensemble.is_declared_output(path)
            || self.ensemble.executes(path) && !difference.is_new;
        if let Some(write) = present.find(|write| self.is_own(write)) {
            // The file changed while an in-place task ran, which either the task or the user did.
            let tries = earlier.row.tries.iter().rev().filter(|one| one.end.is_some());
            let is_writer = |one: &&Try| writes.iter().any(|other| other.run == one.run);
            let is_recurring = tries.take_while(is_writer).count() >= LOG_TRIES_MIN;
            let is_input = is_program_or_declared && write.touch == Touch::Changed
                || difference.is_as_submitted && !is_recurring
                || self.ensemble.has_outputs()
                    && !self.ensemble.is_declared_output(path)
                    && !is_recurring;
            if !is_input && write.touch == Touch::Changed {
                self.notes.unclear.insert(path.clone());
            }
            return is_input;
        }
        !self.may_be_unrecorded(earlier_start, difference)
    }

    /// Returns whether a task of this pipeline may have written a file, although its outcome is not
    /// recorded yet. The task has run in place, or its download was interrupted.
    fn may_be_unrecorded(&self, start: &RunStart, difference: &Difference) -> bool {
        let study = &self.resume.study;
        let history = self.resume.history();
        let path = &difference.file.path;
        let Ok(metadata) = self.start.locate(path).metadata() else {
            return false;
        };
        let may_have_written = |run: usize| {
            let other = &study.runs[run].start;
            // A sandbox does not get the pending files of an in-place task.
            (difference.file.is_in_place || !other.is_in_place)
                && (metadata.ctime(), metadata.ctime_nsec()) > other.file_time
                && (other.command == start.command
                    || start.depends_on(other)
                    || other.depends_on(start))
        };
        match history
            .owners
            .get(&short_digest(path))
            .and_then(|row| study.rows[*row].last_planned())
        {
            Some(owner) => owner.end.is_none() && may_have_written(owner.run),
            None => {
                difference.is_new && history.unrecorded_runs.iter().copied().any(may_have_written)
            }
        }
    }

    /// Notes in `facts` what has happened to the outputs of a successful try.
    pub fn check_outputs(
        &mut self,
        position: u64,
        earlier: &RecordedTry<'_>,
        facts: &mut RowFacts,
    ) {
        let Some(end) = &earlier.end else {
            facts.change = self.find_overwritten(position, earlier);
            return;
        };
        if earlier.one.is_elsewhere {
            return;
        }
        for file in &end.touched {
            let writes = self.resume.history().writes.to(&file.path);
            let was_created = writes.iter().any(|write| write.touch == Touch::Written)
                && writes.iter().any(|write| write.run == earlier.one.run)
                && file.touch != Touch::Same
                && (file.touch == Touch::Written || !self.ensemble.executes(&file.path));
            let is_log = self.start.is_single
                && self.redirection_to(position, &file.path) == Some(Redirection::Append)
                && !self.ensemble.has_output_named(&file.path);
            if (was_created || self.is_own_output(position, &file.path))
                && !is_log
                && !self.is_muster_file(&file.path)
            {
                self.check_output(earlier, end, file, facts);
            }
        }
    }

    /// Returns a change if a later task has written an output of a success that is not downloaded yet.
    fn find_overwritten(&self, position: u64, earlier: &RecordedTry<'_>) -> Option<Reason> {
        let redirections = self.ensemble.redirections(position).into_iter();
        let targets = redirections
            .filter(|(_, kind)| ![Redirection::Read, Redirection::Append].contains(kind));
        let mut paths = targets.map(|(path, _)| path).chain(earlier.planned.outputs.clone());
        let path = paths.find(|path| {
            self.resume.history().writes.to(path).last().is_some_and(|write| {
                write.run > earlier.one.run
                    && write.touch != Touch::Same
                    && !self.may_overwrite(earlier, write)
            })
        });
        path.map(|path| Reason::Overwritten(path.into()))
    }

    fn check_output(
        &mut self,
        earlier: &RecordedTry<'_>,
        end: &TaskEntry,
        file: &TouchedFile,
        facts: &mut RowFacts,
    ) {
        let study = &self.resume.study;
        let name = || Box::<str>::from(file.path.as_str());
        let path = self.start.locate(&file.path);
        let present = fingerprint::of_path(&path);
        if is_damaged(self.start, end, &file.path) {
            facts.deleted = Some(name());
            return;
        }
        // With declared outputs, another file that changed meanwhile may be the user's.
        let is_undeclared = self.start.is_in_place
            && self.ensemble.has_outputs()
            && !self.ensemble.is_declared_output(&file.path);
        let is_link = file.fingerprint == UNCOMPARED && path.is_symlink();
        if present == file.fingerprint || present == MISSING && (is_undeclared || is_link) {
            return;
        }
        if present == MISSING {
            facts.deleted = Some(name());
            return;
        }
        let metadata = path.metadata().ok().filter(std::fs::Metadata::is_file);
        let modified = metadata.as_ref().map(|metadata| (metadata.mtime(), metadata.mtime_nsec()));
        let writes = self.resume.history().writes.to(&file.path);
        let writer = if file.fingerprint == UNCOMPARED {
            writes.last().filter(|write| modified.is_some() && write.run > earlier.one.run)
        } else {
            writes.iter().rfind(|write| write.fingerprint == present)
        };
        let later_try = earlier.row.last_planned().filter(|last| last.order > earlier.one.order);
        let restarted_at =
            later_try.map(|last| last.read_at.unwrap_or(study.run_of(last).start.file_time));
        let owner = self.resume.history().owners.get(&short_digest(&file.path));
        let owner =
            owner.map(|index| &study.rows[*index]).filter(|row| row.step == earlier.row.step);
        let is_taken = owner.is_some_and(|row| {
            row.last().order > earlier.row.last().order
                && row.last().end.is_none()
                && !self.identities.contains(&row.identity)
        });
        match writer {
            // The task had consumed this file, as `gzip` does, and it exists again.
            _ if file.fingerprint == MISSING => facts.change = Some(Reason::Input(name())),
            Some(write) if self.may_overwrite(earlier, write) => {}
            Some(_) => facts.change = Some(Reason::Overwritten(name())),
            None if file.fingerprint == UNCOMPARED => {}
            None if self.start.is_in_place && restarted_at.is_some() && modified > restarted_at => {
                facts.state = RowState::Stopped;
            }
            None if is_taken && self.start.is_in_place => {
                facts.change = Some(Reason::Overwritten(name()))
            }
            None if is_undeclared => facts.change = Some(Reason::Input(name())),
            None if metadata.is_some_and(|metadata| metadata.len() == 0) => {
                facts.deleted = Some(name())
            }
            None => drop(self.notes.edited.insert(file.path.clone(), earlier.row.identity)),
        }
    }

    /// Returns whether a row stays current after `write` has changed one of its outputs.
    fn may_overwrite(&self, earlier: &RecordedTry<'_>, write: &Write) -> bool {
        let study = &self.resume.study;
        let is_sibling = match write.row {
            Some(row) => {
                row != earlier.row.identity
                    && (write.run == earlier.one.run || self.identities.contains(&row))
            }
            None => self.is_own(write),
        };
        // A retry must not take a file back from its new owner.
        let is_owner = self.step.retry.is_some()
            && write.row.and_then(|row| study.row(row)).is_some_and(|row| {
                row.is_wanted()
                    && row.step != earlier.row.step
                    && study.owned_files(row).next().is_some()
            });
        is_sibling || is_owner || study.runs[write.run].start.depends_on(self.start)
    }

    /// Returns whether a task of this step has made `write`.
    fn is_own(&self, write: &Write) -> bool {
        self.resume.study.runs[write.run].start.command == self.start.command
            || write.row.is_some_and(|row| self.identities.contains(&row))
    }

    /// Returns whether the command says that the task writes the file at `path`.
    fn is_own_output(&self, position: u64, path: &str) -> bool {
        self.ensemble.has_output_named(path) && !self.start.locate(path).is_dir()
            || (self.start.is_in_place || path.starts_with('/'))
                && self.redirection_to(position, path).is_some()
    }

    /// Returns how the task's command redirects its output to `path`. Appending takes precedence.
    fn redirection_to(&self, position: u64, path: &str) -> Option<Redirection> {
        let names = [path, &fingerprint::join(&self.start.directory, path)];
        let targets = self.ensemble.redirections(position).into_iter();
        let targets = targets.filter(|(target, _)| names.contains(&target.as_str()));
        targets.map(|(_, kind)| kind).max_by_key(|kind| *kind == Redirection::Append)
    }

    /// Returns whether Muster has written a file for itself, or as a result with a suffix.
    fn is_muster_file(&self, path: &str) -> bool {
        let history = self.resume.history();
        let is_own = |path: &str| {
            !path.is_empty()
                && (history.own_files.contains(path)
                    || self.start.own_files.iter().any(|own| own == path))
        };
        with_directories(path).any(is_own)
            || path.rsplit_once('.').is_some_and(|(original, task)| {
                history.writes.to(original).iter().any(|write| write.task.to_string() == task)
            })
    }
}

/// Returns whether an input is a variable or an exported function.
fn is_variable(input: &InputState) -> bool {
    input.path.starts_with('$') || input.path.ends_with("()")
}

/// Returns whether an option declares an input that does not exist. Its fingerprint is its name's.
fn is_deleted_input(input: &InputState) -> bool {
    input.fingerprint == short_digest(&input.path) && !input.path.contains(':')
}

/// Returns whether a delivered file looks damaged by a power failure: it is empty, has shrunk without
/// an edit, or now ends in zeros. Only the last case requires reading the whole file.
fn is_damaged(start: &RunStart, end: &TaskEntry, path: &str) -> bool {
    let check = || {
        let mut delivered = end.delivered.iter().zip(&end.delivered_bytes);
        let ((_, digest), &bytes) = delivered.find(|((delivered, _), _)| delivered == path)?;
        let metadata = start.locate(path).symlink_metadata().ok();
        let metadata = metadata.filter(|metadata| metadata.is_file() && bytes > 0)?;
        if metadata.len() != bytes {
            let is_edited = is_after((metadata.ctime(), metadata.ctime_nsec()), end.delivered_ms);
            return Some(metadata.len() == 0 || !is_edited && metadata.len() < bytes);
        }
        let file = File::open(start.locate(path)).ok()?;
        let mut tail = vec![0; bytes.min(ZERO_TAIL_BYTES) as usize];
        file.read_exact_at(&mut tail, bytes.saturating_sub(ZERO_TAIL_BYTES)).ok()?;
        tail.iter().all(|byte| *byte == 0).then_some(())?;
        let hash = blake3::Hasher::new().update_reader(file).ok()?.finalize();
        Some(truncate_digest(Digest(*hash.as_bytes())) != *digest)
    };
    check() == Some(true)
}

/// How many trailing bytes are checked for zeros. This exceeds the zero padding of a tar archive.
const ZERO_TAIL_BYTES: u64 = 16 << 10;
/// A file counts as a log once it has changed during this many tries in a row. Two changes may well
/// be the user's.
const LOG_TRIES_MIN: usize = 3;
