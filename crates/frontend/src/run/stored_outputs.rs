//! Asks sites whether the outputs that earlier tasks have written to their storage still exist
//! (U2).

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use muster_proto::text::quantity::counted;
use muster_proto::wire::{StorageCheck, WriteFailure};

use crate::records::run_record::TaskEntry;
use crate::{Client, ClientError};

/// The current state of the outputs that earlier tasks wrote to site storage.
#[derive(Debug, Default)]
pub(super) struct CheckedOutputs {
    /// The identities of the tasks with an output that is gone, or that another task has replaced.
    pub lost: BTreeSet<u64>,
    /// Whether another program has changed an output. No task may replace such a file.
    pub has_changed: bool,
    /// Warnings about outputs that have changed or cannot be checked.
    pub warnings: Vec<String>,
}

/// Checks the stored outputs of tasks.
pub(super) async fn check_outputs(
    client: &Client,
    tasks: &[&TaskEntry],
) -> Result<CheckedOutputs, ClientError> {
    let outputs = tasks
        .iter()
        .flat_map(|task| task.stored.iter().map(|output| (task.identity, output)));
    let checks = outputs.map(|(identity, (place, file))| async move {
        let answer = client
            .check_storage(place, StorageCheck::HasOutput(*file))
            .await;
        (identity, place, answer)
    });
    let mut answers = stream::iter(checks).buffered(OPEN_CHECKS_MAX);
    let (mut lost, mut changed, mut unchecked) = (BTreeSet::new(), Vec::new(), Vec::new());
    while let Some((identity, place, answer)) = answers.next().await {
        match answer? {
            Ok(()) => {}
            Err(WriteFailure::NoContents) => drop(lost.insert(identity)),
            Err(WriteFailure::ForeignFile) => changed.push(place),
            Err(why) => unchecked.push((place, why)),
        }
    }
    let mut warnings = Vec::from_iter(changed.iter().take(NAMED_MAX).map(|place| {
        format!(
            "{place} was changed after its task had written it; to compute it again, \
                 remove it and use --resume-changed; to keep it, use --resume-failed"
        )
    }));
    warnings.extend(
        (changed.len() > NAMED_MAX)
            .then(|| format!("{} stored outputs were changed in all", changed.len())),
    );
    warnings.extend(unchecked.first().map(|(place, why)| {
        format!(
            "{} of earlier tasks could not be checked, such as {place}: {why}",
            counted(unchecked.len(), "output")
        )
    }));
    Ok(CheckedOutputs {
        lost,
        warnings,
        has_changed: !changed.is_empty(),
    })
}

/// The most changed outputs that warnings name.
const NAMED_MAX: usize = 10;
/// The most checks in flight at once, to hide the round-trip time to a distant site.
const OPEN_CHECKS_MAX: usize = 32;
