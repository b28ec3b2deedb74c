//! Human-readable descriptions of task outcomes.

use muster_proto::logs::task_record::TaskRecord;
use muster_proto::outcome::Failure;
pub use muster_proto::text::failure_text::{describe_failure, describe_outcome};

/// Describes why a group of `tasks` tasks failed. `first` is the record of the group's first task,
/// except that `first.repaired` is about the whole group: it counts the tasks that succeeded when
/// retried.
///
/// If the first task's failure names a dependency, the text says "for example", because the other
/// tasks may have different dependencies.
pub fn describe_group(first: &TaskRecord, tasks: u64) -> String {
    let reason = first.failure.as_ref().map(describe_failure).unwrap_or_default();
    let names_a_task =
        matches!(first.failure, Some(Failure::Dependency(_) | Failure::OutputGone(..)));
    let prefix = if names_a_task && tasks > 1 { "for example: " } else { "" };
    match first.repaired {
        0 => format!("{prefix}{reason}"),
        all if all == tasks => format!("repaired: {prefix}{reason}"),
        repaired => format!("{repaired} repaired: {prefix}{reason}"),
    }
}
