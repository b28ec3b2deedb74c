//! Checks a task against the protocol's limits. Every front end does this before submitting.

use muster_proto::limits::{
    ENVIRONMENT_MAX, FILES_PER_TASK_MAX, PREDECESSORS_MAX, PREFERRED_MAX, TASK_BYTES_MAX,
    TEXT_BYTES_MAX,
};
use muster_proto::task::{Dependency, TaskBody, Template};

/// A task exceeds one of the master's limits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a task has {value} {what}; the limit is {limit}. {advice}")]
pub struct ExceededLimit {
    what: String,
    value: usize,
    limit: usize,
    advice: &'static str,
}

/// Checks a task against the limits. Call this after its inputs have been packed into archives.
///
/// # Errors
/// Returns the first limit that the task exceeds.
pub fn check_limits(template: &Template, body: &TaskBody) -> Result<(), ExceededLimit> {
    check_weighed(template, body, template.weight() + body.weight())
}

/// Like [`check_limits`], for a caller that already knows the task's `weight`: the estimated size
/// of `template` and `body` in bytes.
pub fn check_weighed(
    template: &Template,
    body: &TaskBody,
    weight: usize,
) -> Result<(), ExceededLimit> {
    if let Some((name, value)) =
        template.environment.iter().find(|(_, value)| value.len() > TEXT_BYTES_MAX)
    {
        let advice = "Unset it, or pass its value in a file";
        check(&format!("bytes in the variable {name:?}"), value.len(), TEXT_BYTES_MAX, advice)?;
    }
    let inputs = template.files().count().max(body.submitted_files().count());
    let advice = "Put the files into a directory, and use the directory as the input";
    check("inputs that cannot be packed", inputs, FILES_PER_TASK_MAX, advice)?;
    let outputs = template.outputs.len().max(body.outputs.len());
    let advice = "Name their directory or a pattern";
    check("outputs", outputs, FILES_PER_TASK_MAX, advice)?;
    check(
        "bytes in its options --output-to",
        muster_proto::task::SiteDestination::weight_of(&body.destinations),
        muster_proto::limits::DESTINATIONS_BYTES_MAX,
        "Name their directory",
    )?;
    let advice = "Wait for them, and give the task their results as files";
    check("predecessors", body.dependencies.len(), PREDECESSORS_MAX, advice)?;
    let advice = "Pass the values in a file";
    check("variables", template.environment.len(), ENVIRONMENT_MAX, advice)?;
    let advice = "Name their sites";
    check("preferred hosts", template.policy.preferred.len(), PREFERRED_MAX, advice)?;
    // The task grows later, because each dependency on another task's output becomes an entry in
    // the list of inputs. Allow the file's name plus 32 bytes per entry, and keep a margin of
    // 64 KiB below the limit.
    let dependency_inputs = body.dependencies.iter().filter_map(Dependency::input_name);
    let growth: usize = dependency_inputs.map(|name| name.as_str().len() + 32).sum();
    let bytes = weight + growth;
    let advice = "Pass long arguments in a file, or merge in several steps";
    check("bytes of command, variables and file names", bytes, TASK_BYTES_MAX - (64 << 10), advice)
}

fn check(
    quantity: &str,
    value: usize,
    limit: usize,
    advice: &'static str,
) -> Result<(), ExceededLimit> {
    if value <= limit {
        return Ok(());
    }
    let quantity = quantity.to_owned();
    Err(ExceededLimit { what: quantity, value, limit, advice })
}
