//! The tasks that a command plans to submit.

use std::sync::Arc;

use muster_plan::arguments::PlaceholderText;
use muster_plan::ensemble::{Ensemble, EnsembleSpec, TaskIdentities};
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_study::records::last_submit::LastSubmit;
use muster_study::records::run_record::RunStart;
use muster_study::records::submitted_tasks::{RunPart, SubmitDescription};

use super::OnDoneTask;
use super::adoption::Adoption;
use super::left_results::UndeliveredResults;
use super::unfinished::RestOfRun;
use crate::run::left_results::ReadResults;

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
    /// The tasks that are retried, if the plan is a retry.
    pub repeat: Option<Repeat>,
    /// The task of `muster submit --on-done`.
    pub on_done: Option<OnDoneTask>,
    /// The unfinished tasks of the recorded run that `muster retry --run` completes.
    pub(super) rest: Option<RestOfRun>,
    /// For each task of a Python `muster.map` call, the number of the latest run that contains one
    /// of the task's predecessors.
    pub(crate) predecessor_runs: Vec<u64>,
    /// Computes the digests by which tasks are matched across runs.
    pub(super) identities: TaskIdentities,
    /// The earlier tasks that a resume cancels or adopts.
    pub(super) adoption: Adoption,
}

/// The earlier tasks that a retry repeats.
#[derive(Debug)]
pub struct Repeat {
    /// The run to which the new tasks are added, if the earlier tasks have a record.
    pub run: Option<RunPart>,
    /// The earlier task for each task in the plan.
    pub tasks: Vec<TaskId>,
    /// Whether this command only amends the existing tasks with new input files. The master then
    /// reruns them.
    pub is_amendment: bool,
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
            repeat: None,
            on_done: None,
            rest: None,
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
}

/// Returns a digest of the argument table, which has one row of values per task.
pub fn table_digest(ensemble: &Ensemble) -> u64 {
    let values = ensemble.parse_placeholders("{}");
    let mut hasher = blake3::Hasher::new();
    for row in 0..ensemble.task_count() {
        hasher.update(ensemble.fill(&values, row).as_bytes()).update(&[0]);
    }
    let mut digest = [0; 8];
    hasher.finalize_xof().fill(&mut digest);
    u64::from_le_bytes(digest)
}
