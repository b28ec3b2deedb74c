//! Parses the options of `muster update` by name, for the command and for the libraries.

use muster_proto::task::TaskChanges;
use muster_proto::wire::UpdateTasks;

use super::host_list::check_excluded;
use super::values::check_counted;
use super::{OptionValue, TaskOptions};

/// Builds an update request from named settings. The caller fills in the tasks.
///
/// The value `none` removes a limit or empties a list.
///
/// # Errors
/// Returns a message if an option cannot be changed, or if a value is invalid.
pub fn parse_update(settings: &[(String, OptionValue)]) -> Result<UpdateTasks, String> {
    let mut options = TaskOptions::default();
    let mut changes = TaskChanges::default();
    let mut hold = None;
    for (name, value) in settings {
        let name = name.replace('_', "-");
        if let ("hold" | "release", OptionValue::Flag(is_set)) = (name.as_str(), value) {
            // `hold=true` and `release=false` hold the tasks. The opposite values release them.
            hold = Some((name == "hold") == *is_set);
            continue;
        }
        // For `none`, leave the option at its default. `cores` cannot be removed, so its value is
        // always parsed, which rejects `none`.
        if name == "cores" || !matches!(value, OptionValue::Text(text) if text == "none") {
            options.set(&name, value).map_err(|error| error.to_string())?;
        }
        match name.as_str() {
            "cores" => changes.cores_milli = options.cores_milli,
            "memory" => changes.memory_bytes = Some(options.memory_bytes),
            "disk" => changes.disk_bytes = Some(options.disk_bytes),
            "gpus" => changes.gpus = Some((options.gpus.devices, options.gpus.share_milli)),
            "resource" => changes.counted = Some(options.resource.clone()),
            "time-limit" => changes.time_limit = Some(options.time_limit),
            "priority" => changes.priority = Some(options.priority),
            "retries" => changes.retries = Some(options.retries),
            "exclude" => changes.excluded = Some(options.exclude.clone()),
            "jobs" => changes.running_max = Some(options.jobs),
            _ => {
                return Err(format!("{name} cannot be changed after a task is submitted"));
            }
        }
    }
    check_counted(&options.resource)?;
    check_excluded(&options.exclude).map_err(|error| error.to_string())?;
    Ok(UpdateTasks { changes, hold, ..UpdateTasks::default() })
}
