//! Converts Python keyword arguments to task options.
//!
//! Validated options produce a template. A task either runs a program, or is a function call that a
//! long-running server process executes.

use std::path::PathBuf;

use muster_plan::library::CheckedOptions;
use muster_plan::task_options::failure_limit::parse_failure_limit;
use muster_plan::task_options::{
    InvalidOption, OptionValue, TaskOptions, identity_of, parse_update,
};
use muster_proto::os_text;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;

use crate::errors::{to_python, value_error};

/// The checked options of tasks.
#[pyclass(frozen, module = "muster._core")]
#[derive(Debug)]
pub struct Options(pub CheckedOptions);

/// An option name with one Python value.
pub type Setting<'py> = (String, Bound<'py, PyAny>);

#[pymethods]
impl Options {
    /// Validates the options of tasks that run `program`, directly or through the default shell.
    #[staticmethod]
    fn for_program(
        program: &str,
        settings: Vec<Setting<'_>>,
        prefers_bash: bool,
    ) -> PyResult<Options> {
        let checked =
            CheckedOptions::for_program(collect(&settings)?, program).map_err(to_python)?;
        Ok(Options(if prefers_bash { checked.preferring_bash() } else { checked }))
    }

    /// Checks the options of calls that the command `server` executes.
    #[staticmethod]
    fn for_server(server: Vec<String>, settings: Vec<Setting<'_>>) -> PyResult<Options> {
        let checked = CheckedOptions::for_server(collect(&settings)?, &server);
        Ok(Options(checked.map_err(to_python)?))
    }

    /// The cores of each task.
    #[getter]
    fn cores(&self) -> f64 {
        f64::from(self.0.template().resources.cores_milli) / 1e3
    }

    /// Returns whether tasks with these options and with the others share a template.
    fn has_template_of(&self, other: &Options) -> bool {
        identity_of(self.0.template()) == identity_of(other.0.template())
    }
}

/// A limit on the failures among a group of tasks.
#[pyclass(frozen, module = "muster._core")]
#[derive(Debug)]
pub struct FailureLimit(muster_proto::task::FailureLimit);

#[pymethods]
impl FailureLimit {
    /// Parses a value of `max_fails`, for a group of `total` tasks.
    #[new]
    fn new(text: &str, total: u64) -> PyResult<FailureLimit> {
        let limit = parse_failure_limit(text)
            .map_err(|usage| value_error(format!("max_fails: {usage}")))?;
        Ok(FailureLimit(limit.for_master(total, false)))
    }

    /// Returns the options of a task in the group.
    fn apply(&self, options: &Options) -> Options {
        Options(options.0.limiting_failures(self.0))
    }
}

/// Parses a value of the `memory` option into bytes.
#[pyfunction]
pub fn parse_memory(value: Bound<'_, PyAny>) -> PyResult<u64> {
    Ok(collect(&[("memory".to_owned(), value)])?.memory_bytes)
}

/// Parses a value of the `time_limit` option into seconds.
#[pyfunction]
pub fn parse_time_limit(value: Bound<'_, PyAny>) -> PyResult<Option<f64>> {
    let options = collect(&[("time_limit".to_owned(), value)])?;
    Ok(options.time_limit.map(|limit| limit.as_secs_f64()))
}

/// Returns the arguments that precede a shell command, for a value of the `shell` option.
#[pyfunction]
pub fn shell_words(value: Bound<'_, PyAny>) -> PyResult<Vec<String>> {
    Ok(collect(&[("shell".to_owned(), value)])?.shell.words())
}

/// Parses `(name, value)` pairs into task options. Raises `TypeError` or `ValueError` for an
/// invalid pair.
pub fn collect(settings: &[Setting<'_>]) -> PyResult<TaskOptions> {
    let mut options = TaskOptions::default();
    for (name, value) in settings {
        let wrong_type = |message: String| match value.get_type().name() {
            Ok(type_name) => PyTypeError::new_err(format!("{message}, not {type_name}")),
            Err(error) => error,
        };
        let converted = convert(value)
            .ok_or_else(|| wrong_type(format!("{name} must be a string or a number")))?;
        options.set(name, &converted).map_err(|error| match error {
            InvalidOption::Type { .. } => wrong_type(error.to_string()),
            InvalidOption::Unknown(_)
            | InvalidOption::Value { .. }
            | InvalidOption::Needs(..)
            | InvalidOption::Conflict(..) => value_error(error.to_string()),
        })?;
    }
    Ok(options)
}

/// Parses `(name, value)` pairs into a request that updates submitted tasks.
pub fn collect_update(settings: &[Setting<'_>]) -> PyResult<muster_proto::wire::UpdateTasks> {
    let mut converted = Vec::new();
    for (name, value) in settings {
        let value = convert(value)
            .ok_or_else(|| PyTypeError::new_err(format!("{name} must be a string or a number")))?;
        converted.push((name.clone(), value));
    }
    parse_update(&converted).map_err(value_error)
}

/// Converts the value of one option: a boolean, string, path, number or pair. A pair gives a name
/// to a value, as in `(path of an input, name of that input)`. Returns `None` for any other type.
fn convert(value: &Bound<'_, PyAny>) -> Option<OptionValue> {
    if let Ok(flag) = value.extract() {
        return Some(OptionValue::Flag(flag));
    }
    if let Some(text) = convert_text(value) {
        return Some(OptionValue::Text(text));
    }
    if let Ok(number) = value.extract() {
        return Some(OptionValue::Number(number));
    }
    let (value, name): (Bound<'_, PyAny>, Bound<'_, PyAny>) = value.extract().ok()?;
    Some(OptionValue::Named(convert_text(&name)?, convert_text(&value)?))
}

fn convert_text(value: &Bound<'_, PyAny>) -> Option<String> {
    if let Ok(text) = value.extract::<String>() {
        return Some(os_text::encode(text.as_bytes()).into_owned());
    }
    // Fall back to `PathBuf`, which accepts path objects and strings that are not valid UTF-8.
    let path: PathBuf = value.extract().ok()?;
    Some(os_text::encode(path.as_os_str().as_encoded_bytes()).into_owned())
}
