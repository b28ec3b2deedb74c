//! Resolves task inputs and outputs in site storage (`SITE:NAME/PATH`).

use std::path::Path;

use muster_plan::library::{InputSource, NewTask};
use muster_plan::site_storage::{find_site_input, parse_site_path};
use muster_plan::task_options::{TaskOptions, parse_destinations};

use super::call_error::CallError;
use super::handle::QueueHandle;
use super::state::{PendingTask, QueueRequest};
use muster_plan::task_limits::check_limits;

/// Replaces each `SITE:NAME/PATH` input with a reference to its current contents.
pub(super) fn find_inputs(queue: &QueueHandle, task: &mut NewTask) -> Result<(), CallError> {
    for input in &mut task.inputs {
        if let InputSource::Path(path) = &mut input.source
            && let Some(site_path) = path.to_str().and_then(parse_site_path)
        {
            let lookup = find_site_input(&site_path, |site_path| {
                queue.request(|reply| QueueRequest::FindData(site_path, reply))
            })?;
            let (file, kind) =
                lookup.map_err(|error| CallError::invalid(format!("{site_path}: {error}")))?;
            // An input without an explicit name gets the base name of its path at the site.
            if Path::new(&input.name) == path {
                site_path.path.parts().last().unwrap_or_default().clone_into(&mut input.name);
            }
            *path = file.reference().into();
            input.kind = input.kind.or(Some(kind));
        }
    }
    Ok(())
}

/// Adds the `output_to` destinations to a task, and checks that their sites allow the writes.
pub(super) fn add_destinations(
    queue: &QueueHandle,
    options: &TaskOptions,
    task: &mut PendingTask,
) -> Result<(), CallError> {
    if options.output_to.is_empty() {
        return Ok(());
    }
    let parsed = parse_destinations(options.output_to.iter().cloned(), &task.body.outputs);
    let destinations = parsed.map_err(|error| CallError::invalid(error.to_string()))?;
    task.body.destinations = destinations.clone().into();
    check_limits(&task.template, &task.body)
        .map_err(|error| CallError::invalid(error.to_string()))?;
    let check_result =
        queue.request(|reply| QueueRequest::CheckDestinations(destinations, reply))?;
    check_result.map_err(|error| CallError::invalid(error.to_string()))
}
