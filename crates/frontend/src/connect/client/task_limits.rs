//! The check of a task against the limits of the protocol, which all front ends pass before they send.

use muster_proto::limits::{BODY_BYTES_MAX, ENVIRONMENT_MAX, FILES_PER_TASK_MAX, PREFERRED_MAX};
use muster_proto::task::{TaskBody, Template};

/// A task has more of something than a master takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a task has {value} {what}; the limit is {limit}. {advice}")]
pub struct ExceededLimit {
    what: &'static str,
    value: usize,
    limit: usize,
    advice: &'static str,
}

/// Checks a task whose inputs are packed.
///
/// # Errors
/// The first limit that it exceeds.
pub fn check_limits(template: &Template, body: &TaskBody) -> Result<(), ExceededLimit> {
    let check = |what, value, limit, advice| {
        let exceeded = ExceededLimit {
            what,
            value,
            limit,
            advice,
        };
        if value > limit { Err(exceeded) } else { Ok(()) }
    };
    let inputs = template.files().count().max(body.submitted_files().count());
    let advice = "Put them into a directory, and name that";
    check(
        "inputs that cannot be packed",
        inputs,
        FILES_PER_TASK_MAX,
        advice,
    )?;
    let outputs = template.outputs.len().max(body.outputs.len());
    let advice = "Name their directory or a pattern";
    check("outputs", outputs, FILES_PER_TASK_MAX, advice)?;
    let advice = "Wait for them, and give the task their results as files";
    check(
        "predecessors",
        body.dependencies.len(),
        FILES_PER_TASK_MAX,
        advice,
    )?;
    let advice = "Pass the values in a file";
    check(
        "variables",
        template.environment.len(),
        ENVIRONMENT_MAX,
        advice,
    )?;
    let advice = "Name their sites";
    check(
        "preferred hosts",
        template.policy.preferred.len(),
        PREFERRED_MAX,
        advice,
    )?;
    let (bytes, advice) = (
        template.weight() + body.weight(),
        "Pass long arguments in a file",
    );
    check(
        "bytes of command, variables and file names",
        bytes,
        BODY_BYTES_MAX,
        advice,
    )
}
