//! Replays the records of one directory's earlier runs, to get each task's history and the files
//! that the runs wrote. A resume uses this to decide which tasks to run again.
//!
//! A *run* is one `muster run` or `muster submit`, including later retries of its tasks. Tasks are
//! matched across runs by their *identity*, a digest of the command and its file names. A
//! *fingerprint* is a digest that shows whether a file has changed.
//!
//! A run sends tasks to the master once at its start and once for each retry. These *submits* are
//! told apart by `read_at`. It is `None` for the first submit. For a retry, it is the time at which
//! the retry read the input files again.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_proto::TaskId;

use super::fingerprint::{Directories, FileSet, InputsByPath, Touch, TouchedFile};
use super::run_index::RunIndex;
use super::run_record::{PlannedTask, RunEntry, RunRecord, RunStart, TaskEntry};
use super::snapshots::DirectoryChanges;
use crate::FileError;
use crate::describe::ensemble::short_digest;
use crate::receive::result_places::FileTime;

/// The history of all tasks run from one directory.
#[derive(Debug, Default)]
pub struct EarlierRuns {
    /// The runs, oldest first.
    pub runs: Vec<EarlierRun>,
    /// The tasks, by their identities.
    pub tasks: BTreeMap<u64, TaskHistory>,
    /// The listings of the input directories.
    pub directories: Directories,
    /// All task numbers that occur in the runs. A task's number is its position in its run, unlike
    /// its id, which the master assigns.
    pub numbers: HashSet<u64>,
    /// Whether the latest task with each command line succeeded, keyed by the command line's
    /// digest.
    success_by_command: HashMap<u64, bool>,
    /// The changes to each file, keyed by path.
    writes: HashMap<String, Vec<Write>>,
}

/// A recorded run.
#[derive(Debug)]
pub struct EarlierRun {
    pub number: u64,
    /// The path of the run's record.
    pub path: PathBuf,
    pub start: RunStart,
    /// Whether the run's command is still running.
    pub is_running: bool,
    /// When the run's last task ended, in milliseconds since 1970.
    pub ended_ms: u64,
    /// The changes to the directory during each submit, keyed by `read_at`.
    pub changes: BTreeMap<Option<FileTime>, DirectoryChanges>,
    /// The submits whose `changes` are still unknown, because the directory has not been scanned
    /// since their tasks ended. Maps `read_at` to the time at which the last task ended.
    pub unscanned: BTreeMap<Option<FileTime>, u64>,
    /// The files that all tasks of a submit share, keyed by `read_at`.
    pub shared: HashMap<Option<FileTime>, FileSet>,
    /// The files that were modified while `--in-place` tasks without declared outputs ran. Only
    /// release 0.5 recorded them.
    pub undeclared: Vec<String>,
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
    /// The first submit since the last outcome. Files that did not exist at that time were created
    /// by the task.
    first_unfinished: Option<Submitted>,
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

/// Temporary state while one record is replayed.
#[derive(Default)]
struct ReplayState {
    /// The submitted tasks, keyed by task number and `read_at`.
    planned: HashMap<(u64, Option<FileTime>), Arc<PlannedTask>>,
    /// The identities of the tasks, in the order of their submits.
    submit_order: Vec<u64>,
    /// Maps each task number to the id of the original task. A retry keeps the number but gets a
    /// new id.
    first_task_ids: HashMap<u64, TaskId>,
    /// If an earlier run of this command was killed: the inputs that all of its tasks shared.
    shared_inputs_before_kill: Option<InputsByPath>,
}

impl EarlierRun {
    /// Adds the submit or retry `read_at` to `unscanned`, if it needs a scan of the directory.
    fn expect_scan(&mut self, read_at: Option<FileTime>) {
        // Version 0 is the record format up to release 0.5.
        if self.start.version > 0
            && self.shared.get(&read_at).is_some_and(|files| self.start.needs_final_scan(files))
        {
            self.unscanned.insert(read_at, self.ended_ms);
        }
    }
}

impl EarlierRuns {
    /// Reads the records, below `state`, of the runs in `directory`.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn read(state: &Path, directory: &str) -> Result<EarlierRuns, FileError> {
        let mut earlier = EarlierRuns::default();
        for record in RunIndex::open(state).records_in(directory) {
            earlier.add_run(record?)?;
        }
        Ok(earlier)
    }

    fn add_run(&mut self, mut record: RunRecord) -> Result<(), FileError> {
        let (run, start) = (self.runs.len(), record.start.clone());
        // This run starts over, so forget the outcomes of earlier runs with the same job log.
        if start.replaces_earlier && !start.job_log.is_empty() {
            for task in self.tasks.values_mut() {
                task.end.take_if(|(_, submitted)| {
                    self.runs[submitted.run].start.job_log == start.job_log
                });
            }
        }
        self.runs.push(EarlierRun {
            number: record.number,
            path: record.path().to_owned(),
            is_running: record.is_running,
            ended_ms: 0,
            changes: BTreeMap::new(),
            unscanned: BTreeMap::new(),
            shared: HashMap::new(),
            undeclared: Vec::new(),
            start,
        });
        let mut replay = ReplayState::default();
        record.read_entries(&mut |entry| self.add_entry(run, entry, &mut replay))?;
        // A task that was started again may have overwritten its earlier outputs, so its earlier
        // outcome is no longer valid. A killed command could not record which tasks its local
        // workers had started, so assume that each slot had started one. For example, with 4 slots,
        // the first 4 unfinished tasks lose their earlier outcomes.
        let is_open = |identity: &&u64| self.tasks[*identity].open.is_some();
        let started =
            replay.submit_order.iter().filter(is_open).take(record.start.own_slots as usize);
        for identity in BTreeSet::from_iter(started.copied()) {
            self.tasks.entry(identity).or_default().end = None;
        }
        Ok(())
    }

    fn add_entry(&mut self, run: usize, entry: RunEntry, replay: &mut ReplayState) {
        match entry {
            RunEntry::Open(identities) => {
                identities.into_iter().for_each(|identity| self.mark_unfinished(run, identity))
            }
            RunEntry::Planned(mut planned) => {
                self.mark_unfinished(run, planned.identity);
                self.numbers.insert(planned.number);
                planned.command = String::new();
                let (task, planned) =
                    (self.tasks.entry(planned.identity).or_default(), Arc::new(planned));
                replay.submit_order.push(planned.identity);
                replay.planned.insert((planned.number, planned.read_at), Arc::clone(&planned));
                if let Some(killed_submit) = task
                    .first_unfinished
                    .as_ref()
                    .filter(|_| replay.shared_inputs_before_kill.is_none())
                {
                    replay.shared_inputs_before_kill =
                        self.runs[killed_submit.run].shared.get(&None).map(InputsByPath::of);
                }
                task.open = Some(Submitted { run, planned });
                task.first_unfinished = task.first_unfinished.take().or_else(|| task.open.clone());
                task.last.clone_from(&task.open);
                task.runs.push(run);
            }
            RunEntry::Map(_) => {}
            RunEntry::Withdrawn(identity) => {
                let task = self.tasks.entry(identity).or_default();
                task.open = None;
                task.first_unfinished.take_if(|first| first.run == run);
            }
            RunEntry::Directory(fingerprint, listing) => {
                drop(self.directories.insert(fingerprint, listing))
            }
            RunEntry::Shared(read_at, files) => {
                self.runs[run].shared.insert(read_at, files);
                self.runs[run].expect_scan(read_at);
            }
            RunEntry::Examined(changes) => {
                self.runs[run].unscanned.remove(&changes.read_at);
                self.runs[run].changes.insert(changes.read_at, changes);
            }
            RunEntry::Touched(mut files) => {
                self.mark_leftovers(&mut files, replay.shared_inputs_before_kill.as_ref());
                // All tasks share these files, so there is no identity or task id.
                self.add_writes(run, None, [TaskId(0); 2], &files);
            }
            RunEntry::Task(end) => self.add_outcome(run, end, replay),
            RunEntry::Undeclared(paths) => self.runs[run].undeclared.extend(paths),
            RunEntry::Exit(_) => {}
        }
    }

    fn mark_unfinished(&mut self, run: usize, identity: u64) {
        let task = self.tasks.entry(identity).or_default();
        task.unfinished_in_run = Some(run);
        // Invalidate the earlier outcome if the record is from an older release, which did not
        // record whether the task had started again.
        task.end.take_if(|_| !self.runs[run].start.has_fingerprints);
    }

    fn add_outcome(&mut self, run: usize, mut end: TaskEntry, replay: &mut ReplayState) {
        let planned = replay.planned.get(&(end.number, end.read_at)).cloned().unwrap_or_default();
        if let Some(task) =
            self.tasks.get_mut(&planned.identity).filter(|_| planned.identity != end.identity)
        {
            // The result went to another directory than planned, which gives the task another
            // identity. Stop waiting for a result under the planned identity.
            task.open = None;
        }
        let task = self.tasks.entry(end.identity).or_default();
        let killed_submit = task
            .first_unfinished
            .take()
            .filter(|first| first.run != run && self.runs[run].start.is_in_place);
        // If an earlier run was killed during this task, collect the task's inputs at that time. If
        // it is the command's only task (`is_single`), the shared inputs are its own too.
        let inputs_before_kill = killed_submit.and_then(|killed_submit| {
            let mut files = killed_submit.planned.files.clone()?;
            let shared = self.runs[killed_submit.run]
                .shared
                .get(&None)
                .filter(|_| self.runs[run].start.is_single);
            files.inputs.extend(shared.iter().flat_map(|shared| shared.inputs.clone()));
            Some(InputsByPath::of(&files))
        });
        // A task gets a second entry in the same run if its first delivery left some outputs
        // unwritten (`kept`). Carry over the files that the first delivery did write.
        if let Some((first_delivery, _)) = task
            .end
            .take()
            .filter(|(first, submitted)| first.kept.is_some() && submitted.run == run)
        {
            end.touched.extend(first_delivery.touched);
        }
        self.mark_leftovers(&mut end.touched, inputs_before_kill.as_ref());
        let first = *replay.first_task_ids.entry(end.number).or_insert(end.task);
        self.add_writes(run, Some(end.identity), [end.task, first], &end.touched);
        self.runs[run].ended_ms = self.runs[run].ended_ms.max(end.ended_ms);
        self.runs[run].expect_scan(end.read_at);
        let command = short_digest(&std::mem::take(&mut end.command));
        if !end.is_cancelled {
            self.success_by_command.insert(command, end.failure.is_none());
            self.numbers.insert(end.number);
        }
        let task = self.tasks.entry(end.identity).or_default();
        task.runs.extend((task.runs.last() != Some(&run)).then_some(run));
        task.open.take_if(|open| open.run < run || open.planned.read_at <= end.read_at);
        task.unfinished_in_run = end.is_cancelled.then_some(run);
        task.end = (!end.is_cancelled).then_some((end, Submitted { run, planned }));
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

/// Maximum number of changes to one file that are kept per run.
const WRITES_PER_RUN_MAX: usize = 8;
