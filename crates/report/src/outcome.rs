//! Describes outcomes of tasks in words.

use muster_proto::logs::task_record::TaskRecord;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind};
use muster_proto::text::failure_text::describe_failed_run;
pub use muster_proto::text::failure_text::describe_failure;

/// Describes the outcome of a task, as the predicate of a sentence about the task.
pub fn describe_outcome(outcome: &Outcome) -> String {
    match &outcome.kind {
        OutcomeKind::Ran { ran, .. } => match &ran.result {
            Ok(()) => "succeeded".to_owned(),
            Err(failure @ Failure::Cancelled) => describe_failure(failure),
            Err(failure) => describe_failed_run(failure, ran),
        },
        OutcomeKind::GivenUp(failure) => describe_failure(failure),
        OutcomeKind::Cancelled => "was cancelled".to_owned(),
    }
}

/// Describes why a group of tasks has failed, of which this is the first. They may have waited for different tasks.
pub fn describe_group(first: &TaskRecord, tasks: u64) -> String {
    let why = first
        .failure
        .as_ref()
        .map(describe_failure)
        .unwrap_or_default();
    let names_a_task = matches!(
        first.failure,
        Some(Failure::Dependency(_) | Failure::OutputGone(..))
    );
    if names_a_task && tasks > 1 {
        format!("for example: {why}")
    } else {
        why
    }
}
