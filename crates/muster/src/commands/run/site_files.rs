//! Asks sites about the inputs and outputs of a run before it submits anything (U2).

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use muster_frontend::DataFinder;
use muster_frontend::records::run_record::TaskEntry;
use muster_proto::diagnostic::CommandError;
use muster_proto::text::quantity::counted;
use muster_proto::wire::{StorageCheck, WriteFailure};

use crate::args::MasterAddressArgs;
use crate::output::print_warnings;

/// What has become of the outputs that earlier tasks have written to sites' storage.
#[derive(Debug, Default)]
pub struct CheckedOutputs {
    /// The identities of the tasks with an output that is gone, or that another task has replaced.
    pub lost: BTreeSet<u64>,
    /// Whether another program has changed an output. No task may replace such a file.
    pub has_changed: bool,
}

/// Calls `action`, which may block, with a finder of the files at the sites of a master.
///
/// # Errors
/// The master cannot be reached.
pub fn with_data_finder<T: Send>(
    master: &MasterAddressArgs,
    action: impl FnOnce(DataFinder) -> T + Send,
) -> Result<T, CommandError> {
    std::thread::scope(|scope| {
        master.with_client(async |client| {
            let (finder, (done, result)) = (client.data_finder(), tokio::sync::oneshot::channel());
            scope.spawn(move || done.send(action(finder)).ok());
            Ok(result.await.expect("the thread sends its result"))
        })
    })
}

/// Checks the stored outputs of tasks. Warns of changed ones, and of those that cannot be checked.
///
/// # Errors
/// The master cannot be reached.
pub fn check_outputs(
    master: &MasterAddressArgs,
    tasks: &[&TaskEntry],
) -> Result<CheckedOutputs, CommandError> {
    if tasks.iter().all(|task| task.stored.is_empty()) {
        return Ok(CheckedOutputs::default());
    }
    master.with_client(async |client| {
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
        print_warnings(changed.iter().take(NAMED_MAX).map(|place| {
            format!(
                "{place} was changed after its task had written it; to compute it again, \
                 remove it and use --resume-changed; to keep it, use --resume-failed"
            )
        }));
        print_warnings(
            (changed.len() > NAMED_MAX)
                .then(|| format!("{} stored outputs were changed in all", changed.len())),
        );
        print_warnings(unchecked.first().map(|(place, why)| {
            format!(
                "{} of earlier tasks could not be checked, such as {place}: {why}",
                counted(unchecked.len(), "output")
            )
        }));
        Ok(CheckedOutputs {
            lost,
            has_changed: !changed.is_empty(),
        })
    })
}

/// Changed outputs that are named.
const NAMED_MAX: usize = 10;
/// Questions that are on their way at once. They hide the round trip to a distant site.
const OPEN_CHECKS_MAX: usize = 32;
