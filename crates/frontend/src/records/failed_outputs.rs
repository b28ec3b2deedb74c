//! Warns when a later step reads outputs of failed or unfinished tasks. Such a file is either
//! incomplete, or left over from an earlier run.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_proto::text::quantity::counted;

use super::run_index::RunIndex;
use super::run_record::{RunEntry, RunRecord, RunStart};
use crate::FileError;
use crate::describe::ensemble::{Ensemble, TaskVersions};
use crate::receive::result_places::is_after;

/// An output of a task that has not succeeded.
struct DoubtfulFile {
    name: String,
    run: u64,
    /// A file that was written after this time comes from another task or from the user.
    until_ms: u64,
}

/// Returns a warning if the run that begins with `start` reads outputs of failed or unfinished
/// tasks.
pub fn warn_of_failed_outputs(start: &RunStart, ensemble: &Ensemble) -> Option<String> {
    // Predecessors pass their own files.
    if !ensemble.predecessors().is_empty() {
        return None;
    }
    // Unreadable records are reported later, when the command writes its own record.
    let mut doubtful = read(&super::dirs::state().ok()?, start).ok()?;
    doubtful.retain(|_, file| !ensemble.may_return(&file.name));
    if doubtful.is_empty() {
        return None;
    }
    let overwritten = ensemble.redirected_paths();
    doubtful.retain(|_, file| !overwritten.contains(&file.name));
    let mut used = BTreeMap::new();
    for input in TaskVersions::new(start).input_paths(ensemble) {
        let input = start.locate(&input);
        used.extend(
            doubtful
                .range(input.clone()..)
                .take_while(|(path, _)| path.starts_with(&input)),
        );
    }
    used.retain(|path, file| {
        path.metadata().is_ok_and(|found| {
            found.is_file() && !is_after((found.ctime(), found.ctime_nsec()), file.until_ms)
        })
    });
    let DoubtfulFile { name, run, .. } = used.values().next()?;
    Some(format!(
        "failed or unfinished tasks should have written {} of this command, such as {name:?} \
         (muster runs {run}); these files may be incomplete or outdated",
        counted(used.len(), "input")
    ))
}

/// Returns the doubtful files of the latest runs in the same directory, by their absolute paths.
fn read(state: &Path, start: &RunStart) -> Result<BTreeMap<PathBuf, DoubtfulFile>, FileError> {
    let (mut doubtful, mut resumed_commands) = (BTreeMap::new(), HashSet::new());
    for record in RunIndex::open(state)
        .records_in(&start.directory)
        .rev()
        .take(RUNS_MAX)
    {
        let mut record = record?;
        // An input directory may contain the outputs of later steps, but this step does not read them.
        let is_own = record.start.command == start.command
            && (start.is_in_place
                || start
                    .description
                    .as_ref()
                    .is_some_and(|submit| submit.returns_whole_directory));
        if !is_own && !record.start.depends_on(start) && !record.has_succeeded() {
            let (mut files, unfinished) = read_run(&mut record)?;
            // A later resume has either repeated the unfinished tasks, or found them up to date.
            if !resumed_commands.contains(&record.start.command) && doubtful.len() < UNFINISHED_MAX
            {
                files.extend(unfinished);
            }
            for file in files {
                let path = record.start.locate(&file.name);
                if doubtful
                    .get(&path)
                    .is_none_or(|known: &DoubtfulFile| known.until_ms < file.until_ms)
                {
                    doubtful.insert(path, file);
                }
            }
        }
        if record.start.is_resume {
            resumed_commands.insert(record.start.command);
        }
    }
    Ok(doubtful)
}

/// Returns the outputs of a run's failed tasks, and the outputs of its tasks that have no result.
fn read_run(record: &mut RunRecord) -> Result<(Vec<DoubtfulFile>, Vec<DoubtfulFile>), FileError> {
    let (run, is_in_place) = (record.number, record.start.is_in_place);
    let at = |until_ms| {
        move |name| DoubtfulFile {
            name,
            run,
            until_ms,
        }
    };
    let (mut failed, mut declared) = (Vec::new(), HashMap::new());
    record.read_entries(&mut |entry| {
        if let RunEntry::Planned(planned) = entry {
            let place = Path::new(&planned.place);
            let names = planned
                .outputs
                .iter()
                .map(|name| place.join(name).display().to_string());
            declared.insert(planned.number, Vec::from_iter(names));
        } else if let RunEntry::Task(task) = entry {
            let outputs = declared.remove(&task.number).unwrap_or_default();
            if task.failure.is_some() {
                let returned = task.delivered.into_iter().take(task.delivered_bytes.len());
                // A file such as `result.t7` was saved beside an older result, which later steps read.
                let suffix = format!(".{}", task.task);
                let names = returned
                    .map(|(name, _)| name.strip_suffix(&suffix).unwrap_or(&name).to_owned());
                let partial = task
                    .touched
                    .into_iter()
                    .filter(|_| is_in_place)
                    .map(|file| file.path);
                failed.extend(
                    names
                        .chain(partial)
                        .chain(outputs)
                        .map(at(task.delivered_ms)),
                );
            }
        }
    })?;
    let started_ms = record.start.by_file_clock(record.start.started_ms);
    let unfinished = declared.into_values().flatten().map(at(started_ms));
    Ok((failed, unfinished.collect()))
}

/// The latest runs that are searched. It bounds the delay of each command's start.
const RUNS_MAX: usize = 100;
/// With this many files, the unfinished tasks of older runs are ignored. It bounds the memory.
const UNFINISHED_MAX: usize = 100_000;
