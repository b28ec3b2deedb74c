//! The files that the tasks of a study have written, by path.

use std::collections::HashMap;

use muster_proto::TaskId;
use muster_store::FileError;

use crate::digest::short_digest;
use crate::fingerprint::{Touch, TouchedFile};
use crate::records::recorded_run::EntryReader;
use crate::study::Study;

/// The recorded changes of files.
#[derive(Debug, Default)]
pub struct Writes {
    by_path: HashMap<String, Vec<Write>>,
    /// Whether the last task with each command line succeeded, by the line's digest.
    success_by_command: HashMap<u64, bool>,
}

/// One change of a file.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    /// The index of the run.
    pub run: usize,
    /// The identity of the row. `None` if all rows of the run name the file.
    pub row: Option<u64>,
    /// The task's id, or 0 without a row.
    pub task: TaskId,
    /// The file's fingerprint after the change.
    pub fingerprint: u64,
    pub touch: Touch,
}

impl Writes {
    /// Reads the outcomes of a study, which must have been read with its files.
    pub fn read(study: &Study) -> Result<Writes, FileError> {
        let mut lines = Vec::new();
        for (index, run) in study.runs.iter().enumerate() {
            lines.extend(run.files.touched_lines.iter().map(|offset| (index, *offset, None)));
        }
        for row in &study.rows {
            let ends = row.tries.iter().filter_map(|one| Some((one.run, one.end?)));
            lines.extend(ends.map(|(run, offset)| (run, offset, Some(row.identity))));
        }
        lines.sort_unstable();
        let mut writes = Writes::default();
        let mut reader = EntryReader::default();
        for (run, offset, row) in lines {
            let (task, files) = if row.is_some() {
                let end = reader.end(&study.runs[run], offset)?;
                if !end.is_cancelled {
                    let command = short_digest(&end.command);
                    writes.success_by_command.insert(command, end.failure.is_none());
                }
                (end.task, end.touched)
            } else {
                (TaskId(0), reader.touched(&study.runs[run], offset)?)
            };
            for TouchedFile { path, fingerprint, touch } in files {
                let earlier = writes.by_path.entry(path).or_default();
                // An in-place task also records what its predecessors wrote while it waited.
                let start = &study.runs[run].start;
                if start.is_in_place
                    && earlier.last().is_some_and(|last| {
                        last.fingerprint == fingerprint
                            && last.run != run
                            && start.depends_on(&study.runs[last.run].start)
                    })
                {
                    continue;
                }
                // A log changes with every task, so keep a run's first changes and its last one.
                if earlier.iter().rev().nth(WRITES_PER_RUN_MAX).is_some_and(|old| old.run == run) {
                    earlier.pop();
                }
                earlier.reserve_exact(usize::from(earlier.is_empty()));
                earlier.push(Write { run, row, task, fingerprint, touch });
            }
        }
        Ok(writes)
    }

    /// Returns the changes of the file at `path`, oldest run first.
    pub fn to(&self, path: &str) -> &[Write] {
        self.by_path.get(path).map_or(&[], Vec::as_slice)
    }

    /// Returns each path with its changes, in no particular order.
    pub fn all(&self) -> impl Iterator<Item = (&String, &Vec<Write>)> {
        self.by_path.iter()
    }

    /// Returns whether the last finished task with this command line succeeded, in whichever row.
    pub fn has_succeeded(&self, command: &str) -> Option<bool> {
        self.success_by_command.get(&short_digest(&command)).copied()
    }
}

const WRITES_PER_RUN_MAX: usize = 8;
