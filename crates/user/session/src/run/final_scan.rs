//! Scans the directories that a run's tasks could write to, and records what has changed. The scan
//! happens once, after the command has received its last result.
//!
//! Scanning after each task would take quadratic time, because a directory that all tasks write to,
//! as in `--outdir results`, grows with each task.
//!
//! If the command is killed before its scan, the next resume does the scan instead.

use std::collections::HashMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use muster_proto::diagnostic::CommandError;
use muster_study::file_time::{FileTime, is_after};
use muster_study::fingerprint::{Listing, MISSING, UNCOMPARED};
use muster_study::records::recorded_run::{Detail, RecordedRun};
use muster_study::records::recorded_tasks::TaskInRun;
use muster_study::records::run_record::{RecordWriter, RunEntry, RunStart};
use muster_study::records::snapshots;
use muster_study::records::snapshots::DirectoryChanges;
use muster_study::records::submitted_tasks::RunPart;
use muster_study::study::Study;

use super::touched_files::{CLOCK_SKEW_MS, SharedFiles, TouchFinder};
use crate::FileError;

/// Scans one or more runs. Runs in the same directory share one listing.
#[derive(Default)]
pub(super) struct FinalScan {
    finder: TouchFinder,
    /// The files in each directory that has been listed, by the directory's path.
    listings: HashMap<String, Vec<(String, Metadata)>>,
}

/// What is known about the end of a run, or of one of its retries.
#[derive(Clone, Copy)]
pub(super) struct RunEnd {
    /// Identifies a retry by the time at which it reread the inputs. `None` for the original run.
    pub read_at: Option<FileTime>,
    /// When the last recorded task ended, in milliseconds since 1970.
    pub ended_ms: u64,
    /// Whether tasks without a recorded outcome may have created files after `ended_ms`.
    pub has_unrecorded_tasks: bool,
}

impl FinalScan {
    /// Creates a scan. `finder` detects written files, and has already been used for the individual
    /// tasks.
    pub fn new(finder: TouchFinder) -> FinalScan {
        FinalScan { finder, ..FinalScan::default() }
    }

    /// Scans the directories of `run`, and returns the entries to append to its record.
    pub fn examine(
        &mut self,
        state: &Path,
        run: &RecordedRun,
        end: RunEnd,
    ) -> Result<Vec<RunEntry>, FileError> {
        let read_at = end.read_at;
        if !run.needs_final_scan(read_at) {
            return Ok(Vec::new());
        }
        // A placeholder task, because only the files that all tasks share are examined here.
        let task = TaskInRun { run, number: 0, read_at, planned: None, end: None, last_end: None };
        self.finder.begin_batch();
        let touched = self.finder.find_shared(task, end.ended_ms, SharedFiles::InDirectories);
        let snapshot = snapshots::read_start(state, RunPart { run: run.number, read_at })?;
        let changes = snapshot.map(|snapshot| self.compare(&run.start, snapshot, end));
        let changes = DirectoryChanges { read_at, ..changes.unwrap_or_default() };
        Ok(vec![RunEntry::Touched(touched), RunEntry::Examined(changes)])
    }

    /// Compares the directory with its snapshot from the start of the run.
    ///
    /// The scan may happen long after the last task ended, for example in `muster wait`. Changes
    /// made in between are not the tasks' work, so they are ignored here. A resume reports them as
    /// changes since the run.
    fn compare(
        &mut self,
        start: &RunStart,
        mut snapshot: Listing,
        end: RunEnd,
    ) -> DirectoryChanges {
        let until_ms = start.to_file_clock(end.ended_ms) + CLOCK_SKEW_MS;
        let files =
            self.listings.entry(start.directory.clone()).or_insert_with(|| snapshots::list(start));
        let mut changes = DirectoryChanges::default();
        for (path, metadata) in files.iter() {
            let is_after_run = is_after((metadata.mtime(), metadata.mtime_nsec()), until_ms);
            let stamp = snapshots::stamp(metadata);
            match snapshot.remove(path) {
                Some(old_stamp) if old_stamp != stamp && !is_after_run => {
                    changes.changed.insert(path.clone(), stamp)
                }
                None if !is_after_run => changes.added.insert(path.clone(), stamp),
                None if end.has_unrecorded_tasks => changes.added.insert(path.clone(), UNCOMPARED),
                Some(_) | None => None,
            };
        }
        // Confirm each deletion on disk, because the listing of a large directory is incomplete.
        let deleted = snapshot.into_keys().filter(|path| !start.locate(path).exists());
        changes.changed.extend(deleted.map(|path| (path, MISSING)));
        changes
    }
}

/// Reads the study in a directory, first scanning any run whose command exited without its final
/// scan.
pub(super) fn read_scanned_study(state: &Path, directory: &str) -> Result<Study, CommandError> {
    let mut study = Study::from_records(directory, Detail::Files)?;
    let mut scan = FinalScan::default();
    for run in study.runs.iter_mut().filter(|run| !run.is_running) {
        for (read_at, ended_ms) in run.files.unscanned.clone() {
            let has_unrecorded_tasks = run.has_unrecorded_tasks();
            let entries =
                scan.examine(state, run, RunEnd { read_at, ended_ms, has_unrecorded_tasks })?;
            RecordWriter::reopen(state, run.number)?.add(&entries)?;
            run.read_new_entries()?;
        }
    }
    Ok(study)
}
