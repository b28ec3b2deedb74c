//! The tasks that this computer has submitted to one master: their identities, their output
//! directories and their output patterns.
//!
//! Each master id has a directory with a file of JSON lines. Tasks with different output
//! directories have these in a file beside it, which is read only when their results come.

mod history;

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom, Write};
use std::path::{self, Path, PathBuf};
use std::time::Duration;

use muster_executor::glob::is_pattern;
use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::sort::IndexSort as _;
use muster_proto::submit::RowRun;
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::{Incarnation, MasterId, TaskId, os_text};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::describe::command_files::SentFiles;
use crate::describe::ensemble::EnsembleSpec;
use crate::describe::sandbox_path::local_path;
use crate::receive::result_places::{FileTime, file_system_time};
use crate::records::dirs;
use crate::{Client, FileError, TaskRange};

pub use history::{SubmitHistory, UnreportedLosses};

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Part(Box<Part>),
    /// The user knows how the tasks of these ranges have ended, or that they are lost.
    Reported(Incarnation, Vec<TaskRange>),
    /// Outputs of these tasks could not be placed, and were kept in this directory.
    Unplaced(Vec<TaskIdentity>, String),
    /// These tasks are rows of a recorded run.
    InRun(Incarnation, RunPart, Vec<RowRun>),
}

/// The recorded run that some tasks belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunPart {
    /// Its number.
    pub run: u64,
    /// The time at which a retry has read their inputs again, if one has.
    pub read_at: Option<FileTime>,
}

impl RunPart {
    /// Returns the tasks that the command of a run has submitted.
    pub fn of(run: u64) -> RunPart {
        RunPart { run, read_at: None }
    }
}

/// Consecutive tasks of one submit.
#[derive(Debug, Serialize, Deserialize)]
struct Part {
    incarnation: Incarnation,
    range: TaskRange,
    /// The first task of the submit.
    submit: TaskId,
    /// The time at which the submit began.
    #[serde(default)]
    at: Option<FileTime>,
    output_dirs: OutputDirs,
    description: SubmitDescription,
}

/// What a wait needs to know of a submit, beside its output directories.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SubmitDescription {
    /// The category of its tasks.
    pub category: String,
    /// Its outputs with wildcards.
    pub patterns: OutputPatterns,
    /// Whether its commands are lines for the default shell.
    #[serde(default)]
    pub prefers_bash: bool,
    /// Its directory, with the inputs and outputs of all its tasks; none if these are too many.
    #[serde(default)]
    pub files: Option<(String, SentFiles)>,
    /// Whether it is a retry of tasks that this computer has not submitted.
    #[serde(default)]
    pub is_foreign_retry: bool,
}

/// The outputs of a submit that have wildcards. They may have placeholders too.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OutputPatterns {
    /// Those that a successful task should match.
    pub on_success: Vec<String>,
    /// Those that a failed task should match.
    pub on_failure: Vec<String>,
    /// The directory of tasks that run in place.
    pub in_place: Option<String>,
}

impl OutputPatterns {
    /// Returns those of an ensemble.
    pub fn of_spec(spec: &EnsembleSpec) -> OutputPatterns {
        let patterns = |lists: &[&Vec<String>]| {
            let names = lists.iter().copied().flatten();
            names.filter(|name| is_pattern(name)).cloned().collect()
        };
        OutputPatterns {
            on_success: patterns(&[
                &spec.options.output,
                &spec.options.output_on_success,
                &spec.options.output_at_site,
            ]),
            on_failure: patterns(&[&spec.options.output_on_failure]),
            in_place: spec
                .settings
                .in_place
                .as_ref()
                .map(|place| place.directory.clone()),
        }
    }
}

/// The absolute output directories of a part, encoded by [`os_text`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum OutputDirs {
    NotGiven,
    Common(String),
    /// The name of a file with one for each task.
    Listed(String),
}

/// Records the tasks of one submit while the master accepts them.
#[derive(Debug)]
pub struct SubmitRecorder {
    dir: PathBuf,
    file: File,
    began: Option<FileTime>,
    description: SubmitDescription,
    first: Option<TaskId>,
}

impl SubmitRecorder {
    /// Begins a submit to the master that `client` has reached by `name`.
    ///
    /// # Errors
    /// The state directory cannot be written.
    pub fn begin(
        client: &Client,
        name: &str,
        master: MasterId,
    ) -> Result<SubmitRecorder, CommandError> {
        history::note_name(name, master)?;
        history::note_name(&client.address().to_string(), master)?;
        let dir = dir_of(master)?;
        let file = open_for_append(&dir).map_err(|source| FileError::new(&dir, source))?;
        Ok(SubmitRecorder {
            began: Some(file_system_time(&dir)),
            dir,
            file,
            description: SubmitDescription::default(),
            first: None,
        })
    }

    /// Sets the description of the next tasks. Another one than before begins a new submit.
    pub fn describe(&mut self, description: SubmitDescription) {
        if self.description != description {
            (self.description, self.first) = (description, None);
        }
    }

    /// Makes commands that receive a result wait until its output directory is recorded, or until
    /// the recorder is dropped.
    pub fn hold_results(&self) {
        // On a file system without locks, such a result goes to the directory of that command.
        self.file.lock_shared().ok();
    }

    /// Adds tasks that `client` has submitted. `output_dir` gives a directory for all or for none.
    ///
    /// # Errors
    /// The state directory cannot be written.
    pub fn add(
        &mut self,
        client: &Client,
        range: TaskRange,
        output_dir: impl Fn(TaskId) -> Option<PathBuf>,
    ) -> Result<(), FileError> {
        let submit = *self.first.get_or_insert(range.0);
        for issued in client.identify_range(range) {
            let (incarnation, range) = (issued.incarnation, issued.range());
            let dirs = tasks_of(range).map_while(&output_dir);
            let name = format!("{:016x}-{}.dirs", incarnation.0, range.0.0);
            let written = self.store_dirs(dirs, name).and_then(|output_dirs| {
                let description = self.description.clone();
                let part = Part {
                    incarnation,
                    range,
                    submit,
                    at: self.began,
                    output_dirs,
                    description,
                };
                append(&self.file, &Line::Part(Box::new(part)))
            });
            written.map_err(|source| FileError::new(&self.dir, source))?;
        }
        Ok(())
    }

    fn store_dirs(
        &self,
        dirs: impl Iterator<Item = PathBuf>,
        name: String,
    ) -> io::Result<OutputDirs> {
        let encode = |dir: PathBuf| {
            let absolute = path::absolute(Path::new(".").join(dir))?;
            Ok(os_text::encode(absolute.as_os_str().as_encoded_bytes()).into_owned())
        };
        let mut dirs: Vec<String> = dirs.map(encode).collect::<io::Result<_>>()?;
        if dirs.windows(2).all(|pair| pair[0] == pair[1]) {
            return Ok(dirs.pop().map_or(OutputDirs::NotGiven, OutputDirs::Common));
        }
        fs::write(self.dir.join(&name), serde_json::to_vec(&dirs)?)?;
        Ok(OutputDirs::Listed(name))
    }
}

/// The recorded tasks of one master.
#[derive(Debug, Default)]
pub struct SubmittedTasks {
    dir: PathBuf,
    /// The bytes of the file that were read.
    offset: u64,
    /// By incarnation and first task.
    parts: BTreeMap<(Incarnation, TaskId), Part>,
    reported: BTreeMap<Incarnation, TaskSet>,
    /// The run of consecutive tasks, by incarnation and first task.
    in_runs: BTreeMap<(Incarnation, TaskId), (RunPart, RowRun)>,
    unplaced: Vec<(Vec<TaskIdentity>, String)>,
    /// The files of output directories that were read last, by their names.
    listed: BTreeMap<String, Vec<String>>,
}

impl SubmittedTasks {
    /// Reads the tasks of a master.
    ///
    /// # Errors
    /// Their file exists and cannot be read.
    pub fn read(master: MasterId) -> Result<SubmittedTasks, CommandError> {
        let mut tasks = SubmittedTasks {
            dir: dir_of(master)?,
            ..SubmittedTasks::default()
        };
        tasks.read_new_lines()?;
        Ok(tasks)
    }

    /// Notes that outputs of these tasks could not be placed, and are kept in `kept_in`.
    pub fn note_unplaced(&self, tasks: Vec<TaskIdentity>, kept_in: &Path) {
        // The user has been told. Without the line, the next wait does not repeat it.
        let line = Line::Unplaced(tasks, kept_in.display().to_string());
        open_for_append(&self.dir)
            .and_then(|file| append(&file, &line))
            .ok();
    }

    /// Returns those of `tasks` whose outputs could not be placed, with the directories that keep them.
    pub fn unplaced(&self, client: &Client, tasks: &TaskSet) -> Vec<(TaskSet, &str)> {
        let is_meant =
            |it: &&TaskIdentity| tasks.contains(it.task) && client.identify(it.task) == Some(**it);
        let found = self.unplaced.iter().map(|(unplaced, dir)| {
            let meant = unplaced
                .iter()
                .filter(is_meant)
                .map(|it| (it.task, it.task));
            (TaskSet::from_iter(meant), dir.as_str())
        });
        found.filter(|(tasks, _)| !tasks.is_empty()).collect()
    }

    /// Notes that the user has the outcomes of `tasks`, so that a restore does not lose them.
    pub fn note_received(&self, client: &Client, tasks: &TaskSet) {
        let mut by_incarnation: BTreeMap<Incarnation, Vec<TaskRange>> = BTreeMap::new();
        for issued in tasks
            .ranges()
            .flat_map(|range| client.identify_range(range))
        {
            by_incarnation
                .entry(issued.incarnation)
                .or_default()
                .push(issued.range());
        }
        for (incarnation, ranges) in by_incarnation {
            self.append_reported(incarnation, ranges);
        }
    }

    /// Reads the records of `tasks` that were added meanwhile. While a submit holds results, it
    /// waits until it is known whether they belong to that.
    ///
    /// # Errors
    /// The file cannot be read.
    pub async fn await_records(
        &mut self,
        client: &Client,
        tasks: &[TaskId],
    ) -> Result<(), FileError> {
        loop {
            let is_submitting = self.is_submitting();
            self.read_new_lines()?;
            if !is_submitting
                || tasks
                    .iter()
                    .all(|task| self.part_of(client, *task).is_some())
            {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the output directory that was given for a task.
    ///
    /// # Errors
    /// The file with the directories cannot be read.
    pub fn output_dir(
        &mut self,
        client: &Client,
        task: TaskId,
    ) -> Result<Option<PathBuf>, FileError> {
        let Some(part) = self.part_of(client, task) else {
            return Ok(None);
        };
        let (name, place) = match &part.output_dirs {
            OutputDirs::NotGiven => return Ok(None),
            OutputDirs::Common(dir) => return Ok(Some(local_path(dir))),
            OutputDirs::Listed(name) => (name.clone(), task.0 - part.range.0.0),
        };
        if !self.listed.contains_key(&name) {
            let path = self.dir.join(&name);
            let read = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
            if self.listed.len() >= LISTS_KEPT_MAX {
                self.listed.clear();
            }
            self.listed.insert(
                name.clone(),
                read.map_err(|source| FileError::new(&path, source))?,
            );
        }
        Ok(self.listed[&name]
            .get(place as usize)
            .map(|dir| local_path(dir)))
    }

    /// Returns a task's recorded run, and the number of the task there.
    pub fn place_in_run(&self, client: &Client, task: TaskId) -> Option<(RunPart, u64)> {
        let incarnation = client.identify(task)?.incarnation;
        let ((found, _), (run, rows)) = self.in_runs.range(..=(incarnation, task)).next_back()?;
        Some((
            *run,
            rows.row_of(task).filter(|_| *found == incarnation)? + 1,
        ))
    }

    /// Returns the tasks of a recorded run, repeats included, in the order of their numbers.
    pub fn tasks_of_run(&self, client: &Client, run: u64) -> Vec<RowRun> {
        let found = self
            .in_runs
            .iter()
            .filter(|((incarnation, first), (part, _))| {
                part.run == run
                    && client
                        .identify(*first)
                        .is_some_and(|it| it.incarnation == *incarnation)
            });
        let mut rows = Vec::from_iter(found.map(|(_, (_, rows))| *rows));
        rows.index_sort_by_key(|it| it.first);
        rows
    }

    /// Returns the first task of a task's submit, and the description of that.
    pub fn description(
        &self,
        client: &Client,
        task: TaskId,
    ) -> Option<(TaskId, &SubmitDescription)> {
        let part = self.part_of(client, task)?;
        Some((part.submit, &part.description))
    }

    /// Returns at least one of `tasks` for each recorded run that has some.
    pub fn samples_of_runs(&self, tasks: &TaskSet) -> Vec<TaskId> {
        let present = self
            .in_runs
            .values()
            .filter_map(|(_, rows)| tasks.present_in(rows.range()).next());
        present.map(|(first, _)| first).collect()
    }

    /// Returns the time at which a task's submit began, by the clock of this computer's files.
    pub fn submit_time(&self, client: &Client, task: TaskId) -> Option<FileTime> {
        self.part_of(client, task)?.at
    }

    /// Returns the tasks of a part that the master lacks, and of which the user has not been told.
    fn unreported_losses(&self, part: &Part, numbering: &Numbering) -> Vec<TaskRange> {
        let lost = part.lost(numbering);
        match self.reported.get(&part.incarnation) {
            Some(reported) => lost.iter().flat_map(|it| reported.absent_in(*it)).collect(),
            None => lost,
        }
    }

    fn part_of(&self, client: &Client, task: TaskId) -> Option<&Part> {
        let incarnation = client.identify(task)?.incarnation;
        let (_, part) = self.parts.range(..=(incarnation, task)).next_back()?;
        (part.incarnation == incarnation && task <= part.range.1).then_some(part)
    }

    /// Whether a recorder holds results.
    fn is_submitting(&self) -> bool {
        let file = File::options().append(true).open(self.dir.join(FILE_NAME));
        file.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
    }

    fn append_reported(&self, incarnation: Incarnation, ranges: Vec<TaskRange>) {
        if !ranges.is_empty() && !self.parts.is_empty() {
            // Without the line, a loss of these tasks is reported once more.
            let line = Line::Reported(incarnation, ranges);
            open_for_append(&self.dir)
                .and_then(|file| append(&file, &line))
                .ok();
        }
    }

    fn read_new_lines(&mut self) -> Result<(), FileError> {
        let path = self.dir.join(FILE_NAME);
        match File::open(&path).and_then(|file| self.read_lines(file)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(FileError::new(&path, error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn read_lines(&mut self, mut file: File) -> io::Result<()> {
        file.seek(SeekFrom::Start(self.offset))?;
        let (mut reader, mut line) = (BufReader::new(file), Vec::new());
        while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
            self.offset += line.len() as u64;
            match serde_json::from_slice(&line) {
                Ok(Line::Part(part)) => {
                    self.parts.insert((part.incarnation, part.range.0), *part);
                }
                Ok(Line::Reported(incarnation, ranges)) => {
                    self.reported.entry(incarnation).or_default().extend(ranges);
                }
                Ok(Line::InRun(incarnation, run, rows)) => {
                    let rows = rows
                        .into_iter()
                        .map(|it| ((incarnation, it.first), (run, it)));
                    self.in_runs.extend(rows);
                }
                Ok(Line::Unplaced(tasks, dir)) => self.unplaced.push((tasks, dir)),
                // It is empty, was cut by a crash, or is of a later release.
                Err(_) => {}
            }
            line.clear();
        }
        Ok(())
    }
}

impl Part {
    /// Returns those of its tasks that a master lacks.
    fn lost(&self, numbering: &Numbering) -> Vec<TaskRange> {
        TaskSet::from_iter(self.kept(numbering)).absent_in(self.range)
    }

    /// Returns those of its tasks that a master has.
    fn kept(&self, numbering: &Numbering) -> impl Iterator<Item = TaskRange> {
        let issued = numbering.issued_in(self.range);
        let same = issued.filter(|issued| issued.incarnation == self.incarnation);
        same.map(|issued| issued.range())
    }
}

/// Notes that tasks belong to a recorded run. Each has its number there.
///
/// # Errors
/// The state directory cannot be written.
pub fn add_to_run(
    client: &Client,
    run: RunPart,
    tasks: impl IntoIterator<Item = (TaskId, u64)>,
) -> Result<(), CommandError> {
    let mut by_incarnation: BTreeMap<Incarnation, Vec<RowRun>> = BTreeMap::new();
    for (task, number) in tasks {
        let Some(identity) = client.identify(task) else {
            continue;
        };
        let rows = by_incarnation.entry(identity.incarnation).or_default();
        let row = RowRun {
            first: task,
            row: number - 1,
            count: 1,
            digest: 0,
        };
        if !rows.last_mut().is_some_and(|last| last.join(row)) {
            rows.push(row);
        }
    }
    let dir = dir_of(client.master_id())?;
    for (incarnation, rows) in by_incarnation {
        let written = open_for_append(&dir)
            .and_then(|file| append(&file, &Line::InRun(incarnation, run, rows)));
        written.map_err(|source| FileError::new(&dir, source))?;
    }
    Ok(())
}

fn dir_of(master: MasterId) -> Result<PathBuf, CommandError> {
    Ok(dirs::state()?
        .join("submitted")
        .join(format!("{:016x}", master.0)))
}

fn open_for_append(dir: &Path) -> io::Result<File> {
    dirs::create_private(dir)?;
    File::options()
        .create(true)
        .read(true)
        .append(true)
        .open(dir.join(FILE_NAME))
}

/// Appends a line with one write. The newline before it ends a line that a crash has cut.
fn append(mut file: &File, line: &Line) -> io::Result<()> {
    file.write_all(format!("\n{}\n", serde_json::to_string(line)?).as_bytes())
}

const FILE_NAME: &str = "tasks.jsonl";
/// The time between two looks for the record of a submit that is under way.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Files of output directories in memory; each has at most the tasks of one frame.
const LISTS_KEPT_MAX: usize = 64;
