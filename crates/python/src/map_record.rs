//! Records a `muster.map` call on disk, so that `muster runs` lists it and a later call can resume
//! it. A map runs one task for each row of values.

use std::path::PathBuf;
use std::sync::Arc;

use muster_describe::ensemble::MapSpec;
use muster_frontend::queue::{EndedTask, QueueRequest};
use muster_frontend::run::{MapCall, MapPlan};
use muster_history::paths::text_of;
use muster_local::queue::OwningQueue;
use muster_proto::earlier_work::Resumed;
use pyo3::prelude::*;

use crate::core::Core;
use crate::errors::MusterError;
use crate::options::{Options, Setting, collect};
use crate::outcome::Outcome;

/// A map whose tasks are being submitted.
#[pyclass(module = "muster._core")]
pub struct MapRecord {
    queue: Arc<OwningQueue>,
    /// `None` once all tasks are submitted.
    plan: Option<MapPlan>,
    /// The number in `muster runs`.
    #[pyo3(get)]
    number: u64,
    /// The digest of the command.
    #[pyo3(get)]
    command: u64,
    /// Warnings for the user.
    #[pyo3(get)]
    warnings: Vec<String>,
}

/// The fields of [`MapSpec`] and [`MapCall`], as Python passes them. Strings that need not be valid
/// UTF-8 are extracted as `PathBuf`.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct Description<'py> {
    command: Vec<PathBuf>,
    // Whether `command` is a shell command.
    is_line: bool,
    // The names of the parameters, such as `t`.
    names: Vec<String>,
    // Formatted placeholders, such as `t:.2f`.
    formats: Vec<String>,
    // Each row has a value per name, followed by a value per format, such as `["0.5", "0.50"]`.
    rows: Vec<Vec<String>>,
    settings: Vec<Setting<'py>>,
    has_generated_dir: bool,
    renamed_outputs: Vec<(PathBuf, PathBuf)>,
    // A digest of the inputs that are not local files.
    other_inputs: String,
    is_repeatable: bool,
    resume: Option<String>,
    // For each task, the highest run number among the tasks that it depends on.
    predecessor_runs: Vec<u64>,
    // The command digests of the runs that this map depends on.
    earlier_commands: Vec<u64>,
}

#[pymethods]
impl MapRecord {
    /// Plans and records a map. `first` are the options of its first task.
    #[new]
    fn new(
        py: Python<'_>,
        core: &Core,
        map: Description<'_>,
        first: &Options,
    ) -> PyResult<MapRecord> {
        let spec = MapSpec {
            command: map.command.iter().map(text_of).collect(),
            is_line: map.is_line,
            names: map.names,
            formats: map.formats,
            rows: map.rows.iter().map(|row| row.iter().map(text_of).collect()).collect(),
            options: collect(&map.settings)?,
            has_generated_dir: map.has_generated_dir,
            renamed_outputs: map
                .renamed_outputs
                .iter()
                .map(|(name, path)| (text_of(name), text_of(path)))
                .collect(),
            other_inputs: map.other_inputs,
            is_repeatable: map.is_repeatable,
        };
        let call = MapCall {
            spec: Arc::new(spec),
            in_place: first.0.template().in_place.clone(),
            resumed: match map.resume.as_deref() {
                None => Resumed::Nothing,
                // `Resumed` names the tasks to skip, so rerunning failed tasks skips the successes.
                Some("failed") => Resumed::Succeeded,
                Some(_) => Resumed::Unchanged,
            },
            predecessor_runs: map.predecessor_runs,
            earlier_commands: map.earlier_commands.into_iter().collect(),
        };
        let plan = core.request(py, |reply| QueueRequest::BeginMap(call, reply))?;
        let mut plan = plan.map_err(|error| MusterError::new_err(error.to_string()))?;
        Ok(MapRecord {
            queue: Arc::clone(&core.0),
            number: plan.run.number,
            command: plan.run.start.command,
            warnings: std::mem::take(&mut plan.warnings),
            plan: Some(plan),
        })
    }

    /// Returns the earlier tasks that are reused, each as (row, run number, output directory,
    /// outcome). The outcome comes from the earlier run's record. It is `None` if the master still
    /// has the task, and delivers the outcome itself.
    fn take_earlier(&mut self) -> Vec<(u64, u64, PathBuf, Option<Outcome>)> {
        let Some(plan) = &mut self.plan else {
            return Vec::new();
        };
        let restore = |(planned, end)| {
            EndedTask::from_record(
                self.queue.state().reserve_number(),
                &plan.run.start,
                &planned,
                end,
            )
            .into()
        };
        let reused_tasks = std::mem::take(&mut plan.earlier).into_iter();
        reused_tasks
            .map(|(row, task)| (row, task.run, task.output_dir, task.kept.map(restore)))
            .collect()
    }

    /// Reserves the queue's number for the task of a row, counted from 1.
    fn reserve(&self, row: u64) -> u64 {
        let number = self.queue.state().reserve_number();
        if let Some(plan) = &self.plan {
            self.queue.state().map_rows.insert(number, Arc::clone(&plan.run), row);
        }
        number
    }

    /// Marks the end of submission, so that the record is closed once its last task has ended.
    /// `unsent` is a reserved number that was not submitted, and that the record must not wait for.
    fn close(&mut self, unsent: Option<u64>) {
        self.plan = None;
        if let Some(number) = unsent {
            self.queue.state().map_rows.remove(number);
        }
    }
}
