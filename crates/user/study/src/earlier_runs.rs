//! The files that the earlier tasks of a study have read and written. A resume compares them with
//! the current files, to decide which tasks to run again.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use muster_proto::TaskId;
use muster_store::FileError;

use crate::digest::short_digest;
use crate::file_time::FileTime;
use crate::fingerprint::{Directories, InputsByPath, Touch, TouchedFile};
use crate::records::recorded_run::{EntryReader, RecordedRun};
use crate::records::run_record::{PlannedTask, TaskEntry};
use crate::study::{Row, Study, Try};

/// The whole record entries for the rows of one directory.
#[derive(Debug, Default)]
pub struct EarlierRuns {
    /// The runs, oldest first.
    pub runs: Vec<RecordedRun>,
    /// The rows, by their identities.
    pub tasks: BTreeMap<u64, TaskHistory>,
    /// The listings of the input directories.
    pub directories: Directories,
    /// Whether the latest task with each command line succeeded, keyed by the command line's
    /// digest.
    success_by_command: HashMap<u64, bool>,
    /// The changes to each file, keyed by path.
    writes: HashMap<String, Vec<Write>>,
}

/// The history of one task across runs. Runs are given as indices into [`EarlierRuns::runs`].
#[derive(Debug, Default)]
pub struct TaskHistory {
    /// The last outcome that is still valid, and the submit that produced it.
    pub end: Option<(TaskEntry, Submitted)>,
    /// A later submit whose result has not arrived.
    pub open: Option<Submitted>,
    /// The last submit, regardless of its outcome.
    pub last: Option<Submitted>,
    /// A later run that planned to run the task but did not finish it.
    pub unfinished_in_run: Option<usize>,
    /// The runs that submitted the task.
    pub runs: Vec<usize>,
}

/// One submit of a task.
#[derive(Clone, Debug)]
pub struct Submitted {
    /// The index of the run in `EarlierRuns::runs`.
    pub run: usize,
    /// The task as it was submitted, without its command.
    pub planned: Arc<PlannedTask>,
}

/// One change of a file by a recorded run.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    /// The index of the run.
    pub run: usize,
    /// The identity of the task that changed the file. `None` if all tasks of the run share the
    /// file.
    pub identity: Option<u64>,
    /// The task's id at the master, and the id of the original task if this one is a retry.
    pub tasks: [TaskId; 2],
    /// The file's fingerprint after the change.
    pub fingerprint: u64,
    /// How the file relates to the task's inputs.
    pub touch: Touch,
}

/// A line of a record that lists written files.
#[derive(Clone, Copy)]
enum WriteLine<'a> {
    /// Files that all tasks share.
    Shared,
    /// The outcome of the try with this index in its row.
    End(&'a Row, usize),
}

impl EarlierRuns {
    /// Reads the entries of a study, which must have been read with its files. Takes its runs.
    pub fn load(study: &mut Study) -> Result<EarlierRuns, FileError> {
        let mut earlier = EarlierRuns { runs: std::mem::take(&mut study.runs), ..Self::default() };
        let mut reader = EntryReader::default();
        let mut lines = Vec::new();
        for (index, run) in earlier.runs.iter_mut().enumerate() {
            earlier.directories.extend(std::mem::take(&mut run.files.directories));
            lines.extend(run.files.touched_lines.iter().map(|at| (index, *at, WriteLine::Shared)));
        }
        // For each run, an earlier run of its tasks that was killed.
        let mut killed_runs = HashMap::new();
        for row in &study.rows {
            let history = earlier.read_history(row, &mut reader)?;
            earlier.tasks.insert(row.identity, history);
            for (index, one) in row.tries.iter().enumerate() {
                lines.extend(one.end.map(|offset| (one.run, offset, WriteLine::End(row, index))));
                if let Some(killed) = first_unfinished(row, index) {
                    killed_runs.entry(one.run).or_insert(killed.run);
                }
            }
        }
        lines.sort_unstable_by_key(|(run, offset, _)| (*run, *offset));
        for (run, offset, line) in lines {
            match line {
                WriteLine::End(row, index) => {
                    earlier.add_outcome(row, index, offset, &mut reader)?
                }
                WriteLine::Shared => {
                    let mut files = reader.touched(&earlier.runs[run], offset)?;
                    let killed = killed_runs.get(&run).map(|killed| &earlier.runs[*killed].files);
                    let inputs = killed.and_then(|files| files.shared.get(&None));
                    earlier.mark_leftovers(&mut files, inputs.map(|(_, by_path)| by_path));
                    // All tasks share these files, so there is no identity or task id.
                    earlier.add_writes(run, None, [TaskId(0); 2], &files);
                }
            }
        }
        Ok(earlier)
    }

    /// Returns a row's history without its outcome.
    fn read_history(&self, row: &Row, reader: &mut EntryReader) -> Result<TaskHistory, FileError> {
        let last_planned = row.tries.iter().rfind(|one| one.planned.is_some());
        let last = last_planned.map(|one| self.read_submitted(one, reader)).transpose()?;
        let is_open = last_planned.is_some_and(|one| one.end.is_none() && !one.is_withdrawn);
        let submitted = row.tries.iter().filter(|one| one.number.is_some());
        Ok(TaskHistory {
            end: None,
            open: last.clone().filter(|_| is_open),
            last,
            unfinished_in_run: row.unfinished_in_run(),
            runs: submitted.map(|one| one.run).collect(),
        })
    }

    fn read_submitted(&self, one: &Try, reader: &mut EntryReader) -> Result<Submitted, FileError> {
        let planned = one.planned.map(|offset| reader.planned(&self.runs[one.run], offset));
        let planned = planned.transpose()?.unwrap_or_default();
        let planned = Arc::new(PlannedTask { command: String::new(), ..planned });
        Ok(Submitted { run: one.run, planned })
    }

    /// Adds the files of the outcome at `offset`, which belongs to the row's try `index`.
    fn add_outcome(
        &mut self,
        row: &Row,
        index: usize,
        offset: u64,
        reader: &mut EntryReader,
    ) -> Result<(), FileError> {
        let one = &row.tries[index];
        let run = &self.runs[row.tries[index].run];
        let mut end = reader.end(run, offset)?;
        // A task gets a second entry if its first delivery left some outputs unwritten (`kept`).
        // Carry over the files that the first delivery did write.
        if let Some(previous) = run.end_lines(end.number).rfind(|line| line.offset < offset) {
            let first_delivery = reader.end(run, previous.offset)?;
            end.touched
                .extend(first_delivery.kept.map(|_| first_delivery.touched).unwrap_or_default());
        }
        // If an earlier run was killed during this task, collect the task's inputs at that time. If
        // it is the command's only task (`is_single`), the shared inputs are its own too.
        if let Some(killed) = first_unfinished(row, index)
            && killed.run != one.run
            && run.start.is_in_place
            && let Some(mut files) = self.read_submitted(killed, reader)?.planned.files.clone()
        {
            let shared = self.runs[killed.run].shared_files(None).filter(|_| run.start.is_single);
            files.inputs.extend(shared.iter().flat_map(|shared| shared.inputs.clone()));
            self.mark_leftovers(&mut end.touched, Some(&InputsByPath::of(&files)));
        }
        let first_delivered = run.end_lines(end.number).next().map_or(end.task, |line| line.task);
        let mut tries = row.tries.iter().filter(|other| other.run == one.run);
        let first_task = tries.find_map(|other| other.task).unwrap_or(first_delivered);
        // A run that replaces earlier ones has forgotten the outcomes with its job log.
        let is_forgotten = self.runs[one.run + 1..].iter().any(|later| {
            later.start.replaces_earlier
                && !later.start.job_log.is_empty()
                && later.start.job_log == run.start.job_log
        });
        self.add_writes(one.run, Some(end.identity), [end.task, first_task], &end.touched);
        let command = short_digest(&std::mem::take(&mut end.command));
        if !end.is_cancelled {
            self.success_by_command.insert(command, end.failure.is_none());
        }
        if row.outcome().is_some_and(|outcome| std::ptr::eq(outcome, one)) && !is_forgotten {
            let submitted = match self.tasks[&row.identity].last.clone() {
                Some(last) if std::ptr::eq(row.last(), one) && one.planned.is_some() => last,
                Some(_) | None => self.read_submitted(one, reader)?,
            };
            self.tasks.entry(row.identity).or_default().end = Some((end, submitted));
        }
        Ok(())
    }

    /// Marks the files that a killed attempt left behind as results. For example, an attempt
    /// creates `out.txt` and is killed. The next run finds `out.txt` and takes it for an input. The
    /// file is missing from `inputs_before_kill`, which shows that the task created it.
    fn mark_leftovers(&self, files: &mut [TouchedFile], inputs_before_kill: Option<&InputsByPath>) {
        for file in files {
            if inputs_before_kill.is_some_and(|inputs_before_kill| {
                inputs_before_kill.find(&self.directories, &file.path).is_none()
            }) {
                file.touch = Touch::Written;
            }
        }
    }

    fn add_writes(
        &mut self,
        run: usize,
        identity: Option<u64>,
        tasks: [TaskId; 2],
        files: &[TouchedFile],
    ) {
        for TouchedFile { path, fingerprint, touch } in files.iter().cloned() {
            let writes = self.writes.entry(path).or_default();
            // Keep only the first few changes and the last one per run, because a log file changes
            // with every task.
            if writes.len() > WRITES_PER_RUN_MAX
                && writes[writes.len() - WRITES_PER_RUN_MAX].run == run
            {
                writes.pop();
            }
            writes.push(Write { run, identity, tasks, fingerprint, touch });
        }
    }

    /// Returns the changes to the file at `path`, oldest run first.
    pub fn writes_to(&self, path: &str) -> &[Write] {
        self.writes.get(path).map_or(&[], Vec::as_slice)
    }

    /// Returns whether the latest finished task with this command line succeeded, regardless of its
    /// identity.
    pub fn has_succeeded(&self, command: &str) -> Option<bool> {
        self.success_by_command.get(&short_digest(&command)).copied()
    }

    /// Returns the time at which the inputs of a task were read.
    pub fn time_of(&self, submitted: &Submitted) -> FileTime {
        submitted.planned.read_at.unwrap_or(self.runs[submitted.run].start.file_time)
    }
}

/// Returns the first of the tries without an outcome that directly precede the try `index`. Files
/// that did not exist when it was submitted were created by the task.
fn first_unfinished(row: &Row, index: usize) -> Option<&Try> {
    let unfinished = row.tries[..index].iter().rev().take_while(|one| one.end.is_none());
    unfinished.filter(|one| one.planned.is_some() && !one.is_withdrawn).last()
}

/// Maximum number of changes to one file that are kept per run.
const WRITES_PER_RUN_MAX: usize = 8;
