//! Warns when a later step reads files that failed tasks returned, because they may be incomplete.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_proto::text::quantity::counted;

use super::run_record::{RunEntry, RunRecord, RunStart, run_numbers};
use crate::FileError;
use crate::describe::ensemble::{Ensemble, TaskVersions};
use crate::receive::result_places::is_after;

/// Returns a warning if the run that begins with `start` reads such files.
pub fn warn_of_failed_outputs(start: &RunStart, ensemble: &Ensemble) -> Option<String> {
    // A command whose records cannot be read says so when it writes its own.
    let mut failed = read(&super::dirs::state().ok()?, &start.directory).ok()?;
    failed.retain(|_, (name, _)| !ensemble.may_return(name));
    // Predecessors pass their own files.
    if failed.is_empty() || !ensemble.predecessors().is_empty() {
        return None;
    }
    let mut used = BTreeMap::new();
    for input in TaskVersions::new(start).input_paths(ensemble) {
        let input = start.locate(&input);
        used.extend(
            failed
                .range(input.clone()..)
                .take_while(|(path, _)| path.starts_with(&input)),
        );
    }
    let (name, run) = used.values().next()?;
    Some(format!(
        "failed tasks have returned {} of this command, such as {name:?} (muster runs {run}); \
         these files may be incomplete",
        counted(used.len(), "input")
    ))
}

/// Returns the name and the run of each such file that has not changed since, by its absolute path.
fn read(state: &Path, directory: &str) -> Result<BTreeMap<PathBuf, (String, u64)>, FileError> {
    let mut failed = BTreeMap::new();
    for number in run_numbers(state).into_iter().rev().take(RUNS_MAX) {
        let is_wanted = |it: &RunRecord| it.start.directory == directory && !it.has_ended_well();
        let Some(mut record) = RunRecord::open(state, number)?.filter(is_wanted) else {
            continue;
        };
        let start = record.start.clone();
        record.read_entries(&mut |entry| {
            if let RunEntry::Task(task) = entry
                && task.failure.is_some()
            {
                for (name, _) in task.delivered.into_iter().take(task.delivered_bytes.len()) {
                    let path = start.locate(&name);
                    if path.metadata().is_ok_and(|it| {
                        it.is_file() && !is_after((it.ctime(), it.ctime_nsec()), task.delivered_ms)
                    }) {
                        failed.insert(path, (name, number));
                    }
                }
            }
        })?;
    }
    Ok(failed)
}

/// The latest runs that are searched. It bounds the delay of each command's start.
const RUNS_MAX: usize = 100;
