//! Replays the record of one run.
//!
//! A record can have millions of lines, so a [`RecordedRun`] keeps only a summary of the lines
//! about each task. An [`EntryReader`] reads a whole line when it is needed.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;

use muster_proto::TaskId;
use muster_proto::wire::KnownState;
use muster_store::FileError;

use super::planned_outputs::owned_files;
use super::run_record::{
    Acceptance, ArgumentFiles, PlannedTask, RECORD_VERSION, RunEntry, RunRecord, RunStart,
    Settlement, StoredMap, TaskEntry,
};
use super::snapshots::DirectoryChanges;
use super::updates::RunUpdate;
use crate::file_time::FileTime;
use crate::fingerprint::{Directories, FileSet, InputsByPath, TouchedFile};
use crate::lines::LineReader;

/// The summary of a run's record.
///
/// Tasks can be added to a run later, such as its `--on-done` task. These *parts* are told apart by
/// `read_at`. It is `None` for the first submit, and otherwise the time of the addition.
#[derive(Debug)]
pub struct RecordedRun {
    pub number: u64,
    pub start: RunStart,
    /// Whether a running command has the record locked.
    pub is_running: bool,
    /// The exit status of the run's command.
    pub exit: Option<i32>,
    /// When the run's last task ended, in milliseconds since 1970.
    pub ended_ms: u64,
    /// See [`RunEntry::Inherited`].
    pub inherited: Vec<u64>,
    pub updates: Vec<RunUpdate>,
    /// Empty unless the record was read with [`Detail::Files`].
    pub files: RunFiles,
    /// The lines of the planned tasks, by task number and offset.
    planned: BTreeMap<(u64, u64), TaskLine>,
    /// The offset of each planned line with each of its [`owned_files`], in order.
    owned: Vec<(u64, u64)>,
    /// The acceptances, each with its offset.
    accepted: Vec<(u64, Acceptance)>,
    /// The lines of the ended tasks, by task number and offset.
    ends: BTreeMap<(u64, u64), TaskLine>,
    /// The identities that the run listed before it submitted anything.
    pub listed: Vec<u64>,
    /// The offset of the last line that withdraws each identity.
    withdrawn: HashMap<u64, u64>,
    /// The last settlement of each identity, with its task and its offset.
    settled: HashMap<u64, (Settlement, Option<TaskId>, u64)>,
    pub are_unlisted_dismissed: bool,
    /// The `read_at` of each part, and when its last task ended.
    parts: Vec<(Option<FileTime>, u64)>,
    detail: Detail,
    record: RunRecord,
}

/// How much of a record is kept in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// Only what the states of the tasks depend on.
    States,
    /// Also the [`RunFiles`].
    Files,
}

/// What a record says about files that belong to no single task. Most maps are keyed by `read_at`.
#[derive(Debug, Default)]
pub struct RunFiles {
    /// The arguments of `muster.map`, if the run came from that function.
    pub map: Option<Arc<StoredMap>>,
    pub arguments: ArgumentFiles,
    /// The files that all tasks share.
    pub shared: HashMap<Option<FileTime>, (FileSet, InputsByPath)>,
    /// The offsets of the lines that list writes to shared files.
    pub touched_lines: Vec<u64>,
    /// The listings of the input directories.
    pub directories: Directories,
    /// The changes to the directory during each part.
    pub changes: BTreeMap<Option<FileTime>, DirectoryChanges>,
    /// The parts whose `changes` are still unknown, because the directory has not been scanned
    /// since their tasks ended. The value is the time at which the last task ended.
    pub unscanned: BTreeMap<Option<FileTime>, u64>,
    /// The files that were modified while `--in-place` tasks without declared outputs ran. Only
    /// a record without snapshots lists them.
    pub undeclared: Vec<String>,
}

/// The summary of a line about one task: either its [`PlannedTask`] or its [`TaskEntry`].
#[derive(Clone, Copy, Debug)]
pub struct TaskLine {
    pub offset: u64,
    pub identity: u64,
    /// The id of an ended task.
    pub task: TaskId,
    /// [`KnownState::Open`] for a planned task.
    pub state: KnownState,
    pub is_on_done: bool,
    /// An index into `RecordedRun::parts`.
    part: u32,
}

impl RecordedRun {
    /// Reads the record of a run with its files, if there is one below `state`.
    pub fn read(state: &Path, number: u64) -> Result<Option<RecordedRun>, FileError> {
        let record = RunRecord::open(state, number)?;
        record.map(|record| RecordedRun::replay(record, Detail::Files)).transpose()
    }

    /// Reads the entries of an open record.
    pub fn replay(record: RunRecord, detail: Detail) -> Result<RecordedRun, FileError> {
        let mut run = RecordedRun {
            number: record.number,
            start: record.start.clone(),
            is_running: record.is_running,
            exit: None,
            ended_ms: 0,
            inherited: Vec::new(),
            updates: Vec::new(),
            files: RunFiles::default(),
            planned: BTreeMap::new(),
            owned: Vec::new(),
            accepted: Vec::new(),
            ends: BTreeMap::new(),
            listed: Vec::new(),
            withdrawn: HashMap::new(),
            settled: HashMap::new(),
            are_unlisted_dismissed: false,
            parts: Vec::new(),
            detail,
            record,
        };
        run.read_new_entries()?;
        Ok(run)
    }

    pub fn read_new_entries(&mut self) -> Result<(), FileError> {
        let mut record = std::mem::take(&mut self.record);
        let result = record.read_entries(&mut |offset, entry| self.add(offset, entry));
        self.record = record;
        result
    }

    fn add(&mut self, offset: u64, entry: RunEntry) {
        match entry {
            RunEntry::Open(identities) => self.listed.extend(identities),
            RunEntry::Inherited(identities) => self.inherited.extend(identities),
            RunEntry::Planned(task) => {
                let line = TaskLine {
                    offset,
                    identity: task.identity,
                    task: TaskId(0),
                    state: KnownState::Open,
                    is_on_done: task.on_done.is_some(),
                    part: self.add_part(task.read_at, 0),
                };
                self.planned.insert((task.number, offset), line);
                self.owned
                    .extend(owned_files(&self.start, &task).into_iter().map(|file| (offset, file)));
            }
            RunEntry::Task(end) => self.add_end(offset, &end),
            RunEntry::Withdrawn(identity) => drop(self.withdrawn.insert(identity, offset)),
            RunEntry::Settled(settlement, tasks) => self.settled.extend(
                tasks.into_iter().map(|(identity, task)| (identity, (settlement, task, offset))),
            ),
            RunEntry::UnlistedDismissed => self.are_unlisted_dismissed = true,
            RunEntry::Updated(update) => self.updates.push(update),
            RunEntry::Accepted(acceptance) => self.accepted.push((offset, acceptance)),
            RunEntry::Exit(code) => self.exit = Some(code),
            _ if self.detail == Detail::States => {}
            RunEntry::Arguments(files) => self.files.arguments = files,
            RunEntry::Map(map) => self.files.map = Some(map.into()),
            RunEntry::Shared(read_at, files) => {
                let by_path = InputsByPath::of(&files);
                self.files.shared.insert(read_at, (files, by_path));
                self.expect_scan(read_at);
            }
            RunEntry::Directory(fingerprint, listing) => {
                self.files.directories.insert(fingerprint, listing);
            }
            RunEntry::Touched(_) => self.files.touched_lines.push(offset),
            RunEntry::Examined(changes) => {
                self.files.unscanned.remove(&changes.read_at);
                self.files.changes.insert(changes.read_at, changes);
            }
            RunEntry::Undeclared(paths) => self.files.undeclared.extend(paths),
        }
    }

    fn add_end(&mut self, offset: u64, end: &TaskEntry) {
        let state = match &end.failure {
            None => KnownState::Done,
            Some(_) if end.is_cancelled => KnownState::Cancelled,
            Some(_) => KnownState::Failed,
        };
        let line = TaskLine {
            offset,
            identity: end.identity,
            task: end.task,
            state,
            is_on_done: false,
            part: self.add_part(end.read_at, end.ended_ms),
        };
        self.ends.insert((end.number, offset), line);
        self.ended_ms = self.ended_ms.max(end.ended_ms);
        self.expect_scan(end.read_at);
    }

    fn add_part(&mut self, read_at: Option<FileTime>, ended_ms: u64) -> u32 {
        let index =
            self.parts.iter().rposition(|(time, _)| *time == read_at).unwrap_or_else(|| {
                self.parts.push((read_at, 0));
                self.parts.len() - 1
            });
        let (_, last_end_ms) = &mut self.parts[index];
        *last_end_ms = ended_ms.max(*last_end_ms);
        index as u32
    }

    /// Adds the part `read_at` to `unscanned`, if it needs a scan of the directory.
    fn expect_scan(&mut self, read_at: Option<FileTime>) {
        // A record of version 0 has no snapshots.
        if self.start.version > 0 && self.needs_final_scan(read_at) {
            self.files.unscanned.insert(read_at, self.ended_ms);
        }
    }

    /// Returns whether the tasks of a part can write to local directories.
    pub fn needs_final_scan(&self, read_at: Option<FileTime>) -> bool {
        self.shared_files(read_at).is_some_and(|files| self.start.needs_final_scan(files))
    }

    /// Returns the files that all tasks of a part share.
    pub fn shared_files(&self, read_at: Option<FileTime>) -> Option<&FileSet> {
        self.files.shared.get(&read_at).map(|(files, _)| files)
    }

    pub fn path(&self) -> &Path {
        self.record.path()
    }

    /// Returns whether the run started its own local master.
    pub fn is_embedded(&self) -> bool {
        // An empty master name proves this only in a record with fingerprints.
        self.start.master.is_empty() && (self.start.has_fingerprints || self.planned.is_empty())
    }

    /// Returns the `read_at` of a line's part.
    pub fn read_at(&self, line: &TaskLine) -> Option<FileTime> {
        self.parts[line.part as usize].0
    }

    /// Returns when the last recorded task of a part ended, or 0 if none has.
    pub fn ended_ms_of(&self, read_at: Option<FileTime>) -> u64 {
        self.parts.iter().find(|(time, _)| *time == read_at).map_or(0, |(_, ended_ms)| *ended_ms)
    }

    /// Returns the numbers of the tasks that have a line, in ascending order.
    pub fn numbers(&self) -> Vec<u64> {
        let keys = self.planned.keys().chain(self.ends.keys());
        let mut numbers = Vec::from_iter(keys.map(|(number, _)| *number));
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    /// Returns the lines that plan the task `number`, oldest first.
    pub fn planned_lines(&self, number: u64) -> impl DoubleEndedIterator<Item = &TaskLine> {
        self.planned.range((number, 0)..=(number, u64::MAX)).map(|(_, line)| line)
    }

    /// Returns the lines that end the task `number` or a retry of it, in the order of delivery.
    pub fn end_lines(&self, number: u64) -> impl DoubleEndedIterator<Item = &TaskLine> {
        self.ends.range((number, 0)..=(number, u64::MAX)).map(|(_, line)| line)
    }

    /// Returns the line that plans the task `number` in one part.
    pub fn planned_in(&self, number: u64, read_at: Option<FileTime>) -> Option<&TaskLine> {
        self.planned_lines(number).rfind(|line| self.read_at(line) == read_at)
    }

    /// Returns the line that ends the last delivered retry of the task `number`, or the task itself.
    pub fn last_end(&self, number: u64) -> Option<&TaskLine> {
        if self.is_embedded() {
            // Each retry of a local run starts a new master, whose ids start over.
            return self.end_lines(number).next_back();
        }
        self.end_lines(number).max_by_key(|line| line.task)
    }

    /// Returns whether some planned task has no recorded outcome.
    pub fn has_unrecorded_tasks(&self) -> bool {
        self.planned.keys().any(|(number, _)| self.end_lines(*number).next().is_none())
    }

    /// Returns the [`owned_files`] of the task that was planned at `offset`.
    pub fn owned_files(&self, offset: u64) -> impl Iterator<Item = u64> {
        let rest = &self.owned[self.owned.partition_point(|(line, _)| *line < offset)..];
        rest.iter().take_while(move |(line, _)| *line == offset).map(|(_, file)| *file)
    }

    /// Returns the last acceptance of the row `identity` after the line at offset `planned`.
    pub fn acceptance(&self, identity: u64, planned: Option<u64>) -> Option<&Acceptance> {
        let later = self.accepted.iter().filter(|(offset, _)| Some(*offset) > planned);
        later.map(|(_, acceptance)| acceptance).rfind(|found| found.rows.contains_key(&identity))
    }

    /// Returns whether a task was withdrawn after the line at `offset`.
    pub fn is_withdrawn(&self, identity: u64, offset: u64) -> bool {
        self.withdrawn.get(&identity).is_some_and(|withdrawn| *withdrawn > offset)
    }

    /// Returns the settlement of the task that was planned at `offset`.
    pub fn settlement(
        &self,
        identity: u64,
        task: Option<TaskId>,
        offset: u64,
    ) -> Option<Settlement> {
        let (settlement, settled_task, settled_at) = self.settled.get(&identity)?;
        let is_same_task = settled_task.zip(task).is_none_or(|(settled, task)| settled == task);
        (is_same_task && *settled_at > offset).then_some(*settlement)
    }

    /// Frees the lines of a task whose result will not be delivered again, and of all ended tasks.
    pub(super) fn forget(&mut self, number: u64) {
        self.planned.extract_if((number, 0)..=(number, u64::MAX), |_, _| true).for_each(drop);
        self.ends.clear();
        self.owned = Vec::new();
    }
}

/// Reads whole entries of records, by the offsets of their lines.
#[derive(Debug, Default)]
pub struct EntryReader {
    planned: LineReader,
    ends: LineReader,
}

impl EntryReader {
    /// Reads a planned task.
    ///
    /// # Errors
    /// Fails if the record cannot be read, or has been replaced.
    pub fn planned(&mut self, run: &RecordedRun, offset: u64) -> Result<PlannedTask, FileError> {
        let RunEntry::Planned(task) = self.planned.read(run.path(), offset)? else {
            return Err(replaced_error(run));
        };
        Ok(task)
    }

    /// Reads an ended task. Fails like [`EntryReader::planned`].
    pub fn end(&mut self, run: &RecordedRun, offset: u64) -> Result<TaskEntry, FileError> {
        let entry = if run.start.version == RECORD_VERSION {
            Some(self.ends.read(run.path(), offset)?)
        } else {
            run.start.convert_entry(self.ends.read(run.path(), offset)?)
        };
        let Some(RunEntry::Task(end)) = entry else {
            return Err(replaced_error(run));
        };
        Ok(end)
    }

    pub fn touched(
        &mut self,
        run: &RecordedRun,
        offset: u64,
    ) -> Result<Vec<TouchedFile>, FileError> {
        let RunEntry::Touched(files) = self.ends.read(run.path(), offset)? else {
            return Err(replaced_error(run));
        };
        Ok(files)
    }
}

fn replaced_error(run: &RecordedRun) -> FileError {
    FileError::new(run.path(), io::Error::other("the record was replaced while it was read"))
}
