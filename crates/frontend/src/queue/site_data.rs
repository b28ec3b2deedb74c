//! Inputs and outputs of a queue's tasks that are in site storage.

use std::path::Path;

use muster_proto::task::DataPlace;

use super::call_error::CallError;
use super::handle::QueueHandle;
use super::new_task::{InputSource, NewTask};
use super::state::{PendingTask, QueueRequest};
use crate::connect::client::find_site_input;
use crate::connect::client::task_limits::check_limits;
use crate::describe::task_options::{TaskOptions, parse_destinations};

/// Returns the place that a path names, unless this host has such a file.
pub(super) fn place_of(path: &str) -> Option<DataPlace> {
    DataPlace::parse_input(path).filter(|_| !Path::new(path).exists())
}

/// Replaces each input `SITE:NAME/PATH` by the reference to its present contents.
pub(super) fn find_inputs(queue: &QueueHandle, task: &mut NewTask) -> Result<(), CallError> {
    for input in &mut task.inputs {
        if let InputSource::Path(path) = &mut input.source
            && let Some(place) = path.to_str().and_then(place_of)
        {
            let found = find_site_input(&place, |place| {
                queue.request(|reply| QueueRequest::FindData(place, reply))
            })?;
            let (file, kind) =
                found.map_err(|why| CallError::invalid(format!("{place}: {why}")))?;
            if Path::new(&input.name) == path {
                place
                    .path
                    .parts()
                    .last()
                    .unwrap_or_default()
                    .clone_into(&mut input.name);
            }
            *path = file.reference().into();
            input.kind = input.kind.or(Some(kind));
        }
    }
    Ok(())
}

/// Gives a task the destinations of its options, if their sites would write them.
pub(super) fn add_destinations(
    queue: &QueueHandle,
    options: &TaskOptions,
    task: &mut PendingTask,
) -> Result<(), CallError> {
    if options.output_to.is_empty() {
        return Ok(());
    }
    let parsed = parse_destinations(options.output_to.iter().cloned(), &task.body.outputs);
    let all = parsed.map_err(|error| CallError::invalid(error.to_string()))?;
    task.body.destinations = all.clone().into();
    check_limits(&task.template, &task.body)
        .map_err(|error| CallError::invalid(error.to_string()))?;
    let checked = queue.request(|reply| QueueRequest::CheckDestinations(all, reply))?;
    checked.map_err(|error| CallError::invalid(error.to_string()))
}
