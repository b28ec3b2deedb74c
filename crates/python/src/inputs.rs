//! Converts task inputs and dependencies from Python values to the types of the client-side queue
//! through which a Python program submits tasks.

use std::path::PathBuf;

use muster_plan::command_files::{LocalEntries, LocalEntry};
use muster_plan::library::{InputSource, NewInput, parse_name};
use muster_proto::task::{Dependency, DependencyKind, InputKind, Merge};
use muster_proto::{TaskId, os_text};
use pyo3::prelude::*;

use crate::errors::{to_python, value_error};

/// Returns whether a local path is uploaded when a task's command names it. `False` means a
/// directory that is too large to upload automatically. `None` means that the path does not exist,
/// or is the current directory or one of its ancestors.
#[pyfunction]
pub fn is_uploaded(text: PathBuf) -> Option<bool> {
    let text = os_text::encode(text.as_os_str().as_encoded_bytes()).into_owned();
    match LocalEntries::of_current_dir().find(&text) {
        LocalEntry::Uploaded => Some(true),
        LocalEntry::Large => Some(false),
        LocalEntry::None => None,
    }
}

/// Where an input's contents come from.
#[derive(FromPyObject)]
pub enum Source {
    /// From memory.
    #[pyo3(transparent)]
    Bytes(pyo3::pybacked::PyBackedBytes),
    /// From a file, a URL, or an earlier task's output that was kept at its site.
    #[pyo3(transparent)]
    Path(PathBuf),
}

/// An input as Python passes it: (source, sandbox name, kind). The kind is `data`, `program`,
/// `archive`, `software`, `auto`, or `named` for a file that was detected in the command line.
pub type Input = (Source, String, String);

/// Converts a Python input tuple to the queue's type.
///
/// # Errors
/// Fails if the input's kind is unknown.
pub fn parse_input((source, name, kind): Input) -> PyResult<NewInput> {
    let (source, kind) = match source {
        Source::Bytes(bytes) => {
            (InputSource::Bytes(bytes::Bytes::from_owner(bytes)), parse_kind(&kind)?)
        }
        Source::Path(path) if kind == "software" => {
            (InputSource::Software(path), Some(InputKind::Data))
        }
        Source::Path(path) if kind == "named" => (InputSource::Named(path), None),
        Source::Path(path) => (InputSource::Path(path), parse_kind(&kind)?),
    };
    Ok(NewInput { source, name, kind })
}

/// A dependency as Python passes it: `(number, is_id, option, (output, name), step)`.
///
/// `number` identifies the predecessor, by the master's task id if `is_id` is set and otherwise by
/// its number in this queue. `option` is the kind, such as `after`. For `input_from`, the
/// predecessor's file `output` becomes the input `name`. For `merge`, all its outputs go to the
/// directory `name`, with the [`Merge::step`] `step`.
pub type Awaited = (u64, bool, String, (String, String), u32);

/// Converts a Python dependency tuple to the queue's type.
///
/// # Errors
/// Fails if the option is unknown or the name is invalid.
pub fn parse_dependency(
    (number, is_id, option, (output, name), step): Awaited,
) -> PyResult<Dependency> {
    let kind = match option.as_str() {
        "after" => DependencyKind::Succeeded,
        "after_end" => DependencyKind::Ended,
        "after_failure" => DependencyKind::Failed,
        "input_from" => DependencyKind::of_output(
            parse_name(&output).map_err(to_python)?,
            parse_name(&name).map_err(to_python)?,
        ),
        "merge" => DependencyKind::Merge(Box::new(
            Merge::of_all_outputs(TaskId(number), &name, step).ok_or_else(|| {
                value_error(format!("{name:?} cannot be a directory in a sandbox"))
            })?,
        )),
        _ => {
            return Err(value_error(format!("{option:?} is not a kind of dependency")));
        }
    };
    // `first..=last` is normally a range of task numbers in this queue, here of a single task. As a
    // special case, a `first` of 0 means that `last` is a task id at the master.
    let first = TaskId(if is_id { 0 } else { number });
    let last = TaskId(number);
    Ok(Dependency { first, last, kind })
}

/// Parses the kind of an input; `None` for `auto`.
fn parse_kind(name: &str) -> PyResult<Option<InputKind>> {
    match name {
        "auto" => Ok(None),
        "data" => Ok(Some(InputKind::Data)),
        "program" => Ok(Some(InputKind::Program)),
        "archive" => Ok(Some(InputKind::Archive)),
        _ => Err(value_error(format!(
            "{name:?} is not a kind of input: use auto, data, program, archive or software"
        ))),
    }
}
