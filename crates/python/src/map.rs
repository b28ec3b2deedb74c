//! Gives Python the plan of a `muster.map` call, and records the call when it is submitted.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use muster_plan::ensemble::{
    Ensemble, EnsembleError, EnsembleSpec, EnsembleTask, ExpectedOutput, MapPredecessors, MapSpec,
};
use muster_plan::in_place::DirectoryMarker;
use muster_plan::library::MapDirectory;
use muster_plan::syntax::Syntax;
use muster_plan::task_options::TaskHosts;
use muster_plan::task_options::values::parse_name;
use muster_proto::TaskId;
use muster_proto::os_text::local_path;
use muster_proto::os_text::text_of;
use muster_session::queue::{BegunRun, EndedTask, QueueRequest, RunRequest};
use muster_session::receive::notes::{RunNotes, TaskFacts, UnmatchedPatterns};
use pyo3::prelude::*;
use pyo3::types::PyString;

use crate::core::Core;
use crate::errors::{MusterError, value_error};
use crate::options::{Options, Setting, collect};
use crate::outcome::Outcome;
use crate::pattern::to_exception;

/// The planned tasks of a map. A *row* is a task's number in the map, counted from 1.
#[pyclass(module = "muster._core")]
pub struct PlannedMap {
    spec: EnsembleSpec,
    /// `None` if the map could not be recorded. Shared with the record while that is open.
    ensemble: Option<Arc<Ensemble>>,
    /// Set while the tasks are being submitted.
    begun: Option<BegunRun>,
    /// The files that all tasks share, until the tasks have been submitted.
    directory: Option<Arc<MapDirectory>>,
    /// The options of the last submitted task, before and after [`PlannedMap::apply`].
    last_options: Option<(Py<Options>, Py<Options>)>,
    notes: RunNotes,
    patterns: UnmatchedPatterns,
}

/// The fields of [`MapSpec`], as Python passes them. Strings that need not be valid UTF-8 are
/// extracted as `PathBuf`.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct Description<'py> {
    command: Vec<PathBuf>,
    is_line: bool,
    names: Vec<String>,
    formats: Vec<String>,
    rows: Vec<Vec<String>>,
    settings: Vec<Setting<'py>>,
    has_generated_dir: bool,
    renamed_outputs: Vec<(PathBuf, PathBuf)>,
    other_inputs: String,
    /// Whether the tasks run in place unless an option needs a sandbox.
    is_local: bool,
    is_resumed: bool,
    step: Option<String>,
    /// The fields of [`MapPredecessors`].
    after: Vec<Expected>,
    after_each: Vec<(u64, Vec<Expected>)>,
    ancestors: Vec<Expected>,
}

/// The fields of an [`ExpectedOutput`].
type Expected = (u64, PathBuf, Option<PathBuf>);

/// The fields of [`RunRequest`] that depend on the queue and its other tasks.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct Submission {
    is_repeatable: bool,
    predecessor_runs: Vec<u64>,
    earlier_commands: Vec<u64>,
}

/// A task's command, the local path and the name of each file that it names, and the predecessor,
/// the output and the name of each passed file.
type PlannedTask = (Vec<OsString>, Vec<(OsString, String)>, Vec<(u64, String, String)>);

/// A reused task's row, run number and output directory, and its outcome if it was kept.
type ReusedRow = (u64, u64, PathBuf, Option<Outcome>);

#[pymethods]
impl PlannedMap {
    #[new]
    fn new<'py>(py: Python<'py>, mut map: Description<'py>) -> PyResult<PlannedMap> {
        let renamed = map.renamed_outputs.iter();
        let mut spec = MapSpec {
            command: map.command.iter().map(text_of).collect(),
            is_line: map.is_line,
            names: map.names,
            formats: map.formats,
            rows: map.rows.iter().map(|row| row.iter().map(text_of).collect()).collect(),
            has_generated_dir: map.has_generated_dir,
            renamed_outputs: renamed.map(|(name, path)| (text_of(name), text_of(path))).collect(),
            is_repeatable: map.other_inputs.is_empty(),
            other_inputs: map.other_inputs,
            ..MapSpec::default()
        };
        for (name, value) in &mut map.settings {
            if let Ok(text) = value.extract::<String>()
                && let Some(first) = spec.add_varying(name, &text_of(text)).map_err(to_error)?
            {
                *value = PyString::new(py, &local_path(&first).to_string_lossy()).into_any();
            }
        }
        spec.options = collect(&map.settings)?;
        spec.options.step = map.step.as_deref().map(parse_name).transpose().map_err(value_error)?;
        spec.options.in_place |= map.is_local && !spec.options.needs_sandbox();
        spec.options.check().map_err(|error| value_error(error.to_string()))?;
        let in_place = spec.options.in_place.then(DirectoryMarker::create_for_queue).transpose()?;
        let mut spec = Arc::new(spec).to_ensemble(TaskHosts::Others, in_place);
        spec.is_resumed = map.is_resumed;
        let mut ensemble = py.detach(|| Ensemble::new(&spec)).map_err(to_error)?;
        let each = map.after_each.into_iter();
        ensemble.expect_outputs(&MapPredecessors {
            common: to_outputs(map.after),
            each: each.map(|(task, outputs)| (TaskId(task), to_outputs(outputs))).collect(),
            ancestors: to_outputs(map.ancestors),
        });
        let directory = py.detach(|| MapDirectory::read(&ensemble)).map_err(to_error)?;
        Ok(PlannedMap {
            ensemble: Some(Arc::new(ensemble)),
            begun: None,
            directory: Some(Arc::new(directory)),
            last_options: None,
            notes: RunNotes::new(Syntax::Python),
            patterns: UnmatchedPatterns::new(&spec.output_patterns()),
            spec,
        })
    }

    #[getter]
    fn is_in_place(&self) -> bool {
        self.spec.options.in_place
    }

    /// Whether the tasks see the user's directory in their sandboxes.
    #[getter]
    fn sees_directory(&self) -> bool {
        !self.is_in_place() && !self.spec.options.narrows_inputs()
    }

    /// Returns a task's options together with the files that all tasks share.
    fn apply(&mut self, py: Python<'_>, options: Py<Options>) -> PyResult<Py<Options>> {
        if let Some((given, applied)) = &self.last_options
            && given.is(&options)
        {
            return Ok(applied.clone_ref(py));
        }
        let directory = self.directory.as_ref().ok_or_else(submitted)?;
        let applied = Py::new(py, Options(options.get().0.in_map(directory)))?;
        self.last_options = Some((options, applied.clone_ref(py)));
        Ok(applied)
    }

    fn task(&self, row: u64) -> PyResult<PlannedTask> {
        let task = self.ensemble()?.map_task(row - 1).map_err(to_error)?;
        let decode = |text: &String| local_path(text).into_os_string();
        let files =
            task.named_files.iter().map(|file| (decode(&file.path), file.name.as_str().to_owned()));
        let passed = task.passed_files.iter().filter_map(|file| {
            Some((file.last.0, file.output()?.to_string(), file.input_name()?.to_string()))
        });
        Ok((task.command.iter().map(decode).collect(), files.collect(), passed.collect()))
    }

    /// Expands the placeholders in the text of an option.
    fn fill(&self, text: PathBuf, row: u64) -> PyResult<OsString> {
        let ensemble = self.ensemble()?;
        let filled = ensemble.fill(&ensemble.parse_placeholders(&text_of(text)), row - 1);
        Ok(local_path(&filled).into_os_string())
    }

    /// Returns the warnings about the command and its files.
    fn take_warnings(&self) -> PyResult<Vec<String>> {
        Ok(self.ensemble()?.take_warnings())
    }

    /// Resumes and records the map. Returns its run number, the digest of its command, and warnings.
    fn begin(
        &mut self,
        py: Python<'_>,
        core: &Core,
        submission: Submission,
    ) -> PyResult<(u64, u64, Vec<String>)> {
        let mut ensemble = self.ensemble.take().and_then(Arc::into_inner).ok_or_else(submitted)?;
        if !submission.is_repeatable {
            ensemble.forbid_repeat();
        }
        let request = Box::new(RunRequest {
            spec: self.spec.clone(),
            ensemble,
            is_resumed: self.spec.is_resumed,
            predecessor_runs: submission.predecessor_runs,
            earlier_commands: submission.earlier_commands.into_iter().collect(),
        });
        let begun = core.request(py, |reply| QueueRequest::BeginRun(request, reply))?;
        let begun =
            self.begun.insert(begun.map_err(|error| MusterError::new_err(error.to_string()))?);
        self.ensemble = Some(Arc::clone(&begun.run.ensemble));
        let warnings =
            [begun.warnings.clone(), begun.resume_notes.warnings(Syntax::Python)].concat();
        Ok((begun.run.number, begun.run.start.command, warnings))
    }

    /// Returns the earlier tasks that are reused. The master delivers the missing outcomes.
    fn take_reused(&mut self, core: &Core) -> Vec<ReusedRow> {
        let Some(BegunRun { run, reused, .. }) = &mut self.begun else {
            return Vec::new();
        };
        let rows = std::mem::take(reused).into_iter().map(|(row, task)| {
            let outcome = task.end.map(|end| {
                EndedTask::from_record(
                    core.0.state().reserve_number(),
                    &run.start,
                    &task.planned,
                    end,
                )
                .into()
            });
            (row, task.run, run.start.locate(&task.planned.place), outcome)
        });
        rows.collect()
    }

    /// Reserves the queue's number for the task of a row.
    fn reserve(&self, core: &Core, row: u64) -> PyResult<u64> {
        let begun = self.begun.as_ref().ok_or_else(submitted)?;
        Ok(core.0.state().reserve_in_run(&begun.run, row))
    }

    /// Marks the end of submission, so that the record is closed once its last task has ended.
    /// `unsent` is a reserved number that was not submitted, and that the record must not wait for.
    fn close(&mut self, core: &Core, unsent: Option<u64>) {
        self.begun = None;
        self.directory = None;
        self.last_options = None;
        unsent.into_iter().for_each(|number| core.0.state().release_from_run(number));
    }

    /// Adds a row's outcome to the notes.
    fn add_result(&mut self, row: u64, outcome: &Outcome) {
        let ended = outcome.ended();
        if let (Some(ensemble), Some(ran)) = (&self.ensemble, &ended.ran)
            && let Some(position) = ensemble.position_of(row)
        {
            self.notes.add(
                ran,
                &ended.downloaded.stderr,
                TaskFacts::of(&EnsembleTask { ensemble, position }),
            );
            let fill = |name: &str| ensemble.fill_output(name, position);
            self.patterns.add_filled(ran, &ended.downloaded.packed_entries, fill);
        }
    }

    /// Returns the notes about the results.
    fn notes(&self) -> Vec<String> {
        [self.notes.warnings(), self.notes.summary(), self.patterns.warnings()].concat()
    }
}

impl PlannedMap {
    fn ensemble(&self) -> PyResult<&Ensemble> {
        self.ensemble.as_deref().ok_or_else(submitted)
    }
}

fn to_outputs(outputs: Vec<Expected>) -> Vec<ExpectedOutput> {
    let to_output = |(task, name, destination): Expected| ExpectedOutput {
        task: TaskId(task),
        name: text_of(name),
        destination,
    };
    outputs.into_iter().map(to_output).collect()
}

fn submitted() -> PyErr {
    MusterError::new_err("the map has already been submitted")
}

fn to_error(error: EnsembleError) -> PyErr {
    if let EnsembleError::ArgumentSources(error) = error {
        return to_exception(error);
    }
    value_error(error.to_string())
}
