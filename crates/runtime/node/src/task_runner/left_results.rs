//! Recovers task results from a worker's disk. They are left there when a `muster` command and its
//! local worker are both killed.

use std::path::Path;
use std::sync::Arc;

use muster_executor::read_results;
use muster_proto::outcome::RunResult;
use muster_proto::task::Argv;

use super::translate::ended_result;

/// Returns the latest results saved in the worker state directory `worker_dir`, each with its
/// task's command line.
pub fn read_left_results(worker_dir: &Path) -> Vec<(Argv, Arc<RunResult>)> {
    let results = read_results(&worker_dir.join(RESULTS_DIR)).into_iter();
    let results = results.filter_map(|(argv, finished)| Some((argv, ended_result(finished)?)));
    results.collect()
}

/// The subdirectory of a worker's state directory that holds the saved results.
pub(crate) const RESULTS_DIR: &str = "results";
