//! Makes the rows of a named step wait for the rows of other named steps whose files they name.
//!
//! A row's files are its declared outputs, and whatever its earlier tries have written.

use std::collections::{BTreeSet, HashMap};

use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::task_set::tasks_of;
use muster_study::dependency::{FINISHED_ELSEWHERE, StepWait, TaskDependency};
use muster_study::digest::short_digest;
use muster_study::fingerprint::{MISSING, Touch};
use muster_study::records::recorded_run::EntryReader;

use super::Resume;
use super::predecessors::{BadStep, UNSUCCESSFUL_ELSEWHERE, recorded_outputs, slot_of};
use crate::FileError;
use crate::run::RunPlan;

/// The files that tasks have created.
#[derive(Debug, Default)]
pub(super) struct WrittenFiles {
    by_row: HashMap<u64, BTreeSet<String>>,
    /// The files that some in-place task of a step has created without naming them.
    by_step: HashMap<usize, BTreeSet<String>>,
}

impl Resume {
    /// Adds the dependencies by files to `plan`. For a retry, call this after the earlier steps are
    /// added.
    ///
    /// # Errors
    /// Fails if a command that is no retry names a file of a row for which it cannot wait, and which
    /// has not succeeded.
    pub fn link_files(&mut self, plan: &mut RunPlan, is_retry: bool) -> Result<(), CommandError> {
        if !plan.start.follows_files {
            return Ok(());
        }
        self.read_history()?;
        let study = &self.study;
        let own = plan.start.step.as_ref().and_then(|name| study.step_named(name));
        let mut skipped = self.with_predecessors(
            plan.start.awaited_steps.iter().filter_map(|(name, _)| study.step_named(name)),
        );
        skipped.extend(own);
        let mut dependencies = plan.ensemble.dependencies().to_vec();
        for step in (0..study.steps.len()).filter(|step| !skipped.contains(step)) {
            let start = &study.runs[study.steps[step].run].start;
            let Some(name) = &start.step else { continue };
            if own.is_some_and(|own| self.with_predecessors([step].into_iter()).contains(&own)) {
                continue;
            }
            let is_local = plan.start.master.is_empty();
            let rows = self.files_of_rows(step, is_local && !is_retry)?;
            let unnamed = Vec::from_iter(
                self.written_files().by_step.get(&step).into_iter().flatten().cloned(),
            );
            let Some(found) = plan.ensemble.wait_for_named_files(&rows, unnamed, &plan.start)
            else {
                continue;
            };
            let has = |dependency: &TaskDependency, is_match: &dyn Fn(TaskId) -> bool| {
                dependency.ranges().into_iter().flat_map(tasks_of).any(is_match)
            };
            if !is_retry && found.iter().any(|one| has(one, &|task| task == UNSUCCESSFUL_ELSEWHERE))
            {
                return Err(BadStep::Incomplete(name.clone()).into());
            }
            dependencies.extend(
                found.into_iter().filter(|one| has(one, &|task| task != FINISHED_ELSEWHERE)),
            );
            plan.start.awaited_steps.push((name.clone(), StepWait::Files));
            let commands = start.earlier_steps.commands.iter().chain([&start.command]);
            plan.start.earlier_steps.commands.extend(commands);
        }
        plan.ensemble_mut().replace_dependencies(dependencies);
        Ok(())
    }

    /// Returns `steps` with the steps that they wait for, directly or indirectly.
    fn with_predecessors(&self, steps: impl Iterator<Item = usize>) -> BTreeSet<usize> {
        let mut found = BTreeSet::new();
        let mut pending = Vec::from_iter(steps);
        while let Some(step) = pending.pop() {
            if found.insert(step) {
                pending
                    .extend(self.awaited_steps(&self.study.runs[self.study.steps[step].run].start));
            }
        }
        found
    }

    /// Returns the task and the files of each present row of a step. A local run cannot wait for a task.
    fn files_of_rows(
        &self,
        step: usize,
        is_local: bool,
    ) -> Result<Vec<(TaskId, Vec<String>)>, FileError> {
        let study = &self.study;
        let identities = match self.planned_by_step.get(&step) {
            Some(index) => self.planned[*index].identities.clone(),
            None => study.rows_of_step(step).map(|row| row.identity).collect(),
        };
        let mut reader = EntryReader::default();
        let mut rows = Vec::new();
        for identity in identities {
            let Some(task) = self.task_of_identity(identity) else { continue };
            let mut files = match (slot_of(task), study.row(identity)) {
                (Some(slot), _) => {
                    let planned = self.step_of_slot(slot);
                    planned.plan.declared_files((slot - planned.first_slot) as u64)
                }
                (None, Some(row)) => recorded_outputs(study, row, &mut reader)?,
                (None, None) => Vec::new(),
            };
            files.extend(self.written_files().by_row.get(&identity).into_iter().flatten().cloned());
            let is_remote = task != FINISHED_ELSEWHERE && is_local;
            rows.push((if is_remote { UNSUCCESSFUL_ELSEWHERE } else { task }, files));
        }
        Ok(rows)
    }

    fn written_files(&self) -> &WrittenFiles {
        self.written_files.get_or_init(|| {
            let study = &self.study;
            let mut files = WrittenFiles::default();
            let writes = &self.history().writes;
            for (path, all) in writes.all() {
                // The last creator counts, even if the file existed when its row ran again.
                let created = all.iter().rfind(|write| write.touch == Touch::Written);
                match created
                    .filter(|write| write.fingerprint != MISSING)
                    .map(|write| (write.row, write.run))
                {
                    Some((Some(row), _)) => {
                        files.by_row.entry(row).or_default().insert(path.clone())
                    }
                    Some((None, run)) => {
                        let step = study.step_of_run(study.runs[run].number);
                        files.by_step.entry(step).or_default().insert(path.clone())
                    }
                    None => false,
                };
            }
            for run in study.runs.iter().filter(|run| run.start.step.is_some()) {
                let added = run.files.changes.values().flat_map(|changes| changes.added.keys());
                let has_owner = |path| self.history().owners.contains_key(&short_digest(path));
                let unnamed =
                    added.filter(|path| writes.to(path).is_empty() && !has_owner(*path)).cloned();
                files.by_step.entry(study.step_of_run(run.number)).or_default().extend(unnamed);
            }
            files
        })
    }
}
