//! Recovers the results that a worker logged before its `muster` command was killed.

use std::path::Path;
use std::sync::Arc;

use muster_executor::read_results;
use muster_proto::outcome::RunResult;
use muster_proto::task::Argv;

use super::translate::ended_result;

/// Returns the latest results of the worker whose state directory is `worker_dir`, each with its program and arguments.
pub fn read_left_results(worker_dir: &Path) -> Vec<(Argv, Arc<RunResult>)> {
    let results = read_results(&worker_dir.join(RESULTS_DIR)).into_iter();
    let results = results.filter_map(|(argv, finished)| Some((argv, ended_result(finished)?)));
    results.collect()
}

/// The directory for copies of the latest results, in the state directory of a command's worker.
pub(crate) const RESULTS_DIR: &str = "results";
