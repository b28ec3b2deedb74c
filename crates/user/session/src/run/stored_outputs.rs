//! Checks whether the outputs that earlier tasks wrote to a site's storage still exist, so that a
//! resumed run can recompute the lost outputs (U2 in `docs/reference/guarantees.md`).

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use muster_proto::text::quantity::counted;
use muster_proto::wire::{StorageCheck, WriteFailure};
use muster_study::records::run_record::TaskEntry;

use crate::{Client, ClientError};

/// The current state of the outputs that earlier tasks wrote to site storage.
#[derive(Debug, Default)]
pub(super) struct CheckedOutputs {
    /// The tasks that have lost an output: the file is missing, or another task has replaced it.
    /// Each task is given by its identity.
    pub lost: BTreeSet<u64>,
    /// Whether a program other than Muster has changed an output. Tasks may not overwrite a changed
    /// file.
    pub has_changed: bool,
    /// Warnings about outputs that have changed or cannot be checked.
    pub warnings: Vec<String>,
}

/// Checks the outputs that `tasks` wrote to site storage.
pub(super) async fn check_outputs(
    client: &Client,
    tasks: &[&TaskEntry],
) -> Result<CheckedOutputs, ClientError> {
    let outputs =
        tasks.iter().flat_map(|task| task.stored.iter().map(|output| (task.identity, output)));
    let checks = outputs.map(|(identity, (site_path, file))| async move {
        let answer = client.check_storage(site_path, StorageCheck::HasOutput(*file)).await;
        (identity, site_path, answer)
    });
    let mut answers = stream::iter(checks).buffered(CONCURRENT_CHECKS_MAX);
    let mut lost = BTreeSet::new();
    let mut changed = Vec::new();
    let mut unchecked = Vec::new();
    while let Some((identity, site_path, answer)) = answers.next().await {
        match answer? {
            Ok(()) => {}
            Err(WriteFailure::NoContents) => drop(lost.insert(identity)),
            Err(WriteFailure::ForeignFile) => changed.push(site_path),
            Err(reason) => unchecked.push((site_path, reason)),
        }
    }
    let mut warnings = Vec::from_iter(changed.iter().take(LISTED_OUTPUTS_MAX).map(|site_path| {
        format!(
            "{site_path} was changed after its task had written it; to compute it again, \
                 remove it and resume; to keep it, add --keep-outdated"
        )
    }));
    warnings.extend(
        (changed.len() > LISTED_OUTPUTS_MAX)
            .then(|| format!("{} stored outputs were changed in all", changed.len())),
    );
    warnings.extend(unchecked.first().map(|(site_path, reason)| {
        format!(
            "{} of earlier tasks could not be checked, such as {site_path}: {reason}",
            counted(unchecked.len(), "output")
        )
    }));
    Ok(CheckedOutputs { lost, warnings, has_changed: !changed.is_empty() })
}

/// Maximum number of changed outputs listed in warnings.
const LISTED_OUTPUTS_MAX: usize = 10;
/// Maximum number of concurrent checks, to hide the round-trip time to a distant site.
const CONCURRENT_CHECKS_MAX: usize = 32;
