//! Outputs of tasks, as Python gives them.

use std::path::PathBuf;

use muster_frontend::queue::NewOutput;
use muster_proto::task::{OutputLocation, OutputNeed, ReturnWhen};
use pyo3::prelude::*;

use crate::errors::value_error;

/// An output: its name in the sandbox, its path here (`None`: it is not downloaded), whether it must exist, and when it
/// is returned (`always`, `success`, `failure`), that it may be there already (`present`), or that it stays at its `site`.
pub type Output = (String, Option<PathBuf>, bool, String);

/// Converts an output.
///
/// # Errors
/// Its last word is unknown.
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
    Ok(NewOutput {
        name,
        path,
        need,
        when,
        location,
    })
}
