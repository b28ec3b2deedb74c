//! Appends each task's outcome to the record of its run, whichever command submitted the task.
//!
//! A `RunPart` is the run's original submit or one of its retries.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;

use muster_host::clock::wall_ms;
use muster_proto::outcome::{Failure, OutcomeKind};
use muster_proto::text::failure_text::describe_outcome;
use muster_proto::text::shell::quote_line;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::records::run_record::{KeptOutputs, RecordWriter, RunEntry, TaskEntry};
use muster_study::records::submitted_tasks::RunPart;
use muster_study::stream_store::{Retention, StreamPlace, StreamWriter, TAIL_BYTES_MAX};

use super::DeliveredTask;
use super::final_scan::{FinalScan, RunEnd};
use super::touched_files::{SharedFiles, TouchFinder};
use crate::FileError;
use crate::places::PlacedFile;
use crate::receive::download::TaskStreams;

/// Collects task outcomes, and writes them in batches.
pub(super) struct EndRecorder {
    pub records: RecordedTasks,
    /// The store for tasks' stdout and stderr.
    streams: StreamWriter,
    has_stream_failed: bool,
    /// The outcomes that have not been written yet, grouped by run.
    pending: BTreeMap<RunPart, Vec<PendingOutcome>>,
    /// The open records, by run number.
    writers: BTreeMap<u64, RecordWriter>,
    /// Finds the files that tasks have written or changed.
    finder: TouchFinder,
    /// The runs that have received results, each with the time at which its last task ended. Tasks
    /// that never started are ignored.
    last_end_times: BTreeMap<RunPart, u64>,
    warnings: Vec<String>,
    has_write_failed: bool,
}

struct PendingOutcome {
    entry: TaskEntry,
    files: Vec<PlacedFile>,
    has_started: bool,
    /// The output directory, if `muster wait` chose it.
    chosen_dir: Option<PathBuf>,
}

impl EndRecorder {
    pub fn new(records: RecordedTasks) -> EndRecorder {
        EndRecorder {
            streams: StreamWriter::new(records.state()),
            has_stream_failed: false,
            records,
            pending: BTreeMap::new(),
            writers: BTreeMap::new(),
            finder: TouchFinder::default(),
            last_end_times: BTreeMap::new(),
            warnings: Vec::new(),
            has_write_failed: false,
        }
    }

    /// Queues a task's outcome and stores its stdout and stderr.
    ///
    /// `place` is the task's run and its number in that run; without `place`, nothing is recorded.
    /// `unwritten` has the outputs that could not be written to their destinations.
    pub fn add(
        &mut self,
        place: Option<(RunPart, u64)>,
        task: &DeliveredTask<'_>,
        streams: &TaskStreams,
        unwritten: Option<KeptOutputs>,
    ) {
        let (Some((run, number)), outcome) = (place, task.outcome) else {
            return;
        };
        let files = task.files.to_vec();
        let write_failure = (!task.is_placed).then(|| "an output could not be saved".to_owned());
        let conflict = task.conflict().map(ToString::to_string);
        let mut entry = TaskEntry {
            number,
            read_at: run.read_at,
            command: task
                .master_record
                .map(|record| quote_line(&record.command))
                .unwrap_or_default(),
            failure: (!outcome.is_done())
                .then(|| describe_outcome(outcome))
                .or(write_failure)
                .or(conflict),
            has_conflict: task.is_placed && task.conflict().is_some(),
            is_cancelled: outcome.is_cancelled(),
            is_stopped: match &outcome.kind {
                OutcomeKind::Ran { ran, .. } => ran.result.as_ref().is_err_and(is_stop),
                OutcomeKind::GivenUp(failure) => is_stop(failure),
                OutcomeKind::Cancelled => true,
            },
            is_in_bash: outcome.is_in_bash(false),
            task: outcome.task,
            delivered_ms: wall_ms(),
            ended_ms: wall_ms(),
            kept: unwritten.map(Box::new),
            ..TaskEntry::default()
        };
        let mut has_started = !files.is_empty();
        if let OutcomeKind::Ran { ran: run_result, .. } = &outcome.kind {
            let written = [run_result.stdout.bytes, run_result.stderr.bytes];
            if written != [0, 0] || streams.stderr.last_byte().is_some() {
                entry.streams = Some(self.store_streams(run.run, &entry, streams, written));
            }
            let measured = &run_result.measured;
            has_started |= measured.wall.0 > 0;
            entry.worker.clone_from(&run_result.worker);
            (entry.wall_ms, entry.cpu_ms) = (measured.wall.0 / 1_000, measured.cpu.0 / 1_000);
            entry.memory_bytes = measured.rss_bytes_max;
            entry.ended_ms = Some(measured.ended_ms).filter(|ms| *ms > 0).unwrap_or(entry.ended_ms);
            entry.stored = run_result
                .stored()
                .map(|(output, place)| (place, output.file))
                .take(DELIVERED_MAX)
                .collect();
        }
        // `row` is `None` if another command submitted the task, as with `muster wait`.
        let chosen_dir = task.row.is_none().then(|| task.output_dir.to_owned());
        self.pending.entry(run).or_default().push(PendingOutcome {
            entry,
            files,
            has_started,
            chosen_dir,
        });
    }

    /// Stores the streams of a task that has `written` these numbers of bytes. After an error, the
    /// returned location still has these numbers, so that readers can tell that output is missing.
    fn store_streams(
        &mut self,
        run: u64,
        entry: &TaskEntry,
        streams: &TaskStreams,
        written: [u64; 2],
    ) -> StreamPlace {
        // An unnamed local `muster run` has given the whole output to the user already.
        let start = self.records.start_of(run).ok().flatten();
        let retention = if start
            .is_none_or(|start| start.master.is_empty() && !start.is_map() && start.step.is_none())
        {
            Retention::Tail { has_succeeded: entry.failure.is_none() }
        } else {
            Retention::Whole { run }
        };
        let contents = [&streams.stdout, &streams.stderr];
        let copy = |index: usize, file: &mut File| match retention {
            Retention::Whole { .. } => contents[index].write_to(file),
            Retention::Tail { .. } => file.write_all(&contents[index].read_end(TAIL_BYTES_MAX)?),
        };
        self.streams.add(retention, written, copy).unwrap_or_else(|error| {
            if !std::mem::replace(&mut self.has_stream_failed, true) {
                self.warnings.push(format!(
                    "the standard output and error of tasks cannot be saved for `muster logs`: {error}"
                ));
            }
            let mut missing = StreamPlace::default();
            missing.written = written;
            missing
        })
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Writes the pending outcomes, and blocks while examining their files. Write errors are
    /// returned as warnings, so that results are still delivered.
    pub fn write(&mut self) -> Vec<String> {
        for (part, outcomes) in std::mem::take(&mut self.pending) {
            if let Err(error) = self.write_run(part, outcomes)
                && !std::mem::replace(&mut self.has_write_failed, true)
            {
                self.warnings.push(format!(
                    "results are missing in the record of run {}: {error}",
                    part.run
                ));
            }
        }
        std::mem::take(&mut self.warnings)
    }

    /// Scans the directories of the runs that have received results, and records the changes.
    /// Called at the end of a command or a map.
    pub fn scan_directories(&mut self) -> Result<(), FileError> {
        let mut scan = FinalScan::new(std::mem::take(&mut self.finder));
        for (part, ended_ms) in std::mem::take(&mut self.last_end_times) {
            if let Some(run) = self.records.loaded_run(part.run) {
                // Include the recorded outcomes, because an earlier `muster wait` may have received
                // a task that ended later.
                let ended_ms = run.ended_ms_of(part.read_at).max(ended_ms);
                let end = RunEnd { read_at: part.read_at, ended_ms, has_unrecorded_tasks: false };
                let entries = scan.examine(self.records.state(), run, end)?;
                self.writer(part.run)?.add(&entries)?;
            }
        }
        self.records.forget_runs();
        Ok(())
    }

    /// Returns the writer for a run's record, opening and locking the record on first use.
    fn writer(&mut self, run: u64) -> Result<&mut RecordWriter, FileError> {
        if self.writers.len() > WRITERS_MAX {
            self.writers.clear();
        }
        Ok(match self.writers.entry(run) {
            Entry::Occupied(existing) => existing.into_mut(),
            Entry::Vacant(new) => new.insert(RecordWriter::reopen(self.records.state(), run)?),
        })
    }

    pub fn close_writers(&mut self) {
        self.writers.clear();
    }

    fn write_run(&mut self, part: RunPart, outcomes: Vec<PendingOutcome>) -> Result<(), FileError> {
        let mut last_ms = outcomes
            .iter()
            .filter(|outcome| outcome.has_started)
            .map(|outcome| outcome.entry.ended_ms)
            .max();
        let last_end = self.last_end_times.entry(part).or_default();
        *last_end = last_ms.unwrap_or(0).max(*last_end);
        let mut entries = Vec::new();
        self.finder.begin_batch();
        for PendingOutcome { mut entry, files, has_started, chosen_dir } in outcomes {
            let place = (part, entry.number);
            let Some(found) = self.records.find_at(place, entry.task)? else {
                return Ok(());
            };
            let start = &found.run.start;
            for file in files.iter().take(DELIVERED_MAX) {
                entry.delivered.push((start.recorded_path(&file.path), file.digest));
                let read_length = || file.path.symlink_metadata().map_or(0, |found| found.len());
                entry.delivered_bytes.push(file.bytes.unwrap_or_else(read_length));
            }
            if let Some(planned) = found.planned {
                // If `muster wait` put the result in another place than planned, a resume must
                // still run the task. A resume finds finished tasks by their identity digest, so
                // invert the digest's bits to prevent a match.
                let is_elsewhere = |dir: &PathBuf| {
                    // Only the submitting command can write the planned stdout and stderr files.
                    start.has_stream_files
                        || !files.is_empty()
                            && start.locate(&start.recorded_path(dir))
                                != start.locate(&planned.place)
                };
                entry.identity = if has_started && chosen_dir.as_ref().is_some_and(is_elsewhere) {
                    !planned.identity
                } else {
                    planned.identity
                };
                entry.command.clone_from(&planned.command);
            }
            if has_started {
                self.finder.add_task_files(found, &files, &mut entry);
                entry.delivered.truncate(DELIVERED_MAX);
                // Because of `take`, the files that all tasks share are examined only once per
                // batch.
                let shared = last_ms
                    .take()
                    .map(|ms| self.finder.find_shared(found, ms, SharedFiles::Single));
                entries.extend(shared.filter(|files| !files.is_empty()).map(RunEntry::Touched));
            }
            entries.push(if entry.is_cancelled && !has_started {
                RunEntry::Withdrawn(entry.identity)
            } else {
                RunEntry::Task(entry)
            });
            if chosen_dir.is_none() {
                self.records.forget(place);
            }
        }
        self.writer(part.run)?.add(&entries)
    }
}

/// Returns whether a failure comes from outside the program, so that its checkpoint is still good.
pub(super) fn is_stop(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::TimeLimit
            | Failure::Cancelled
            | Failure::OutlastsJobs(_)
            | Failure::LostTooOften
            | Failure::Exhausted { .. }
    )
}

/// Maximum number of outputs per task that are recorded for `muster runs`.
const DELIVERED_MAX: usize = 1_000;
/// Maximum number of records kept open at once.
const WRITERS_MAX: usize = 64;
