//! Converts Python's description of a task to types of the protocol.

use std::path::PathBuf;
use std::sync::Arc;

use muster_client::in_place::{DirectoryMarker, MarkerLifetime};
use muster_client::queue::{NewOutput, check_template, parse_command};
use muster_proto::task::{
    self, Algorithm, Command, InPlace, OutputLocation, OutputNeed, Policy, ReturnWhen,
};
use muster_proto::{Resources, Span};
use pyo3::prelude::*;

use crate::errors::{to_python, value_error};

/// The common part of many tasks. Equal templates should be one object: tasks are sent in groups of one template.
#[pyclass(frozen, module = "muster._core")]
#[derive(Debug)]
pub struct Template {
    pub inner: Arc<task::Template>,
}

/// The fields of a template, as a dictionary.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct TemplateFields {
    /// The command of the server that executes the tasks as calls; `None` if each task is a program.
    server: Option<Vec<String>>,
    environment: Vec<(String, String)>,
    /// Time to exit after SIGTERM; `None`: the usual one.
    grace_us: Option<u64>,
    /// Whether tasks run in the current directory instead of a sandbox.
    in_place: bool,
    /// Whether interrupted tasks go on with what they have saved.
    checkpoint: bool,
    cores_milli: u32,
    gpus: u32,
    memory_bytes: u64,
    disk_bytes: u64,
    priority: i32,
    retries: u16,
    wall_us: Option<u64>,
    fast_abort_percent: Option<u32>,
    algorithm: String,
    preferred: Vec<String>,
    category: String,
}

#[pymethods]
impl Template {
    #[new]
    fn new(fields: TemplateFields) -> PyResult<Template> {
        let algorithm = Algorithm::ALL
            .into_iter()
            .find(|(_, name)| *name == fields.algorithm);
        let Some((algorithm, _)) = algorithm else {
            let names = Algorithm::ALL.map(|(_, name)| name).join(", ");
            return Err(value_error(format!("algorithm is one of {names}")));
        };
        // Each task has its own command line.
        let program = || parse_command(&["/bin/true".to_owned()]).map_err(to_python);
        let command = match &fields.server {
            Some(server) => Command::Call(parse_command(server).map_err(to_python)?),
            None => Command::Exec(program()?),
        };
        // Calls have no settings of programs.
        let is_program = fields.server.is_none();
        let inner = task::Template {
            command,
            environment: fields.environment,
            grace: fields.grace_us.map(Span).filter(|_| is_program),
            in_place: (fields.in_place && is_program)
                .then(mark_directory)
                .transpose()?,
            checkpoint: fields.checkpoint && is_program,
            resources: Resources {
                cores_milli: fields.cores_milli,
                gpus: fields.gpus,
                memory_bytes: fields.memory_bytes,
                disk_bytes: fields.disk_bytes,
            },
            policy: Policy {
                priority: fields.priority,
                retries: fields.retries,
                wall_max: fields.wall_us.map(Span),
                fast_abort_percent: fields.fast_abort_percent,
                algorithm,
                preferred: fields.preferred,
            },
            category: fields.category,
            ..task::Template::default()
        };
        check_template(&inner).map_err(to_python)?;
        let inner = Arc::new(inner);
        Ok(Template { inner })
    }
}

/// Marks the current directory, so that workers recognise it. The marker stays for tasks that are still queued when this process
/// ends.
fn mark_directory() -> PyResult<InPlace> {
    let (_marker, place) = DirectoryMarker::create(MarkerLifetime::Queue)?;
    Ok(place)
}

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
