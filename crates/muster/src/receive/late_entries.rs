//! Adds the results that a wait receives to the records of their runs.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry as MapEntry;
use std::path::{Path, PathBuf};

use muster_frontend::receive::download::TaskStreams;
use muster_frontend::receive::result_places::ResultPlaces;
use muster_frontend::records::recorded_tasks::TaskInRun;
use muster_frontend::records::run_record::{RecordWriter, RunEntry};
use muster_proto::outcome::Outcome;

use crate::output::{print_warnings, shell_quote};
use crate::recorder::EndRecorder;

/// The ends of tasks that earlier commands have submitted.
#[derive(Debug)]
pub struct LateEntries {
    state: PathBuf,
    ends: EndRecorder,
    /// The entries that are not written yet, by the number of their run.
    pending: BTreeMap<u64, Vec<RunEntry>>,
    writers: BTreeMap<u64, RecordWriter>,
    has_warned: bool,
}

/// A task whose outputs are written.
#[derive(Clone, Copy, Debug)]
pub struct ReceivedTask<'a> {
    pub outcome: &'a Outcome,
    pub written: &'a TaskStreams,
    /// The directory to which its outputs have gone.
    pub output_dir: &'a Path,
    /// Its command, if the master has told it.
    pub command: Option<&'a [String]>,
}

impl LateEntries {
    /// Writes to the records below `state`.
    pub fn new(state: &Path) -> LateEntries {
        LateEntries {
            state: state.to_owned(),
            ends: EndRecorder::new(),
            pending: BTreeMap::new(),
            writers: BTreeMap::new(),
            has_warned: false,
        }
    }

    /// Adds the end of a recorded task.
    pub fn add(&mut self, found: TaskInRun<'_>, task: ReceivedTask<'_>, places: &ResultPlaces) {
        let start = &found.run.start;
        let Some(mut entry) = self
            .ends
            .describe(start, task.outcome, task.written, places)
        else {
            return;
        };
        (entry.number, entry.inputs_at) = (found.number, Some(found.read_at));
        entry.command = task.command.map(shell_quote).unwrap_or_default();
        if let Some(planned) = found.planned {
            let place = start.locate(&start.recorded_path(task.output_dir));
            let is_as_planned = !start.has_stream_files
                && (entry.delivered.is_empty() || place == start.locate(&planned.place));
            // Results in other places are those of another task.
            entry.identity = if is_as_planned {
                planned.identity
            } else {
                !planned.identity
            };
            entry.command.clone_from(&planned.command);
        }
        self.pending
            .entry(found.run.number)
            .or_default()
            .push(RunEntry::Task(entry));
    }

    /// Writes the added ends. A record that cannot be written holds up no result.
    pub fn write(&mut self) {
        if self.writers.len() > WRITERS_MAX {
            self.writers.clear();
        }
        for (run, entries) in std::mem::take(&mut self.pending) {
            let writer = match self.writers.entry(run) {
                MapEntry::Occupied(open) => Ok(open.into_mut()),
                MapEntry::Vacant(new) => {
                    RecordWriter::reopen(&self.state, run).map(|it| new.insert(it))
                }
            };
            if let Err(error) = writer.and_then(|writer| writer.add(&entries))
                && !std::mem::replace(&mut self.has_warned, true)
            {
                print_warnings([format!(
                    "results are missing in the record of run {run}: {error}"
                )]);
            }
        }
    }
}

/// Records that are held at once.
const WRITERS_MAX: usize = 64;
