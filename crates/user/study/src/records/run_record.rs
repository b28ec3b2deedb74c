//! The on-disk record of one `muster run`, `muster submit` or `muster.map`. Later commands read it
//! to learn which tasks have ended and which files they used. A `wait` or `retry` appends to it.
//!
//! A record is a file of JSON lines: first a [`RunStart`], and then one [`RunEntry`] per event. The
//! writer keeps the file locked, so readers can tell that the run is still in progress.
//!
//! An unreadable record is an error, because ignoring it would hide the run's results and failures.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use muster_migrate::run_record::{InputSummary, convert_entry};
use muster_proto::os_text::local_path;
use muster_proto::os_text::text_of;
use muster_proto::outcome::{ReturnedFile, RunResult};
use muster_proto::submit::SubmitKey;
use muster_proto::sync::Locked as _;
use muster_proto::task::{DataPlace, ExportedVariables, FileRef, SiteDestination};
use muster_proto::{Digest, TaskId};
use muster_store::FileError;
use serde::{Deserialize, Serialize};

use crate::dependency::{StepWait, TaskDependency};
use crate::digest::truncate_digest;
use crate::file_time::{FileTime, file_system_time, to_ms};
use crate::fingerprint::{FileSet, Listing, TouchedFile};
use crate::lines::OnDamage;
use crate::paths::normalize;
use crate::records::run_index;
use crate::records::snapshots::{self, DirectoryChanges};
use crate::records::submitted_tasks::SubmitDescription;
use crate::records::updates::{EncodedChanges, RunUpdate};
use crate::stream_store::StreamPlace;
use crate::{dirs, lines};

/// The first line of a record, which describes the run. Strings use the encoding of
/// [`muster_proto::os_text`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RunStart {
    /// The format of the record: [`RECORD_VERSION`], or 0 if its entries need a conversion.
    pub version: u32,
    /// The start time in milliseconds since 1970.
    pub started_ms: u64,
    /// The start time by the file system's clock.
    pub file_time: FileTime,
    /// The working directory.
    pub directory: String,
    /// The command line, without the path of this program.
    pub words: Vec<String>,
    /// The path of the job log. It also identifies repeated runs of the same command, so every
    /// `muster run` has a path, even if it writes no job log. Empty for `muster submit`.
    pub job_log: String,
    /// The number of tasks in the run.
    pub tasks: u64,
    /// Whether the run started over, and so replaces the outcomes of earlier runs with the same job
    /// log. Only a record of version 0 can say so.
    #[serde(skip_serializing)]
    pub replaces_earlier: bool,
    /// Whether the tasks run in the user's directory instead of sandboxes.
    pub is_in_place: bool,
    /// Whether the command has a resume option.
    pub is_resume: bool,
    /// Whether the command writes the tasks' stdout and stderr to files. Another command that
    /// receives the results cannot write these files.
    pub has_stream_files: bool,
    /// The tasks that must succeed before some tasks of this run can start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<muster_proto::task_set::TaskRange>,
    /// The tasks' dependencies. Symbolic references to tasks, such as `here`, are already resolved.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dependencies: Vec<TaskDependency>,
    /// The earlier runs that this run depends on, directly or indirectly.
    pub earlier_steps: EarlierSteps,
    /// Whether the record stores the fingerprints of inputs, which show whether a file has changed.
    pub has_fingerprints: bool,
    /// Whether the command has no argument lists, so that all files belong to its only task.
    pub is_single: bool,
    /// The digest of the step's name, or else of the command without its arguments.
    pub command: u64,
    /// The master's name; empty if the run started its own local master.
    pub master: String,
    /// The number of task slots of the run's local workers.
    pub own_slots: u32,
    /// The random key that identifies this run's submit at the master.
    pub key: Option<SubmitKey>,
    /// Maximum number of tasks that run at once.
    pub running_max: Option<u32>,
    /// The digest of the environment variables and of the options that `muster update` cannot
    /// change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fixed_options: Option<u64>,
    /// The hosts and sites at which the tasks must not run.
    pub excluded: Vec<String>,
    /// The paths that Muster itself writes, such as its redirected standard output.
    pub own_files: Vec<String>,
    /// What `muster wait` needs to know about the tasks.
    pub description: Option<SubmitDescription>,
    /// The tasks' variables, which a retry keeps. `None` for an unnamed local run.
    pub context: Option<RunVariables>,
    /// The name of the run's step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// For a retry, the number of its step's first run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_run: Option<u64>,
    /// The named steps that the tasks wait for. Their tasks are among `dependencies`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub awaited_steps: Vec<(String, StepWait)>,
    /// Whether the rows also wait for the files of other named steps. The run then has no predecessors
    /// besides `awaited_steps`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub follows_files: bool,
    /// The options that `muster update` can change, as the command gave them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub options: Option<EncodedChanges>,
}

/// The environment variables of a run's tasks.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RunVariables {
    /// The variables that the options declared.
    pub environment: Vec<(String, String)>,
    pub exported: ExportedVariables,
}

/// The contents of a command's argument files, by their names. `-` is standard input.
pub type ArgumentFiles = BTreeMap<String, String>;

/// The arguments of a call of `muster.map`. Only the planner reads them.
pub type StoredMap = serde_json::Value;

/// The runs (*steps*) that a run depends on, directly or indirectly.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct EarlierSteps {
    /// The master's ids of the steps' tasks.
    pub tasks: Vec<muster_proto::task_set::TaskRange>,
    /// The [`RunStart::command`] of each step.
    pub commands: BTreeSet<u64>,
    /// The number of steps in the longest chain before the run.
    pub count: u32,
}

/// Formats a recorded command line, such as `muster run gzip ::: a` or `muster.map 'gzip {}'`.
pub fn describe_command(arguments: &[String]) -> String {
    let separator =
        if arguments.first().is_some_and(|command| command == "map") { '.' } else { ' ' };
    format!("muster{separator}{}", muster_proto::text::shell::quote_line(arguments))
}

impl RunStart {
    /// Describes a run that this process starts now.
    pub fn now() -> RunStart {
        RunStart {
            file_time: file_system_time(Path::new(".")),
            started_ms: muster_host::clock::wall_ms(),
            words: std::env::args_os().skip(1).map(text_of).collect(),
            ..RunStart::here()
        }
    }

    /// Describes the directory of a run that this process starts, and Muster's own files there.
    pub fn here() -> RunStart {
        let mut start = RunStart {
            directory: text_of(std::env::current_dir().unwrap_or_default()),
            has_fingerprints: true,
            version: RECORD_VERSION,
            ..RunStart::default()
        };
        let streams = ["/proc/self/fd/1", "/proc/self/fd/2"].into_iter().flat_map(fs::read_link);
        let written_paths = streams.filter(|path| path.is_file()).chain(dirs::state());
        start.own_files = written_paths.map(|path| start.recorded_path(&path)).collect();
        start
    }

    pub fn set_job_log(&mut self, path: &Path) {
        self.job_log = text_of(std::path::absolute(path).unwrap_or_default());
        self.own_files.push(self.recorded_path(path));
    }

    /// Converts a time in milliseconds since 1970 from this host's clock to the file system's,
    /// which may be a file server's.
    pub fn to_file_clock(&self, ms: u64) -> u64 {
        let skew_ms = to_ms(self.file_time) - self.started_ms as i64;
        // Ignore a lag of up to a second, which comes from coarse file timestamps or a busy host.
        ms.saturating_add_signed(if (-1_000..0).contains(&skew_ms) { 0 } else { skew_ms })
    }

    /// Converts a time by the file system's clock to milliseconds since 1970 by this host's.
    pub fn to_wall_clock(&self, time: FileTime) -> u64 {
        self.started_ms.saturating_add_signed(to_ms(time) - to_ms(self.file_time))
    }

    /// Returns whether local directories must be scanned after the run, because tasks with these
    /// `shared` files can write to them.
    pub fn needs_final_scan(&self, shared: &FileSet) -> bool {
        self.is_in_place
            || !shared.named.is_empty()
            || shared.inputs.values().any(|input| input.is_in_place)
    }

    /// Returns whether this run depends on any run of `other`'s command.
    pub fn depends_on(&self, other: &RunStart) -> bool {
        self.earlier_steps.commands.contains(&other.command)
    }

    /// Returns whether an option such as `--after-end` makes all tasks of this run wait for `task`.
    pub fn names_predecessor(&self, task: TaskId) -> bool {
        self.dependencies.iter().any(|dependency| {
            matches!(dependency, TaskDependency::Common(common) if (common.first..=common.last).contains(&task))
        })
    }

    /// Converts a path in the run's command to the form used in the record.
    pub fn recorded_text(&self, path: &str) -> String {
        let path = normalize(path);
        let relative_path =
            path.strip_prefix(&self.directory).and_then(|rest| rest.strip_prefix('/'));
        relative_path.map_or_else(|| path.clone(), str::to_owned)
    }

    /// Converts a line of this record, whose version is not the current one.
    pub(super) fn convert_entry(&self, mut line: serde_json::Value) -> Option<RunEntry> {
        convert_entry(&mut line, &|path| self.recorded_text(path));
        serde_json::from_value(line).ok()
    }

    /// Returns whether the tasks see the user's directory in their sandboxes.
    pub fn sees_directory(&self) -> bool {
        self.description.as_ref().is_some_and(|description| description.sees_directory)
    }

    /// Returns whether the run is a call of `muster.map`.
    pub fn is_map(&self) -> bool {
        self.words.first().is_some_and(|command| command == "map")
    }

    /// Returns the arguments that follow `muster run` or `muster submit`.
    ///
    /// A `muster.map` call is translated to `muster run` arguments, such as `--on=p -- 'gzip {}'`.
    /// Only the options that say where the tasks run are included. [`RunEntry::Map`] has the rest.
    pub fn arguments(&self) -> Vec<String> {
        let has_named_files_only = !self.is_in_place && !self.sees_directory();
        if !self.is_map() {
            // The record decides what the tasks see, whatever the default is.
            let sandbox = has_named_files_only.then(|| "--sandbox".to_owned());
            return sandbox.into_iter().chain(self.words.iter().skip(1).cloned()).collect();
        }
        let option = if self.master.contains(':') { "--master" } else { "--on" };
        let master = (!self.master.is_empty()).then(|| format!("{option}={}", self.master));
        let place = if self.is_in_place { "--in-place" } else { "--sandbox" };
        master
            .into_iter()
            .chain([place, "--"].map(str::to_owned))
            .chain(self.words[1..].iter().cloned())
            .collect()
    }

    /// Returns a digest of the run's directory.
    pub fn directory_digest(&self) -> u64 {
        truncate_digest(Digest(*blake3::hash(self.directory.as_bytes()).as_bytes()))
    }

    /// Returns the absolute form of a path in the record.
    pub fn locate(&self, path: &str) -> PathBuf {
        local_path(&self.directory).join(local_path(path)).components().collect()
    }

    /// Converts a local path to the form used in the record.
    pub fn recorded_path(&self, path: &Path) -> String {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let path = path.strip_prefix(local_path(&self.directory)).unwrap_or(&path);
        text_of(path)
    }
}

/// An event in a run's record.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunEntry {
    /// The identities of the tasks that are still open, which the run is going to execute.
    Open(Vec<u64>),
    /// The identities of the rows of a resume in their order, including the kept and adopted rows.
    Inherited(Vec<u64>),
    /// The argument files, for a retry that cannot read them again.
    Arguments(ArgumentFiles),
    /// `--keep-outdated` has accepted results of this run.
    Accepted(Acceptance),
    /// The arguments of `muster.map`, for a retry.
    Map(StoredMap),
    /// A task that is about to be submitted.
    Planned(PlannedTask),
    /// The files that all tasks share. The time is `None` for the original submit. For a retry, it
    /// is the time at which the retry read the files again.
    Shared(Option<FileTime>, FileSet),
    /// An input directory's fingerprint, and the list of its files.
    Directory(u64, Listing),
    /// Files that appear in the command of every task, and that were written while the tasks ran.
    Touched(Vec<TouchedFile>),
    /// The result of scanning the finished tasks' directories: the files that have changed since
    /// the run started.
    Examined(DirectoryChanges),
    /// The files that were modified while tasks without declared outputs ran in place, in a record
    /// without snapshots.
    Undeclared(Vec<String>),
    /// The task with this identity was cancelled before it started.
    Withdrawn(u64),
    /// A task has ended.
    Task(TaskEntry),
    /// These tasks, each given by its identity and its id, no longer count as unsuccessful.
    Settled(Settlement, Vec<(u64, Option<TaskId>)>),
    /// The user has dismissed the tasks that the record does not list.
    UnlistedDismissed,
    /// `muster update` has changed the options of tasks.
    Updated(RunUpdate),
    /// The run has ended with this exit code.
    Exit(i32),
}

/// The state of things at which outdated results were accepted as current.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Acceptance {
    /// The number of the study's newest run.
    pub newest_run: u64,
    /// The files that all tasks share.
    pub shared: FileSet,
    /// The [`PlannedTask::definition`] and the own files of each row, by its identity.
    pub rows: BTreeMap<u64, (Option<u64>, FileSet)>,
    /// The files that have caused a doubt.
    pub doubted: BTreeSet<String>,
}

/// Why a task without a delivered success does not count against its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Settlement {
    /// The row is no longer wanted.
    Dismissed,
    /// The task never started, and a resume has kept the row's earlier success instead.
    EarlierKept,
}

/// A task as it was submitted, with everything that another command needs to download its result.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlannedTask {
    /// The task's number in the run, counted from 1.
    pub number: u64,
    /// The digest by which the task is matched across runs.
    pub identity: u64,
    /// In a named step, the digest of the command, `--env` and the names of the files. Otherwise the
    /// identity covers these.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub definition: Option<u64>,
    /// In a named step, the step's name and the row's arguments.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    pub command: String,
    /// The output directory.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub place: String,
    /// The names and patterns of the outputs that the task returns if it succeeds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub outputs: Vec<String>,
    /// The name and destination path of each output that `muster.map` renames.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub renamed_outputs: Vec<(String, String)>,
    /// The outputs that stay at the task's site.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub site_outputs: Vec<String>,
    /// The destinations of outputs in site storage.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub destinations: Vec<SiteDestination>,
    /// The files that only this task uses. `None` in a record without fingerprints.
    pub files: Option<FileSet>,
    /// When a retry reread the task's inputs, if it did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_at: Option<FileTime>,
    /// The digest of the task's options and environment variables. `None` if a retry may have
    /// changed them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub options: Option<u64>,
    /// The digest of the task's arguments.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arguments: Option<u64>,
    /// The shell command, if this is the run's `--on-done` task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_done: Option<String>,
}

/// Outputs that could not be written to their destinations. The master no longer stores them, so
/// they are kept on this host or at a site until the next resume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct KeptOutputs {
    /// The task's encoded result, without its other outputs and its streams.
    pub result: Vec<u8>,
    /// The digest and local path of each file. Empty if the files are kept at a site.
    pub files: Vec<(Digest, String)>,
}

impl KeptOutputs {
    /// Records the outputs of `run_result` for which `is_kept` returns true.
    pub fn of(
        run_result: &RunResult,
        files: Vec<(Digest, String)>,
        is_kept: impl Fn(&ReturnedFile) -> bool,
    ) -> KeptOutputs {
        let mut stripped = run_result.clone();
        let mut result = Vec::new();
        (stripped.stdout, stripped.stderr) = Default::default();
        stripped.outputs.retain(is_kept);
        muster_proto::tagged::append(&stripped, &mut result);
        KeptOutputs { result, files }
    }
}

/// A task that has ended.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskEntry {
    /// The task's number in the run, counted from 1.
    pub number: u64,
    /// The digest by which the task is matched across runs.
    pub identity: u64,
    pub command: String,
    /// The cause of the failure; `None` for a success whose outputs were delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// A cancelled task is treated as unfinished.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_cancelled: bool,
    /// Whether a limit or a lost worker has stopped the task, and not the program's own failure.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stopped: bool,
    /// Whether the task has succeeded, and fails only because another task has returned different
    /// contents for one of its outputs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_conflict: bool,
    /// The task's id at the master.
    pub task: TaskId,
    pub worker: String,
    /// The delivery time in milliseconds since 1970.
    pub delivered_ms: u64,
    pub wall_ms: u64,
    pub cpu_ms: u64,
    /// Peak memory usage.
    pub memory_bytes: u64,
    /// Where standard output and error are stored; `None` if both are empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub streams: Option<StreamPlace>,
    /// When the task ended by the worker's clock, in milliseconds since 1970.
    pub ended_ms: u64,
    /// See [`PlannedTask::read_at`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_at: Option<FileTime>,
    /// All files that the task returned, or that were written in place while it ran.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub touched: Vec<TouchedFile>,
    /// The outputs that the next resume must still write to their destinations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept: Option<Box<KeptOutputs>>,
    /// Whether bash ran the command, although `command` shows `sh`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_in_bash: bool,
    /// What is known about the inputs, in a converted entry without fingerprints.
    #[serde(skip_serializing)]
    pub input_summary: Option<InputSummary>,
    /// The path and content digest of the task's outputs, up to a limit. A directory has digest 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub delivered: Vec<(String, u64)>,
    /// The sizes of the files that Muster downloaded. These files come first in `delivered`, in the
    /// same order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub delivered_bytes: Vec<u64>,
    /// The task's outputs in site storage, up to a limit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stored: Vec<(DataPlace, FileRef)>,
}

/// Replaces a leading `sh` with `bash` in a recorded command line, if bash ran it.
pub fn with_shell(command: &str, is_in_bash: bool) -> String {
    let script = command.strip_prefix("sh ").filter(|_| is_in_bash);
    script.map_or_else(|| command.to_owned(), |script| format!("bash {script}"))
}

/// A record that is open for appending.
#[derive(Debug)]
pub struct RecordWriter {
    /// The run number.
    pub number: u64,
    file: File,
    path: PathBuf,
    state_dir: PathBuf,
    /// Whether `run_index`, which finds runs by directory, already lists this run as having results
    /// outside its working directory.
    is_indexed_as_outside: bool,
}

/// A record that is open for reading.
#[derive(Debug, Default)]
pub struct RunRecord {
    /// The run number. Later runs have greater numbers.
    pub number: u64,
    pub start: RunStart,
    /// Whether the run's command is still running.
    pub is_running: bool,
    path: PathBuf,
    /// The file offset of the next unread entry.
    offset: u64,
}

impl RecordWriter {
    /// Creates a record in the directory `state_dir`, and deletes expired records.
    pub fn create(state_dir: &Path, start: &RunStart) -> Result<RecordWriter, FileError> {
        let dir = state_dir.join(RECORDS_DIR);
        // A retry creates thousands of records, and must not list the directory for each of them.
        let mut last_created = LAST_CREATED.locked();
        let is_recent = |(path, at): &(PathBuf, Instant)| {
            start.first_run.is_some()
                && path.parent() == Some(&dir)
                && at.elapsed() < LISTING_LIFETIME
        };
        let recent = last_created.take().filter(is_recent);
        let recent_number =
            recent.as_ref().and_then(|(path, _)| path.file_name()?.to_str()?.parse().ok());
        let mut existing_runs = Vec::new();
        if recent_number.is_none() {
            dirs::create_private(&dir).map_err(|source| FileError::new(&dir, source))?;
            existing_runs = run_numbers(state_dir);
        }
        let mut number = existing_runs.last().copied().or(recent_number).unwrap_or(0) + 1;
        let mut options = OpenOptions::new();
        options.append(true).create_new(true).mode(0o600);
        let writer = loop {
            let path = dir.join(number.to_string());
            match options.open(&path) {
                Ok(file) => break RecordWriter::new(state_dir, number, file),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                Err(source) => return Err(FileError::new(&path, source)),
            }
        };
        #[expect(clippy::disallowed_methods, reason = "the age of a listing affects only speed")]
        let listed_at = recent.map_or_else(Instant::now, |(_, at)| at);
        *last_created = Some((writer.path.clone(), listed_at));
        drop(last_created);
        // Ignore errors. Without file locking, other commands merely see the run as finished.
        writer.file.lock().ok();
        let line = serde_json::to_string(start).map_err(io::Error::from);
        if let Err(source) =
            line.and_then(|line| lines::write_at_end(&writer.file, (line + "\n").as_bytes()))
        {
            writer.discard();
            return Err(FileError::new(&writer.path, source));
        }
        run_index::add(state_dir, &start.directory, writer.number)?;
        remove_expired(state_dir, &existing_runs, &writer.file);
        Ok(writer)
    }

    /// Opens an existing record for appending. This is safe even if another command has it open,
    /// because each write appends whole lines.
    pub fn reopen(state_dir: &Path, number: u64) -> Result<RecordWriter, FileError> {
        let path = record_path(state_dir, number);
        if path.metadata().is_ok_and(|metadata| metadata.len() == 0) {
            // Fail instead of adding a newline, which would make the record look deleted.
            RunRecord::open(state_dir, number)?;
        }
        let file = lines::open_for_append(&path)?;
        file.try_lock().ok();
        Ok(RecordWriter::new(state_dir, number, file))
    }

    fn new(state_dir: &Path, number: u64, file: File) -> RecordWriter {
        RecordWriter {
            number,
            file,
            path: record_path(state_dir, number),
            state_dir: state_dir.to_owned(),
            is_indexed_as_outside: false,
        }
    }

    /// Removes the record.
    pub fn discard(&self) {
        // Ignore errors, because a leftover record lists only tasks without an outcome.
        snapshots::remove(&self.state_dir, self.number);
        drop(fs::remove_file(&self.path));
    }

    /// Appends entries.
    pub fn add(&mut self, entries: &[RunEntry]) -> Result<(), FileError> {
        if !self.is_indexed_as_outside && entries.iter().any(run_index::reaches_outside) {
            run_index::add(&self.state_dir, run_index::OUTSIDE_KEY, self.number)?;
            self.is_indexed_as_outside = true;
        }
        lines::append(&self.file, &self.path, entries)
    }
}

impl RunRecord {
    /// Opens the record of a run. Returns `None` if it does not exist, or is still being created.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or its first line is missing or damaged.
    pub fn open(state_dir: &Path, number: u64) -> Result<Option<RunRecord>, FileError> {
        let path = record_path(state_dir, number);
        let to_error = |source| unreadable_error(&path, number, &source);
        for _ in 0..CREATION_CHECKS_MAX {
            let file = match File::open(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                opened => opened.map_err(to_error)?,
            };
            let is_running = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
            let mut line = Vec::new();
            BufReader::new(&file).read_until(b'\n', &mut line).map_err(to_error)?;
            if let Ok(start) = serde_json::from_slice(&line) {
                let offset = line.len() as u64;
                return Ok(Some(RunRecord { number, start, is_running, path, offset }));
            }
            let is_complete = line.ends_with(b"\n");
            // An empty line is left by a command that appends to a deleted record.
            if line == b"\n" || is_running && !is_complete {
                return Ok(None);
            }
            // The creator of a new file may not have locked it yet.
            let modified = file.metadata().and_then(|metadata| metadata.modified());
            let age = modified.map_err(to_error)?.elapsed().unwrap_or_default();
            if is_complete || age > CREATION_AGE_MAX {
                break;
            }
            drop(file);
            std::thread::sleep(CREATION_CHECK_INTERVAL);
        }
        let reason = "its first line is missing or damaged";
        Err(to_error(io::Error::new(io::ErrorKind::InvalidData, reason)))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the record's last entry is exit status 0, without reading other entries.
    pub fn has_succeeded(&self) -> bool {
        const SUCCESS: &[u8] = b"\n{\"exit\":0}\n";
        let (Ok(file), mut tail) = (File::open(&self.path), [0; SUCCESS.len()]) else {
            return false;
        };
        let offset =
            file.metadata().map(|metadata| metadata.len().saturating_sub(tail.len() as u64));
        offset.and_then(|offset| file.read_exact_at(&mut tail, offset)).is_ok() && tail == SUCCESS
    }

    /// Visits the entries that were added since the last call, each with its offset in the file.
    pub fn read_entries(&mut self, visit: &mut dyn FnMut(u64, RunEntry)) -> Result<(), FileError> {
        if self.start.version > RECORD_VERSION {
            let reason = format!(
                "the record has version {}, which needs a later release of Muster",
                self.start.version
            );
            return Err(FileError::new(&self.path, io::Error::other(reason)));
        }
        let end = if self.start.version == RECORD_VERSION {
            lines::read(&self.path, self.offset, OnDamage::Fail, visit)
        } else {
            lines::read(&self.path, self.offset, OnDamage::Fail, &mut |offset, line| {
                if let Some(entry) = self.start.convert_entry(line) {
                    visit(offset, entry);
                }
            })
        };
        self.offset =
            end.map_err(|error| unreadable_error(&self.path, self.number, &error.source))?;
        Ok(())
    }
}

fn unreadable_error(path: &Path, number: u64, cause: &io::Error) -> FileError {
    let message = format!(
        "the record of run {number} cannot be read: {cause}. Repair the file, or delete it to \
         forget the run; `muster wait all` then still downloads the run's pending results"
    );
    FileError::new(path, io::Error::new(cause.kind(), message))
}

/// Returns the numbers of the recorded runs, in ascending order.
pub fn run_numbers(state_dir: &Path) -> Vec<u64> {
    numbered_entries(&state_dir.join(RECORDS_DIR))
}

pub(super) fn record_path(state_dir: &Path, number: u64) -> PathBuf {
    state_dir.join(RECORDS_DIR).join(number.to_string())
}

/// Returns the names in a directory that are numbers, in ascending order.
pub(super) fn numbered_entries(dir: &Path) -> Vec<u64> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut numbers = Vec::from_iter(numbers);
    numbers.sort_unstable();
    numbers
}

/// Removes expired records and what their tasks printed, oldest first. Stops at the first unexpired
/// record, so that a task's newer outcome is never deleted while an older one remains. The
/// modification time of `newest`, the record that was just created, serves as the current time.
fn remove_expired(state_dir: &Path, numbers: &[u64], newest: &File) {
    let modified = |file: &File| file.metadata().and_then(|metadata| metadata.modified()).ok();
    let is_expired = |number: &u64| {
        let age = |file: &File| modified(newest)?.duration_since(modified(file)?).ok();
        File::open(record_path(state_dir, *number))
            .is_ok_and(|file| age(&file) > Some(RECORD_LIFETIME) && file.try_lock_shared().is_ok())
    };
    for number in numbers.iter().copied().take_while(is_expired) {
        if let Ok(Some(mut record)) = RunRecord::open(state_dir, number) {
            let mut segments = BTreeSet::new();
            let mut add_segment = |_, entry| {
                if let RunEntry::Task(task_entry) = entry {
                    segments.extend(task_entry.streams.and_then(|streams| streams.path));
                }
            };
            record.read_entries(&mut add_segment).ok();
            for segment in segments {
                drop(fs::remove_file(state_dir.join(local_path(&segment))));
            }
            run_index::remove(state_dir, &record.start.directory, number);
        }
        snapshots::remove(state_dir, number);
        // Ignore errors, because another command may be removing it too.
        drop(fs::remove_file(record_path(state_dir, number)));
    }
}

/// The format of new records. Unlike version 0, it lists every task of a submit and can have
/// snapshots (see the module `snapshots`).
pub const RECORD_VERSION: u32 = 1;
/// The directory of the records, below the state directory.
pub(super) const RECORDS_DIR: &str = "records";
/// The last record that this process has created, and when it last listed the records.
static LAST_CREATED: Mutex<Option<(PathBuf, Instant)>> = Mutex::new(None);
const LISTING_LIFETIME: Duration = Duration::from_secs(1);
/// A reader waits up to 20 × 50 ms for the first line of an unlocked record, unless the file is
/// older than `CREATION_AGE_MAX`. That age allows for the clock of a file server.
const CREATION_CHECKS_MAX: u32 = 20;
const CREATION_CHECK_INTERVAL: Duration = Duration::from_millis(50);
const CREATION_AGE_MAX: Duration = Duration::from_secs(60);
/// How long a record is kept after its last entry.
const RECORD_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

#[cfg(test)]
mod tests;
