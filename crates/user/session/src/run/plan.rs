//! The tasks that a command plans to submit.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use muster_plan::arguments::PlaceholderText;
use muster_plan::ensemble::{Ensemble, EnsembleSpec, TaskIdentities};
use muster_plan::task_options::exported_variables;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::wire::KnownState;
use muster_study::records::last_submit::LastSubmit;
use muster_study::records::planned_outputs::{declared_files, owned_files};
use muster_study::records::run_record::{RunEntry, RunStart, RunVariables};
use muster_study::records::submitted_tasks::SubmitDescription;
use muster_study::study::Study;

use super::OnDoneTask;
use super::adoption::Adoption;
use super::left_results::{ReadResults, UndeliveredResults};
use crate::submit::plan_recorder::{label_of, plan_outputs, recorded_command};

/// The ensemble, with the metadata for the run's record.
#[derive(Debug)]
pub struct RunPlan {
    pub ensemble: Arc<Ensemble>,
    /// The first line of the record.
    pub start: RunStart,
    /// The directory of the outputs.
    pub output_dir: PlaceholderText,
    /// Whether the user specified `output_dir`. A later `muster wait` then uses it, whichever
    /// directory it runs in.
    pub has_output_dir: bool,
    /// Whether a retry waits for the tasks, as the recorded `muster run` did.
    pub is_awaited: bool,
    /// The task of `muster submit --on-done`.
    pub on_done: Option<OnDoneTask>,
    /// For each task of a Python `muster.map` call, the number of the latest run that contains one
    /// of the task's predecessors.
    pub(crate) predecessor_runs: Vec<u64>,
    /// Computes the digests by which tasks are matched across runs.
    pub(super) identities: TaskIdentities,
    /// The earlier tasks that a resume cancels or adopts.
    pub(super) adoption: Adoption,
}

impl RunPlan {
    /// Plans the tasks that `spec` describes. `spec.result_paths` holds the output directory and,
    /// optionally, the path pattern for stdout and stderr files.
    ///
    /// # Errors
    /// Fails if the description is invalid, or several tasks would write the same output.
    pub fn new(spec: &EnsembleSpec, start: RunStart) -> Result<RunPlan, CommandError> {
        RunPlan::of_ensemble(spec, Ensemble::new(spec)?, start)
    }

    /// Like [`RunPlan::new`], for the ensemble of `spec`.
    pub(crate) fn of_ensemble(
        spec: &EnsembleSpec,
        ensemble: Ensemble,
        mut start: RunStart,
    ) -> Result<RunPlan, CommandError> {
        let output_dir_text = spec.result_paths.first().map_or(".", String::as_str);
        let output_dir = ensemble.parse_placeholders(output_dir_text);
        ensemble.check_outputs(&output_dir)?;
        if let Some(stream_path) = spec.result_paths.get(1) {
            // The pattern up to its first placeholder (`logs/` in `logs/{}`) counts as a path that
            // Muster itself writes.
            start.has_stream_files = true;
            start
                .own_files
                .push(start.recorded_text(stream_path.split('{').next().unwrap_or(stream_path)));
        }
        start.step.clone_from(&spec.options.step);
        if !start.master.is_empty() || start.step.is_some() {
            // A local run's workers inherit its variables, so its tasks have none of their own.
            let exported = Some(spec.settings.exported.clone()).filter(|found| !found.is_absent());
            start.context = Some(RunVariables {
                environment: spec.settings.environment.clone(),
                exported: exported.unwrap_or_else(exported_variables),
            });
        }
        start.is_in_place = ensemble.in_place().is_some();
        (start.is_single, start.command) = (ensemble.is_single(), ensemble.command_digest());
        start.description = Some(SubmitDescription {
            category: ensemble.category().to_owned(),
            patterns: spec.output_patterns(),
            prefers_bash: ensemble.prefers_bash(),
            sees_directory: ensemble.seen_files().is_some(),
            is_foreign_retry: false,
        });
        Ok(RunPlan {
            identities: TaskIdentities::new(spec, &ensemble),
            ensemble: Arc::new(ensemble),
            start,
            output_dir,
            has_output_dir: output_dir_text != "." || spec.map.is_some(),
            is_awaited: false,
            on_done: None,
            predecessor_runs: Vec::new(),
            adoption: Adoption::default(),
        })
    }

    /// Returns the ensemble for modification.
    ///
    /// # Panics
    /// Panics if a clone of [`RunPlan::ensemble`] still exists.
    pub fn ensemble_mut(&mut self) -> &mut Ensemble {
        Arc::get_mut(&mut self.ensemble).expect("a plan is shared only while it is submitted")
    }

    /// Finds the results that the workers of a killed run have left. Must be called before this
    /// command creates its scratch directory, which also deletes the directories of killed
    /// commands.
    pub fn find_undelivered_results(&mut self, read_results: ReadResults) {
        if !self.adoption.recoverable.is_empty() {
            self.adoption.killed_run_results =
                UndeliveredResults::find(&self.start.locate(&self.start.job_log), read_results);
        }
    }

    /// For a dry run, removes the tasks that a master already has, and returns a description of
    /// them.
    pub fn leave_out_adopted(&mut self) -> Option<String> {
        let adopted = std::mem::take(&mut self.adoption.to_adopt);
        let rows = adopted
            .iter()
            .filter_map(|adopted| self.ensemble.position_of(adopted.number))
            .collect();
        self.ensemble_mut().skip(rows);
        (!adopted.is_empty()).then(|| {
            muster_proto::task_set::describe_tasks(&crate::to_ranges(
                adopted.iter().map(|adopted| adopted.task),
            ))
        })
    }

    /// Describes the tasks that a resume skips as if they had just been submitted. Returns `None`
    /// if this master ran none of them.
    ///
    /// `muster wait here` and `--after here` refer to the latest submit from this directory, and
    /// must find the tasks even if the resume had nothing to submit.
    pub fn skipped_tasks_as_submit(&self) -> Option<LastSubmit> {
        let skipped = self.adoption.finished_tasks.iter();
        let mut selection = Vec::from_iter(skipped.map(|&(number, task)| (number, (task, task))));
        let mut last = LastSubmit::of(&self.start, &self.start.master);
        last.select(&mut selection);
        (!selection.is_empty()).then_some(last)
    }

    /// Returns the number of planned tasks that no master has yet.
    pub fn new_task_count(&self) -> u64 {
        self.ensemble.task_count() - self.adoption.to_adopt.len() as u64
    }

    /// Records a step whose rows are all kept, if it differs from the step's last definition.
    ///
    /// # Errors
    /// Fails if the record cannot be written.
    pub fn record_without_tasks(&mut self) -> Result<(), CommandError> {
        self.adoption.leftovers.write()?;
        self.adoption.outdated_files.move_aside()?;
        if self.adoption.is_redefined {
            super::submitter::create_record(self)?.add(&[RunEntry::Exit(0)])?;
        }
        Ok(())
    }

    /// Returns the earlier task of each row that runs again, with its state, by the row's number.
    pub fn take_earlier_tasks(&mut self) -> BTreeMap<u64, (TaskId, KnownState)> {
        std::mem::take(&mut self.adoption.earlier_tasks)
    }

    /// Names the row at `position` by its step and its arguments.
    pub fn label(&self, position: u64) -> String {
        match &self.start.step {
            None if self.ensemble.arguments_of(position).is_empty() => {
                recorded_command(&self.ensemble, position)
            }
            step => label_of(
                step.as_deref().unwrap_or(self.ensemble.category()),
                &self.ensemble,
                position,
            ),
        }
    }

    /// Returns the paths of the outputs that the task at `position` declares by name.
    pub(super) fn declared_files(&self, position: u64) -> Vec<String> {
        let planned = plan_outputs(&self.ensemble, &self.output_dir, position);
        declared_files(&planned).chain(planned.site_outputs.iter().cloned()).collect()
    }

    /// Returns the digests of the files that the tasks own.
    pub(super) fn owned_files(&self) -> HashSet<u64> {
        let positions = 0..self.ensemble.task_count();
        let tasks =
            positions.map(|position| plan_outputs(&self.ensemble, &self.output_dir, position));
        tasks.flat_map(|planned| owned_files(&self.start, &planned)).collect()
    }

    /// Returns whether the tasks wait for a task of the run with this index in `study`.
    pub(super) fn waits_for_run(&self, study: &Study, run: usize) -> bool {
        let awaited = self.ensemble.predecessors();
        let rows = study.steps[study.step_by_run[run]].rows.iter().map(|row| &study.rows[*row]);
        let mut tasks =
            rows.take_while(|_| !awaited.is_empty()).filter_map(|row| row.current().task);
        self.start.depends_on(&study.runs[run].start) || tasks.any(|task| awaited.contains(task))
    }
}
