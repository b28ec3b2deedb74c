//! Converts task outputs from Python values.

use std::path::PathBuf;

use muster_plan::library::NewOutput;
use muster_proto::task::{OutputLocation, OutputNeed, ReturnWhen};
use pyo3::prelude::*;

use crate::errors::value_error;

/// An output as Python passes it: (sandbox name, local path, is required, when). The path is `None`
/// if the file is not downloaded.
///
/// `when` is one of:
///
/// - `always`, `success` or `failure`: after which outcomes of the task the file is returned.
/// - `present`: like `always`, but also accepts a file that existed before the task ran.
/// - `site`: like `success`, but the file stays at the worker's site.
pub type Output = (String, Option<PathBuf>, bool, String);

/// Converts a Python output tuple to the queue's type.
///
/// # Errors
/// Fails if `when` has an unknown value.
pub fn parse_output((name, path, is_required, when): Output) -> PyResult<NewOutput> {
    let need = match (is_required, when == "present") {
        (true, true) => OutputNeed::Present,
        (true, false) => OutputNeed::Required,
        (false, _) => OutputNeed::Optional,
    };
    let (when, location) = match when.as_str() {
        "always" | "present" => (ReturnWhen::Always, OutputLocation::Master),
        "success" => (ReturnWhen::Success, OutputLocation::Master),
        "failure" => (ReturnWhen::Failure, OutputLocation::Master),
        "site" => (ReturnWhen::Success, OutputLocation::Site),
        _ => {
            return Err(value_error(format!(
                "{when:?} is not always, present, success, failure or site"
            )));
        }
    };
    Ok(NewOutput { name, path, need, when, location })
}
