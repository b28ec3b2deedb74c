//! Decides what becomes of the checkpoint of a row that runs again, and of the outputs to which it
//! appends. A checkpoint belongs to a stamp.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use muster_plan::input_pattern::matching_paths;
use muster_proto::RelPath;
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text::local_path;
use muster_proto::task::{OutputLocation, WHOLE_DIRECTORY};
use muster_store::glob::{PathPattern, is_pattern};
use muster_study::decision::{Policy, Reason, RowState};
use muster_study::digest::short_digest;
use muster_study::file_time::FileTime;
use muster_study::fingerprint::{self, MISSING, Touch, UNCOMPARED};
use muster_study::records::recorded_run::EntryReader;
use muster_study::study::{Row, Try};

use super::{LoggedEnds, PlannedStep, Resume, facts};
use crate::FileError;
use crate::run::RunPlan;
use crate::run::adoption::AdoptedTask;

/// The checkpoints and outputs that belong to earlier stamps: their names or patterns, and the time
/// since which tasks have written them.
#[derive(Debug, Default)]
pub struct OutdatedFiles(Vec<(String, FileTime)>);

impl OutdatedFiles {
    /// Moves the files into a new hidden directory. Returns that directory, if there were any.
    ///
    /// # Errors
    /// Fails if a file cannot be moved.
    pub fn move_aside(&self) -> Result<Option<PathBuf>, FileError> {
        let dir = PathBuf::from(OUTDATED_DIR).join(muster_host::clock::wall_ms().to_string());
        let mut has_moved = false;
        for (name, since) in &self.0 {
            let paths = if is_pattern(name) {
                matching_paths(name).into_iter().flatten().map(|(path, _)| path).collect()
            } else {
                vec![name.clone()]
            };
            for path in paths.iter().map(local_path) {
                let metadata = path.symlink_metadata();
                if metadata.is_ok_and(|file| (file.ctime(), file.ctime_nsec()) >= *since) {
                    let names = path
                        .components()
                        .filter(|part| matches!(part, std::path::Component::Normal(_)));
                    let target = dir.join(PathBuf::from_iter(names));
                    fs::create_dir_all(target.parent().unwrap_or(&dir))
                        .and_then(|()| fs::rename(&path, &target))
                        .map_err(|source| FileError::new(&path, source))?;
                    has_moved = true;
                }
            }
        }
        Ok(has_moved.then_some(dir))
    }
}

impl RunPlan {
    /// Has the checkpoints of other stamps moved aside, for a command that is no resume. An in-place
    /// task would otherwise continue from them.
    ///
    /// # Errors
    /// Fails if a record cannot be read, or another command is working on the same rows.
    pub fn without_other_checkpoints(self) -> Result<RunPlan, CommandError> {
        if !self.start.is_in_place || !self.ensemble.has_checkpoints() {
            return Ok(self);
        }
        let mut resume = Resume::read(&self.start.directory, Policy::default())?;
        let mut step = resume.match_rows(self, None, LoggedEnds::default())?;
        step.plan.start.is_resume = false;
        resume.read_history()?;
        for (position, facts) in (0..).zip(facts::gather(&resume, &step)?.rows) {
            if facts.state == RowState::New || facts.change.is_some() {
                let row = resume.study.row(step.identities[position as usize]);
                let files = resume.outdated_files(&step, position, row);
                step.plan.adoption.outdated_files.0.extend(files);
            }
        }
        Ok(step.plan)
    }
}

impl Resume {
    /// Lets the row at `position` continue from its checkpoint, or has the checkpoint moved aside.
    /// Returns whether the master continues the row.
    pub(super) fn plan_checkpoint(
        &self,
        step: &mut PlannedStep,
        position: u64,
        reason: &Reason,
        reader: &mut EntryReader,
    ) -> Result<bool, FileError> {
        let facts = &self.row_facts[step.first_slot + position as usize];
        let row = self.study.row(step.identities[position as usize]);
        let last = row.and_then(Row::last_planned);
        let end = last.and_then(|last| Some((self.study.run_of(last), last.end?)));
        let end = end.map(|(run, offset)| reader.end(run, offset)).transpose()?;
        let at_master = last.and_then(|last| step.interrupted.get(&last.task?)).copied();
        let is_stopped = match facts.state {
            RowState::Stopped => true,
            RowState::Unfinished => *reason == Reason::Options,
            RowState::Failed => {
                end.as_ref().is_some_and(|end| end.is_stopped)
                    || at_master.is_some_and(|task| task.is_stopped)
            }
            RowState::New | RowState::Succeeded => false,
        };
        let has_same_stamp = *reason != Reason::Predecessor
            && facts.change.as_ref().is_none_or(|change| *change == Reason::Options);
        let is_forced = step.retry.as_ref().is_some_and(|retry| retry.changes.continues);
        if !(is_forced || is_stopped && has_same_stamp) {
            let files = self.outdated_files(step, position, row);
            step.plan.adoption.outdated_files.0.extend(files);
            return Ok(false);
        }
        let Some(last) = last.filter(|_| !step.plan.start.is_in_place) else {
            step.plan.ensemble_mut().continue_from(position + 1, Vec::new());
            return Ok(false);
        };
        let saved =
            end.map(|end| self.saved_files(step, position, &end.touched)).unwrap_or_default();
        let can_continue = at_master.is_some_and(|task| task.can_continue);
        if let Some(task) =
            last.task.filter(|_| can_continue && (has_same_stamp || saved.is_empty()))
        {
            let place = last.place(&self.study.runs);
            let continued = AdoptedTask { number: position + 1, task, place, was_printed: false };
            step.plan.adoption.to_continue.push(continued);
            return Ok(true);
        }
        step.plan.ensemble_mut().continue_from(position + 1, saved);
        Ok(false)
    }

    /// Has the outputs to which a row appends moved aside, if the row alone has written them.
    pub(super) fn plan_appended_outputs(
        &self,
        step: &mut PlannedStep,
        position: u64,
        row: &Row,
        reader: &mut EntryReader,
    ) -> Result<(), FileError> {
        for path in step.plan.ensemble.appended_outputs(position) {
            let writes = self.history().writes.to(&path);
            let is_single = step.identities.len() == 1;
            let mut is_own = writes.first().is_some_and(|write| write.touch == Touch::Written)
                && writes.iter().all(|write| match write.row {
                    Some(writer) => writer == row.identity,
                    None => is_single && row.tries.iter().any(|one| one.run == write.run),
                });
            // A sandbox returns a file as a result even if the user had provided its beginning.
            let first = &row.tries[0];
            if let Some(offset) = first.planned.filter(|_| is_own) {
                let run = self.study.run_of(first);
                let planned = reader.planned(run, offset)?;
                let sets = planned.files.iter().chain(run.shared_files(planned.read_at));
                is_own = (sets.flat_map(|files| files.inputs.values()))
                    .all(|input| input.path != path || input.fingerprint == MISSING);
            }
            if is_own {
                step.plan.adoption.outdated_files.0.push((path, (0, 0)));
            } else if step.plan.ensemble.is_declared_output(&path) {
                step.notes.appended.insert(path);
            }
        }
        Ok(())
    }

    /// Has the files moved aside that the repeated failures of a named row have left beside its
    /// results, such as `out.t7`. A later step's wildcard would take them for results.
    pub(super) fn plan_leftovers(
        &self,
        step: &mut PlannedStep,
        row: &Row,
        runs: bool,
        reader: &mut EntryReader,
    ) -> Result<(), FileError> {
        // The row may continue from the files of its last try.
        let is_last_spared = !runs || step.plan.ensemble.has_checkpoints();
        let repeated = &row.tries[..row.tries.len() - usize::from(is_last_spared)];
        for one in repeated.iter().filter(|one| one.is_unsuccessful()) {
            let Some(offset) = one.end else { continue };
            let end = reader.end(self.study.run_of(one), offset)?;
            let suffix = end.task.to_string();
            let paths = end.touched.into_iter().map(|file| file.path);
            let renamed = paths.filter(|path| path.rsplit('.').take(2).any(|part| part == suffix));
            step.plan.adoption.outdated_files.0.extend(renamed.map(|path| (path, (0, 0))));
        }
        Ok(())
    }

    /// Returns the files that a stopped task has returned, if they include a checkpoint and are all
    /// unchanged. A checkpoint that does not match the outputs would give a wrong result.
    fn saved_files(
        &self,
        step: &PlannedStep,
        position: u64,
        returned: &[fingerprint::TouchedFile],
    ) -> Vec<(RelPath, PathBuf)> {
        let plan = &step.plan;
        let dir = plan.start.locate(&plan.ensemble.fill(&plan.output_dir, position));
        let files = returned.iter().filter(|file| file.fingerprint != UNCOMPARED).map(|file| {
            let path = plan.start.locate(&file.path);
            let name =
                RelPath::of_bytes(path.strip_prefix(&dir).ok()?.as_os_str().as_encoded_bytes())
                    .ok()?;
            (fingerprint::of_path(&path) == file.fingerprint).then_some((name, path))
        });
        let names = plan.ensemble.checkpoint_names(position);
        let is_checkpoint = |(file, _): &(RelPath, PathBuf)| {
            names.iter().any(|name| PathPattern::new(name).covers(file.as_str()))
        };
        files
            .collect::<Option<Vec<_>>>()
            .filter(|files| files.iter().any(is_checkpoint))
            .unwrap_or_default()
    }

    /// Returns the row's checkpoints and outputs that tasks have written. A file that the user or a
    /// predecessor has provided stays.
    fn outdated_files(
        &self,
        step: &PlannedStep,
        position: u64,
        row: Option<&Row>,
    ) -> Vec<(String, FileTime)> {
        let plan = &step.plan;
        let start = &plan.start;
        let dir = if start.is_in_place {
            String::new()
        } else {
            plan.ensemble.fill(&plan.output_dir, position)
        };
        let mut names = plan.ensemble.checkpoint_names(position);
        names.extend(plan.ensemble.results_of(position, OutputLocation::Master));
        names.retain(|name| name != WHOLE_DIRECTORY);
        let paths = Vec::from_iter(
            names.iter().map(|name| start.recorded_text(&fingerprint::join(&dir, name))),
        );
        let is_predecessor = |run: usize| step.plan.waits_for_run(&self.study, run);
        let history = self.history();
        // In place, a task may be writing a file that no record lists yet.
        let owners = paths.iter().filter_map(|path| history.owners.get(&short_digest(path)));
        let rows =
            owners.map(|owner| &self.study.rows[*owner]).chain(row).filter(|_| start.is_in_place);
        let first_tries = rows.map(|row| &row.tries[0]).filter(|one| !is_predecessor(one.run));
        let submitted_at = |one: &Try| self.study.run_of(one).start.file_time;
        let since = first_tries.map(submitted_at).min();
        let mut files = Vec::new();
        for path in paths {
            if let Some(since) = since {
                files.push((path, since));
                continue;
            }
            let matches = is_pattern(&path).then(|| matching_paths(&path).unwrap_or_default());
            let matches =
                matches.map_or(vec![path], |all| all.into_iter().map(|(path, _)| path).collect());
            for path in matches {
                let present = fingerprint::of_path(&start.locate(&path));
                let writer =
                    history.writes.to(&path).iter().rfind(|write| write.fingerprint == present);
                if writer
                    .is_some_and(|write| write.touch != Touch::Same && !is_predecessor(write.run))
                {
                    files.push((path, (0, 0)));
                }
            }
        }
        files
    }
}

/// The directory to which outdated checkpoints are moved. It is hidden, so that tasks do not get it.
const OUTDATED_DIR: &str = ".muster-outdated";
