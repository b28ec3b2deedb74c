//! Examines the directories of a run once, when a command has received its last result.
//!
//! A directory that all tasks name, as in `--outdir results`, grows with each task. Walking it after
//! each task would take quadratic time. If the command is killed, the next resume does the scan.

use std::collections::HashMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::touched_files::{CLOCK_SKEW_MS, SharedFiles, TouchFinder};
use crate::FileError;
use crate::receive::result_places::{FileTime, is_after};
use crate::records::earlier_runs::EarlierRuns;
use crate::records::fingerprint::{Listing, MISSING, UNCOMPARED};
use crate::records::recorded_tasks::{RecordedRun, TaskInRun};
use crate::records::run_record::{RecordWriter, RunEntry, RunStart};
use crate::records::snapshots::{self, DirectoryChanges};
use crate::records::submitted_tasks::RunPart;

/// Scans one or more runs. Runs in the same directory share one listing.
#[derive(Default)]
pub(super) struct FinalScan {
    finder: TouchFinder,
    listings: HashMap<String, Vec<(String, Metadata)>>,
}

/// What is known about the end of a run, or of one of its retries.
#[derive(Clone, Copy)]
pub(super) struct RunEnd {
    pub read_at: Option<FileTime>,
    /// The end of the last recorded task, in milliseconds since 1970.
    pub ended_ms: u64,
    /// Whether tasks without a recorded end may have created files after that time.
    pub has_unrecorded_tasks: bool,
}

impl FinalScan {
    /// Continues with the `finder` that has examined the tasks' own files.
    pub fn new(finder: TouchFinder) -> FinalScan {
        FinalScan {
            finder,
            ..FinalScan::default()
        }
    }

    /// Returns the entries for the record of `run`.
    pub fn examine(
        &mut self,
        state: &Path,
        run: &RecordedRun,
        end: RunEnd,
    ) -> Result<Vec<RunEntry>, FileError> {
        let read_at = end.read_at;
        if !run
            .shared
            .get(&read_at)
            .is_some_and(|(files, _)| run.start.needs_final_scan(files))
        {
            return Ok(Vec::new());
        }
        let task = TaskInRun {
            run,
            number: 0,
            read_at,
            planned: None,
            end: None,
        };
        self.finder.begin_batch();
        let touched = self
            .finder
            .find_shared(task, end.ended_ms, SharedFiles::InDirectories);
        let snapshot = snapshots::read_start(
            state,
            RunPart {
                run: run.number,
                read_at,
            },
        )?;
        let changes = snapshot.map(|snapshot| self.compare(&run.start, snapshot.files, end));
        let changes = DirectoryChanges {
            read_at,
            ..changes.unwrap_or_default()
        };
        Ok(vec![
            RunEntry::Touched(touched),
            RunEntry::Examined(changes),
        ])
    }

    /// Compares the directory with its snapshot. A wait may run long after the last task, so later
    /// modifications are left out; a resume finds them as changes since the end of the run.
    fn compare(&mut self, start: &RunStart, mut before: Listing, end: RunEnd) -> DirectoryChanges {
        let until_ms = start.by_file_clock(end.ended_ms) + CLOCK_SKEW_MS;
        let files = self
            .listings
            .entry(start.directory.clone())
            .or_insert_with(|| snapshots::list(start));
        let mut changes = DirectoryChanges::default();
        for (path, found) in files.iter() {
            let is_later = is_after((found.mtime(), found.mtime_nsec()), until_ms);
            let stamp = snapshots::stamp(found);
            match before.remove(path) {
                Some(old) if old != stamp && !is_later => {
                    changes.changed.insert(path.clone(), stamp)
                }
                None if !is_later => changes.added.insert(path.clone(), stamp),
                None if end.has_unrecorded_tasks => changes.added.insert(path.clone(), UNCOMPARED),
                Some(_) | None => None,
            };
        }
        // The listing of a large directory is incomplete.
        let deleted = before
            .into_keys()
            .filter(|path| !start.locate(path).exists());
        changes.changed.extend(deleted.map(|path| (path, MISSING)));
        changes
    }
}

/// Reads the runs of a directory, after scanning the runs whose commands could not do that.
pub(super) fn read_scanned_runs(state: &Path, directory: &str) -> Result<EarlierRuns, FileError> {
    let earlier = EarlierRuns::read(state, directory)?;
    let unscanned = Vec::from_iter(
        earlier
            .runs
            .iter()
            .filter(|run| !run.is_running && !run.unscanned.is_empty()),
    );
    if unscanned.is_empty() {
        return Ok(earlier);
    }
    let mut scan = FinalScan::default();
    for known in unscanned {
        let Some(run) = RecordedRun::read(state, known.number)? else {
            continue;
        };
        for (&read_at, &ended_ms) in &known.unscanned {
            let has_unrecorded_tasks = run.ended.len() < run.planned.len();
            let entries = scan.examine(
                state,
                &run,
                RunEnd {
                    read_at,
                    ended_ms,
                    has_unrecorded_tasks,
                },
            )?;
            RecordWriter::reopen(state, run.number)?.add(&entries)?;
        }
    }
    drop(earlier);
    EarlierRuns::read(state, directory)
}
