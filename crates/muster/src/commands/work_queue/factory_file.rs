//! Reads the configuration file of `work_queue_factory`, which is JX: JSON with expressions.

use std::path::Path;

use muster_plan::arguments::{decode_text, read_text};
use muster_workflow::makeflow::jx::{self, Decimals, External, Variables};
use serde_json::Value;

use super::WorkQueueFactoryArgs;

/// Returns the options merged with the file's `contents`, or describes the error in the file.
pub(super) fn apply_file(
    args: &WorkQueueFactoryArgs,
    path: &Path,
    contents: &[u8],
) -> Result<WorkQueueFactoryArgs, String> {
    let text = decode_text(contents).map_err(|error| format!("{}: {error}", path.display()))?;
    let config = jx::evaluate(&text, &Variables::new(), &LocalFiles, Decimals::default());
    let config =
        config.map_err(|error| format!("{} is not valid JSON or JX: {error}", path.display()))?;
    let fields = config
        .as_object()
        .ok_or_else(|| format!("{} must have one object in braces", path.display()))?;
    let mut args = args.clone();
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
        set_option(&mut args, name, value).map_err(|expected| {
            format!("{}: {name} must be {expected}, not {value}", path.display())
        })?;
    }
    Ok(args)
}

/// Sets one option, or returns a description of the expected value. As in Work Queue, unknown names
/// are ignored and -1 means unset.
fn set_option(
    args: &mut WorkQueueFactoryArgs,
    name: &str,
    value: &Value,
) -> Result<(), &'static str> {
    let number = value
        .as_f64()
        .filter(|number| *number >= 0.0)
        .ok_or("a number of 0 or more, without quotes");
    let integer = number.and_then(|number| {
        (number.fract() == 0.0).then_some(number as u64).ok_or("a whole number")
    });
    let optional = if value.as_i64() == Some(-1) { Ok(None) } else { integer.map(Some) };
    let text = value.as_str().map(str::to_owned).ok_or("a quoted string");
    let sizes = &mut args.sizes;
    match name {
        "min-workers" => sizes.min_workers = integer?,
        "max-workers" => sizes.max_workers = integer?,
        "workers-per-cycle" => sizes.workers_per_cycle = optional?.unwrap_or(0),
        "cores" => sizes.cores = optional?.unwrap_or(sizes.cores),
        "memory" => sizes.memory = optional?,
        "disk" => sizes.disk = optional?,
        "gpus" => sizes.gpus = optional?,
        "tasks-per-worker" => sizes.tasks_per_worker = optional?,
        "timeout" => sizes.timeout = optional?,
        "factory-timeout" => sizes.factory_timeout = Some(number?),
        "manager-name" | "master-name" => args.manager.name = Some(text?),
        "condor-requirements" => args.condor_requirements.push(text?),
        "worker-extra-options" => {
            args.extra_options.push(text?.parse().map_err(|_| "options whose quotes are closed")?)
        }
        _ => {}
    }
    Ok(())
}

/// Lets JX expressions read files on this host.
struct LocalFiles;

impl External for LocalFiles {
    fn read(&self, file: &str) -> Result<String, String> {
        read_text(file).map_err(|error| error.to_string())
    }

    fn list(&self, _directory: &str) -> Result<Vec<String>, String> {
        Err("a factory's file cannot list directories".to_owned())
    }
}
