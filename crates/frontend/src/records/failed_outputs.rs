//! Warns when a run reads outputs of failed or unfinished tasks of earlier runs. These files are
//! either incomplete or outdated.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_proto::text::quantity::counted;

use super::run_index::RunIndex;
use super::run_record::{RunEntry, RunRecord, RunStart};
use crate::FileError;
use crate::describe::ensemble::{Ensemble, Fingerprinter};
use crate::receive::result_places::is_after;

/// An output of a task that has not succeeded.
struct SuspectOutput {
    name: String,
    run: u64,
    /// The file is suspect only if it was last written by this time. A later write means that
    /// another task or the user has replaced the file.
    until_ms: u64,
}

/// Returns a warning if the run described by `start` reads outputs of failed or unfinished tasks.
pub fn warn_of_failed_outputs(start: &RunStart, ensemble: &Ensemble) -> Option<String> {
    // Skip runs with dependencies, which get their files directly from the tasks they depend on.
    if !ensemble.predecessors().is_empty() {
        return None;
    }
    // Ignore unreadable records here. They are reported later, when the command writes its own
    // record.
    let mut suspects = find_suspect_outputs(&super::dirs::state().ok()?, start).ok()?;
    // Ignore files that this command writes itself, as declared outputs or with `>`.
    suspects.retain(|_, file| !ensemble.is_declared_output(&file.name));
    if suspects.is_empty() {
        return None;
    }
    let overwritten = ensemble.redirected_paths();
    suspects.retain(|_, file| !overwritten.contains(&file.name));
    let mut suspect_inputs = BTreeMap::new();
    for input in Fingerprinter::new(start).input_paths(ensemble) {
        let input = start.locate(&input);
        suspect_inputs.extend(
            suspects.range(input.clone()..).take_while(|(path, _)| path.starts_with(&input)),
        );
    }
    suspect_inputs.retain(|path, file| {
        path.metadata().is_ok_and(|metadata| {
            metadata.is_file()
                && !is_after((metadata.ctime(), metadata.ctime_nsec()), file.until_ms)
        })
    });
    let SuspectOutput { name, run, .. } = suspect_inputs.values().next()?;
    Some(format!(
        "failed or unfinished tasks should have written {} of this command, such as {name:?} \
         (muster runs {run}); these files may be incomplete or outdated",
        counted(suspect_inputs.len(), "input")
    ))
}

/// Returns the suspect outputs of the latest runs in the same directory, keyed by absolute path.
fn find_suspect_outputs(
    state: &Path,
    start: &RunStart,
) -> Result<BTreeMap<PathBuf, SuspectOutput>, FileError> {
    let (mut suspects, mut resumed_commands) = (BTreeMap::new(), HashSet::new());
    for record in RunIndex::open(state).records_in(&start.directory).rev().take(RUNS_MAX) {
        let mut record = record?;
        // Skip an earlier run of this same command if the command may write anywhere in the
        // directory, because the new run presumably writes those outputs again.
        //
        // Also skip a later step of a pipeline: if `plot` depends on `simulate`, a new `simulate`
        // does not read the outputs of `plot`, even if they are in one of its input directories.
        let is_own_earlier_run = record.start.command == start.command
            && (start.is_in_place
                || start.description.as_ref().is_some_and(|submit| submit.returns_whole_directory));
        if !is_own_earlier_run && !record.start.depends_on(start) && !record.has_succeeded() {
            let (mut files, unfinished) = read_run(&mut record)?;
            // Ignore unfinished tasks if the command was resumed later, because the resume either
            // ran them or found them up to date.
            if !resumed_commands.contains(&record.start.command) && suspects.len() < UNFINISHED_MAX
            {
                files.extend(unfinished);
            }
            for file in files {
                let path = record.start.locate(&file.name);
                if suspects
                    .get(&path)
                    .is_none_or(|existing: &SuspectOutput| existing.until_ms < file.until_ms)
                {
                    suspects.insert(path, file);
                }
            }
        }
        if record.start.is_resume {
            resumed_commands.insert(record.start.command);
        }
    }
    Ok(suspects)
}

/// Returns the outputs of a run's failed tasks, and the outputs of its tasks that have no result.
fn read_run(record: &mut RunRecord) -> Result<(Vec<SuspectOutput>, Vec<SuspectOutput>), FileError> {
    let (run, is_in_place) = (record.number, record.start.is_in_place);
    let with_cutoff = |until_ms| move |name| SuspectOutput { name, run, until_ms };
    let (mut failed, mut declared_outputs) = (Vec::new(), HashMap::new());
    record.read_entries(&mut |entry| {
        if let RunEntry::Planned(planned) = entry {
            let output_dir = Path::new(&planned.place);
            let names =
                planned.outputs.iter().map(|name| output_dir.join(name).display().to_string());
            declared_outputs.insert(planned.number, Vec::from_iter(names));
        } else if let RunEntry::Task(task) = entry {
            let outputs = declared_outputs.remove(&task.number).unwrap_or_default();
            if task.failure.is_some() {
                // The downloaded files come first in `delivered`, and only they have a size.
                let returned = task.delivered.into_iter().take(task.delivered_bytes.len());
                // If `result` already existed, the output of the failed task 7 may have been saved
                // as `result.t7`. Flag the outdated `result`, which is what later commands read.
                let suffix = format!(".{}", task.task);
                let names = returned
                    .map(|(name, _)| name.strip_suffix(&suffix).unwrap_or(&name).to_owned());
                let partial =
                    task.touched.into_iter().filter(|_| is_in_place).map(|file| file.path);
                failed.extend(
                    names.chain(partial).chain(outputs).map(with_cutoff(task.delivered_ms)),
                );
            }
        }
    })?;
    let started_ms = record.start.to_file_clock(record.start.started_ms);
    let unfinished = declared_outputs.into_values().flatten().map(with_cutoff(started_ms));
    Ok((failed, unfinished.collect()))
}

/// Maximum number of recent runs to search, which bounds the delay at the start of each command.
const RUNS_MAX: usize = 100;
/// Once this many files are collected, unfinished tasks of older runs are ignored, to bound the
/// memory.
const UNFINISHED_MAX: usize = 100_000;
