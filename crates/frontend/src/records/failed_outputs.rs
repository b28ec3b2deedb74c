//! Warns when a later step reads outputs of failed tasks. Such a file is either incomplete, or left
//! over from an earlier run.

use std::collections::{BTreeMap, HashMap};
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
        "failed tasks should have written {} of this command, such as {name:?} (muster runs {run}); \
         these files may be incomplete or outdated",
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
        let mut declared = HashMap::new();
        record.read_entries(&mut |entry| {
            if let RunEntry::Planned(planned) = entry {
                declared.insert(planned.number, (planned.place, planned.outputs));
            } else if let RunEntry::Task(task) = entry {
                let (place, outputs) = declared.remove(&task.number).unwrap_or_default();
                if task.failure.is_none() {
                    return;
                }
                let returned = task.delivered.into_iter().take(task.delivered_bytes.len());
                let mut names = Vec::from_iter(returned.map(|(name, _)| name));
                if !task.is_cancelled {
                    names.extend(
                        outputs
                            .iter()
                            .map(|name| Path::new(&place).join(name).display().to_string()),
                    );
                }
                for name in names {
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
