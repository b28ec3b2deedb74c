//! Warns when a run reads outputs of failed or unfinished tasks of earlier runs. These files are
//! either incomplete or outdated.

use std::collections::{BTreeMap, HashSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_history::file_time::is_after;
use muster_history::fingerprint;
use muster_history::records::recorded_run::{Detail, EntryReader, RecordedRun};
use muster_history::records::run_index::RunIndex;
use muster_history::records::run_record::RunStart;
use muster_proto::text::quantity::counted;
use muster_proto::wire::KnownState;
use muster_store::FileError;

use crate::ensemble::{Ensemble, Fingerprinter};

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
    let mut suspects = find_suspect_outputs(&muster_history::dirs::state().ok()?, start).ok()?;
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
    let mut suspects = BTreeMap::new();
    let mut resumed_commands = HashSet::new();
    for record in RunIndex::open(state).records_in(&start.directory).rev().take(RUNS_MAX) {
        let record = record?;
        // Skip an earlier run of this same command if the command may write anywhere in the
        // directory, because the new run presumably writes those outputs again.
        //
        // Also skip a later step of a pipeline: if `plot` depends on `simulate`, a new `simulate`
        // does not read the outputs of `plot`, even if they are in one of its input directories.
        let is_own_earlier_run = record.start.command == start.command
            && (start.is_in_place
                || start.description.as_ref().is_some_and(|submit| submit.returns_whole_directory));
        let command = record.start.command;
        let is_resume = record.start.is_resume;
        if !is_own_earlier_run && !record.start.depends_on(start) && !record.has_succeeded() {
            let record = RecordedRun::replay(record, Detail::States)?;
            // Ignore unfinished tasks if the command was resumed later, because the resume either
            // ran them or found them up to date.
            let wants_unfinished =
                !resumed_commands.contains(&command) && suspects.len() < UNFINISHED_MAX;
            for file in outputs_of(&record, wants_unfinished)? {
                let path = record.start.locate(&file.name);
                if suspects
                    .get(&path)
                    .is_none_or(|existing: &SuspectOutput| existing.until_ms < file.until_ms)
                {
                    suspects.insert(path, file);
                }
            }
        }
        resumed_commands.extend(is_resume.then_some(command));
    }
    Ok(suspects)
}

/// Returns the outputs of a run's failed tasks and, if wanted, of its tasks that have no result.
fn outputs_of(run: &RecordedRun, wants_unfinished: bool) -> Result<Vec<SuspectOutput>, FileError> {
    let mut reader = EntryReader::default();
    let mut suspects = Vec::new();
    for number in run.numbers() {
        let planned = run.planned_lines(number).next_back();
        let end =
            run.last_end(number).filter(|end| planned.is_none_or(|at| at.offset < end.offset));
        if end.map_or(!wants_unfinished, |end| end.state == KnownState::Done) {
            continue;
        }
        let mut names = Vec::new();
        let mut until_ms = run.start.to_file_clock(run.start.started_ms);
        if let Some(line) = planned {
            let planned = reader.planned(run, line.offset)?;
            names
                .extend(planned.outputs.iter().map(|name| fingerprint::join(&planned.place, name)));
        }
        if let Some(line) = end {
            let task = reader.end(run, line.offset)?;
            // The downloaded files come first in `delivered`, and only they have a size.
            let returned = task.delivered.into_iter().take(task.delivered_bytes.len());
            // If `result` already existed, the output of the failed task 7 may have been saved as
            // `result.t7`. Flag the outdated `result`, which is what later commands read.
            let suffix = format!(".{}", task.task);
            names.extend(
                returned.map(|(name, _)| name.strip_suffix(&suffix).unwrap_or(&name).to_owned()),
            );
            names.extend(
                task.touched.into_iter().filter(|_| run.start.is_in_place).map(|file| file.path),
            );
            until_ms = task.delivered_ms;
        }
        suspects.extend(names.into_iter().map(|name| SuspectOutput {
            name,
            run: run.number,
            until_ms,
        }));
    }
    Ok(suspects)
}

/// Maximum number of recent runs to search, which bounds the delay at the start of each command.
const RUNS_MAX: usize = 100;
/// Once this many files are collected, unfinished tasks of older runs are ignored, to bound the
/// memory.
const UNFINISHED_MAX: usize = 100_000;
