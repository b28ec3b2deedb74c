//! Remembers which run created each task. There is one index file per master, `records/masters/ID`.
//!
//! The master knows a task by its id, but a run's record knows it by its *row*, counted from 0. The
//! index maps ids to rows in consecutive stretches (`RowRange`), such as "tasks 50 to 59 are rows 0
//! to 9". A task's *number* in its run is its row plus 1.
//!
//! An id alone can be ambiguous, because a master that has lost task 50 may give that id to a new
//! task. Each id is therefore stored with the incarnation that issued it. An entry only applies if
//! the master's numbering still has the same incarnation for the id.
//!
//! The index also holds data that belongs to no single run: the names by which the master was
//! reached, the order of the commands, and what `muster wait` has reported.

mod history;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::net::SocketAddr;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;

use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::os_text::local_path;
use muster_proto::os_text::text_of;
use muster_proto::submit::RowRange;
use muster_proto::task_set::{TaskRange, TaskSet, tasks_of};
use muster_proto::{Incarnation, MasterId, TaskId};
use muster_store::FileError;
use serde::{Deserialize, Serialize};

use crate::file_time::{FileTime, change_time};
use crate::records::last_submit::{LastSubmit, SubmitProgress};
use crate::records::last_wait::LastWaits;
use crate::records::run_record::{RECORDS_DIR, record_path};
use crate::{dirs, lines};

pub use history::{SubmitHistory, UnreportedLosses};

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum IndexEntry {
    /// The names by which the master was reached at this time.
    Names(FileTime, Vec<String>),
    /// A command that has submitted tasks.
    Command(LastSubmit),
    /// What the latest waits have covered.
    WaitedFor(LastWaits),
    /// Tasks that were retried at a master that does not remember retries itself.
    Retried(Vec<TaskIdentity>),
    /// A part of a submit that the master has accepted.
    Part(SubmitRange),
    /// The user has been told the outcomes of these tasks, or that they are lost.
    Reported(Incarnation, Vec<TaskRange>),
    /// Outputs of these tasks could not be written locally. The string is empty if the master still
    /// has the outputs. Otherwise it is the path where the first output was kept instead.
    Unplaced(Vec<TaskIdentity>, String),
    /// Maps tasks to their rows in a recorded run.
    InRun(Incarnation, RunPart, Vec<RowRange>),
}

/// The original submit or one retry of a recorded run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunPart {
    /// The run number.
    pub run: u64,
    /// When a retry reread the tasks' inputs, if it did.
    pub read_at: Option<FileTime>,
}

impl RunPart {
    /// Returns the part for a run's original submit, as opposed to its retries.
    pub fn of(run: u64) -> RunPart {
        RunPart { run, read_at: None }
    }
}

/// Consecutive tasks of one submit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SubmitRange {
    pub incarnation: Incarnation,
    pub range: TaskRange,
    /// The first task of the submit.
    pub submit: TaskId,
    /// The time at which the submit began.
    #[serde(default)]
    pub at: Option<FileTime>,
    /// The absolute output directory, if the master does not record that path.
    pub output_dir: Option<String>,
    /// Contains only the category if the run's record has the full description.
    pub description: Arc<SubmitDescription>,
}

/// What `muster wait` needs to know about a submit, besides its output directories.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SubmitDescription {
    pub category: String,
    pub patterns: OutputPatterns,
    /// Whether the tasks are shell commands for the default shell.
    #[serde(default)]
    pub prefers_bash: bool,
    /// Whether the tasks see the user's directory in their sandboxes.
    #[serde(default)]
    pub sees_directory: bool,
    /// Whether the submit retries tasks that this computer did not submit.
    #[serde(default)]
    pub is_foreign_retry: bool,
}

/// A task's run, and its number in that run.
pub type RunPlace = (RunPart, u64);

/// A submit's output names that contain wildcards. They may also contain placeholders such as `{}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OutputPatterns {
    /// The patterns that a successful task's files should match.
    pub on_success: Vec<String>,
    /// The patterns that a failed task's files should match.
    pub on_failure: Vec<String>,
    /// The working directory, if the tasks run with `--in-place`.
    pub in_place: Option<String>,
}

/// Records the tasks of one submit while the master accepts them.
#[derive(Debug)]
pub struct SubmitRecorder {
    path: PathBuf,
    file: File,
    started_at: Option<FileTime>,
    description: Arc<SubmitDescription>,
    first_task: Option<TaskId>,
}

impl SubmitRecorder {
    /// Begins a submit to the master at `address`, which was reached by `name`.
    pub fn begin(
        master: MasterId,
        name: &str,
        address: SocketAddr,
    ) -> Result<SubmitRecorder, CommandError> {
        let path = path_of(master)?;
        let file = lines::open_for_append(&path)?;
        // The file's time after a write is the present time by its file system's clock.
        let stat = lines::write_at_end(&file, b"\n").and_then(|()| Ok(rustix::fs::fstat(&file)?));
        let began = change_time(&stat.map_err(|source| FileError::new(&path, source))?);
        lines::append(
            &file,
            &path,
            &[IndexEntry::Names(began, vec![name.to_owned(), address.to_string()])],
        )?;
        Ok(SubmitRecorder {
            started_at: Some(began),
            path,
            file,
            description: Arc::default(),
            first_task: None,
        })
    }

    /// Sets the description of the next tasks. If the description has changed, these tasks are
    /// recorded as a separate submit.
    pub fn describe(&mut self, description: SubmitDescription) {
        if *self.description != description {
            (self.description, self.first_task) = (Arc::new(description), None);
        }
    }

    /// Locks the index until the recorder is dropped. Other commands then do not download a task's
    /// result before the task's output directory is recorded.
    pub fn hold_results(&self) {
        // Ignore errors. Without file locking, an early result just goes to the receiving command's
        // directory.
        self.file.lock_shared().ok();
    }

    /// Records tasks that the master has accepted. `output_dir` must return a directory either for
    /// every task or for none.
    pub fn add(
        &mut self,
        numbering: &Numbering,
        range: TaskRange,
        output_dir: impl Fn(TaskId) -> Option<PathBuf>,
    ) -> Result<(), FileError> {
        let submit = *self.first_task.get_or_insert(range.0);
        let mut ranges: Vec<SubmitRange> = Vec::new();
        for issued in numbering.issued_in(range) {
            for task in tasks_of(issued.range()) {
                let output_dir = output_dir(task)
                    .and_then(|dir| path::absolute(Path::new(".").join(dir)).ok())
                    .map(text_of);
                match ranges.last_mut() {
                    Some(part) if task > issued.range().0 && part.output_dir == output_dir => {
                        part.range.1 = task
                    }
                    Some(_) | None => ranges.push(SubmitRange {
                        incarnation: issued.incarnation,
                        range: (task, task),
                        submit,
                        at: self.started_at,
                        output_dir,
                        description: Arc::clone(&self.description),
                    }),
                }
            }
        }
        lines::append(
            &self.file,
            &self.path,
            &Vec::from_iter(ranges.into_iter().map(IndexEntry::Part)),
        )
    }
}

/// The recorded tasks of one master.
#[derive(Debug, Default)]
pub struct SubmittedTasks {
    pub(super) master: MasterId,
    /// The commands that submitted tasks, oldest first.
    pub commands: Vec<LastSubmit>,
    pub(super) last_waits: Option<LastWaits>,
    path: PathBuf,
    /// The file offset of the next unread entry.
    offset: u64,
    /// The time at which each name of the master was last used.
    names: BTreeMap<String, FileTime>,
    /// The submitted task ranges, keyed by incarnation and first task.
    submit_ranges: BTreeMap<(Incarnation, TaskId), SubmitRange>,
    /// The tasks whose outcome or loss the user has been told.
    reported: BTreeMap<Incarnation, TaskSet>,
    /// The run that each task range belongs to, keyed by incarnation and first task.
    runs_by_task: BTreeMap<(Incarnation, TaskId), (RunPart, RowRange)>,
    /// Groups of tasks whose outputs could not be written locally (see `IndexEntry::Unplaced`).
    unplaced: Vec<(Vec<TaskIdentity>, String)>,
    retried: Vec<TaskIdentity>,
}

impl SubmittedTasks {
    /// Reads the tasks of a master.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read.
    pub fn read(master: MasterId) -> Result<SubmittedTasks, CommandError> {
        let mut tasks =
            SubmittedTasks { master, path: path_of(master)?, ..SubmittedTasks::default() };
        tasks.read_new_lines()?;
        Ok(tasks)
    }

    /// Returns an index to which entries can be added, without its existing entries.
    pub(super) fn unread(master: MasterId) -> SubmittedTasks {
        SubmittedTasks { master, ..SubmittedTasks::default() }
    }

    /// Reads the indexes of all masters that have been called `name`, most recent first.
    pub(super) fn of_name(name: &str) -> Result<Vec<SubmittedTasks>, CommandError> {
        let mut indexes = Vec::new();
        let files = fs::read_dir(index_dir()?).into_iter().flatten().flatten();
        let ids = files.filter_map(|file| u64::from_str_radix(file.file_name().to_str()?, 16).ok());
        for master in BTreeSet::from_iter(ids.map(MasterId)) {
            let index = SubmittedTasks::read(master)?;
            if let Some(&recency) = index.names.get(name) {
                indexes.push((recency, index));
            }
        }
        indexes.sort_by_key(|(recency, _)| *recency);
        Ok(indexes.into_iter().rev().take(MASTERS_PER_NAME_MAX).map(|(_, index)| index).collect())
    }

    /// Records that outputs of these tasks could not be written.
    pub fn note_unplaced(&self, tasks: Vec<TaskIdentity>, kept_at: String) {
        // Ignore errors, because the command that has received the tasks reports them itself.
        append_to_index(self.master, &[IndexEntry::Unplaced(tasks, kept_at)]).ok();
    }

    /// Returns the `tasks` whose outputs could not be written at some point. The string is the
    /// path where the first output was kept instead, or empty if the master has kept it.
    pub fn unplaced(&self, numbering: &Numbering, tasks: &TaskSet) -> Vec<(TaskSet, &str)> {
        let groups = self.unplaced.iter().map(|(unplaced, dir)| {
            let selected =
                still_at_master(numbering, unplaced).filter(|task| tasks.contains(*task));
            (TaskSet::from_iter(selected.map(|task| (task, task))), dir.as_str())
        });
        groups.filter(|(tasks, _)| !tasks.is_empty()).collect()
    }

    /// Records retried tasks, for a master that does not remember retries itself.
    pub fn note_retried(
        &self,
        numbering: &Numbering,
        tasks: &[TaskId],
    ) -> Result<(), CommandError> {
        let tasks = tasks.iter().filter_map(|task| numbering.identify(*task));
        append_to_index(self.master, &[IndexEntry::Retried(tasks.collect())])
    }

    /// Returns the tasks that `note_retried` has recorded.
    pub fn retried(&self, numbering: &Numbering) -> Vec<TaskId> {
        still_at_master(numbering, &self.retried).collect()
    }

    /// Records that the user has the outcomes of `tasks`, so that they are not reported as lost
    /// after a restore.
    pub fn note_received(&self, numbering: &Numbering, tasks: &TaskSet) {
        let mut by_incarnation: BTreeMap<Incarnation, Vec<TaskRange>> = BTreeMap::new();
        for issued in tasks.ranges().flat_map(|range| numbering.issued_in(range)) {
            by_incarnation.entry(issued.incarnation).or_default().push(issued.range());
        }
        for (incarnation, ranges) in by_incarnation {
            self.append_reported(incarnation, ranges);
        }
    }

    /// Reads new index entries. Returns `false` if a submit that is in progress may still add some
    /// of `tasks`.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn catch_up(&mut self, numbering: &Numbering, tasks: &[TaskId]) -> Result<bool, FileError> {
        let is_submitting = self.is_submitting();
        self.read_new_lines()?;
        Ok(!is_submitting
            || tasks.iter().all(|task| self.range_containing(numbering, *task).is_some()))
    }

    /// Returns the output directory of a task whose master does not record that path.
    pub fn output_dir(&self, numbering: &Numbering, task: TaskId) -> Option<PathBuf> {
        self.range_containing(numbering, task)?.output_dir.as_deref().map(local_path)
    }

    /// Returns a task's recorded run, and its number in that run.
    pub fn place_in_run(&self, numbering: &Numbering, task: TaskId) -> Option<(RunPart, u64)> {
        let incarnation = numbering.identify(task)?.incarnation;
        let ((entry_incarnation, _), (run, rows)) =
            self.runs_by_task.range(..=(incarnation, task)).next_back()?;
        Some((*run, rows.row_of(task).filter(|_| *entry_incarnation == incarnation)? + 1))
    }

    /// Returns the tasks of recorded runs, including retries, sorted by id. Tasks that the master
    /// has lost are left out.
    pub fn tasks_of_runs(
        &self,
        numbering: &Numbering,
        runs: &BTreeSet<u64>,
    ) -> Vec<(RunPart, RowRange)> {
        let mut tasks =
            Vec::from_iter(self.surviving_rows(numbering, |run, _| runs.contains(&run)));
        tasks.sort_by_key(|(_, rows)| rows.first);
        tasks
    }

    /// Returns the recorded runs that `tasks` belong to.
    pub fn runs_of(&self, numbering: &Numbering, tasks: &TaskSet) -> BTreeSet<u64> {
        let has_task = |rows: &RowRange| tasks.present_in(rows.range()).next().is_some();
        let rows = self.surviving_rows(numbering, |_, rows| has_task(rows));
        rows.filter(|(_, rows)| has_task(rows)).map(|(part, _)| part.run).collect()
    }

    /// Returns the `tasks` that belong to no recorded run.
    pub fn external(&self, numbering: &Numbering, tasks: &TaskSet) -> TaskSet {
        let has_task = |_, rows: &RowRange| tasks.present_in(rows.range()).next().is_some();
        let recorded = self.surviving_rows(numbering, has_task).map(|(_, rows)| rows.range());
        tasks.difference(&recorded.collect())
    }

    /// Returns whether a command has reached this master by `name`.
    pub fn has_name(&self, name: &str) -> bool {
        self.names.contains_key(name)
    }

    fn surviving_rows(
        &self,
        numbering: &Numbering,
        is_wanted: impl Fn(u64, &RowRange) -> bool,
    ) -> impl Iterator<Item = (RunPart, RowRange)> {
        let entries = self.runs_by_task.iter();
        let wanted = entries.filter(move |(_, (part, rows))| is_wanted(part.run, rows));
        wanted.flat_map(|(&(incarnation, _), &(part, rows))| {
            let issued = numbering.issued_in(rows.range());
            issued.filter(move |issued| issued.incarnation == incarnation).map(move |issued| {
                let (first, last) = issued.range();
                let row = rows.row + (first.0 - rows.first.0);
                (part, RowRange { first, row, count: last.0 - first.0 + 1, digest: 0 })
            })
        })
    }

    /// Returns the first task and the description of the submit that `task` belongs to.
    pub fn description(
        &self,
        numbering: &Numbering,
        task: TaskId,
    ) -> Option<(TaskId, &SubmitDescription)> {
        let submitted = self.range_containing(numbering, task)?;
        Some((submitted.submit, &submitted.description))
    }

    /// Returns when a task's submit began, by the local file system's clock.
    pub fn submit_time(&self, numbering: &Numbering, task: TaskId) -> Option<FileTime> {
        self.range_containing(numbering, task)?.at
    }

    /// Returns the lost tasks in `submitted` that the user has not been told about.
    fn unreported_losses(&self, submitted: &SubmitRange, numbering: &Numbering) -> Vec<TaskRange> {
        let lost = submitted.lost(numbering);
        match self.reported.get(&submitted.incarnation) {
            Some(reported) => lost.iter().flat_map(|range| reported.absent_in(*range)).collect(),
            None => lost,
        }
    }

    fn range_containing(&self, numbering: &Numbering, task: TaskId) -> Option<&SubmitRange> {
        let incarnation = numbering.identify(task)?.incarnation;
        let (_, submitted) = self.submit_ranges.range(..=(incarnation, task)).next_back()?;
        (submitted.incarnation == incarnation && task <= submitted.range.1).then_some(submitted)
    }

    /// Returns whether a `SubmitRecorder` has the index locked.
    fn is_submitting(&self) -> bool {
        let file = File::options().append(true).open(&self.path);
        file.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
    }

    fn append_reported(&self, incarnation: Incarnation, ranges: Vec<TaskRange>) {
        if !ranges.is_empty() && !self.submit_ranges.is_empty() {
            // Ignore errors. At worst, a loss of these tasks is reported again.
            append_to_index(self.master, &[IndexEntry::Reported(incarnation, ranges)]).ok();
        }
    }

    pub fn read_new_lines(&mut self) -> Result<(), FileError> {
        self.offset = lines::read(
            &self.path.clone(),
            self.offset,
            lines::OnDamage::Skip,
            &mut |_, entry| self.add(entry),
        )?;
        Ok(())
    }

    fn add(&mut self, entry: IndexEntry) {
        match entry {
            IndexEntry::Names(time, names) => {
                self.names.extend(names.into_iter().map(|name| (name, time)))
            }
            // A command's entry is written in this state only once, and first.
            IndexEntry::Command(command) if command.progress == SubmitProgress::Begun => {
                self.commands.push(command)
            }
            IndexEntry::Command(command) => {
                let mut recent = self.commands.iter_mut().rev().take(CONCURRENT_COMMANDS_MAX);
                match recent.find(|existing| {
                    (existing.at, existing.key, &existing.name)
                        == (command.at, command.key, &command.name)
                }) {
                    Some(existing) => *existing = command,
                    None => self.commands.push(command),
                }
            }
            IndexEntry::WaitedFor(waits) => self.last_waits = Some(waits),
            IndexEntry::Retried(tasks) => self.retried.extend(tasks),
            IndexEntry::Part(part) => {
                drop(self.submit_ranges.insert((part.incarnation, part.range.0), part))
            }
            IndexEntry::Reported(incarnation, ranges) => {
                self.reported.entry(incarnation).or_default().extend(ranges)
            }
            IndexEntry::InRun(incarnation, run, rows) => {
                self.runs_by_task
                    .extend(rows.into_iter().map(|rows| ((incarnation, rows.first), (run, rows))));
            }
            IndexEntry::Unplaced(tasks, dir) => self.unplaced.push((tasks, dir)),
        }
    }
}

/// Returns the `tasks` that the master still has under the same ids.
fn still_at_master(numbering: &Numbering, tasks: &[TaskIdentity]) -> impl Iterator<Item = TaskId> {
    tasks
        .iter()
        .filter(|identity| numbering.identify(identity.task) == Some(**identity))
        .map(|identity| identity.task)
}

impl SubmitRange {
    /// Returns the tasks in this range that the master does not have.
    fn lost(&self, numbering: &Numbering) -> Vec<TaskRange> {
        TaskSet::from_iter(self.surviving(numbering)).absent_in(self.range)
    }

    /// Returns the tasks in this range that the master still has.
    fn surviving(&self, numbering: &Numbering) -> impl Iterator<Item = TaskRange> {
        let issued = numbering.issued_in(self.range);
        let same_incarnation = issued.filter(|issued| issued.incarnation == self.incarnation);
        same_incarnation.map(|issued| issued.range())
    }
}

/// Records that tasks, given as pairs of id and number, belong to a run.
pub fn add_to_run(
    numbering: &Numbering,
    run: RunPart,
    tasks: impl IntoIterator<Item = (TaskId, u64)>,
) -> Result<(), CommandError> {
    let mut by_incarnation: BTreeMap<Incarnation, Vec<RowRange>> = BTreeMap::new();
    for (task, number) in tasks {
        let Some(identity) = numbering.identify(task) else {
            continue;
        };
        let rows = by_incarnation.entry(identity.incarnation).or_default();
        let row = RowRange { first: task, row: number - 1, count: 1, digest: 0 };
        if !rows.last_mut().is_some_and(|last| last.join(row)) {
            rows.push(row);
        }
    }
    let entries = by_incarnation
        .into_iter()
        .map(|(incarnation, rows)| IndexEntry::InRun(incarnation, run, rows));
    append_to_index(numbering.master, &Vec::from_iter(entries))
}

/// Syncs the records of `runs` and the index that links them to the tasks of `master`, so that they
/// survive a power cut. A command calls this once, after its last submit.
///
/// # Errors
/// Fails if a write did not reach the disk.
pub fn sync_runs(master: MasterId, runs: &[u64]) -> Result<(), CommandError> {
    let state = dirs::state()?;
    let dir = state.join(RECORDS_DIR);
    if runs.len() > SINGLY_SYNCED_RUNS_MAX {
        let synced = File::open(&dir).and_then(|dir| Ok(rustix::fs::syncfs(dir)?));
        return Ok(synced.map_err(|source| FileError::new(&dir, source))?);
    }
    let records = runs.iter().map(|run| record_path(&state, *run));
    // The directories come last, because syncing the files usually leaves nothing to do for them.
    for path in records.chain([path_of(master)?, dir, index_dir()?]) {
        match File::open(&path).and_then(|file| muster_store::publish::sync(&file)) {
            // A submit without tasks has no record.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            synced => synced.map_err(|source| FileError::new(&path, source))?,
        }
    }
    Ok(())
}

pub(super) fn append_to_index(
    master: MasterId,
    entries: &[IndexEntry],
) -> Result<(), CommandError> {
    let path = path_of(master)?;
    Ok(lines::append(&lines::open_for_append(&path)?, &path, entries)?)
}

fn index_dir() -> Result<PathBuf, CommandError> {
    Ok(dirs::state()?.join(RECORDS_DIR).join("masters"))
}

fn path_of(master: MasterId) -> Result<PathBuf, CommandError> {
    Ok(index_dir()?.join(format!("{:016x}", master.0)))
}

/// Maximum number of masters that are checked for one name: the current one and 16 former ones.
const MASTERS_PER_NAME_MAX: usize = 17;
/// How many recent commands are searched when a command updates its own entry. The entry is not
/// found if this many other commands have started in the meantime.
const CONCURRENT_COMMANDS_MAX: usize = 1_000;
/// For more records, it is faster to sync their whole file system.
const SINGLY_SYNCED_RUNS_MAX: usize = 200;
