//! What the recorded runs of one directory have done last with each task.

use crate::receive::result_places::{FileTime, is_after};
use muster_proto::TaskId;
use std::collections::{HashMap, HashSet};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::{fs::File, io};

use super::run_record::{RunEntry, RunRecord, RunStart, TaskEntry, run_numbers};
use crate::FileError;
use crate::describe::ensemble::short_digest;
use crate::describe::sandbox_path::local_path;

/// The last state of each task, by its identity.
#[derive(Debug, Default)]
pub struct EarlierRuns {
    tasks: HashMap<u64, RecordedTask>,
    /// Whether the last task with a command line has succeeded, by the digest of that line.
    commands: HashMap<u64, bool>,
    /// The last delivery to a path, by the digest of the path.
    contents: HashMap<u64, LastDelivery>,
    /// The numbers under which tasks have ended.
    numbers: HashSet<u64>,
    /// For each successful retry, by its run and task, the task that had failed first.
    retried: HashMap<(usize, TaskId), TaskId>,
    /// The runs, oldest first.
    runs: Vec<EarlierRun>,
}

#[derive(Clone, Copy, Debug)]
struct LastDelivery {
    digest: u64,
    /// The index of its run.
    run: usize,
    task: TaskId,
    at_ms: u64,
}

/// A recorded run.
#[derive(Debug)]
pub struct EarlierRun {
    /// Its number.
    pub number: u64,
    /// Its record.
    pub path: PathBuf,
    /// What it is.
    pub start: RunStart,
    /// Whether its command is still running.
    pub is_running: bool,
    /// The time of its last delivery in milliseconds since 1970.
    delivered_ms: u64,
}

/// The last entry for a task.
#[derive(Debug)]
pub struct RecordedTask {
    /// The index of its run.
    run: usize,
    /// Its end, without the command; `None` while it is open.
    pub end: Option<TaskEntry>,
}

impl EarlierRuns {
    /// Reads the records, below `state`, of the runs in `directory`.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn read(state: &Path, directory: &str) -> Result<EarlierRuns, FileError> {
        let mut earlier = EarlierRuns::default();
        for number in run_numbers(state) {
            let record = RunRecord::open(state, number)?;
            if let Some(record) = record.filter(|it| it.start.directory == directory) {
                earlier.add_run(record)?;
            }
        }
        Ok(earlier)
    }

    fn add_run(&mut self, mut record: RunRecord) -> Result<(), FileError> {
        let (run, mut delivered_ms) = (self.runs.len(), 0);
        if record.start.replaces_earlier && !record.start.job_log.is_empty() {
            let is_replaced =
                |it: &&mut RecordedTask| self.runs[it.run].start.job_log == record.start.job_log;
            for task in self.tasks.values_mut().filter(is_replaced) {
                *task = RecordedTask { run, end: None };
            }
        }
        let mut failed = HashMap::new();
        while let Some(entry) = record.next_entry()? {
            match entry {
                RunEntry::Open(identities) => {
                    let open = identities
                        .into_iter()
                        .map(|it| (it, RecordedTask { run, end: None }));
                    self.tasks.extend(open);
                }
                RunEntry::Planned(task) => drop(
                    self.tasks
                        .insert(task.identity, RecordedTask { run, end: None }),
                ),
                RunEntry::Task(task) => {
                    delivered_ms = task.delivered_ms.max(delivered_ms);
                    if task.failure.is_some() {
                        failed.entry(task.number).or_insert(task.task);
                    } else if let Some(first) = failed.remove(&task.number) {
                        self.retried.insert((run, task.task), first);
                    }
                    self.add_task(run, task);
                }
                RunEntry::Exit(_) => {}
            }
        }
        self.runs.push(EarlierRun {
            number: record.number,
            path: record.path().to_owned(),
            is_running: record.is_running,
            delivered_ms,
            start: record.start,
        });
        Ok(())
    }

    fn add_task(&mut self, run: usize, mut task: TaskEntry) {
        let delivered = task.delivered.iter();
        self.contents.extend(delivered.map(|(path, digest)| {
            (
                short_digest(path),
                LastDelivery {
                    digest: *digest,
                    run,
                    task: task.task,
                    at_ms: task.delivered_ms,
                },
            )
        }));
        let command = short_digest(&std::mem::take(&mut task.command));
        if !task.is_cancelled {
            self.commands.insert(command, task.failure.is_none());
            self.numbers.insert(task.number);
        }
        let (identity, end) = (task.identity, Some(task).filter(|it| !it.is_cancelled));
        self.tasks.insert(identity, RecordedTask { run, end });
    }

    /// Returns the last entry for the task of this identity, with its run.
    pub fn task(&self, identity: u64) -> Option<(&RecordedTask, &EarlierRun)> {
        self.tasks
            .get(&identity)
            .map(|task| (task, &self.runs[task.run]))
    }

    /// Returns the number of identities.
    pub fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// Iterates over the numbers under which tasks have ended.
    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        self.numbers.iter().copied()
    }

    /// Returns whether the last ended task with this command line has succeeded, whatever its identity.
    pub fn has_succeeded(&self, command: &str) -> Option<bool> {
        self.commands.get(&short_digest(&command)).copied()
    }

    /// Returns whether an output of a task is gone or damaged, or a later run has replaced it.
    pub fn has_lost_output(&self, task: &TaskEntry) -> bool {
        let own_run = self.tasks.get(&task.identity).map(|it| it.run);
        task.delivered
            .iter()
            .enumerate()
            .any(|(at, (path, digest))| {
                let last = self.contents.get(&short_digest(path));
                last.is_some_and(|last| last.digest != *digest && Some(last.run) > own_run)
                    || is_damaged(
                        &local_path(path),
                        task.delivered_bytes.get(at).copied().unwrap_or(0),
                        *digest,
                    )
                    .unwrap_or(true)
            })
    }

    /// Returns whether a predecessor has passed a file to a task, and the file here is that one. It
    /// was `changed` last at this time.
    pub fn was_passed(&self, task: &TaskEntry, path: &str, changed: FileTime) -> bool {
        let found = self
            .contents
            .get(&short_digest(&path))
            .zip(self.task(task.identity));
        found.is_some_and(|(delivery, (own, run))| {
            // A retry reads the result of its predecessor's earlier retry.
            let follows_retry =
                self.retried.contains_key(&(own.run, task.task)) && delivery.task < task.task;
            let failed = self.retried.get(&(delivery.run, delivery.task));
            let writers = [Some(&delivery.task), failed.filter(|_| follows_retry)];
            let mut predecessors = run.start.predecessors.iter();
            !self.runs[delivery.run].start.is_in_place
                && predecessors.any(|(first, last)| {
                    writers
                        .iter()
                        .flatten()
                        .any(|it| (first..=last).contains(it))
                })
                && !is_after(changed, delivery.at_ms)
        })
    }

    /// Returns whether the last delivery of a task's run was before a time.
    pub fn has_ended_before(&self, task: &TaskEntry, time: FileTime) -> bool {
        self.task(task.identity)
            .is_some_and(|(_, run)| is_after(time, run.delivered_ms))
    }

    /// Returns the last run with this job log.
    pub fn last_with(&self, job_log: &str) -> Option<&RunStart> {
        self.runs
            .iter()
            .map(|run| &run.start)
            .rfind(|start| start.job_log == job_log)
    }
}

/// Returns whether a delivered file looks as after a power cut: it is shorter, or its end has become
/// zeros. Only then is it read as a whole, because the outputs of a run may be terabytes.
fn is_damaged(path: &Path, bytes: u64, digest: u64) -> io::Result<bool> {
    let found = path.symlink_metadata()?;
    if !found.is_file() || found.len() != bytes || bytes == 0 {
        return Ok(found.is_file() && found.len() < bytes);
    }
    let Ok(file) = File::open(path) else {
        return Ok(false);
    };
    let mut end = vec![0; bytes.min(END_BYTES) as usize];
    file.read_exact_at(&mut end, bytes.saturating_sub(END_BYTES))?;
    if end.iter().any(|byte| *byte != 0) {
        return Ok(false);
    }
    let hash = blake3::Hasher::new().update_reader(file)?.finalize();
    Ok(super::run_record::short_contents(muster_proto::Digest(*hash.as_bytes())) != digest)
}

/// More than the zeros with which a tar archive ends.
const END_BYTES: u64 = 16 << 10;
